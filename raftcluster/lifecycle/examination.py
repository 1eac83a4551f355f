"""Read-only examination of a data directory, which reports what is there and what is missing.

Node startup, `status`, `verify --offline`, `rejoin` and `recover` all rely on `examine`, so they agree with each other.
It reads only what startup needs anyway: the log, the position of the tables' checkpoint, and a few small files.
Checking the rows of the tables is left to `scrub`. `DataDirectory` checks VERSION and node.json, which every data
directory must have.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from enum import StrEnum
from pathlib import Path

from raftcluster.consensus.entry_fields import INDEX
from raftcluster.consensus.receipts import Evidence
from raftcluster.consensus.recovery import Anchor, check_stores
from raftcluster.errors import FrameError, StorageFailed
from raftcluster.lifecycle import machine_record
from raftcluster.membership.trust.keystore import Keystore
from raftcluster.storage import disk
from raftcluster.storage.directory import DataDirectory, damaged, has_run, read_object, refusals
from raftcluster.storage.environment import peek
from raftcluster.storage.local import VALUES
from raftcluster.storage.log import StoredLog, read_log
from raftcluster.storage.tables import read_checkpoint


class Part(StrEnum):
    """A part of a data directory that can be damaged. The value is its path within the directory."""

    TABLES = "tables"
    LOG = "log"
    TRUST = "certificates/trust.json"
    CERTIFICATES = "certificates"
    RECEIPTS = "receipts.json"
    MACHINES = machine_record.FILE
    LOCAL = "local"


@dataclass(frozen=True, slots=True)
class DirectoryReport:
    """The result of examining a data directory: its log, its checkpoint, and any missing or damaged parts."""

    log: StoredLog
    """The log, as far as it can be read."""
    anchor: Anchor | None
    """The log position of the tables' checkpoint, or None if they have no readable checkpoint."""
    faults: dict[Part, StorageFailed]
    """The error for each part that prevents the node from starting, most serious first."""

    @property
    def has_lost_tables(self) -> bool:
        """True if the tables are gone or unreadable, so that not even `recover` can use the directory."""
        return Part.TABLES in self.faults and self.anchor is None

    @property
    def has_whole_log(self) -> bool:
        """True if the log is intact and was never compacted, so that a node can rebuild its tables from it."""
        entries = self.log.image.entries
        return Part.LOG not in self.faults and bool(entries) and entries[0][INDEX] == 1

    @property
    def data_fault(self) -> StorageFailed | None:
        """The fault in the tables or the log, or None. Such a fault means that replicated data is missing."""
        return self.faults.get(Part.TABLES) or self.faults.get(Part.LOG)


def examine(directory: DataDirectory) -> DirectoryReport:
    """Examine a directory that no node is using. The caller need not hold its lock.

    Raises:
        StorageRefusal, MissingPrivilege: A file cannot be read for a reason other than damage.
    """
    faults: dict[Part, StorageFailed] = {}

    @contextmanager
    def examining(part: Part, kind: type[StorageFailed] = StorageFailed) -> Iterator[None]:
        try:
            with refusals(directory.path / part):
                yield
        except kind as error:
            if isinstance(error.__cause__, PermissionError):  # A file that this user may not read is not damaged.
                with refusals(Path(error.subject)):
                    raise error.__cause__ from None
            faults[part] = error

    anchor = None
    log_frames = 0
    with examining(Part.TABLES, disk.CorruptData):
        encoded, log_frames = read_checkpoint(directory.tables)
        try:
            anchor = None if encoded is None else Anchor.decode(encoded)
        except FrameError as error:
            raise disk.corrupt(directory.tables, "its checkpoint cannot be read") from error

    # The log keeps every entry until the tables have it, so the two must fit together.
    with refusals(directory.log):
        log = read_log(directory.log)
    with examining(Part.LOG):
        log.check(log_frames)
    if has_run(directory) or log.image.entries:
        try:
            check_stores(log.image, anchor)
        except StorageFailed as error:
            faults.setdefault(Part(error.subject), error)

    keystore = Keystore(directory, "", "")
    with examining(Part.TRUST):
        trust = keystore.trust()
        with examining(Part.CERTIFICATES):
            keystore.check(trust)
    with examining(Part.RECEIPTS):
        read_evidence(directory, "")
    with examining(Part.MACHINES):
        machine_record.read(directory)
    with examining(Part.LOCAL, disk.CorruptData):
        peek(directory.local, VALUES, [])
    return DirectoryReport(log, anchor, {part: faults[part] for part in Part if part in faults})


def read_evidence(directory: DataDirectory, cluster_id: str) -> Evidence:
    """Return the rollback detector's saved evidence for this cluster. Raises `StorageFailed` if it is damaged."""
    file = directory.path / Part.RECEIPTS
    stored = read_object(file)
    if stored is None:
        return Evidence()
    if (evidence := Evidence.from_value(stored)) is None:
        raise damaged(file, "it holds no receipts")
    # `recover` creates a new cluster in the same directory, to which the former cluster's evidence does not apply.
    return evidence if stored.get("cluster_id") == cluster_id else Evidence()
