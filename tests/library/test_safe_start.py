"""However a program starts its node, the node opens no port unasked, and its files stay intact and private."""

import os
import secrets
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

import psutil
import pytest

import raftcluster
from tests.support.commands import run
from tests.support.helpers import free_ports

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("real_nodes")]

SECONDS = 60
OWNER = 61_001


@pytest.fixture
def port() -> int:
    return free_ports(1)[0]


@pytest.fixture
def data(tmp_path: Path, port: int) -> Path:
    raftcluster.init(tmp_path / "data", cluster="mail", node="mx1", listen=("127.0.0.1", port))
    return tmp_path / "data"


def listening_ports() -> set[int]:
    """Return the TCP ports on which this process and its children listen."""
    processes = [psutil.Process(), *psutil.Process().children(recursive=True)]
    pids = {each.pid for each in processes}
    return {each.laddr.port for each in psutil.net_connections("tcp") if each.pid in pids and each.status == "LISTEN"}


@pytest.mark.parametrize("kind", [raftcluster.Service, raftcluster.ServiceProcess])
def test_service_listens_only_for_other_nodes(data: Path, port: int, kind: type[raftcluster.Service]) -> None:
    before = listening_ports()
    with kind(data, ready_seconds=SECONDS, nameservers="none") as service:
        assert service.postfix_line is None
        assert listening_ports() - before == {port}


PRINTING_PROGRAM = """
import os, sys
import raftcluster

kind, data = sys.argv[1:]
with raftcluster.Service(data) if kind == "Service" else raftcluster.Node.open(data) as opened:
    node = opened.node if kind == "Service" else opened
    node.config.set("app/key", 7, deadline=60)
    for descriptor in range(3):
        assert os.readlink(f"/proc/self/fd/{descriptor}") == os.devnull
        os.write(descriptor, b"a warning of a C library\\n" * 100)
"""


@pytest.mark.parametrize("kind", ["Node", "Service"])
def test_output_to_closed_streams_does_not_reach_the_files_of_the_node(data: Path, kind: str) -> None:
    program = [sys.executable, "-c", PRINTING_PROGRAM, kind, str(data)]
    subprocess.run(["sh", "-c", 'exec "$@" <&- >&- 2>&-', "sh", *program], check=True, timeout=2 * SECONDS)
    with raftcluster.Node.open(data, ready_seconds=SECONDS) as node:
        assert node.config.get("app/key", consistency="linearizable") == 7


def alarms_at_start(data: Path, **settings: object) -> dict[str, str]:
    with raftcluster.Service(data, ready_seconds=SECONDS, nameservers="none", **settings) as service:
        return service.node.status()["alarms"]


def give_away(*paths: Path) -> None:
    for each in paths:
        os.chown(each, OWNER, OWNER)


@pytest.mark.root
def test_root_is_refused_in_the_directory_of_another_user_and_writes_nothing(data: Path) -> None:
    def change_times() -> dict[Path, int]:
        return {each: each.stat().st_ctime_ns for each in (data, *data.rglob("*"))}

    alarms_at_start(data)
    give_away(data, *data.rglob("*"))
    (data / "notes of root").touch()
    before = change_times()
    for start in (raftcluster.Node.open, raftcluster.Service, raftcluster.ServiceProcess):
        with pytest.raises(raftcluster.StorageRefusal, match="belongs to another user") as refused, start(data):
            pass
    assert "belongs to another user" in run(data, "serve", "--policy=none", "--no-firewall").stderr
    assert change_times() == before

    subprocess.run(["sh", "-c", refused.value.remedy.partition(": ")[2]], check=True)
    assert "exposed" not in alarms_at_start(data)


@pytest.mark.root
@pytest.mark.parametrize("given", ["the top folder", "all that root has not replaced"])
def test_node_that_root_ran_last_starts_with_an_alarm(data: Path, given: str) -> None:
    alarms_at_start(data)
    earlier = {each: each.stat().st_ino for each in data.rglob("*")}
    with (data / "certificates" / "chain").open():  # This keeps its inode number from being reused.
        alarms_at_start(data)
    kept = [each for each in data.rglob("*") if earlier.get(each) == each.stat().st_ino]
    give_away(data, *([] if given == "the top folder" else kept))
    assert "the node runs as root" in alarms_at_start(data)["exposed"]


@pytest.mark.root
def test_root_keeps_starting_its_node_after_a_command_has_handed_the_files_over(data: Path) -> None:
    alarms_at_start(data)
    give_away(data, *data.rglob("*"))
    os.chown(data / "certificates" / "chain", 0, 0)  # Every start replaces this file.
    for _ in range(2):
        subprocess.run([sys.executable, "-m", "raftcluster", "-C", data, "verify", "--offline"], check=True)
        assert {each.stat().st_uid for each in data.rglob("*")} == {OWNER}
        assert "the node runs as root" in alarms_at_start(data)["exposed"]

    for each in (data, *data.rglob("*")):  # Root becomes the owner, so that the next start is the owner's.
        os.chown(each, 0, 0)
    alarms_at_start(data)
    give_away(data, *data.rglob("*"))
    with pytest.raises(raftcluster.StorageRefusal, match="belongs to another user"):
        alarms_at_start(data)


@pytest.fixture
def secret() -> Iterator[Path]:
    """A secret's file, in a folder that all users may enter, unlike those of pytest."""
    with tempfile.TemporaryDirectory(dir="/tmp") as folder:
        os.chmod(folder, 0o755)
        Path(folder, "secret").write_text(secrets.token_hex(32))
        yield Path(folder, "secret")


def roster_with(secret: Path, mode: int, port: int) -> raftcluster.Roster:
    secret.chmod(mode)
    return raftcluster.Roster.read("mail", f"mx1=127.0.0.1:{port}", secret, node="mx1", mail=False)


@pytest.mark.parametrize("kind", [raftcluster.Service, raftcluster.ServiceProcess])
@pytest.mark.parametrize("mode", [0o644, 0o602])
def test_new_node_refuses_a_public_secret(
    tmp_path: Path, secret: Path, port: int, kind: type[raftcluster.Service], mode: int
) -> None:
    service = kind(tmp_path / "data", roster=roster_with(secret, mode, port))
    with pytest.raises(raftcluster.Refusal, match=r"every user.*chmod o="), service:
        pass
    assert not (tmp_path / "data").exists()


def test_member_starts_with_an_alarm_if_its_secret_is_public_or_weak(tmp_path: Path, secret: Path, port: int) -> None:
    def alarm(mode: int) -> str:
        return alarms_at_start(tmp_path / "data", roster=roster_with(secret, mode, port)).get("exposed", "")

    assert not alarm(0o640)
    assert "every user" in alarm(0o644)
    secret.parent.chmod(0o750)
    assert not alarm(0o644)
    secret.write_text("12345678" * 4)
    assert "too weak" in alarm(0o600)
    assert "12345678" not in alarm(0o600)
