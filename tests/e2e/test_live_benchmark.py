"""`./run bench --policy` against real nodes and postgrey on loopback, judged by what the servers have recorded."""

import re
import shlex
import signal
import socket
import subprocess
import sys
import tempfile
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from benchmarks.throughput.peers.ours import Served
from benchmarks.throughput.peers.postgrey import Postgrey
from raftcluster import Client
from tests.support.checkout import ROOT
from tests.support.children import Child
from tests.support.helpers import eventually, free_ports
from tests.support.name_server import NameServer

pytestmark = pytest.mark.nightly

TIMEOUT = 120
TRIALS = 2
"""The checks that each server gets before the load."""
ZONE = "blocklist.test"


class Site(Served):
    """Three nodes that have a block list, and a name server that keeps its questions."""

    def __init__(self, directory: Path, dns: NameServer) -> None:
        super().__init__(directory)
        self.dns = dns
        self.nodes: list[Client] = [self._client(name) for name in self._names]
        self.greylist = self.nodes[0].greylist

    def _options(self, name: str) -> list[str]:
        return ["--nameserver", self.dns.address]

    def heal(self) -> None:
        for place, address in enumerate(self.policy_addresses):
            if self.children[place].process.poll() is not None:
                self._serve(self._names[place], address)
                self.children[place] = self.children.pop()
        self._wait_until_ready()

    def decided(self) -> int:
        nodes = self.greylist.stats(consistency="linearizable")["nodes"]
        return sum(each["deferred"] + each["passed"] for each in nodes.values())

    def records(self) -> int:
        return self.greylist.stats(consistency="linearizable")["records"]

    def answers(self, place: int) -> Counter[str]:
        """Return the counters of one node's policy server."""
        return Counter(self.nodes[place].status()["policy"])

    def receive(self, client: str, sender: str, recipient: str) -> None:
        host, port = self.policy_addresses[0].split(":")
        request = f"request=smtpd_access_policy\nprotocol_state=RCPT\nclient_address={client}\n"
        with socket.create_connection((host, int(port)), TIMEOUT) as connection:
            connection.sendall(f"{request}sender={sender}\nrecipient={recipient}\n\n".encode())
            assert connection.recv(4096).startswith(b"action=DEFER")

    def run(self, command: str) -> str:
        program, *arguments = shlex.split(command)
        words = [Path(sys.executable).with_name(program), "-C", self.directory / "node0", *arguments]
        return subprocess.check_output(words, text=True, timeout=TIMEOUT)


class Bench(Child):
    """One run of the benchmark."""

    output = ""

    def wait_for(self, pattern: str) -> None:
        def is_next() -> bool:
            line = self.line(TIMEOUT)
            self.output += line + "\n"
            return bool(re.search(pattern, line))

        eventually(is_next, TIMEOUT, f"the benchmark prints {pattern}")

    def finish(self) -> int:
        code = self.process.wait(TIMEOUT)
        self.output += "\n".join([*self.rest(), self.tail()])
        print(self.output)
        assert "Traceback" not in self.output
        return code

    def row(self, name: str) -> list[int]:
        """Return how many checks wrote, went undecided and failed."""
        (line,) = [line for line in self.output.splitlines() if line.startswith(f"{name} ")]
        return [int(word.replace(",", "")) for word in line.split()[1:4]]


Start = Callable[..., Bench]


def exported(node: Client) -> list[str]:
    node.greylist.stats(consistency="linearizable")  # The node catches up.
    return sorted(line for line in node.greylist.records.export() if line.startswith('{"key"'))


@pytest.fixture
def bench(tmp_path: Path) -> Iterator[Start]:
    def start(*addresses: str, seconds: int = 1, connections: int = 6) -> Bench:
        options = ["--seconds", str(seconds), "--connections", str(connections), "--policy", *addresses]
        run = Bench("bench", [str(ROOT / "run"), "bench", *options], tmp_path / "bench.log", pipes=True)
        runs.callback(run.kill)
        return run

    with ExitStack() as runs:
        yield start


@pytest.fixture(scope="module")
def shared_site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    with NameServer() as dns:
        site = Site(tmp_path_factory.mktemp("site"), dns)
        try:
            site.start()
            yield site
        finally:
            site.stop()


@pytest.fixture
def site(shared_site: Site) -> Site:
    shared_site.heal()
    shared_site.greylist.configure({"on_unavailable": "pass", "clients": "all", "training": False, "dnsbl": ZONE})
    return shared_site


def test_benchmark_reports_the_correct_number_of_writes(site: Site, bench: Start) -> None:
    for client, recipient in [("45.0.0.7", "g@example.test"), ("240.0.0.1", "g@not-raftcluster-bench.invalid")]:
        site.receive(client, "real@g-mail", recipient)
    real = [line for line in exported(site.nodes[0]) if "real@g-mail" in line]
    assert len(real) == 2
    asked = len(site.dns.asked)
    for seconds in (7, 1):  # The first run outlasts the greylist's delay.
        decided, records = site.decided(), site.records()
        run = bench(*site.policy_addresses, seconds=seconds)
        assert run.finish() == 0
        wrote, _, _ = run.row("total")
        assert site.decided() - decided == wrote + 3 * TRIALS
        assert site.records() - records == (wrote + 1) // 2 + 3 * TRIALS
        assert run.output.startswith("Warning: this adds records")
        assert re.search(rf"{seconds}/{seconds} s .*writes a second.*p50 \d.*p99 \d", run.output, re.DOTALL)
    assert site.greylist.stats()["clients"] == 0
    assert [name for name in site.dns.asked[asked:] if f".0.0.127.{ZONE}" not in name] == []  # The nodes' own probes.

    (command,) = set(re.findall(r"(?m)^ +(raftcluster .*)", run.output))
    site.run(command)
    assert [exported(node) for node in site.nodes] == [real] * 3


def test_benchmark_succeeds_when_only_suspicious_clients_are_greylisted(site: Site, bench: Start) -> None:
    site.greylist.configure({"clients": "suspicious"})
    decided = site.decided()
    run = bench(site.policy_addresses[0])
    assert run.finish() == 0
    assert site.decided() - decided == run.row("total")[0] + 1  # The second trial is exempt.


def test_benchmark_aborts_if_the_server_does_not_greylist(site: Site, bench: Start) -> None:
    site.greylist.configure({"training": True})
    decided = site.decided()
    run = bench(*site.policy_addresses)
    assert run.finish() == 1
    assert "did not greylist a new sender" in run.output
    assert site.decided() - decided == 1


def test_killing_the_benchmark_closes_its_connections(site: Site, bench: Start) -> None:
    run = bench(*site.policy_addresses, seconds=600)
    run.wait_for("warm-up")
    run.kill()
    eventually(lambda: site.nodes[0].status()["policy"]["connections"] == 0, TIMEOUT, "the connections are closed")


@pytest.mark.parametrize("on_unavailable", ["pass", "local"])
def test_benchmark_reports_node_failures_and_quorum_loss(site: Site, bench: Start, on_unavailable: str) -> None:
    site.greylist.configure({"on_unavailable": on_unavailable})
    survivor, _, victim = site.policy_addresses
    before = site.answers(0)
    run = bench(*site.policy_addresses, seconds=600)
    run.wait_for("1/600 s")
    site.children[2].kill()
    run.wait_for(f"{victim}: connection refused")
    site.children[1].kill()
    run.wait_for(r" 0 wrote +[1-9][\d,]* undecided")
    site.heal()
    run.wait_for(r" 0 undecided +0 failed$")
    run.process.send_signal(signal.SIGINT)

    assert run.finish() == 130
    assert re.search("Interrupted.*writes a second.*no quorum.*greylist forget", run.output, re.DOTALL)
    after = site.answers(0)
    counted = {key: after[key] - before[key] for key in ("requests", "degraded", "overdue")}
    undecided = counted["degraded"] + counted["overdue"]
    assert run.row(survivor) == [counted["requests"] - TRIALS - undecided, undecided, 0]
    assert run.row(victim)[2] > 0


def test_benchmark_can_run_against_postgrey(bench: Start) -> None:
    with tempfile.TemporaryDirectory() as directory:  # The user postgrey cannot reach pytest's directories.
        postgrey = Postgrey(Path(directory))
        try:
            postgrey.start()
            (server,) = postgrey.children
            run = bench(f"inet:{postgrey.address}")
            assert run.finish() == 0
            wrote, _, _ = run.row("total")
            assert server.log.read_text().count("action=greylist") == wrote + TRIALS

            run = bench(postgrey.address, seconds=6)
            run.wait_for("warm-up")
            server.kill()
            assert run.finish() == 1
            assert "Failed checks got no answer" in run.output
        finally:
            postgrey.stop()


def test_load_begins_when_a_slow_postgrey_has_accepted_all_connections(bench: Start) -> None:
    with tempfile.TemporaryDirectory() as directory:
        postgrey = Postgrey(Path(directory), sync_delay_ms=2)
        try:
            postgrey.start()
            run = bench(postgrey.address, connections=300)
            run.wait_for("warm-up")
            _, waiting, *_ = subprocess.check_output(["ss", "-Hltn", "src", postgrey.address], text=True).split()
            assert waiting == "0"
            run.finish()
            # On a busy machine, a retry may come after postgrey's delay. It then passes, and counts as undecided.
            wrote, _, failed = run.row("total")
            assert wrote > 0
            assert failed == 0
        finally:
            postgrey.stop()


def test_benchmark_aborts_if_any_address_is_unreachable(site: Site, bench: Start) -> None:
    (port,) = free_ports(1)
    run = bench(site.policy_addresses[0], f"127.0.0.1:{port}")
    assert run.finish() == 1
    assert f"no answer from 127.0.0.1:{port}: Connection refused" in run.output
    assert "warm-up" not in run.output


def test_benchmark_rejects_a_server_that_speaks_another_protocol(bench: Start, tmp_path: Path) -> None:
    with socket.create_server(str(tmp_path / "s"), family=socket.AF_UNIX) as listener:
        listener.settimeout(TIMEOUT)
        run = bench(f"unix:{tmp_path}/s")
        with listener.accept()[0] as connection:
            connection.sendall(b"220 mx1 ESMTP\r\n")
            assert run.finish() == 1
    assert "is not a policy server: it answered '220 mx1 ESMTP'" in run.output
