"""Reconnecting to a peer: at once, or with exponential backoff."""

import threading
import time
import uuid
from collections.abc import Callable, Iterator
from typing import Any, cast

import pytest

from raftcluster.internal import limits
from raftcluster.transport.ports import SubjectId
from raftcluster.transport.reconnector import Reconnector
from raftcluster.transport.refusals import RefusalCounter
from raftcluster.transport.stream import TlsStream
from raftcluster.transport.tls import PeerCertificate
from raftcluster.transport.trust import PeerConnection
from tests.support.helpers import eventually


def connection(generation: int) -> PeerConnection:
    """A connection whose peer has a certificate of this generation. A reconnector does not use the stream."""
    subject = SubjectId(str(uuid.UUID(int=1)), generation, str(uuid.UUID(int=2)))
    return PeerConnection(cast(TlsStream, None), PeerCertificate(b"", subject, b""), {}, generation, dialled=True)


class Dials:
    """A reconnector whose dials succeed or fail as the test decides."""

    def __init__(self, seed: int = 1) -> None:
        self.fails = False
        self.generation = 1
        self.delivered: list[PeerConnection] = []
        self.dialled: list[float] = []
        self.reconnector = Reconnector("a", self._connect, self.delivered.append, RefusalCounter(), seed, lambda: "a")
        self.reconnector.start()

    def _connect(self, opened: Callable[[Any], None]) -> PeerConnection:
        self.dialled.append(time.monotonic())
        if self.fails:
            raise ConnectionRefusedError("nobody there")
        return connection(self.generation)

    def lose_link(self, seconds: float) -> None:
        """Report that the newest link was lost after being up for `seconds`."""
        self.reconnector.on_lost(self.delivered[-1], seconds)


@pytest.fixture
def dials(monkeypatch: pytest.MonkeyPatch) -> Iterator[Dials]:
    monkeypatch.setattr(limits, "DIAL_MIN_SECONDS", 100.0)
    monkeypatch.setattr(limits, "DIAL_MAX_SECONDS", 100.0)
    monkeypatch.setattr(limits, "REFUSED_SECONDS", 100.0)
    made = Dials()
    eventually(lambda: made.delivered, what="the first dial")
    yield made
    made.reconnector.stop()
    made.reconnector.join(60)
    assert not made.reconnector.is_running


def test_peer_is_redialed_immediately_after_a_stable_link_drops(dials: Dials) -> None:
    dials.lose_link(60.0)
    eventually(lambda: len(dials.delivered) == 2, what="the second dial")


def test_peer_is_redialed_with_backoff_after_a_short_lived_link_drops(dials: Dials) -> None:
    before = time.monotonic()
    dials.lose_link(0.01)
    assert dials.reconnector._not_before > before + 40
    dials.reconnector.replace_link()
    eventually(lambda: len(dials.delivered) == 2, what="a wish ends the pause")


def test_backoff_can_be_skipped_on_request(dials: Dials) -> None:
    dials.reconnector.hurry()
    assert len(dials.delivered) == 1, "there is a link: nothing to dial for"
    dials.lose_link(0.01)
    dials.reconnector.hurry()
    eventually(lambda: len(dials.delivered) == 2, what="the second dial")


def test_reconnect_requested_during_a_dial_skips_the_backoff(dials: Dials) -> None:
    """The peer has moved: the dial to its old address fails, and the one to the new address follows at once."""

    def fail_with_news(opened: Callable[[Any], None]) -> PeerConnection:
        dials.reconnector._dial = dials._connect
        dials.reconnector.hurry()
        raise ConnectionRefusedError("it has moved")

    dials.reconnector._dial = fail_with_news
    dials.lose_link(60.0)
    eventually(lambda: len(dials.delivered) == 2, what="the dial at the new address")


class PausedDial:
    """A dial that is under way until the test lets it continue."""

    def __init__(self, dials: Dials) -> None:
        self._dials, self._go, self.begun = dials, threading.Event(), threading.Event()
        dials.reconnector._dial = self._connect
        dials.reconnector.replace_link()
        assert self.begun.wait(60)

    def _connect(self, opened: Callable[[Any], None]) -> PeerConnection:
        self._dials.reconnector._dial = self._dials._connect
        self.begun.set()
        assert self._go.wait(60)
        return self._dials._connect(opened)

    def resume(self) -> None:
        self._go.set()
        eventually(lambda: len(self._dials.delivered) >= 2, what="the second dial")


def connection_count(dials: Dials) -> int:
    """The number of connections, once the reconnector is idle."""
    with dials.reconnector._condition:
        assert not dials.reconnector._wanted
        assert not dials.reconnector._dialling
    return len(dials.delivered)


def test_losing_a_superseded_connection_does_not_trigger_a_reconnect(dials: Dials) -> None:
    """The peer has the new link first and closes the old one, before this node has seen the new one."""
    first = dials.delivered[0]
    held = PausedDial(dials)
    dials.reconnector.on_lost(first, 60.0)
    held.resume()
    dials.reconnector.on_lost(first, 60.0)
    assert connection_count(dials) == 2


def test_failed_reconnect_is_retried(dials: Dials) -> None:
    first, dials.fails = dials.delivered[0], True
    held = PausedDial(dials)
    dials.reconnector.on_lost(first, 60.0)
    held._go.set()
    eventually(lambda: len(dials.dialled) >= 2, what="a dial that fails")
    dials.fails = False
    dials.reconnector.hurry()
    eventually(lambda: len(dials.delivered) == 2, what="the next one")


def test_redundant_reconnect_request_is_ignored(dials: Dials) -> None:
    first = dials.delivered[0]
    held = PausedDial(dials)
    dials.reconnector.on_relink(first, 60.0)
    dials.generation = 2
    held.resume()
    dials.reconnector.on_relink(first, 60.0)  # read from the old link, before the new one is there
    assert connection_count(dials) == 2
    held = PausedDial(dials)
    dials.reconnector.on_relink(dials.delivered[-1], 60.0)
    held.resume()
    eventually(lambda: len(dials.delivered) == 4, what="on the one under way it showed what it did before")
    dials.reconnector.on_relink(dials.delivered[-1], 60.0)
    eventually(lambda: len(dials.delivered) == 5, what="and whoever asks over the newest link is heard")


def test_backoff_doubles_up_to_its_limit_with_jitter(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "DIAL_MIN_SECONDS", 0.01)
    monkeypatch.setattr(limits, "REFUSED_SECONDS", 0.04)
    made: dict[int, list[list[float]]] = {}
    for seed in (1, 1, 2):
        dials = Dials(seed)
        eventually(lambda dials=dials: dials.delivered, what="the first dial")  # type: ignore[misc]
        dials.reconnector.stop()
        dials.reconnector.join(60)
        pauses = []
        for number in range(8):
            before = time.monotonic()
            dials.lose_link(0.0)
            after, bound = time.monotonic(), min(0.04, 0.01 * 2**number)
            assert before + bound / 2 <= dials.reconnector._not_before <= after + bound
            pauses.append(round(dials.reconnector._not_before - before, 3))
        made.setdefault(seed, []).append(pauses)
    assert made[1][0] != made[2][0]


def test_failed_dials_are_retried_until_the_reconnector_stops(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "DIAL_MIN_SECONDS", 0.001)
    dials = Dials()
    eventually(lambda: dials.delivered, what="the first dial")
    dials.fails = True
    dials.lose_link(5.0)
    eventually(lambda: len(dials.dialled) >= 6, what="more dials")
    assert len(dials.delivered) == 1
    dials.reconnector.stop()
    dials.reconnector.join(60)
    assert not dials.reconnector.is_running


def test_unreachable_peer_is_redialed_with_a_short_backoff(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A restarted node waits to be dialled, while each refusal costs both ends a handshake."""
    assert limits.DIAL_MAX_SECONDS < limits.REFUSED_SECONDS
    monkeypatch.setattr(limits, "DIAL_MIN_SECONDS", 0.001)
    monkeypatch.setattr(limits, "DIAL_MAX_SECONDS", 0.002)
    monkeypatch.setattr(limits, "REFUSED_SECONDS", 600.0)
    dials = Dials()
    eventually(lambda: dials.delivered, what="the first dial")
    dials.fails = True
    dials.lose_link(5.0)
    eventually(lambda: len(dials.dialled) >= 30, what="many dials: their pauses have doubled up to the shorter bound")
    dials.reconnector.stop()
    dials.reconnector.join(60)
