"""The actions that `decide` returns in each state. `test_generations` covers complete rotations."""

from dataclasses import replace
from typing import Any

from raftcluster.membership.reconciliation.actions import (
    AddVoter,
    Alarm,
    DeleteGenerations,
    EndorseAmendment,
    Mint,
    NodeState,
    Propose,
    ProposeAmendment,
    ProposeGenesis,
    Relink,
    RemoveVoter,
    Renew,
    RequestCertificate,
    RequestReadmission,
    StopRemoved,
    StoreGeneration,
    TransferLeadership,
    TrustGeneration,
    UseGenerations,
)
from raftcluster.membership.reconciliation.decisions import (
    GATHER_TIMEOUT_MS,
    READMISSION_DELAY,
    RENEWAL_INTERVAL_MS,
    RENEWAL_PAUSE_MS,
    decide,
    peers,
)
from raftcluster.membership.state.tables import ClusterView
from raftcluster.membership.trust.generations import (
    COLLECT_TIMEOUT_MS,
    RETIRE_TIMEOUT_MS,
    SWITCH_TIMEOUT_MS,
    TRUST_TIMEOUT_MS,
)
from tests.membership.cluster_states import SINGLE_LEADER
from tests.support.certificate_simulator import GENESIS, join, three_voters
from tests.support.cluster_log import Log


def join_started(number: int = 2) -> Log:
    log = Log()
    log.apply(*GENESIS)
    return join(log, f"n{number}")


def requests_collected() -> Log:
    log = join_started()
    log.apply("csr", 2, "n1", b"csr-n1")
    return log


def minted() -> Log:
    log = requests_collected()
    log.mint()
    return log


def view_after(log: Log, *commands: list[Any]) -> ClusterView:
    for command in commands:
        log.apply(*command)
    return log.view


def test_only_the_first_node_proposes_cluster_initialization() -> None:
    view = Log().view
    assert decide(view, replace(SINGLE_LEADER, founder=True)) == [ProposeGenesis()]
    assert decide(view, SINGLE_LEADER) == []


def test_only_the_leader_issues_requested_certificates() -> None:
    log = join_started()
    assert decide(log.view, SINGLE_LEADER) == [RequestCertificate(2)], "no key yet"
    waiting = replace(SINGLE_LEADER, requests={2: b"csr-n1"}, on_disk={1, 2})
    assert decide(log.view, waiting) == [RequestCertificate(2)], (
        "crashed after the key was made: the request is proposed"
    )
    log.apply("csr", 2, "n1", b"lost")
    assert decide(log.view, waiting) == [RequestCertificate(2), Mint(2, {"n1": b"lost", "n2": b"csr-n2"})], (
        "replaced until minted"
    )
    log.apply("csr", 2, "n1", b"csr-n1")
    assert decide(log.view, waiting) == [Mint(2, {"n1": b"csr-n1", "n2": b"csr-n2"})]
    assert decide(log.view, replace(waiting, leader=False)) == [], "only the leader mints"


def test_leader_waits_briefly_for_other_invited_hosts_before_issuing_certificates() -> None:
    log = requests_collected()
    ready = replace(SINGLE_LEADER, requests={2: b"csr-n1"}, on_disk={1, 2})
    mint = [Mint(2, {"n1": b"csr-n1", "n2": b"csr-n2"})]
    log.apply("invite", "other", bytes(32), "n3.example.org", 3_600, [])
    assert decide(log.view, ready) == [], "the other one may come, too"
    assert decide(replace(log.view, time=log.view.time + GATHER_TIMEOUT_MS), ready) == mint, "but not for long"
    log.apply("revoke", "other")
    assert decide(log.view, ready) == mint
    log.apply("invite", "third", bytes(32), "n4.example.org", 1, [])
    assert ClusterView.read(log.rows, log.view.time + 1_000).invited == 0, "nor with a token that has expired"


def test_node_does_not_reconnect_to_members_excluded_from_certificate_rotation() -> None:
    """An excluded member may hang: its link stays up for a while, and cannot be replaced."""
    log = three_voters()
    before = log.view.active.number  # type: ignore[union-attr]
    log.apply("rotate", "x", ["n3"], False)
    number = before + 1
    for node in ("n1", "n2"):
        log.apply("csr", number, node, f"csr-{node}".encode())
    log.mint()
    for node in ("n1", "n2"):
        log.trust(node)
    both = {before, number}
    local = NodeState(
        "n2", False, 0, {}, both, both, number, (before, number), {"n1": before, "n3": before}, rooted=both
    )
    assert decide(log.view, local) == [Relink(("n1",))]
    local = replace(local, links={"n1": number, "n3": before})
    assert decide(log.view, local) == [Propose(["switched", number, "n2"])]


def test_certificate_rotation_steps_run_in_order() -> None:
    log = minted()
    local = replace(SINGLE_LEADER, requests={2: b"csr-n1"}, on_disk={1, 2})
    assert decide(log.view, local) == [StoreGeneration(2, b"root-2", b"cert-2-n1")]
    local = replace(local, requests={}, stored={1, 2}, rooted={1, 2})
    assert decide(log.view, local) == [UseGenerations(1, (1, 2))], "trust before it is said"
    local = replace(local, trusted=(1, 2))
    assert decide(log.view, local) == [TrustGeneration(2)]
    log.trust("n1")
    assert decide(log.view, local) == [UseGenerations(2, (1, 2))]
    local = replace(local, presented=2, links={"n2": 1})
    assert decide(log.view, local) == [Relink(("n2",))], "a link still shows the old certificate"
    local = replace(local, links={"n2": 2})
    assert decide(log.view, local) == [Propose(["switched", 2, "n1"])]
    view = view_after(log, ["switched", 2, "n1"])
    assert decide(view, local) == [Propose(["retire", 2])]
    view = view_after(log, ["retire", 2])
    assert decide(view, replace(local, leader=False)) == [UseGenerations(2, (2,))], "only then is the old root dropped"
    local = replace(local, trusted=(2,))
    assert decide(view, local) == [DeleteGenerations((1,))]
    local = replace(local, stored={2}, on_disk={2}, rooted={2})
    assert decide(view, local) == []
    assert decide(view, replace(local, caught_up={"n2"})) == [AddVoter("n2")]
    assert decide(view, replace(local, caught_up={"n2"}, leader=False)) == []
    local = replace(local, voters={"n1", "n2"})
    assert decide(view, local) == [Propose(["promoted", "n2"])], "crashed after the engine had changed"
    view = view_after(log, ["promoted", "n2"])
    assert decide(view, local) == [ProposeAmendment()], "the chain names n1 alone"
    assert decide(view, replace(local, leader=False)) == []
    log.apply("amend", "x", "")
    assert decide(log.view, local) == [EndorseAmendment(3)]
    assert decide(log.view, replace(local, node_id="n2", leader=False)) == [], "it is no voter of the chain yet"
    log.amend()
    assert decide(log.view, local) == []


def test_leader_updates_the_signed_voter_list_before_adding_a_third_voter() -> None:
    log = three_voters()
    log.apply("removed", "n3")
    number = log.apply("rotate", "x", [], False)
    for node in ("n1", "n2"):
        log.apply("csr", number, node, node.encode())
    log.mint()
    log.trust("n1", "n2")
    log.switch("n1", "n2")
    log.apply("retire", number)
    join(log, "n4")
    number += 1
    for node in ("n1", "n2"):
        log.apply("csr", number, node, node.encode())
    log.mint()
    log.trust("n1", "n2")
    log.switch("n1", "n2")
    log.apply("retire", number)
    leader = NodeState(
        "n1",
        True,
        0,
        {},
        {number},
        {number},
        number,
        (number,),
        {},
        voters={"n1", "n2"},
        caught_up={"n4"},
        rooted={number},
    )
    assert decide(log.view, leader) == [ProposeAmendment("n4")]
    log.amend("n4")
    assert decide(log.view, leader) == [AddVoter("n4")]


def test_leader_waits_for_followers_before_switching_certificates() -> None:
    log = three_voters()
    log.apply("rotate", "x", [], True)
    number = log.pending().number
    for node in ("n1", "n2", "n3"):
        log.apply("csr", number, node, node.encode())
    log.mint()
    log.trust("n1", "n2", "n3")
    both = {number - 1, number}
    links = {"n2": number - 1, "n3": number - 1}
    voters = {"n1", "n2", "n3"}
    local = NodeState("n1", True, 0, {}, both, both, number - 1, tuple(both), links, voters=voters, rooted=both)
    follower = replace(local, node_id="n2", leader=False, links={"n1": number - 1})
    assert decide(log.view, local) == []
    assert decide(log.view, follower) == [UseGenerations(number, (number - 1, number))]
    elected = replace(follower, leader=True, presented=number, links={})
    assert decide(log.view, elected) == [Propose(["switched", number, "n2"])], "no way back"
    log.switch("n2")
    assert decide(log.view, local) == [], "n3 has not"
    log.time += SWITCH_TIMEOUT_MS
    assert decide(log.view, local) == [UseGenerations(number, (number - 1, number))]
    log.switch("n1")
    done = replace(local, presented=number, links={"n2": number})
    assert decide(log.view, done) == []
    log.time += RETIRE_TIMEOUT_MS
    assert decide(log.view, done) == [Propose(["retire", number])]


def test_leader_stops_waiting_for_an_unresponsive_member_during_rotation() -> None:
    log = three_voters()
    log.apply("rotate", "x", [], True)
    number = log.pending().number
    before = number - 1
    for node in ("n1", "n2"):
        log.apply("csr", number, node, node.encode())
    local = NodeState(
        "n1", True, 0, {number: b"n1"}, {before}, {before, number}, before, (before,), {},
        voters={"n1", "n2", "n3"}, rooted={before},
    )  # fmt: skip
    assert decide(log.view, local) == []
    log.time += COLLECT_TIMEOUT_MS
    assert decide(log.view, local) == [Propose(["overdue", number])]
    log.apply("csr", number, "n3", b"n3")
    log.mint()
    both = {before, number}
    local = replace(local, requests={}, stored=both, rooted=both, on_disk=both, trusted=(before, number))
    log.trust("n1")
    assert decide(log.view, local) == []
    log.time += TRUST_TIMEOUT_MS
    (alarm,) = decide(log.view, local)
    assert isinstance(alarm, Alarm)
    assert alarm.code == "endorsements"
    assert "mx2, mx3" in alarm.text
    log.trust("n2")
    assert decide(log.view, local) == [Propose(["switch", number])], "a majority, without n3"


def test_leader_transfers_leadership_when_it_is_being_removed() -> None:
    log = three_voters()
    log.apply("removed", "n3")
    number = log.apply("rotate", "x", [], False)
    for node in ("n1", "n2"):
        log.apply("csr", number, node, node.encode())
    log.mint()
    log.trust("n1", "n2")
    log.switch("n1", "n2")
    log.apply("retire", number)
    assert log.apply("removed", "n1") == number + 1
    local = NodeState(
        "n1", True, 0, {}, {number}, {number}, number, (number,), {}, voters={"n1", "n2"}, rooted={number}
    )
    assert decide(log.view, local) == [TransferLeadership()]
    log.apply("csr", number + 1, "n2", b"n2")
    log.mint()
    follower = replace(local, leader=False)
    assert decide(log.view, follower) == [StoreGeneration(number + 1, f"root-{number + 1}".encode(), None)]
    both = (number, number + 1)
    follower = replace(follower, rooted=set(both), on_disk=set(both))
    assert decide(log.view, follower) == [UseGenerations(number, both)]
    assert decide(log.view, replace(follower, trusted=both)) == [TrustGeneration(number + 1)]
    log.trust("n1", "n2")
    leader = replace(
        local, node_id="n2", stored=set(both), rooted=set(both), on_disk=set(both), trusted=both, links={"n1": number}
    )
    assert decide(log.view, leader) == [Propose(["switch", number + 1])]


def test_an_isolated_node_requests_readmission() -> None:
    view = minted().view
    lonely = replace(SINGLE_LEADER, leader=False, isolated_s=READMISSION_DELAY)
    assert decide(view, replace(lonely, revision=view.revision + 1)) == [RequestReadmission()], (
        "also before it has any newer table"
    )
    assert RequestReadmission() in decide(view, lonely)
    assert RequestReadmission() not in decide(view, replace(lonely, isolated_s=0.1))
    log = three_voters()
    number = log.apply("rotate", "x", ["n3"], True)
    for node in ("n1", "n2"):
        log.apply("csr", number, node, node.encode())
    log.mint()
    log.trust("n1", "n2")
    log.switch("n1", "n2")
    log.apply("retire", number)
    before = number - 1
    excluded = NodeState("n3", False, 0, {}, {before}, {before}, before, (before,), {"n1": before}, rooted={before})
    assert decide(log.view, excluded) == [RequestReadmission()], "it sees in the record that it was left out"
    late = replace(excluded, node_id="n2", stored={before, number}, rooted={before, number}, on_disk={before, number})
    assert decide(log.view, late) == [UseGenerations(number, (number,))], "it has its certificate: no need to ask"


def test_expired_certificate_raises_an_alarm_that_suggests_a_fix() -> None:
    view = minted().view
    found = decide(view, replace(SINGLE_LEADER, leader=False, revision=view.revision + 1, expired=True))
    assert [type(each) for each in found] == [Alarm]
    assert "start them" in str(found)


def test_leader_whose_clock_is_ahead_issues_no_certificates() -> None:
    view = minted().view
    assert view.pending is not None
    view = replace(view, pending=replace(view.pending, phase="collect", root=b""))
    for ahead in (False, True):
        assert (
            any(isinstance(each, Mint) for each in decide(view, replace(SINGLE_LEADER, clock_ahead=ahead))) is not ahead
        )


def test_joining_node_does_not_switch_certificates() -> None:
    view = minted().view
    joiner = NodeState("n2", False, view.revision, {}, {2}, {1, 2}, 2, (1, 2), {"n1": 2}, rooted={1, 2})
    assert decide(view, joiner) == []
    assert decide(view, replace(joiner, revision=view.revision + 1)) == [], "a view from before its bundle is ignored"
    log = minted()
    log.trust("n1")
    view = view_after(log, ["switched", 2, "n1"], ["retire", 2])
    assert decide(view, joiner) == [UseGenerations(2, (2,))]
    assert decide(view, replace(joiner, trusted=(2,))) == [DeleteGenerations((1,))], (
        "the old root that its bundle carried"
    )


def test_missing_private_key_raises_an_alarm() -> None:
    view = minted().view
    found = decide(view, replace(SINGLE_LEADER, leader=False))
    assert [type(each) for each in found] == [Alarm]
    assert "generation 2" in str(found)


def test_removing_a_member_triggers_certificate_rotation() -> None:
    log = three_voters()
    number = log.view.active.number  # type: ignore[union-attr]
    view = view_after(log, ["removed", "n3"])
    leader = NodeState(
        "n1", True, 0, {}, {number}, {number}, number, (number,), {}, voters={"n1", "n2", "n3"}, rooted={number}
    )
    assert decide(view, leader) == [Renew(), RemoveVoter("n3")]
    assert decide(view, replace(leader, node_id="n3", leader=False)) == [StopRemoved()]
    assert list(peers(view, "n1")) == ["n2"]


def test_leaving_member_loses_its_vote_before_it_is_removed() -> None:
    log = three_voters()
    number = log.view.active.number  # type: ignore[union-attr]
    view = view_after(log, ["leaving", "n3"])
    leader = NodeState(
        "n1", True, 0, {}, {number}, {number}, number, (number,), {}, voters={"n1", "n2", "n3"}, rooted={number}
    )
    assert decide(view, leader) == [RemoveVoter("n3")]
    without = replace(leader, voters={"n1", "n2"})
    assert decide(view, without) == [Propose(["removed", "n3"])]
    assert decide(view, replace(leader, leader=False)) == []
    assert decide(view, replace(leader, node_id="n3", leader=False)) == [], "it stays until it is shut out"
    assert decide(view_after(log, ["removed", "n3"]), without) == [Renew()]


def test_a_learner_being_removed_is_not_promoted() -> None:
    """Promotion and removal in one pass would leave a voter that is no member."""
    log = three_voters()
    join(log, "n4")
    number = log.pending().number
    for each in log.pending().members:
        log.apply("csr", number, each, each.encode())
    log.mint()
    members = list(log.pending().members)
    log.trust(*members)
    log.switch(*members)
    view = view_after(log, ["retire", number])
    leader = NodeState(
        "n1", True, 0, {}, {number}, {number}, number, (number,), {}, voters={"n1", "n2", "n3"}, rooted={number},
        caught_up={"n4"},
    )  # fmt: skip
    assert decide(view, leader) == [AddVoter("n4")]
    assert decide(view_after(log, ["leaving", "n4"]), leader) == [Propose(["removed", "n4"])]


def test_removal_waits_until_the_voter_change_is_committed() -> None:
    """The entry that removes the vote may be lost with the leader, while the one that removes the member is not."""
    log = three_voters()
    number = log.view.active.number  # type: ignore[union-attr]
    view = view_after(log, ["leaving", "n3"])
    leader = NodeState(
        "n1",
        True,
        0,
        {},
        {number},
        {number},
        number,
        (number,),
        {},
        voters={"n1", "n2"},
        rooted={number},
        changing=True,
    )
    assert decide(view, leader) == []
    assert decide(view, replace(leader, changing=False)) == [Propose(["removed", "n3"])]


def test_member_excluded_from_certificate_rotation_loses_its_vote() -> None:
    log = three_voters()
    number = log.apply("rotate", "x", ["n3"], True)
    for node in ("n1", "n2"):
        log.apply("csr", number, node, node.encode())
    log.mint()
    both = {number - 1, number}
    leader = NodeState(
        "n1", True, 0, {}, both, both, number - 1, tuple(sorted(both)), {}, voters={"n1", "n2", "n3"}, rooted=both
    )
    assert RemoveVoter("n3") in decide(log.view, leader)
    assert Propose(["promoted", "n3"]) not in decide(log.view, leader)
    assert RemoveVoter("n3") not in decide(log.view, replace(leader, voters={"n1", "n2"}))


def test_leader_renews_certificates_at_two_thirds_of_their_lifetime() -> None:
    log = Log()
    log.apply(*GENESIS)
    log.time += RENEWAL_INTERVAL_MS - 1
    assert decide(log.view, SINGLE_LEADER) == []
    log.time += 1
    assert decide(log.view, SINGLE_LEADER) == [Renew()]
    assert decide(log.view, replace(SINGLE_LEADER, leader=False)) == []
    number = log.apply("rotate", "x", [], True)
    log.apply("abort", number, "asked for")
    assert decide(log.view, SINGLE_LEADER) == [], "not at once again"
    log.time += RENEWAL_PAUSE_MS
    assert decide(log.view, SINGLE_LEADER) == [Renew()]


def test_rotation_is_aborted_if_too_few_signers_are_reachable() -> None:
    """n3 was down and is excluded. It is back now, so the cluster has a quorum although n2 has gone."""
    log = three_voters()
    log.apply("rotate", "x", ["n3"], False)
    number = log.pending().number
    before = number - 1
    for node in ("n1", "n2"):
        log.apply("csr", number, node, node.encode())
    local = NodeState(
        "n1", True, 0, {number: b"n1"}, {before}, {before, number}, before, (before,), {"n2": before},
        voters={"n1", "n2", "n3"}, rooted={before},
    )  # fmt: skip
    assert decide(log.view, local) == [Mint(number, {"n1": b"n1", "n2": b"n2"})]

    (action,) = decide(log.view, replace(local, links={"n3": before}))
    view = view_after(log, action.command, ["leaving", "n2"], ["removed", "n2"])
    assert view.pending is None
    assert {each.node_id: each.role for each in view.live().values()} == {"n1": "voter", "n3": "voter"}
