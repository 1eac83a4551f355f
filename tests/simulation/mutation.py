"""Mutation tests of the guards: with any one disabled, a simulation seed or a scripted schedule must fail.

    python -m tests.simulation --mutation

`killed_by` runs the test of a guard and describes the failure. If nothing fails, the guard is either untested or
unnecessary.
"""

from collections import deque
from collections.abc import Callable
from typing import Final

from raftcluster.consensus.cluster_time import ClusterTime, Known
from raftcluster.consensus.voter_set import VoterChange
from tests.simulation import test_hazards
from tests.simulation.scripted_cluster import GuardedCluster, Message
from tests.simulation.simulation import simulate

THREE: Final = ["n1", "n2", "n3"]
FOUR: Final = [*THREE, "n4"]
FIVE: Final = [*FOUR, "n5"]

PROFILES: Final = {
    "trim": "static",
    "only_voters": "membership",
    "self_clamp": "static",
    "ack_gate": "static",
    "vote_request_gate": "membership_snapshot",
    "vote_grant_gate": "power",
    "disk_latency": "slow_disks",
    "single": "single",
    "applied": "snapshot",
    "recover": "snapshot",
    "late_time": "adversarial",
    "stalled_write": "hung_disk",
    "stalled_apply": "hung_disk",
    "slow_leader": "half_broken",
    "bridge": "half_broken",
}
"""Maps a guard to a profile that fails without it within the first `SEEDS` seeds."""

OBSERVER_SEEDS: Final = {
    "unawaited": (0, "waits for observers"),
    "standing": (0, "the return of observers has needed a generation"),
    "uncounted": (4, "feels isolated without the observers"),
    "chain_first": (3, "can decide, and cannot endorse"),
    "unpromoted": (0, "are to vote"),
}
"""Maps each of `observers.MECHANISMS` to a seed of the profile `observers`, and the violation that shows without it."""

SEEDS: Final = 50

STOP_SEEDS: Final = {
    "hand_over": (4, "without a quorum"),
    "only_two": (0, "has given up one of three votes"),
    "confirmed": (16, "which has given up its vote"),
    "give_back": (4, "liveness"),
    "on_request": (31, "without a quorum"),
    "not_leaving": (20, "are shut out, and vote"),
    "await_return": (137, "without a quorum"),
    "deadline": (22, "hangs"),
}
"""Maps each of the `STOP_RULES` to a seed of the profile `stops`, and to the violation that shows without the rule."""

Schedule = Callable[[list[str]], bool]
"""Runs a scenario with the given guards disabled, and returns True if the fault occurred."""


def from_hazard_test(test: Callable[[str, Callable[..., GuardedCluster]], None]) -> Schedule:
    """Wrap a test of `test_hazards` as a `Schedule`."""

    def fails(disabled: list[str]) -> bool:
        def make(ids: list[str] = THREE, **options: object) -> GuardedCluster:
            for stock in ("snapshot_bytes", "compact_entries", "membership"):
                options.pop(stock, None)
            return GuardedCluster(ids, disabled=disabled, **options)  # type: ignore[arg-type]

        try:
            test("ours", make)
        except AssertionError as error:
            return "it shows on ours" in str(error)
        return False

    fails.__name__ = test.__name__
    return fails


def ack_from_an_old_term(disabled: list[str]) -> bool:
    """n2's acks of term 1 arrive when n1 leads again in term 3, with other entries at those indexes."""
    cluster = GuardedCluster(FIVE, disabled=disabled)
    cluster.elect("n1", ["n2", "n3"])
    cluster.run_rounds(FIVE)

    # In term 1, n1 replicates six commands to n2 alone. Hold back n2's acks.
    for _ in range(6):
        cluster.propose("n1")
        cluster.tick("n1")
    cluster.heartbeat("n1")
    cluster.deliver_queued("n1", "n2")
    stale = cluster.take_queued("n2", "n1")
    for node in ("n3", "n4", "n5"):
        cluster.drop_queued("n1", node)

    # n4 becomes leader and overwrites those entries on n1. n2 hears nothing of it.
    cluster.elect("n4", ["n3", "n5"])
    cluster.drop_queued("n4", "n2")
    for _ in range(4):
        for node in ("n1", "n3", "n5"):
            cluster.heartbeat("n4")
            cluster.deliver_queued("n4", node)
            cluster.deliver_queued(node, "n4")
            cluster.drop_queued("n4", "n2")

    # n1 is elected again, and appends new commands at the indexes that the old acks cover.
    cluster.queues.clear()
    cluster.elect("n1", ["n3", "n5"])
    for _ in range(8):
        cluster.propose("n1")
        cluster.tick("n1")
    for node in ("n2", "n4", "n5"):
        cluster.drop_queued("n1", node)
        cluster.drop_queued(node, "n1")

    # The old acks arrive, and n3 stores the new commands. None of them may commit.
    cluster.queues["n2", "n1"].extend(stale)
    cluster.deliver_queued("n2", "n1")
    cluster.deliver_queued("n1", "n3")
    cluster.deliver_queued("n3", "n1")
    cluster.tick("n1")
    cluster.tick("n1")
    return any(cluster.acknowledged.values())  # n1 and n3 hold them: two of five


def leader_heard_by_all_but_one(disabled: list[str]) -> bool:
    """n3 is disconnected from the leader, but n2 is connected to both. n3 must not depose the leader."""
    cluster = GuardedCluster(THREE, disabled=[*disabled, "bridge"])
    cluster.elect("n1", ["n2"])
    cluster.run_rounds(THREE)
    term = cluster.term("n1")

    # n3 times out again and again, and asks n2 for its vote.
    cluster.disconnect("n1", "n3")
    cluster.run_rounds(THREE, rounds=120, seconds=0.1)
    return cluster.term("n2") > term


def simultaneous_pre_votes(disabled: list[str]) -> bool:
    """The leader is gone, and the pre-votes of n2 and n3 cross: one of them must win the next term."""
    cluster = GuardedCluster(THREE, disabled=disabled)
    cluster.elect("n1", ["n2"])
    cluster.run_rounds(THREE)

    # The leader crashes, and both followers time out before either hears from the other.
    cluster.crash("n1")
    cluster.heartbeat("n2", "n3", seconds=20.0)

    # Deliver the messages, but leave no time for a second election.
    cluster.run_rounds(["n2", "n3"], rounds=3, seconds=0.001)
    return not (cluster.is_leader("n2") or cluster.is_leader("n3"))


def isolated_node_rejoins(disabled: list[str]) -> bool:
    """n3 is isolated for ten seconds and rejoins. The leader's term must not rise."""
    cluster = GuardedCluster(THREE, disabled=disabled)
    cluster.elect("n1", ["n2"])
    cluster.run_rounds(THREE)
    term = cluster.term("n1")

    # All messages to and from n3 are lost for ten seconds.
    for _ in range(100):
        cluster.heartbeat(*THREE, seconds=0.1)
        cluster.deliver_queued("n1", "n2")
        cluster.deliver_queued("n2", "n1")
        for other in ("n1", "n2"):
            cluster.drop_queued("n3", other)
            cluster.drop_queued(other, "n3")

    # n3 rejoins.
    cluster.run_rounds(THREE, rounds=20, seconds=0.1)
    return cluster.term("n1") > term


def removal_before_an_entry_of_the_term(disabled: list[str]) -> bool:
    """Membership changes of two terms must not create disjoint majorities (Ongaro, raft-dev, July 2015)."""
    cluster = GuardedCluster(FIVE, boot=FOUR, disabled=disabled)
    cluster.elect("n1", ["n2", "n3", "n4"])
    cluster.run_rounds(FIVE)

    # n1 and n5 are partitioned from the others, and n1 appends a change that adds n5.
    for node in ("n2", "n3", "n4"):
        cluster.disconnect("n1", node)
        cluster.disconnect("n5", node)
    cluster.add_voter("n1", "n5")
    cluster.run_rounds(["n1", "n5"])

    # n3 and n4 elect n2, which has not committed an entry of its term yet.
    cluster.clock.now += 1.5
    cluster.nodes["n2"].engine.campaign()
    cluster.tick("n2")
    for voter in ("n3", "n4"):
        cluster.deliver_queued("n2", voter)
        cluster.deliver_queued(voter, "n2")
    assert cluster.is_leader("n2")

    # n2 tries to remove n1 at once. In that configuration, n2 and n3 would be a majority.
    cluster.nodes["n2"].change_voters(VoterChange("rem", "n1"), lambda done: None)
    cluster.drop_queued("n2", "n4")
    cluster.disconnect("n2", "n4")
    for _ in range(3):
        cluster.heartbeat("n2")
        cluster.deliver_queued("n2", "n3")
        cluster.deliver_queued("n3", "n2")
    committed = cluster.log("n2")[: cluster.commit_index("n2")]

    # n2 crashes, and n1 wins with three of its five voters. It must have all that n2 committed.
    cluster.crash("n2")
    cluster.connect("n1", "n4")
    cluster.elect("n1", ["n4", "n5"])
    cluster.run_rounds(["n1", "n4", "n5"])
    return cluster.log("n1")[: len(committed)] != committed


def voter_that_is_far_behind(disabled: list[str]) -> bool:
    """A node with an empty log must not become a voter, since it would count toward the quorum at once."""
    cluster = GuardedCluster(FOUR, boot=THREE, disabled=disabled)

    # Commit five commands without n4.
    cluster.disconnect("n1", "n4")
    cluster.elect("n1", ["n2"])
    for _ in range(5):
        cluster.propose("n1")
        cluster.run_rounds(THREE, rounds=1)

    # n4 connects. The leader must refuse to promote it before it has caught up.
    cluster.connect("n1", "n4")
    return cluster.add_voter("n1", "n4")


def removal_stored_only_on_the_removed_node(disabled: list[str]) -> bool:
    """n1 removes n2 and loses power before the entry is on its disk: the two need each other to go on."""
    cluster = GuardedCluster(["n1", "n2"], disabled=disabled)
    cluster.elect("n1", ["n2"])
    cluster.run_rounds(["n1", "n2"])

    # n1 appends the removal of n2, and replicates before the entry is on its own disk.
    stall_log_writes(cluster, "n1")
    assert cluster.nodes["n1"].change_voters(VoterChange("rem", "n2"), lambda done: None)
    cluster.heartbeat("n1")
    cluster.deliver_queued("n1", "n2")

    # n1 restarts without the entry. If n2 has it, n2 neither campaigns nor votes for n1's shorter log.
    cluster.crash("n1")
    cluster.start("n1")
    cluster.run_rounds(["n1", "n2"], rounds=200)
    return not cluster.is_leader("n1") and not cluster.is_leader("n2")


def stall_log_writes(cluster: GuardedCluster, node: str) -> None:
    """From now on nothing reaches the node's disk before `cluster.logs[node].complete()`."""
    cluster.logs[node]._auto = False


def acks_before_the_leader_has_synced(disabled: list[str]) -> bool:
    """Acks that arrive before the leader's own write is durable must count without another round trip."""
    cluster = GuardedCluster(THREE, disabled=disabled)
    cluster.elect("n1", ["n2"])
    cluster.run_rounds(THREE)

    # Both followers acknowledge a command before it is on the leader's disk, and then disconnect.
    stall_log_writes(cluster, "n1")
    command = cluster.propose("n1")
    cluster.heartbeat("n1")
    for node in ("n2", "n3"):
        cluster.deliver_queued("n1", node)
        cluster.deliver_queued(node, "n1")
        cluster.disconnect("n1", node)

    # The leader's write completes. The earlier acks must now commit the command.
    cluster.logs["n1"].complete()
    cluster.run_callbacks("n1")
    cluster.tick("n1")
    return command not in cluster.acknowledged


def heartbeats_to_a_follower_with_a_slow_disk(disabled: list[str]) -> bool:
    """A follower with a slow disk must still answer heartbeats, or a healthy leader would step down."""
    cluster = GuardedCluster(THREE, disabled=disabled)
    cluster.elect("n1", ["n2"])
    cluster.run_rounds(THREE)

    # n2 receives an entry that it cannot sync. Discard its first reply.
    stall_log_writes(cluster, "n2")
    cluster.propose("n1")
    cluster.heartbeat("n1")
    cluster.deliver_queued("n1", "n2")
    cluster.take_queued("n2", "n1")

    # Count its replies to the next five heartbeats.
    answers = 0
    for _ in range(5):
        cluster.heartbeat("n1")
        cluster.deliver_queued("n1", "n2")
        answers += len(cluster.take_queued("n2", "n1"))
    return answers == 0


def cluster_time_from_an_older_term(disabled: list[str]) -> bool:
    """A restarted leader learns a cluster time that is older than its last entry. Its stamps must not go back."""
    boot = [1_000.0]
    clock = ClusterTime(lambda: boot[0], lambda: 9_000.0, disabled)
    clock.note_clocks("n2", 3, 9_000.0, Known(4_000.0, 1))
    stamp = clock.stamp(3, 5_000.0, THREE, "n1")
    assert stamp is not None
    return stamp < 5_000.0


def catch_up_over_a_slow_link(disabled: list[str]) -> tuple[int, int]:
    """Let n1, whose log ends in some divergent batches, catch up over a link on which a message takes five rounds.

    Return the number of rounds until its log equals the leader's (100 if it never does), and the number of entries that
    were sent meanwhile.
    """
    cluster = GuardedCluster(THREE, batch_bytes=100, disabled=disabled)
    cluster.elect("n1", ["n2"])
    cluster.run_rounds(THREE)

    # n1 appends ten commands that no follower gets.
    for _ in range(10):
        cluster.propose("n1")
        cluster.tick("n1")
    cluster.queues.clear()

    # n2 becomes leader, and commits ten other commands without n1.
    cluster.elect("n2", ["n3"])
    for _ in range(10):
        cluster.propose("n2")
        cluster.run_rounds(["n2", "n3"], rounds=1)
    cluster.drop_queued("n2", "n1")

    # Let n1 catch up, with a delay of five rounds in each direction.
    outbound: deque[list[Message]] = deque([[] for _ in range(5)])
    inbound: deque[list[Message]] = deque([[] for _ in range(5)])
    sent = 0
    for rounds in range(100):
        cluster.heartbeat(*THREE, seconds=0.05)
        outbound.append(cluster.take_queued("n2", "n1"))
        inbound.append(cluster.take_queued("n1", "n2"))
        sent += sum(len(message.get("entries", ())) for message in outbound[-1])
        for message in outbound.popleft():
            cluster.deliver("n2", "n1", message)
        for message in inbound.popleft():
            cluster.deliver("n1", "n2", message)
        cluster.deliver_queued("n2", "n3")
        cluster.deliver_queued("n3", "n2")
        if cluster.log("n1") == cluster.log("n2"):
            return rounds, sent
    return 100, sent


def repeated_resends_after_rejections(disabled: list[str]) -> bool:
    """Every append in flight is rejected. The leader must not resend the log for each rejection."""
    return catch_up_over_a_slow_link(disabled)[1] > 60


def divergent_tail_is_found_one_by_one(disabled: list[str]) -> bool:
    """Finding the start of a divergent tail must not take one round trip for each entry."""
    return catch_up_over_a_slow_link(disabled)[0] > 60


SCHEDULES: Final[dict[str, Schedule]] = {
    "ack_term": ack_from_an_old_term,
    "barrier": repeated_resends_after_rejections,
    "reset_hint": divergent_tail_is_found_one_by_one,
    "snapshot_clamp": from_hazard_test(test_hazards.test_incomplete_snapshot_is_not_acknowledged),
    "vote_check": from_hazard_test(test_hazards.test_duplicate_and_non_voter_votes_are_ignored),
    "tell_term": from_hazard_test(test_hazards.test_old_leader_steps_down_when_it_sees_a_newer_term),
    "pre_vote": isolated_node_rejoins,
    "sticky": leader_heard_by_all_but_one,
    "tie_break": simultaneous_pre_votes,
    "one_change": from_hazard_test(test_hazards.test_concurrent_membership_changes_cannot_create_two_majorities),
    "no_op_first": removal_before_an_entry_of_the_term,
    "caught_up": voter_that_is_far_behind,
    "withhold": removal_stored_only_on_the_removed_node,
    "late_ack": acks_before_the_leader_has_synced,
    "time_floor": cluster_time_from_an_older_term,
    "ack_copy": heartbeats_to_a_follower_with_a_slow_disk,
}
"""Maps a guard to a schedule that fails without it."""


def killed_by(guard: str) -> str | None:
    """Describe the seed or the schedule that fails without this guard. Return None if nothing fails."""
    schedule = SCHEDULES.get(guard)
    if schedule is not None:
        return f"schedule {schedule.__name__}" if schedule([guard]) and not schedule([]) else None
    if guard in OBSERVER_SEEDS:
        first, expected = OBSERVER_SEEDS[guard]
        for seed in range(first, first + SEEDS):  # A change of the engine's timing may move it to a later seed.
            if found := [each for each in simulate("observers", seed, [guard]).violations if expected in each]:
                return f"--profile observers --seed {seed} --without {guard}: {found[0]}"
    for seed in range(SEEDS if guard in PROFILES else 0):
        violations = simulate(PROFILES[guard], seed, [guard]).violations
        if violations:
            return f"--profile {PROFILES[guard]} --seed {seed} --without {guard}: {violations[0]}"
    return None
