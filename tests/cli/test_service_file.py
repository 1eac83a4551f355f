"""Commands in a shell take `--app` from the service's file, if they work on the service's data directory."""

import json
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

import raftcluster
from raftcluster.hosts.installation import paths
from raftcluster.lifecycle.service_file import service_setting
from tests.support import commands
from tests.support.helpers import free_ports

pytestmark = pytest.mark.usefixtures("real_nodes")

PROGRAM = """
from raftcluster.objects import Counter

class Visits(Counter, name="visits"): ...

app = {"machines": [Visits()], "product": "shop/1.0"}
other = {"product": "other/1.0"}
"""


@pytest.fixture
def file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    """The file of a service whose directory is `node` beside it. It names the program in till.py."""
    (tmp_path / "till.py").write_text(PROGRAM)
    (tmp_path / "default").write_text(f"RAFTCLUSTER_APP={tmp_path}/till.py:app  # the shop\n")
    monkeypatch.setattr(paths, "OPTIONS", str(tmp_path / "default"))
    monkeypatch.setattr("raftcluster.internal.system.launcher.DIRECTORY", str(tmp_path / "node"))
    monkeypatch.setattr(sys, "path", list(sys.path))
    yield tmp_path / "default"
    sys.modules.pop("till", None)


def init(directory: Path, *options: str) -> str:
    """Create a cluster with the command, and return what that has printed on standard error."""
    listen = f"127.0.0.1:{free_ports(1)[0]}"
    done = commands.run(directory, "init", "--name", "shop", "--no-mail", "--node", "a", "--listen", listen, *options)
    assert done.returncode == 0, done.stderr
    return done.stderr


def product(directory: Path) -> str:
    return str(json.loads((directory / "node.json").read_text())["product"])


def test_commands_load_the_app_named_in_the_service_file(file: Path, tmp_path: Path) -> None:
    directory = tmp_path / "node"
    init(directory)
    assert product(directory) == "shop/1.0"
    with raftcluster.Node.open(directory, **sys.modules["till"].app) as node:
        sys.modules["till"].Visits(node).add()
    preview = commands.run(directory, "recover", "--preview")
    assert preview.returncode == 0, preview.stderr
    file.write_text("")
    assert "--app MODULE:NAME" in commands.run(directory, "recover", "--preview").stderr


def test_configured_app_is_not_used_for_other_data_directories(file: Path, tmp_path: Path) -> None:
    init(tmp_path / "trial")
    assert product(tmp_path / "trial").startswith("raftcluster/")


def test_service_settings_are_ignored_for_an_unrelated_data_directory(
    file: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "directory").write_text(f"{tmp_path}/pushed\n")
    (tmp_path / "link").symlink_to(tmp_path / "pushed")
    monkeypatch.setattr(sys, "prefix", str(tmp_path / "releases/0123/venv"))
    assert service_setting(tmp_path / "link", "app") == f"{tmp_path}/till.py:app"
    assert service_setting(tmp_path / "node", "app") == ""


def test_app_option_overrides_the_service_file(file: Path, tmp_path: Path) -> None:
    init(tmp_path / "node", "--app", f"{tmp_path}/till.py:other")
    assert product(tmp_path / "node") == "other/1.0"


def test_environment_variable_overrides_the_service_file(
    file: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("RAFTCLUSTER_APP", f"{tmp_path}/till.py:other")
    init(tmp_path / "node")
    assert product(tmp_path / "node") == "other/1.0"


@pytest.mark.parametrize("fault", ["missing", "unreadable", "binary"])
def test_unreadable_service_file_is_ignored(file: Path, tmp_path: Path, fault: str) -> None:
    file.unlink()
    if fault == "unreadable":
        file.mkdir()  # Not even root can read this.
    if fault == "binary":
        file.write_bytes(bytes(range(256)) + b"\nRAFTCLUSTER_OPTIONS=--app '\xff\n")
    assert init(tmp_path / "node") == ""


@pytest.mark.parametrize("app", ["not_installed:app", "./till.py:app", "till.py", "/\0.py:app"])
def test_init_warns_and_continues_if_the_app_fails_to_load(
    file: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, app: str
) -> None:
    monkeypatch.chdir(tmp_path)  # The service does not run here, so a relative path does not mean this folder.
    file.write_text(f"RAFTCLUSTER_APP={app}\n")
    assert "warning: continuing without the service's program" in init(tmp_path / "node")
    assert product(tmp_path / "node").startswith("raftcluster/")


@pytest.mark.parametrize(
    ("text", "app"),
    [
        ("RAFTCLUSTER_APP=shop:app", "shop:app"),
        (" RAFTCLUSTER_APP = shop:app \r\n", "shop:app"),
        ("export RAFTCLUSTER_APP='shop:app' #checked", "shop:app"),
        ('RAFTCLUSTER_APP="/opt/my \\"shop\\"/a.py:app"', '/opt/my "shop"/a.py:app'),
        ("RAFTCLUSTER_APP=/opt/my\\ shop/\\\na.py:app", "/opt/my shop/a.py:app"),
        ("RAFTCLUSTER_APP=\"'/opt/shop # 2/a.py:app'\"", "/opt/shop # 2/a.py:app"),
        ("RAFTCLUSTER_APP=old:app\nRAFTCLUSTER_APP=shop:app", "shop:app"),
        ("RAFTCLUSTER_APP=old:app\nRAFTCLUSTER_APP=", ""),
        ("# RAFTCLUSTER_APP=old:app\n;RAFTCLUSTER_APP=old:app", ""),
        ("RAFTCLUSTER_ALARM_COMMAND='true\nRAFTCLUSTER_APP=old:app'", ""),
        ("RAFTCLUSTER_OPTIONS='--web --app shop:app'\nRAFTCLUSTER_APP=old:app", "shop:app"),
        ("RAFTCLUSTER_OPTIONS=--app=shop:app # --app old:app", "shop:app"),
    ],
)
def test_service_settings_are_parsed_like_a_systemd_environment_file(
    file: Path, tmp_path: Path, text: str, app: str
) -> None:
    file.write_text(text)
    assert service_setting(tmp_path / "node", "app") == app
