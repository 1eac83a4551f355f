"""Recovery of a node's log after a restart. Where the log and the tables disagree, the tables take precedence.

The log is kept if it holds the checkpoint's entry, with the checkpoint's term, and the entry before it. Otherwise the
log is replaced by those two entries. A checkpoint may therefore be ahead of the log on disk. That happens, for example,
between installing a snapshot and updating the log.

Replacing the log breaks none of this node's promises. Votes and acknowledgments were durable, in order, before they
were sent, and a checkpoint's contents are durable on a majority even without this node.
"""

from dataclasses import dataclass

from raftcluster.codec import pack, unpack
from raftcluster.consensus.entry_fields import INDEX, TERM
from raftcluster.consensus.operations import NO_OP
from raftcluster.errors import FrameError, StorageFailed
from raftcluster.internal import limits
from raftcluster.storage.ports import Entry, LogImage, Record


@dataclass(frozen=True, slots=True)
class Anchor:
    """A checkpoint's position in the log. It is stored in the same transaction as the checkpoint's tables."""

    index: int
    """Index of the last entry whose effects are in the tables."""
    term: int
    """Term of the entry at `index`."""
    command: bytes
    """Payload of the entry at `index`, kept so that a log that starts here can send that entry to followers."""
    previous_term: int
    """Term of the entry before `index`. That entry is never sent, so its payload is not kept."""
    voters: tuple[str, ...]
    """The voters as of `index`."""
    stamp: int
    """Highest stamp up to `index`, in milliseconds of cluster time."""

    def entries(self) -> list[Entry]:
        """Return the log that starts at this checkpoint.

        The engine also needs the entry before the checkpoint's, so a placeholder with the right term stands in for it.
        """
        placeholder = (NO_OP, self.index - 1, self.previous_term)
        return [placeholder, (self.command, self.index, self.term)]

    def encode(self) -> bytes:
        """Return the bytes that are stored with the tables and sent with a snapshot."""
        return pack([self.index, self.term, self.command, self.previous_term, list(self.voters), self.stamp])

    @classmethod
    def decode(cls, data: bytes) -> Anchor:
        """Rebuild an anchor from the result of `encode`.

        Raises `FrameError` if `data` is malformed. Every field is checked, because anchors also arrive with snapshots.
        """
        match unpack(data):
            case [int(index), int(term), bytes(command), int(previous_term), [*voters], int(stamp)] if (
                index > 1
                and all(0 <= number < 2**62 for number in (index, term, previous_term))
                and 0 <= stamp <= limits.TIME_MS
                and all(isinstance(voter, str) for voter in voters)
            ):
                return cls(index, term, command, previous_term, tuple(voters), stamp)
        raise FrameError("not a valid checkpoint anchor", subject="snapshot")


@dataclass(frozen=True, slots=True)
class ResumePoint:
    """The log, commit index, term and vote from which a node resumes."""

    entries: list[Entry]
    commit: int
    term: int
    vote: str | None
    repair: list[Record]
    """Records that bring the log store to this state. Empty if it is already in this state."""


def check_stores(image: LogImage, anchor: Anchor | None) -> None:
    """Check the log (`image`) and the tables (`anchor`) of a node that has run before.

    Raises `StorageFailed` in two cases:

    * The log is gone. The node may have cast votes and acknowledged entries that it no longer remembers, so it must
      never participate under its old id again.
    * The tables are gone or too old, and the log, which is compacted behind checkpoints, does not reach back to them.
    """
    remedy = "rejoin this node to the cluster: `raftcluster rejoin`"
    if not image.entries and image.term == 0:
        text = "the log is gone, and with it this node's votes and the entries that it has acknowledged"
        raise StorageFailed(text, subject="log", remedy=remedy)
    begin = image.entries[0][INDEX] if image.entries else image.commit
    if anchor is None and begin > 1:
        text = f"the tables are gone, and the log begins at entry {begin}"
        raise StorageFailed(text, subject="tables", remedy=remedy)
    if anchor is not None and image.entries and anchor.index <= begin:
        text = f"the tables are older than the log: they end at entry {anchor.index}, and it begins at entry {begin}"
        raise StorageFailed(text, subject="tables", remedy=remedy)


def recover(image: LogImage, anchor: Anchor | None, *, tables_win: bool = True) -> ResumePoint:
    """Reconcile the log (`image`) with the tables (`anchor`), and return the point from which the node resumes.

    `anchor` is None before the first checkpoint. `tables_win` is False only in tests that disable the guard named
    `recover`.
    """
    entries: list[Entry] = list(image.entries)
    term = image.term
    vote = image.vote
    repair: list[Record] = []
    if anchor is not None and tables_win and not _has_anchor(entries, anchor):
        entries = anchor.entries()
        if term < anchor.term:  # A node's term is never below that of its entries.
            term = anchor.term
            vote = None
        # Write the term first: after a partial write, the log must not look as if it were gone.
        repair = [("vote", term, vote), ("reset",)]
        for command, index, entry_term in entries:
            repair.append(("append", command, index, entry_term))
    commit = max(image.commit, 1 if anchor is None else anchor.index)
    if entries:
        # pysyncobj would accept a commit index beyond the end of the log (lines 658 and 711 of its `syncobj.py`).
        commit = min(commit, entries[-1][INDEX])
    return ResumePoint(entries, commit, term, vote, repair)


def _has_anchor(entries: list[Entry], anchor: Anchor) -> bool:
    """Return True if `entries` hold the anchor's entry and the one before it."""
    if not entries:
        return False
    position = anchor.index - entries[0][INDEX]
    return 0 < position < len(entries) and entries[position][TERM] == anchor.term
