"""`raftcluster serve` as the process that an init system starts and stops."""

import signal
import smtplib
import socket
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from raftcluster.assembly.client import Client
from raftcluster.errors import RaftclusterError
from raftcluster.storage.directory import files_below
from tests.support import commands
from tests.support.children import Child
from tests.support.helpers import eventually, free_ports
from tests.support.policy_client import PolicyClient
from tests.support.served import program, started

pytestmark = [pytest.mark.usefixtures("real_nodes"), pytest.mark.slow]


def run(directory: Path, *arguments: str, given: str = "") -> subprocess.CompletedProcess[str]:
    """Run the command in a subprocess, and wait for it to exit."""
    command = [*program(), "-C", str(directory), *arguments]
    return subprocess.run(command, input=given, capture_output=True, text=True, check=False, timeout=60)


@pytest.fixture
def directory(tmp_path: Path) -> Path:
    """A cluster of one, not yet started, at ports that were free a moment ago."""
    (port,) = free_ports(1)
    made = commands.run(tmp_path / "mx1", "init", "--name", "mail", "--node", "mx1", "--listen", f"127.0.0.1:{port}")
    assert made.returncode == 0, made.stderr
    return tmp_path / "mx1"


@pytest.fixture
def node(directory: Path, tmp_path: Path) -> Iterator[Child]:
    child = serve(directory, tmp_path)
    yield child
    child.kill()


def serve(directory: Path, tmp_path: Path) -> Child:
    arguments = [*program(), "-C", str(directory), "serve", "--policy", f"unix:{tmp_path}/policy", "--deadline", "30s"]
    child = started("mx1", arguments, tmp_path / "log")
    eventually(lambda: child.alive() and is_serving(directory))
    return child


def is_serving(directory: Path) -> bool:
    try:
        return bool(Client(directory / "control.sock").status()["policy"])
    except RaftclusterError:
        return False


def first_seen(directory: Path) -> int:
    """Return the cluster time at which the sender of `ask_policy` was first seen."""
    explained = Client(directory / "control.sock").greylist.explain("192.0.2.7", "a@example.net", "b@example.org")
    return int(explained["first_seen_ms"])


def ask_policy(tmp_path: Path, instance: str) -> str:
    with PolicyClient(f"unix:{tmp_path}/policy") as client:
        return client.ask(instance=instance)


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
def test_serve_shuts_down_cleanly_on_a_signal_and_keeps_its_state(
    node: Child, directory: Path, tmp_path: Path, number: signal.Signals
) -> None:
    assert ask_policy(tmp_path, "1") == "DEFER_IF_PERMIT 4.2.0 Greylisted, retry in 180 s"
    seen = first_seen(directory)
    node.process.send_signal(number)
    assert node.process.wait(60) == 0
    assert not (directory / "control.sock").exists()
    assert not (tmp_path / "policy").exists()
    assert "Traceback" not in node.tail()
    assert "check_policy_service { unix:" in node.tail()
    assert "choose a socket below Postfix's queue directory" in node.tail()
    again = serve(directory, tmp_path)
    assert ask_policy(tmp_path, "2").startswith("DEFER_IF_PERMIT 4.2.0 Greylisted, retry in 1")
    assert first_seen(directory) == seen
    assert again.stop() == 0


def test_serve_restarts_with_its_state_after_sigkill(node: Child, directory: Path, tmp_path: Path) -> None:
    first = ask_policy(tmp_path, "1")
    seen = first_seen(directory)
    node.kill()
    assert (directory / "control.sock").exists()
    again = serve(directory, tmp_path)
    assert ask_policy(tmp_path, "1") == first  # The same instance and recipient get the same decision.
    assert first_seen(directory) == seen
    assert again.stop() == 0


def test_serve_reads_options_from_environment_variables(directory: Path, tmp_path: Path) -> None:
    variables = [f"RAFTCLUSTER_POLICY=unix:{tmp_path}/policy", "RAFTCLUSTER_DEADLINE=30s", "RAFTCLUSTER_WEB="]
    variables += [
        "RAFTCLUSTER_LOG_LEVEL=overridden",
        "RAFTCLUSTER_QUARANTAINE=127.0.0.1:1",
        "RAFTCLUSTER_SERVICE_HOST=a",
    ]
    command = ["env", *variables, *program(), "-C", str(directory), "serve"]
    refused = subprocess.run(command, capture_output=True, text=True, check=False, timeout=60)
    assert refused.returncode == 2
    assert "--log-level" in refused.stderr
    with ExitStack() as stack:
        child = Child("mx1", [*command, "--log-level", "info"], tmp_path / "log")
        stack.callback(child.kill)
        eventually(lambda: child.alive() and is_serving(directory))
        assert ask_policy(tmp_path, "1").startswith("DEFER_IF_PERMIT")
        finding = "RAFTCLUSTER_QUARANTAINE is ignored: did you mean RAFTCLUSTER_QUARANTINE?"
        assert finding in child.log.read_text()
        eventually(lambda: finding in commands.run(directory, "health").stdout)
        health = commands.run(directory, "health")
        assert health.returncode == 1
        assert "SERVICE_HOST" not in health.stdout


def test_second_serve_on_the_same_directory_fails_with_a_one_line_error(node: Child, directory: Path) -> None:
    refused = run(directory, "serve", "--policy", "none")
    assert refused.returncode == 8
    assert refused.stderr.startswith("error: ")
    assert refused.stderr.count("\n") == 1
    assert str(directory) in refused.stderr
    assert node.alive()


def test_serve_exits_9_and_cleans_up_if_the_policy_address_is_in_use(directory: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as held:
        address = f"inet:127.0.0.1:{held.getsockname()[1]}"
        refused = run(directory, "serve", "--policy", address)
    assert refused.returncode == 9
    assert f"error: cannot listen at {address}" in refused.stderr
    assert "Traceback" not in refused.stderr
    assert not (directory / "control.sock").exists()


@pytest.mark.parametrize(
    ("verb", "sign"), [(("config", "watch", "--since", "0"), "mail/limit"), (("status", "--watch"), '"term"')]
)
def test_watch_commands_print_until_interrupted(
    node: Child, directory: Path, tmp_path: Path, verb: tuple[str, ...], sign: str
) -> None:
    Client(directory / "control.sock").config.set("mail/limit", 5)
    watching = Child("watch", [*program(), "-C", str(directory), *verb, "--json"], tmp_path / "watch", pipes=True)
    assert sign in watching.line(60)
    watching.process.send_signal(signal.SIGINT)
    assert watching.process.wait(60) == 0
    assert watching.stop() == 0
    assert watching.tail() == ""


@pytest.mark.nightly
@pytest.mark.parametrize(
    ("arguments", "code"),
    [
        (("serve",), 8),
        (("serve", "--policy", "nonsense"), 4),
        (("serve", "--deadline", "soon"), 2),
        (("join", "127.0.0.1:1"), 4),
        (("init",), 2),
    ],
)
def test_startup_errors_set_the_exit_code_without_printing_a_traceback(
    tmp_path: Path, arguments: tuple[str, ...], code: int
) -> None:
    refused = run(tmp_path / "none", *arguments, given="no token\n")
    assert refused.returncode == code, refused.stderr
    assert "Traceback" not in refused.stderr


@pytest.mark.parametrize(("files", "connections"), [("256:4096", 300), ("256:256", 128)])
def test_serve_answers_requests_under_resource_limits(
    directory: Path, tmp_path: Path, files: str, connections: int
) -> None:
    limited = ["prlimit", f"--nofile={files}", "--as=4000000000", *program()]
    child = Child(
        "mx1",
        [*limited, "-C", str(directory), "serve", "--policy", f"unix:{tmp_path}/policy", "--deadline", "30s"],
        tmp_path / "log",
    )
    with ExitStack() as stack:
        stack.callback(child.kill)
        eventually(lambda: child.alive() and is_serving(directory))
        child.process.send_signal(signal.SIGHUP)
        eventually(lambda: child.alive() and "SIGHUP is ignored" in child.tail())
        first = stack.enter_context(PolicyClient(f"unix:{tmp_path}/policy"))
        for _ in range(299):
            stack.enter_context(socket.socket(socket.AF_UNIX)).connect(str(tmp_path / "policy"))
        eventually(lambda: Client(directory / "control.sock").status()["policy"]["connections"] == connections)
        assert first.ask().startswith("DEFER_IF_PERMIT")
        eventually(lambda: "Rejected" in commands.run(directory, "logs").stdout)
    assert "Traceback" not in child.tail()


def test_init_and_destroy_ignore_the_lost_and_found_directory(tmp_path: Path) -> None:
    volume, (port,) = tmp_path / "volume", free_ports(1)
    found = volume / "lost+found" / "#12"
    found.parent.mkdir(parents=True)
    found.touch()
    made = commands.run(
        volume, "init", "--name", "mail", "--node", "mx1", "--listen", f"127.0.0.1:{port}", "--no-firewall"
    )
    assert made.returncode == 0, made.stderr
    assert found not in files_below(volume), "only root may read it"
    with ExitStack() as stack:
        stack.callback(serve(volume, tmp_path).kill)
        assert "lost+found" not in commands.run(volume, "destroy", "--dry-run").stdout
        assert commands.run(volume, "destroy", "--confirm", "mail").returncode == 0
    assert sorted(volume.rglob("*")) == [found.parent, found]


def test_destroy_keeps_postfix_lookup_tables(directory: Path, tmp_path: Path) -> None:
    tables, (port,) = tmp_path / "tables", free_ports(1)
    options = ["--policy", f"unix:{tmp_path}/policy", "--files", str(tables), "--quarantine", f"127.0.0.1:{port}"]
    with ExitStack() as stack:
        child = Child("mx1", [*program(), "-C", str(directory), "serve", *options], tmp_path / "log")
        stack.callback(child.kill)
        eventually(lambda: child.alive() and is_serving(directory))
        assert commands.run(directory, "files", "put", "a.txt", "-", "--wait", "60s", given="ann\n").returncode == 0
        with smtplib.LMTP("127.0.0.1", port, "localhost", timeout=60) as postfix:
            postfix.sendmail("a@example.net", ["b@example.org"], "Subject: held\n\ntext\n")
        plan = commands.run(directory, "destroy", "--dry-run").stdout
        assert f"remove {directory}/quarantine" in plan
        assert f"leave the tables in {tables}" in plan
        assert "for you to do: remove the quarantine's FILTER rule" in plan
        assert commands.run(directory, "destroy", "--confirm", "mail").returncode == 0
        eventually(lambda: not directory.exists())  # The server removes the empty directory last.
    assert (tables / "a.txt").read_text() == "ann\n"
