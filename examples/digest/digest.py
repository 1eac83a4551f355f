"""A digest of held mail, and a page on which its reader releases their own copies. It uses only public calls.

    python digest.py SETTINGS send     Run this from a timer on every host. The cluster sends each digest once.
    python digest.py SETTINGS serve    Run this on every host, behind a reverse proxy with TLS.

README.md says how to install it, and digest.toml explains the settings.
"""

import argparse
import email.policy
import hashlib
import logging
import os
import re
import shutil
import smtplib
import subprocess
import sys
import time
import tomllib
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from datetime import datetime
from email.message import EmailMessage
from email.utils import formataddr, formatdate, parseaddr
from functools import cache, cached_property, partial
from itertools import islice
from pathlib import Path
from typing import Annotated, Any, Final, NamedTuple
from urllib.parse import urlencode

import idna
import jinja2
import msgspec
import uvicorn
from fastapi import FastAPI, Form, Request, Response
from fastapi.responses import HTMLResponse, RedirectResponse
from itsdangerous import BadData, URLSafeTimedSerializer

from raftcluster import (
    AlreadyDelivered,
    Claimed,
    DeliveryFailed,
    LeaseHeld,
    OutcomeUnknown,
    RaftclusterError,
    Unavailable,
    UnknownMessage,
    Worker,
)
from raftcluster.types import RecipientState

OUTLINE_PREFIX: Final = "digest/outline/"
"""A key for each host, with the outline of its Postfix."""
ROUND_PREFIX: Final = "digest/round/"
"""A key for each host, with its latest `Round`."""
SURVEY_PREFIX: Final = "digest/survey/"
"""A key for each host, with its latest `Survey`."""
SENT_PREFIX: Final = "digest/sent/"
"""A key for each mailbox. It maps a host to the time before which a digest has listed the mail that this host held."""
LEASE: Final = "digest"
LEASE_SECONDS: Final = 30
LEASE_WAIT_SECONDS: Final = 300
OUTLINE_WAIT_SECONDS: Final = 3600
"""How long after its own first run a host waits for those of the others. Some members never run this program."""
POSTFIX_SECONDS: Final = 10
PAGE_SECONDS: Final = 20
"""How long a request waits for the node, and through it for the mail server."""
JOIN_SECONDS: Final = 5
"""How long a request waits for a release that another has begun, as after a double tap."""
ALIAS_DEPTH: Final = 20
MIN_SECRET_BYTES: Final = 32
LISTED_IN_MAIL: Final = 50
LISTED_ON_PAGE: Final = 200
NAMED_IN_LOG: Final = 20
TEXT_CHARACTERS: Final = 100
ATOM: Final = r"(?:(?!=\?)[0-9A-Za-z_#$&'*+/=?^\x60{|}~-]|[^\s\x00-\x9f\ufffd])+"
LOCAL_PART: Final = re.compile(rf"{ATOM}(?:\.{ATOM})*")
"""Senders choose the recipient. With quotes, `%` or `!` in it, Postfix could route the digest to somebody else.

`=?` is left out because it would begin an encoded word in the To header.
"""
MAILBOX_AGENTS: Final = ("local", "virtual", "lmtp")
"""The programs with which Postfix delivers to a mailbox. The others hand mail to a command or to another server."""
NO_PERSON: Final = "are lists, or aliases that do not lead to one mailbox of the site"
UNREADABLE: Final = "cannot be checked, because this user cannot read"
UNFINISHED: Final = "the round is not finished, and the next run continues it"
OUTCOMES: Final = {
    "released": "Released to your mailbox.",
    "unknown": "Perhaps released. Wait two minutes, and look in your mailbox before you send it again.",
    "attempted": "Not sent, because somebody else may have released it. See the note below.",
    "later": "Not released. Try again in a few minutes, and ask your administrator if that fails too.",
    "refused": "Not released, because the mail server has refused it or cannot read it. Ask your administrator.",
    "dangerous": "Not released, because it contains malware or a forbidden attachment.",
    "gone": "Not released, because it is no longer held.",
}
"""What the page says about a message that was ticked: it is released, that is uncertain, or it is not released."""
UNSETTLED: Final = ("attempted", "unknown")
"""The outcomes that a later result replaces. The page's address names their messages, and only counts the others."""
PAGE_HEADERS: Final = {
    "Content-Security-Policy": (
        "default-src 'none'; style-src 'unsafe-inline'; form-action 'self'; frame-ancestors 'none'"
    ),
    # The address of the page is its password, so it must get into no cache and no other site's log.
    "Cache-Control": "no-store",
    "Referrer-Policy": "no-referrer",
}

Port = Annotated[int, msgspec.Meta(ge=1, le=65535)]

log = logging.getLogger("digest")
unreadable: set[str] = set()
"""The tables that this run could not read. It does not try them again, because `postmap` takes a second to fail."""


def ascii_domain(domain: str) -> str:
    """Return the one spelling in which domains are compared. Raises `ValueError` for what is no domain."""
    with suppress(idna.IDNAError):
        encoded = domain.lower() if domain.isascii() else idna.encode(domain, uts46=True).decode()
        if re.fullmatch(r"[\w-]+(?:\.[\w-]+)*", encoded):
            return encoded
    raise ValueError(f"{domain!r} is not a domain")


def ascii_address(address: str) -> str:
    """Return a plain address with its domain in ASCII. Raises `ValueError` for any other text."""
    name, _, domain = address.rpartition("@")
    if not LOCAL_PART.fullmatch(name):
        raise ValueError(f"{address!r} is not a plain address, such as ann@example.org")
    return f"{name}@{ascii_domain(domain)}"


class Settings(msgspec.Struct, forbid_unknown_fields=True):
    """The content of digest.toml, with all domains in ASCII."""

    url: Annotated[str, msgspec.Meta(pattern=r"^https?://[^\s?#]+\Z")]
    sender: str
    secret_file: str
    domains: tuple[str, ...] = ()
    skip: tuple[str, ...] = ()
    plus_addressing: bool = True
    period_hours: Annotated[float, msgspec.Meta(gt=0, le=8760)] = 24
    link_days: Annotated[float, msgspec.Meta(ge=0)] = 0
    socket: str = "/run/raftcluster/workers.sock"
    smtp_port: Port = 9780
    page_port: Port = 9785

    def __post_init__(self) -> None:
        name, address = parseaddr(self.sender)
        if not (self.sender.isprintable() and self.sender.endswith((address, f"<{address}>")) and address):
            raise ValueError(f"the sender {self.sender!r} is neither ann@example.org nor Ann <ann@example.org>")
        if not (address := ascii_address(address)).isascii():
            raise ValueError(f"not all mail servers accept the sender {address}; use only ASCII before the @")
        self.sender = formataddr((name, address))
        self.domains = tuple(map(ascii_domain, self.domains))
        self.skip = tuple(
            f"@{ascii_domain(each[1:])}" if each.startswith("@") else ascii_address(each).lower() for each in self.skip
        )

    @property
    def sender_address(self) -> str:
        """The sender without its display name."""
        return parseaddr(self.sender)[1]

    def without_extension(self, address: str) -> str:
        """Return the address of the mailbox that gets the mail for an envelope address."""
        name, _, domain = address.lower().rpartition("@")
        return f"{(self.plus_addressing and name.partition('+')[0]) or name}@{domain}"

    def mailbox_of(self, address: str) -> str | None:
        """Return the mailbox for an envelope address in its one spelling, or None if the address is not plain."""
        with suppress(ValueError):
            ascii_address(address)  # The extension counts too: Postfix could route ann+x%elsewhere@ to another site.
            mailbox = ascii_address(self.without_extension(address))
            return mailbox if mailbox.index("@") <= 64 else None
        return None

    def skips(self, mailbox: str) -> bool:
        """Return whether `skip` names a mailbox or its domain."""
        return mailbox in self.skip or mailbox[mailbox.index("@") :] in self.skip

    def start_of_period(self, ms: int) -> int:
        """Return the start of the period that contains a time, in local seconds. With 24 hours, that is midnight."""
        local_seconds = ms // 1000 + time.localtime(ms // 1000).tm_gmtoff
        return int(local_seconds - local_seconds % (self.period_hours * 3600))


class Copy(NamedTuple):
    """A held message, for one of its recipients."""

    id: str
    recipient: RecipientState
    """The recipient's number, and the state of the release to it."""
    address: str
    """The recipient as the holder's Postfix has recorded it."""
    mailbox: str | None
    holder: str
    """The name of the host that held the message."""
    captured: int
    sender: str
    subject: str
    is_banned: bool
    """Whether the search has seen that an attachment is one that the site forbids, such as a program."""

    @property
    def is_delivered(self) -> bool:
        """Whether the mail server has accepted this copy."""
        return self.recipient.state == "delivered"

    @property
    def tag(self) -> str:
        """The random end of the id. It is short enough for a whole page of messages to fit into a URL."""
        return self.id[-8:]

    @property
    def author(self) -> str:
        """The name under which the audit trail records a release from the page."""
        return f"digest {self.mailbox}"

    @property
    def last_outcome(self) -> str:
        """The key of `OUTCOMES` for the latest attempt, if there was one."""
        if self.is_delivered:
            return "released"
        if self.recipient.state == "claimed":
            return "unknown"
        # Only of its own failed attempt does the page know that the user has seen all earlier ones.
        return failure_outcome(self.recipient.detail) if self.recipient.author == self.author else "attempted"

    @property
    def is_under_way(self) -> bool:
        """Whether an attempt still has its claim, so that no other can begin."""
        return self.recipient.state == "claimed" and time.time() * 1000 < self.recipient.until

    @property
    def is_offered(self) -> bool:
        """Whether the user can tick this copy."""
        return not (self.is_banned or self.is_under_way or self.last_outcome in ("released", "refused"))


def failure_outcome(message: str) -> str:
    """Return the key of `OUTCOMES` for a failed delivery. Its message quotes the server's reply, if there was one."""
    return "refused" if re.search(r": 5\d\d ", message) else "later"


def local_time(ms: int) -> str:
    """Format a time in this host's time zone."""
    return f"{datetime.fromtimestamp(ms / 1000).astimezone():%Y-%m-%d %H:%M}"


def visible(text: str) -> str:
    """Remove line breaks and invisible characters from a sender's text, such as those that reverse text."""
    return " ".join("".join(each if each.isprintable() else " " for each in text).split())


def shortened(text: str) -> str:
    """Cut the end off a long text."""
    return text if len(text) <= TEXT_CHARACTERS else text[: TEXT_CHARACTERS - 1] + "…"


def describe_sender(from_header: str, envelope: str) -> str:
    """Return the From header, and the envelope sender unless that is the header's only address."""
    header, envelope = visible(from_header), visible(envelope)
    addresses = [word for word in re.split(r'[\s<>(),;"]+', header) if "@" in word]
    # A display name or a comment can look like an address, and a cut could leave only that. So all are shown, or none.
    choices = (header, ", ".join(addresses), "(a very long name)")
    header = next(each for each in choices if len(each) <= TEXT_CHARACTERS)
    if addresses == [envelope]:
        return header
    envelope = envelope or "no address (a bounce, or forged)"
    if len(envelope) > TEXT_CHARACTERS:
        envelope = "…" + envelope[1 - TEXT_CHARACTERS :]  # The domain is at the end.
    return f"{header}, sent by {envelope}" if header else envelope


def without_links(text: str) -> str:
    """Keep mail clients from making a link of a sender's text, as they do with URLs, domains and Windows shares."""
    # Browsers also accept the East Asian full stops in a domain.
    return re.sub(r"[.:\\。．｡](?=\S)", r"[\g<0>]", text)


class Link(NamedTuple):
    """What a link opens: the mail for an address, whichever host has held it."""

    address: str
    signed: float


class HeldMail:
    """The quarantine as its recipients may see it."""

    def __init__(self, worker: Worker, settings: Settings) -> None:
        self._quarantine = worker.quarantine
        self._settings = settings

    def copies(self, recipient: str = "", before: str = "") -> Iterator[Copy]:
        """Yield one copy for each message and mailbox, newest first, unless the search knows it to be malware.

        With `before`, only the messages that are older than the one with this id count.
        """
        cursor = ""
        while True:
            page = self._quarantine.search(cursor, recipient=recipient, exact=True, consistency="linearizable")
            for message in page.messages:
                if message.malware or (before and message.id >= before):
                    continue
                try:
                    recipients = self._quarantine.show(message.id).recipients
                except UnknownMessage:  # It has expired since the search.
                    continue
                copies: dict[str, Copy] = {}
                for each in recipients:
                    address = each.address.decode(errors="replace")
                    copy = Copy(
                        id=message.id,
                        recipient=each,
                        address=address,
                        mailbox=self._settings.mailbox_of(address),
                        holder=message.node,
                        captured=message.captured,
                        sender=describe_sender(message.from_header, message.sender.decode(errors="replace")),
                        subject=shortened(visible(message.subject)) or "(no subject)",
                        is_banned=message.is_banned,
                    )
                    # A message can name a mailbox twice, as ann@ and ann+shop@. A release to either counts for both.
                    name = copy.mailbox or address
                    both = (copies.get(name, copy), copy)
                    copies[name] = max(both, key=lambda one: (one.is_delivered, one.recipient.since))
                yield from copies.values()
            if not (cursor := page.next):
                return

    def copies_for(self, link: Link, before: str = "") -> Iterator[Copy]:
        """Yield the copies that a link opens.

        The search also finds copies whose ORCPT names the mailbox. Those belong to others, so the envelope decides.
        """
        mailbox = self._settings.mailbox_of(link.address)
        if mailbox and not self._settings.skips(mailbox):
            yield from (copy for copy in self.copies(link.address, before) if copy.mailbox == mailbox)

    def link_seconds(self) -> float:
        """Return how long a link works. By default, it outlasts the mail that its digest lists."""
        return self._settings.link_days * 86400 or self._quarantine.settings().retention

    def release(self, copy: Copy, claims: int, join_until: float) -> str:
        """Release a copy unless it is dangerous, and return a key of `OUTCOMES`.

        `claims` is the number of earlier attempts that the user knows of. If another attempt is under way, wait for
        its result until the monotonic time `join_until`.
        """
        while (outcome := self._try_release(copy, claims)) is None and time.monotonic() < join_until:
            time.sleep(0.2)
        return outcome or "attempted"

    def _try_release(self, copy: Copy, claims: int) -> str | None:
        number = copy.recipient.number
        try:
            self._quarantine.release(copy.id, number, author=copy.author, banned=False, expect_claims=claims)
        except AlreadyDelivered:
            return "released"
        except Claimed:
            return None
        except UnknownMessage:
            return "gone"
        except RaftclusterError as error:
            if error.code == "quarantine-attempted":
                return "attempted"
            if error.code in ("quarantine-malware", "quarantine-banned"):  # A search does not always know of them.
                return "dangerous"
            log.warning("cannot release %s to %s: %s", copy.id, copy.mailbox, error)
            if isinstance(error, OutcomeUnknown):
                return "unknown"
            return failure_outcome(error.message) if isinstance(error, Unavailable | DeliveryFailed) else "refused"
        return "released"


class Links:
    """Signed links, each of which opens one mailbox's page at any host. None is stored, so old links keep working."""

    def __init__(self, settings: Settings) -> None:
        secret = Path(settings.secret_file).read_text("utf-8-sig", "replace").strip()
        if len(secret) < MIN_SECRET_BYTES or "\ufffd" in secret:
            raise ValueError(f"{settings.secret_file} is too short, or not UTF-8; fill it with: openssl rand -hex 32")
        self._signer = URLSafeTimedSerializer(secret, salt="digest", signer_kwargs={"digest_method": hashlib.sha256})
        self._settings = settings

    def link_for(self, address: str) -> str:
        """Return a new link."""
        return f"{self._settings.url.rstrip('/')}/{self._signer.dumps(address)}/"

    def read(self, path: str) -> Link | None:
        """Return what the link with this path opens, or None if it is forged or names no mailbox."""
        # The token ends the path, so `url` may have a path of its own, whether or not the proxy removes that.
        try:
            address, signed = self._signer.loads(path.rstrip("/").rpartition("/")[2], return_timestamp=True)
        except BadData:
            return None
        return Link(address, signed.timestamp()) if self._settings.mailbox_of(address) else None


def run_postfix(program: str, *arguments: str) -> subprocess.CompletedProcess[str]:
    """Run one of Postfix's programs. Where Postfix is not installed, as in a container, the output is empty."""
    path = shutil.which(program, path=f"{os.environ.get('PATH', os.defpath)}:/usr/sbin:/usr/local/sbin")
    if path is None:
        return subprocess.CompletedProcess(program, 0, "", "")
    return subprocess.run(
        [path, *arguments], capture_output=True, encoding="utf-8", timeout=POSTFIX_SECONDS, check=False
    )


def list_items(text: str) -> list[str]:
    """Split one of Postfix's lists, in which a table may have braces and a file stands for its content.

    An unreadable file stays in the list, so that a lookup that reaches it fails.
    """
    items = []
    for item in re.findall(r"(?:\{(?:[^{}]|\{[^{}]*\})*\}|[^\s,])+", re.sub(r"(?m)(?<!\S)#.*", "", text)):
        path, content = item.removeprefix("!"), [item]
        if path.startswith("/"):
            with suppress(OSError):
                listed = list_items(Path(path).read_text(encoding="utf-8", errors="replace"))
                content = [item.removesuffix(path) + each for each in listed]
        items += content
    return items


def postconf_list(name: str) -> list[str]:
    """Return the items of one of Postfix's parameters. Raises `OSError` if its configuration cannot be read."""
    done = run_postfix("postconf", "-xh", name)
    if done.returncode:
        raise OSError(done.stderr.strip())
    return list_items(done.stdout)


def look_up(tables: list[str], *keys: str) -> str:
    """Return the value of the first key that is in Postfix's tables. Raises `LookupError` if one is unreadable."""
    for key in keys:
        for table in tables:
            # Only Postfix's daemons may use its proxy, so the table is read directly.
            done = (
                None if table in unreadable else run_postfix("postmap", "-q", key, "--", table.removeprefix("proxy:"))
            )
            if done is None or done.returncode not in (0, 1) or "fatal:" in done.stderr:
                unreadable.add(table)
                raise LookupError(table)
            if done.stdout:
                return done.stdout.strip()
    return ""


def distinct_targets(alias: str) -> str:
    """Return an alias's value without comments, brackets and repetitions, which SQL and LDAP tables may have."""
    return ", ".join(dict.fromkeys(re.findall(r"[^\s,<>]+", re.sub(r"\([^()]*\)", " ", alias.lower()))))


def parents_of(domain: str) -> list[str]:
    """Return the domains of which this one is a subdomain, the longest first."""
    return [domain[dot.end() :] for dot in re.finditer(r"\.", domain)]


def is_listed(names: list[str], items: list[str]) -> bool:
    """Return whether one of Postfix's lists has any of these ASCII domains, in either spelling.

    The first match decides. Raises `LookupError` if a table or a file before it is unreadable.
    """
    spellings = set(names)
    for name in names:
        with suppress(idna.IDNAError):
            spellings.add(idna.decode(name))
    for item in items:
        pattern = item.lstrip("!")
        if pattern.startswith("/"):
            raise LookupError(pattern)
        if look_up([pattern], *spellings) if ":" in pattern else pattern.lower() in spellings:
            return (len(item) - len(pattern)) % 2 == 0
    return False


class Postfix:
    """This host's Postfix. Its private methods raise `LookupError` if they need a table that is unreadable."""

    def __init__(self, settings: Settings) -> None:
        self._settings = settings
        self._list = cache(postconf_list)
        self._has = cache(lambda name, domain: is_listed(self._keys_for(name, domain), self._list(name)))
        self._domain_transport = cache(self._look_up_domain_transport)
        self.relays = sorted(set(self._list("relay_domains")) - set(self._list("mydestination")))
        self.outline = {"relays": self.relays, "has_aliases": bool(self._list("virtual_alias_maps"))}
        """What tells a backup MX from its primary. Hosts with equal outlines are alike."""

    def may_relay(self, domain: str, items: list[str]) -> bool:
        """Return whether these items of `relay_domains` match a domain, or cannot be read."""
        try:
            return is_listed(self._keys_for("relay_domains", domain), items)
        except LookupError:
            return True

    def objection(self, address: str, *, is_relayed: bool = False) -> str:
        """Return why mail to an address may not reach exactly one person of the site, or "" if it does.

        The mail comes through the port for released mail, or from another host if it `is_relayed`.
        """
        virtual = self._list("virtual_alias_maps") if is_relayed else self._aliases_at_port
        try:
            for hop in range(ALIAS_DEPTH):
                # Several addresses or an `:include:` are no mailbox. A command or a file can look like one.
                if not (mailbox := self._settings.mailbox_of(address)) or (hop and address.startswith(("|", "/"))):
                    break
                address, domain = self._settings.without_extension(address), mailbox.rpartition("@")[2]
                if not (target := self._target(address, domain, virtual)):
                    return NO_PERSON if self._is_mailing_list(address) else self._doubt(address, domain)
                address, virtual = target, self._list("virtual_alias_maps")
        except LookupError as error:
            remedy = "let a group of the user read its files; `postmap -q x TABLE` as the user shows any other fault"
            return f"{UNREADABLE} {error} ({remedy})"
        return NO_PERSON

    def _target(self, address: str, domain: str, virtual: list[str]) -> str:
        """Return what an alias stands for, or "" if the address is none. As in Postfix, virtual aliases come first."""
        name, _, spelled = address.rpartition("@")
        is_local = self._has("mydestination", domain)
        if virtual:
            origin = "".join(self._list("myorigin")).lower()
            keys = [address, name, f"@{spelled}"] if is_local or domain == origin else [address, f"@{spelled}"]
            target = distinct_targets(look_up(virtual, *keys)) or address
            target = name + target if target.startswith("@") else target if "@" in target else f"{target}@{origin}"
            if target.lower() != address:
                return target
        transport = self._own_transport(address) or (self._transport_in("local_transport") if is_local else "")
        if self._agent(transport) == "local":
            target = distinct_targets(look_up(self._list("alias_maps"), name)).removeprefix("\\") or address
            target = target if "@" in target else f"{target}@{spelled}"
            if target.lower() != address:
                return target
        return ""

    def _is_mailing_list(self, address: str) -> bool:
        """Return whether a list's address for requests (RFC 2142) has a transport of its own, as with Mailman 3."""
        name, _, domain = address.rpartition("@")
        tables = self._list("transport_maps") + self._list("mailbox_transport_maps")
        transport = look_up(tables, f"{name}-request@{domain}")
        return bool(transport) and transport != look_up(tables, f"{name}-anything@{domain}")

    def _doubt(self, address: str, domain: str) -> str:
        """Return why an address that is no alias is not known to be a mailbox, or "" if it is.

        Nothing here shows what another server or a command does with mail. Only `domains` can vouch for that.
        """
        if domain in self._settings.domains:
            return ""
        own = self._own_transport(address)
        for domains, parameter in (
            ("mydestination", "local_transport"),
            ("virtual_mailbox_domains", "virtual_transport"),
        ):
            if self._has(domains, domain):
                usual = self._transport_in(parameter)
                agent = self._agent(own or usual)
                # A command that gets the mail of all mailboxes is the mail store's, such as dovecot-lda.
                if agent in MAILBOX_AGENTS or (agent == "pipe" and own in ("", usual)):
                    return ""
                break
        else:
            if not self._has("relay_domains", domain):
                return "are in a domain that neither Postfix nor `domains` names as the site's, or lead to one"
            named = [each for each in parents_of(domain) if each in self._settings.domains]
            is_sent_on = self._agent(own or self._transport_in("relay_transport")) == "smtp"
            if is_sent_on and any(self._has("relay_domains", each) for each in named):
                return ""
        return (
            f"cannot be checked, because Postfix hands their mail at {domain} to another server or a command "
            "(put its lists into `skip`, and then the domain into `domains`)"
        )

    def _keys_for(self, parameter: str, domain: str) -> list[str]:
        """Return the keys under which Postfix looks for a domain in a parameter. Two of them cover subdomains."""
        if parameter not in ("relay_domains", "transport_maps"):
            return [domain]
        dot = "" if parameter in self._list("parent_domain_matches_subdomains") else "."
        return [domain, *(dot + each for each in parents_of(domain))]

    def _own_transport(self, address: str) -> str:
        """Return the service that `transport_maps` chooses for an address, or "" if it leaves the default."""
        found = look_up(self._list("transport_maps"), address) or self._domain_transport(address.rpartition("@")[2])
        return found.partition(":")[0]

    def _look_up_domain_transport(self, domain: str) -> str:
        # Postfix matches regular expressions only against the whole address.
        tables = [each for each in self._list("transport_maps") if not re.match("(proxy:)?(regexp|pcre):", each)]
        return look_up(tables, *self._keys_for("transport_maps", domain), "*")

    def _transport_in(self, parameter: str) -> str:
        """Return the service that a parameter such as `local_transport` names."""
        return "".join(self._list(parameter)).partition(":")[0]

    def _agent(self, service: str) -> str:
        """Return the program that runs a service of master.cf."""
        return self._programs.get(service, service)

    @cached_property
    def _programs(self) -> dict[str, str]:
        return dict(re.findall(r"(?m)^(\S+) +unix(?: +\S+){5} +(\S+)", run_postfix("postconf", "-M").stdout))

    @cached_property
    def _aliases_at_port(self) -> list[str]:
        """The tables of virtual aliases at the port for released mail. Usually, held mail has passed them already."""
        options = run_postfix("postconf", "-xP").stdout
        port = dict(re.findall(rf"(?m)^(?:\S*:)?{self._settings.smtp_port}/inet/(\w+) =(.*)", options))
        if "no_address_mappings" in port.get("receive_override_options", ""):
            return []
        cleanup = re.escape(port.get("cleanup_service_name", "cleanup").strip())
        own = re.search(rf"(?m)^{cleanup}/unix/virtual_alias_maps =(.*)", options)
        return list_items(own[1]) if own else self._list("virtual_alias_maps")

    def submit(self, mail: EmailMessage, address: str) -> OSError | None:
        """Hand over a digest, and return the error if that fails. Raises `OSError` if Postfix takes no connection."""
        # This is the port for released mail, because a filter would hold a digest for the subjects that it quotes.
        port = self._settings.smtp_port
        with closing(smtplib.SMTP("127.0.0.1", port, local_hostname="localhost", timeout=POSTFIX_SECONDS)) as smtp:
            try:
                smtp.ehlo()
                # DMARC needs a real envelope sender, because nothing signs mail at this port. RET=HDRS keeps the link
                # out of a bounce.
                options = ["RET=HDRS"] if smtp.has_extn("dsn") else []
                smtp.send_message(mail, self._settings.sender_address, [address], options)
            except OSError as error:
                return error
            finally:
                with suppress(OSError):  # A failure now does not undo the delivery.
                    smtp.quit()
        return None


def is_permanent(error: OSError) -> bool:
    """Return whether Postfix has refused a digest for good."""
    if isinstance(error, smtplib.SMTPRecipientsRefused):
        return all(code >= 500 for code, _ in error.recipients.values())
    if isinstance(error, smtplib.SMTPDataError):
        return error.smtp_code >= 500
    return isinstance(error, smtplib.SMTPNotSupportedError)


class Round(msgspec.Struct):
    """A host's attempt to send the digests of one period."""

    until: int = 0
    """The round covers the mail that arrived before this time, in ms of cluster time."""
    is_finished: bool = False


class Survey(msgspec.Struct):
    """What a host's aliases say about the addresses for which unlike hosts hold mail, and may relay a digest to it."""

    until: int = 0
    """The survey covers the mail that arrived before this time, in ms of cluster time."""
    objections: dict[str, str] = {}
    """The reason why a mailbox must get no digest."""


class Sender:
    """One run of the command `send`.

    An envelope address is valid only at the host that recorded it: a backup MX holds mail for an alias, whereas its
    primary holds mail for the alias's members. So a host sends a digest to an address for which it has itself held
    mail. That digest also lists the mail of all hosts that are alike, and such hosts stand in for one that is down.
    """

    def __init__(self, worker: Worker, settings: Settings, links: Links) -> None:
        self._worker = worker
        self._settings = settings
        self._links = links
        self._postfix = Postfix(settings)
        self._sent = 0
        self._left_out: dict[str, list[str]] = defaultdict(list)
        """The addresses that got no digest, by reason."""
        self._has_failed = False
        self._is_unfinished = False
        """Whether a digest waits for another host, or for a table that cannot be read now."""
        self._members: set[str] = set()
        self._reachable: set[str] = set()
        """The other members to which this host has a link."""
        self._unlike: set[str] = set()
        """The members that are not known to be like this host."""
        self._awaited: set[str] = set()
        """The members whose first run this round waits for."""
        self._primaries: list[tuple[str, Callable[[str], bool], Survey]] = []
        """The unlike members, each with a test for the domains that this host may relay to it, and with its survey."""

    def run(self) -> bool:
        """Send what remains of this period's digests. Return False if one has failed for a reason that may pass."""
        worker, period_of = self._worker, self._settings.start_of_period
        outline_key, round_key = OUTLINE_PREFIX + worker.name, ROUND_PREFIX + worker.name
        if self._stored(outline_key, dict, None)[0] != self._postfix.outline:
            worker.config.set(outline_key, self._postfix.outline, author="digest")
        with worker.lease(LEASE, seconds=LEASE_SECONDS, wait=LEASE_WAIT_SECONDS) as lease:
            # Cluster time never goes back. So mail with an earlier time than the lease is already there, and all other
            # mail is left to the next round, whatever the hosts' clocks say.
            now = next(each.since for each in worker.lease.list(consistency="linearizable") if each.name == LEASE)
            current, revision = self._stored(round_key, Round, Round())
            if period_of(now) > period_of(current.until):
                current = Round(now)
                revision = self._store(round_key, current, revision)
            if current.is_finished:
                return True
            self._look_at_cluster(now)
            by_mailbox: dict[str, list[Copy]] = defaultdict(list)
            for copy in HeldMail(worker, self._settings).copies():
                if not copy.is_delivered:
                    by_mailbox[copy.mailbox or copy.address].append(copy)
            self._survey(by_mailbox.values(), now)
            try:
                for mailbox, copies in sorted(by_mailbox.items()):
                    lease.check()
                    self._serve(mailbox, copies, current.until)
            finally:
                self._report()
            self._is_unfinished |= any(reason.startswith(UNREADABLE) for reason in self._left_out)
            if not (self._has_failed or self._is_unfinished):
                self._store(round_key, Round(current.until, is_finished=True), revision)
            self._forget_all_but(by_mailbox, current.until)
        return not self._has_failed

    def _look_at_cluster(self, now: int) -> None:
        members = self._worker.status()["members"]
        self._members = {each["name"] for each in members}
        self._reachable = {each["name"] for each in members if each["linked"]} - {self._worker.name}
        outlines = {name: self._stored(OUTLINE_PREFIX + name, dict, None)[0] for name in self._members}
        self._unlike = {name for name in self._members if outlines[name] != self._postfix.outline}
        own = self._worker.config.entry(OUTLINE_PREFIX + self._worker.name)
        if own and now < own.time + 1000 * OUTLINE_WAIT_SECONDS:
            self._awaited = {name for name in self._unlike if outlines[name] is None}
        for name in sorted(self._unlike):
            if outlines[name] is not None or name in self._awaited:
                relays = [each for each in self._postfix.relays if each not in (outlines[name] or {}).get("relays", ())]
                survey = self._stored(SURVEY_PREFIX + name, Survey, Survey())[0]
                self._primaries.append((name, cache(partial(self._postfix.may_relay, items=relays)), survey))

    def _survey(self, mailboxes: Iterable[list[Copy]], now: int) -> None:
        """Tell a backup MX which of its addresses are not a person's. It cannot see this host's aliases."""
        foreign = [each for copies in mailboxes for each in copies if each.holder in self._unlike]
        if addresses := {each.mailbox: each.address for each in foreign if each.mailbox}:
            found = {name: self._postfix.objection(address, is_relayed=True) for name, address in addresses.items()}
            key = SURVEY_PREFIX + self._worker.name
            survey = Survey(now, {name: objection for name, objection in found.items() if objection})
            self._store(key, survey, self._stored(key, Survey, None)[1])

    def _serve(self, mailbox: str, copies: list[Copy], until: int) -> None:
        """Send a mailbox its digest if one is due, or record why not."""
        period_of = self._settings.start_of_period
        listed, revision = self._stored(sent_key(mailbox), dict[str, int], {})

        def is_due(copy: Copy) -> bool:
            since = listed.get(copy.holder, 0)
            return since <= copy.captured < until and period_of(since) < period_of(until)

        due = list(filter(is_due, copies))
        if holders := sorted({each.holder for each in due} & self._unlike):
            self._left_out[f"are left to {', '.join(holders)}"].append(mailbox)
        if not (due := [each for each in due if each.holder not in self._unlike]):
            return
        if not self._awaited.isdisjoint(holders):  # They may turn out to be alike, and one digest then lists all.
            self._is_unfinished = True
            return
        # Postfix's tables may have only one spelling of an international domain, so this host's own record comes first.
        usable = [each for each in copies if each.holder not in self._unlike | self._reachable]
        usable.sort(key=lambda each: each.holder != self._worker.name)
        domain = mailbox.rpartition("@")[2]
        surveys = {name: survey for name, is_relayed, survey in self._primaries if is_relayed(domain)}
        behind = {name for name, survey in surveys.items() if survey.until <= min(each.captured for each in due)}
        objections = [survey.objections[mailbox] for survey in surveys.values() if mailbox in survey.objections]
        if due[0].mailbox is None:
            self._left_out["have an address that Postfix could route elsewhere"].append(mailbox)
        elif self._settings.skips(mailbox):
            self._left_out["are in `skip`"].append(mailbox)
        elif not usable:
            self._left_out[f"are left to {', '.join(sorted({each.holder for each in due}))}"].append(mailbox)
            # That host may die before it sends.
            self._is_unfinished = self._is_unfinished or not self._postfix.objection(due[0].address)
        elif objection := self._postfix.objection(usable[0].address):
            self._left_out[objection].append(mailbox)
        elif behind and (behind & self._reachable or behind == set(surveys)):  # One primary stands in for another.
            self._left_out[f"wait for a check of the aliases at {', '.join(sorted(behind))}"].append(mailbox)
            self._is_unfinished = True
        elif objections:
            self._left_out[objections[0]].append(mailbox)
        elif self._submit(self._settings.without_extension(usable[0].address), due):
            # A host that dies just here causes a duplicate. Storing first would lose that digest instead.
            for name in (self._members - self._unlike) | {each.holder for each in due}:
                if period_of(listed.get(name, 0)) < period_of(until):
                    listed[name] = until
            self._store(sent_key(mailbox), listed, revision)

    def _submit(self, address: str, copies: list[Copy]) -> bool:
        mail = compose(self._settings, address, copies, self._links.link_for(address))
        error = self._postfix.submit(mail, address)
        if error is None:
            self._sent += 1
            return True
        log.warning("no digest for %s: %s", address, error)
        self._left_out["were refused" if is_permanent(error) else "have failed for now"].append(address)
        self._has_failed |= not is_permanent(error)
        return False

    def _report(self) -> None:
        for reason, addresses in self._left_out.items():
            named = ", ".join(shortened(visible(each)) for each in addresses[:NAMED_IN_LOG])
            if rest := {shortened(visible(each.rpartition("@")[2])) for each in addresses[NAMED_IN_LOG:]}:
                named += f", and more in {', '.join(sorted(rest))}"
            log.warning("%d %s: %s", len(addresses), reason, named)
        log.info("sent %d of %d digests", self._sent, self._sent + sum(map(len, self._left_out.values())))

    def _forget_all_but(self, mailboxes: Iterable[str], until: int) -> None:
        """Delete the keys of the mailboxes that have no held mail, and have had no digest in this period."""
        period_of = self._settings.start_of_period
        for key in set(self._worker.config.keys(SENT_PREFIX)) - set(map(sent_key, mailboxes)):
            listed, revision = self._stored(key, dict[str, int], {})
            if all(period_of(each) < period_of(until) for each in listed.values()):
                self._worker.config.delete(key, author="digest", expect_revision=revision)

    def _stored(self, key: str, kind: Any, default: Any) -> tuple[Any, int]:
        """Return a key's value as `kind`, and its revision."""
        entry = self._worker.config.entry(key, consistency="linearizable")
        try:
            return (msgspec.convert(entry.value, kind), entry.revision) if entry else (default, 0)
        except msgspec.ValidationError as error:
            sys.exit(f"the key {key} is not this program's: {error}; delete it to start afresh")

    def _store(self, key: str, value: object, revision: int) -> int:
        # The revision keeps a sender that was paused beyond its lease from undoing its successor's progress.
        return self._worker.config.set(key, msgspec.to_builtins(value), author="digest", expect_revision=revision)


def sent_key(mailbox: str) -> str:
    """Return a mailbox's key. An address may have characters that a key must not."""
    return SENT_PREFIX + hashlib.sha256(mailbox.encode()).hexdigest()[:32]


def compose(settings: Settings, address: str, copies: list[Copy], link: str) -> EmailMessage:
    """Return a digest. It is plain text, and has the senders' text only in its body."""
    # The sender is encoded already. Folding it again could lose the quotes around a name with a comma.
    mail = EmailMessage(email.policy.default.clone(refold_source="none"))
    mail.set_raw("From", settings.sender)
    mail["To"], mail["Date"] = address, formatdate(localtime=True)
    mail["Subject"] = "1 new message is held" if len(copies) == 1 else f"{len(copies)} new messages are held"
    # A duplicate has the same id, so a mail store that suppresses duplicates drops it.
    name = hashlib.sha256(" ".join([address, *(each.id for each in copies)]).encode()).hexdigest()[:32]
    mail["Message-ID"] = f"<digest.{name}@{settings.sender_address.partition('@')[2]}>"
    mail["Auto-Submitted"] = "auto-generated"
    entries = [
        f"{local_time(copy.captured)}\n  From:    {without_links(copy.sender)}\n"
        f"  Subject: {without_links(copy.subject)}"
        for copy in copies[:LISTED_IN_MAIL]
    ]
    if len(copies) > LISTED_IN_MAIL:
        entries.append(f"And {len(copies) - LISTED_IN_MAIL} more.")
    introduction = (
        f"The spam filter has held mail for {address}. To get any of it, open this page:\n\n{link}\n\n"
        "Do not forward this link. Anyone who has it can see what is held for you.\n\n"
        "The senders below can be forged."
    )
    mail.set_content("\n\n".join([introduction, *entries]) + "\n", cte="quoted-printable")
    return mail


def call_until[T](end: float, function: Callable[[], T]) -> T:
    """Return the result of a call, or raise `TimeoutError` at the monotonic time `end`. The call then goes on."""
    pool = ThreadPoolExecutor(1)
    try:
        return pool.submit(function).result(end - time.monotonic())
    finally:
        pool.shutdown(wait=False)


def create_app(worker: Worker, settings: Settings, links: Links) -> FastAPI:
    """Return the web application."""
    app = FastAPI(openapi_url=None)
    held = HeldMail(worker, settings)
    templates = jinja2.Environment(loader=jinja2.FileSystemLoader(Path(__file__).parent), autoescape=True)
    templates.filters["local_time"] = local_time

    def page(status: int, **values: object) -> HTMLResponse:
        return HTMLResponse(templates.get_template("page.html").render(values), status, PAGE_HEADERS)

    def open_link(path: str) -> Link | None:
        link = links.read(path)
        # The signer's own check of the age would refuse a new link from a host whose clock is a second ahead.
        return link if link and time.time() - link.signed < held.link_seconds() else None

    def refuse_link() -> HTMLResponse:
        advice = f"Use the link in a newer digest. If you have none, ask {settings.sender_address} for your mail."
        return page(403, problem=f"This link is not valid, or has expired. {advice}")

    @app.get("/{path:path}")
    def show(path: str, request: Request, before: str = "") -> HTMLResponse:
        """Show the held mail, and what a release has done. Link scanners open this, so it changes nothing."""
        query = request.query_params
        settled = OUTCOMES.keys() - UNSETTLED
        counts = Counter({key: int(query[key]) for key in settled if re.fullmatch("[0-9]{1,4}", query.get(key, ""))})
        report = {"counts": counts, "texts": OUTCOMES, "is_unticked": "unticked" in query}
        end = time.monotonic() + PAGE_SECONDS
        try:
            if not (link := call_until(end, partial(open_link, path))):
                return refuse_link()
            copies = call_until(end, lambda: list(islice(held.copies_for(link, before), LISTED_ON_PAGE + 1)))
        except (RaftclusterError, TimeoutError) as error:
            log.warning("cannot list held mail: %s", str(error) or "the node does not answer")
            counts["unknown"] = sum(query[key].count(".") + 1 for key in UNSETTLED if key in query)
            return page(503, **report, problem="The list is not available. Try again in a few minutes.")
        listed = copies[:LISTED_ON_PAGE]
        for copy in listed:
            if copy.tag in query.get("attempted", ""):
                counts[copy.last_outcome] += 1
            elif copy.tag in query.get("unknown", ""):  # A recorded failure may be that of the attempt before.
                counts["released" if copy.is_delivered else "unknown"] += 1
        return page(200, **report, mailbox=link.address, copies=listed, before=before, has_more=copies != listed)

    @app.post("/{path:path}")
    def release(path: str, message: Annotated[list[str] | None, Form()] = None, before: str = "") -> Response:
        """Release the ticked messages. None is ticked in advance, because some scanners also submit forms.

        Each is named by its id. A box that confirms a further attempt adds a colon and the number of earlier ones.
        """
        ticked = (re.fullmatch(r"(\w+)(?::([0-9]{1,9}))?", each) for each in message or ())
        chosen = {each[1]: int(each[2] or 0) for each in ticked if each}
        end = time.monotonic() + PAGE_SECONDS
        try:
            if not (link := call_until(end, partial(open_link, path))):
                return refuse_link()
            # The form only selects among the mailbox's own copies.
            own = call_until(end, lambda: [copy for copy in held.copies_for(link) if copy.id in chosen])
        except (RaftclusterError, TimeoutError) as error:
            log.warning("cannot list held mail: %s", str(error) or "the node does not answer")
            return page(503, problem="Nothing was released, because the list is not available. Try again later.")
        outcomes: dict[str, list[str]] = defaultdict(list)
        if gone := chosen.keys() - {copy.id for copy in own}:
            outcomes["gone"] += gone
        join_until = time.monotonic() + JOIN_SECONDS
        for copy in reversed(own):
            try:
                is_late = time.monotonic() >= end
                outcome = (
                    "later" if is_late else call_until(end, partial(held.release, copy, chosen[copy.id], join_until))
                )
            except TimeoutError:
                outcome = "unknown"
            outcomes[outcome].append(copy.tag)
        summary = {key: ".".join(tags) if key in UNSETTLED else len(tags) for key, tags in outcomes.items()}
        # After the redirect, a reload shows the present state and does not send the form again.
        query = {**(summary or {"unticked": 1}), **({"before": before} if before else {})}
        return RedirectResponse(f"?{urlencode(query)}", 303, PAGE_HEADERS)

    return app


def main() -> None:
    """Run the command."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("settings", type=Path, help="the file digest.toml")
    parser.add_argument("command", choices=["send", "serve"])
    options = parser.parse_args()
    logging.basicConfig(level=logging.INFO, format="%(levelname)s %(message)s")
    try:
        settings = msgspec.convert(tomllib.loads(options.settings.read_text("utf-8-sig")), Settings)
        links = Links(settings)
    except (OSError, ValueError, msgspec.ValidationError) as error:
        sys.exit(f"cannot use {options.settings}: {error}")
    with Worker(settings.socket) as worker:
        if options.command == "serve":
            # An access log would have the links in it.
            app = create_app(worker, settings, links)
            uvicorn.run(app, host="127.0.0.1", port=settings.page_port, access_log=False)
            return
        try:
            if not Sender(worker, settings, links).run():
                sys.exit(UNFINISHED)
        except LeaseHeld:
            log.info("another host is still sending, so this host's digests are left to its next run")
        except RaftclusterError as error:
            sys.exit(f"{UNFINISHED}: {error}")
        except (OSError, subprocess.TimeoutExpired) as error:
            sys.exit(f"{UNFINISHED}: Postfix at 127.0.0.1:{settings.smtp_port}: {error}")


if __name__ == "__main__":
    main()
