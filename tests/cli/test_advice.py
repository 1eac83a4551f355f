"""The prompt of `destroy` shows the plan in short, and the printed steps for clearing a data directory work."""

import errno
import os
import re
import shlex
import shutil
import subprocess
from collections.abc import Callable
from pathlib import Path

import pytest

import raftcluster
from raftcluster import Service
from raftcluster.errors import SAME_ID
from raftcluster.hosts.installation import installed_software
from raftcluster.lifecycle import destruction
from raftcluster.membership.reconciliation.reconciler import removed_error
from raftcluster.membership.teardown import cleanup
from raftcluster.storage.directory import DataDirectory
from raftcluster.storage.host_state import HostState, read_state
from tests.support.clusters import SECONDS
from tests.support.commands import run
from tests.support.helpers import free_ports

pytestmark = pytest.mark.usefixtures("real_nodes")

ADDRESS = ("--listen", "127.0.0.1:1", "--no-firewall")
"""Options for a node that is never started."""


def init(path: Path) -> None:
    raftcluster.init(path, cluster="test", node="mx0", listen=("127.0.0.1", free_ports(1)[0]), mail=False)


def interrupt_teardown(path: Path, software: str) -> None:
    with DataDirectory.open(path) as directory:
        cleanup.mark(directory, "event", software)


def test_wizard_errors_name_the_path_only_in_the_remedy(tmp_path: Path) -> None:
    used, empty, missing = tmp_path / "used", tmp_path / "empty", tmp_path / "missing"
    init(used)
    empty.mkdir()
    mistakes: list[tuple[Path, Callable[[], object]]] = [
        (used, lambda: init(used)),
        (tmp_path, lambda: init(tmp_path)),
        (empty, lambda: raftcluster.Node.open(empty)),
        (empty, lambda: raftcluster.rejoin(empty)),
        (empty, lambda: raftcluster.backup.recover(empty, confirm="test")),
        (empty, lambda: raftcluster.Client(empty).status()),
        (missing, lambda: raftcluster.backup.verify(missing)),
    ]
    for path, mistake in mistakes:
        with pytest.raises(raftcluster.RaftclusterError) as caught:
            mistake()
        assert str(tmp_path) not in caught.value.message
        assert str(path) in caught.value.remedy


@pytest.mark.slow
@pytest.mark.parametrize("first_advice", ["", "free disk space or use another node; "])
def test_unknown_outcome_does_not_ask_the_operator_for_a_request_id(
    path: Path, monkeypatch: pytest.MonkeyPatch, first_advice: str
) -> None:
    def time_out(*_: object, **__: object) -> None:
        raise raftcluster.OutcomeUnknown("no result arrived in time", remedy=first_advice + SAME_ID)

    monkeypatch.setattr(destruction, "administer", time_out)
    with Service(path, policy=None, ready_seconds=SECONDS):
        done = run(path, "destroy", "--confirm", "test")
    assert f"({first_advice}the change may have been made: check before retrying)" in done.stderr


def destroy_as_advised(path: Path, advice: str) -> None:
    words = shlex.split(find(r"raftcluster (-C '[^']+' destroy( --[a-z-]+)+)", advice))
    assert words[:2] == ["-C", str(path)]
    if "the same without --keep-data to delete" in advice:
        words.remove("--keep-data")
    done = run(path, *words[2:], given="test\n")
    assert done.returncode == 0, done.stderr


def find(pattern: str, text: str) -> str:
    found = re.search(pattern, text)
    assert found, text
    return found[1]


@pytest.fixture
def path(tmp_path: Path) -> Path:
    """The data directory of a stopped node. Its name needs quotes in a shell."""
    init(tmp_path / "my node")
    return tmp_path / "my node"


@pytest.fixture
def program(path: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """The prefix of a program that `setup` installed for the node. Its script `uninstall` touches no system files."""
    prefix = tmp_path / "opt"
    prefix.mkdir()
    script = prefix / "uninstall"
    script.write_text(f"#!/bin/sh\nrm -r '{prefix}' '{path}/DESTROYED'\n")
    script.chmod(0o755)
    monkeypatch.setattr(installed_software, "here", lambda: installed_software.Software(prefix, str(path)))
    return prefix


@pytest.fixture(scope="module")
def backup(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("backup")
    init(folder / "node")
    with raftcluster.Node.open(folder / "node", ready_seconds=SECONDS) as node:
        node.backup(folder / "monday")
    return folder / "monday"


@pytest.mark.parametrize("program", ["/usr/sbin/postconf", None])
def test_destroy_mentions_postfix_only_on_a_host_that_has_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, program: str | None
) -> None:
    path = tmp_path / "node"
    raftcluster.init(path, cluster="test", node="mx0", listen=("127.0.0.1", free_ports(1)[0]))
    monkeypatch.setattr("raftcluster.mail.postconf.find", lambda _: program)
    assert ("Postfix" in run(path, "destroy", "--this-host", "--dry-run").stdout) == bool(program)


def test_destroy_prompt_groups_the_files_that_the_dry_run_lists(path: Path) -> None:
    (path / "former").mkdir()
    plan = run(path, "destroy", "--this-host", "--dry-run").stdout
    assert f"remove {path / 'former'}" in plan
    prompt = run(path, "destroy", "--this-host", given="no\n").stderr
    assert f"remove from {path}: {', '.join(sorted(os.listdir(path)))}\n" in prompt
    assert f"{path}/" not in prompt
    other_lines = [line.lstrip(" 0123456789") for line in plan.splitlines() if f"{path}/" not in line]
    assert [line for line in other_lines if line not in prompt] == []


@pytest.mark.slow
def test_destroy_prompt_lists_the_files_and_software_to_remove(path: Path, program: Path) -> None:
    (path / "former").mkdir()
    with Service(path, policy=None, ready_seconds=SECONDS):
        prompt = run(path, "destroy", given="no\n").stderr
        assert "former" in find(f"remove from {re.escape(str(path))}: (.*)", prompt).split(", ")
        assert f"remove what a push installed here: {program}" in prompt
        assert "leave the program" in run(path, "destroy", "--keep-software", given="no\n").stderr


def test_destroy_dry_run_shows_unknown_size_for_an_unreadable_directory(
    path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    folder = path / "former"
    folder.mkdir()
    scandir = os.scandir

    def deny_folder(name: str) -> object:  # A file mode would not keep root out.
        if Path(name) == folder:
            raise PermissionError
        return scandir(name)

    with monkeypatch.context() as patch:
        patch.setattr(os, "scandir", deny_folder)
        assert f"remove {folder} (size unknown" in run(path, "destroy", "--this-host", "--dry-run").stdout


def test_suggested_destroy_command_honors_the_keep_software_flag(path: Path, program: Path) -> None:
    destroy_as_advised(path, run(path, "destroy", "--keep-software").stderr)
    assert program.exists()
    assert not path.exists()


@pytest.mark.slow
def test_advice_of_a_removed_node_honors_the_keep_software_flag(
    path: Path, program: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def removed_meanwhile(*_: object, **__: object) -> None:
        (path / "REMOVED").touch()
        directory = DataDirectory.look(path)
        raise removed_error(directory, directory.read_node())

    monkeypatch.setattr(destruction, "administer", removed_meanwhile)
    with Service(path, policy=None, ready_seconds=SECONDS):
        refused = run(path, "destroy", "--keep-software", "--confirm", "test")
    assert refused.returncode == raftcluster.Removed.exit_code
    destroy_as_advised(path, refused.stderr)
    assert program.exists()
    assert not path.exists()


@pytest.mark.slow
@pytest.mark.parametrize("fails_again", [False, True])
def test_repeated_destruction_of_the_cluster_honors_the_keep_software_flag(
    path: Path, program: Path, monkeypatch: pytest.MonkeyPatch, fails_again: bool
) -> None:
    def disk_fails(*_: object, **__: object) -> None:
        raise OSError(errno.EIO, "Input/output error")

    with monkeypatch.context() as patch:
        patch.setattr(cleanup, "wipe", disk_fails)
        with Service(path, policy=None, ready_seconds=SECONDS) as service:
            service.node.destroy("test")
            service.wait(SECONDS)
        assert read_state(path) is HostState.DESTROYING
        if not fails_again:
            patch.undo()
        repeated = run(path, "destroy", "--keep-software", "--confirm", "test")
    assert (repeated.returncode != 0) == fails_again, repeated.stderr
    if fails_again:
        destroy_as_advised(path, repeated.stderr)
    assert program.exists()
    assert not path.exists()


@pytest.mark.slow
@pytest.mark.parametrize("state", ["member", "REMOVED", "DESTROYED", "only the backup"])
def test_restore_error_suggests_a_fix_that_keeps_the_backup(path: Path, backup: Path, state: str) -> None:
    if state == "only the backup":
        shutil.rmtree(path)
        path.mkdir()
    elif state != "member":
        (path / state).touch()
    Path(f"{path}-old").mkdir()  # An earlier restore has used this name.
    refused = run(path, "restore", str(shutil.copy(backup, path)), *ADDRESS)
    assert refused.returncode == 8
    assert "destroy --this-host" not in refused.stderr

    subprocess.run(shlex.split(find(r"(mv .*?), and", refused.stderr)), check=True)
    (moved,) = shlex.split(find(r"restore from (.*)\)", refused.stderr))
    assert run(path, "restore", moved, *ADDRESS).returncode == 0


def test_restore_into_a_symlinked_directory_suggests_emptying_it(path: Path, backup: Path, tmp_path: Path) -> None:
    link = tmp_path / "link"
    link.symlink_to(path)
    assert f"move everything in {link} " in run(link, "restore", str(backup), *ADDRESS).stderr


@pytest.mark.slow
@pytest.mark.parametrize("state", ["member", "removed", "interrupted teardown"])
@pytest.mark.parametrize("command", ["init", "certs request"])
def test_suggested_destroy_command_does_not_uninstall_the_program(
    path: Path, program: Path, state: str, command: str
) -> None:
    if state == "removed":
        (path / "REMOVED").touch()
    elif state == "interrupted teardown":
        interrupt_teardown(path, str(program))
    arguments = ["init", "--name", "new"] if command == "init" else ["certs", "request", f"{path}.request"]
    destroy_as_advised(path, run(path, *arguments, *ADDRESS).stderr)
    assert program.exists()
    assert run(path, *arguments, *ADDRESS).returncode == 0


def test_restore_succeeds_after_the_cleanup_suggested_by_its_error(path: Path, program: Path, backup: Path) -> None:
    shutil.rmtree(path)
    destroy_as_advised(path, run(path, "restore", str(backup), *ADDRESS).stderr)
    assert program.exists()
    assert run(path, "restore", str(backup), "--node", "mx0", *ADDRESS).returncode == 0


@pytest.mark.parametrize("was_kept", [False, True])
@pytest.mark.parametrize("options", [(), ("--keep-software",)])
def test_resumed_destroy_can_leave_the_program_installed(
    path: Path, program: Path, was_kept: bool, options: tuple[str, ...]
) -> None:
    interrupt_teardown(path, "" if was_kept else str(program))
    plan = run(path, "destroy", "--this-host", "--dry-run", *options).stdout
    assert run(path, "destroy", "--this-host", *options).returncode == 0
    is_kept = program.exists() and read_state(path) is not HostState.DESTROYING  # Without root, the marker stays.
    assert is_kept == (was_kept or bool(options))
    assert ("leave the program" in plan) == is_kept
