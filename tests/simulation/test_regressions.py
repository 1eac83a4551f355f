"""Regression tests for defects that the simulation found, each as a scripted schedule."""

from dataclasses import replace

import pytest

from raftcluster.consensus.operations import Operation, Result, encode_operation
from raftcluster.errors import RaftclusterError
from raftcluster.internal import limits
from tests.simulation.scripted_cluster import GuardedCluster
from tests.support.builders import make_observer

THREE = ["n1", "n2", "n3"]
FOUR = [*THREE, "n4"]


class Caller:
    """A callback that collects results, and fails on an error."""

    def __init__(self) -> None:
        self.results: list[Result] = []

    def __call__(self, results: list[Result] | None, error: RaftclusterError | None) -> None:
        assert error is None
        assert results is not None
        self.results += results


def operation(number: int) -> Operation:
    return Operation("history", number.to_bytes(16, "big"), 1, [[number, ""]])


def test_leader_retries_its_own_proposals_when_its_queue_is_full() -> None:
    """The leader used to mark operations as sent although its queue was full, and never retried them."""
    cluster = GuardedCluster(["n1"])
    replica = cluster.nodes["n1"]
    replica.bounds = replace(replica.bounds, queue=2, in_flight=1)
    cluster.elect("n1", [])

    # Submit more operations than the queue holds. All must be applied, in order.
    callers = [Caller() for _ in range(10)]
    for number, caller in enumerate(callers):
        replica.submit(operation(number), caller)
    cluster.run_rounds(["n1"], rounds=20)
    assert [caller.results for caller in callers] == [[[0, number]] for number in range(10)]


def test_follower_retries_forwarding_after_a_failed_send() -> None:
    """The operations of a frame that the link refused used to be neither sent nor queued for a retry."""
    cluster = GuardedCluster(THREE)
    cluster.elect("n1", ["n2"])
    cluster.run_rounds(THREE)
    follower, caller = cluster.nodes["n2"], Caller()
    refused: list[dict[str, object]] = []
    send = follower.ports.send

    def full_once(peer: str, message: dict[str, object]) -> bool:
        if message["type"] == "forward" and not refused:
            refused.append(message)
            return False
        return send(peer, message)

    # The link refuses the first forwarded message. The operation must be applied anyway.
    follower.ports = replace(follower.ports, send=full_once)
    follower.submit(operation(1), caller)
    cluster.run_rounds(THREE, rounds=8)
    assert len(refused) == 1
    assert caller.results == [[0, 1]]


def test_operation_stays_pending_when_one_of_two_callers_gives_up() -> None:
    """The first caller used to be told 'not applied', although the operation was then applied for the second."""
    cluster = GuardedCluster(["n1"])
    replica, first, second = cluster.nodes["n1"], Caller(), Caller()

    # Two callers wait for one operation while there is no leader, and the first gives up.
    replica.submit(operation(1), first)
    replica.submit(operation(1), second)
    assert replica.outbox.give_up(operation(1).id, first) is False

    # Once there is a leader, only the second caller gets the result.
    cluster.elect("n1", [])
    cluster.run_rounds(["n1"])
    assert (first.results, second.results) == ([], [[0, 1]])


def test_unsent_operation_is_canceled_when_its_only_caller_gives_up() -> None:
    cluster = GuardedCluster(["n1"])
    replica, caller = cluster.nodes["n1"], Caller()

    # The only caller gives up while there is no leader.
    replica.submit(operation(1), caller)
    assert replica.outbox.give_up(operation(1).id, caller) is True

    # The operation must not be applied after the election.
    cluster.elect("n1", [])
    cluster.run_rounds(["n1"])
    assert caller.results == []
    assert cluster.executed == {}


def test_read_index_reply_from_before_a_restart_is_ignored() -> None:
    """Read requests used to be numbered from 1 at each start, so an old reply could complete a new read."""
    cluster = GuardedCluster(THREE)
    cluster.elect("n1", ["n2"])
    cluster.run_rounds(THREE)

    def ask() -> tuple[int, list[str]]:
        outcomes: list[str] = []
        cluster.nodes["n2"].queries.ask(
            lambda: outcomes.append("read"), lambda error: outcomes.append("failed"), within=None
        )
        (number,) = [m["number"] for m in cluster.take_queued("n2", "n1") if m["type"] == "read_index"]
        return number, outcomes

    # n2 requests a read index, restarts, and requests another.
    first, _ = ask()
    cluster.crash("n2")
    cluster.start("n2")
    cluster.heartbeat("n1")
    cluster.deliver_queued("n1", "n2")  # now n2 knows the leader
    cluster.take_queued("n2", "n1")
    second, outcomes = ask()

    # A command commits without n2, whose state is now stale.
    command = cluster.propose("n1")
    cluster.run_rounds(["n1", "n3"], seconds=0.05)  # In all, less than n2's election time-out.
    assert cluster.acknowledged[command]

    # Only the reply with the second request's number may complete the read.
    for number, expected in ((first, []), (second, ["read"])):
        cluster.nodes["n2"].deliver("n1", {"type": "read_at", "number": number, "index": 1})
        cluster.tick("n2")
        assert outcomes == expected


def test_isolated_learner_reports_no_leader() -> None:
    """A learner never campaigns, so it used to remember its last leader for ever.

    It then never looked for the tombstone of its cluster.
    """
    cluster = GuardedCluster(FOUR, boot=THREE)
    cluster.elect("n1", ["n2"])
    cluster.run_rounds(FOUR)
    learner = cluster.nodes["n4"]
    assert (learner.engine.leader, learner.has_leader) == ("n1", True)
    assert "n4" not in learner.journal.voters()

    # Isolate the learner for longer than an election timeout.
    for peer in THREE:
        cluster.disconnect("n4", peer)
    cluster.run_rounds(["n4"], rounds=30)
    assert (learner.has_leader, cluster.nodes["n1"].has_leader) == (False, True)


def test_apply_callback_receives_the_index_of_an_installed_snapshot() -> None:
    """The hook used to get the log's last entry, which may not even be committed."""
    cluster = GuardedCluster(THREE, keep_entries=0)
    cluster.elect("n1", ["n2"])
    cluster.run_rounds(THREE)

    # n3 misses five commands, and the leader compacts them away.
    cluster.disconnect("n1", "n3")
    cluster.disconnect("n2", "n3")
    for _ in range(5):
        cluster.propose("n1")
        cluster.run_rounds(["n1", "n2"], rounds=2)
    cluster.compact("n1")

    # Record the calls of n3's hook while it installs the snapshot.
    outcomes: list[tuple[int, int]] = []
    n3 = cluster.nodes["n3"]
    n3.observer = make_observer(on_applied=lambda entry, machines: outcomes.append((entry[1], n3.engine.applied)))
    cluster.connect("n1", "n3")
    while not cluster.fetches:
        cluster.run_rounds(["n1", "n3"], rounds=1)
    cluster.complete_snapshot_fetches()
    index = cluster.disks["n1"].index
    assert outcomes == [(index, index)]


def test_partitioned_leader_refuses_a_bounded_staleness_read() -> None:
    """The old leader used to report no staleness until it stepped down, while its successor acknowledged writes."""
    cluster = GuardedCluster(THREE)
    cluster.elect("n1", ["n2"])
    cluster.run_rounds(THREE)
    assert cluster.nodes["n1"].queries.staleness() < 1.0
    assert cluster.nodes["n2"].queries.staleness() < 1.0

    # Partition n1. The majority elects n2 and commits a command.
    cluster.disconnect("n1", "n2")
    cluster.disconnect("n1", "n3")
    cluster.elect("n2", ["n3"])
    command = cluster.propose("n2")
    cluster.run_rounds(["n2", "n3"])
    assert cluster.acknowledged[command]

    # n1 still considers itself the leader, but must refuse a read that may be at most a second stale.
    assert cluster.is_leader("n1")
    answers: list[str] = []
    cluster.nodes["n1"].queries.ask(lambda: answers.append("read"), lambda error: answers.append("refused"), within=1.0)
    assert answers == ["refused"]


def test_follower_of_a_partitioned_leader_reports_stale_state() -> None:
    """A follower's state is only as fresh as its leader's last contact with a majority."""
    five = ["n1", "n2", "n3", "n4", "n5"]
    cluster = GuardedCluster(five)
    cluster.elect("n1", five[1:])
    cluster.run_rounds(five)

    # Partition the leader and n2 from the majority.
    for node in ("n1", "n2"):
        for other in ("n3", "n4", "n5"):
            cluster.disconnect(node, other)

    # n2 keeps getting heartbeats, but they must not make its state count as fresh.
    cluster.run_rounds(["n1", "n2"], rounds=20)
    assert cluster.is_leader("n1")
    assert cluster.nodes["n2"].queries.staleness() > 2.0


@pytest.mark.parametrize("step_ms", [-60_000.0, -2_000.0, 0.0])
def test_follower_state_keeps_aging_if_a_new_leader_sets_cluster_time_back(step_ms: float) -> None:
    """A leader that only restarted nodes have elected takes the time from their wall clocks, which may be behind."""
    cluster = GuardedCluster(["n1", "n2", "n3"])
    cluster.elect("n1", ["n2", "n3"])
    cluster.run_rounds(["n1", "n2", "n3"])
    follower = cluster.nodes["n2"]
    age = follower.queries.staleness()

    def hear_from_new_leader(time: float, commit_index: int) -> None:
        _, index, term = follower.journal.last
        heartbeat = {"type": "append_entries", "entries": [], "prevLogIdx": index, "prevLogTerm": term, "seq": 1}
        follower.deliver("n3", heartbeat | {"term": 9, "commit_index": commit_index, "time": time, "fresh": time})
        follower.step()

    # The new leader has committed entries that n2 lacks, so n2's state gets no fresher.
    hear_from_new_leader(follower.clock.now() + step_ms, follower.engine.applied + 5)
    cluster.clock.now += 0.25
    assert follower.queries.staleness() == pytest.approx(age + 0.25, abs=0.001)

    # A state that is up to date counts as fresh at once, by the new time.
    hear_from_new_leader(follower.clock.now(), follower.engine.applied)
    assert follower.queries.staleness() == pytest.approx(0.0, abs=0.001)


def is_read_within(cluster: GuardedCluster, name: str, seconds: float) -> bool:
    answers: list[bool] = []
    cluster.nodes[name].queries.ask(lambda: answers.append(True), lambda _: answers.append(False), within=seconds)
    return answers == [True]


def test_resumed_leader_does_not_take_buffered_appends_for_recent() -> None:
    cluster = GuardedCluster(THREE)
    cluster.elect("n1", ["n2"])
    cluster.run_rounds(THREE)

    # n1 is paused. The first appends of its successor wait in its socket buffer.
    cluster.elect("n2", ["n3"])
    cluster.run_rounds(["n2", "n3"])
    buffered = cluster.take_queued("n2", "n1")
    cluster.run_rounds(["n2", "n3"], rounds=100)
    cluster.take_queued("n2", "n1")

    resumed = cluster.nodes["n1"]
    for message in buffered:
        resumed.deliver("n2", message)
    resumed.step()
    assert resumed.queries.staleness() < 2.0  # By the appends alone, it seems up to date.
    assert not is_read_within(cluster, "n1", 2.0)

    # After a round trip to the new leader, it answers such reads by itself.
    cluster.run_rounds(THREE, rounds=30)
    assert is_read_within(cluster, "n1", 2.0)


def test_follower_vouches_for_its_age_for_as_long_as_it_hears_the_leader() -> None:
    cluster = GuardedCluster(THREE)
    cluster.elect("n1", ["n2"])
    cluster.run_rounds(THREE, rounds=5)
    for _ in range(40):
        cluster.run_rounds(THREE, rounds=10)
        assert is_read_within(cluster, "n2", 1.5)


def test_answered_read_index_vouches_for_the_follower_without_another_append() -> None:
    cluster = GuardedCluster(THREE)
    cluster.elect("n1", ["n2"])
    cluster.run_rounds(["n1", "n2"], rounds=100)
    cluster.take_queued("n1", "n3")
    cluster.run_rounds(THREE, rounds=5)
    cluster.run_rounds(["n1", "n2"], rounds=100)
    cluster.take_queued("n1", "n3")
    assert not is_read_within(cluster, "n3", 2.0)

    answers: list[bool] = []
    cluster.nodes["n3"].queries.ask(lambda: answers.append(True), lambda _: answers.append(False), within=None)
    cluster.deliver_queued("n3", "n1")
    cluster.run_rounds(["n1", "n2"], rounds=2)
    for message in cluster.take_queued("n1", "n3"):
        if message["type"] == "read_at":  # The leader is lost before its next append.
            cluster.nodes["n3"].deliver("n1", message)
    cluster.nodes["n3"].step()
    assert answers == [True]
    assert is_read_within(cluster, "n3", 2.0)

    cluster.clock.now += 2.0
    assert not is_read_within(cluster, "n3", 2.0)


def test_follower_that_has_just_started_needs_no_round_trip_to_vouch_for_its_age() -> None:
    cluster = GuardedCluster(THREE)
    started_at = cluster.clock.now
    cluster.elect("n1", ["n2"])
    while cluster.nodes["n3"].queries.staleness() == float("inf"):
        cluster.run_rounds(["n1", "n2"], rounds=1)
        cluster.deliver_queued("n3", "n1")
        cluster.deliver_queued("n1", "n3")
        cluster.tick("n3")

    # The leader is lost as soon as n3 has its data. The appends may have been delayed, but not from before its start.
    uptime = cluster.clock.now - started_at
    assert is_read_within(cluster, "n3", uptime + 1.0)
    assert not is_read_within(cluster, "n3", uptime - 0.01)


def test_leader_ages_while_its_host_is_suspended() -> None:
    cluster = GuardedCluster(THREE)
    cluster.elect("n1", ["n2"])
    cluster.run_rounds(THREE)
    assert is_read_within(cluster, "n1", 2.0)
    clock = cluster.nodes["n1"].clock
    resumed_at = clock.boot() + 60_000  # The monotonic clock has stood still.
    clock.boot = lambda: resumed_at
    assert not is_read_within(cluster, "n1", 2.0)


def test_leader_stops_appending_entries_while_its_write_buffer_is_full() -> None:
    """When a slow disk had filled the overlay, the leader used to keep appending, including every retry."""
    cluster = GuardedCluster(["n1"])
    replica = cluster.nodes["n1"]
    cluster.elect("n1", [])

    # Submit enough operations to fill the overlay, which stops the leader from applying.
    replica.bounds = replace(replica.bounds, overlay_keys=10, in_flight=2)
    for number in range(100):
        replica.submit(operation(number), Caller())
    cluster.run_rounds(["n1"], rounds=60)

    # Only the two entries that may be in flight are appended beyond that point.
    assert replica.applier.overlay.keys >= 10
    assert replica.journal.last[1] == replica.engine.applied + 2


def test_leader_delays_a_small_batch_while_a_larger_one_is_in_flight() -> None:
    """Sending a second entry of any size used to make three small entries of what two large ones carry.

    That cost a third of the rate.
    """
    cluster = GuardedCluster(THREE)
    leader = cluster.nodes["n1"]
    leader.bounds = replace(leader.bounds, in_flight=2, entry_operations=100)
    cluster.elect("n1", ["n2"])
    cluster.run_rounds(THREE)
    callers = [Caller() for _ in range(13)]
    before = leader.journal.last[1]
    assert before == leader.engine.applied

    # Submit groups of 4, 1, 4 and 4 operations while the followers do not answer.
    appended = []
    for numbers in (range(4), range(4, 5), range(5, 9), range(9, 13)):
        for number in numbers:
            leader.submit(operation(number), callers[number])
        cluster.run_rounds(["n1"], rounds=3)
        appended.append(leader.journal.last[1] - before)
    assert appended == [1, 1, 2, 2], "4 alone; 1 waits; 5 follow; the rest waits"

    # Once they answer, all operations are applied in order.
    cluster.run_rounds(THREE, rounds=20)
    assert [caller.results for caller in callers] == [[[0, number]] for number in range(13)]


def test_committed_entries_survive_compaction_of_an_oversized_log() -> None:
    """A log over its size limit used to be compacted right up to the checkpoint.

    Recovery looks for the entry before the checkpoint. Without it, it discarded the log with its committed entries.
    """
    cluster = GuardedCluster(["n1"])
    replica = cluster.nodes["n1"]
    replica.bounds = replace(replica.bounds, keep_entries=5, keep_bytes=10)
    cluster.elect("n1", [])
    assert replica.engine.applied == 2

    # Take a checkpoint while the log is over its size limit. Entry 1 must stay.
    cluster.compact("n1")
    assert (replica.journal.base_index, replica.journal.first_index) == (2, 1)

    # Commit three commands after the checkpoint.
    for _ in range(3):
        cluster.propose("n1")
        cluster.run_rounds(["n1"], rounds=2)
    history = cluster.history("n1")

    # They must survive a restart.
    cluster.crash("n1")
    cluster.start("n1")
    cluster.elect("n1", [])
    cluster.run_rounds(["n1"])
    assert cluster.history("n1") == history == [1, 2, 3]


def test_repeatedly_forwarded_operation_is_appended_only_once() -> None:
    """With a slow disk, the leader's queue used to grow without bound from its followers' retries."""
    cluster = GuardedCluster(THREE)
    cluster.elect("n1", ["n2"])
    cluster.run_rounds(THREE)

    # n2 forwards the same three operations five times before the leader's next tick.
    frame = {"type": "forward", "operations": [encode_operation(operation(n)) for n in range(3)]}
    for _ in range(5):
        cluster.nodes["n1"].deliver("n2", frame)

    # Each operation gets one entry.
    before = cluster.nodes["n1"].journal.last[1]
    cluster.run_rounds(THREE, rounds=8)
    assert cluster.nodes["n1"].journal.last[1] == before + 3
    assert cluster.history("n3") == [0, 1, 2]


def test_leader_appends_a_proposal_even_if_its_process_pauses() -> None:
    """The process pauses for longer than a heartbeat between two readings of the clock.

    The entry used to stay in the engine's own queue then. Once it was deposed, the engine forwarded the entry to the
    next leader by itself, which the replica forbids, and so the node stopped.
    """
    cluster = GuardedCluster(THREE)
    cluster.elect("n1", ["n2"])
    cluster.run_rounds(THREE)

    # n1 handles an operation during a tick in which each clock reading takes two heartbeats.
    before = cluster.nodes["n1"].journal.last[1]
    cluster.nodes["n1"].submit(operation(1), Caller())
    cluster.clock.reading_seconds = 0.2
    cluster.tick("n1")
    cluster.clock.reading_seconds = 1e-6
    written = cluster.nodes["n1"].journal.last[1] - before

    # n2 takes over. n1 must step down without an error, and the operation must be applied once.
    cluster.elect("n2", ["n3"])
    cluster.deliver_queued("n2", "n1")
    cluster.run_rounds(THREE, rounds=8)
    assert (written, cluster.errors) == (1, [])
    assert cluster.history("n1") == cluster.history("n2") == [1]


def test_forwarded_operation_is_resent_immediately_after_a_reconnect() -> None:
    """A new certificate replaces a link between two steps, so the follower sees it up both before and after.

    The lost messages used to be sent again only by the follower's timer, half a second to a second later.
    """
    cluster = GuardedCluster(THREE)
    cluster.elect("n1", ["n2"])
    cluster.run_rounds(THREE)

    # n2 forwards an operation, which is lost.
    caller = Caller()
    cluster.nodes["n2"].submit(operation(1), caller)
    cluster.tick("n2")
    assert [message["type"] for message in cluster.take_queued("n2", "n1")] == ["forward"], "it is lost with the link"

    # The link is replaced. n2 must resend in its next tick, without waiting for a timer.
    cluster.disconnect("n1", "n2")
    cluster.connect("n1", "n2")
    cluster.tick("n2")
    assert "forward" in [message["type"] for message in cluster.queues["n2", "n1"]]
    cluster.run_rounds(THREE)
    assert caller.results == [[0, 1]]


def test_reconnecting_to_the_leader_fails_pending_reads_immediately() -> None:
    """The follower used to miss that the link was replaced, so the read waited until its deadline."""
    cluster = GuardedCluster(THREE)
    cluster.elect("n1", ["n2"])
    cluster.run_rounds(THREE)

    # n2 asks the leader for a read index.
    outcomes: list[str] = []
    cluster.nodes["n2"].queries.ask(
        lambda: outcomes.append("read"), lambda error: outcomes.append("failed"), within=None
    )

    # The link is replaced. The read must fail at once, so that the caller can retry.
    cluster.disconnect("n1", "n2")
    cluster.connect("n1", "n2")
    assert outcomes == ["failed"]


def test_leader_resends_a_read_probe_after_a_reconnect() -> None:
    """Only the next read's probe used to confirm such a read, so a single read waited until its deadline."""
    cluster = GuardedCluster(THREE)
    cluster.elect("n1", ["n2"])
    cluster.run_rounds(THREE)
    outcomes: list[str] = []

    # The leader starts a read that only n2 can confirm.
    cluster.disconnect("n1", "n3")
    cluster.nodes["n1"].queries.ask(
        lambda: outcomes.append("read"), lambda error: outcomes.append("failed"), within=None
    )

    # The probe is lost with the link, and must be sent again over the new one.
    cluster.disconnect("n1", "n2")
    cluster.connect("n1", "n2")
    cluster.run_rounds(["n1", "n2"])
    assert outcomes == ["read"]


def test_single_node_does_not_busy_wait_on_a_slow_disk() -> None:
    """The node used to poll without a pause while a heartbeat was due that had to wait for the disk."""
    cluster = GuardedCluster(["n1"])
    cluster.elect("n1", [])
    cluster.run_rounds(["n1"])
    replica, caller = cluster.nodes["n1"], Caller()

    # A heartbeat becomes due while a write is pending. The node must sleep for a full tick.
    cluster.logs["n1"]._auto = False
    replica.submit(operation(1), caller)
    cluster.tick("n1")
    cluster.heartbeat("n1", seconds=1.0)
    assert (replica.pause(), caller.results) == (limits.TICK_SECONDS, [])

    # The write completes, and the operation is answered.
    cluster.logs["n1"].complete()
    cluster.run_callbacks("n1")
    cluster.tick("n1")
    assert caller.results == [[0, 1]]
    assert 0.0 < replica.pause() <= limits.TICK_SECONDS, "the heartbeats go on"


@pytest.mark.parametrize(("is_late", "terms"), [(True, 1), (False, 0)])
def test_heartbeat_from_a_healthy_leader_cancels_a_pending_election(is_late: bool, terms: int) -> None:
    """An append arrives between the last grant of a pre-vote and the next tick."""
    cluster = GuardedCluster(THREE)
    cluster.elect("n1", ["n2"])
    cluster.run_rounds(THREE)
    term = cluster.term("n2")

    # n2 gets an append which shows that the leader last heard from a majority either ten seconds ago or just now.
    cluster.heartbeat("n1")
    append = cluster.take_queued("n1", "n2")[-1] | {"time": 10_000.0, "fresh": 0.0 if is_late else 10_000.0}
    cluster.deliver("n1", "n2", append)

    # n2 is about to campaign when the same append arrives again. It goes ahead only if the leader is slow.
    cluster.clock.now += 2 * limits.STALL_SECONDS
    cluster.nodes["n2"].engine.campaign()
    cluster.deliver("n1", "n2", append)
    cluster.tick("n2")
    assert (cluster.term("n2") - term, cluster.errors) == (terms, [])


def test_concurrent_leadership_transfer_requests_start_only_one_election() -> None:
    """Each requester used to be told to campaign. They split the vote, and the former leader was elected again."""
    cluster = GuardedCluster(THREE)
    cluster.elect("n1", ["n2"])
    cluster.run_rounds(THREE)

    # Both followers ask for the leadership.
    for node in ("n2", "n3"):
        assert cluster.nodes[node].leadership.transfer(node)
        cluster.deliver_queued(node, "n1")
        cluster.tick("n1")

    # Only the first is told to campaign.
    asked = [
        node for node in ("n2", "n3") for message in cluster.take_queued("n1", node) if message["type"] == "timeout_now"
    ]
    assert asked == ["n2"]


def test_leader_does_not_resend_entries_while_a_followers_disk_is_full() -> None:
    """The follower used to request its missing entries after every heartbeat, and the leader resent them all."""
    cluster = GuardedCluster(THREE)
    cluster.elect("n1", ["n2"])
    cluster.run_rounds(THREE)

    # n3's disk fills up, so it cannot store the next command.
    cluster.logs["n3"].on_health("full", "no space")
    cluster.run_callbacks("n3")
    cluster.propose("n1")
    cluster.run_rounds(THREE)

    # Later heartbeats must not carry that entry again.
    for _ in range(10):
        cluster.heartbeat("n1")
        for message in cluster.take_queued("n1", "n3"):
            assert not message.get("entries")
            cluster.deliver("n1", "n3", message)
        cluster.deliver_queued("n3", "n1")
        cluster.run_rounds(["n1", "n2"], rounds=1)
    assert cluster.history("n3") != cluster.history("n1")

    # Once there is space, n3 catches up.
    cluster.logs["n3"].on_health("ok", "")
    cluster.run_callbacks("n3")
    cluster.run_rounds(THREE)
    assert cluster.history("n3") == cluster.history("n1")


def test_follower_is_not_offered_a_snapshot_until_it_has_disk_space() -> None:
    """Each offer used to be followed by the leader's whole log, whose rejection caused the next offer."""
    cluster = GuardedCluster(THREE, keep_entries=5)
    cluster.elect("n1", ["n2"])
    cluster.run_rounds(THREE)

    # n3 misses twenty commands, and the leader compacts its log.
    cluster.disconnect("n1", "n3")
    cluster.disconnect("n2", "n3")
    for _ in range(20):
        cluster.propose("n1")
        cluster.run_rounds(["n1", "n2"], rounds=2)
    cluster.compact("n1")

    # n3 returns without space for a snapshot. The leader must then send it neither offers nor entries.
    cluster.nodes["n3"].guard.no_room_until = float("inf")
    cluster.connect("n1", "n3")
    cluster.run_rounds(THREE)
    cluster.heartbeat("n1")
    for message in cluster.take_queued("n1", "n3"):
        assert "offer" not in message
        assert not message.get("entries")

    # Once there is space, n3 catches up with a single snapshot.
    cluster.nodes["n3"].guard.no_room_until = 0.0
    cluster.run_rounds(THREE)
    assert cluster.complete_snapshot_fetches() == 1
    cluster.run_rounds(THREE, rounds=20)
    assert cluster.history("n3") == cluster.history("n1")
