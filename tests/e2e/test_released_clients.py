"""The command line and a worker of one release, with a node of another. The releases come from the git history.

`test_mixed_workers.py` makes every kind of call between the newest release and this version.
"""

import json
import smtplib
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from raftcluster import MissingPrivilege, Unavailable
from tests.mail.quarantine.single_host import MESSAGE, send
from tests.released.releases import PREDECESSOR, environment
from tests.support.checkout import ROOT
from tests.support.children import Child
from tests.support.helpers import eventually, free_ports
from tests.support.served import SECONDS
from tests.support.smtp_server import SmtpServer

OUTDATED = "2.0.1"
CURRENT = "this version"
CHECK = """
import sys, raftcluster
with raftcluster.Worker(sys.argv[1]) as worker:
    verdict = worker.greylist.check(client="192.0.2.7", sender="a@example.net", recipient="b@example.org")
    print(verdict.action, verdict.degraded)
"""

Code = Callable[[str], Path]


class Host:
    """A running node, and clients of any release beside it."""

    def __init__(self, folder: Path, code: Code, release: str, running: ExitStack) -> None:
        self._folder = folder
        self._code = code
        self._socket = str(folder / "workers.sock")
        self._program = ["-m", "raftcluster.cli", "-C", str(folder / "data")]
        port, self.lmtp_port = free_ports(2)
        self.mail_server = running.enter_context(SmtpServer())
        self.output(release, "init", "--name=test", "--node=mx1", f"--listen=127.0.0.1:{port}", "--no-firewall")
        options = ["--policy", f"unix:{folder / 'policy.sock'}", "--workers", self._socket]
        options += [f"--quarantine=127.0.0.1:{self.lmtp_port}", f"--release=127.0.0.1:{self.mail_server.port}"]
        command = [sys.executable, "-P", *self._program, "serve", *options]
        self.node = Child("mx1", command, folder / "node.log", env=environment(code(release)))
        running.callback(self.node.kill)
        eventually(lambda: self.run(release, "health").returncode == 0, SECONDS, "the node is ready")
        self.output(release, "greylist", "settings", "on_unavailable=defer")

    def run(self, release: str, *words: str) -> subprocess.CompletedProcess[str]:
        return self._python(release, *self._program, *words)

    def output(self, release: str, *words: str) -> str:
        done = self.run(release, *words)
        assert done.returncode == 0, done.stderr
        return done.stdout

    def check(self, release: str) -> subprocess.CompletedProcess[str]:
        """Check a mail in a new worker."""
        return self._python(release, "-c", CHECK, self._socket)

    def _python(self, release: str, *words: str) -> subprocess.CompletedProcess[str]:
        env = environment(self._code(release))
        command = [sys.executable, "-P", *words]
        return subprocess.run(command, env=env, capture_output=True, text=True, timeout=SECONDS, check=False)


@pytest.fixture
def start(tmp_path: Path, installed: Code) -> Iterator[Callable[[str], Host]]:
    def code(release: str) -> Path:
        return ROOT if release == CURRENT else installed(release)

    with ExitStack() as running:
        yield lambda release: Host(tmp_path, code, release, running)


@pytest.mark.parametrize(("client", "node"), [(PREDECESSOR, CURRENT), (CURRENT, PREDECESSOR)])
def test_clients_and_nodes_of_the_newest_release_work_with_this_version(
    start: Callable[[str], Host], client: str, node: str
) -> None:
    host = start(node)
    assert host.check(client).stdout.split() == ["defer", "False"]
    host.output(client, "config", "set", "a/b", "1")
    assert host.output(node, "config", "get", "a/b").strip() == "1"
    assert "mx1" in host.output(client, "status")
    assert json.loads(host.output(client, "health", "--json"))["level"] == "ok"
    eventually(lambda: "a@example.net" in host.output(client, "logs", "--all-nodes"), SECONDS, "the check is logged")
    assert host.output(client, "greylist", "forget", "--client", "192.0.2.7").startswith("1 triplets forgotten")


def test_malware_is_released_only_on_request_at_a_node_of_the_newest_release(start: Callable[[str], Host]) -> None:
    host = start(PREDECESSOR)
    with smtplib.LMTP("127.0.0.1", host.lmtp_port, local_hostname="mx1", timeout=SECONDS) as client:
        client.ehlo()
        reply, _ = send(client, b"X-Virus-Status: Infected\r\n" + MESSAGE)
    message_id = reply.split()[-1]
    for count, words in enumerate((["1"], ["2", "--alone"])):
        refused = host.run(CURRENT, "quarantine", "release", message_id, *words, "--json")
        assert json.loads(refused.stdout)["error"]["code"] == "quarantine-malware"
        assert len(host.mail_server.taken) == count
        host.output(CURRENT, "quarantine", "release", message_id, *words, "--malware")
        assert len(host.mail_server.taken) == count + 1


@pytest.mark.parametrize(
    ("client", "node", "exit_code", "advice"),
    [
        (OUTDATED, CURRENT, MissingPrivilege.exit_code, "upgrade raftcluster for this client, and restart it"),
        (CURRENT, OUTDATED, Unavailable.exit_code, "upgrade all hosts to 3.0 first, or stop the nodes on all hosts"),
    ],
)
def test_clients_and_nodes_before_3_0_are_refused_with_advice(
    start: Callable[[str], Host], client: str, node: str, exit_code: int, advice: str
) -> None:
    host = start(node)
    for words in (["status"], ["config", "set", "a/b", "1"], ["logs", "--all-nodes"]):
        refused = host.run(client, *words)
        assert refused.returncode == exit_code, refused.stderr
        assert "a release before 3.0" in refused.stderr
        assert advice in refused.stdout + refused.stderr
        assert "no node answers" not in refused.stdout
    assert advice in host.run(client, "health").stdout
    assert "a/b" not in host.output(node, "audit")

    checked = host.check(client)
    assert checked.stdout.split() == ["defer", "True"], checked.stderr  # The cluster's `on_unavailable` applies.
    assert advice in checked.stderr

    refused = host.run(client, "destroy", "--this-host", "--dry-run")
    assert refused.returncode != 0
    assert "a release before 3.0" in refused.stderr
