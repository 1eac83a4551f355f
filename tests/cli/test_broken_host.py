"""When the node does not respond, `status` reports the cause and the remedy."""

import json
import os
import shlex
import shutil
from contextlib import closing
from pathlib import Path

import pytest

import raftcluster
from raftcluster import AddressInUse, Service
from raftcluster.internal import limits
from raftcluster.internal.system import launcher, volumes
from raftcluster.status import NextStep
from raftcluster.storage.directory import DataDirectory
from raftcluster.testing import Cluster
from raftcluster.transport import sockets
from tests.chaos.stories.screen import missing_on_screen
from tests.support.commands import run
from tests.support.helpers import free_ports
from tests.support.served import Served

pytestmark = pytest.mark.usefixtures("real_nodes")

START = "systemctl start raftcluster"


@pytest.fixture
def path(tmp_path: Path) -> Path:
    """The data directory of a single node that is stopped."""
    (port,) = free_ports(1)
    raftcluster.init(tmp_path / "data", cluster="test", node="mx1", listen=("127.0.0.1", port), mail=False)
    with Service(tmp_path / "data", policy=None):
        pass
    return tmp_path / "data"


@pytest.fixture
def units(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """The folder of units on a host with systemd."""
    folder = tmp_path / "units"
    folder.mkdir()
    monkeypatch.setattr(launcher, "BOOTED_WITH_SYSTEMD", str(folder))
    monkeypatch.setattr(launcher, "UNIT_FOLDERS", (str(folder),))
    return folder


def step_of(path: Path) -> NextStep:
    """Return the next step from `status --json`, and check that the plain output shows it too."""
    step = json.loads(run(path, "status", "--json").stdout)["error"]["next_step"]
    screen = run(path, "status")
    assert screen.returncode == 7
    assert missing_on_screen(step, screen.stdout) == ""
    return step


def first_commands(step: NextStep) -> list[str]:
    return [each["command"] or each["text"] for each in step["alternatives"][0]["commands"]]


def fail_to_start(path: Path) -> None:
    with pytest.raises(raftcluster.RaftclusterError), Service(path, policy=None):
        pass


@pytest.mark.slow
def test_commands_suggest_systemctl_when_a_unit_is_installed(path: Path, units: Path) -> None:
    (units / "raftcluster.service").write_text(f"[Service]\nExecStart=/usr/bin/raftcluster -C {path} serve\n")
    step = step_of(path)
    assert (step["code"], first_commands(step)) == ("stopped", [START])
    for command in (["health"], ["config", "get", "key"], ["postfix", "check"]):
        done = run(path, *command)
        assert START in done.stdout + done.stderr
        assert "raftcluster serve" not in done.stdout + done.stderr
    shutil.rmtree(path)
    assert run(path, "init", "--name", "test", "--no-firewall").stdout.endswith(f"start it with: {START}\n")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("unit", "drop_in", "has_service"),
    [
        ("ExecStart=/bin/raftcluster -C /var/lib/raftcluster serve", "", False),
        ("ExecStart=/bin/raftcluster serve", "", False),
        ("ExecStart=/bin/raftcluster serve", "ExecStart=\nExecStart=/bin/raftcluster \\\n  --dir='PATH/' serve", True),
        ("ExecStart=/bin/raftcluster -C PATH serve", "LimitNOFILE=4096", True),
        ("ExecStart=/bin/raftcluster -C PATH serve", "ExecStart=\nExecStart=/bin/raftcluster -C /srv serve", False),
    ],
)
def test_systemctl_is_suggested_only_for_a_node_managed_by_systemd(
    path: Path, units: Path, unit: str, drop_in: str, has_service: bool
) -> None:
    (units / "raftcluster.service").write_text(unit.replace("PATH", str(path)))
    (units / "raftcluster.service.d").mkdir()
    (units / "raftcluster.service.d/override.conf").write_text(drop_in.replace("PATH", str(path)))
    step = step_of(path)
    assert first_commands(step) == [START if has_service else f"raftcluster -C {path} serve"]
    assert step["command"] == START, "the key of release 0.4 stays"


def test_status_suggests_starting_the_application_that_embeds_the_node(tmp_path: Path) -> None:
    raftcluster.init(tmp_path / "data", cluster="test", node="mx1", listen=("127.0.0.1", 1), product="shop/1")
    assert first_commands(step_of(tmp_path / "data")) == ["start the program that runs the node"]


@pytest.mark.slow
def test_status_reports_a_failed_start_until_a_start_succeeds(path: Path) -> None:
    host, port = DataDirectory.look(path).read_node()["listen"]
    with closing(sockets.listen((host, port))), pytest.raises(AddressInUse), Service(path, policy=None):
        pass
    step = step_of(path)
    assert step["code"] == "start-failed"
    assert f"{host}:{port} is in use by another process" in step["cause"]
    assert "is in use by another process" in run(path, "health").stdout
    with Service(path, policy=None):
        pass
    assert step_of(path)["code"] == "stopped"


def test_status_reports_an_invalid_environment_variable(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("RAFTCLUSTER_DEADLINE", "soon")
    assert run(path, "serve").returncode == 2
    assert "'soon' is not a duration" in step_of(path)["cause"]


def test_status_reports_an_unexpected_exception_at_startup(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("raftcluster.node.startup.protect_files", lambda *_: 1 / 0)
    with pytest.raises(ZeroDivisionError), Service(path, policy=None):
        pass
    assert "ZeroDivisionError" in step_of(path)["cause"]


def test_starting_an_already_running_node_is_not_recorded_as_a_failure(path: Path) -> None:
    with Service(path, policy=None):
        fail_to_start(path)
    assert step_of(path)["code"] == "stopped"


@pytest.mark.nightly
@pytest.mark.slow
@pytest.mark.parametrize("file", ["tables/data.mdb", "log/*"])
def test_status_suggests_rejoin_for_a_member_with_corrupt_data(file: str) -> None:
    with Cluster(3, mail=False) as cluster:
        cluster[0].config.set("kept", 1)
        cluster.stop(2)
        for each in cluster.path(2).glob(file):
            each.write_bytes(b"damaged!" * 2048)
        fail_to_start(cluster.path(2))
        step = step_of(cluster.path(2))
        assert "is corrupt" in step["cause"]
        _, rejoin, _ = first_commands(step)
        assert shlex.split(rejoin) == ["raftcluster", "-C", str(cluster.path(2)), "rejoin"]
        assert run(cluster.path(2), "rejoin").returncode == 0
        assert step_of(cluster.path(2))["code"] == "stopped"
        cluster.start(2)
        assert cluster[2].config.get("kept", consistency="linearizable") == 1


@pytest.mark.slow
def test_single_node_rebuilds_corrupt_tables_from_an_intact_log(path: Path) -> None:
    with Service(path, policy=None, ready_seconds=30) as service:
        service.node.config.set("kept", 1)
    (path / "tables/data.mdb").write_bytes(bytes(8192))
    fail_to_start(path)
    rebuild, restore, join = step_of(path)["alternatives"]
    assert [each["code"] for each in join["conditions"]] == ["other-host", "complete"]
    assert [each["action"] for each in restore["commands"]] == ["restore"]
    assert restore["loss"]
    assert rebuild["commands"][0]["text"] == f"move {path}/tables away"
    (path / "tables").rename(path.with_name("away"))
    with Service(path, policy=None, ready_seconds=30) as service:
        assert service.node.config.get("kept", consistency="linearizable") == 1


def test_status_suggests_moving_a_corrupt_local_settings_file(tmp_path: Path) -> None:
    path = tmp_path / "data"  # A node with mail reads these settings at its start.
    raftcluster.init(path, cluster="test", node="mx1", listen=("127.0.0.1", *free_ports(1)))
    (path / "local/data.mdb").write_bytes(bytes(8192))
    fail_to_start(path)
    set_aside, _ = step_of(path)["alternatives"][-1]["commands"]
    assert set_aside["text"] == f"move {path}/local away"
    (path / "local").rename(path.with_name("away"))
    with Service(path, policy=None, ready_seconds=30) as service:
        service.node.config.set("works", 1)


@pytest.mark.parametrize(("code", "flags", "free"), [("read-only", os.ST_RDONLY, 1 << 30), ("disk-full", 0, 0)])
def test_status_detects_a_full_or_read_only_disk(
    path: Path, monkeypatch: pytest.MonkeyPatch, code: str, flags: int, free: int
) -> None:
    disk = os.statvfs_result((4096, 4096, 1 << 30, free, free, 1, 1, 1, flags, 255))
    monkeypatch.setattr(os, "statvfs", lambda _: disk)
    step = step_of(path)
    assert step["code"] == code
    assert [each["action"] for each in step["alternatives"][0]["commands"]] == ["repair", "start"]


def test_unmounted_volume_is_not_reported_as_data_loss(
    tmp_path_factory: pytest.TempPathFactory, monkeypatch: pytest.MonkeyPatch
) -> None:
    tmp_path = tmp_path_factory.mktemp("fs")  # The path of a socket must be short.
    fstab = tmp_path / "fstab"
    fstab.write_text(f"# /dev/sdb1 {tmp_path}/old ext4\n\nnone swap\n/dev/sdb1\t{tmp_path}/mail\\040data/ ext4\n")
    monkeypatch.setattr(volumes, "FSTAB", str(fstab))
    step = step_of(tmp_path / "mail data/node")
    assert first_commands(step)[0] == f"mount '{tmp_path}/mail data'"
    assert not any(each["loss"] for each in step["alternatives"])
    assert step_of(tmp_path / "old/node")["code"] == "no-node"


def test_status_reports_a_nonexistent_data_directory(tmp_path: Path) -> None:
    step = step_of(tmp_path / "typo")
    assert step["cause"] == f"{tmp_path}/typo does not exist"
    assert first_commands(step)[0].startswith("choose another directory with -C")
    assert all("was a member" in each["conditions"][0]["text"] for each in step["alternatives"][1:])


def test_status_does_not_suggest_rejoin_if_node_json_is_corrupt(path: Path) -> None:
    (path / "node.json").write_text("")
    step = step_of(path)
    assert "node.json is damaged" in step["cause"]
    assert [each["commands"][0]["action"] for each in step["alternatives"]] == ["repair", "look", "restore"]


def test_status_reports_a_locked_directory_as_busy(path: Path) -> None:
    with DataDirectory.open(path):
        step = step_of(path)
    assert step["code"] == "busy"
    assert f"process {os.getpid()} uses" in step["cause"]


@pytest.mark.slow
def test_status_suggests_restarting_a_hung_node(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    node = Served("mx1", tmp_path, *free_ports(2))
    node.init()
    try:
        node.start()
        node.pause()
        monkeypatch.setattr(limits, "CALL_SECONDS", 0.1)
        step = step_of(node.directory)
        assert (step["code"], step["command"]) == ("hangs", "systemctl restart raftcluster")
        assert first_commands(step)[0].endswith(f"kill -KILL {node.pid}")
        assert "the node of mx1 hangs" in run(node.directory, "health", "--timeout", "0.1").stdout
        with pytest.raises(raftcluster.NotRunning, match=r"the node is hung.*restart"):
            raftcluster.Client(node.directory / "control.sock", timeout=0.1).members.list()
    finally:
        node.kill()
