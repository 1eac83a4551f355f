"""A real node's log in postgrey's forms: beside the log of the real postgrey, and read by the real postgreyreport."""

import os
import re
import subprocess
import time
from pathlib import Path

import pytest
from click.testing import CliRunner

import raftcluster
from raftcluster.assembly.client import Client
from raftcluster.cli.main import main
from tests.e2e.postgrey_scenario import Row, postgrey
from tests.support.helpers import eventually, free_ports
from tests.support.policy_client import PolicyClient

BOT = {"client_address": "203.0.113.9", "client_name": "unknown", "sender": "bot@example.com"}
FIRST: list[dict[str, str]] = [
    BOT,
    {},
    {"sender": ""},
    {"client_address": "198.51.100.1"},
    {"recipient": "c@example.org"},
    BOT,
]
AFTER_THE_DELAY: list[dict[str, str]] = [{}, {}]


@pytest.fixture(scope="module")
def directory(tmp_path_factory: pytest.TempPathFactory) -> Path:
    path = tmp_path_factory.mktemp("log") / "mx1"
    raftcluster.init(path, cluster="test", node="mx1", listen=("127.0.0.1", free_ports(1)[0]))
    with raftcluster.Service(path, policy="inet:127.0.0.1:0", deadline=30) as service:
        greylist = service.node.greylist
        greylist.lists.add("allow", "client", "198.51.100.1")
        greylist.lists.add("opt-out", "recipient", "c@example.org")
        with PolicyClient(Client(path / "control.sock").status()["policy"]["address"]) as client:
            for mail in FIRST:
                client.ask(**mail, instance="")
            greylist.configure({"delay": 1})
            eventually(
                lambda: (
                    greylist.explain("192.0.2.7", "a@example.net", "b@example.org", client_name="mail.example.net")[
                        "action"
                    ]
                    == "pass"
                )
            )
            for mail in AFTER_THE_DELAY:
                client.ask(**mail, instance="")
    return path


def logs(directory: Path, form: str) -> str:
    return CliRunner().invoke(main, ["-C", str(directory), "logs", "--format", form]).stdout


def decisions(log: str) -> list[str]:
    """Extract the decisions from a log, without their durations."""
    return [re.sub(r"(delay=|retry \()\d+", r"\1N", line) for line in re.findall("action=.*", log)]


def test_log_lines_match_those_of_postgrey(directory: Path, tmp_path: Path) -> None:
    lists = {"--whitelist-clients": "198.51.100.1\n", "--whitelist-recipients": "c@example.org\n"}
    with postgrey(Row([], files=lists), tmp_path / "log") as client:
        for n, mail in [*enumerate(FIRST), *enumerate(AFTER_THE_DELAY, 1_000)]:
            client.ask(**mail, instance=str(n), policy_test_time=str(int(time.time()) + n))
    theirs = decisions((tmp_path / "log").read_text())
    assert decisions(logs(directory, "postgrey")) == theirs
    assert len(theirs) == 8


def test_postgreyreport_lists_mail_that_never_passed_greylisting(directory: Path, tmp_path: Path) -> None:
    create = 'BerkeleyDB::Btree->new(-Filename => "postgrey.db", -Flags => DB_CREATE) or die'
    subprocess.run(["perl", "-MBerkeleyDB", "-e", create], cwd=tmp_path, check=True)
    command = ["postgreyreport", f"--dbdir={tmp_path}", f"--user={os.getuid()}", "--show_tries"]
    shown = subprocess.check_output(command, input=logs(directory, "postgreyreport"), text=True)
    assert shown.split() == ["2", "203.0.113.9", "unknown", "bot@example.com", "b@example.org"]
