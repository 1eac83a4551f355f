"""Sets aside messages that a former cluster held, and for which this cluster never had a record.

After a `restore` or a `recover`, a host may have files of mail that arrived later than the state from which the cluster
was created. Without a record, these files would be deleted like discarded mail. Instead they are moved to a separate
folder, and an alarm stays raised until the administrator empties that folder. If `rejoin` saved the former cluster's
record of a message, the envelope is written next to the message's file. A message that this host is known never to have
acknowledged is deleted instead, because the mail server will send it again. The resent message gets a new id based on
this cluster's time.

An id starts with the time of its message, so the later mail has ids between the newest id that the cluster inherited
and the cluster's founding. A host that comes from another cluster may have continued to hold mail there, so the files
that the host had before it joined also count as former mail.

A deferred message keeps its id when the mail server resends it, so it may be held after mail with newer ids. Its file
is rewritten at that point. A file with an older id therefore also counts as former mail if it was written after the
newest inherited message, and before the founding or this host's move.

None of this applies if no record was lost when the host changed its cluster, as in a dismantling that its log shows.
The files without a record are then only those of deferred or deleted mail, which the sweeper removes as always.
"""

import math
import os
import shutil
import time
from collections.abc import Collection, Iterator, Sequence
from contextlib import closing, suppress
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

from raftcluster import codec
from raftcluster.errors import RaftclusterError, Unavailable
from raftcluster.extension import NodeContext
from raftcluster.internal.concurrency.background import Background
from raftcluster.internal.reporting.loggers import get_queued_logger
from raftcluster.internal.timing.time_jumps import unconfirmed_ms
from raftcluster.machine import ReadTables
from raftcluster.mail.quarantine.copies.records import read_unrecorded
from raftcluster.mail.quarantine.envelope import Envelope
from raftcluster.mail.quarantine.folders import FORMER_FOLDER
from raftcluster.mail.quarantine.ids import id_at, time_of
from raftcluster.mail.quarantine.machine import ID_BYTES, MESSAGES, NAME, STATES
from raftcluster.mail.quarantine.store import MessageStore
from raftcluster.mail.quarantine.unacknowledged import Unacknowledged
from raftcluster.membership.joining.node_record import SUCCEEDS
from raftcluster.storage.directory import replace_file, sync_directory
from raftcluster.storage.former_records import read_records
from raftcluster.storage.unmerged import is_merging

LOOK_SECONDS: Final = 2.0
"""Interval at which a node checks whether `FORMER_FOLDER` was emptied, and retries a failed comparison."""
COMPARE_SECONDS: Final = 1_200.0
"""Interval between comparisons of files and records, so that a file copied in by hand is found before it is deleted."""

log = get_queued_logger("raftcluster.quarantine")

_KEY: Final = b"quarantine/inherited"
"""Key of the `_Inheritance` in the local store."""
_COMPARED: Final = b"quarantine/compared"
"""Key in the local store of the id of the last cluster in which all former mail was set aside."""
_SETTLED: Final = b"quarantine/settled"
"""Key in the local store of the wall clock time before which no file of former mail was written, in milliseconds."""
_ROWS: Final = 100
"""Number of records looked up per read on the tick thread."""
_THROTTLE_SECONDS: Final = 0.002
"""Pause between the steps of a comparison, so that mail checks take priority."""


class _Inheritance(NamedTuple):
    """The boundaries between a former cluster's mail and the current cluster's.

    A host records them when it first runs the quarantine in its current cluster. Times are in milliseconds.
    """

    cluster_id: str
    newest: str
    """The greatest message id that the cluster took over from its predecessor, or an empty string."""
    founded_at: int
    changed_at: int
    """When this host moved here from another cluster, or 0."""


class FormerMail(Background):
    """Background thread that moves the mail of a former cluster out of `store`.

    It compares the files with the records as soon as the node has a quorum, and then periodically.
    """

    def __init__(self, context: NodeContext, store: MessageStore, unacknowledged: Unacknowledged) -> None:
        super().__init__("former-mail")
        self._context = context
        self._store = store
        self._unacknowledged = unacknowledged
        self._folder = context.directory / FORMER_FOLDER
        self._has_files = False
        self._failure = ""
        self._next_comparison = 0.0
        self._started_at = int(time.time() * 1000)

    def alarms(self) -> dict[str, str]:
        """Return the active alarms by code. Never blocks."""
        found = (
            f"{self._folder} has mail that was held after the state from which this cluster was restored or recovered; "
            "it cannot be released, and this host cannot rule out that Postfix has sent some of it again or still "
            "will, or that another host holds it "
            "(deliver the messages you want with `sendmail -i RECIPIENT < FILE`, and delete the files; "
            "a file ID.envelope, if there is one, names the sender and the recipients)"
        )
        text = self._failure or (found if self._has_files else "")
        return {"quarantine-former": text} if text else {}

    def _step(self) -> float:
        if time.monotonic() >= self._next_comparison and not is_merging(self._context.directory, NAME):
            self._try_to_set_aside()
        self._has_files = _has_files(self._folder)
        return LOOK_SECONDS

    def _try_to_set_aside(self) -> None:
        try:
            self._set_aside()
        except RaftclusterError as error:
            log.debug("the search for mail of a former cluster is postponed: %s", error)
        except OSError as error:
            self._failure = f"mail of a former cluster cannot be moved to {self._folder}: {error} (check the disk)"
        else:
            self._failure = ""
            self._next_comparison = time.monotonic() + COMPARE_SECONDS

    def _set_aside(self) -> None:
        inheritance = self._inheritance()
        former: set[str] = set()
        deferred: set[str] = set()
        with closing(self._store.walk()) as parts:
            for ids in parts:
                # Read the marks first, because a retry gets its record before it loses its mark.
                deferred.update(self._unacknowledged.among(ids))
                former.update(self._former_among(ids, inheritance))
                if self._closed.wait(_THROTTLE_SECONDS):
                    return
        for message_id in former & deferred:
            self._unacknowledged.delete(message_id)
        self._unacknowledged.remove_outdated()
        if former := former - deferred:
            self._move_all(former)
        cluster_id = inheritance.cluster_id.encode()
        if not self._closed.is_set() and self._context.local.get(_COMPARED) != cluster_id:
            self._context.local.put(_COMPARED, cluster_id)

    def _move_all(self, former: Collection[str]) -> None:
        self._folder.mkdir(mode=0o700, exist_ok=True)
        sync_directory(self._folder.parent)
        self._write_envelopes(former)
        for message_id in former:
            if self._closed.is_set():
                return
            with suppress(FileNotFoundError):
                self._move(self._store.folder / message_id)

    def _former_among(self, ids: Sequence[str], inheritance: _Inheritance) -> Iterator[str]:
        founding = id_at(inheritance.founded_at)
        end = max(founding, id_at(inheritance.changed_at))
        later = [message_id for message_id in ids if inheritance.newest < message_id < end]
        later += [message_id for message_id in ids if self._may_be_late_retry(message_id, inheritance)]
        settled_at = int(self._context.local.get(_SETTLED) or 0) if later else 0
        for start in range(0, len(later), _ROWS):
            if self._closed.wait(_THROTTLE_SECONDS):
                return
            for message_id in self._context.host.query(NAME, partial(read_unrecorded, later[start : start + _ROWS])):
                with suppress(FileNotFoundError):
                    written_at = 1000 * (self._store.folder / message_id).stat().st_mtime
                    if written_at >= settled_at and (message_id < founding or written_at < inheritance.changed_at):
                        yield message_id

    def _may_be_late_retry(self, message_id: str, inheritance: _Inheritance) -> bool:
        """Return whether a file may be a mail server's retry that the former cluster held.

        Such a file has an older id than the newest inherited message, but was written after that message.
        """
        if message_id >= inheritance.newest:
            return False
        try:
            written_at = 1000 * (self._store.folder / message_id).stat().st_mtime
        except FileNotFoundError:
            return False
        return time_of(inheritance.newest) < written_at < max(inheritance.founded_at, inheritance.changed_at)

    def _inheritance(self) -> _Inheritance:
        """Wait until the tables are current, and return the `_Inheritance` for this cluster. Raises `Unavailable`."""
        node = self._context.node
        query = partial(self._context.host.query, NAME)
        now = query(lambda tables, now: now, consistency="linearizable", deadline=LOOK_SECONDS)
        row = self._context.local.get(_KEY)
        saved = _Inheritance(*codec.unpack(row)) if row else None
        if saved is not None and saved.cluster_id == node.facts["cluster_id"]:
            return saved
        joined = {member.node_id: member.joined_at for member in node.members.list()}
        if node.id not in joined:
            raise Unavailable("this node is not a member yet", subject=node.name)
        founded_at = min(joined.values())
        newest = query(partial(_read_newest_before, id_at(founded_at)))
        # Cluster time may still be held back at the date of an old backup, while the former cluster's time kept up with
        # the wall clock.
        founded_at += unconfirmed_ms(now, time.time() * 1000)
        changed_at = joined[node.id] + unconfirmed_ms(joined[node.id], self._started_at)
        found = _Inheritance(node.facts["cluster_id"], newest, founded_at, changed_at if saved else 0)
        compared = self._context.local.get(_COMPARED)
        is_settled = compared is not None and compared.decode() == node.facts.get(SUCCEEDS)
        settled_at = b"%d" % self._started_at if is_settled else None
        self._context.local.write({_KEY: codec.pack(list(found)), _SETTLED: settled_at})
        return found

    def _write_envelopes(self, ids: Collection[str]) -> None:
        for key, record in read_records(self._context.directory, f"{NAME}.{MESSAGES}"):
            if self._closed.is_set():
                return
            if key.hex() in ids and (text := _envelope_text(record)):
                replace_file(self._folder / f"{key.hex()}.envelope", text)

    def _move(self, file: Path) -> None:
        shutil.move(file, self._folder / f"{file.name}.eml")
        self._has_files = True
        self._store.remove(file.name, written_before=math.inf)
        log.warning("message %s has no record in this cluster, and was moved to %s", file.name, self._folder)


def _envelope_text(record: bytes) -> bytes:
    """Return a record's sender and recipients as SMTP commands, or empty bytes if the record is damaged."""
    try:
        values, *_ = codec.unpack(record)
        envelope = Envelope.of(values)
    except RaftclusterError, TypeError, ValueError:
        return b""
    recipients = [b"RCPT TO:<%s>\n" % each.address for each in envelope.recipients]
    return b"".join([b"MAIL FROM:<%s>\n" % envelope.sender, *recipients])


def _has_files(folder: Path) -> bool:
    with suppress(OSError), os.scandir(folder) as entries:
        return any(entries)
    return False


def _read_newest_before(end: str, tables: ReadTables, now: int) -> str:
    """Return the greatest recorded id below `end`, or "". Bisects, because tables can only be scanned forward."""
    newest = ""
    low = 0
    high = int(end, 16)
    while low < high:
        middle = (low + high) // 2
        if rows := tables.scan(STATES, middle.to_bytes(ID_BYTES, "big"), bytes.fromhex(end), limit=1):
            [(key, _)] = rows
            newest = key.hex()
            low = int(newest, 16) + 1
        else:
            high = middle
    return newest
