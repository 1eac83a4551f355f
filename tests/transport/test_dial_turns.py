"""Low-priority dials are staggered, and all others start immediately."""

import pytest

from raftcluster.transport import dial_turns
from raftcluster.transport.dial_turns import TURN_SECONDS, DialTurns
from raftcluster.transport.reconnector import Reconnector
from raftcluster.transport.refusals import RefusalCounter
from tests.support.helpers import eventually


def test_dials_to_low_priority_peers_are_staggered() -> None:
    turns = DialTurns()
    turns.set_unhurried(["web1", "web2"])
    assert turns.take("web1", 10.0) == 10.0
    assert turns.take("web2", 10.0) == 10.0 + TURN_SECONDS
    assert turns.take("mx1", 10.0) == 10.0
    assert turns.take("web1", 10.0) == 10.0 + 2 * TURN_SECONDS
    assert turns.take("web2", 60.0) == 60.0


def test_reconnects_are_rate_limited_for_observers_but_not_voters(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(dial_turns, "TURN_SECONDS", 1_000.0)
    turns = DialTurns()
    turns.set_unhurried(["web1", "web2"])
    dialled = []

    def start(peer):
        def dial(on_socket):
            dialled.append(peer)
            raise ConnectionRefusedError("nobody there")

        reconnector = Reconnector(peer, dial, pytest.fail, RefusalCounter(), 1, lambda: peer, turns=turns)
        reconnector.start()
        return reconnector

    reconnectors = [start(peer) for peer in ("web1", "web2", "mx1")]
    eventually(lambda: dialled.count("mx1") >= 3 and {*dialled} != {"mx1"}, what="three dials of the voter")
    for each in reconnectors:
        each.stop()
        each.join(60)
        assert not each.is_running
    assert dialled.count("web1") + dialled.count("web2") == 1
