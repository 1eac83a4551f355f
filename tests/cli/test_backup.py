"""The `backup`, `restore` and `recover` commands, against a running node."""

import json
import os
import stat
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner, Result

import raftcluster
from raftcluster import Service
from raftcluster.assembly.client import Client
from raftcluster.cli.main import main
from raftcluster.errors import Refusal
from tests.support.helpers import free_ports

pytestmark = pytest.mark.usefixtures("real_nodes")


def run(directory: Path, *arguments: str, given: str = "") -> Result:
    return CliRunner().invoke(main, ["-C", str(directory), *arguments], input=given)


def value(result: Result) -> Any:
    assert result.exit_code == 0, result.output
    return json.loads(result.stdout)


@pytest.fixture(scope="module")
def served(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    path = tmp_path_factory.mktemp("served") / "node"
    raftcluster.init(path, cluster="mail", node="mx1", listen=("127.0.0.1", free_ports(1)[0]))
    with Service(path, policy=None) as service:
        service.node.wait_ready(30)
        service.node.config.set("antispam/threshold", 5)
        yield path


def test_backup_command_writes_a_private_file_owned_by_the_caller(served: Path, tmp_path: Path) -> None:
    file = tmp_path / "monday"
    written = run(served, "backup", str(file))
    assert written.exit_code == 0
    assert "written at" in written.stdout
    assert "mail" in written.stdout
    assert stat.S_IMODE(file.stat().st_mode) == 0o600
    assert file.stat().st_uid == os.getuid()
    found = value(run(tmp_path, "backup", "verify", str(file), "--json"))
    assert found["members"] == ["mx1"]
    assert found["rows"]["config.values"] == 1
    assert len(found["sha256"]) == 64
    local = value(run(served, "backup", "--local", "--json", str(tmp_path / "tuesday")))
    assert local["index"] >= found["index"]
    again = run(served, "backup", str(file))
    assert again.exit_code == 4
    assert "already exists" in again.stderr
    assert run(tmp_path, "backup", str(tmp_path / "x")).exit_code == 7, "no node serves there"
    assert not (tmp_path / "x").exists()


def test_client_backup_refuses_to_overwrite_a_file(served: Path, tmp_path: Path) -> None:
    client = Client(served / "control.sock")
    assert client.backup(tmp_path / "file").cluster == "mail"
    with pytest.raises(Refusal, match="already exists"):
        client.backup(tmp_path / "file")


def test_restore_creates_a_new_cluster_from_a_valid_backup(served: Path, tmp_path: Path) -> None:
    file = tmp_path / "file"
    assert run(served, "backup", str(file)).exit_code == 0
    listen = f"127.0.0.1:{free_ports(1)[0]}"
    done = value(
        run(tmp_path / "new", "restore", str(file), "--node", "mx7", "--listen", listen, "--name", "phoenix", "--json")
    )
    assert done["cluster"] == "phoenix"
    assert done["backup"]["cluster"] == "mail"
    twice = run(tmp_path / "new", "restore", str(file), "--node", "mx7", "--listen", listen)
    assert twice.exit_code == 8
    assert "is already a data directory" in twice.stderr
    with Service(tmp_path / "new", policy=None) as service:
        service.node.wait_ready(30)
        assert run(tmp_path / "new", "config", "get", "antispam/threshold").stdout == "5\n"
    file.write_bytes(file.read_bytes()[:-1])
    for arguments in (["backup", "verify", str(file)], ["restore", str(file), "--node", "mx7", "--listen", listen]):
        damaged = run(tmp_path / "other", *arguments)
        assert damaged.exit_code == 12
        assert "truncated" in damaged.stderr
        assert "use another backup" in damaged.stderr
    assert run(tmp_path / "other", "backup", "verify").exit_code == 2


def test_recover_shows_a_preview_and_requires_confirmation(served: Path, tmp_path: Path) -> None:
    held = run(served, "recover", "--preview")
    assert held.exit_code == 8
    assert "is already used by process" in held.stderr
    file, listen = tmp_path / "file", f"127.0.0.1:{free_ports(1)[0]}"
    run(served, "backup", str(file))
    run(tmp_path / "new", "restore", str(file), "--node", "mx7", "--listen", listen)
    shown = value(run(tmp_path / "new", "recover", "--preview", "--json"))
    assert shown["voters"] == ["mx7"]
    assert shown["quorum"] == 1
    assert shown["members"][0]["here"]
    preview = run(tmp_path / "new", "recover", "--preview").stdout
    assert "uncertain" in preview
    assert "none is known, but a member that does not answer may have later changes" in preview
    wrong = run(tmp_path / "new", "recover", given="other\n")
    assert wrong.exit_code == 4
    assert "cannot be undone" in wrong.stderr
    assert "last index" in wrong.stdout
    as_json = run(tmp_path / "new", "recover", "--json", given="other\n")
    assert as_json.stderr.startswith(preview)
    assert "last index" not in as_json.stdout
    needless = run(tmp_path / "new", "recover", "--confirm", "mail")
    assert needless.exit_code == 4
    assert "needs no other member" in needless.stderr


def test_backup_can_be_restored_from_stdin(served: Path, tmp_path: Path) -> None:
    def piped(directory: Path, content: bytes, *words: str) -> Result:
        return CliRunner().invoke(main, ["-C", str(directory), *words], input=content)

    content = run(served, "backup", "-").stdout_bytes
    assert value(piped(tmp_path, content, "backup", "verify", "-", "--json"))["members"] == ["mx1"]
    (tmp_path / "lost+found").mkdir()
    restore = ["restore", "-", "--node", "mx2", "--listen", f"127.0.0.1:{free_ports(1)[0]}", "--no-firewall"]
    assert "truncated" in piped(tmp_path, content[:-1], *restore).stderr
    restored = piped(tmp_path, content, *restore)
    assert restored.exit_code == 0
    assert "backup schedule" in restored.stderr
