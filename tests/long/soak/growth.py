"""Measures a node's resource usage from `/proc` and its files, and decides whether it has grown."""

import os
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from statistics import fmean, median
from typing import NamedTuple

import lmdb

from raftcluster.consensus.operations import Ring
from raftcluster.internal import limits

KIB = 1024
MIB = 1024 * KIB

Sample = Mapping[str, float]
"""Quantity -> value, of one node at one moment."""


class Bound(NamedTuple):
    """Says by how much the middle and the maximum of the last quarter may exceed those of the second quarter."""

    share: float = 0.0
    slack: float = 0.0
    peak_share: float = 0.0
    peak_slack: float = 0.0
    is_sawtooth: bool = False
    """The middle is the mean if this is true, and otherwise the median.

    A node's memory climbs in steps of some MB, and falls back whenever the node installs a snapshot. The median of such
    a sawtooth jumps by a whole step when a few samples fall on the other side.
    """

    def middle_allowed(self, before: float) -> float:
        return before * (1 + self.share) + self.slack

    def peak_allowed(self, before: float) -> float:
        return before * (1 + self.peak_share) + self.peak_slack


STEADY = 0.1
"""The load of the last quarter may differ by this share from that of the second. Otherwise the run proves nothing."""

HIGH_WATER = 16 * MIB
"""The bytes by which the tables' file may grow at any one time. A snapshot that is being sent holds the pages that it
reads, and LMDB writes to other pages meanwhile. So the longest snapshot of a run decides how large the file becomes,
and LMDB gives no page back to the file system.
"""

SPAWN_DESCRIPTORS = 7
"""A node holds this many more descriptors for a moment when it starts `postconf`, which it does every minute on a host
with Postfix. They are /dev/null and both ends of three pipes.
"""

BOUNDS: dict[str, Bound] = {
    # An hour at 50 checks a second lies between the middles of the two quarters: a leak of 20 bytes a check shows.
    "anonymous": Bound(0.03, 1 * MIB, 0.10, 4 * MIB, is_sawtooth=True),
    # This leaves out the pages of LMDB's files. The kernel takes those back when it likes, and the files have bounds of
    # their own.
    "private": Bound(0.03, 1 * MIB, 0.10, 4 * MIB, is_sawtooth=True),
    "descriptors": Bound(slack=0, peak_slack=4 + SPAWN_DESCRIPTORS),
    "threads": Bound(slack=2, peak_slack=4),  # pools grow when they are first needed
    "tables map": Bound(),
    "log files": Bound(slack=1 * MIB, peak_slack=4 * MIB),  # segments are longer when they fill fast
    # This counts rows, not pages. The pages of a snapshot are full, and they are half full after as many changes as
    # there are rows (12 turns of 28,790 random keys: 3.9, 7.4, 7.7 and then up to 7.9 MB). The file itself keeps the
    # greatest size that it ever had.
    "tables content": Bound(0.05, 512 * KIB, 0.25, 2 * MIB),
    "tables file": Bound(0.05, HIGH_WATER, 0.10, HIGH_WATER),
    # The log grows until the next checkpoint. Its length stays near either end of that range for long stretches.
    "log entries": Bound(0.25, 64, 1.0, 256, is_sawtooth=True),
    "records": Bound(0.10, 100, 0.25, 200),
}


class Change(NamedTuple):
    """One quantity of one node: second quarter against last."""

    node: str
    quantity: str
    before: tuple[float, float]
    """The middle and the maximum."""
    after: tuple[float, float]
    good: bool


def measured(pid: int, directory: Path) -> dict[str, float]:
    """What the kernel says of a node's process and of its two LMDB environments, in bytes and counts."""
    process = Path("/proc") / str(pid)
    kib = _mapped((process / "smaps").read_text(), {str(directory / "tables" / "data.mdb")})
    threads = next(line for line in (process / "status").read_text().splitlines() if line.startswith("Threads:"))
    found = {
        "private": (kib["Private_Clean"] + kib["Private_Dirty"] + kib["Private_Hugetlb"]) * KIB,
        "anonymous": kib["Anonymous"] * KIB,
        "descriptors": len(os.listdir(process / "fd")),
        "threads": int(threads.split()[1]),
    }
    maps = (process / "maps").read_text().splitlines()
    file = directory / "tables" / "data.mdb"
    spans = [line.split()[0].split("-") for line in maps if line.endswith(str(file))]
    found["tables map"] = sum(int(end, 16) - int(start, 16) for start, end in spans)
    found["tables file"] = file.stat().st_size
    found["log files"] = total_size((directory / "log").iterdir())
    found["tables content"] = content(directory / "tables")
    return {name: float(value) for name, value in found.items()}


def total_size(files: Iterable[Path]) -> int:
    """Return the bytes of those files that still exist. A running node renames and deletes the files of its log."""
    total = 0
    for file in files:
        with suppress(FileNotFoundError):
            total += file.stat().st_size
    return total


def _mapped(smaps: str, without: set[str]) -> Counter[str]:
    """The sums of all mappings of `/proc/PID/smaps`, in KiB by name, but for those of the files in `without`."""
    sums: Counter[str] = Counter()
    counted = True
    for line in smaps.splitlines():
        first, _, rest = line.partition(" ")
        if not first.endswith(":"):  # the head of a mapping: span, rights, offset, device, inode and perhaps a path
            counted = rest.split(maxsplit=4)[-1].strip() not in without
        elif counted and rest.endswith(" kB"):
            sums[first[:-1]] += int(rest[:-3])
    return sums


def content(environment: Path) -> int:
    """The bytes of all rows in the tables of an LMDB environment, which another process may have open."""
    with _opened(environment) as env, env.begin() as transaction:
        tables = [env.open_db(name, transaction) for name in transaction.cursor().iternext(values=False)]
        return sum(len(key) + len(value) for table in tables for key, value in transaction.cursor(table))


def ring_entries(environment: Path) -> int:
    """Return the number of rows in a node's ring, which has one for each log entry whose results it keeps."""
    with _opened(environment) as env, env.begin() as transaction:
        return transaction.stat(env.open_db(Ring.FULL_NAME.encode(), transaction))["entries"]


def _opened(environment: Path) -> lmdb.Environment:
    return lmdb.open(str(environment), readonly=True, create=False, max_dbs=limits.TABLES)


def changes(samples: Mapping[str, Sequence[Sample]]) -> list[Change]:
    """Compare the last quarter of every node's samples with the second quarter.

    The samples must have been taken at equal intervals. Raise AssertionError if there are too few.
    """
    found = []
    for node, rows in samples.items():
        second, last = _compared_quarters(rows)
        for quantity, bound in BOUNDS.items():
            before, after = _middle_and_peak(second, quantity), _middle_and_peak(last, quantity)
            good = after[0] <= bound.middle_allowed(before[0]) and after[1] <= bound.peak_allowed(before[1])
            found.append(Change(node, quantity, before, after, good))
    return found


def rates(rows: Sequence[Sample], count: str) -> tuple[float, float]:
    """How fast `count` rose, per second, in the second and in the last quarter."""
    second, last = _compared_quarters(rows)

    def rate(part: Sequence[Sample]) -> float:
        return (part[-1][count] - part[0][count]) / (part[-1]["at"] - part[0]["at"])

    return rate(second), rate(last)


def unsteadiness(rows: Sequence[Sample]) -> list[str]:
    """Return a sentence for each way in which the load of the last quarter differs from that of the second.

    On a busy machine, checks wait and then share log entries. The ring then has fewer entries and takes less memory,
    which looks like a leak if it happens in the second quarter, and hides one in the last.
    """
    measures = {
        "checks a second": rates(rows, "asked"),
        "entries in the ring": [fmean(row["ring entries"] for row in part) for part in _compared_quarters(rows)],
    }
    return [
        f"the load was not steady: {second:,.0f} {unit} in the second quarter, {last:,.0f} in the last; "
        "repeat the run on an idle machine"
        for unit, (second, last) in measures.items()
        if abs(last - second) > STEADY * second
    ]


def _compared_quarters(rows: Sequence[Sample]) -> tuple[Sequence[Sample], Sequence[Sample]]:
    """Return the second and the last quarter of the samples."""
    quarter = len(rows) // 4
    assert quarter >= 3, f"{len(rows)} samples show nothing"
    return rows[quarter : 2 * quarter], rows[-quarter:]


def _middle_and_peak(rows: Sequence[Sample], quantity: str) -> tuple[float, float]:
    values = [row[quantity] for row in rows if quantity in row]
    assert values, f"no sample has {quantity}"
    middle = fmean if BOUNDS[quantity].is_sawtooth else median
    return middle(values), max(values)


def table(found: Sequence[Change]) -> list[str]:
    """One line a quantity and node."""
    lines = [f"{'node':6}{'quantity':14}{'2nd quarter: middle':>20}{'max':>14}{'last: middle':>16}{'max':>14}"]
    for change in found:
        numbers = (*change.before, *change.after)
        shown = "".join(f"{number:>{width},.0f}" for number, width in zip(numbers, (20, 14, 16, 14), strict=True))
        lines.append(f"{change.node:6}{change.quantity:14}{shown}{'' if change.good else '   GREW'}")
    return lines
