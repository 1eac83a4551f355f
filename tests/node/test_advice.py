"""An alarm advises no command that would be refused."""

from __future__ import annotations

from dataclasses import replace
from itertools import product

import pytest

from raftcluster import Node, NodeHealth
from raftcluster.internal import limits
from raftcluster.membership.advice import START, STOP, MemberStanding, Situation, next_step
from raftcluster.membership.removal import Quorum
from raftcluster.node.alarms.alarm import ClusterAlarm
from raftcluster.node.alarms.conditions import NodeSample, of_checks, of_late_checks, of_node, of_quorum
from raftcluster.node.alarms.first_cause import first_step
from raftcluster.testing import Cluster
from tests.library.test_first_mistakes import SETTINGS, Rows, Rows2
from tests.support.helpers import eventually

RECOVER = "on mx1: systemctl stop raftcluster && raftcluster recover && systemctl start raftcluster"


def sample_of(size: int) -> NodeSample:
    names = {f"id{number}": f"mx{number}" for number in range(1, size + 1)}
    return NodeSample("mx1", names, voters=set(names), leader=None, links={}, endorsers=set(names))


def remedies(sample: NodeSample, *down: str) -> dict[str, str]:
    return {each.alarm.code: each.alarm.remedy for each in of_quorum(sample, down, ())}


@pytest.mark.parametrize("observers", [[], ["web"]], ids=["", "observer"])
@pytest.mark.parametrize(("size", "away"), [(1, []), (2, []), (2, ["mx1"]), (3, [])])
def test_in_every_situation_the_steps_are_accepted_and_end_soon(
    size: int, away: list[str], observers: list[str]
) -> None:
    endorsers = {f"mx{number}" for number in range(1, size + 1)}
    names = [*sorted(endorsers), *observers]
    for fates in product(
        [MemberStanding.UP, MemberStanding.SILENT, MemberStanding.GONE, MemberStanding.DAMAGED], repeat=len(names)
    ):
        truth = dict(zip(names, fates, strict=True))
        for me in (name for name in names if truth[name] is MemberStanding.UP):
            situation = Situation(me, truth, endorsers - {*away}, endorsers, observers, away)
            for _ in range(5):
                situation = after_the_next_step(situation)
            assert next_step(situation) is None, truth


def after_the_next_step(truth: Situation) -> Situation:
    """Take the step of a host that cannot tell a lost member from a stopped one, past the checks of the product."""
    gone = truth.having(MemberStanding.GONE)
    step = next_step(replace(truth, standings={**truth.standings, **dict.fromkeys(gone, MemberStanding.SILENT)}))
    if step is None:
        return truth
    while step["host"] in gone:
        step = step["if_gone"]
    host = step["host"]
    up = frozenset(truth.having(MemberStanding.UP))
    if step["command"] == START:
        assert truth.standings[host] is MemberStanding.SILENT
        return replace(truth.supposing(host, MemberStanding.UP), voters={*truth.voters, *{host} & {*truth.away}})
    if "recover" in step["command"]:
        assert host in up
        assert not Quorum(frozenset(truth.endorsers), up.union(truth.having(MemberStanding.SILENT))).has_quorum()
        assert truth.voters == {host} or "will be lost" in step["cause"]
        return Situation(host, {host: MemberStanding.UP}, {host}, {host})
    leaving = host if "rejoin" in step["command"] else step["command"].removeprefix("raftcluster members remove ")
    quorum = Quorum(frozenset(truth.voters), up)
    quorum.check_removal(leaving, {})
    quorum.check_endorsers(leaving, truth.endorsers, truth.standings, {})
    if leaving == host:
        return truth.supposing(host, MemberStanding.UP)
    assert leaving in gone
    rest = {name: standing for name, standing in truth.standings.items() if name != leaving}
    return replace(truth, standings=rest, voters=rest.keys() & truth.voters, endorsers=rest.keys() & truth.endorsers)


def test_the_only_voter_replaces_a_forked_observer_because_it_cannot_be_recovered() -> None:
    standings = {"mx1": MemberStanding.UP, "web": MemberStanding.FORKED}
    cause = next_step(Situation("mx1", standings, ["mx1"], ["mx1"], ["web"]))["cause"]
    assert "raftcluster members replace web web | ssh web raftcluster rejoin --invited" in cause
    assert "raftcluster recover" not in cause


@pytest.mark.parametrize(("silent", "may_be_removed"), [(["mx2"], False), (["mx2", "mx3"], True)])
def test_a_host_that_a_silent_majority_may_have_removed_names_the_way_back(
    silent: list[str], may_be_removed: bool
) -> None:
    standings = {"mx1": MemberStanding.UP, **dict.fromkeys(silent, MemberStanding.SILENT)}
    cause = next_step(Situation("mx1", standings, standings, standings))["cause"]
    assert ("raftcluster rejoin --invited" in cause) == may_be_removed


def test_a_removed_host_rejoins_only_when_enough_members_run_to_admit_it() -> None:
    standings = {"mx1": MemberStanding.UP, "mx2": MemberStanding.REMOVED, "mx3": MemberStanding.SILENT}
    situation = Situation("mx2", standings, standings, standings)
    step = next_step(situation)
    assert (step["host"], step["command"]) == ("mx3", START)
    assert "rejoin --invited" in next_step(situation.supposing("mx3", MemberStanding.UP))["command"]


def test_a_removed_host_that_hears_no_member_has_a_step_whichever_of_them_are_gone() -> None:
    standings = {"mx1": MemberStanding.SILENT, "mx2": MemberStanding.SILENT, "mx3": MemberStanding.REMOVED}
    step = next_step(Situation("mx3", standings, standings, standings))
    for member in ("mx1", "mx2"):
        assert step["host"] == member
        assert "raftcluster invite mx3 | ssh mx3 raftcluster rejoin --invited" in step["command"]
        step = step["if_gone"]
    assert "restore a backup" in step["cause"]


def test_the_choice_of_a_minority_moves_every_running_member_in_one_step() -> None:
    voters = {"mx1": MemberStanding.UP, "mx2": MemberStanding.FORKED, "mx3": MemberStanding.FOREIGN}
    cause = next_step(Situation("mx1", {**voters, "web": MemberStanding.UP}, voters, voters, ["web"]))["cause"]
    command = cause.partition("To keep that of mx1")[2]
    for name in ("mx2", "mx3", "web"):
        places = [command.index(f"ssh {name} {each}") for each in (STOP, "raftcluster rejoin", START)]
        assert places == sorted(places)


def test_one_step_names_all_hosts_that_need_the_same_repair() -> None:
    alarms = [ClusterAlarm("quarantine-former", name, f"on {name}: old mail") for name in ("mx2", "mx3")]
    step = first_step(sample_of(3).situation(()), alarms)
    assert (step["host"], step["cause"]) == ("mx2", "on mx2: old mail; do the same for mx3")


@pytest.mark.parametrize("own", [MemberStanding.DAMAGED, MemberStanding.UNACCEPTED])
def test_a_host_with_outdated_data_does_not_guess_how_a_silent_member_is(own: MemberStanding) -> None:
    standings = {"mx1": MemberStanding.UP, "mx2": own, "mx3": MemberStanding.SILENT}
    step = next_step(Situation("mx2", standings, standings, standings))
    assert (step["host"], step["command"]) == ("mx1", "")
    assert (step["if_gone"]["host"], step["if_gone"]["command"]) == ("mx1", STOP)


def test_a_partner_with_an_unknown_key_is_not_replaced_without_its_endorsement() -> None:
    standings = {"mx1": MemberStanding.UP, "mx2": MemberStanding.UNACCEPTED}
    step = next_step(Situation("mx1", standings, voters=["mx1"], endorsers=standings, away=["mx2"]))
    assert step["command"] == f"ssh mx2 {STOP} && {STOP} && raftcluster recover && {START}"


def test_one_of_three_with_an_unknown_key_gets_a_token() -> None:
    standings = {"mx1": MemberStanding.UP, "mx2": MemberStanding.UNACCEPTED, "mx3": MemberStanding.UP}
    step = next_step(Situation("mx1", standings, standings, standings))
    assert step["host"] == "mx2"
    assert "ssh mx1 raftcluster members replace mx2 mx2 |" in step["command"]


def test_a_host_that_hears_nothing_considers_its_removal_even_if_another_is_gone() -> None:
    standings = {"mx1": MemberStanding.SILENT, "mx2": MemberStanding.UP, "mx3": MemberStanding.SILENT}
    step = next_step(Situation("mx2", standings, standings, standings))["if_gone"]
    assert "there does not list mx2" in step["cause"]


def test_no_step_only_waits_for_a_host_that_may_be_out_of_service() -> None:
    for standing in (MemberStanding.EMPTY, MemberStanding.OUTSIDE, MemberStanding.FORKED, MemberStanding.FOREIGN):
        standings = {"mx1": MemberStanding.UP, "mx2": MemberStanding.UP, "mx3": standing}
        assert next_step(Situation("mx1", standings, standings, standings))["if_gone"]["command"], standing


def test_the_alarms_of_a_starved_node_name_the_threads_and_not_the_disks() -> None:
    sample = replace(sample_of(3), starvation="busy threads")
    assert of_checks(sample, 10, 5.0).alarm.remedy == "busy threads"
    assert of_late_checks(sample, 0.5).alarm.remedy == "busy threads"


def test_a_second_recovery_is_advised_only_if_no_host_of_the_first_is_left() -> None:
    sample = replace(sample_of(2), troubles={"recovered": "mx2 has left this cluster"})
    step = next_step(sample.situation(["id2"]))["if_gone"]
    assert "if a further host has joined the recovered cluster" in step["cause"]


def test_a_host_that_has_never_got_the_tables_knows_how_to_join_again_and_is_not_recovered() -> None:
    sample = NodeSample("mx2", {}, voters=(), leader=None, links={}, peers={"id1": "mx1"})
    step = next_step(sample.situation(()))
    assert (step["host"], step["command"]) == ("mx1", START)
    assert "does not list mx2, run on mx2" in step["cause"]
    assert "restore a backup" in step["if_gone"]["cause"]


def test_a_host_that_is_still_joining_follows_a_recovery() -> None:
    sample = NodeSample("mx2", {}, {"id1"}, leader=None, links={}, joining={"id2": "mx2"}, peers={"id1": "mx1"})
    step = next_step(replace(sample, standings={"id1": MemberStanding.RECOVERED}).situation(()))
    assert "ssh mx1 raftcluster invite mx2" in step["command"]


def test_a_step_warns_of_a_member_that_is_still_joining() -> None:
    alarms = [ClusterAlarm("quarantine-copies", "mx1", "held messages on no member")]
    assert "must wait until mx2 can take part" in first_step(sample_of(1).situation(()), alarms, ["mx2"])["cause"]


def test_a_silent_observer_is_tried_before_a_recovery() -> None:
    voters = {"mx1": MemberStanding.UP, "mx2": MemberStanding.GONE}
    observers = dict.fromkeys(["web1", "web2"], MemberStanding.SILENT)
    step = next_step(Situation("mx1", voters | observers, voters, voters, observers))
    assert (step["host"], step["command"]) == ("web1", START)
    assert "raftcluster recover" in step["if_gone"]["command"]


def test_a_removal_is_advised_while_the_others_can_carry_it_out() -> None:
    assert remedies(sample_of(3), "id3")["member-down"].endswith("raftcluster members remove mx3")


@pytest.mark.parametrize(("size", "down"), [(2, ["id2"]), (3, ["id2", "id3"]), (4, ["id3", "id4"])])
def test_without_a_quorum_only_recover_is_advised(size: int, down: list[str]) -> None:
    found = remedies(sample_of(size), *down)
    assert "members remove" not in found["member-down"]
    assert found["no-quorum"].endswith(RECOVER)


def test_one_of_two_that_is_down_without_a_vote_cannot_be_removed_either() -> None:
    found = remedies(replace(sample_of(2), voters={"id1"}), "id2")
    assert found["member-down"].endswith(RECOVER)


@pytest.mark.usefixtures("real_nodes")
def test_recover_is_advised_only_when_the_host_that_has_refused_the_link_is_gone(
    monkeypatch: pytest.MonkeyPatch, request: pytest.FixtureRequest
) -> None:
    def remedy(node: Node, code: str) -> str:
        return next((each.remedy for each in NodeHealth.from_status(node.status()).alarms if each.code == code), "")

    with Cluster(2, Rows, mail=False) as cluster:
        cluster.stop(1)
        request.getfixturevalue("soon_told")  # A node without a leader closes only after the deadline of a call.
        monkeypatch.setattr(limits, "DOWN_SECONDS", 1.0)
        with Node.open(cluster.path(1), machines=[Rows2()], ready_seconds=0, **SETTINGS) as node:
            for each in (node, cluster[0]):
                eventually(lambda: "other tables: rows" in remedy(each, "member-down"))  # noqa: B023
                eventually(lambda: "other tables: rows" in remedy(each, "no-quorum"))  # noqa: B023
            cluster.kill(0)
            eventually(lambda: "raftcluster recover" in remedy(node, "no-quorum"))
        cluster.start(0)
        cluster.start(1)


@pytest.mark.parametrize(("code", "advice"), [("firewall", "CAP_NET_ADMIN"), ("maillog", "free space")])
def test_a_trouble_that_names_only_its_cause_gets_a_remedy(code: str, advice: str) -> None:
    (found,) = of_node(replace(sample_of(3), troubles={code: "Permission denied"}), ())
    assert advice in found.alarm.remedy


def test_no_recovery_is_advised_beside_a_member_that_runs_another_cluster():
    standings = {"arb": MemberStanding.UP, "mx1": MemberStanding.SILENT, "mx2": MemberStanding.FOREIGN}
    step = next_step(Situation("arb", standings, voters=standings, endorsers=standings))["if_gone"]
    assert step["command"] == "" and "Choose the data to keep" in step["cause"]
    assert "raftcluster recover" in step["if_gone"]["command"]


def test_a_host_that_may_have_the_later_data_names_the_loss_before_it_rejoins() -> None:
    standings = {"mx1": MemberStanding.GONE, "mx3": MemberStanding.SILENT, "mx4": MemberStanding.UP}
    assert "that mx3 lacks will be lost" in next_step(Situation("mx4", standings, standings, standings))["cause"]


def test_the_only_survivor_considers_hosts_that_it_has_not_heard_of() -> None:
    standings = {"mx1": MemberStanding.GONE, "mx2": MemberStanding.GONE, "mx3": MemberStanding.UP}
    assert "a host that mx3 does not list" in next_step(Situation("mx3", standings, standings, standings))["cause"]
