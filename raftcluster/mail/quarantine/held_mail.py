"""The held mail of one host: accepts messages for `node.quarantine`, and hands released ones back to Postfix.

A message is written to the store, captured, copied to a second host, and only then acknowledged. If the acknowledgment
is lost, Postfix sends the same bytes again, perhaps days later. Their fingerprint identifies the existing file and its
id, which makes the repeated capture a no-op.
"""

from __future__ import annotations

import hashlib
import math
import re
import smtplib
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from typing import Final

from raftcluster import codec
from raftcluster.errors import OutcomeUnknown, Refusal, TryAgain
from raftcluster.extension import NodeContext
from raftcluster.internal.arguments import invalid, to_address
from raftcluster.internal.timing.time_jumps import DAY_MS, unconfirmed_ms
from raftcluster.machine import ReadTables
from raftcluster.mail.maillog.api import MailLog
from raftcluster.mail.quarantine import limits
from raftcluster.mail.quarantine.attachment import Deliver
from raftcluster.mail.quarantine.backend import QuarantineBackend
from raftcluster.mail.quarantine.copies.copies import Copies
from raftcluster.mail.quarantine.copies.only_copies import OnlyCopies
from raftcluster.mail.quarantine.copies.second_copy import NewMessage, SecondCopy
from raftcluster.mail.quarantine.delivery import PostfixDelivery
from raftcluster.mail.quarantine.envelope import Envelope
from raftcluster.mail.quarantine.file_sizes import FINGERPRINT_DIGITS
from raftcluster.mail.quarantine.folders import INDEX_FOLDER
from raftcluster.mail.quarantine.handing_back import HandingBack
from raftcluster.mail.quarantine.headers import QUARANTINE_HEADER_BYTES, read_headers
from raftcluster.mail.quarantine.machine import NAME, QUARANTINE_MAX_SECONDS, read_message
from raftcluster.mail.quarantine.reasons import to_recorded
from raftcluster.mail.quarantine.receiver import LmtpReceiver
from raftcluster.mail.quarantine.room import StoreRoom
from raftcluster.mail.quarantine.rules import UnknownMessage
from raftcluster.mail.quarantine.search.index import SearchIndex
from raftcluster.mail.quarantine.settings import read_settings
from raftcluster.mail.quarantine.store import IdLocks, MessageStore
from raftcluster.mail.quarantine.unacknowledged import Unacknowledged
from raftcluster.mail.quarantine.uploads import Uploads
from raftcluster.status import OptionalStatus
from raftcluster.transport import sockets
from raftcluster.transport.handover import Handover
from raftcluster.transport.ports import Address

QUARANTINE_CAPTURE_SECONDS: Final = 10.0
"""Timeout for a capture. Long enough to outlast an election, because Postfix would only retry after five minutes."""
_REMOVAL_POLL_SECONDS: Final = 0.25


KEY: Final = b"raftcluster serve --quarantine: no secret"
"""The sealing key. It is public, so the seal only detects damage: it neither prevents forgery nor encrypts anything."""
HELO: Final = "quarantine.raftcluster.invalid"
"""The HELO name for released mail, by which the mail is recognized if it comes back."""
_CLIENT: Final = re.compile(r"from (\S+) \((\S+) \[(?:IPv6:)?([0-9A-Fa-f.:]+)\]")
"""Matches the client's HELO name, host name and address in the `Received:` line that Postfix added."""


class HeldMail:
    """The components that let a node store held mail itself. Thread-safe.

    It attaches a message store and a delivery to `quarantine`, and owns the LMTP receiver and the threads that copy
    messages between hosts.
    """

    def __init__(
        self,
        context: NodeContext,
        quarantine: QuarantineBackend,
        maillog: MailLog,
        folder: Path,
        size: int,
        listen: str | Address | None,
        release: str | Address,
    ) -> None:
        """Create the components, and listen for LMTP at `listen`, if given. The caller must start the `threads`.

        Raises `Rejected`, `Refusal` and storage errors.
        """
        listen = None if listen is None else to_address(listen, "quarantine")
        release = to_address(release, "release")
        if release == listen:
            raise invalid(
                "release", sockets.text(release), "give Postfix's port for released mail, not the quarantine's"
            )
        self._host = context.host
        self._handover = Handover.current()
        self._node = context.node
        self.store = MessageStore(folder, size)
        self.unacknowledged = Unacknowledged(self.store)
        self.copies = Copies(context.host, context.links, context.local, self.store, self._join_times)
        self.second_copy = SecondCopy(context.links, self.copies, self._handover)
        self._only_copies = OnlyCopies(context.host.id, self._join_times, self.store, self.copies)
        self._quarantine, self._maillog, self._release = quarantine, maillog, release
        self._naming = IdLocks()
        self._loop = ""
        self.room = StoreRoom(context.host, self.store, self.copies.limits_of_others)
        delivery = PostfixDelivery(self._connect)
        self.handing_back = HandingBack(context.links, context.local, self._other_members, delivery)
        quarantine.attach([KEY], self.copies.open, delivery, self)
        open_unbuffered = partial(self.store.open, buffering=0)  # A search reads from each file only once.
        self.index = SearchIndex(context.host, folder.with_name(INDEX_FOLDER), open_unbuffered)
        quarantine.index = self.index
        self.receiver = LmtpReceiver(listen, self.hold, self.probe, folder)
        self.uploads = Uploads(folder, self.receiver.job, self.second_copy.advanced_at)
        self.threads = (self.receiver, self.handing_back, self.room, self.index, self._only_copies, self.copies)
        """The background threads.

        They are closed in reverse order, so that `copies` first aborts the streams on which `OnlyCopies` may be
        waiting.
        """

    def close(self) -> None:
        """Stop receiving. Idempotent."""
        self.receiver.close()
        self.uploads.close()
        self.second_copy.close()

    def hand_over(self) -> None:
        """Stop receiving, and give the members a moment to fetch the messages that only this host has."""
        self.second_copy.prepare_to_stop()
        self.receiver.close()
        if not self._handover.is_node_ending():  # Otherwise no member can fetch any more, and mail is waiting.
            self._only_copies.hand_over()

    def delivery_for(self, host: str) -> Deliver:
        """Return the function that delivers a message which the host of this name has held."""
        return self.handing_back.delivery_for(host)

    def hold(
        self,
        envelope: Envelope,
        message: bytes | bytearray,
        *,
        reason: str = "",
        client: str | None = None,
        deadline: float = limits.QUARANTINE_HOLD_SECONDS,
    ) -> str:
        """Hold a message and return its id. Idempotent: the same message is held only once.

        `client` is what a program says about the SMTP client. It is None for LMTP, where the topmost `Received` field
        names the client, because Postfix has written it. In any other message, the sender may have.

        The `deadline` starts again whenever the copy to a second host advances.

        Raises the errors of `MessageStore.put`, `Quarantine.capture` and `SecondCopy.make`.
        """
        end = time.monotonic() + deadline
        while True:
            # The cluster would refuse the capture, or be gone before it has said so.
            if self._handover.postpones() and self._handover.is_node_ending():
                raise TryAgain("this host is leaving its cluster", subject=self._host.name, remedy="try again later")
            try:
                return self._hold(envelope, message, reason, client, end, deadline)
            except TryAgain as error:
                # A host that is about to be removed may hold nothing. Once that is decided, its next node takes over.
                is_paused = error.subject == self._host.name and self._handover.survives_removal
                if not is_paused or time.monotonic() + 2 * _REMOVAL_POLL_SECONDS > end:
                    raise
            time.sleep(_REMOVAL_POLL_SECONDS)

    def _hold(
        self,
        envelope: Envelope,
        message: bytes | bytearray,
        reason: str,
        client: str | None,
        end: float,
        deadline: float,
    ) -> str:
        digest = hashlib.sha256(message).digest()
        headers = read_headers(bytes(message[:QUARANTINE_HEADER_BYTES]), "subject", "message-id", "received")
        first = {name.lower(): value for name, value in reversed(headers)}
        with self._stored(envelope, digest, message, _step_seconds(end)) as held_id:
            try:
                # A capture under this node's former name would be a different command.
                self._host.query(NAME, lambda tables, now: read_message(tables, now, bytes.fromhex(held_id)))
                is_retry = True
            except UnknownMessage:
                is_retry = False
                recorded = to_recorded(reason, first.get("subject", ""))
                lifetime = self._host.query(NAME, _read_lifetime)
                self._quarantine.capture(
                    envelope, digest, len(message), held_id, recorded, lifetime, held_id, _step_seconds(end)
                )
        self.second_copy.make(NewMessage(held_id, digest, message, is_retry), end, deadline)
        try:
            self.unacknowledged.acknowledge(held_id)
        except Refusal as error:  # The record is committed, so the caller must not hear that nothing was applied.
            raise OutcomeUnknown(error.message, subject=error.subject, remedy=error.remedy) from error
        self._report(held_id, envelope, first, client)
        return held_id

    def probe(self) -> None:
        """Test the disk and the cluster access that `hold` needs, without holding a message.

        Raises the same errors as `hold`.
        """
        self.store.probe()
        self.unacknowledged.acknowledge("probe")
        self._host.query(NAME, _read_lifetime, consistency="linearizable", deadline=QUARANTINE_CAPTURE_SECONDS)

    def status(self) -> OptionalStatus:
        """Return the quarantine's part of the node's status. Never blocks."""
        tally = self.copies.tally()
        return {
            "quarantine": {
                "address": sockets.text(self.receiver.address) if self.receiver.address else "",
                "release": sockets.text(self._release),
                "size": self.store.size,
                "limit": self.store.limit,
                "to_fetch": tally.to_fetch.number if tally.to_fetch.number or tally.is_complete else None,
                "missing": tally.away.number + tally.lost.number,
                "damaged": self.copies.damaged().number,
                "only_here": self._only_copies.count().number,
            }
        }

    def unready_reason(self) -> str | None:
        """Return why this host is not ready, or None if it is known to have no held messages left to fetch.

        The reason is publicly visible. Never blocks.
        """
        tally = self.copies.tally()
        if tally.to_fetch.number:
            return f"held messages left to fetch: {tally.to_fetch.number}"
        return None if tally.is_complete else "the held messages are not counted yet"

    def alarms(self) -> dict[str, str]:
        """Return the messages of the active alarms, by code."""
        full = self.room.refusal() or self.copies.problem or self.room.alarm()
        alarms = {"quarantine-full": full, "quarantine-loop": self._loop, "quarantine-copies": self._copies_alarm()}
        return {code: text for code, text in alarms.items() if text}

    def _join_times(self) -> dict[str, int]:
        """Return when each member joined, by its node id."""
        return {each.node_id: each.joined_at for each in self._node.members.list()}

    def _other_members(self) -> dict[str, str]:
        """Return the node ids of the other members, by their names."""
        return {each.name: each.node_id for each in self._node.members.list() if each.node_id != self._host.id}

    def _copies_alarm(self) -> str:
        tally = self.copies.tally()
        findings = (
            (
                "left to fetch",
                tally.to_fetch,
                "do not empty or replace any host yet; if the number does not drop, follow `raftcluster status`",
            ),
            ("on no linked member", tally.away, "start the members that are down"),
            (
                "on no member",
                tally.lost,
                (
                    "start the host that received them with --quarantine, or let it rejoin, "
                    "and keep its data even if it was removed; or else discard them"
                ),
            ),
            ("damaged on this host", self.copies.damaged(), "no linked member has an intact copy: run `verify`"),
            (
                "on this host only",
                self._only_copies.count(),
                "keep this host's disk, and run another member with --quarantine",
            ),
        )
        return "; ".join(
            f"held messages {state}: {count.number}, such as {count.example} ({remedy})"
            for state, count, remedy in findings
            if count.number
        )

    @contextmanager
    def _stored(self, envelope: Envelope, digest: bytes, message: bytes | bytearray, seconds: float) -> Iterator[str]:
        """Write a message and yield its id. The file is not deleted while the `with` block captures it."""
        *sender, recipients = envelope.values()
        fingerprint = hashlib.sha256(codec.pack([sender, sorted(recipients), digest])).hexdigest()[:FINGERPRINT_DIGITS]
        with ExitStack() as protection:
            with self._naming.of(fingerprint):  # A retry can overtake the first attempt.
                held_id = self.store.find(fingerprint) or self._quarantine.new_id()[:-FINGERPRINT_DIGITS] + fingerprint
                protection.enter_context(self.copies.capturing(held_id))
                with self.room.reserved(0 if held_id in self.store else len(message), seconds):
                    self.unacknowledged.put(held_id, message)
            yield held_id

    def _report(self, held_id: str, envelope: Envelope, headers: dict[str, str], client: str | None) -> None:
        source, helo, name = "product", "", ""
        if client is None:
            source = "lmtp"
            received = _CLIENT.match(headers.get("received", ""))
            helo, name, client = map(str, received.groups()) if received else ("", "", "")
        for recipient in envelope.recipients:
            self._maillog.write(
                "quarantine",
                "Held",
                client=client,
                client_name=name,
                helo=helo,
                sender=envelope.sender,
                recipient=recipient.address,
                reason=held_id,
                message_id=headers.get("message-id", ""),
                subject=headers.get("subject", ""),
                source=source,
            )
        if helo == HELO and sockets.is_local(client):
            self._loop = (
                f"a released message came back and is held again as {held_id}: "
                f"turn off the mail server's filters at {sockets.text(self._release)}, then release {held_id}"
            )

    def _connect(self) -> smtplib.SMTP:
        self._loop = ""
        try:
            return smtplib.SMTP(*self._release, local_hostname=HELO, timeout=limits.QUARANTINE_CLAIM_SECONDS / 4)
        except OSError as error:
            raise OSError(f"{sockets.text(self._release)} (--release, a service in master.cf): {error}") from error


def _step_seconds(end: float) -> float:
    """Return the timeout for a step of a `hold` that must end at the monotonic time `end`."""
    return max(min(end - time.monotonic(), QUARANTINE_CAPTURE_SECONDS), 0.001)


def _read_lifetime(tables: ReadTables, now: int) -> float | None:
    """Return a lifetime with which a new message survives a pending jump of cluster time, or None without one."""
    jump_ms = unconfirmed_ms(now, time.time() * 1000)
    if not jump_ms:
        return None
    # Round to whole days, so that a retried capture is the same command.
    lifetime = read_settings(tables).retention + math.ceil(jump_ms / DAY_MS) * 86_400
    return min(lifetime, QUARANTINE_MAX_SECONDS)
