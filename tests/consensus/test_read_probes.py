"""A pending linearizable read is confirmed without the help of a later read."""

from __future__ import annotations

import pytest

from tests.simulation.lab import GuardedLab


def start_read(lab: GuardedLab, node: str) -> list[str]:
    """Start a read at `node`, and let it reach the leader, n1. Return the list that receives its outcome."""
    outcome: list[str] = []
    lab.nodes[node].queries.ask(lambda: outcome.append("read"), lambda _: outcome.append("failed"), within=None)
    if node != "n1":
        lab.give(node, "n1")
    return outcome


def with_learner(voters: list[str], learner: str) -> GuardedLab:
    lab = GuardedLab([*voters, learner], boot=voters)
    lab.elect("n1", voters[1:])
    lab.flow([*voters, learner], rounds=8)
    return lab


@pytest.mark.parametrize("reader", ["n1", "n2"])
def test_a_read_is_confirmed_by_a_second_voter_that_is_added_meanwhile(reader: str) -> None:
    lab = with_learner(["n1"], "n2")
    outcome = start_read(lab, reader)
    assert lab.add("n1", "n2")
    lab.flow(["n1"])
    assert outcome == []  # The leader alone is no longer a quorum.
    lab.flow(["n1", "n2"], rounds=8)
    assert outcome == ["read"]


def test_a_read_is_confirmed_by_a_new_voter_while_another_is_down() -> None:
    lab = with_learner(["n1", "n2", "n3"], "n4")
    lab.crash("n3")
    outcome = start_read(lab, "n1")
    assert lab.add("n1", "n4")
    lab.flow(["n1", "n2", "n4"], rounds=8)
    assert outcome == ["read"]


def test_a_probe_that_did_not_fit_into_the_send_buffer_is_sent_later(monkeypatch: pytest.MonkeyPatch) -> None:
    lab = with_learner(["n1", "n2"], "n3")
    with monkeypatch.context() as patch:
        patch.setattr(lab, "queue", lambda source, target, message: False)
        outcome = start_read(lab, "n1")
    lab.flow(["n1", "n2"], rounds=8)
    assert outcome == ["read"]


def test_a_voter_gets_each_probe_once() -> None:
    lab = with_learner(["n1", "n2"], "n3")
    start_read(lab, "n1")
    for _ in range(3):
        lab.tick("n1")
    assert [message["type"] for message in lab.sent["n1", "n2"]].count("read_probe") == 1


def test_a_restarted_voter_confirms_a_probe_that_arrives_before_it_knows_the_leader() -> None:
    lab = with_learner(["n1", "n2"], "n3")
    lab.crash("n2")
    outcome = start_read(lab, "n1")
    lab.start("n2")
    lab.flow(["n1", "n2"], rounds=8)
    assert outcome == ["read"]


def test_a_voter_that_missed_the_election_confirms_a_probe_that_arrives_first() -> None:
    lab = GuardedLab(["n1", "n2", "n3"])
    lab.crash("n3")
    lab.elect("n1", ["n2"])
    lab.flow(["n1", "n2"], rounds=8)
    lab.crash("n2")
    outcome = start_read(lab, "n1")
    lab.start("n3")
    lab.flow(["n1", "n3"], rounds=8)
    assert outcome == ["read"]


def test_a_probe_of_an_earlier_term_is_never_confirmed() -> None:
    lab = with_learner(["n1", "n2", "n3"], "n4")
    start_read(lab, "n1")
    (probe,) = [message for message in lab.take("n1", "n3") if message["type"] == "read_probe"]
    lab.drop("n1", "n2")
    lab.elect("n2", ["n3"])
    lab.deliver("n1", "n3", probe)
    lab.flow(["n2", "n3"], rounds=8)
    assert "read_ack" not in [message["type"] for message in lab.sent["n3", "n1"] + lab.sent["n3", "n2"]]


def test_a_voter_that_missed_its_leader_being_elected_again_confirms_a_probe_that_arrives_first() -> None:
    lab = GuardedLab(["n1", "n2", "n3"])
    lab.elect("n1", ["n2", "n3"])
    lab.flow(["n1", "n2", "n3"], rounds=8)
    lab.crash("n1")
    lab.start("n1")
    lab.unlink("n1", "n3")
    lab.elect("n1", ["n2"])
    lab.flow(["n1", "n2"], rounds=8)
    lab.crash("n2")
    outcome = start_read(lab, "n1")
    lab.link("n1", "n3")
    lab.flow(["n1", "n3"], rounds=8)
    assert outcome == ["read"]


@pytest.mark.parametrize("terms_later", [-1, 1])
def test_the_leaders_probe_is_not_confirmed_in_another_term(terms_later: int) -> None:
    lab = with_learner(["n1", "n2"], "n3")
    lab.deliver("n1", "n2", {"type": "read_probe", "term": lab.term("n2") + terms_later, "number": 1})
    assert "read_ack" not in [message["type"] for message in lab.sent["n2", "n1"]]
