"""The child of a `ServiceProcess` ends when its program does, and with nothing else."""

import os
import secrets
import signal
import subprocess
import sys
import zipfile
from contextlib import ExitStack, suppress
from pathlib import Path
from types import SimpleNamespace

import psutil
import pytest

import raftcluster
from raftcluster.assembly import node_process, watchdog
from raftcluster.internal.system.launcher import lock_holder
from tests.support.children import Child
from tests.support.helpers import PATIENCE_SECONDS, eventually, free_ports

pytestmark = pytest.mark.slow

PROGRAMS = str(Path(__file__).with_name("parent_programs.py"))
APP = """
import ctypes, subprocess, sys

from raftcluster.extension import Extension


class Probe(Extension):
    name = "probe"

    def status(self):
        # In place of -I, which would hide the hash seed, the child has these two and none of the variables.
        is_isolated = sys.flags.safe_path and sys.flags.no_user_site
        flags = [is_isolated, sys.flags.optimize, sys.flags.utf8_mode, sys.warnoptions[-1:]]
        return {"probe_flags": flags, "probe_status": subprocess.run(["false"]).returncode}


class Hanging(Extension):
    name = "hanging"

    def close(self):
        ctypes.PyDLL(None).sleep(3600)  # It keeps the GIL.
"""


@pytest.fixture
def data(tmp_path):
    raftcluster.init(tmp_path / "data", cluster="shop", node="a", listen=("127.0.0.1", *free_ports(1)), mail=False)
    return tmp_path / "data"


@pytest.fixture
def app(tmp_path, monkeypatch):
    """The folder of the module `probes`."""
    (tmp_path / "code").mkdir()
    (tmp_path / "code/probes.py").write_text(APP)
    monkeypatch.syspath_prepend(tmp_path / "code")
    return tmp_path / "code"


@pytest.fixture
def cleanup():
    with ExitStack() as stack:
        yield stack


@pytest.fixture
def start(tmp_path, cleanup):
    def start(name, directory, *flags, **variables):
        words = [sys.executable, *flags, PROGRAMS, name, str(directory)]
        program = Child(name, words, tmp_path / f"{name}.log", env=os.environ | variables, pipes=True)
        cleanup.callback(program.kill)
        return program

    return start


def node_of(program, data, cleanup):
    """Wait for the program's start, and return its node's process."""
    assert program.line(PATIENCE_SECONDS) == "ready"
    for child in program.counters.children():
        cleanup.callback(kill, child)
    return psutil.Process(lock_holder(data))


def kill(process):
    with suppress(psutil.NoSuchProcess):
        process.kill()


def has_exited(process):
    try:
        return process.status() == psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return True


def assert_node_answers(program):
    program.tell("value")
    assert program.line(PATIENCE_SECONDS) == "value False"


def assert_closed_in_order(node, data):
    eventually(lambda: has_exited(node), PATIENCE_SECONDS)
    assert list(raftcluster.read_events(data))[-1]["event"] == "node-stopped"
    assert not (data / "workers.sock").exists()


@pytest.mark.parametrize(
    "name", ["started_by_thread", "with_exited_fork", "with_closed_streams", "under_gevent", "waiting_in_greenlet"]
)
def test_node_runs_until_the_program_leaves_the_block(name, start, data, cleanup):
    program = start(name, data)
    node = node_of(program, data, cleanup)
    assert_node_answers(program)
    program.process.stdin.close()
    assert program.process.wait(PATIENCE_SECONDS) == 0, program.tail()
    assert has_exited(node)
    assert_closed_in_order(node, data)
    assert "program's log: raftcluster.service: stopping" in program.tail()
    assert "without closing" not in program.tail()


def test_no_file_of_the_node_takes_the_place_of_a_closed_stream(start, data, cleanup):
    node = node_of(start("with_closed_streams", data), data, cleanup)
    assert os.readlink(f"/proc/{node.pid}/fd/1") == os.devnull


def test_node_survives_signals_that_the_program_handles(start, data, cleanup):
    program = start("handling_signals", data)
    node = node_of(program, data, cleanup)
    os.killpg(program.process.pid, signal.SIGINT)  # A terminal sends Ctrl-C to the whole process group.
    assert program.line(PATIENCE_SECONDS) == "handled"
    # systemd signals every process of a unit.
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGQUIT, signal.SIGUSR1):
        node.send_signal(number)
        eventually(lambda name=number.name: f"{name} is ignored" in program.tail(), PATIENCE_SECONDS)
    assert_node_answers(program)
    assert program.tail().count("SIGINT is ignored") == 1


def test_node_closes_after_the_program_is_killed_while_its_forks_live(start, data, cleanup):
    program = start("with_living_forks", data)
    node = node_of(program, data, cleanup)
    forks = [each for each in program.counters.children() if each != node]
    program.process.kill()
    assert_closed_in_order(node, data)
    assert [has_exited(each) for each in forks] == [False, False]
    assert "WARNING raftcluster.service: the program has ended without closing its node" in program.tail()
    assert "INFO raftcluster.service: stopping" in program.tail()


@pytest.mark.parametrize("name", ["replaced_by_exec", "exiting_without_leaving"])
def test_node_closes_when_the_program_ends_inside_the_block(name, start, data, cleanup):
    program = start(name, data)
    node = node_of(program, data, cleanup)
    program.tell("go on")
    assert_closed_in_order(node, data)


def test_restarted_program_waits_for_the_node_of_the_killed_one(start, data, cleanup):
    killed = start("started_by_thread", data)
    node = node_of(killed, data, cleanup)
    node.suspend()  # It is slow to close.
    killed.process.kill()
    restarted = start("plain", data)
    eventually(lambda: f"process {node.pid} still uses" in restarted.tail(), PATIENCE_SECONDS)
    node.resume()
    assert node_of(restarted, data, cleanup) != node
    assert_node_answers(restarted)


@pytest.mark.nightly
def test_node_that_hangs_is_killed_after_its_program(start, data, cleanup):
    killed = start("plain", data)
    node = node_of(killed, data, cleanup)
    node.suspend()  # Like a thread that never releases the GIL, this keeps all of its threads from running.
    killed.process.kill()
    restarted = start("plain", data)
    assert node_of(restarted, data, cleanup) != node
    assert has_exited(node)
    eventually(lambda: "has outlived its program" in killed.tail(), PATIENCE_SECONDS)


def test_watchdog_kills_only_after_the_program_has_ended(monkeypatch):
    looks = iter([True] * 1000 + [False] * 80)
    killed = []
    monkeypatch.setattr(watchdog, "_program_exists", lambda: next(looks))
    monkeypatch.setattr(watchdog, "time", SimpleNamespace(sleep=lambda seconds: None))
    monkeypatch.setattr(watchdog, "os", SimpleNamespace(getppid=lambda: 7, kill=lambda *given: killed.append(given)))
    watchdog.main(7, 20)
    assert (killed, list(looks)) == ([(7, signal.SIGKILL)], [])


def test_watchdog_runs_from_a_zip_archive(tmp_path):
    with zipfile.ZipFile(tmp_path / "program.pyz", "w") as archive:
        archive.write(watchdog.__file__, "raftcluster/assembly/watchdog.py")
    node = f"""
import os, subprocess, sys
path = {str(tmp_path / "program.pyz/raftcluster/assembly/watchdog.py")!r}
subprocess.run([sys.executable, "-P", "-S", "-c", {watchdog.PROGRAM!r}, path, str(os.getpid()), "0"])
"""
    done = subprocess.run([sys.executable, "-c", node], capture_output=True, text=True, timeout=PATIENCE_SECONDS)
    assert done.returncode == -signal.SIGKILL, done.stderr


@pytest.mark.parametrize("end", ["closed", "killed"])
def test_watchdog_survives_signals_and_ends_with_the_node(end, start, data, cleanup):
    program = start("plain", data)
    node = node_of(program, data, cleanup)
    (dog,) = (each for each in node.children() if watchdog.__file__ in each.cmdline())
    dog.terminate()
    assert_node_answers(program)
    assert not has_exited(dog)
    if end == "closed":
        program.process.stdin.close()
    else:
        node.kill()
    eventually(lambda: has_exited(dog), PATIENCE_SECONDS)


def test_leaving_the_block_kills_a_child_that_hangs_with_the_gil(data, app, monkeypatch, caplog):
    monkeypatch.setattr(node_process, "KILL_SECONDS", 1)
    with raftcluster.ServiceProcess(data, app="probes:Hanging") as service:
        node = psutil.Process(lock_holder(data))
        service.worker.config.set("key", 1, deadline=PATIENCE_SECONDS)
    assert not node.is_running()
    assert f"killing the node's process {node.pid}" in caplog.text
    with raftcluster.Node.open(data) as reopened:
        assert reopened.config.get("key") == 1


def test_child_sees_the_exit_status_of_commands_although_the_program_ignores_sigchld(start, data, app, cleanup):
    node_of(start("ignoring_sigchld", data, APP="probes:Probe", PYTHONPATH=str(app)), data, cleanup)
    assert raftcluster.Client(data).status()["probe_status"] == 1


def test_serve_does_not_inherit_an_ignored_sigchld_or_a_blocked_sigterm(data, app, tmp_path, cleanup):
    words = ["env", "--ignore-signal=CHLD", "--block-signal=TERM", sys.executable, "-m", "raftcluster"]
    words += ["-C", str(data), "serve", "--app", "probes:Probe"]
    serve = Child("serve", words, tmp_path / "serve.log", env=os.environ | {"PYTHONPATH": str(app)})
    cleanup.callback(serve.kill)
    eventually(lambda: "runs in" in serve.tail(), PATIENCE_SECONDS)
    assert raftcluster.Client(data).status()["probe_status"] == 1
    serve.process.terminate()
    assert serve.process.wait(PATIENCE_SECONDS) == 0


def test_child_has_the_interpreter_options_of_its_program(start, data, app, cleanup):
    flags = ["-I", "-O", "-Xutf8", "-Wignore::UserWarning"]
    program = start("with_app", data, *flags, APP=f"{app}/probes.py:Probe", PYTHONHOME=str(app))
    node_of(program, data, cleanup)
    assert raftcluster.Client(data).status()["probe_flags"] == [1, 1, 1, ["ignore::UserWarning"]]


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGKILL])
def test_child_ends_if_the_program_is_interrupted_while_the_cluster_forms(number, start, tmp_path, cleanup):
    (tmp_path / "secret").write_text(secrets.token_hex(32))
    peers = ",".join(f"{name}=127.0.0.1:{port}" for name, port in zip("abc", free_ports(3), strict=True))
    program = start("waiting_for_roster", tmp_path / "a", PEERS=peers, SECRET=str(tmp_path / "secret"))
    eventually(lambda: program.alive() and (tmp_path / "a/control.sock").exists(), PATIENCE_SECONDS)
    (child,) = program.counters.children()
    cleanup.callback(kill, child)
    assert (tmp_path / "secret").read_text() not in " ".join([*child.cmdline(), *child.environ().values()])
    program.process.send_signal(number)
    eventually(lambda: has_exited(child), PATIENCE_SECONDS)
    if number == signal.SIGINT:
        assert program.line(PATIENCE_SECONDS) == "interrupted"


def test_fork_waits_for_a_handler_that_writes_a_record_of_the_node(start, data):
    assert start("forking_while_logging", data).line(PATIENCE_SECONDS) == "the fork can log"
