"""Commands of users other than root beside a running node, and on a disk that is full."""

import json
import os
import subprocess
import sys
import tempfile
from contextlib import suppress
from pathlib import Path

import pytest
from click.testing import CliRunner

from raftcluster.cli.main import main
from tests.support.helpers import eventually
from tests.support.served import Served, ServedCluster

USER, READERS, EDITORS = 61_000, 61_001, 61_002
AS_USER = f"""
import json, os, sys, encodings.idna, raftcluster, raftcluster.cli.variables, raftcluster.lifecycle.stopped_host
import raftcluster.mail.maillog.api, raftcluster.mail.maillog.cluster_logs
from click.testing import CliRunner
from raftcluster.cli.main import main
raftcluster.Service, raftcluster.Client, raftcluster.NodeHealth, dict(main.commands)  # The user may not read the code.
directory, groups, commands = json.loads(sys.argv[1])
with raftcluster.Client(directory) as client:
    client.config, client.greylist, client.maillog  # Each part imports its code on first use.
CliRunner().invoke(main, ["-C", directory, "status"])
os.setgroups(groups), os.setgid({USER}), os.setuid({USER})
done = [CliRunner().invoke(main, ["-C", directory, *each.split()], catch_exceptions=False) for each in commands]
print(json.dumps([(each.exit_code, each.output) for each in done]))
"""


class WithGroups(Served):
    def command(self):
        return [*super().command(), f"--read-group={READERS}", f"--change-group={EDITORS}"]


class OnSmallDisk(Served):
    """Runs on a copy of its directory, in a file system of 48 MiB that only its process sees."""

    def command(self):
        script = 'cd "$0" && mount -t tmpfs -o size=48m tmpfs "$0" && cp -a . "$0" && exec "$@"'
        return ["unshare", "--mount", "sh", "-c", script, str(self.directory), *super().command()]

    def launch(self):
        super().launch()
        self.inside = Path(f"/proc/{self.pid}/root{self.directory}")
        self.client.path = str(self.inside / "control.sock")

    def fill(self):
        with suppress(OSError), (self.inside / "filler").open("ab", buffering=0) as file:
            for _ in range(49):
                file.write(bytes(2**20))


@pytest.fixture
def folder():
    with tempfile.TemporaryDirectory() as made:
        os.chmod(made, 0o755)
        yield Path(made)


def assert_exits(node, groups, expected):
    given = json.dumps([str(node.directory), groups, list(expected)])
    done = json.loads(subprocess.check_output([sys.executable, "-c", AS_USER, given]))
    assert not (wrong := [(*a, *b) for a, b in zip(expected.items(), done, strict=True) if a[1] != b[0]]), str(wrong)
    assert all("run it with sudo" in text for code, text in done if code in (3, 10)), done
    return [text for _, text in done]


def test_permission_error_is_not_reported_as_a_missing_node(folder):
    with ServedCluster(folder, 1) as cluster:
        assert_exits(cluster.nodes[0], [], {"status": 10, "serve --policy none": 10, "events": 10, "health": 3})


def test_unix_group_determines_which_commands_a_user_can_run(folder):
    with ServedCluster(folder, 1, WithGroups) as cluster:
        (node,) = cluster.nodes
        reads = dict.fromkeys(["status", "health", "members", "certs show", "greylist stats"], 0)
        changes = ["config set a/b 1", "config get a/b", "greylist settings delay=90", "audit", "logs"]
        owners = dict.fromkeys(
            ["config set --local local/maillog/keep_days 3", "invite mx2", "certs rotate", "events"], 10
        )
        assert_exits(node, [], {"status": 10, "serve --policy none": 10, "health": 3})
        assert_exits(node, [READERS], reads | dict.fromkeys(changes, 10) | owners)
        assert_exits(node, [READERS, EDITORS], reads | dict.fromkeys(changes, 0) | owners)
        node.client.maillog.write("spam", "Passed", sender="anna@example.net")
        eventually(lambda: "anna@example.net" in assert_exits(node, [EDITORS], {"logs": 0})[0])
        assert node.client.config.entry("a/b").author == f"uid {USER}"
        shared = {each.name for each in node.directory.iterdir() if each.stat().st_mode & 0o077}
        assert shared == {"read.sock", "change.sock"}
        node.stop()
        assert_exits(node, [READERS], {"status": 7, "health": 2, "logs": 10})


def test_write_on_a_full_disk_reports_the_cause(folder):
    with ServedCluster(folder, 1, OnSmallDisk) as cluster:
        (node,) = cluster.nodes

        def run(*words):
            return CliRunner().invoke(main, ["-C", str(node.inside), *words]).output

        node.fill()
        eventually(
            lambda: (
                "error" in run("config", "set", "a/b", os.urandom(25_000).hex())
                and node.client.status()["storage"] == "full"
            )
        )
        said = run("config", "set", "a/b", "1")
        assert "the disk of mx1 is full" in said
        assert "request id" not in said
        eventually(lambda: "the storage of mx1 is full" in run("health") and "0 MiB left" in run("health"))
        (node.inside / "filler").unlink()
        eventually(lambda: "RAFTCLUSTER OK" in run("health"))
