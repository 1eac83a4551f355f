"""Certificate generations in clusters of real nodes and processes: while leaders change, die and are cut off."""

import random
import threading
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from raftcluster.assembly.client import Client
from raftcluster.errors import OutcomeUnknown, RaftclusterError, Unavailable
from tests.cli.command_host import Host
from tests.support import commands
from tests.support.children import Child
from tests.support.clusters import SECONDS, Cluster
from tests.support.helpers import SEED, eventually, free_ports
from tests.support.served import program

pytestmark = [pytest.mark.usefixtures("real_nodes"), pytest.mark.slow]

PHASES = ("collect", "trust", "switch")


@pytest.fixture
def three(tmp_path: Path) -> Iterator[Cluster]:
    with Cluster(tmp_path, 3) as cluster:
        yield cluster


def test_rotations_complete_during_repeated_leadership_transfers(three: Cluster) -> None:
    nodes = list(three.nodes.values())
    first = nodes[0].certs.show().generation
    ending, moves = threading.Event(), [0]

    def transfer() -> None:
        while not ending.is_set():
            for node in nodes:
                try:
                    node.transfer(node.name)
                    moves[0] += 1
                except RaftclusterError:  # another one leads already
                    ending.wait(0.05)

    mover = threading.Thread(target=transfer)
    mover.start()
    try:
        for number in range(first + 1, first + 4):
            node, before = nodes[number % 3], moves[0]
            assert eventually(lambda n=node: try_rotate(n), SECONDS, "it begins") == number  # type: ignore[misc]
            node.certs.wait(number, seconds=SECONDS)
            eventually(lambda n=node: n.certs.show().pending is None, SECONDS)  # type: ignore[misc]
            eventually(lambda b=before: moves[0] > b, SECONDS, "leadership has moved meanwhile")  # type: ignore[misc]
    finally:
        ending.set()
        mover.join()
    eventually(three.settled, SECONDS, "all is well")
    for node in nodes:
        shown = node.certs.show()
        assert shown.generation == first + 3
        assert shown.asleep == []
        assert node.certs.verify().problems == []
        assert {link.generation for link in node._mesh.links().values()} == {first + 3}


def try_rotate(node: object) -> int:
    try:
        return int(node.certs.rotate())  # type: ignore[attr-defined]
    except RaftclusterError:  # the one before is not quite over, or leadership has just moved
        return 0


def test_membership_and_certificate_changes_fail_without_a_quorum(three: Cluster, default_call_deadlines: None) -> None:
    alone = three.nodes[0]
    before = alone.certs.show().generation
    for number in (1, 2):
        three.stop(number)
    eventually(lambda: alone.status()["leader"] is None, SECONDS, "it leads no more")
    for call in (lambda: alone.members.invite("mx9"), alone.certs.rotate, lambda: alone.members.remove("mx1")):
        with pytest.raises((Unavailable, OutcomeUnknown, RaftclusterError)) as caught:
            call()
        assert caught.value.code in (Unavailable.code, OutcomeUnknown.code, "no-quorum"), caught.value
    shown = alone.certs.show()
    assert shown.generation == before
    assert shown.pending is None
    assert alone.tokens.list()[-1].name != "mx9"
    three.start(1)
    assert three.nodes[1].certs.show().generation == before


@pytest.mark.nightly
def test_two_joins_complete_when_the_leader_is_killed_during_a_rotation(tmp_path: Path) -> None:
    chance = random.Random(SEED)
    ports = free_ports(10)
    hosts = [Host(f"mx{n + 1}", tmp_path, *ports[2 * n : 2 * n + 2]) for n in range(5)]
    members, joiners = hosts[:3], hosts[3:]
    with ExitStack() as stack:
        for host in hosts:
            stack.callback(host.end)
        members[0].output("init", "--name", "mail", "--node", "mx1", "--listen", members[0].address)
        members[0].serve()
        for number, host in ((2, members[1]), (3, members[2])):
            host.join(members[0], members[0].output("invite", host.name))
            members[0].wait_for_voters(number)
        tokens = {host.name: members[0].output("invite", host.name) for host in joiners}
        status = members[0].json_output("status")
        names = {row["id"]: row["name"] for row in status["members"]}
        leader = next(host for host in members if host.name == names[status["leader"]])
        others = [host for host in members if host is not leader]

        joining = RetryingJoiners(tmp_path, dict(zip(joiners, others, strict=True)), tokens)
        stack.callback(joining.end)
        rotating = others[0].run("certs", "rotate", "--no-wait")
        moment = chance.choice(PHASES)
        seen = eventually(
            lambda: reached_phase(others[0], moment) or joining.ended(), SECONDS, f"a generation in {moment}"
        )
        leader.kill()
        print(f"the leader {leader.name} is killed: {moment} wanted, {seen}")
        print(f"rotate: {rotating.returncode} {rotating.stdout}{rotating.stderr}", end="")
        leader.serve()
        eventually(joining.done, SECONDS, "both are let in")
        members[0].wait_for_voters(5)
        shown = {host.name: host.json_output("certs") for host in hosts}
        assert len({each["generation"] for each in shown.values()}) == 1
        for host in hosts:
            host.output("certs", "verify")
        joined = [row["subject"].split()[0] for row in others[0].json_output("audit") if row["action"] == "join"]
        assert sorted(joined) == ["mx2", "mx3", "mx4", "mx5"], "each was let in once, however often it has asked"
        for host in joiners:
            again = host.directory.with_name(f"{host.name}-thief")
            words = ["join", others[0].address, "--node", host.name, "--listen", host.address]
            replay = commands.run(again, *words, given=tokens[host.name])
            assert replay.returncode == 4, "the token is worth nothing any more"
            assert "was used already" in replay.stderr, "the token is worth nothing any more"


def reached_phase(host: Host, phase: str) -> str:
    """Describe the pending generation once it has reached `phase`. Until then, return an empty string."""
    pending = Client(host.directory / "control.sock").certs.show().pending
    late = pending is not None and PHASES.index(pending.phase) >= PHASES.index(phase)
    return f"generation {pending.number} in {pending.phase}" if late else ""


class RetryingJoiners:
    """Hosts that retry `join` with the same token and directory, and are started once it succeeds."""

    def __init__(self, folder: Path, via: dict[Host, Host], tokens: dict[str, str]) -> None:
        self.folder, self.via, self.tokens = folder, via, tokens
        self.asking = {host: self._ask(host) for host in via}

    def _ask(self, host: Host) -> Child:
        where = ("join", self.via[host].address, "--node", host.name, "--listen", host.address)
        child = Child(host.name, [*program(), "-C", str(host.directory), *where], self.log(host), pipes=True)
        child.tell(self.tokens[host.name].strip())
        return child

    def log(self, host: Host) -> Path:
        return self.folder / f"{host.name}-join.log"

    def ended(self) -> str:
        return "all had joined before" if all(each.process.poll() is not None for each in self.asking.values()) else ""

    def done(self) -> bool:
        """Return whether all hosts have joined and are running."""
        for host, child in list(self.asking.items()):
            if child.process.poll() is None:
                continue
            print(f"{host.name}: join ended with {child.stop()}: {child.tail().splitlines()[-1:]}")
            if child.process.returncode == 0:
                del self.asking[host]
                host.serve()
            else:
                self.asking[host] = self._ask(host)
        return not self.asking

    def end(self) -> None:
        for child in self.asking.values():
            child.stop()
