"""An alarm advises no command that would be refused."""

import math
import re
import subprocess
import textwrap
from collections.abc import Iterator
from dataclasses import replace
from itertools import product

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from raftcluster import Node, NodeHealth
from raftcluster.cli.step_lines import step_lines
from raftcluster.hosts.firewall.foreign_rules import Obstacle
from raftcluster.internal import limits
from raftcluster.internal.system.launcher import Launcher
from raftcluster.membership.changes.removal import Quorum
from raftcluster.membership.reporting.advice import MemberStanding, Outsider, Situation, next_step, step_for_outsider
from raftcluster.node.alarms.alarm import ClusterAlarm
from raftcluster.node.alarms.conditions import NodeSample, of_checks, of_late_checks, of_link, of_node, of_quorum
from raftcluster.node.alarms.first_cause import first_step
from raftcluster.node.alarms.obstacles import LostAddress
from raftcluster.status import AlternativeRow, NextStep
from raftcluster.testing import Cluster
from raftcluster.testing.cluster import SETTINGS
from tests.chaos.stories.screen import missing_on_screen
from tests.library.versioned_rows import Added, Rows
from tests.support.helpers import eventually

START = "systemctl start raftcluster"
STOP = "systemctl stop raftcluster"


def advice_for(situation: Situation) -> NextStep:
    return next_step(situation).to_value()


def alternative_if(step: NextStep, *conditions: str) -> AlternativeRow | None:
    """Return the alternative with exactly these conditions, each given as its code and its host."""
    for alternative in step["alternatives"]:
        if tuple(f"{each['code']} {each['host']}".strip() for each in alternative["conditions"]) == conditions:
            return alternative
    return None


def command_lines(alternative: AlternativeRow) -> list[str]:
    return [f"{each['host']}# {each['command']}" for each in alternative["commands"]]


def sample_of(size: int) -> NodeSample:
    names = {f"id{number}": f"mx{number}" for number in range(1, size + 1)}
    return NodeSample("mx1", names, voters=set(names), leader=None, links={}, endorsers=set(names))


def remedies(sample: NodeSample, *down: str) -> dict[str, str]:
    return {each.alarm.code: each.alarm.remedy for each in of_quorum(sample, down, ())}


@pytest.mark.slow
@pytest.mark.parametrize("observers", [[], ["web"]], ids=["", "observer"])
@pytest.mark.parametrize(("size", "away"), [(1, []), (2, []), (2, ["mx1"]), (3, [])])
def test_suggested_fixes_repair_any_cluster_within_five_steps(size: int, away: list[str], observers: list[str]) -> None:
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
    step = step.to_value()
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
        assert truth.voters == {host} or step["alternatives"][-1]["loss"]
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


@pytest.mark.parametrize("me", ["mx1", "mx2", "mx3"])
def test_recovery_from_a_stuck_renewal_stops_the_running_quorum_and_readmits_it(me: str) -> None:
    standings = dict.fromkeys(["mx1", "mx2", "mx3"], MemberStanding.UP) | {"mx4": MemberStanding.SILENT}
    sample = Situation(me, standings, ["mx1", "mx3", "mx4"], standings, left_out=["mx2"], leaving=["mx2"])
    assert command_lines(advice_for(sample)["if_gone"]["alternatives"][0]) == [
        f"mx3# {STOP}",
        f"mx2# {STOP}",
        f"mx1# {STOP}",
        "mx1# raftcluster recover",
        f"mx1# {START}",
        "mx1# raftcluster invite mx3",
        "mx3# raftcluster rejoin --invited ADDRESS",
        f"mx3# {START}",
    ]


def test_lost_voter_that_a_removal_waits_for_is_not_to_be_removed() -> None:
    step = advice_for(replace(sample_of(3), leaving=["id1"]).situation(["id3"]))
    assert command_lines(step["if_gone"]["alternatives"][0]) == [
        f"mx1# {STOP}",
        f"mx2# {STOP}",
        "mx2# raftcluster recover",
        f"mx2# {START}",
    ]


def test_lost_voter_that_is_being_removed_needs_no_recovery() -> None:
    step = advice_for(replace(sample_of(3), leaving=["id3"]).situation(["id3"]))
    assert step["if_gone"]["command"] == "raftcluster members remove mx3"


def test_suggested_fix_for_a_diverged_observer_is_to_replace_it() -> None:
    standings = {"mx1": MemberStanding.UP, "web": MemberStanding.FORKED}
    keep = alternative_if(advice_for(Situation("mx1", standings, ["mx1"], ["mx1"], ["web"])), "keep mx1")
    assert command_lines(keep) == [
        f"web# {STOP}",
        "mx1# raftcluster members replace web web",
        "web# raftcluster rejoin --invited ADDRESS",
        f"web# {START}",
    ]
    assert keep["loss"]["hosts"] == ["web"]


@pytest.mark.parametrize(
    ("others", "may_be_left_behind"),
    [
        ({}, True),
        ({"mx3": MemberStanding.SILENT}, True),
        ({"mx3": MemberStanding.DAMAGED}, True),
        ({"mx3": MemberStanding.UP}, False),
    ],
)
def test_rejoin_is_suggested_only_when_the_majority_is_unreachable(
    others: dict[str, MemberStanding], may_be_left_behind: bool
) -> None:
    standings = {"mx1": MemberStanding.UP, "mx2": MemberStanding.SILENT, **others}
    step = advice_for(Situation("mx1", standings, standings, standings))
    way_back = alternative_if(step, "unlisted mx2", "complete mx2")
    assert (way_back is not None) == may_be_left_behind


@pytest.mark.parametrize(
    ("voters", "refusing", "faulty"),
    [
        ("mx1 mx2 mx3", "mx2 mx3", "mx1"),
        ("mx1 mx2 mx3", "mx2", "mx2"),
        ("mx2", "mx2", "mx1"),
        ("mx1", "mx2", "mx2"),
    ],
)
def test_refused_link_is_corrected_on_the_host_that_disagrees_with_the_majority(
    voters: str, refusing: str, faulty: str
) -> None:
    standings = dict.fromkeys(["mx1", *voters.split()], MemberStanding.UP)
    standings |= dict.fromkeys(refusing.split(), MemberStanding.OUTSIDE)
    refusals = dict.fromkeys(refusing.split(), "schemas differ")
    step = advice_for(Situation("mx1", standings, voters.split(), voters.split(), refusals=refusals))
    (command,) = step["alternatives"][0]["commands"]
    assert (command["host"], command["text"]) == (faulty, "correct this: schemas differ")
    (gone,) = step["alternatives"][-1]["conditions"]
    assert (gone["code"], gone["host"], step["host"], step["if_gone"]["host"]) == ("gone", "mx2", "mx2", "mx2")


def test_rejoin_is_suggested_only_when_enough_members_are_up() -> None:
    standings = {"mx1": MemberStanding.UP, "mx2": MemberStanding.REMOVED, "mx3": MemberStanding.SILENT}
    situation = Situation("mx2", standings, standings, standings)
    step = advice_for(situation)
    assert (step["host"], step["command"]) == ("mx3", START)
    assert "rejoin --invited" in advice_for(situation.supposing("mx3", MemberStanding.UP))["command"]


def test_removed_host_suggests_rejoining_through_each_remaining_member() -> None:
    standings = {"mx1": MemberStanding.SILENT, "mx2": MemberStanding.SILENT, "mx3": MemberStanding.REMOVED}
    step = advice_for(Situation("mx3", standings, standings, standings))
    for member in ("mx1", "mx2"):
        assert step["host"] == member
        assert "raftcluster invite mx3 | ssh mx3 raftcluster rejoin --invited" in step["command"]
        step = step["if_gone"]
    assert alternative_if(step, "no-member")["commands"][0]["action"] == "restore"


@pytest.mark.parametrize("size", [3, 4, 7])
def test_removed_host_first_suggests_clearing_it(size: int) -> None:
    standings = {f"mx{number}": MemberStanding.SILENT for number in range(1, size + 1)}
    situation = Situation("mx3", standings, standings, standings).supposing("mx3", MemberStanding.REMOVED)
    first, *others = advice_for(situation)["alternatives"]
    assert command_lines(first) == ["mx3# raftcluster destroy --this-host --keep-data"]
    assert [each["commands"][-1]["action"] for each in others] == ["start", "look", "look", "repair", "restore"]


@pytest.mark.parametrize(
    ("size", "missing", "state_age", "may_be_removed"),
    [
        (3, ["id2", "id3"], math.inf, True),
        (3, ["id2", "id3"], 60.0, False),  # It was a member after its start.
        (4, ["id2", "id3"], math.inf, False),  # A member still accepts it.
        (2, ["id2"], math.inf, False),  # One of two voters cannot remove the other.
    ],
)
def test_host_that_has_been_alone_since_its_start_suspects_its_removal(
    size: int, missing: list[str], state_age: float, may_be_removed: bool
) -> None:
    step = advice_for(replace(sample_of(size), state_age=state_age).situation(missing))
    assert ("check its network, or it was removed while it was down" in step["cause"]) == may_be_removed
    assert step["alternatives"][0] == alternative_if(step, "stopped mx2")
    assert (step["alternatives"][1] == alternative_if(step, "unlisted mx2", "retired mx1")) == may_be_removed
    assert step["command"] == START


def test_restoring_from_one_diverged_node_requires_the_others_to_rejoin() -> None:
    voters = {"mx1": MemberStanding.UP, "mx2": MemberStanding.FORKED, "mx3": MemberStanding.FOREIGN}
    step = advice_for(Situation("mx1", {**voters, "web": MemberStanding.UP}, voters, voters, ["web"]))
    commands = command_lines(alternative_if(step, "keep mx1"))
    for name in ("mx2", "mx3", "web"):
        places = [commands.index(f"{name}# {each}") for each in (STOP, "raftcluster rejoin --invited ADDRESS", START)]
        assert places == sorted(places)


def test_same_fix_is_suggested_once_for_all_affected_hosts() -> None:
    alarms = [ClusterAlarm("quarantine-former", name, f"on {name}: old mail") for name in ("mx2", "mx3")]
    step = first_step(sample_of(3).situation(()), alarms)
    assert (step.host, step.cause) == ("mx2", "on mx2: old mail")
    assert [each.host for each in step.alternatives[0].commands] == ["mx2", "mx3"]


@pytest.mark.parametrize("own", [MemberStanding.DAMAGED, MemberStanding.UNACCEPTED])
def test_outdated_host_suggests_checking_a_healthy_member(own: MemberStanding) -> None:
    standings = {"mx1": MemberStanding.UP, "mx2": own, "mx3": MemberStanding.SILENT}
    step = advice_for(Situation("mx2", standings, standings, standings))
    assert (step["host"], step["command"]) == ("mx1", "")
    assert (step["if_gone"]["host"], step["if_gone"]["command"]) == ("mx1", STOP)


def test_suggested_fix_does_not_describe_a_running_host_as_lost() -> None:
    voters = ["mx1", "mx2", "mx3"]
    others = [MemberStanding.UP, MemberStanding.SILENT, MemberStanding.OUTSIDE, MemberStanding.DAMAGED]
    steps = [step_for_outsider(sample_of(2).situation(()), Outsider("mx3", "mx3:9777", is_rival=False))]
    for own, second, third in product([MemberStanding.UP, MemberStanding.DAMAGED], others, others):
        standings = {"mx1": own, "mx2": second, "mx3": third}
        steps.append(next_step(Situation("mx1", standings, voters, voters)))
    stops = 0
    for step in filter(None, steps):
        assert "gone for good" not in step.to_remedy()
        value = step.to_value()
        assert not missing_on_screen(value, "\n".join(step_lines(value)))
        for alternative in value["alternatives"]:
            hosts = {each["host"] for each in alternative["commands"]}
            for condition in alternative["conditions"]:
                if condition["code"] == "gone" and condition["host"] in hosts:
                    assert condition["text"] == f"{condition['host']} was decommissioned but still runs"
                    stops += 1
    assert stops


def test_recovery_is_suggested_for_a_key_mismatch_in_a_two_node_cluster() -> None:
    standings = {"mx1": MemberStanding.UP, "mx2": MemberStanding.UNACCEPTED}
    step = advice_for(Situation("mx1", standings, voters=["mx1"], endorsers=standings, away=["mx2"]))
    assert step["command"] == f"ssh mx2 {STOP} && {STOP} && raftcluster recover && {START}"


def test_status_suggests_replacing_a_member_with_an_unknown_key() -> None:
    standings = {"mx1": MemberStanding.UP, "mx2": MemberStanding.UNACCEPTED, "mx3": MemberStanding.UP}
    step = advice_for(Situation("mx1", standings, standings, standings))
    assert step["host"] == "mx2"
    assert "ssh mx1 raftcluster members replace mx2 mx2 |" in step["command"]


def test_isolated_host_reports_that_it_may_have_been_removed() -> None:
    standings = {"mx1": MemberStanding.SILENT, "mx2": MemberStanding.UP, "mx3": MemberStanding.SILENT}
    step = advice_for(Situation("mx2", standings, standings, standings))
    assert alternative_if(step, "unlisted mx1", "complete mx1")
    assert alternative_if(step, "gone mx1", "later-host mx2")["conditions"][1]["members"] == ["mx1", "mx2"]
    assert alternative_if(step["if_gone"], "unlisted mx3", "complete mx3")


def test_suggested_fix_includes_a_fallback_for_a_permanently_lost_host() -> None:
    for standing in (MemberStanding.EMPTY, MemberStanding.OUTSIDE, MemberStanding.FORKED, MemberStanding.FOREIGN):
        standings = {"mx1": MemberStanding.UP, "mx2": MemberStanding.UP, "mx3": standing}
        assert advice_for(Situation("mx1", standings, standings, standings))["if_gone"]["command"], standing


def test_overload_alarms_mention_cpu_starvation() -> None:
    sample = replace(sample_of(3), starvation="busy threads")
    assert of_checks(sample, 10, 5.0).alarm.remedy == "busy threads"
    assert of_late_checks(sample, 0.5).alarm.remedy == "busy threads"


def test_recovering_again_is_suggested_only_as_a_last_resort() -> None:
    sample = replace(sample_of(2), alarms={"recovered": "mx2 has left this cluster"})
    step = advice_for(sample.situation(["id2"]))
    assert "mx1# raftcluster recover" in command_lines(alternative_if(step, "gone mx2", "no-later-host mx1"))
    assert "in place of mx2" in alternative_if(step, "gone mx2", "later-host mx1")["commands"][0]["text"]
    rejoin = alternative_if(step["if_gone"], "later-host mx1", "complete MEMBER")
    assert "MEMBER# raftcluster invite mx1" in command_lines(rejoin)


def test_host_without_data_is_advised_to_rejoin_or_restore() -> None:
    sample = NodeSample("mx2", {}, voters=(), leader=None, links={}, peers={"id1": "mx1"})
    step = advice_for(sample.situation(()))
    assert (step["host"], step["command"]) == ("mx1", START)
    assert "mx1# raftcluster invite mx2" in command_lines(alternative_if(step, "unlisted mx1", "complete mx1"))
    assert alternative_if(step, "gone mx1", "no-member")["commands"][0]["action"] == "restore"


def test_join_interrupted_by_cluster_recovery_suggests_a_new_invite() -> None:
    sample = NodeSample("mx2", {}, {"id1"}, leader=None, links={}, joining={"id2": "mx2"}, peers={"id1": "mx1"})
    step = advice_for(replace(sample, standings={"id1": MemberStanding.RECOVERED}).situation(()))
    assert "ssh mx1 raftcluster invite mx2" in step["command"]


def test_suggested_fix_accounts_for_a_member_that_is_still_joining() -> None:
    alarms = [ClusterAlarm("quarantine-copies", "mx1", "held messages on no member")]
    assert alternative_if(first_step(sample_of(1).situation(()), alarms, ["mx2"]).to_value(), "joined mx2")


def test_status_suggests_starting_an_unreachable_observer_before_recovery() -> None:
    voters = {"mx1": MemberStanding.UP, "mx2": MemberStanding.GONE}
    observers = dict.fromkeys(["web1", "web2"], MemberStanding.SILENT)
    step = advice_for(Situation("mx1", voters | observers, voters, voters, observers))
    assert (step["host"], step["command"]) == ("web1", START)
    assert "raftcluster recover" in step["if_gone"]["command"]


def test_member_down_alarm_gives_one_step_and_points_to_the_status() -> None:
    assert remedies(sample_of(3), "id3")["member-down"] == (
        f"on mx3: {START}, if it is stopped; for other cases, see `raftcluster status`"
    )


@pytest.mark.parametrize(("size", "down"), [(2, ["id2"]), (3, ["id2", "id3"]), (4, ["id3", "id4"])])
def test_host_without_a_quorum_shows_one_short_remedy(size: int, down: list[str]) -> None:
    alarms = [each.alarm for each in of_quorum(sample_of(size), down, ())]
    assert len(alarms) == len(down) + 1
    ((code, remedy),) = [(each.code, each.remedy) for each in alarms if each.remedy]
    assert code == "no-quorum"
    assert START in remedy
    assert len(remedy) <= 120

    shown = "\n".join(step_lines(first_step(sample_of(size).situation(down), alarms).to_value()))
    assert "raftcluster recover" in shown
    assert "members remove" not in shown


def test_recovery_is_advised_if_the_nonvoter_in_a_two_node_cluster_is_down() -> None:
    step = advice_for(replace(sample_of(2), voters={"id1"}).situation(["id2"]))
    assert "raftcluster recover" in step["if_gone"]["command"]


@pytest.mark.slow
@pytest.mark.usefixtures("real_nodes")
def test_recovery_is_not_suggested_while_an_incompatible_peer_is_running(
    monkeypatch: pytest.MonkeyPatch, request: pytest.FixtureRequest
) -> None:
    def remedy(node: Node, code: str) -> str:
        return next((each.remedy for each in NodeHealth.from_status(node.status()).alarms if each.code == code), "")

    with Cluster(2, Rows, mail=False) as cluster:
        cluster.stop(1)
        # A node without a leader closes only after the deadline of a call.
        request.getfixturevalue("default_call_deadlines")
        monkeypatch.setattr(limits, "DOWN_SECONDS", 1.0)
        with Node.open(cluster.path(1), machines=[Rows(), Added()], ready_seconds=0, **SETTINGS) as node:
            for each in (node, cluster[0]):
                eventually(lambda: "schemas differ: added" in remedy(each, "no-quorum"))  # noqa: B023
            cluster.kill(0)
            eventually(lambda: " recover --app MODULE:NAME" in str(node.status()["next_step"]))
        cluster.start(0)
        cluster.start(1)


@pytest.mark.parametrize(("code", "advice"), [("firewall", "CAP_NET_ADMIN"), ("maillog", "free space")])
def test_firewall_and_mail_log_alarms_suggest_a_fix(code: str, advice: str) -> None:
    (found,) = of_node(replace(sample_of(3), alarms={code: "Permission denied"}), ())
    assert advice in found.alarm.remedy


def test_recovery_is_not_suggested_first_if_a_peer_is_in_another_cluster():
    standings = {"arb": MemberStanding.UP, "mx1": MemberStanding.SILENT, "mx2": MemberStanding.FOREIGN}
    step = advice_for(Situation("arb", standings, voters=standings, endorsers=standings))["if_gone"]
    assert step["command"] == ""
    assert alternative_if(step, "keep mx2")
    assert "raftcluster recover" in step["if_gone"]["command"]


def test_suggestion_to_rejoin_warns_about_data_loss() -> None:
    standings = {"mx1": MemberStanding.GONE, "mx3": MemberStanding.SILENT, "mx4": MemberStanding.UP}
    step = advice_for(Situation("mx4", standings, standings, standings))
    assert alternative_if(step, "unlisted mx3", "complete mx3")["loss"]["hosts"] == ["mx4"]


def test_last_survivor_is_told_to_check_for_newer_members() -> None:
    standings = {"mx1": MemberStanding.GONE, "mx2": MemberStanding.GONE, "mx3": MemberStanding.UP}
    step = advice_for(Situation("mx3", standings, standings, standings))
    assert "mx3# raftcluster recover" in command_lines(alternative_if(step, "no-later-host mx3"))
    assert alternative_if(step, "later-host mx3", "incomplete MEMBER")["loss"] is None
    assert "MEMBER# raftcluster invite mx3" in command_lines(alternative_if(step, "later-host mx3", "complete MEMBER"))


def test_recovery_advice_lists_the_known_members() -> None:
    standings = {"mx1": MemberStanding.EMPTY, "mx2": MemberStanding.DAMAGED}
    step = advice_for(Situation("mx2", standings, standings, standings))
    (condition,) = alternative_if(step, "no-later-host mx2")["conditions"]
    assert condition["members"] == ["mx1", "mx2"]
    assert condition["text"] == "the cluster has no host other than mx1 or mx2"


ELSEWHERE = [each for each in MemberStanding if each not in (MemberStanding.REMOVED, MemberStanding.MOVED)]
HERE = [MemberStanding[name] for name in ("UP", "FULL", "DAMAGED", "UNACCEPTED", "REMOVED", "MOVED")]


def situations() -> Iterator[Situation]:
    """Yield every situation of three voters in which a member is missing."""
    addresses = {f"mx{number}": f"192.0.2.{number}:9777" for number in (1, 2, 3)}
    for fates in product(HERE, ELSEWHERE, ELSEWHERE):
        if set(fates) != {MemberStanding.UP}:
            yield Situation("mx1", dict(zip(addresses, fates, strict=True)), addresses, addresses, addresses=addresses)


@pytest.mark.slow
def test_fixes_without_data_loss_are_suggested_first() -> None:
    for situation in situations():
        step = advice_for(situation)
        assert not re.search(r"\. |;|raftcluster", step["cause"]), step["cause"]
        has_loss = [each["loss"] is not None for each in step["alternatives"]]
        assert has_loss == sorted(has_loss), situation
        for command in (command for each in step["alternatives"] for command in each["commands"]):
            assert command["command"] or command["text"]
            assert not re.search("&&|[|]|ssh ", command["command"]), command
        assert missing_on_screen(step, "\n".join(step_lines(step))) == ""


def test_suggested_destructive_commands_include_a_data_loss_warning() -> None:
    for situation in situations():
        for alternative in advice_for(situation)["alternatives"]:
            if any(line.endswith("recover") or "members remove" in line for line in command_lines(alternative)):
                assert alternative["loss"], situation


def test_command_suggested_for_a_remote_host_omits_the_local_data_directory() -> None:
    launcher = Launcher("mx1", "/srv/node")
    assert launcher.run("mx1", "verify").line == "raftcluster -C /srv/node verify"
    assert launcher.run("mx2", "verify").text == "specify the data directory of mx2 with -C"


OPEN_PORT = "nft insert rule inet filter input tcp dport 9777 accept"
KNOWN_CAUSES = {
    "firewall-foreign": {"firewall_obstacles": [Obstacle("inet", "filter", "input", "it drops", OPEN_PORT, True)]},
    "lookup": {"unresolved": {"mx2.example.org": "mx2"}},
    "address-changed": {"lost_address": LostAddress(("192.0.2.1", 9777), "192.0.2.1", "192.0.2.31")},
}


@pytest.mark.parametrize("size", [2, 3])
@pytest.mark.parametrize("code", KNOWN_CAUSES)
def test_no_destructive_fix_is_suggested_for_a_benign_outage(code: str, size: int) -> None:
    sample = replace(sample_of(size), peers={"id2": "mx2"}, **KNOWN_CAUSES[code])
    alarms = [each.alarm for each in of_quorum(sample, ["id2"], ())]
    step = first_step(sample.situation(["id2"]), alarms).to_value()
    assert (step["code"], step["host"], step["if_gone"]) == (code, "mx1", None)
    assert not any(each["loss"] for each in step["alternatives"])
    assert not any(re.search("recover|rejoin|remove", each.remedy) for each in alarms)


def test_outage_is_not_attributed_to_an_unrelated_dns_failure() -> None:
    sample = replace(sample_of(3), peers={"id2": "mx2", "id3": "mx3"}, **KNOWN_CAUSES["lookup"])
    assert advice_for(sample.situation(["id3"]))["code"] == "member-silent"


def sample_with_withdrawn_name(**changes) -> NodeSample:
    known = {"peers": {"id2": "mx2", "id3": "mx3"}, "addresses": {"id2": "mx2.example.org:9777"}}
    return replace(sample_of(3), **known, **KNOWN_CAUSES["lookup"], withdrawn={"mx2.example.org"}, **changes)


def test_unreachable_member_whose_name_is_withdrawn_is_reported_as_down() -> None:
    sample = sample_with_withdrawn_name(links={"id3": 0.001})
    alarms = [each.alarm for each in (*of_node(sample, ()), *of_quorum(sample, ["id2"], ()))]
    assert [each.code for each in alarms] == ["member-down"]
    step = first_step(sample.situation(["id2"]), alarms).to_value()
    assert (step["code"], step["host"], step["command"]) == ("member-silent", "mx2", START)
    assert step["cause"] == "mx2 is down or unreachable, and its host name no longer resolves"
    assert step["if_gone"]["command"] == "raftcluster members remove mx2"
    assert "/etc/hosts" not in str(step)


@pytest.mark.parametrize("sign_of_life", [{"links": {"id2": 0.001}}, {"refusals": {"id2": "another product"}}])
def test_withdrawn_name_of_a_running_member_is_a_fault_of_dns(sign_of_life) -> None:
    sample = sample_with_withdrawn_name(**sign_of_life)
    assert [each.alarm.title for each in of_node(sample, ())] == ["lookup mx1"]


def test_missing_link_to_a_running_member_is_blamed_on_its_withdrawn_name() -> None:
    (condition,) = of_link(sample_with_withdrawn_name(), "id2", 0)
    assert condition.alarm.remedy == "correct DNS or /etc/hosts on mx1, to resolve mx2.example.org"


def test_address_change_is_reported_as_the_cause_if_the_node_has_peers() -> None:
    sample = replace(sample_of(2), peers={"id2": "mx2"}, **KNOWN_CAUSES["address-changed"])
    alarms = [ClusterAlarm("quarantine-copies", "mx2", "held messages left to fetch")]
    assert first_step(sample.situation(()), alarms).code == "address-changed"
    assert first_step(replace(sample, peers={}).situation(()), alarms).code == "quarantine-copies"


def test_address_change_raises_an_alarm_only_if_the_node_has_peers() -> None:
    sample = replace(sample_of(2), peers={"id2": "mx2"}, **KNOWN_CAUSES["address-changed"])
    assert [each.alarm.title for each in of_node(sample, ())] == ["lookup mx1"]
    assert list(of_node(replace(sample, peers={}), ())) == []


def test_fix_for_the_local_host_is_suggested_first() -> None:
    alarms = [ClusterAlarm("lookup", name, f"{name} cannot look up a name", "correct DNS") for name in ("mx1", "mx2")]
    (command,) = first_step(replace(sample_of(2), name="mx2").situation(()), alarms).alternatives[0].commands
    assert (command.host, command.text) == ("mx2", "correct DNS")


def test_firewall_problem_is_reported_ahead_of_a_member_outage() -> None:
    alarms = [ClusterAlarm("member-down", "mx3", "mx3 is down"), ClusterAlarm("firewall-foreign", "mx2", "it drops")]
    step = first_step(sample_of(3).situation(["id3"]), alarms)
    assert (step.code, step.host, step.if_gone) == ("firewall-foreign", "mx2", None)
    assert first_step(sample_of(3).situation(["id2"]), alarms).code == "member-silent", "that host is down by now"


def test_damaged_host_is_not_advised_to_rejoin_a_leaderless_cluster() -> None:
    # The certificates of mx2 are from before it became a voter, so mx2 takes mx1 for the only voter.
    standings = {"mx1": MemberStanding.UP, "mx2": MemberStanding.DAMAGED}
    situation = Situation("mx2", standings, ["mx1"], ["mx1"], observers=["mx2"])
    assert "raftcluster rejoin" in advice_for(situation)["command"]
    step = advice_for(replace(situation, leaderless=["mx1"]))
    assert (step["host"], step["command"]) == ("mx1", "")


@pytest.mark.parametrize("own", [MemberStanding.DAMAGED, MemberStanding.UNACCEPTED])
@pytest.mark.parametrize("other", [MemberStanding.UP, MemberStanding.OUTSIDE])
@pytest.mark.parametrize("voters", [["mx1"], ["mx1", "mx2"]])
def test_outdated_host_suggests_stopping_a_decommissioned_peer(
    own: MemberStanding, other: MemberStanding, voters: list[str]
) -> None:
    standings = {"mx1": own, "mx2": other}
    step = advice_for(Situation("mx1", standings, voters, voters, observers=standings.keys() - voters))
    assert step["host"] == "mx2"
    assert command_lines(alternative_if(step, "gone mx2")) == [f"mx2# {STOP}"]


@pytest.mark.parametrize(("third", "may_be_replaced"), [("observer", False), ("voter", True)])
def test_replacing_a_host_is_suggested_only_if_enough_voters_remain(third: str, may_be_replaced: bool) -> None:
    # One of two voters has a leader, too, if its partner has given up its vote for a stop.
    standings = {"mx1": MemberStanding.UP, "mx2": MemberStanding.DAMAGED}
    standings["mx3"] = MemberStanding.UP if third == "observer" else MemberStanding.SILENT
    observers = {"mx3"} if third == "observer" else set()
    voters = standings.keys() - observers
    step = advice_for(Situation("mx2", standings, voters, voters, observers))
    assert step["host"] == "mx1"
    assert (alternative_if(step, "points-back mx1") is not None) == may_be_replaced


def test_suggested_fix_is_to_start_all_stopped_members() -> None:
    voters = {"mx1": MemberStanding.UP, "mx2": MemberStanding.SILENT}
    step = advice_for(Situation("mx1", {**voters, "web": MemberStanding.SILENT}, voters, voters, ["web"]))
    (start,) = alternative_if(step, "stopped mx2")["commands"]
    assert start["text"] == "and likewise on each other stopped member"
    assert (step["host"], step["command"]) == ("mx2", START), "a script for release 0.4 needs only one host"


SCREEN_ROWS = 24
SCREEN_COLUMNS = 120
SIDES = st.integers(0, 2)


@pytest.mark.slow
@given(st.lists(SIDES, min_size=1, max_size=limits.VOTERS), st.lists(SIDES, max_size=limits.OBSERVERS), st.booleans())
@example([0] + [1] * (limits.VOTERS - 1), [2] + [1] * (limits.OBSERVERS - 1), False)
def test_repair_instructions_for_any_partition_fit_on_one_screen(
    sides_of_voters: list[int], sides_of_observers: list[int], has_service: bool
) -> None:
    voters = {f"mx{number}": side for number, side in enumerate(sides_of_voters, 1)}
    observers = {f"web{number}": side for number, side in enumerate(sides_of_observers, 1)}
    sides = voters | observers
    one_host_by_side = {side: name for name, side in sides.items()}
    for side, me in one_host_by_side.items():
        missing = [name for name in sides if sides[name] != side]
        if not missing:
            continue
        sample = NodeSample(
            me,
            {name: name for name in sides},
            voters,
            leader=None,
            links={},
            addresses={name: f"{name}.example.org:9777" for name in sides},
            observers=observers,
            endorsers=voters,
            launcher=Launcher() if has_service else Launcher(me, "/srv/node", has_service=False),
        )
        step = next_step(sample.situation(missing))
        value = step.to_value()
        rows = [row for line in step_lines(value) for row in textwrap.wrap(line, SCREEN_COLUMNS)]
        assert len(rows) <= SCREEN_ROWS, "\n".join(rows)
        assert step.host in missing
        repair = f"repair the network path from {me} to {step.host}.example.org:9777"
        assert repair in alternative_if(value, f"not-stopped {step.host}")["commands"][0]["text"]
        assert len(step.to_remedy()) <= limits.ALARM_TEXT_LENGTH
        for alternative in value["alternatives"]:
            if any(line.endswith("recover") for line in command_lines(alternative)):
                gone = {each["host"] for each in alternative["conditions"] if each["code"] == "gone"}
                assert gone >= voters.keys() & missing


def test_connection_failure_is_reported_as_the_cause_of_unreplicated_mail() -> None:
    failure = "mx2 at 192.0.2.2:9777 from 192.0.2.9: timed out"
    sample = replace(sample_of(2), links={"id2": 0.001}, failed_streams={"id2": failure})
    alarms = [ClusterAlarm("quarantine-copies", "mx1", "held messages left to fetch")]
    alarms += [each.alarm for each in of_link(sample, "id2", 0)]
    assert failure in first_step(sample.situation(()), alarms).cause


def advice_about(outsider: Outsider) -> NextStep:
    situation = replace(sample_of(2), outsiders=[outsider], own_address="mx1:9777").situation(())
    return first_step(situation, [ClusterAlarm("other-cluster", "mx1", "on mx1: another cluster")]).to_value()


def test_operator_can_choose_which_cluster_to_keep_after_a_split_brain() -> None:
    step = advice_about(Outsider("mx3", "mx3:9777", is_rival=True))
    assert step["command"] == "", "a script must not make this choice"
    own = alternative_if(step, "keep mx1")
    assert "mx3# raftcluster rejoin --invited mx1:9777" in command_lines(own)
    assert own["loss"]["hosts"] == ["mx3"]
    other = alternative_if(step, "keep mx3", "complete mx3")
    assert "mx1# raftcluster rejoin --invited mx3:9777" in command_lines(other)
    assert other["loss"]["hosts"] == ["mx1", "mx2"]


def test_status_suggests_inspecting_a_host_that_belongs_to_another_cluster() -> None:
    step = advice_about(Outsider("mx3", "mx3:9777", is_rival=False))
    assert [(each["host"], each["action"]) for each in alternative_if(step)["commands"]] == [("mx3", "look")]
    assert command_lines(alternative_if(step, "gone mx3")) == [f"mx3# {STOP}"]


def test_advice_to_discard_quarantined_mail_warns_of_data_loss() -> None:
    alarms = [ClusterAlarm("quarantine-copies", "mx1", "held messages on no member")]
    step = first_step(sample_of(1).situation(()), alarms).to_value()
    harmless, discard = step["alternatives"]
    assert harmless["loss"] is None
    assert discard == alternative_if(step, "no-copy mx1")
    assert "even if a host that has them returns" in discard["loss"]["text"]


@pytest.mark.parametrize("address", ["[2001:db8::1]:9777", "mx;true:9777", "$(id):9777"])
def test_suggested_commands_are_shell_quoted(address):
    line = Launcher("mx1", "/srv/my node").run("mx1", "rejoin", "--invited", address).line
    script = f'shopt -s failglob; printf "%s\\n" {line}'
    words = subprocess.run(["bash", "-c", script], capture_output=True, text=True, check=True).stdout.splitlines()
    assert words == ["raftcluster", "-C", "/srv/my node", "rejoin", "--invited", address]


def test_recovery_is_suggested_if_too_few_members_have_current_certificates() -> None:
    standings = dict.fromkeys(["mx1", "mx2", "mx3"], MemberStanding.UP) | {"mx4": MemberStanding.SILENT}
    situation = Situation("mx1", standings, ["mx1", "mx2", "mx4"], standings)
    assert "members remove mx4" in advice_for(situation)["if_gone"]["command"]
    assert "recover" in advice_for(replace(situation, left_out=["mx3"]))["if_gone"]["command"]
