"""`--if-needed` makes commands idempotent."""

import json
from collections.abc import Iterator
from pathlib import Path

import pytest

import raftcluster
from raftcluster import Service
from raftcluster.assembly.client import Client
from tests.support.commands import run
from tests.support.helpers import free_ports

pytestmark = pytest.mark.usefixtures("real_nodes")


def is_changed(directory: Path, line: str, given: str = "") -> bool:
    done = run(directory, *line.split(), "--if-needed", "--json", given=given)
    assert done.returncode == 0, done.stderr
    changed = json.loads(done.stdout)["changed"]
    assert isinstance(changed, bool)
    return changed


@pytest.fixture
def node(tmp_path: Path) -> Iterator[Path]:
    assert is_changed(tmp_path / "mx1", f"init --name mail --node mx1 --listen 127.0.0.1:{free_ports(1)[0]}")
    with Service(tmp_path / "mx1", policy=None, ready_seconds=60):
        yield tmp_path / "mx1"


@pytest.mark.slow
def test_repeated_init_and_join_change_nothing(node: Path, tmp_path: Path) -> None:
    init = "init --name mail --node mx1 --listen 127.0.0.1:1"
    assert not is_changed(node, init)
    assert run(node, *init.split()).returncode == 8
    for other in (init.replace("mail", "other"), init.replace("mx1", "mx2")):
        refused = run(node, *other.split(), "--if-needed")
        assert (refused.returncode, "has another node: mx1 of cluster mail" in refused.stderr) == (8, True)
    assert not is_changed(node, "init --name mail"), "a list of peers may have given it another name than the host's"

    port = json.loads((node / "node.json").read_text())["listen"][1]
    join = f"join 127.0.0.1:{port} --node mx2 --listen 127.0.0.1:{free_ports(1)[0]}"
    assert is_changed(tmp_path / "mx2", join, run(node, "invite", "mx2").stdout)
    assert not is_changed(tmp_path / "mx2", join)


@pytest.mark.slow
def test_repeated_command_creates_no_new_revision(node: Path) -> None:
    client = Client(node / "control.sock")

    def revisions() -> list[object]:
        return [client.config.log(""), client.greylist.lists.revision(), client.greylist.settings_history()]

    for line in (
        "config set mail/limit 1",
        "config set mail/limit true",
        "config set mail/limit true --node mx1",
        "config set mail/limit null",
        "config set local/note 1 --local",
        "greylist settings delay=4m training=on",
        "greylist settings delay=null",
        "greylist lists add allow client 192.0.2.10",
        "greylist lists add allow client 192.0.2.10 --comment partner --replace",
        "greylist lists add allow client 192.0.2.10 --comment partner --replace --expires 30d",
        "greylist lists remove allow client 192.0.2.8-192.0.2.10",
        "greylist lists add allow client 192.0.2.8/31",
        "greylist lists add allow client 192.0.2.8-192.0.2.10",
        "greylist lists add allow sender-domain Bücher.example",
        "greylist lists remove allow sender-domain xn--bcher-kva.example",
    ):
        assert is_changed(node, line), line
        before = revisions()
        assert not is_changed(node, line), line
        assert revisions() == before, line


@pytest.mark.slow
def test_if_needed_flag_does_not_suppress_conflict_or_argument_errors(node: Path) -> None:
    assert is_changed(node, "greylist lists add greylist client 192.0.2.1")
    assert not is_changed(node, "greylist lists remove allow client 192.0.2.1")
    for line in (
        "greylist lists add allow client 192.0.2.1",
        "greylist lists remove allow client 192.0.2.999",
        "greylist settings dealy=4m",
        "greylist settings delay=soon",
        "config set local/note 1",
    ):
        plain = run(node, *line.split())
        assert run(node, *line.split(), "--if-needed").returncode == plain.returncode != 0, line
    assert run(node, "greylist", "lists", "remove", "allow", "client", "192.0.2.2").returncode == 4


def test_add_reports_no_change_if_another_client_added_the_entry_first(
    node: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    answers = iter([["192.0.2.1"], []])
    Client(node / "control.sock").greylist.lists.add("allow", "client", "192.0.2.1")
    monkeypatch.setattr(raftcluster, "missing_patterns", lambda *_: next(answers))
    assert not is_changed(node, "greylist lists add allow client 192.0.2.1")
