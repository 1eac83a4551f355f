"""Measures checks at hosts that are far apart, beside etcd: `./run bench --distance`.

It prints a table in Markdown. benchmarks/README.md has the method.
"""

import json
import sys
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, closing, contextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any, Final, NamedTuple, cast

from benchmarks.support import go, mail
from benchmarks.support.latency import quantile
from benchmarks.support.load import SLACK_SECONDS, Window
from benchmarks.support.results import commit, machine
from benchmarks.throughput import caller
from benchmarks.throughput.peers import client
from benchmarks.throughput.peers.etcd import DistantEtcd
from benchmarks.throughput.peers.nodes import NODES
from raftcluster.internal import limits
from tests.chaos.network import Line, Network
from tests.e2e.providers import CONNECTIONS, POLICY_PORT, Providers, all_apart, one_far
from tests.support.children import Child

SECONDS: Final = 20
WARM_UP_SECONDS: Final = 2
CHECKS_PER_SECOND: Final = 10
"""This many checks arrive at each host."""
LAYOUTS: Final = {
    "all 100 ms apart": all_apart(0.100),
    "one follower at 280 ms, with 2 % loss": one_far(0.280, loss=0.02),
}
HEAD: Final = (
    "| hosts | system | median at the leader, ms | at the farthest follower | p99 there | late or failed there |\n"
    "|---|---|--:|--:|--:|--:|"
)


class Target(NamedTuple):
    """Tells the load client how to ask a system that runs on the hosts."""

    peer: str
    endpoints: Sequence[str]
    flags: Sequence[str] = ()


@contextmanager
def _ours(network: Network, directory: Path, lines: Mapping[int, Line]) -> Iterator[Target]:
    with closing(Providers(network, directory)) as providers:
        for node in providers.nodes.values():
            node.wrapper = ("env",)  # This starts the installed program, and not a fork of a preloaded one.
        providers.form()
        providers.client(1).greylist.configure(cast("dict[Any, Any]", caller.SETTINGS))
        providers.move(lines)
        yield Target("policy", NODES * [f"127.0.0.1:{POLICY_PORT}"])


@contextmanager
def _etcd(network: Network, directory: Path, lines: Mapping[int, Line]) -> Iterator[Target]:
    network.set_lines(lines)
    etcd = DistantEtcd(directory, network)
    try:
        etcd.start()
        yield Target("etcd-once", etcd.endpoints, etcd.certificates.flags())
    finally:
        etcd.stop()


def _load(network: Network, directory: Path, target: Target, window: Window) -> list[Any]:
    """Run a load client on each host, all at the same time, and return their results."""
    with ExitStack() as running:
        clients = []
        for number, endpoint in zip(network.numbers, target.endpoints, strict=True):
            name = f"client{number}"
            arrivals = ("-rate", str(CHECKS_PER_SECOND), "-seed", str(window.seed + number))
            command = client.command(window, target.peer, [endpoint], *arrivals, *target.flags, name=name)
            clients.append(Child(name, network.command(number, command), directory / f"{name}.log", pipes=True))
            running.callback(clients[-1].kill)
        results = []
        for each in clients:
            _begin, _end, result = (each.line(window.seconds + SLACK_SECONDS) for _ in range(3))
            results.append(json.loads(result))
        return results


def _cells(leader: Mapping[str, Any], follower: Mapping[str, Any]) -> str:
    at_leader = dict(leader["microseconds"])
    at_follower = dict(follower["microseconds"])
    failed = sum(follower["errors"].values())
    late = sum(count for microseconds, count in at_follower.items() if microseconds > 1e6 * limits.CALL_SECONDS)
    return (
        f"{quantile(at_leader, 0.5):,.0f} | {quantile(at_follower, 0.5):,.0f} | {quantile(at_follower, 0.99):,.0f} | "
        f"{late + failed} of {follower['checks'] + failed}"
    )


def run(directory: Path, seconds: float, seed: int) -> int:
    """Print a row for each layout and system. Only one system runs at a time.

    Return 1 if a check of ours has failed at any host, or if a system has answered none, and otherwise 0.
    """
    go.build()
    failures = []
    with tempfile.TemporaryDirectory(dir=directory.resolve()) as work:
        window = Window(CONNECTIONS, seconds, WARM_UP_SECONDS, Path(work, "mail"), seed=seed)
        mail.write_origins(window.mail, mail.draw_origins(seed))
        print(HEAD)
        for layout, lines in LAYOUTS.items():
            without_loss = {number: replace(line, loss=0) for number, line in lines.items()}
            for label, system in (("`serve`", _ours), ("etcd", _etcd)):
                data = Path(tempfile.mkdtemp(dir=work))
                with Network(NODES, data, seed) as network, system(network, data, without_loss) as target:
                    network.set_lines(lines)
                    hosts = _load(network, data, target, window)
                leader, _, farthest = hosts
                print(f"| {layout} | {label} | {_cells(leader, farthest)} |", flush=True)
                has_failed = system is _ours and any(host["errors"] for host in hosts)
                if has_failed or not any(host["checks"] for host in hosts):
                    failures.append(f"{label} with {layout}")
    print(f"\nEach row is one sample of {seconds:g} s. Commit: {commit()}, seed: {seed}.")
    print(f"The machine had {machine(directory)}.")
    if failures:
        print(f"Checks have failed: {'; '.join(failures)}.", file=sys.stderr)
    return 1 if failures else 0
