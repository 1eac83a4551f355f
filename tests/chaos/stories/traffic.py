"""Sends a story's changes, checks and held mail, and tracks which hosts must still store each of them."""

import base64
import itertools
import os
import re
import smtplib
import string
from collections import defaultdict
from contextlib import closing, suppress

from raftcluster import NodeHealth
from raftcluster.errors import RaftclusterError
from tests.chaos.stories.hosts import LMTP_PORT, Host
from tests.chaos.stories.rules import Rule, Violation
from tests.chaos.stories.site import StorySite, poll_for
from tests.support.policy_client import PolicyClient

CHANGE_SECONDS = 4.0
HOLD_SECONDS = 30.0
FALSE_OK_SECONDS = 15.0
"""A host may say OK for this long while it fails, as in `tests/checkers/health.py`."""
SPLIT_SECONDS = 45.0
"""Hosts of different histories have this long to find each other."""
FETCH_SECONDS = 30.0
"""A host that says OK may take this long to fetch a new message."""
COPY_SECONDS = FETCH_SECONDS + FALSE_OK_SECONDS


def is_ok(host: Host) -> bool:
    status = host.status()
    return status is not None and NodeHealth.from_status(status).exit_code == 0


class Traffic:
    """An *item* is the key of a change, the recipient of a check, or the id of a held message."""

    def __init__(self, site: StorySite) -> None:
        self.owed: defaultdict[Host, set[str]] = defaultdict(set)
        """Maps each host to the acknowledged items that it had. Only a fault or an unavoidable loss takes any away."""
        self.excused = 0
        """This many items were lost unavoidably."""
        self._at_risk: dict[Host, set[str]] = {}
        """Maps each host to what it was owed when the advice first announced a loss on it."""
        self._site = site
        self._acknowledged: set[str] = set()
        self._bodies: dict[str, bytes] = {}
        # The greylist may take addresses that differ only in digits to be the same.
        self._words = map("".join, itertools.product(string.ascii_lowercase, repeat=3))

    def flow(self) -> None:
        """Offer a change, a check and a message to each node, and judge the answers."""
        accepting = [host for host in self._site.hosts.values() if host.status() and self._use(host)]
        self._site.note(f"# traffic is accepted by: {', '.join(each.name for each in accepting) or 'no host'}")
        for one, other in itertools.combinations([each for each in accepting if each.line != "cut"], 2):
            if all(self._are_split(one, other) for _ in poll_for(SPLIT_SECONDS)):
                raise Violation(Rule.ONE_HISTORY, f"{one.name} and {other.name} accept changes that the other lacks")

    def take_stock(self) -> None:
        """Note what has arrived on the hosts in service."""
        for host in self._site.in_service:
            self.owed[host] |= self.found_on(host)

    def found_on(self, host: Host) -> set[str]:
        """Return the acknowledged items that the host's node has. A message needs its envelope and its intact file."""
        if "hung" in host.faults:
            return set()
        try:
            keys = host.client.config.keys("change/")
            recipients = re.findall(r"check\w+@example\.org", "".join(host.client.greylist.records.export()))
            messages = [each for each in self.envelopes(host) if self.has_file(host, each)]
        except RaftclusterError:
            return set()
        return {*keys, *recipients, *messages} & self._acknowledged

    def changes_on(self, host: Host) -> set[str]:
        """Return the keys of the changes that the host's node has. They tell its history."""
        if "hung" not in host.faults:
            with suppress(RaftclusterError):
                return set(host.client.config.keys("change/")) & self._acknowledged
        return set()

    def announce_loss(self, hosts: list[Host]) -> None:
        """Note that the advice has said that what only these hosts have is lost. That alone excuses nothing."""
        for host in hosts:
            self._at_risk.setdefault(host, set(self.owed[host]))

    def due_on(self, host: Host, items: set[str]) -> set[str]:
        """Return those of the items that belong on this host. An arbiter keeps no messages."""
        return {each for each in items if host.handles_mail or each not in self._bodies}

    def envelopes(self, host: Host) -> list[str]:
        pages = [host.client.quarantine.list(consistency="local")]
        while pages[-1].next:
            pages.append(host.client.quarantine.list(pages[-1].next, consistency="local"))
        return [message.id for page in pages for message in page.messages]

    def has_file(self, host: Host, message: str) -> bool:
        try:
            return (host.data / "quarantine" / message).read_bytes().endswith(self._bodies.get(message, b""))
        except FileNotFoundError:
            return False

    def messages_without_file(self, host: Host) -> list[str]:
        """Return the messages that this host lists, and whose files no host in service has."""
        hosts = self._site.in_service
        messages = self.envelopes(host) if host.status() else []
        return [message for message in messages if not any(self.has_file(each, message) for each in hosts)]

    def excuse_discarded(self, messages: list[str]) -> None:
        """Excuse those of the discarded messages whose every copy the story had taken. The others stay owed."""
        taken = self._acknowledged.intersection(messages).difference(*self.owed.values())
        self._acknowledged -= taken
        self.excused += len(taken)

    def shortfall(self) -> Violation | None:
        """Return the rule that the hosts break if they go on saying OK, or None if each has all that is owed.

        In that case the unavoidable losses are final, and no longer owed.
        """
        found = {host: self.found_on(host) for host in self._site.in_service}
        unavoidable = self._unavoidable_losses(set().union(*found.values()))
        owed = set().union(*self.owed.values()) - unavoidable
        if lost := owed.difference(*found.values()):
            hosts = ", ".join(host.name for host, items in self.owed.items() if items & lost)
            return Violation(Rule.SURVIVAL, f"{len(lost)} items that lay on {hosts} are lost: {sorted(lost)}")
        missing = {host.name: self.due_on(host, owed) - found[host] for host in found}
        if lacking := {name: sorted(items) for name, items in missing.items() if items}:
            return Violation(Rule.TRUE_OK, f"hosts say OK, but lack items: {lacking}")
        self._excuse(unavoidable)
        return None

    def _unavoidable_losses(self, surviving: set[str]) -> set[str]:
        """Return the lost items that lay only in a history which the advice has given up, and had to give up.

        A host had another history if it had a record that the survivors lack, and they have a change that it lacked.
        Only the story's traffic makes changes, so the advice cannot have caused that. Two histories cannot be merged.
        """
        changes = {item for item in surviving if item.startswith("change/")}
        unavoidable: set[str] = set()
        avoidable: set[str] = set()
        for host, items in self.owed.items():
            at_risk = self._at_risk.get(host, set())
            has_other_history = bool(at_risk - surviving - self._bodies.keys()) and bool(changes - at_risk)
            excusable = at_risk - surviving if has_other_history else set()
            unavoidable |= excusable
            avoidable |= items - excusable
        return unavoidable - avoidable

    def _excuse(self, items: set[str]) -> None:
        if items:
            self._site.note(f"# {len(items)} items of a history that had to be given up are lost")
        self.excused += len(items)
        self._at_risk.clear()
        for owed in self.owed.values():
            owed -= items

    def hold(self, host: Host, size: int = 100) -> bool:
        """Hand a message to the host's quarantine, as Postfix would. Return True if it was acknowledged."""
        body = base64.encodebytes(os.urandom(size)).replace(b"\n", b"\r\n")
        with (
            suppress(OSError),
            host.visited(),
            closing(smtplib.LMTP("127.0.0.1", LMTP_PORT, "postfix", timeout=HOLD_SECONDS)) as lmtp,
        ):
            lmtp.ehlo()
            lmtp.mail("sender@example.net")
            lmtp.rcpt("ann@example.org")
            code, text = lmtp.data(b"X-Spam: Yes\r\n\r\n" + body)
            if code == 250:
                message = text.split()[-1].decode()
                self._bodies[message] = body
                self._acknowledge(host, message)
                return True
        return False

    def _use(self, host: Host) -> bool:
        """Return True if the host accepts a change. It must accept all traffic, or stop saying OK."""
        for _ in poll_for(FALSE_OK_SECONDS):
            is_changed = self.change(host) is not None
            done = {"change": is_changed}
            if host.handles_mail:
                done |= {"check": self._check(host), "message": is_changed and self.hold(host)}
            if all(done.values()) or not is_ok(host):
                return is_changed
        raise Violation(Rule.TRUE_OK, f"{host.name} says OK, but does not accept all traffic: {done}")

    def change(self, host: Host) -> str | None:
        """Offer a change to the host. Return its key if it was acknowledged."""
        key = f"change/{host.name}-{next(self._words)}"
        try:
            host.client.config.set(key, 1, deadline=CHANGE_SECONDS)
        except RaftclusterError:
            return None
        self._acknowledge(host, key)
        return key

    def _check(self, host: Host) -> bool:
        """Return True if a new triplet is deferred. A host may do that alone, so it is owed once it is in a table."""
        recipient = f"check{next(self._words)}@example.org"
        with suppress(OSError, EOFError), host.visited(), PolicyClient("inet:127.0.0.1:10023") as postfix:
            if postfix.ask(recipient=recipient).upper().startswith("DEFER"):
                self._acknowledged.add(recipient)
                return True
        return False

    def _acknowledge(self, host: Host, item: str) -> None:
        self._acknowledged.add(item)
        if host in self._site.in_service:
            self.owed[host].add(item)

    def _are_split(self, one: Host, other: Host) -> bool:
        """Return True if `other` accepts a change without having one that `one` has accepted before."""
        if (key := self.change(one)) and self.change(other):
            with suppress(RaftclusterError):
                return not other.client.config.keys(key, consistency="linearizable")
        return False
