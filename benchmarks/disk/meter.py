"""Watches the hosts under their load, and prints the figures. Each is that of the host where it is highest."""

import time
from collections import Counter
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Final, NamedTuple

from benchmarks.disk.arrivals import Answers
from benchmarks.disk.checkpoint import Checkpoint, read_checkpoint
from benchmarks.disk.rented_host import RentedHost, Usage
from benchmarks.support.aged import RECORDS
from raftcluster.errors import RaftclusterError
from raftcluster.mail.greylist.machine.rules import KEY_BYTES

LATE_SECONDS: Final = 2.0
COLUMNS: Final = (
    "seconds checks wrong degraded late p50_ms p99_ms reads read_kB writes write_kB cpu_us own_MB file_MB due in_runs"
    " merging"
)


class Reading(NamedTuple):
    """The counts at one moment. The lists have one item for each host."""

    at: float
    checks: int
    usages: list[Usage]
    checkpoints: list[Checkpoint]


def _print_row(*cells: object) -> None:
    print(" ".join(f"{cell:>8}" for cell in cells))


class Meter:
    """Counts from its creation on. `due_rows` are the rows of the expiry index that the nodes have to work off."""

    def __init__(self, hosts: Sequence[RentedHost], answers: Answers, due_rows: Mapping[bytes, bytes]) -> None:
        self._hosts = hosts
        self._answers = answers
        self._due_rows = due_rows
        self._last_due_row = max(due_rows, default=b"")
        self._first = self._read()
        self._printed = self._first
        self._latest = self._first
        self._at_checkpoints: list[Reading] = []
        """The readings just after each checkpoint of the first host."""
        self._merges: list[Counter[str]] = [Counter() for _ in hosts]
        self._degraded = 0
        self._peak_bytes = 0
        print("reads, writes, kB and cpu_us are for each check; due and in_runs count keys, as of the last checkpoint")
        _print_row(*COLUMNS.split())

    def _read(self) -> Reading:
        checkpoints = [read_checkpoint(host.tables) for host in self._hosts]
        usages = [host.usage() for host in self._hosts]
        return Reading(time.monotonic(), len(self._answers.seconds), usages, checkpoints)

    def poll(self) -> None:
        """Take a reading, and note the checkpoints and merges that have ended since the last one."""
        reading = self._read()
        if reading.checkpoints[0].log_index != self._latest.checkpoints[0].log_index:
            self._at_checkpoints.append(reading)
        for merges, before, after in zip(self._merges, self._latest.checkpoints, reading.checkpoints, strict=True):
            merges.update(after.merged_since(before))
        self._latest = reading

    @property
    def seconds(self) -> float:
        return self._latest.at - self._first.at

    @property
    def has_seen_cycle(self) -> bool:
        """True if each host has removed all due keys, and has finished a merge of its records."""
        has_expired = all(checkpoint.expiry_cursor >= self._last_due_row for checkpoint in self._latest.checkpoints)
        return has_expired and all(merges[RECORDS] for merges in self._merges)

    def print_interval(self) -> None:
        """Print the figures since the last call."""
        before = self._degraded
        with suppress(RaftclusterError):  # The verdicts of a node that is too busy to answer count in a later row.
            self._degraded = self._count_degraded()
        peak_bytes = max(host.peak_bytes for host in self._hosts)
        self._peak_bytes = max(self._peak_bytes, peak_bytes)
        for host in self._hosts:
            host.peak_bytes = 0
        self._print_since(self._printed, f"{self.seconds:.0f}", self._degraded - before, peak_bytes)
        self._printed = self._latest

    def print_total(self, merge_costs: Mapping[str, float]) -> None:
        """Print the figures of the whole load. `merge_costs` is the result of `measure_merge`, or empty."""
        self._print_since(self._first, "total", self._count_degraded(), self._peak_bytes)
        print(f"merges that the first host has finished: {dict(self._merges[0]) or 'none'}")
        last = (self._at_checkpoints or [self._first])[-1]
        print(f"checks since its last checkpoint: {self._latest.checks - last.checks}")
        if self._at_checkpoints and self._at_checkpoints[0].checks < last.checks:
            self._print_between_checkpoints(self._at_checkpoints[0], last, merge_costs)

    def _count_degraded(self) -> int:
        return sum(sum(host.control.greylist.stats()["degraded"].values()) for host in self._hosts)

    def _print_since(self, start: Reading, label: str, degraded: int, peak_bytes: int) -> None:
        end = self._latest
        seconds = sorted(self._answers.seconds[start.checks : end.checks]) or [0.0]
        cursor = min(checkpoint.expiry_cursor for checkpoint in end.checkpoints)
        merging = {table.partition(".")[2] for checkpoint in end.checkpoints for table in checkpoint.merging}

        def per_check(field: str) -> float:
            pairs = zip(start.usages, end.usages, strict=True)
            return float(max(getattr(after, field) - getattr(before, field) for before, after in pairs)) / len(seconds)

        _print_row(
            label,
            end.checks - start.checks,
            sum(self._answers.is_wrong[start.checks : end.checks]),
            degraded,
            sum(took > LATE_SECONDS for took in seconds),
            f"{seconds[len(seconds) // 2] * 1e3:.1f}",
            f"{seconds[len(seconds) * 99 // 100] * 1e3:.1f}",
            f"{per_check('reads'):.2f}",
            f"{per_check('read_bytes') / 1e3:.1f}",
            f"{per_check('writes'):.2f}",
            f"{per_check('written_bytes') / 1e3:.1f}",
            f"{per_check('cpu_seconds') * 1e6:.0f}",
            peak_bytes // 10**6,
            max(host.data_bytes() for host in self._hosts) // 10**6,
            sum(len(keys) for row, keys in self._due_rows.items() if row >= cursor) // KEY_BYTES,
            max(checkpoint.run_keys.total() for checkpoint in end.checkpoints),
            ",".join(sorted(merging)) or "no",
        )

    def _print_between_checkpoints(self, start: Reading, end: Reading, merge_costs: Mapping[str, float]) -> None:
        checks = end.checks - start.checks
        seconds = end.at - start.at
        written = end.usages[0].written_bytes - start.usages[0].written_bytes

        def describe(size: float) -> str:
            return f"{size / checks / 1e3:.1f} kB for each check, {size / seconds * 86_400 / 1e9:.2f} GB a day"

        print(f"measured in the {seconds:.0f} s from its first checkpoint to its last: {describe(written)}")
        added = end.checkpoints[0].run_keys - start.checkpoints[0].run_keys
        if not added or self._merges[0][RECORDS] or RECORDS in end.checkpoints[0].merging:
            return  # Nothing was put off, or the measured bytes already hold some of a merge.
        print(f"keys added to runs meanwhile: {dict(added)}")
        if merge_costs:
            later = sum(added[table] * cost for table, cost in merge_costs.items())
            print(f"calculated, with the later merge of {' and '.join(merge_costs)}: {describe(written + later)}")
        else:
            print("their merge is not included: measure it once with --runs 0.99 --merge")
