"""Fencing tokens keep growing when a cluster is restored or recovered from an earlier state."""

import shutil

import pytest

import raftcluster
from raftcluster import Node
from tests.support.commands import run
from tests.support.helpers import free_ports
from tests.support.quarantine_nodes import add_voter

pytestmark = pytest.mark.usefixtures("real_nodes")


def address():
    return "127.0.0.1", free_ports(1)[0]


def take_tokens(directory):
    tokens = []
    with Node.open(directory) as node:
        for _ in range(20):
            with node.lease("export") as lease:
                tokens.append(lease.token)
    return tokens


@pytest.fixture
def host(tmp_path):
    raftcluster.init(tmp_path / "mx1", cluster="mail", node="mx1", listen=address())
    return tmp_path / "mx1"


@pytest.mark.slow
def test_fencing_tokens_keep_increasing_when_a_backup_is_restored_twice(host, tmp_path):
    with Node.open(host) as node:
        node.backup(tmp_path / "backup")
    tokens = take_tokens(host)
    for name in ("first", "second"):
        raftcluster.restore(tmp_path / name, tmp_path / "backup", node="mx1", listen=address())
        tokens += take_tokens(tmp_path / name)
    assert tokens == sorted(set(tokens))


@pytest.mark.slow
def test_fencing_tokens_keep_increasing_after_recovery_from_a_lagging_member(host, tmp_path):
    add_voter(host)
    behind = shutil.copytree(host, tmp_path / "behind")
    with Node.open(tmp_path / "mx2", ready_seconds=0):
        tokens = take_tokens(host)
    assert run(behind, "recover", "--confirm", "mail").returncode == 0
    assert min(take_tokens(behind)) > max(tokens)
