"""Advice about a path that the node cannot use works, and keeps the owner and mode of everything that exists."""

import os
import re
import shlex
import subprocess
import tempfile
from contextlib import contextmanager
from pathlib import Path

import pytest

import raftcluster
from raftcluster.errors import Refusal, StorageRefusal
from raftcluster.lifecycle.forming.roster import Roster
from tests.support.helpers import free_ports

pytestmark = [pytest.mark.root, pytest.mark.usefixtures("real_nodes")]

NOBODY = 65_534


@pytest.fixture
def folder():
    """A folder of root's that other users can enter, unlike those of pytest."""
    with tempfile.TemporaryDirectory(prefix="with space", dir="/tmp") as name:
        Path(name).chmod(0o755)
        yield Path(name)


@pytest.fixture
def backups(tmp_path):
    """The schedule of a node that is closed, because a change of user would affect its threads."""
    raftcluster.init(tmp_path / "data", cluster="mail", node="mx1", listen=("127.0.0.1", *free_ports(1)))
    with raftcluster.Node.open(tmp_path / "data") as node:
        return node.backups


@contextmanager
def as_nobody():
    os.setegid(NOBODY)
    os.seteuid(NOBODY)
    try:
        yield
    finally:
        os.seteuid(0)
        os.setegid(0)


def advice_for_schedule(backups, folder):
    with as_nobody(), pytest.raises(StorageRefusal) as raised:
        backups.schedule(folder)
    return raised.value.remedy


def follow(advice, folder):
    """Run the advice's command, assert that it leaves the content of `folder` alone, and return its last path."""
    existing = [folder, *folder.rglob("*")]

    def permissions():
        return [(each.st_uid, each.st_gid, each.st_mode) for each in map(os.stat, existing)]

    before = permissions()
    command = re.search(r"(?:`|sudo )([^`]+)", advice)[1].replace("sudo ", "")
    subprocess.run(["sh", "-c", command], check=False)
    assert permissions() == before
    return Path(shlex.split(command)[-1])


@pytest.mark.parametrize(("given", "created"), [(".", "raftcluster"), ("new", "new"), ("new/below", "new/below")])
def test_advice_for_a_schedule_creates_a_new_folder(backups, folder, given, created):
    new = follow(advice_for_schedule(backups, folder / given), folder)
    assert new == folder / created
    with as_nobody():
        (new / "backup").touch()


def test_advice_for_a_schedule_spares_a_folder_that_the_node_did_not_see(backups, folder):
    advice = advice_for_schedule(backups, folder / "hidden")
    (folder / "hidden").mkdir()
    assert follow(advice, folder).owner() == "root"


@pytest.mark.parametrize("given", [".", "below"])
def test_schedule_in_a_private_folder_is_sent_elsewhere(backups, folder, given):
    folder.chmod(0o700)
    advice = advice_for_schedule(backups, folder / given)
    assert "/var/backups" in advice
    assert str(folder) not in advice


def test_advice_for_an_unreadable_secret_makes_a_copy(folder):
    secret = folder / "secret"
    secret.write_text(os.urandom(32).hex())
    secret.chmod(0o600)
    expected = Roster.read("mail", "mx1", secret)
    with as_nobody(), pytest.raises(Refusal) as raised:
        Roster.read("mail", "mx1", secret)

    copy = follow(raised.value.remedy, folder)
    with as_nobody():
        assert Roster.read("mail", "mx1", copy).hello == expected.hello
