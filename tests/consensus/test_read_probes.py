"""A pending linearizable read is confirmed without the help of a later read."""

import pytest

from tests.simulation.scripted_cluster import GuardedCluster


def start_read(cluster: GuardedCluster, node: str) -> list[str]:
    """Start a read at `node`, and let it reach the leader, n1. Return the list that receives its outcome."""
    outcome: list[str] = []
    cluster.nodes[node].queries.ask(lambda: outcome.append("read"), lambda _: outcome.append("failed"), within=None)
    if node != "n1":
        cluster.deliver_queued(node, "n1")
    return outcome


def with_learner(voters: list[str], learner: str) -> GuardedCluster:
    cluster = GuardedCluster([*voters, learner], boot=voters)
    cluster.elect("n1", voters[1:])
    cluster.run_rounds([*voters, learner], rounds=8)
    return cluster


@pytest.mark.parametrize("reader", ["n1", "n2"])
def test_pending_read_waits_for_the_new_quorum_when_a_voter_is_added(reader: str) -> None:
    cluster = with_learner(["n1"], "n2")

    # n2 becomes a voter while the read is pending.
    outcome = start_read(cluster, reader)
    assert cluster.add_voter("n1", "n2")
    cluster.run_rounds(["n1"])
    assert outcome == []  # The leader alone is no longer a quorum.
    cluster.run_rounds(["n1", "n2"], rounds=8)
    assert outcome == ["read"]


def test_new_voter_counts_toward_the_quorum_for_a_pending_read() -> None:
    cluster = with_learner(["n1", "n2", "n3"], "n4")
    cluster.crash("n3")
    outcome = start_read(cluster, "n1")
    assert cluster.add_voter("n1", "n4")
    cluster.run_rounds(["n1", "n2", "n4"], rounds=8)
    assert outcome == ["read"]


def test_read_completes_even_if_the_send_buffer_is_briefly_full(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = with_learner(["n1", "n2"], "n3")
    with monkeypatch.context() as patch:
        patch.setattr(cluster, "queue", lambda source, target, message: False)
        outcome = start_read(cluster, "n1")
    cluster.run_rounds(["n1", "n2"], rounds=8)
    assert outcome == ["read"]


def test_pending_read_sends_only_one_probe_per_voter() -> None:
    cluster = with_learner(["n1", "n2"], "n3")
    start_read(cluster, "n1")
    for _ in range(3):
        cluster.tick("n1")
    assert [message["type"] for message in cluster.queues["n1", "n2"]].count("read_probe") == 1


def test_pending_read_completes_after_a_voter_restarts() -> None:
    cluster = with_learner(["n1", "n2"], "n3")

    # The read starts while the only other voter is down.
    cluster.crash("n2")
    outcome = start_read(cluster, "n1")

    # n2 gets the probe before any append.
    cluster.start("n2")
    cluster.run_rounds(["n1", "n2"], rounds=8)
    assert outcome == ["read"]


def test_voter_that_missed_the_election_counts_toward_the_read_quorum() -> None:
    cluster = GuardedCluster(["n1", "n2", "n3"])

    # n1 is elected while n3 is down.
    cluster.crash("n3")
    cluster.elect("n1", ["n2"])
    cluster.run_rounds(["n1", "n2"], rounds=8)

    # Only n3 can confirm the read, and it gets the probe before any append.
    cluster.crash("n2")
    outcome = start_read(cluster, "n1")
    cluster.start("n3")
    cluster.run_rounds(["n1", "n3"], rounds=8)
    assert outcome == ["read"]


def test_read_probe_from_an_earlier_term_is_not_acknowledged() -> None:
    cluster = with_learner(["n1", "n2", "n3"], "n4")

    # Hold back n1's probe.
    start_read(cluster, "n1")
    (probe,) = [message for message in cluster.take_queued("n1", "n3") if message["type"] == "read_probe"]
    cluster.drop_queued("n1", "n2")

    # It reaches n3 after n2 has been elected.
    cluster.elect("n2", ["n3"])
    cluster.deliver("n1", "n3", probe)
    cluster.run_rounds(["n2", "n3"], rounds=8)
    assert "read_ack" not in [message["type"] for message in cluster.queues["n3", "n1"] + cluster.queues["n3", "n2"]]


def test_read_succeeds_when_a_follower_missed_the_last_election() -> None:
    cluster = GuardedCluster(["n1", "n2", "n3"])
    cluster.elect("n1", ["n2", "n3"])
    cluster.run_rounds(["n1", "n2", "n3"], rounds=8)

    # n1 restarts, and wins a new term without n3.
    cluster.crash("n1")
    cluster.start("n1")
    cluster.disconnect("n1", "n3")
    cluster.elect("n1", ["n2"])
    cluster.run_rounds(["n1", "n2"], rounds=8)

    # Only n3 can confirm the read, and it gets the probe while it is still in the old term.
    cluster.crash("n2")
    outcome = start_read(cluster, "n1")
    cluster.connect("n1", "n3")
    cluster.run_rounds(["n1", "n3"], rounds=8)
    assert outcome == ["read"]


@pytest.mark.parametrize("terms_later", [-1, 1])
def test_follower_ignores_a_read_probe_with_a_mismatched_term(terms_later: int) -> None:
    cluster = with_learner(["n1", "n2"], "n3")
    cluster.deliver("n1", "n2", {"type": "read_probe", "term": cluster.term("n2") + terms_later, "number": 1})
    assert "read_ack" not in [message["type"] for message in cluster.queues["n2", "n1"]]


def test_reads_that_reach_the_leader_in_one_turn_share_their_probes() -> None:
    cluster = with_learner(["n1", "n2", "n3"], "n4")
    outcome: list[str] = []
    for _ in range(100):
        cluster.nodes["n2"].queries.ask(lambda: outcome.append("read"), lambda _: outcome.append("failed"), within=None)
    requests = cluster.queues["n2", "n1"]
    while requests:
        cluster.nodes["n1"].queries.on_message("n2", requests.popleft())
    cluster.tick("n1")
    assert [message["type"] for message in cluster.queues["n1", "n3"]].count("read_probe") == 2
    assert outcome == []
    cluster.run_rounds(["n1", "n2", "n3"], rounds=8)
    assert outcome == ["read"] * 100
