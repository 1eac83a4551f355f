"""The leader gives a learner its vote only when the voters can then still link, decide and endorse."""

from dataclasses import replace

from raftcluster.membership.changes import promotion
from raftcluster.membership.reconciliation import decisions
from raftcluster.membership.reconciliation.actions import AddVoter, NodeState, ProposeAmendment, RemoveVoter, Renew
from raftcluster.membership.trust.generations import COLLECT_TIMEOUT_MS
from tests.support.certificate_simulator import join, joined_by, three_voters
from tests.support.cluster_log import Log


def complete(log: Log, *silent: str) -> None:
    """Complete the pending generation without any response from the `silent` members."""
    number = log.pending().number
    members = [each for each in log.pending().members if each not in silent]
    for each in members:
        log.apply("csr", number, each, each.encode())
    if silent:
        log.time += COLLECT_TIMEOUT_MS
        log.apply("overdue", number)
    log.mint()
    log.trust(*members)
    log.switch(*members)
    log.apply("retire", number)


def leader(log: Log, voters: set[str], caught_up: set[str]) -> NodeState:
    """Return the state of n1, which leads and is linked with the voters and with the learners that have caught up."""
    assert log.view.active is not None
    number = log.view.active.number
    held = {number}
    links = dict.fromkeys((voters | caught_up) - {"n1"}, number)
    return NodeState(
        "n1", True, 0, {}, held, held, number, (number,), links, voters=voters, caught_up=caught_up, rooted=held
    )


def two_voters_and_a_named_learner() -> Log:
    """Return the voters n1 and n2 with the learners n3 and n4, of which the chain names n3."""
    log = join(join(joined_by("n2"), "n3"), "n4")
    complete(log)
    log.amend("n3")
    return log


def test_learner_left_out_of_a_certificate_rotation_is_not_promoted() -> None:
    """Its `awake` came after the generation had begun. With a vote, it would have ended the quorum for good."""
    log = join(joined_by(), "n2", observer=True)
    complete(log)
    log.apply("rotate", "x", [], False)
    complete(log, "n2")
    log.apply("role", "n2", "voter")
    log.apply("rotate", "x", [], False)
    log.apply("awake", "n2")
    assert "n2" not in log.pending().holders()
    assert promotion.decide(log.view, leader(log, {"n1"}, {"n2"})) == []
    assert promotion.decide(log.view, leader(log, {"n1", "n2"}, {"n2"})) == [RemoveVoter("n2")]


def test_learner_already_on_the_signed_voter_list_is_promoted_first() -> None:
    log = two_voters_and_a_named_learner()
    behind = leader(log, {"n1", "n2"}, {"n4"})
    behind = replace(behind, links={**behind.links, "n3": behind.presented})
    assert decisions.decide(log.view, behind) == []
    assert decisions.decide(log.view, replace(behind, caught_up={"n3", "n4"})) == [AddVoter("n3")]


def test_leader_rotates_certificates_to_unblock_a_promotion() -> None:
    log = two_voters_and_a_named_learner()
    assert decisions.decide(log.view, leader(log, {"n1", "n2"}, set())) == [], "nobody waits"
    assert decisions.decide(log.view, leader(log, {"n1", "n2"}, {"n4"})) == [Renew()]
    log.apply("rotate", "x", [], False)
    complete(log, "n3")
    assert decisions.decide(log.view, leader(log, {"n1", "n2"}, {"n4"})) == [ProposeAmendment("n4")]


def test_learner_promotion_waits_for_certificate_rotation_to_finish() -> None:
    log = two_voters_and_a_named_learner()
    log.apply("rotate", "x", [], False)
    assert promotion.decide(log.view, leader(log, {"n1", "n2"}, {"n3"})) == []
    complete(log)
    assert promotion.decide(log.view, leader(log, {"n1", "n2"}, {"n3"})) == [ProposeAmendment("n3")]


def test_promotion_waits_for_certificate_rotation_after_a_voter_is_removed() -> None:
    log = join(three_voters(), "n4")
    complete(log)
    log.apply("removed", "n3")
    assert decisions.decide(log.view, leader(log, {"n1", "n2"}, {"n4"})) == [Renew()]
    log.apply("rotate", "x", [], False)
    complete(log)
    assert decisions.decide(log.view, leader(log, {"n1", "n2"}, {"n4"})) == [ProposeAmendment("n4")]


def test_chain_names_no_learner_while_a_voter_is_being_demoted() -> None:
    """The smaller chain would need the endorsement of a member that the engine does not need for a quorum."""
    log = join(joined_by("n2"), "n3")
    complete(log)
    assert promotion.decide(log.view, leader(log, {"n1", "n2"}, {"n3"})) == [ProposeAmendment("n3")]
    log.apply("role", "n2", "observer")
    assert promotion.decide(log.view, leader(log, {"n1", "n2"}, {"n3"})) == []
    assert log.refused("amend", "x", "n3") == "out-of-order"
