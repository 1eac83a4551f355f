"""Workloads that drive a node to a failpoint, where it crashes.

Each is called with (cluster, victim, failpoint, count) while all nodes are writing, and returns once the victim has
crashed. The result is the node whose answer to a command is still unread, or None.
"""

import signal
from contextlib import suppress
from subprocess import TimeoutExpired

from raftcluster.internal import limits
from tests.support.crashes.cluster import ANSWER_SECONDS, CrashingCluster
from tests.support.helpers import eventually


def expect_crash(cluster: CrashingCluster, victim: int) -> None:
    assert cluster.reap(victim) == -signal.SIGKILL, cluster.log(victim).read_text()[-4000:]


def other_node(cluster: CrashingCluster, victim: int) -> int:
    """Return a running node other than the victim."""
    return next(number for number in sorted(cluster.nodes) if number != victim)


def write(cluster: CrashingCluster, victim: int, failpoint: str, count: int = 1) -> int | None:
    """Let the ongoing writes reach the failpoint."""
    cluster.arm(victim, failpoint, count)
    expect_crash(cluster, victim)
    return None


def campaign(cluster: CrashingCluster, victim: int, failpoint: str, count: int = 1) -> int | None:
    """Transfer leadership to the victim, so that it starts an election."""
    asked = other_node(cluster, victim)
    cluster.ask_with_retries(asked, "transfer", cluster.ids[asked])
    process = cluster.nodes[victim].process
    cluster.arm(victim, failpoint, count)

    def campaigned() -> bool:
        cluster.ask(asked, "begin_transfer", cluster.ids[victim])
        with suppress(TimeoutExpired):
            process.wait(limits.ELECTION_MAX_SECONDS)  # The leader gives a transfer up after that.
        return process.poll() is not None

    eventually(campaigned, ANSWER_SECONDS, "the victim campaigns")
    expect_crash(cluster, victim)
    return None


def vote(cluster: CrashingCluster, victim: int, failpoint: str, count: int = 1) -> int | None:
    """Pass leadership to and fro between the other two nodes, until the victim votes and dies at the failpoint.

    The others are a majority without the victim. One transfer may not be enough: all nodes write, and the victim owes
    no vote to a candidate with a shorter log than its own.
    """
    process = cluster.nodes[victim].process
    one, another = (number for number in cluster.nodes if number != victim)
    cluster.arm(victim, failpoint, count)

    def voted() -> bool:
        for leader, candidate in ((one, another), (another, one)):
            cluster.ask_with_retries(leader, "transfer", cluster.ids[candidate])
        return process.poll() is not None

    eventually(voted, ANSWER_SECONDS, "the victim votes")
    expect_crash(cluster, victim)
    return None


def fall_behind(cluster: CrashingCluster, node: int) -> None:
    """Crash the node, and wait until all others have compacted the entries that it lacks."""
    cluster.crash([node])
    leader = cluster.leader()
    held = cluster.ask(leader, "status")["last_index"]

    def forgotten() -> bool:
        states = [cluster.ask(number, "status") for number in cluster.nodes]
        return all(each["last_index"] - each["log_entries"] > held for each in states)

    eventually(forgotten, ANSWER_SECONDS, "the log is cut")


def receive(cluster: CrashingCluster, victim: int, failpoint: str, count: int = 1) -> int | None:
    """Make the victim receive a snapshot."""
    fall_behind(cluster, victim)
    cluster.launch(victim, f"{failpoint}:{count}")
    expect_crash(cluster, victim)
    return None


def send(cluster: CrashingCluster, victim: int, failpoint: str, count: int = 1) -> int | None:
    """Make the victim send a snapshot to another node."""
    behind = other_node(cluster, victim)
    fall_behind(cluster, behind)
    cluster.arm(victim, failpoint, count)
    cluster.launch(behind)
    expect_crash(cluster, victim)
    assert (answer := cluster.receive(behind)) == "open", answer
    cluster.fetch_id(behind)
    return None


def rotate(cluster: CrashingCluster, victim: int, failpoint: str, count: int = 1) -> int | None:
    """Start a certificate rotation."""
    asked = other_node(cluster, victim)
    cluster.arm(victim, failpoint, count)
    cluster.send(asked, "rotate")
    expect_crash(cluster, victim)
    return asked
