"""A host of release 0.2 tries to join a cluster without mail. The release is installed from the git history."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

from tests.cli.no_mail_nodes import NoMailNode, new_node, run_without_mail
from tests.released.releases import environment
from tests.support.served import ServedCluster

pytestmark = pytest.mark.usefixtures("real_nodes")


def test_version_0_2_host_cannot_join_a_cluster_with_mail_disabled(
    tmp_path: Path, installed: Callable[[str], Path]
) -> None:
    released = environment(installed("0.2.0"))
    with ServedCluster(tmp_path, 1, NoMailNode, mail=False) as cluster:
        member = cluster.leader()
        new = new_node(tmp_path, "app2")
        token = str(member.client.members.invite(new.name)["token"])
        join = ["join", f"127.0.0.1:{member.place[1]}", *new.options()]
        words = [sys.executable, "-P", "-m", "raftcluster.cli", "-C", str(new.directory), *join]
        done = subprocess.run(words, input=token, env=released, capture_output=True, text=True, check=False, timeout=60)
        assert done.returncode == 11
        assert "other tables: greylist 'absent' there" in done.stderr
        assert "OK - 1 of 1 members linked" in run_without_mail(member, "health")
        run_without_mail(new, *join, given=token)  # Once it is upgraded, the same directory and token will do.
        assert len(member.client.members.list()) == 2
