"""Builds the report of a verification from the answers of several nodes.

This module is pure: it uses no clock and does no I/O.
"""

from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass
from typing import Any, Final, Literal

from raftcluster.errors import Damaged, RaftclusterError, Unavailable
from raftcluster.storage.digest import Range, table_digest
from raftcluster.verification.answer import Answer, KeyRange, Trouble

Verdict = Literal["sound", "incomplete", "damaged"]

EQUAL: Final = "equal"
DIFFERENT: Final = "different"
UNREADABLE: Final = "unreadable"
SILENT: Final = "not answered"


@dataclass(frozen=True)
class NodeFinding:
    """The verification's findings for one member."""

    id: str
    name: str
    reason: str
    """Why the member did not answer, or empty if it did."""
    index: int
    rows: int
    log_entries: int
    """The number of intact log entries."""
    troubles: Sequence[Trouble]
    more_troubles: int

    @classmethod
    def of(cls, id: str, name: str, answer: Answer | None, reason: str = "") -> NodeFinding:
        """Create the finding from a member's answer, or from the `reason` why there is none."""
        if answer is None:
            return cls(id, name, reason, 0, 0, 0, [], 0)
        problems = sorted(answer.problems, key=lambda each: (each.where, each.key or b""))
        return cls(id, name, "", answer.index, answer.count, answer.entries, problems, answer.more)


@dataclass(frozen=True)
class TableFinding:
    """The result of comparing one table across all nodes."""

    table: str
    rows: int
    """The highest row count on any node."""
    nodes: Mapping[str, str]
    """The state of each node's copy of the table, by node name: `EQUAL`, `DIFFERENT`, `UNREADABLE` or `SILENT`.

    `DIFFERENT` means that the copy differs from the majority of the answers or, if there is no majority, from any of
    them.
    """
    digests: Mapping[str, str]


@dataclass(frozen=True)
class RowFinding:
    """One row that differs between nodes."""

    table: str
    key: bytes
    nodes: Mapping[str, str | None]
    """The digest of the row's value, by node name. None for nodes that lack the row."""
    odd: Sequence[str]
    """The nodes that differ from the majority, or all nodes if there is no majority."""


@dataclass(frozen=True)
class VerificationReport:
    """The state of all members' tables and logs."""

    index: int
    """The log index at which the tables were compared."""
    nodes: Sequence[NodeFinding]
    tables: Sequence[TableFinding]
    rows: Sequence[RowFinding]
    more_ranges: int
    """Number of mismatched key ranges that were not compared row by row, because there were too many."""
    uninspected: Sequence[str] = ()
    """State machines whose code was not available to an offline verification. Their rows were read, not inspected."""

    @property
    def verdict(self) -> Verdict:
        """The overall result: "sound", "damaged" or "incomplete".

        "damaged" means that tables differ or data is unreadable. "incomplete" means that no damage was found, but a
        member did not answer.
        """
        error = self.error()
        if error is None:
            return "sound"
        return "damaged" if isinstance(error, Damaged) else "incomplete"

    def check(self) -> None:
        """Raise `Damaged` or `Unavailable` unless the verdict is "sound"."""
        if (error := self.error()) is not None:
            raise error

    def error(self) -> RaftclusterError | None:
        """Return the error that `check` raises, or None."""
        if damage := self._damage():
            where, odd = (", ".join(sorted(set(column))) for column in zip(*damage, strict=True))
            remedy = "stop a damaged node and run raftcluster rejoin there; see docs/cluster/repair.md"
            return Damaged(f"{where} of {odd}", subject=odd, remedy=remedy)
        if silent := [f"{each.name} ({each.reason})" for each in self.nodes if each.reason]:
            return Unavailable(
                f"no answer from {', '.join(silent)}",
                subject=", ".join(each.name for each in self.nodes if each.reason),
                remedy="the data that was compared matches; try again when all members are up",
            )
        return None

    def _damage(self) -> list[tuple[str, str]]:
        """Return the location and node name of each mismatch and each piece of damaged data."""
        odd = [(t.table, n) for t in self.tables for n, state in t.nodes.items() if state in (DIFFERENT, UNREADABLE)]
        return odd + [(each.where, node.name) for node in self.nodes for each in node.troubles]

    def values(self) -> dict[str, Any]:
        """Return the report as plain values, with the verdict and the error."""
        error = self.error()
        described = None if error is None else {"code": error.code, "message": error.message, "remedy": error.remedy}
        plain = asdict(self)
        for node in plain["nodes"]:
            node["troubles"] = [each._asdict() for each in node["troubles"]]
        return {"verdict": self.verdict, "error": described, **plain}


def common_index(answers: Mapping[str, Answer]) -> tuple[int, dict[str, Answer]]:
    """Return the most common index among the answers (the lowest, on a tie), and the answers with that index."""
    counts = Counter(each.index for each in answers.values())
    index = max(counts, key=lambda index: (counts[index], -index), default=0)
    return index, {name: answer for name, answer in answers.items() if answer.index == index}


def differing(answers: Sequence[Answer]) -> list[KeyRange]:
    """Return the key ranges in which the answers differ. All answers must have the same log index.

    Only the range boundaries that occur in all compared answers are used.
    """
    found = []
    for table in sorted({name for each in answers for name in each.tables}):
        columns = [column for each in answers if _is_complete(column := each.ranges(table))]
        if len(columns) < 2:
            continue
        shared = set.intersection(*({each.last for each in column} for column in columns))
        after = b""
        for parts in zip(*(_cut(column, shared) for column in columns), strict=True):
            last = parts[0][-1].last
            if len({tuple(each.digest for each in part) for part in parts}) > 1:
                found.append(KeyRange(table, after, last))
            after = after if last is None else last
    return found


def compare_tables(answers: Mapping[str, Answer], silent: Sequence[str]) -> list[TableFinding]:
    """Compare all tables. `answers` is keyed by node name, and all answers must have the same index."""
    found = []
    for table in sorted({name for each in answers.values() for name in each.tables}):
        columns = {name: each.ranges(table) for name, each in answers.items()}
        digests = {name: table_digest(column) for name, column in columns.items() if _is_complete(column)}
        odd = _outliers(digests)
        states = {name: EQUAL if name in digests else UNREADABLE for name in columns}
        states |= dict.fromkeys(odd, DIFFERENT) | dict.fromkeys(silent, SILENT)
        rows = max(sum(each.rows for each in column) for column in columns.values())
        found.append(TableFinding(table, rows, states, digests))
    return found


def compare_rows(wanted: Sequence[KeyRange], answers: Mapping[str, Answer], limit: int) -> list[RowFinding]:
    """Compare the rows that the nodes sent for the `wanted` key ranges, and return those that differ.

    A node sends at most `limit` rows per range. If it reached that limit, keys after its last row are ignored.
    """
    found = []
    for number, each in enumerate(wanted):
        columns = {name: answer.rows.get(number, {}) for name, answer in answers.items()}
        horizons = [max(rows) for rows in columns.values() if len(rows) >= limit]
        for key in sorted({key for rows in columns.values() for key in rows}):
            if horizons and key > min(horizons):
                break
            digests = {name: None if key not in rows else rows[key].hex() for name, rows in columns.items()}
            if odd := _outliers(digests):
                found.append(RowFinding(each.table, key, digests, odd))
    return found


def _is_complete(column: Sequence[Range]) -> bool:
    return bool(column) and column[-1].last is None


def _cut(column: Sequence[Range], shared: set[bytes | None]) -> list[list[Range]]:
    parts: list[list[Range]] = [[]]
    for each in column:
        parts[-1].append(each)
        if each.last in shared:
            parts.append([])
    return parts[:-1]


def _outliers(values: Mapping[str, str | None]) -> list[str]:
    """Return the names whose value differs from the majority's.

    Return all names if there is no majority, and none if all values are equal.
    """
    counts = Counter(values.values())
    if len(counts) <= 1:
        return []
    value, count = counts.most_common(1)[0]
    return sorted(name for name in values if 2 * count <= len(values) or values[name] != value)
