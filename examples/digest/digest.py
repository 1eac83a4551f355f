"""A digest of held mail, and a page on which its reader releases their own copies. It uses only public calls.

    python digest.py SETTINGS send     Run this from a timer on every host. The cluster sends each digest once.
    python digest.py SETTINGS serve    Run this on every host, behind a reverse proxy with TLS.

docs/mail/digest.md says how to install it, and digest.toml explains the settings.
"""

import argparse
import hashlib
import logging
import re
import smtplib
import sys
import time
import tomllib
from collections import defaultdict
from collections.abc import Iterable, Iterator
from contextlib import suppress
from datetime import datetime
from email.message import EmailMessage
from email.utils import formatdate
from itertools import islice
from pathlib import Path
from typing import Annotated, Final, NamedTuple

import jinja2
import msgspec
import uvicorn
from fastapi import FastAPI, Form
from fastapi.responses import HTMLResponse
from itsdangerous import BadData, URLSafeTimedSerializer

from raftcluster import AlreadyDelivered, Claimed, LeaseHeld, OutcomeUnknown, RaftclusterError, UnknownMessage, Worker
from raftcluster.types import FoundMessageDict

PROGRESS_KEY: Final = "digest/progress"
LEASE: Final = "digest"
LEASE_SECONDS: Final = 30
SMTP_SECONDS: Final = 10
MIN_SECRET_BYTES: Final = 32
LISTED_IN_MAIL: Final = 50
LISTED_ON_PAGE: Final = 200
TEXT_CHARACTERS: Final = 100
ATOM: Final = r"[\w&'+=/-]+"
DOMAIN: Final = r"[\w-]+(?:\.[\w-]+)*"
PLAIN_ADDRESS: Final = re.compile(rf"(?=[^@]{{1,64}}@){ATOM}(?:\.{ATOM})*@{DOMAIN}")
"""Senders choose the recipient. With quotes, `%` or `!` in it, Postfix could route the digest to somebody else."""
UNFINISHED: Final = "the round is not finished, and the next run on any host continues it"
PAGE_HEADERS: Final = {
    "Content-Security-Policy": (
        "default-src 'none'; style-src 'unsafe-inline'; form-action 'self'; frame-ancestors 'none'"
    ),
    # The address of the page is its password, so it must get into no cache and no other site's log.
    "Cache-Control": "no-store",
    "Referrer-Policy": "no-referrer",
}

Address = Annotated[str, msgspec.Meta(pattern=rf"^{PLAIN_ADDRESS.pattern}\Z")]
Domain = Annotated[str, msgspec.Meta(pattern=rf"^{DOMAIN}\Z")]
Port = Annotated[int, msgspec.Meta(ge=1, le=65535)]

log = logging.getLogger("digest")


class Settings(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The content of digest.toml."""

    url: Annotated[str, msgspec.Meta(pattern=r"^https?://[^\s?#]+\Z")]
    sender: Address
    domains: Annotated[tuple[Domain, ...], msgspec.Meta(min_length=1)]
    secret_file: str
    skip: tuple[Address, ...] = ()
    plus_addressing: bool = True
    period_hours: Annotated[float, msgspec.Meta(gt=0, le=8760)] = 24
    link_days: Annotated[float, msgspec.Meta(gt=0)] = 14
    socket: str = "/run/raftcluster/workers.sock"
    smtp_port: Port = 9780
    page_port: Port = 9785


class Copy(NamedTuple):
    """A held message, for one of its recipients."""

    mailbox: str
    message: FoundMessageDict
    number: int
    """The recipient's number, which `release` takes."""
    is_released: bool

    @property
    def sender(self) -> str:
        """The sender as a mail client would show it."""
        return one_line(self.message["from_header"] or self.message["sender"].decode(errors="replace") or "(no sender)")

    @property
    def subject(self) -> str:
        """The subject."""
        return one_line(self.message["subject"] or "(no subject)")

    @property
    def arrival(self) -> str:
        """The time at which the message was held, in this host's time zone."""
        return f"{datetime.fromtimestamp(self.message['captured'] / 1000).astimezone():%Y-%m-%d %H:%M}"


def one_line(text: str) -> str:
    """Shorten a sender's text, and remove line breaks and invisible characters, such as those that reverse text."""
    visible = " ".join("".join(each if each.isprintable() else " " for each in text).split())
    return visible if len(visible) <= TEXT_CHARACTERS else visible[: TEXT_CHARACTERS - 1] + "…"


def without_links(text: str) -> str:
    """Keep mail clients from making a link of a sender's text, as they do with URLs, domains and Windows shares."""
    # Browsers also accept the East Asian full stops in a domain.
    return re.sub(r"[.:\\。．｡](?=\S)", r"[\g<0>]", text)


class HeldMail:
    """The quarantine as its recipients may see it."""

    def __init__(self, worker: Worker, settings: Settings) -> None:
        self._quarantine = worker.quarantine
        self._settings = settings

    def mailbox_of(self, address: bytes) -> str | None:
        """Return the mailbox that gets the mail for an envelope address, or None if it gets no digest."""
        mailbox = address.decode(errors="replace").lower()
        name, _, domain = mailbox.partition("@")
        if self._settings.plus_addressing:
            mailbox = f"{name.partition('+')[0] or name}@{domain}"
        # The extension counts too: Postfix could route ann+x%elsewhere@ to another site.
        if not (PLAIN_ADDRESS.fullmatch(mailbox) and PLAIN_ADDRESS.fullmatch(f"{name}@{domain}")):
            return None
        # A link must not follow a forward to another site, or reach the readers of a list or an archive.
        is_local = domain in map(str.lower, self._settings.domains)
        return mailbox if is_local and mailbox not in map(str.lower, self._settings.skip) else None

    def copies(self, *, recipient: str = "", since: float = 0.0) -> Iterator[Copy]:
        """Yield one copy for each message and mailbox, newest first, unless the search knows it to be malware."""
        cursor = ""
        while True:
            page = self._quarantine.search(
                cursor, recipient=recipient, since=since, exact=True, consistency="linearizable"
            )
            for message in page["messages"]:
                if not message["malware"]:
                    yield from self._copies_of(message)
            if not (cursor := page["next"]):
                return

    def _copies_of(self, message: FoundMessageDict) -> Iterable[Copy]:
        copies: dict[str, Copy] = {}
        with suppress(UnknownMessage):  # It has expired since the search.
            for each in self._quarantine.show(message["id"])["recipients"]:
                mailbox, is_released = self.mailbox_of(each["address"]), each["state"] == "delivered"
                # A message can name a mailbox twice, as ann@ and ann+shop@. One delivery is enough for both.
                if mailbox and (mailbox not in copies or is_released):
                    copies[mailbox] = Copy(mailbox, message, each["number"], is_released)
        return copies.values()

    def copies_for(self, mailbox: str) -> Iterator[Copy]:
        """Yield one mailbox's own copies.

        The search also finds copies whose ORCPT names the mailbox. Those belong to others, so the envelope decides.
        """
        return (copy for copy in self.copies(recipient=mailbox) if copy.mailbox == mailbox)

    def release(self, copy: Copy) -> str:
        """Release a copy unless it is malware, and return what to tell its recipient."""
        try:
            self._quarantine.release(copy.message["id"], copy.number, author=f"digest {copy.mailbox}")
        except (AlreadyDelivered, Claimed):  # The form was sent twice.
            return "Already on its way"
        except UnknownMessage:
            return "No longer held"
        except RaftclusterError as error:
            if error.code == "quarantine-malware":  # A search result does not always know of it.
                return "Not released, because it contains malware"
            log.warning("cannot release %s to %s: %s", copy.message["id"], copy.mailbox, error)
            if isinstance(error, OutcomeUnknown):
                return "Perhaps released, so look in your mailbox before you try again"
            return "Not released, so try again later"
        return "Released"


class Links:
    """Signed links, each of which opens one mailbox's page at any host. None is stored, so old links keep working."""

    def __init__(self, settings: Settings) -> None:
        secret = Path(settings.secret_file).read_bytes().strip()
        if len(secret) < MIN_SECRET_BYTES:
            raise ValueError(f"{settings.secret_file} is too short; fill it with: openssl rand -hex 32")
        self._signer = URLSafeTimedSerializer(secret, salt="digest", signer_kwargs={"digest_method": hashlib.sha256})
        self._settings = settings

    def link_for(self, mailbox: str) -> str:
        """Return a new link."""
        return f"{self._settings.url.rstrip('/')}/{self._signer.dumps(mailbox)}/"

    def mailbox_of(self, token: str) -> str | None:
        """Return the mailbox for the token in a link, or None if the token is forged or has expired."""
        try:
            mailbox, signed = self._signer.loads(token, return_timestamp=True)
        except BadData:
            return None
        # The library's own check of the age would refuse a new link from a host whose clock is a second ahead.
        return str(mailbox) if time.time() - signed.timestamp() < self._settings.link_days * 86400 else None


class Progress(msgspec.Struct):
    """The latest round of digests. It is stored in the cluster, so that any host can finish it."""

    period: int = 0
    """The start of the round's period, in seconds since the epoch in local time."""
    since: int = 0
    until: int = 0
    """The round covers the mail that arrived from `since` until just before `until`, in ms of cluster time."""
    last_mailbox: str = ""
    """The digests go out in alphabetical order, and have been sent up to this mailbox."""
    is_finished: bool = True


def send_digests(worker: Worker, settings: Settings, links: Links) -> None:
    """Finish an interrupted round, or send this period's round, unless another host does so or has done so."""
    with suppress(LeaseHeld), worker.lease(LEASE, seconds=LEASE_SECONDS) as lease:
        stored = worker.config.entry(PROGRESS_KEY, consistency="linearizable")
        progress = msgspec.convert(stored["value"], Progress) if stored else Progress()
        revision = stored["revision"] if stored else 0

        def save() -> None:
            # The revision keeps a sender that was paused beyond its lease from undoing its successor's progress.
            nonlocal revision
            value = msgspec.to_builtins(progress)
            revision = worker.config.set(PROGRESS_KEY, value, author="digest", expect_revision=revision)

        if progress.is_finished:
            # Cluster time never goes back. So mail with an earlier time than the lease is already there, and all other
            # mail is left to the next round, whatever the hosts' clocks say.
            now = next(each.since for each in worker.lease.list(consistency="linearizable") if each.name == LEASE)
            period = start_of_period(now / 1000, settings)
            if period <= progress.period:
                return
            progress = Progress(period, since=progress.until, until=now, is_finished=False)
            save()

        by_mailbox: dict[str, list[Copy]] = defaultdict(list)
        for copy in HeldMail(worker, settings).copies(since=progress.since // 1000):
            is_new = progress.since <= copy.message["captured"] < progress.until and not copy.is_released
            if is_new and copy.mailbox > progress.last_mailbox:
                by_mailbox[copy.mailbox].append(copy)

        sent = 0
        for mailbox, copies in sorted(by_mailbox.items()):
            lease.check()
            sent += submit(compose(settings, mailbox, copies, links.link_for(mailbox), progress), mailbox, settings)
            # A host that dies just here causes a duplicate. Saving first would lose that digest instead.
            progress.last_mailbox = mailbox
            save()
        progress.is_finished = True
        save()
        log.info("sent %d of %d digests", sent, len(by_mailbox))


def start_of_period(seconds: float, settings: Settings) -> int:
    """Return the start of the period that contains a time. With 24 hours, that is the last midnight."""
    local_seconds = seconds + time.localtime(seconds).tm_gmtoff
    return int(local_seconds - local_seconds % (settings.period_hours * 3600))


def compose(settings: Settings, mailbox: str, copies: list[Copy], link: str, progress: Progress) -> EmailMessage:
    """Return a digest. It is plain text, and has the senders' text only in its body."""
    mail = EmailMessage()
    mail["From"], mail["To"], mail["Date"] = settings.sender, mailbox, formatdate(localtime=True)
    mail["Subject"] = "1 new message is held" if len(copies) == 1 else f"{len(copies)} new messages are held"
    # A duplicate has the same id, so a mail store that suppresses duplicates drops it.
    name = hashlib.sha256(mailbox.encode()).hexdigest()[:32]
    mail["Message-ID"] = f"<digest.{progress.until}.{name}@{settings.sender.partition('@')[2]}>"
    mail["Auto-Submitted"] = "auto-generated"
    entries = [
        f"{copy.arrival}\n  From:    {without_links(copy.sender)}\n  Subject: {without_links(copy.subject)}"
        for copy in copies[:LISTED_IN_MAIL]
    ]
    if len(copies) > LISTED_IN_MAIL:
        entries.append(f"And {len(copies) - LISTED_IN_MAIL} more.")
    introduction = (
        f"The spam filter has held mail for {mailbox}. To get any of it, open this page:\n\n{link}\n\n"
        "Do not forward this link. Anyone who has it can see what is held for you."
    )
    mail.set_content("\n\n".join([introduction, *entries]) + "\n", cte="quoted-printable")
    return mail


def submit(mail: EmailMessage, mailbox: str, settings: Settings) -> bool:
    """Hand a digest to Postfix's port for released mail. A filter would hold it for the subjects that it quotes.

    Return False if Postfix will never take this digest, which must not hold up the later ones. Raise `OSError` if
    another attempt may succeed.
    """
    smtp = smtplib.SMTP("127.0.0.1", settings.smtp_port, local_hostname="localhost", timeout=SMTP_SECONDS)
    try:
        # With an empty envelope sender, neither a bounce nor an automatic reply can pass the link on.
        smtp.send_message(mail, "", [mailbox])
    except (smtplib.SMTPNotSupportedError, smtplib.SMTPRecipientsRefused, smtplib.SMTPDataError) as error:
        if is_temporary(error):
            raise
        log.warning("no digest for %s: %s", mailbox, error)
        return False
    finally:
        with suppress(OSError):  # A failure now does not undo the delivery.
            smtp.quit()
        smtp.close()
    return True


def is_temporary(error: smtplib.SMTPException) -> bool:
    """Return whether the server has asked to try again later."""
    if isinstance(error, smtplib.SMTPRecipientsRefused):
        return any(code < 500 for code, _ in error.recipients.values())
    return isinstance(error, smtplib.SMTPResponseException) and error.smtp_code < 500


def create_app(worker: Worker, settings: Settings, links: Links) -> FastAPI:
    """Return the web application."""
    app = FastAPI(openapi_url=None)
    held = HeldMail(worker, settings)
    templates = jinja2.Environment(loader=jinja2.FileSystemLoader(Path(__file__).parent), autoescape=True)

    def page(status: int, **values: object) -> HTMLResponse:
        return HTMLResponse(templates.get_template("page.html").render(values), status, PAGE_HEADERS)

    def answer(path: str, chosen: set[str]) -> HTMLResponse:
        # The token ends the path, so `url` may have a path of its own, whether or not the proxy removes that.
        mailbox = links.mailbox_of(path.rstrip("/").rpartition("/")[2])
        if mailbox is None:
            return page(403, problem="This link is not valid, or has expired. Use the link in a newer digest.")
        outcomes = []
        try:
            if chosen:  # The form only selects among the mailbox's own copies.
                own = [copy for copy in held.copies_for(mailbox) if copy.message["id"] in chosen]
                outcomes = [(held.release(copy), copy) for copy in own]
            waiting = (copy for copy in held.copies_for(mailbox) if not copy.is_released)
            copies = list(islice(waiting, LISTED_ON_PAGE + 1))
        except RaftclusterError as error:
            log.warning("cannot list the mail of %s: %s", mailbox, error)
            return page(503, outcomes=outcomes, problem="The list is not available. Try again in a few minutes.")
        listed = copies[:LISTED_ON_PAGE]
        return page(200, mailbox=mailbox, outcomes=outcomes, copies=listed, has_more=len(copies) > len(listed))

    @app.get("/{path:path}")
    def show(path: str) -> HTMLResponse:
        """Show the held mail. Link scanners open this, so it changes nothing."""
        return answer(path, set())

    @app.post("/{path:path}")
    def release(path: str, message: Annotated[list[str] | None, Form()] = None) -> HTMLResponse:
        """Release the ticked messages. None is ticked in advance, because some scanners also submit forms."""
        return answer(path, set(message or ()))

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
            send_digests(worker, settings, links)
        except msgspec.ValidationError as error:
            sys.exit(f"the key {PROGRESS_KEY} is not this program's: {error}; delete it to start afresh")
        except RaftclusterError as error:
            sys.exit(f"{UNFINISHED}: {error}")
        except OSError as error:
            sys.exit(f"{UNFINISHED}: Postfix at 127.0.0.1:{settings.smtp_port}: {error}")


if __name__ == "__main__":
    main()
