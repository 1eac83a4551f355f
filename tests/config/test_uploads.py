"""Uploads of large values do not saturate a slow link, and fail only when they stall. The clock is simulated."""

import random
from collections.abc import Iterator
from contextlib import contextmanager
from hashlib import sha256
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from raftcluster import codec
from raftcluster.config import api, limits, uploads
from raftcluster.config.api import Config
from raftcluster.config.blobs import parts_of
from raftcluster.config.machine import ConfigMachine
from raftcluster.errors import OutcomeUnknown, Rejected, Unavailable
from tests.support.builders import make_config
from tests.support.local_host import LocalHost, MemoryRows
from tests.support.parts import closing_part

VALUE = random.Random(1).randbytes(700_000)


class SlowLinkHost(LocalHost):
    """A host whose commands cross a simulated link. A commit waits for the link only if `is_needed` is true."""

    def __init__(self, bytes_per_second: float, round_trip: float, *, is_needed: bool = True) -> None:
        super().__init__([ConfigMachine()])
        self.bytes_per_second = bytes_per_second
        self.round_trip = round_trip
        self.is_needed = is_needed
        self.has_old_member = False
        self.seconds = 0.0
        self.free_at = 0.0
        self.longest_queue = 0.0
        self.verbs: list[str] = []
        self.long_until = 0.0
        """Until this time the present round trip is measured as long."""

    def monotonic(self) -> float:
        return self.seconds

    def propose(self, machine: str, command: Any, *, id: bytes | None = None, deadline: float = 2.0) -> Any:
        self.verbs.append(command[0])
        self.free_at = max(self.free_at, self.seconds) + len(codec.pack(command)) / self.bytes_per_second
        self.longest_queue = max(self.longest_queue, self.free_at - self.seconds)
        if self.is_needed:
            self.wait(deadline)
            if self.seconds < self.free_at:
                raise OutcomeUnknown("no answer")
        return super().propose(machine, command, id=id)

    def wait(self, deadline: float) -> None:
        self.seconds = min(max(self.free_at, self.seconds) + self.round_trip, self.seconds + deadline)

    def distance(self) -> float:
        return 0.15 if self.seconds < self.long_until else self.round_trip


@contextmanager
def config_on(line: SlowLinkHost) -> Iterator[Config]:
    peers = uploads.Peers(line.distance, line.wait, lambda: not line.has_old_member)
    with pytest.MonkeyPatch.context() as patch, closing_part(make_config(line, MemoryRows(), peers=peers)) as config:
        patch.setattr(api, "time", line)
        patch.setattr(uploads, "time", line)
        yield config


@pytest.mark.slow
@given(st.integers(60_000, 3_000_000), st.floats(0.005, 0.3), st.booleans())
@settings(max_examples=30)
def test_upload_completes_without_saturating_the_link(rate: int, round_trip: float, is_needed: bool) -> None:
    line = SlowLinkHost(rate, round_trip, is_needed=is_needed)
    with config_on(line) as config:
        config.set("table", VALUE)
        assert config.get("table") == VALUE
    assert line.longest_queue < 0.35


@pytest.mark.parametrize(("round_trip", "deadline"), [(0.0003, None), (0.1, 2.0)])
def test_upload_is_not_throttled_on_a_lan_or_with_a_short_deadline(round_trip: float, deadline: float | None) -> None:
    line = SlowLinkHost(1e8, round_trip)
    with config_on(line) as config:
        config.set("table", VALUE, deadline=deadline)
    assert line.verbs == ["part"] * 6 + ["transact"]


def test_brief_latency_spike_costs_an_upload_only_a_few_commands() -> None:
    line = SlowLinkHost(1e8, 0.0003)
    line.long_until = 1.25  # The next ping corrects the measurement.
    with config_on(line) as config:
        config.set("table", VALUE)
    assert line.verbs == ["piece"] * 5 + ["part"] * 5 + ["transact"]


def test_upload_uses_small_chunks_on_a_congested_low_latency_link() -> None:
    line = SlowLinkHost(100_000, 0.0003)
    line.long_until = float("inf")
    with config_on(line) as config:
        config.set("table", VALUE)
    assert line.verbs.count("piece") > 8
    assert line.longest_queue < 0.35


def test_slow_upload_does_not_resend_chunks_in_a_mixed_version_cluster() -> None:
    line = SlowLinkHost(30_000, 0.03)
    line.has_old_member = True
    with config_on(line) as config:
        config.set("table", VALUE)
    assert line.verbs == ["part"] * 6 + ["transact"]


@pytest.mark.parametrize(("rate", "deadline", "seconds"), [(1, None, 10), (10_000, 40, 40)])
def test_upload_fails_if_it_stalls_or_exceeds_the_deadline(rate: int, deadline: float | None, seconds: int) -> None:
    line = SlowLinkHost(rate, 0.03)
    with config_on(line) as config, pytest.raises(Unavailable, match="large value"):
        config.set("table", VALUE, deadline=deadline)
    assert line.seconds == pytest.approx(seconds)


@pytest.mark.slow
@given(st.lists(st.tuples(st.integers(0, 2), st.integers(0, 4), st.integers(1, 10))), st.integers(1, 10))
def test_stray_chunks_do_not_corrupt_an_upload(strays: list[Any], step: int) -> None:
    packed = codec.pack(bytes(range(23)))
    value = [sha256(packed).digest(), len(packed)]
    whole = LocalHost([ConfigMachine()])
    pieced = LocalHost([ConfigMachine()])
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(limits, "CONFIG_PART_BYTES", 10)
        parts = parts_of(packed)
        for number, start, length in strays:
            pieced.propose("config", ["piece", *value, number, start, parts[number][start : start + length]])
        for number, part in enumerate(parts):
            whole.propose("config", ["part", *value, number, part])
            for start in range(0, len(part), step):
                pieced.propose("config", ["piece", *value, number, start, part[start : start + step]])
    assert pieced.tables["config"].image() == whole.tables["config"].image()


@pytest.mark.parametrize(
    "rest",
    [[0, -1, b"x"], [0, 0, b""], [0, 5, b"x" * 6], [0, False, b"x"], [1, 0, b"x"], [0, 0, "x"], [0, 0, b"x" * 10]],
)
def test_malformed_chunk_is_rejected_without_changing_state(rest: list[Any]) -> None:
    host = LocalHost([ConfigMachine()])
    with pytest.raises(Rejected):
        host.propose("config", ["piece", bytes(32), 10, *rest])
    assert not any(host.tables["config"].rows.values())
