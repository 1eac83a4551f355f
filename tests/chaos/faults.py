"""The faults. Each is a generator that injects its fault, verifies the effect, yields, and then repairs it.

A fault is counted under its name when it yields. A fault that had no effect raises AssertionError, so that a run never
claims to have tested something that did not happen.
"""

import shutil
import time
from collections.abc import Callable, Iterator
from typing import Any, NamedTuple

from raftcluster import OutcomeUnknown, Unavailable
from tests.chaos.cluster import START_SECONDS, ChaosCluster
from tests.chaos.nodes import PORT, NodeProcess, Refused
from tests.chaos.volumes import FaultyVolume
from tests.support.helpers import eventually

FELT_SECONDS = 90.0
DAY_SECONDS = 86400.0
AHEAD_DAYS = 100
"""More than the life of a certificate."""
STEP_DOWN_SECONDS = 60.0
SLOW_SECONDS = (0.05, 0.2, 0.5)

Fault = Callable[[ChaosCluster], Iterator[None]]
Links = dict[tuple[int, int], dict[str, Any]]


class Kind(NamedTuple):
    """A kind of fault."""

    name: str
    fault: Fault
    hold: tuple[float, float]
    """Seconds that it lasts in a short run, at least and at most."""
    long: tuple[float, float]
    """The same every `LONG_EVERY`th time in a long run."""


def kill(cluster: ChaosCluster) -> Iterator[None]:
    node = cluster.target()
    cluster.losing(node, "SIGKILL")
    node.kill()
    yield
    node.start(cluster.seed)


def pause(cluster: ChaosCluster) -> Iterator[None]:
    node = cluster.target()
    cluster.losing(node, "SIGSTOP")
    node.pause()
    yield
    node.resume()


def plug(cluster: ChaosCluster) -> Iterator[None]:
    """Power off: its processes end at once, its device is gone, and what was not synced is lost."""
    node = cluster.target()
    cluster.losing(node, "pulled plug")
    _power_off(cluster, [node])
    yield
    _power_on(cluster, [node])


def power_cut(cluster: ChaosCluster) -> Iterator[None]:
    """Cut the power of all nodes at once. The disks are slowed down, so that many writes are still unsynced."""
    volumes = [node.volume for node in cluster.nodes if isinstance(node.volume, FaultyVolume)]
    seconds = cluster.random.choice((0.0, *SLOW_SECONDS))
    for volume in volumes:
        volume.command(delay=seconds)
    cluster.wait(4 * seconds)
    _power_off(cluster, cluster.nodes)
    for volume in volumes:
        volume.command()
    yield
    _power_on(cluster, cluster.nodes)


def _power_off(cluster: ChaosCluster, nodes: list[NodeProcess]) -> None:
    for node in nodes:
        cluster.network.plug(node.number, "down")
        cluster.network.kill_all(node.number)
    for node in nodes:
        node.kill()
    for node in nodes:
        cluster.writes_lost += node.volume.lose_power()


def _power_on(cluster: ChaosCluster, nodes: list[NodeProcess]) -> None:
    for node in nodes:
        cluster.network.plug(node.number, "up")
        node.start(cluster.seed)


# ---- network


def split(cluster: ChaosCluster) -> Iterator[None]:
    """A minority, with the leader in it more often than not, is cut off both ways."""
    first = cluster.target()
    others = [node for node in cluster.nodes if node is not first]
    minority = [first, *cluster.random.sample(others, cluster.random.randint(0, (len(cluster.nodes) - 1) // 2 - 1))]
    for node in minority:
        cluster.losing(node, "partition")
    cut = {(a.number, b.number) for a in minority for b in cluster.nodes if b not in minority}
    yield from _on_links(
        cluster, {link: {"cut": True} for one, other in cut for link in ((one, other), (other, one))}, "cut"
    )


def one_way(cluster: ChaosCluster) -> Iterator[None]:
    """Drop a node's packets in one direction only."""
    node = cluster.target()
    cluster.losing(node, "one-way partition")
    out = cluster.random.random() < 0.5
    others = [other.number for other in cluster.nodes if other is not node]
    cut = [(node.number, other) if out else (other, node.number) for other in others]
    yield from _on_links(cluster, {link: {"cut": True} for link in cut}, "cut")


def ring(cluster: ChaosCluster) -> Iterator[None]:
    """Every node reaches its two neighbours only; with three nodes, two do not reach each other."""
    order = [node.number for node in cluster.nodes]
    cluster.random.shuffle(order)
    size = len(order)
    near = {frozenset((order[i], order[(i + 1) % size])) for i in range(size if size > 3 else size - 1)}
    cut = [(one, other) for one in order for other in order if one != other and frozenset((one, other)) not in near]
    yield from _on_links(cluster, {link: {"cut": True} for link in cut}, "cut")


def loss(cluster: ChaosCluster) -> Iterator[None]:
    """Every tenth packet is lost."""
    yield from _on_links(cluster, _all_links(cluster, {"loss": 0.1}), "lost")


def delay(cluster: ChaosCluster) -> Iterator[None]:
    """Every packet takes 20 to 160 ms."""
    least = cluster.random.uniform(0.02, 0.08)
    yield from _on_links(cluster, _all_links(cluster, {"delay": least, "jitter": least}), "delayed")


def half_broken(rule: dict[str, Any], counted: str) -> Fault:
    """Degrade the network of one node. The others must make progress without it."""

    def harm(cluster: ChaosCluster) -> Iterator[None]:
        node = cluster.target()
        cluster.losing(node, f"packets {counted}")
        links = {(node.number, other.number): rule for other in cluster.nodes if other is not node}
        for _ in _on_links(cluster, links, counted):
            _others_go_on(cluster, node)
            yield

    return harm


def _others_go_on(cluster: ChaosCluster, node: NodeProcess | None = None) -> None:
    """Wait until a member other than `node` leads, and has committed more than was written before."""
    others = [other for other in cluster.nodes if other is not node]
    written = max(cluster.ask(other, "status")["last_index"] for other in others)

    def goes_on() -> bool:
        states = [cluster.ask(other, "status") for other in others]
        return any(each["role"] == "leader" and each["commit_index"] > written for each in states)

    eventually(goes_on, STEP_DOWN_SECONDS, f"{[other.name for other in others]} go on")


def _all_links(cluster: ChaosCluster, rule: dict[str, Any]) -> Links:
    numbers = [node.number for node in cluster.nodes]
    return {(one, other): rule for one in numbers for other in numbers if one != other}


def _on_links(cluster: ChaosCluster, links: Links, counted: str) -> Iterator[None]:
    before = cluster.network.rules(links).get(counted, 0)
    eventually(lambda: cluster.network.rules(links).get(counted, 0) > before, FELT_SECONDS, f"packets are {counted}")
    yield
    cluster.network.rules({})


# ---- clocks


def clock(offset: str, seconds: float) -> Fault:
    """One node's wall clock is wrong, and it leads for a part of that time."""

    def wrong(cluster: ChaosCluster) -> Iterator[None]:
        node = cluster.random.choice(cluster.nodes)
        node.set_clock(offset)
        eventually(lambda: off_by(node, seconds), FELT_SECONDS, f"the clock of {node.name} is off by {offset}")
        if cluster.random.random() < 0.5:
            _try_to_lead(cluster, node)
        yield
        node.set_clock("+0")
        eventually(lambda: off_by(node, 0), FELT_SECONDS, f"the clock of {node.name} is right")

    return wrong


def renewal(cluster: ChaosCluster) -> Iterator[None]:
    """Let all clocks jump past the end of the certificates, and after the renewal back to before the new ones begin.

    A node that restarts then must link, and the cluster must renew the certificates again by itself.
    """
    _set_clocks(cluster, AHEAD_DAYS)
    # The leader would wait until the expired generation is a minute old.
    cluster.retried(lambda: _are_dated(cluster) or cluster.leader().ask("rotate"), "a renewal begins")
    eventually(lambda: _are_dated(cluster), FELT_SECONDS, "certificates of that day")
    _others_go_on(cluster)
    yield
    node = cluster.target()
    cluster.losing(node, "SIGKILL")
    node.kill()
    _set_clocks(cluster, 0)
    node.start(cluster.seed)
    eventually(lambda: _are_dated(cluster), START_SECONDS, "certificates of today")
    eventually(lambda: _is_linked(cluster, node), FELT_SECONDS, f"{node.name} is linked")
    _others_go_on(cluster)


def _set_clocks(cluster: ChaosCluster, days: int) -> None:
    for node in cluster.nodes:
        node.set_clock(f"+{days}d")
    eventually(
        lambda: all(off_by(node, days * DAY_SECONDS) for node in cluster.active_nodes()),
        FELT_SECONDS,
        f"all clocks are {days} days ahead",
    )


def _are_dated(cluster: ChaosCluster) -> bool:
    return all(cluster.ask(node, "dated") for node in cluster.nodes)


def _is_linked(cluster: ChaosCluster, node: NodeProcess) -> bool:
    """Whether all other members have a link to it, and know it at its own address."""
    others = [other for other in cluster.nodes if other is not node]
    return all(cluster.ask(other, "links").get(node.id) == node.address for other in others)


def off_by(node: NodeProcess, seconds: float) -> bool:
    """Return True if the node's wall clock has the given offset."""
    return abs(float(node.ask("wall")) - time.time() - seconds) < 60


def _try_to_lead(cluster: ChaosCluster, node: NodeProcess) -> None:
    """A node that knows that its clock is wrong may hand leadership over at once."""
    leader = cluster.leader()
    if leader is not node:
        try:
            leader.ask("transfer", node.id)
        except Refused as refused:
            if refused.code not in (Unavailable.code, OutcomeUnknown.code):
                raise


# ---- disks


def full(cluster: ChaosCluster) -> Iterator[None]:
    node, volume = cluster.disk(small=True)
    cluster.losing(node, "disk full")
    volume.fill()
    eventually(
        lambda: cluster.ask(node, "status")["storage"] != "ok",
        FELT_SECONDS,
        f"{node.name} notices that its disk is full",
    )
    yield
    volume.empty()
    eventually(
        lambda: cluster.ask(node, "status")["storage"] == "ok", FELT_SECONDS, f"{node.name} notices that there is space"
    )


def fsync_error(cluster: ChaosCluster) -> Iterator[None]:
    """Make fsync fail. The node must stay stopped until it is restarted, even after the disk has recovered."""
    node, volume = cluster.disk()
    cluster.losing(node, "fsync error")
    volume.command(error=True)
    eventually(lambda: _failed(node), FELT_SECONDS, f"{node.name} stops after a failed fsync")
    volume.command()
    yield
    assert _failed(node), f"{node.name} goes on after a failed fsync"
    eventually(lambda: not _leads(node), STEP_DOWN_SECONDS, f"{node.name} leads no more after a failed fsync")
    node.kill()
    node.start(cluster.seed)


def _failed(node: NodeProcess) -> bool:
    try:
        return bool(node.ask("status")["storage"] == "failed")
    except Refused as refused:
        return refused.code == "storage-failed"


def _leads(node: NodeProcess) -> bool:
    try:
        return bool(node.ask("status")["role"] == "leader")
    except Refused:
        return False


def slow_disk(cluster: ChaosCluster) -> Iterator[None]:
    _, volume = cluster.disk()
    seconds = cluster.random.choice(SLOW_SECONDS)
    before = volume.command(delay=seconds).get("syncs delayed", 0)
    eventually(lambda: volume.command(delay=seconds).get("syncs delayed", 0) > before, FELT_SECONDS, "syncs are slow")
    yield
    volume.command()


def hung_disk(cluster: ChaosCluster) -> Iterator[None]:
    node, volume = cluster.disk()
    cluster.losing(node, "hung disk")
    before = volume.command().get("syncs hung", 0)
    try:
        eventually(lambda: volume.command(hang=True).get("syncs hung", 0) > before, FELT_SECONDS, "a sync hangs")
        _others_go_on(cluster, node)
        yield
    finally:
        volume.command()  # A process that waits for this disk cannot even be killed.


# ---- members and leaders


def transfer(cluster: ChaosCluster) -> Iterator[None]:
    leader = cluster.leader()
    target = cluster.random.choice([node for node in cluster.nodes if node is not leader])
    cluster.retried(lambda: cluster.leader().ask("transfer", target.id), f"{target.name} leads")
    yield


def add(cluster: ChaosCluster) -> Iterator[None]:
    """The spare host joins, and stays until `remove`."""
    node = cluster.spare
    assert node is not None, "the spare host is a member already"
    cluster.spare = None
    cluster.nodes.append(node)
    cluster.admit(node)
    node.ask("load", cluster.seed)
    yield


def remove(cluster: ChaosCluster) -> Iterator[None]:
    """The member that joined last is removed; its host is the spare one again."""
    assert cluster.spare is None, "nobody was added"
    node = cluster.nodes[-1]
    remover = cluster.random.choice([other for other in cluster.nodes if other is not node])
    cluster.losing(node, "removal")
    cluster.retried(lambda: _remove(remover, node), f"{node.name} is removed")
    cluster.nodes.remove(node)
    eventually(
        lambda: cluster.voters() and node.id not in cluster.voters(), START_SECONDS, f"{node.name} votes no more"
    )
    node.kill()
    node.forget()
    cluster.spare = node
    yield


def _remove(remover: NodeProcess, node: NodeProcess) -> None:
    try:
        remover.ask("remove", node.name)
    except Refused as refused:
        if refused.code != "no-member":  # an earlier attempt, whose outcome was unknown
            raise


def clone(cluster: ChaosCluster) -> Iterator[None]:
    """Run a copy of a member's directory on another host, with clients of its own.

    The copy must stop, and its original must go on.
    """
    node, copy = cluster.target(), cluster.copy_host
    copy.launch()
    node.pause()
    shutil.copytree(node.data, copy.data, ignore=shutil.ignore_patterns("*.sock"))
    node.resume()
    copy.ask("readdress", copy.address, PORT)
    _others_go_on(cluster)
    eventually(lambda: _is_linked(cluster, node), FELT_SECONDS, f"{node.name} is linked")
    copy.open(cluster.seed)
    failure = eventually(lambda: copy.ask("failure"), FELT_SECONDS, f"the copy of {node.name} stops")
    assert f"a copy of its data directory at {copy.address}" in failure, failure
    yield
    copy.kill()
    copy.forget()
    assert not (failure := node.ask("failure")), f"{node.name} has stopped beside its copy: {failure}"
    eventually(lambda: _is_linked(cluster, node), FELT_SECONDS, f"{node.name} is linked at its own address")
    _others_go_on(cluster)


def snapshot(cluster: ChaosCluster) -> Iterator[None]:
    """A node is away until no possible leader has the entries that it lacks: only a snapshot can help it."""
    leader = cluster.leader()
    node = cluster.random.choice([node for node in cluster.nodes if node is not leader])
    node.kill()
    before = cluster.snapshots_sent()
    held = cluster.ask(cluster.leader(), "status")["last_index"]

    def forgotten() -> bool:
        states = [cluster.ask(other, "status") for other in cluster.active_nodes()]
        return all(each["last_index"] - each["log_entries"] > held for each in states)

    eventually(forgotten, 4 * START_SECONDS, "the log is cut")
    yield
    node.start(cluster.seed)
    eventually(lambda: cluster.ask(node, "status")["applied_index"] > held, START_SECONDS, f"{node.name} has caught up")
    eventually(lambda: cluster.snapshots_sent() > before, FELT_SECONDS, f"{node.name} was sent a snapshot")


KINDS = (
    Kind("kill -9", kill, (0.5, 2), (1, 10)),
    Kind("SIGSTOP", pause, (1, 2.5), (1, 30)),
    Kind("pulled plug", plug, (0.5, 2), (1, 10)),
    Kind("power cut everywhere", power_cut, (0.2, 0.5), (1, 5)),
    Kind("symmetric partition", split, (1.5, 3), (3, 15)),
    Kind("one-way partition", one_way, (1.5, 3), (3, 15)),
    Kind("ring partition", ring, (1.5, 3), (3, 15)),
    Kind("10 % loss", loss, (2, 3), (5, 15)),
    Kind("delay with jitter", delay, (2, 3), (5, 15)),
    Kind("slow links", half_broken({"delay": 1.5}, "delayed"), (0, 0.5), (3, 15)),
    Kind("large packets lost", half_broken({"mtu": 300}, "too large"), (0, 0.5), (3, 15)),
    Kind("clock +1 h", clock("+1h", 3600), (1, 2), (3, 10)),
    Kind("clock -1 h", clock("-1h", -3600), (1, 2), (3, 10)),
    Kind("clock +1 d", clock("+1d", DAY_SECONDS), (1, 2), (3, 10)),
    Kind("clock -1 d", clock("-1d", -DAY_SECONDS), (1, 2), (3, 10)),
    Kind("clocks across a renewal", renewal, (0, 0.5), (3, 10)),
    Kind("disk full", full, (0.5, 1.5), (2, 10)),
    Kind("fsync EIO", fsync_error, (0.2, 0.5), (1, 5)),
    Kind("slow disk", slow_disk, (1.5, 2.5), (3, 15)),
    Kind("hung disk", hung_disk, (0, 0.5), (3, 15)),
    Kind("leader transfer", transfer, (0, 0.1), (0, 1)),
    Kind("add member", add, (0, 0), (3, 15)),
    Kind("remove member", remove, (0, 0), (1, 5)),
    Kind("clone", clone, (0, 0), (1, 5)),
    Kind("snapshot catch-up", snapshot, (0, 0), (0, 1)),
)
