"""This library, as node processes on loopback.

They use mutual TLS, and a majority has done an fsync before each answer.
"""

import json
import os
import subprocess
import sys
import time
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any, Final, cast

import raftcluster
from benchmarks.support import creation, go, mail, name_server, slow_syncs
from benchmarks.support.aged import SETTLED_CPU_SHARE, SETTLED_SECONDS, Age, try_checkpoint
from benchmarks.support.load import Sample, Window, allocated_bytes, cpu_seconds
from benchmarks.support.paths import ROOT
from benchmarks.throughput import caller, moved_site
from benchmarks.throughput.peers import client
from benchmarks.throughput.peers.nodes import NAMES, NODES, START_SECONDS, Nodes, Servers
from raftcluster import Client, native
from raftcluster.errors import RaftclusterError
from tests.support.children import Child
from tests.support.helpers import eventually, free_ports
from tests.support.policy_client import PolicyClient

IN_USE: Final = "in use"
SETTLE_TIMEOUT: Final = 900.0
WARMING_CONNECTIONS: Final = 16
"""The connections to each node over which its DNS cache is filled."""


def _addresses(count: int) -> list[str]:
    return [f"127.0.0.1:{port}" for port in free_ports(count)]


def _environment(*, extension: bool) -> dict[str, str]:
    return dict(os.environ) if extension else {**os.environ, native.VARIABLE: "off"}


def _start_name_server(servers: Servers) -> str:
    """Start a name server that has only the records of the generated mail, and return its address."""
    servers.name_server = Child("name server", name_server.COMMAND, servers.directory / "dns.log", pipes=True)
    return servers.name_server.line(START_SECONDS)


def _start_relay(servers: Servers, targets: list[str], delay_ms: float) -> list[str]:
    """Start a relay that delays each direction, and return the addresses that it forwards to the `targets`."""
    ports = free_ports(len(targets))
    addresses = [f"127.0.0.1:{port}" for port in ports]
    routes = [f"{address}={target}" for address, target in zip(addresses, targets, strict=True)]
    command = [str(go.build("relay")), "-delay", f"{delay_ms}ms", *routes]
    servers.relay = Child("relay", command, servers.directory / "relay.log")
    client.wait_for_port(servers.relay, ports[-1])
    return addresses


def complete(sample: Sample, directory: Path, extension: str) -> Sample:
    """Add the size of the tables to a sample, and a warning unless the C extension was in use."""
    sample.table_bytes = allocated_bytes(directory / NAMES[0] / "tables")
    sample.warning = "" if extension == IN_USE else f"the extension is {extension}"
    return sample


def _age(servers: Servers, age: Age) -> None:
    """Stop the nodes, and give them aged tables."""
    directories = [servers.directory / child.name for child in servers.children]
    for child in servers.children:
        eventually(partial(try_checkpoint, servers.directory / child.name), START_SECONDS, "the state is in the tables")
    while servers.children:
        servers.children.pop().kill()
    age.put_into(directories)


def _wait_until_settled(servers: Servers) -> None:
    """Wait until the nodes have read their tables and built their Bloom filters.

    They get no mail meanwhile, so that their other caches are as empty as those of a case without aged tables.
    """

    def is_settled() -> bool:
        before = [cpu_seconds([child]) for child in servers.children]
        time.sleep(SETTLED_SECONDS)
        used = [cpu_seconds([child]) - earlier for child, earlier in zip(servers.children, before, strict=True)]
        return max(used) < SETTLED_CPU_SHARE * SETTLED_SECONDS

    eventually(is_settled, SETTLE_TIMEOUT, "the nodes have read their tables")


def _with_turnover(sample: Sample, servers: Servers, age: Age) -> Sample:
    servers.stop()
    sample.arrived, sample.expired = age.turnover(servers.directory / NAMES[0])
    return sample


def _greylist_stats(servers: Servers) -> list[Mapping[str, Any]]:
    """Return the statistics of each node, after it has applied all that the cluster has decided."""
    nodes = [Client(servers.directory / child.name / "control.sock") for child in servers.children]
    return [node.greylist.stats(consistency="linearizable") for node in nodes]


def _move_in(servers: Servers, python: Path | None) -> None:
    """Run `greylist move-in` on the database of `moved_site`. Like postgrey, it finds the whitelists in /etc."""
    database = servers.directory / "postgrey"
    database.mkdir()
    moved_site.write_database(database)
    options = database / "options"
    options.write_text(f'POSTGREY_OPTS="--delay={mail.DELAY}"\n')
    program = Path(python or sys.executable).with_name("raftcluster")
    arguments: list[str | Path] = ["greylist", "move-in", "postgrey", database, "--config", options, "--json"]
    output = subprocess.check_output([program, "-C", servers.directory / NAMES[0], *arguments], timeout=SETTLE_TIMEOUT)
    moved = json.loads(output)
    assert moved["lists"], "Debian's whitelists for postgrey were not found"
    assert not moved["skipped"], moved["skipped"]
    for stats in _greylist_stats(servers):
        assert stats["records"] == moved_site.PASSED_TRIPLETS + moved_site.WAITING_TRIPLETS, stats
        assert stats["allowed_clients"] == moved_site.ALLOWED_CLIENTS, stats
    _wait_until_settled(servers)


def writing_share(stats: Sequence[Mapping[str, Any]]) -> float:
    """Return the share of the checks that wrote a record, from the statistics of all nodes.

    Each check that the cluster decides writes the record of its triplet, or that of its allowed client. The first
    pass by an inherited record writes one, too, but is in no count. So the share is too low by up to half a percent.
    """
    decided = sum(counts["deferred"] + counts["passed"] for counts in stats[0]["nodes"].values())
    exempt = sum(sum(each["exempt"].values()) for each in stats)
    return float(decided / (decided + exempt))


def _measure_moved(servers: Servers, measure: Callable[[Window], Sample], window: Window) -> Sample:
    sample = measure(replace(window, mail=moved_site.origins_file(window.mail)))
    sample.writing_share = writing_share(_greylist_stats(servers))
    return sample


class Served(Servers):
    """`raftcluster serve` with its defaults, asked at all nodes over Postfix's policy protocol.

    Args:
        python: The interpreter of another checkout, whose command then runs the nodes.
        nodes: The number of voters.
        extension: Whether the nodes use the C extension.
        rate: Checks a second that arrive at random times. Without it, each answer is followed by the next check.
        delay_ms: How long bytes travel from one node to another.
        sync_delay_ms: How much longer each sync of a node takes.
    """

    def __init__(
        self,
        directory: Path,
        *,
        python: Path | None = None,
        nodes: int = NODES,
        extension: bool = True,
        rate: float = 0,
        delay_ms: float = 0,
        sync_delay_ms: int = 0,
    ) -> None:
        super().__init__(directory)
        self._python = python
        self._names = [f"node{number}" for number in range(nodes)]
        self._has_extension = extension
        self._rate = rate
        self._delay_ms = delay_ms
        self._sync_delay_ms = sync_delay_ms

    def start(self) -> None:
        self._name_server_address = _start_name_server(self)
        addresses = _addresses(len(self._names))
        advertised = _start_relay(self, addresses, self._delay_ms) if self._delay_ms else addresses
        self.policy_addresses = _addresses(len(self._names))
        for name, listen, advertise, policy in zip(
            self._names, addresses, advertised, self.policy_addresses, strict=True
        ):
            token = eventually(partial(self._invite, name), START_SECONDS, "a token") if self.children else ""
            creation.create_with(
                self._python,
                directory=str(self.directory / name),
                listen=listen,
                first=advertised[0],
                token=token,
                advertise=advertise,
            )
            self._serve(name, policy)
        self._wait_until_ready()
        self._client(NAMES[0]).greylist.configure(cast("dict[Any, Any]", caller.SETTINGS))

    def _options(self, name: str) -> list[str]:
        """Return the further options of this node's `serve`."""
        return ["--nameserver", self._name_server_address]

    def _serve(self, name: str, policy: str) -> None:
        program = Path(self._python or sys.executable).with_name("raftcluster")
        options = ["--policy", f"inet:{policy}", *self._options(name)]
        environment = {**_environment(extension=self._has_extension), **slow_syncs.variables(self._sync_delay_ms)}
        self.spawn(name, [program, "-C", self.directory / name, "serve", *options], env=environment)

    def _wait_until_ready(self) -> None:
        for child in self.children:
            eventually(partial(self._is_ready, child), START_SECONDS, "all nodes vote and know the leader")

    def _client(self, name: str) -> Client:
        return Client(self.directory / name / "control.sock")

    def _invite(self, name: str) -> str:
        self.children[0].alive()
        with suppress(RaftclusterError):
            return str(self._client(NAMES[0]).members.invite(name))
        return ""

    def _is_ready(self, child: Child) -> bool:
        child.alive()
        with suppress(RaftclusterError):
            status = self._client(child.name).status()
            return len(status["voters"]) == len(self._names) and bool(status["leader"])
        return False

    def measure(self, window: Window) -> Sample:
        sample = client.measure(
            window, "policy", self.policy_addresses, self, "-rate", str(self._rate), "-seed", str(window.seed)
        )
        return complete(sample, self.directory, raftcluster.EXTENSION_STATE if self._has_extension else IN_USE)


class ServedWithoutSpf(Served):
    """`serve` with `spf=off`: the local counterpart of `./run bench --policy`, whose mail causes no lookups."""

    def start(self) -> None:
        super().start()
        self._client(NAMES[0]).greylist.configure({"spf": "off"})


class WarmServed(Served):
    """`serve` after each node has had one mail from every sender domain, so that the load causes no DNS queries."""

    def start(self) -> None:
        super().start()
        shares = [range(first, mail.DOMAINS, WARMING_CONNECTIONS) for first in range(WARMING_CONNECTIONS)]
        with ThreadPoolExecutor(WARMING_CONNECTIONS * len(self.policy_addresses)) as pool:
            tasks = [pool.submit(self._warm, address, share) for address in self.policy_addresses for share in shares]
        for task in tasks:
            task.result()
        _wait_until_settled(self)

    @staticmethod
    def _warm(address: str, domains: range) -> None:
        """Send a mail from each domain. Its triplet is new to the cluster, and does not occur in the load."""
        word = mail.sender_word(address)
        with PolicyClient(f"inet:{address}") as postfix:
            for domain in domains:
                postfix.ask(
                    client_address="92.0.0.1",
                    client_name="unknown",
                    sender=f"{word}@{mail.name_of(domain)}",
                    recipient="warm-up@example.test",
                    instance=f"{word}.{domain}",
                )


class MovedServed(Served):
    """`serve` at the site that has moved in from postgrey."""

    def start(self) -> None:
        super().start()
        _move_in(self, self._python)

    def measure(self, window: Window) -> Sample:
        return _measure_moved(self, super().measure, window)


class AgedServed(Served):
    """`serve` with full tables."""

    def __init__(self, directory: Path, age: Age) -> None:
        super().__init__(directory)
        self._age = age

    def start(self) -> None:
        super().start()
        _age(self, self._age)
        for name, policy in zip(self._names, self.policy_addresses, strict=True):
            self._serve(name, policy)
        self._wait_until_ready()
        _wait_until_settled(self)

    def measure(self, window: Window) -> Sample:
        return _with_turnover(super().measure(window), self, self._age)


class Failover(Served):
    """`serve`, asked at the two followers. The leader is killed when the measured time begins."""

    def measure(self, window: Window) -> Sample:
        states = [self._client(name).status() for name in self._names]
        (place,) = [number for number, state in enumerate(states) if state["id"] == state["leader"]]
        leader = self.children[place]
        survivors = Servers(self.directory)
        survivors.children = [child for child in self.children if child is not leader]
        endpoints = [address for number, address in enumerate(self.policy_addresses) if number != place]
        return client.measure(window, "policy", endpoints, survivors, on_begin=leader.kill)


class Embedded(Nodes):
    """Nodes that run `benchmarks.throughput.caller`.

    `python` may be the interpreter of another checkout. `defaults` leaves DNS and the mail log switched on.
    """

    module = "benchmarks.throughput.caller"
    names = NAMES

    def __init__(
        self,
        directory: Path,
        *,
        call: str = "submit",
        python: Path | None = None,
        extension: bool = True,
        defaults: bool = False,
    ) -> None:
        super().__init__(directory)
        self._command = [python or sys.executable, "-P", "-m", self.module, call]
        self._has_extension, self._has_defaults = extension, defaults

    def start(self) -> None:
        self.form_cluster()
        self.ask(self.children[0], "configure")

    def form_cluster(self) -> None:
        # The nodes see this folder and nothing else of the checkout, so that each Python imports its own raftcluster.
        (self.directory / "benchmarks").symlink_to(ROOT / "benchmarks")
        self._spawn_all()
        dns = _start_name_server(self) if self._has_defaults else ""
        addresses, first = _addresses(len(self.names)), self.children[0]
        for child, listen in zip(self.children, addresses, strict=True):
            token = "" if child is first else self.ask(first, "invite", child.name)
            self._extension = self.ask(child, str(self.directory / child.name), listen, addresses[0], token, dns)
        self.wait_for_voters()

    def _spawn_all(self) -> None:
        environment = {**_environment(extension=self._has_extension), "PYTHONPATH": str(self.directory)}
        for name in self.names:
            self.spawn(name, self._command, env=environment, pipes=True)

    def measure(self, window: Window) -> Sample:
        return complete(super().measure(window), self.directory, self._extension if self._has_extension else IN_USE)


class MovedEmbedded(Embedded):
    """Callers inside the nodes, with DNS and the mail log, at the site that has moved in from postgrey."""

    def __init__(self, directory: Path, *, call: str, python: Path | None = None) -> None:
        super().__init__(directory, call=call, python=python, defaults=True)
        self._python = python

    def start(self) -> None:
        super().start()
        _move_in(self, self._python)

    def measure(self, window: Window) -> Sample:
        return _measure_moved(self, super().measure, window)


class AgedEmbedded(Embedded):
    """`check_many` with full tables."""

    def __init__(self, directory: Path, age: Age) -> None:
        super().__init__(directory, call="check_many")
        self._age = age

    def start(self) -> None:
        super().start()
        _age(self, self._age)
        self._spawn_all()
        for child in self.children:  # All begin at once, because each waits for a quorum.
            child.tell(json.dumps([str(self.directory / child.name), "", "", "", ""]))
        for child in self.children:
            child.line(START_SECONDS)
        self.wait_for_voters()
        _wait_until_settled(self)

    def measure(self, window: Window) -> Sample:
        return _with_turnover(super().measure(window), self, self._age)
