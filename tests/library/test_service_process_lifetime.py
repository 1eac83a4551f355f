"""The child of a `ServiceProcess` ends when its program does, and with nothing else."""

from __future__ import annotations

import os
import secrets
import signal
import sys
from contextlib import ExitStack, suppress
from pathlib import Path

import psutil
import pytest

import raftcluster
from raftcluster.internal.system.launcher import lock_holder
from tests.support.children import Child
from tests.support.helpers import PATIENCE_SECONDS, eventually, free_ports

pytestmark = pytest.mark.slow

PROGRAMS = str(Path(__file__).with_name("parent_programs.py"))


@pytest.fixture
def data(tmp_path):
    raftcluster.init(tmp_path / "data", cluster="shop", node="a", listen=("127.0.0.1", *free_ports(1)), mail=False)
    return tmp_path / "data"


@pytest.fixture
def cleanup():
    with ExitStack() as stack:
        yield stack


@pytest.fixture
def start(tmp_path, cleanup):
    def start(name, directory, **variables):
        words = [sys.executable, PROGRAMS, name, str(directory)]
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


@pytest.mark.parametrize("name", ["started_by_thread", "with_exited_fork", "with_closed_streams", "under_gevent"])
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
