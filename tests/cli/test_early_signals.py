"""Signals that reach a command while it starts, also if it is PID 1, as in a container without an init."""

import os
import secrets
import signal
import subprocess
import sys
from pathlib import Path

import click
import pytest

from raftcluster import Node
from raftcluster.cli.entry import command_name, run
from raftcluster.cli.main import main
from tests.support.checkout import ROOT
from tests.support.children import Child
from tests.support.helpers import PATIENCE_SECONDS, free_ports

AS_PID_1 = ["unshare", "--pid", "--fork", "--kill-child", "--mount-proc"]
SCRIPT = [str(Path(sys.executable).with_name("raftcluster"))]
MODULE = [sys.executable, "-m", "raftcluster"]
SIGNAL_AT_EVENT = """
import os, sys

def signal_once(event, arguments):
    if event == {event!r} and {text!r} in str(arguments[:2]) and os.environ.pop("SIGNAL_PENDING", None):
        print("signaling", os.getpid(), flush=True)
        os.kill(os.getpid(), {number})

sys.addaudithook(signal_once)
"""
"""A `sitecustomize` module that signals its own process at the first matching audit event."""
IMPORTING_CLICK = ("import", "click")


def signaled(folder, command, moment, number):
    """Run `command`, which gets the signal `number` at `moment`, and wait until it has exited."""
    event, text = moment
    (folder / "sitecustomize.py").write_text(SIGNAL_AT_EVENT.format(event=event, text=text, number=int(number)))
    variables = {**os.environ, "PYTHONPATH": f"{folder}:{ROOT}", "SIGNAL_PENDING": "yes"}
    done = subprocess.run(command, env=variables, capture_output=True, text=True, timeout=PATIENCE_SECONDS, check=False)
    assert done.stdout.startswith("signaling"), done.stderr
    return done


def serve_arguments(folder, hosts=1):
    """Return the arguments with which the first of `hosts` hosts forms a cluster from a roster."""
    secret = folder / "secret"
    secret.write_text(secrets.token_hex(32))
    secret.chmod(0o600)
    peers = ",".join(f"mx{number}=127.0.0.1:{port}" for number, port in enumerate(free_ports(hosts), 1))
    roster = ["--name", "mail", "--peers", peers, "--node", "mx1", "--secret-file", str(secret)]
    return ["-C", str(folder / "mx1"), "serve", "--policy", "none", "--nameserver", "none", *roster]


def assert_orderly_stop_of_pid_1(done):
    assert done.stdout.startswith("signaling 1\n")
    assert done.returncode == 0, done.stderr
    assert "Traceback" not in done.stderr


@pytest.mark.root
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT], ids=["TERM", "INT"])
@pytest.mark.parametrize("program", [SCRIPT, MODULE, [*MODULE[:2], "raftcluster.cli"]], ids=["script", "module", "cli"])
def test_pid_1_stops_during_its_first_imports(tmp_path, program, number):
    command = [*AS_PID_1, *program, *serve_arguments(tmp_path)]
    assert_orderly_stop_of_pid_1(signaled(tmp_path, command, IMPORTING_CLICK, number))
    assert not (tmp_path / "mx1").exists()


@pytest.mark.root
@pytest.mark.parametrize(
    "moment", [("import", "lmdb"), ("os.rename", "VERSION"), ("os.rename", "node.json")], ids=lambda each: each[1]
)
def test_pid_1_stops_while_it_forms_and_then_starts_again(tmp_path, moment):
    command = [*AS_PID_1, *MODULE, *serve_arguments(tmp_path)]
    assert_orderly_stop_of_pid_1(signaled(tmp_path, command, moment, signal.SIGTERM))

    # The next start gets its signal while it opens the node.
    again = signaled(tmp_path, command, ("open", "mx1/tables"), signal.SIGINT)
    assert_orderly_stop_of_pid_1(again)
    assert "runs in" in again.stderr
    with Node.open(tmp_path / "mx1", nameservers="none", ready_seconds=PATIENCE_SECONDS) as node:
        assert node.name == "mx1"


@pytest.mark.root
def test_pid_1_stops_while_it_waits_for_the_other_hosts(tmp_path):
    command = [*AS_PID_1, *MODULE, *serve_arguments(tmp_path, hosts=3)]
    assert_orderly_stop_of_pid_1(signaled(tmp_path, command, ("socket.connect", "127.0.0.1"), signal.SIGTERM))
    assert not (tmp_path / "mx1" / "node.json").exists()


@pytest.mark.root
def test_pid_1_stops_while_it_joins_and_joins_at_its_next_start(tmp_path):
    arguments = serve_arguments(tmp_path, hosts=2)
    founder = Child("mx1", [*MODULE, *arguments], tmp_path / "log")
    try:
        command = [*AS_PID_1, *MODULE, "-C", str(tmp_path / "mx2"), *arguments[2:], "--node", "mx2"]
        assert_orderly_stop_of_pid_1(signaled(tmp_path, command, ("os.rename", "join.json"), signal.SIGTERM))
        again = signaled(tmp_path, command, ("open", "mx2/tables"), signal.SIGTERM)
        assert_orderly_stop_of_pid_1(again)
        assert "runs in" in again.stderr
    finally:
        founder.kill()


@pytest.mark.slow
def test_serve_ignores_sighup_during_its_first_imports(tmp_path):
    done = signaled(tmp_path, [*MODULE, "serve", "--help"], IMPORTING_CLICK, signal.SIGHUP)
    assert done.returncode == 0
    assert "Usage:" in done.stdout


@pytest.mark.slow
@pytest.mark.parametrize(
    "command",
    [
        [*MODULE, "-C", "serve", "status"],
        [*MODULE, "config", "get", "serve"],
        [sys.executable, "-c", "from raftcluster.cli.main import main; main()", "serve", "--help"],
    ],
    ids=["directory", "argument", "application"],
)
def test_other_commands_and_applications_still_die_of_sigterm(tmp_path, command):
    assert signaled(tmp_path, command, IMPORTING_CLICK, signal.SIGTERM).returncode == -signal.SIGTERM


@pytest.mark.parametrize("options", ["", "-C d", "-Cd", "--dir d", "--dir=d", "-C status --dir -x", "-C d --"])
def test_command_is_found_after_the_top_level_options(options):
    assert command_name([*options.split(), "serve", "--app", "a"]) == "serve"
    assert command_name(options.split()) is None


def test_command_is_found_after_every_option_that_click_knows():
    for option in main.params:
        assert isinstance(option, click.Option)
        for flag in option.opts:
            assert command_name([flag, *([] if option.is_flag else ["value"]), "serve"]) == "serve"


def test_entry_point_takes_the_arguments_of_a_click_command(monkeypatch, capsys):
    monkeypatch.setattr(sys, "argv", ["application", "serve", "--help"])
    handler = signal.getsignal(signal.SIGTERM)
    assert run(["--help"], prog_name="cluster", standalone_mode=False) == 0
    assert capsys.readouterr().out.startswith("Usage: cluster [-C DIR]")
    assert signal.getsignal(signal.SIGTERM) == handler
