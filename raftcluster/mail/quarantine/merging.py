"""Brings the held mail of a host's former cluster into its new one. See `Merging`.

Only the records are merged, by the command `merge`. The messages stay where they are, and the other hosts fetch their
copies as they do for new mail.

Two hosts of a dismantled cluster may both know a message. A recipient who got it through either host counts as having
it. If either side no longer has the record, its audit trail tells who got the message. A discard counts only if the
cluster has made it, because the joining host may have discarded its copy as a duplicate. The command
knows which messages the cluster has deleted. For the discards that release 2.0 has made, there is only the audit trail.
"""

import hashlib
import math
from collections.abc import Collection, Iterator, Sequence
from contextlib import suppress
from functools import partial
from itertools import batched
from pathlib import Path
from typing import Final

from raftcluster import codec
from raftcluster.codec import Value
from raftcluster.internal import limits
from raftcluster.internal.host import Host
from raftcluster.internal.merging import BATCH_BYTES
from raftcluster.machine import ReadTables
from raftcluster.mail.quarantine.attachment import Attachment
from raftcluster.mail.quarantine.copies.records import read_unrecorded
from raftcluster.mail.quarantine.ids import TIME_BYTES
from raftcluster.mail.quarantine.machine import (
    BATCH_MESSAGES,
    ID_BYTES,
    NAME,
    Content,
    HeldMessage,
    QuarantineAuditEntry,
    RecordCopy,
    Release,
    read_audit_entries,
    read_message,
    read_page,
    read_releases,
)
from raftcluster.mail.quarantine.proposals import propose
from raftcluster.mail.quarantine.reasons import is_kept_by_node
from raftcluster.mail.quarantine.results import SHARED
from raftcluster.mail.quarantine.rules import UnknownMessage
from raftcluster.mail.quarantine.store import MessageStore
from raftcluster.storage.directory import read_file, refusals, sync_directory

_RELEASES_BYTES: Final = 32 * limits.KIB
"""Size above which the releases of a message lose their texts, so that its copy fits into a command."""
_DELIVERIES: Final = "deliveries"
"""The only key of a batch that has audit entries instead of records."""
_DROPPED: Final = "dropped"
"""The only key of a batch that names the files of messages which have stayed with another host, and when they did."""
_BATCH_ENTRIES: Final = 50
_INTERRUPTED: Final = "the release was interrupted, and the mail server may have accepted the message"


def record_batches(tables: ReadTables, time: int) -> Iterator[Value]:
    """Yield the unexpired records in `tables`, as lists of `RecordCopy` that fit into a command."""
    batch: list[Value] = []
    size = 0
    for message in _messages(tables, time):
        releases = _outcomes(read_releases(tables, message))
        copy = list(RecordCopy(list(message.content), message.seal, message.captured, message.expires, releases))
        copy_bytes = len(codec.pack(copy))
        if batch and (len(batch) == BATCH_MESSAGES or size + copy_bytes > BATCH_BYTES):
            yield batch
            batch = []
            size = 0
        batch.append(copy)
        size += copy_bytes
    if batch:
        yield batch


def delivery_batches(tables: ReadTables, time: int) -> Iterator[Value]:
    """Yield the audit entries for the deliveries of messages whose records are gone, and so not in `record_batches`."""
    entries = [
        list(entry)
        for entry in read_audit_entries(tables, 0, limits.HISTORY_BURST)
        if entry.what == "delivered" and _find(entry.message, tables, time) is None
    ]
    for some in batched(entries, _BATCH_ENTRIES, strict=False):
        yield {_DELIVERIES: [*some]}


def dropped_batches(names: Collection[str], at: float) -> Iterator[Value]:
    """Yield the batches that delete the files whose records a host has dropped at the Unix time `at`."""
    for some in batched(sorted(names), BATCH_MESSAGES, strict=False):
        yield {_DROPPED: [[*some], at]}


def _find(message_id: bytes, tables: ReadTables, now: int) -> HeldMessage | None:
    try:
        return read_message(tables, now, message_id)
    except UnknownMessage:
        return None


def _messages(tables: ReadTables, time: int) -> Iterator[HeldMessage]:
    after = b""
    while True:
        messages, after = read_page(tables, time, after, BATCH_MESSAGES, limits.MIB)
        yield from messages
        if not after:
            return


def _outcomes(releases: Sequence[Release]) -> list[Value]:
    """Return the releases that have begun. A claim has ended with the node that held it."""
    begun = [
        each._replace(state="failed", until=0, detail=_INTERRUPTED) if each.state == "claimed" else each
        for each in releases
        if each.state != "held"
    ]
    if len(codec.pack([list(each) for each in begun])) > _RELEASES_BYTES:
        begun = [
            each._replace(node_id="", node="", author="", detail=SHARED if each.detail == SHARED else "")
            for each in begun
        ]
    return [list(each) for each in begun]


class RecordMerge:
    """Merges batches of `record_batches` and `delivery_batches` on a running node.

    `folder` has the files of the messages that the node keeps itself, and `store` is its store if the node runs one.
    """

    def __init__(self, host: Host, attachment: Attachment, folder: Path, store: MessageStore | None) -> None:
        self._host = host
        self._attachment = attachment
        self._folder = folder
        self._store = store

    def merge(self, batches: Sequence[Value]) -> None:
        """Merge the batches. Idempotent. Raises `Unavailable`, `OutcomeUnknown` and storage errors."""
        entries = self._read_outcomes()
        for batch in batches:
            if isinstance(batch, dict) and _DROPPED in batch:
                self._delete_dropped(*batch[_DROPPED])
                continue
            if isinstance(batch, dict):
                self._merge_deliveries([QuarantineAuditEntry(*each) for each in batch[_DELIVERIES]])
                continue
            copies = [RecordCopy(*each) for each in batch]
            named = [each.id.hex() for each in copies if each.id in entries or each != _unshared(each)]
            gone = set(self._host.query(NAME, partial(read_unrecorded, named))) if named else set()
            wanted = []
            for copy in copies:
                past = entries.get(copy.id, []) if copy.id.hex() in gone else []
                if any(entry.what == "discarded" for entry in past):
                    self._delete_file(copy)
                elif copy.id.hex() in gone:
                    wanted.append(_with_deliveries(copy, past))
                else:  # If the copy is marked, the cluster has the other one, and the two become one again.
                    wanted.append(_unshared(copy))
            while wanted:
                expired, taken = propose(self._host, ["merge", [list(each) for each in wanted], self._host.name])
                for copy in wanted:
                    if copy.id in expired:
                        self._delete_file(copy)
                wanted = [self._with_new_id(copy) for copy in wanted if copy.id in taken]

    def _delete_dropped(self, names: Sequence[str], dropped_at: float) -> None:
        """Delete these files, except those that a join or a resent message has given a new use."""
        for name in self._host.query(NAME, partial(read_unrecorded, names), consistency="linearizable"):
            self._unlink(name, written_before=dropped_at)

    def _merge_deliveries(self, entries: Sequence[QuarantineAuditEntry]) -> None:
        """Add the deliveries in the former cluster's audit trail to the records that this cluster has."""
        for message_id in dict.fromkeys(entry.message for entry in entries):
            if message := self._host.query(NAME, partial(_find, message_id)):
                # The copy has expired, so that it cannot bring back a message that is discarded in the meantime.
                copy = RecordCopy(list(message.content), message.seal, message.captured, expires=0, releases=[])
                copy = _with_deliveries(copy, [entry for entry in entries if entry.message == message_id])
                propose(self._host, ["merge", [list(copy)], self._host.name])

    def _read_outcomes(self) -> dict[bytes, list[QuarantineAuditEntry]]:
        """Return the discards and deliveries in the cluster's audit trail, by message id."""
        outcomes: dict[bytes, list[QuarantineAuditEntry]] = {}
        after = 0
        while entries := self._host.query(NAME, partial(_read_audit_entries, after), consistency="linearizable"):
            after = entries[-1].number
            for entry in entries:
                if entry.what in ("discarded", "delivered"):
                    outcomes.setdefault(entry.message, []).append(entry)
        return outcomes

    def _with_new_id(self, copy: RecordCopy) -> RecordCopy:
        """Return a copy whose id belongs to another message under a new id, which is the same on each attempt."""
        old = Content(*copy.content)
        self._attachment.check_seal(HeldMessage(old, copy.seal, copy.captured, copy.expires, 0, 0))
        digest = hashlib.sha256(codec.pack([old.id, old.envelope, old.digest])).digest()
        new = old._replace(id=old.id[:TIME_BYTES] + digest[: ID_BYTES - TIME_BYTES])
        if is_kept_by_node(old):
            new = new._replace(reference=new.id.hex())
            self._rename_file(old, new)
        return copy._replace(content=list(new), seal=new.seal(self._attachment.keys[0]))

    def _rename_file(self, old: Content, new: Content) -> None:
        file = self._folder / old.reference
        with refusals(file), suppress(FileNotFoundError):
            if hashlib.sha256(read_file(file)).digest() == old.digest:  # Otherwise it is the other message's by now.
                file.rename(self._folder / new.reference)
                sync_directory(self._folder)
        if self._store is not None:
            self._store.look_at(old.reference)
            self._store.look_at(new.reference)

    def _delete_file(self, copy: RecordCopy) -> None:
        content = Content(*copy.content)
        if is_kept_by_node(content):
            self._unlink(content.reference, written_before=math.inf)

    def _unlink(self, name: str, *, written_before: float) -> None:
        if self._store is not None:
            self._store.remove(name, written_before=written_before)
        else:
            with refusals(self._folder):
                (self._folder / name).unlink(missing_ok=True)


def _unshared(copy: RecordCopy) -> RecordCopy:
    """Return the copy without the marks which say that another host may have the message, unless they hide attempts."""
    releases = [Release(*each) for each in copy.releases]
    return copy._replace(releases=[list(each) for each in releases if (each.detail, each.claims) != (SHARED, 1)])


def _with_deliveries(copy: RecordCopy, entries: Sequence[QuarantineAuditEntry]) -> RecordCopy:
    """Add the deliveries that a cluster's audit trail has for a message whose record it has removed."""
    recipients = Content(*copy.content).check().recipients
    addresses = {number: each.address for number, each in enumerate(recipients, 1)}
    delivered = {
        entry.recipient: list(Release(entry.recipient, "delivered", since=entry.time, deliveries=entry.deliveries))
        for entry in entries
        if addresses.get(entry.recipient) == entry.address
    }
    return copy._replace(releases=list(({each[0]: each for each in copy.releases} | delivered).values()))


def _read_audit_entries(after: int, tables: ReadTables, now: int) -> list[QuarantineAuditEntry]:
    return read_audit_entries(tables, after, limits.SCAN_ROWS)
