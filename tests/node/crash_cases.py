"""The failpoints of a running node, each with the operation that reaches it."""

import shutil
import signal
from collections.abc import Callable
from typing import NamedTuple

from tests.support.crashes import deaths
from tests.support.crashes.cluster import ANSWER_SECONDS, CrashingCluster, Refused
from tests.support.helpers import eventually

NODES = 3


class Case(NamedTuple):
    """One crash: the failpoint, the operation that reaches it, and the victim's role."""

    name: str
    work: Callable[[CrashingCluster, int, str], int | None]
    """Crashes the victim, given (cluster, victim, failpoint). Returns the node with an unanswered request, if any."""
    leads: bool
    """Whether the victim is the leader."""


def rotate(cluster: CrashingCluster, victim: int, failpoint: str) -> None:
    """Crash the victim during a certificate rotation, and wait until the rotation completes."""
    generation = cluster.ask(victim, "generation")
    owing = deaths.rotate(cluster, victim, failpoint)
    assert owing is not None
    cluster.discard_answer(owing)
    cluster.stop_writing()
    cluster.start([victim])
    wait_for_rotation(cluster, generation)


def wait_for_rotation(cluster: CrashingCluster, generation: int) -> None:
    eventually(
        lambda: cluster.settled() and cluster.ask(0, "generation") > generation, ANSWER_SECONDS, "a new generation"
    )
    assert [cluster.ask(number, "root_keys") for number in cluster.nodes] == [[]] * NODES


def mint(cluster: CrashingCluster, victim: int, failpoint: str) -> None:
    """Repeatedly crash the child process that signs certificates, while the victim keeps running."""
    generation = cluster.ask(victim, "generation")
    assert cluster.ask(victim, "arm", failpoint, 1) == "armed"
    cluster.ask_with_retries(victim, "rotate")
    eventually(
        lambda: f"exited with status {-signal.SIGKILL}" in str(cluster.ask(victim, "status")["alarms"]),
        ANSWER_SECONDS,
        "the minting child dies",
    )
    assert cluster.ask(victim, "arm", None, 1) == "armed"
    cluster.stop_writing()
    wait_for_rotation(cluster, generation)


def remove(cluster: CrashingCluster, victim: int, failpoint: str) -> None:
    """Crash the victim during the removal of a member, whose host then joins as a new member."""
    cluster.stop_writing()
    leader = cluster.leader()
    gone = next(number for number in range(1, NODES) if number not in (victim, leader))
    asked = next(number for number in cluster.nodes if number not in (victim, gone))
    cluster.arm(victim, failpoint)
    cluster.send(asked, "remove", cluster.ids[gone])
    deaths.expect_crash(cluster, victim)
    cluster.start([victim])
    cluster.discard_answer(asked)
    remove_and_wipe(cluster, gone, asked)
    cluster.admit(gone)
    eventually(lambda: cluster.voters() == NODES, ANSWER_SECONDS, "the new member votes")


def remove_and_wipe(cluster: CrashingCluster, gone: int, asked: int) -> None:
    """Remove the member unless it is already removed, and delete its directory."""

    def removed() -> bool:
        try:
            cluster.ask(asked, "remove", cluster.ids[gone])
        except Refused as refused:
            return refused.code == "no-member"
        return True

    eventually(removed, ANSWER_SECONDS, "the member is removed")
    cluster.crash([gone])
    eventually(lambda: cluster.voters() == NODES - 1, ANSWER_SECONDS, "the member votes no more")
    eventually(cluster.settled, ANSWER_SECONDS, "a generation without it")
    shutil.rmtree(cluster.path(gone))


def make_room(cluster: CrashingCluster, victim: int) -> int:
    """Remove a member other than the victim, so that its host can join again. Return its number."""
    cluster.stop_writing()
    leader = cluster.leader()
    gone = next(number for number in range(1, NODES) if number not in (victim, leader))
    remove_and_wipe(cluster, gone, leader)
    return gone


def join(cluster: CrashingCluster, victim: int, failpoint: str) -> None:
    """Crash the victim while a host joins."""
    new = make_room(cluster, victim)
    cluster.arm(victim, failpoint)
    joined = cluster.start_join(new, deaths.other_node(cluster, victim))
    deaths.expect_crash(cluster, victim)
    cluster.start([victim])
    joined()
    cluster.start([new])
    eventually(lambda: cluster.voters() == NODES, ANSWER_SECONDS, "the new member votes")


def promote(cluster: CrashingCluster, victim: int, failpoint: str) -> None:
    """Crash the victim while a new member is promoted to voter."""
    new = make_room(cluster, victim)
    cluster.start_join(new, victim)()
    cluster.arm(victim, failpoint)
    cluster.launch(new)
    deaths.expect_crash(cluster, victim)
    cluster.start([victim])
    assert cluster.receive(new) == "open"
    cluster.fetch_id(new)
    eventually(lambda: cluster.voters() == NODES, ANSWER_SECONDS, "the new member votes")


CASES = [
    *(Case(f"log.append.{when}", deaths.write, leads) for when in ("before", "after") for leads in (True, False)),
    *(Case(f"log.commit.{when}", deaths.write, leads) for when in ("before", "after") for leads in (True, False)),
    *(Case("log.durable", deaths.write, leads) for leads in (True, False)),
    *(Case(f"log.segment.{when}", deaths.write, leads) for when, leads in (("before", True), ("after", False))),
    Case("log.cut", deaths.write, True),
    *(Case(f"append_entries.send.{when}", deaths.write, True) for when in ("before", "after")),
    *(Case(f"entry.apply.{when}", deaths.write, leads) for when in ("before", "after") for leads in (True, False)),
    *(Case(f"tables.commit.{when}", deaths.write, False) for when in ("before", "after")),
    *(
        Case(f"vote.persist.{when}", work, False)
        for when in ("before", "after")
        for work in (deaths.campaign, deaths.vote)
    ),
    *(
        Case(f"snapshot.{when}", deaths.receive, False)
        for when in ("write", "received", "install.before", "install.after")
    ),
    Case("log.reset", deaths.receive, False),
    Case("snapshot.send", deaths.send, True),
    *(Case(f"file.rename.{when}", rotate, leads) for when, leads in (("before", False), ("after", True))),
    *(Case(f"mint.{when}", rotate, True) for when in ("before", "after")),
    *(Case(f"mint.{when}", mint, True) for when in ("key", "signed", "answered")),
    Case("membership.append", remove, True),
    Case("membership.apply.before", remove, False),
    Case("membership.apply.after", promote, True),
    Case("members.keep", join, False),
]
