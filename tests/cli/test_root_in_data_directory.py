"""Commands that root runs on another user's data directory have only that user's rights there.

With ALL_COMMANDS=1, each link is tried with every command, not only with those that write.
"""

import json
import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

import click
import pytest

import raftcluster
from raftcluster.cli.command_table import SECTIONS
from raftcluster.cli.main import main
from tests.cli.audited_command import UNRELATED_FOLDER, USED_AS_ROOT, VISITED
from tests.support.commands import run
from tests.support.fork_server import ForkedChild
from tests.support.helpers import eventually, free_ports

pytestmark = [pytest.mark.root, pytest.mark.usefixtures("real_nodes")]

OWNER = 61_001
OTHER_USER = 61_002
SHARED_GROUP = 61_003
SECRET = b"a file of root\n"
NEW_NODE = "--node mx1 --listen 127.0.0.1:9777 --no-firewall"
DESTROY = "destroy --this-host --confirm mail"
WRITERS = ["verify --offline", "recover --confirm mail", DESTROY]
READERS = ["logs", "events", "health", "status", "greylist report --local"]
LEFT_OUT = {*SECTIONS["Installation over SSH"], "postfix", "move-in", "import", "serve"}
"""Commands that work on other hosts or on this host's mail system, and `serve`, which has its own test."""


def command_lines(group: click.Group = main, above: str = "") -> Iterator[str]:
    """Yield each command that needs no argument, also with each flag that makes it work without a running node."""
    for name, command in group.commands.items():
        if name in LEFT_OUT:
            continue
        if isinstance(command, click.Group):
            yield from command_lines(command, f"{above}{name} ")
        elif not any(each.required for each in command.params):
            yield f"{above}{name}"
            flags = {flag for each in command.params for flag in each.opts} & {"--offline", "--local", "--dry-run"}
            yield from (f"{above}{name} {flag}" for flag in sorted(flags))


COMMANDS = sorted({*command_lines(), *WRITERS, "destroy --this-host --dry-run"})


class Host:
    """A stopped node that belongs to `OWNER`, beside a folder that only root may enter."""

    def __init__(self, top: Path, model: Path) -> None:
        self.top = top
        self.model = model
        self.data = top / "node"
        self.closed = top / "closed"
        self.closed.mkdir(mode=0o700)
        (self.closed / "file").write_bytes(SECRET)
        self.reset()

    def reset(self) -> None:
        shutil.rmtree(self.data, ignore_errors=True)
        subprocess.run(["cp", "-a", self.model, self.data], check=True)
        subprocess.run(["chown", "-R", f"{OWNER}:{OWNER}", self.data], check=True)

    def share(self, top_owner: int, mode: int = 0o770) -> None:
        """Give the top folder away, so that `OWNER` can only use it through a group."""
        os.chown(self.data, top_owner, SHARED_GROUP)
        self.data.chmod(mode)

    def leave_files_of_root(self) -> None:
        for each in set(self.data.rglob("*")) - {self.data / "certificates"}:
            os.chown(each, 0, 0)

    def owners_and_change_times(self) -> dict[Path, tuple[int, int]]:
        return {each: (each.lstat().st_uid, each.lstat().st_ctime_ns) for each in self.data.rglob("*")}

    def link(self, name: str | Path) -> None:
        """Replace an entry of the data directory with the owner's link to root's file or folder."""
        entry = self.data / name
        if entry.is_dir():
            shutil.rmtree(entry)
            entry.symlink_to(self.closed)
        else:
            entry.unlink(missing_ok=True)
            entry.symlink_to(self.closed / "file")
        os.lchown(entry, OWNER, OWNER)

    def run(self, line: str) -> tuple[int, str]:
        """Run a command as root in a process of its own, and return its exit code and output."""
        log = self.top / "command.log"
        log.unlink(missing_ok=True)
        child = ForkedChild(line, ["tests.cli.audited_command", "-C", str(self.data), *line.split()], log)
        try:
            return child.process.wait(30), log.read_text()
        finally:
            child.stop()

    def succeed(self, line: str) -> str:
        code, output = self.run(line)
        assert code == 0, output
        assert USED_AS_ROOT not in output
        assert {each.lstat().st_uid for each in self.data.rglob("*")} == {OWNER}
        return output

    def assert_root_is_unharmed(self, case: object) -> None:
        found = {each.name: (each.read_bytes(), each.stat().st_uid) for each in self.closed.iterdir()}
        assert found == {"file": (SECRET, 0)}, case
        for copy in self.data.glob("destroyed/*"):
            assert SECRET not in copy.read_bytes(), case


@pytest.fixture(scope="module")
def model(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Return the directory of a node that has run. Its backup is next to it."""
    path = tmp_path_factory.mktemp("model") / "node"
    raftcluster.init(path, cluster="mail", node="mx1", listen=("127.0.0.1", free_ports(1)[0]), realm="standalone")
    with raftcluster.Service(path, policy=None):
        eventually(lambda: run(path, "config", "set", "up", "1").returncode == 0)
        run(path, "backup", str(path.with_name("backup"))).check_returncode()
    return path


@pytest.fixture
def host(model: Path) -> Iterator[Host]:
    with tempfile.TemporaryDirectory(dir="/tmp") as top:  # Only root may enter the folders of pytest.
        os.chmod(top, 0o711)
        yield Host(Path(top), model)


def test_commands_never_access_data_directory_files_as_root(host: Host) -> None:
    for line in COMMANDS:
        host.reset()
        _, output = host.run(line)
        assert USED_AS_ROOT not in output, line
        assert "Traceback" not in output, line


@pytest.mark.parametrize("line", COMMANDS if os.environ.get("ALL_COMMANDS") else WRITERS)
def test_command_does_not_follow_symlinks_to_root_owned_files(host: Host, line: str) -> None:
    for entry in sorted(host.model.rglob("*")):
        host.reset()
        host.link(entry.relative_to(host.model))
        _, output = host.run(line)
        host.assert_root_is_unharmed(entry)
        assert SECRET.decode().strip() not in output, entry
        assert "Traceback" not in output, f"{entry}: {output}"


@pytest.mark.parametrize(("name", "line"), [("events.log.1", DESTROY), ("tables/lock.mdb", "verify --offline")])
def test_root_does_not_follow_symlinks_even_in_a_private_directory(host: Host, name: str, line: str) -> None:
    host.top.chmod(0o700)
    host.link(name)
    host.run(line)
    host.assert_root_is_unharmed(name)


def test_destroy_as_root_prevents_path_traversal_via_the_cluster_id(host: Host) -> None:
    file = host.data / "node.json"
    file.write_text(json.dumps({**json.loads(file.read_text()), "cluster_id": f"{host.closed}/new"}))
    host.run(DESTROY)
    host.assert_root_is_unharmed("cluster_id")


def test_hard_link_to_a_root_owned_file_is_not_chowned(host: Host) -> None:
    os.link(host.closed / "file", host.data / "other")
    host.run("verify --offline")
    host.assert_root_is_unharmed("hard link")


def test_bind_mounted_root_owned_directory_is_not_chowned(host: Host) -> None:
    (host.data / "backups").mkdir()
    script = 'mount --bind "$1" "$2/backups" && "$0" -m raftcluster.cli -C "$2" verify --offline'
    subprocess.run(["unshare", "--mount", "sh", "-c", script, sys.executable, host.closed, host.data], check=True)
    host.assert_root_is_unharmed("mount")


def test_files_outside_a_data_directory_are_not_chowned(host: Host) -> None:
    host.data = host.closed
    os.chown(host.data, OWNER, OWNER)
    for name in ("VERSION", "LOCK"):
        (host.data / name).touch()
    host.run("verify --offline")
    assert {each.stat().st_uid for each in host.data.iterdir()} == {0}


def test_files_of_a_root_owned_node_keep_their_owner(host: Host) -> None:
    for each in host.data.rglob("*"):
        os.chown(each, 0, 0)
    tables = host.data / "tables"
    tables.symlink_to(tables.rename(host.closed / "tables"))
    for line in ("events", "verify --offline", DESTROY):
        code, output = host.run(line)
        assert code == 0, output
        assert OWNER not in {each.lstat().st_uid for each in host.data.rglob("*")}


def test_root_owned_subdirectory_does_not_prevent_dropping_privileges(host: Host) -> None:
    shutil.rmtree(host.data / "certificates")
    (host.data / "certificates").mkdir(mode=0o700)
    code, output = host.run("events")
    assert code == 0, output
    assert USED_AS_ROOT not in output
    host.succeed(DESTROY)


@pytest.mark.parametrize(
    ("name", "line"), [("tables/lock.mdb", "serve --policy none"), ("control.sock", "members list")]
)
def test_privileged_commands_reject_symlinks(host: Host, name: str, line: str) -> None:
    host.link(name)
    code, output = host.run(line)
    assert code == raftcluster.StorageRefusal.exit_code
    assert "root does not follow it" in output


@pytest.mark.parametrize("layout", ["plain", "linked", "enclosed", "files of root", "shared", "shared by root"])
def test_root_can_repair_destroy_and_recreate_a_node(host: Host, layout: str) -> None:
    if layout == "linked":
        host.data.symlink_to(host.data.rename(host.top / "volume"))
    elif layout == "enclosed":
        host.top.chmod(0o700)
    elif layout == "files of root":
        host.leave_files_of_root()
    elif layout == "shared":
        host.share(OTHER_USER, 0o2770)
    elif layout == "shared by root":
        host.share(0)
    for line in ("verify --offline", "logs", f"greylist report --local --html {host.closed}/report"):
        host.succeed(line)
    (host.data / "certificates/1/node.key").unlink()  # An only voter can be recovered only if it cannot start.
    host.succeed("recover --confirm mail")
    host.succeed(DESTROY)
    assert "teardown-finished" in host.succeed("events")
    for line in (f"restore {host.model.with_name('backup')}", "init --name mail", f"certs request {host.closed}/new"):
        host.succeed(f"{line} {NEW_NODE}")
        host.succeed(DESTROY)
    assert {each.name: each.stat().st_uid for each in host.closed.iterdir()} == {"file": 0, "report": 0, "new": 0}


def test_root_can_recover_a_node_without_certificates_in_a_shared_directory(host: Host) -> None:
    host.share(OTHER_USER)
    shutil.rmtree(host.data / "certificates")
    host.succeed("recover --confirm mail")


@pytest.mark.parametrize("top_owner", [0, OTHER_USER])
def test_root_does_not_follow_symlinks_in_a_shared_directory(host: Host, top_owner: int) -> None:
    host.share(top_owner)
    host.link("tables/lock.mdb")
    host.run("verify --offline")
    host.assert_root_is_unharmed(top_owner)


@pytest.mark.parametrize("mode", [0o700, 0o1777])
def test_node_in_a_private_or_sticky_directory_of_root_gets_no_files_of_root(host: Host, mode: int) -> None:
    host.share(0, mode)
    (host.data / "notes").touch()
    code, output = host.run("verify --offline")
    assert code == 0, output
    assert (host.data / "notes").stat().st_uid == 0


def test_reading_commands_read_files_of_root_and_change_nothing(host: Host) -> None:
    expected = {line: host.run(line)[0] for line in (*READERS, "certs verify", "destroy --this-host --dry-run")}
    events = host.succeed("events")
    host.leave_files_of_root()
    before = host.owners_and_change_times()
    for line, expected_code in expected.items():
        code, output = host.run(line)
        assert code == expected_code, output
        assert USED_AS_ROOT not in output, line
        assert "Permission denied" not in output, line
        assert host.owners_and_change_times() == before, line
    assert host.run("events") == (0, events)


def test_logs_command_reads_a_mail_log_that_is_the_only_file_of_root(host: Host) -> None:
    file = host.data / "maillog" / "1.jsonl"
    file.parent.mkdir()
    os.chown(file.parent, OWNER, OWNER)
    file.touch(mode=0o600)
    code, output = host.run("logs")
    assert code == 0, output
    assert file.stat().st_uid == 0


def test_reading_commands_do_not_list_unrelated_folders(host: Host) -> None:
    folder = host.data / UNRELATED_FOLDER
    folder.mkdir()
    os.chown(folder, OWNER, OWNER)
    for line in (*READERS, "verify --offline", "recover --preview"):
        assert VISITED not in host.run(line)[1], line
    assert VISITED in host.run("recover --confirm mail")[1]


@pytest.mark.parametrize("link", [os.symlink, os.link])
def test_events_command_does_not_read_a_file_of_root_outside_the_directory(host: Host, link) -> None:
    assert "node-stopped" in host.succeed("events")
    host.leave_files_of_root()
    events = host.data / "events.log"
    link(events.rename(host.closed / "events"), events)
    code, output = host.run("events")
    assert code == raftcluster.MissingPrivilege.exit_code
    assert "node-stopped" not in output


def test_files_of_root_are_handed_over_if_a_container_denies_the_right_to_read(host: Host) -> None:
    host.leave_files_of_root()
    container = ["setpriv", "--bounding-set=-dac_read_search", "--inh-caps=-dac_read_search"]
    command = [*container, sys.executable, "-m", "raftcluster.cli", "-C", host.data, "events"]
    assert "node-stopped" in subprocess.check_output(command, text=True, timeout=120)
    assert (host.data / "events.log").stat().st_uid == OWNER


def test_root_can_run_the_certificate_import_and_rejoin_commands(host: Host) -> None:
    member = shutil.copytree(host.model, host.top / "member")
    request, bundle = host.closed / "request", host.closed / "bundle"
    host.succeed(DESTROY)
    with raftcluster.Service(member, policy=None):
        eventually(lambda: run(member, "config", "set", "up", "2").returncode == 0)
        host.succeed(f"certs request {request} --node mx2 --listen 127.0.0.1:{free_ports(1)[0]} --realm standalone")
        run(member, "certs", "export", "--request", str(request), str(bundle)).check_returncode()
        host.succeed(f"certs import {bundle}")
        host.succeed("rejoin")


def test_verify_succeeds_even_if_the_package_is_readable_only_by_root(host: Host) -> None:
    shutil.copytree(Path(raftcluster.__file__).parent, host.closed / "raftcluster")
    command = [sys.executable, "-m", "raftcluster.cli", "-C", str(host.data), "verify", "--offline"]
    done = subprocess.run(command, cwd=host.closed, capture_output=True, text=True, timeout=120)
    assert done.returncode == 0, done.stderr


def test_events_command_reads_a_root_owned_archive(host: Host) -> None:
    expected = host.succeed("events")
    archive = host.top / "node-destroyed"
    archive.mkdir(mode=0o700)
    (host.data / "events.log").rename(archive / "former.events.log")
    assert host.succeed("events") == expected


def test_in_process_calls_do_not_change_the_effective_user(host: Host, monkeypatch: pytest.MonkeyPatch) -> None:
    changes: list[int] = []
    monkeypatch.setattr(os, "seteuid", changes.append)
    raftcluster.scrub(host.data)
    run(host.data, "verify", "--offline").check_returncode()
    assert changes == []
