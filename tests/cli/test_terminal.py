"""Stored text cannot inject terminal control codes or forge columns. Piped output is unchanged."""

import os
import re
import subprocess
import sys
import tty
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, redirect_stderr, redirect_stdout, suppress

import pytest

from raftcluster.cli import common
from raftcluster.cli.main import main
from raftcluster.internal.throttling import progress
from raftcluster.testing import Cluster
from tests.support.builders import make_control_server
from tests.support.checkout import ROOT
from tests.support.commands import run
from tests.support.helpers import eventually

pytestmark = pytest.mark.usefixtures("real_nodes")

HOSTILE = "a\x1b]x;title\x07\x9b2J\x08\u202eb"
STYLES = re.compile(r"\x1b\[[01]m")
"""The commands print the titles of tables in bold."""


@pytest.fixture(scope="module")
def node():
    with Cluster(1, replay=False) as cluster:
        node = cluster[0]
        with closing(make_control_server(node, node._directory.path / "control.sock")) as server:
            server.start()
            node.config.set("a/text", f"{HOSTILE}\r\tend\n", reason=HOSTILE)
            node.files.put("a.txt", "first\n")
            node.files.put("a.txt", "a\x9b2J\u202eb\n", force=True)
            node.greylist.check(client="192.0.2.7", sender=f"{HOSTILE}  x@example.net", recipient="box@example.org")
            node.notifications.publish("info", HOSTILE)
            yield node


def at_terminal(node, command: str) -> str:
    """Run a command whose output goes to a real terminal, and return all that it has printed."""
    reading, writing = os.openpty()
    tty.setraw(writing)

    def read() -> bytes:
        printed = b""
        with suppress(OSError):  # Linux reports the end of a terminal as an error.
            while piece := os.read(reading, 65_536):
                printed += piece
        os.close(reading)
        return printed

    with ThreadPoolExecutor(1) as pool:
        printed = pool.submit(read)
        with open(writing, "w", encoding="utf-8") as terminal, redirect_stdout(terminal), redirect_stderr(terminal):
            main(["-C", str(node._directory.path), *command.split()], standalone_mode=False)
        return printed.result().decode()


@pytest.mark.slow
@pytest.mark.parametrize(
    "command",
    [
        "config get a/text",
        "config log",
        "audit",
        "files get a.txt",
        "files diff a.txt",
        "greylist export --format csv -",
        "greylist list",
        "notifications list",
    ],
)
def test_control_characters_are_escaped_on_a_terminal(node, command):
    printed = STYLES.sub("", at_terminal(node, command))
    assert re.search(r"\\(x|u00)[19]b", printed), printed
    assert re.sub(r"\r?\n|\t", "", printed).isprintable(), printed


def test_piped_output_is_not_escaped(node):
    def piped(command: str) -> str:
        return run(node._directory.path, *command.split()).stdout

    assert piped("config get a/text --raw") == f"{HOSTILE}\r\tend\n"
    assert piped("files get a.txt") == "a\x9b2J\u202eb\n"
    row = list(node.greylist.records.export("csv"))[2]
    assert "\x9b" in row
    assert row in piped("greylist export --format csv -")


@pytest.mark.parametrize("helo", ["x  192.0.2.1  boss@example.org", " x ", "one space"])
def test_mail_log_output_escapes_spaces_that_look_like_column_separators(node, helo):
    client = f"198.51.100.{len(helo)}"
    node.maillog.write("spam", "Held", client=client, helo=helo, sender=f"{helo}@example.net", reason="why")
    (line,) = eventually(lambda: re.findall(f".*{client} .*", run(node._directory.path, "logs").stdout))
    columns = [each.replace("\\x20", " ") for each in line.split("  ")]
    assert columns[1:] == [helo, client, f"{helo}@example.net", "-", "Held", "-", "spam: why"]
    assert ("\\x20" in line) == (helo != "one space")


def test_spaces_are_escaped_in_a_sender_but_not_in_the_comment_of_an_entry(node):
    node.greylist.lists.add("allow", "sender", "partner@example.net", comment="Asked for it.  See the ticket.")
    node.greylist.check(client="203.0.113.7", sender="two  spaces@example.net", recipient="ben@example.org")
    assert "Asked for it.  See the ticket." in run(node._directory.path, "greylist", "lists", "show").stdout
    assert r"two\x20\x20spaces@example.net" in run(node._directory.path, "greylist", "list").stdout


def test_commands_print_only_through_the_output_module():
    """The exceptions print control codes of their own, or escape each foreign text themselves."""
    direct = {path.name for path in (ROOT / "cli").glob("*.py") if "click.echo(" in path.read_text()}
    assert direct <= {"output.py", "status_screen.py", "quarantine_search.py", "verify.py"}


@pytest.mark.slow
def test_blocking_work_shows_progress_only_on_a_terminal(node, monkeypatch):
    monkeypatch.setattr(progress, "PROGRESS_SECONDS", 0.001)
    shown = []
    show = common.progress
    monkeypatch.setattr(common, "progress", lambda text: (show(text), shown.append(text)))
    assert run(node._directory.path, "config", "verify").stderr == ""

    verify = node.config.verify

    def slow_verify(**arguments):
        eventually(lambda: shown, what="progress is shown")
        return verify(**arguments)

    monkeypatch.setattr(node.config, "verify", slow_verify)
    *before, result, _ = at_terminal(node, "config verify").splitlines()
    assert {re.sub(r"\d+", "N", line) for line in before} == {"verifying the history (N s)"}
    assert result.endswith("are intact")


@pytest.mark.slow
@pytest.mark.parametrize("command", ["config verify", "greylist report"])
def test_command_with_progress_works_without_standard_error(node, command):
    line = [sys.executable, "-m", "raftcluster", "-C", str(node._directory.path), *command.split()]
    assert subprocess.run(["sh", "-c", '"$@" 2>&-', "sh", *line], stdout=subprocess.DEVNULL).returncode == 0
