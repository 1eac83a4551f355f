"""A node runs in the environments that applications have.

These include vendored packages, embedded interpreters, and an application's own defaults for LMDB.
"""

import os
import subprocess
import sys
import venv
from collections.abc import Iterator
from pathlib import Path

import pytest

import raftcluster
from raftcluster import Node, Refusal
from raftcluster.storage import environment
from raftcluster.transport import interpreter, mint

pytestmark = [pytest.mark.usefixtures("real_nodes", "signs_in_child"), pytest.mark.slow]

RENEW = """
import raftcluster
raftcluster.init("node", cluster="c", node="mx1", listen="127.0.0.1:0", advertise="127.0.0.1:9777")
with raftcluster.Node.open("node") as node:
    node.config.local.set("local/a", 1)
    node.certs.wait(node.certs.rotate(), seconds=120)
    assert "interpreter" not in node.status()["alarms"]
"""


@pytest.fixture(autouse=True)
def default_interpreter() -> Iterator[None]:
    yield
    raftcluster.set_interpreter(None)


def test_certificate_renewal_succeeds_with_packages_outside_site_packages(tmp_path: Path) -> None:
    """As after `pip install --target`."""
    venv.create(tmp_path / "bare", symlinks=True)
    program = f"import sys; sys.path += {sys.path!r}{RENEW}"
    subprocess.run([tmp_path / "bare/bin/python", "-I", "-c", program], cwd=tmp_path, check=True)


@pytest.mark.parametrize("executable", ["/usr/sbin/gateway", "", None])
def test_interpreter_is_found_when_python_is_embedded(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path, executable: str | None
) -> None:
    monkeypatch.setattr(sys, "executable", executable)
    assert Path(interpreter.executable()).name.startswith("python3.")
    mint.check_interpreter()
    for name in ("exec_prefix", "base_exec_prefix"):
        monkeypatch.setattr(sys, name, str(tmp_path))
    with pytest.raises(Refusal, match="set_interpreter"):
        mint.check_interpreter()


def test_broken_interpreter_raises_an_alarm_at_startup(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    raftcluster.init(tmp_path / "node", cluster="c", node="mx1", listen="127.0.0.1:0", advertise="127.0.0.1:9777")
    script = tmp_path / "python"
    script.touch(0o700)
    raftcluster.set_interpreter(script)
    for body, problem in [("echo no libpython >&2; exit 1", "no libpython"), ("echo usage", "usage")]:
        script.write_text(f"#!/bin/sh\n{body}\n")
        with Node.open(tmp_path / "node", ready_seconds=0) as node:
            alarm = node.status()["alarms"]["interpreter"]
        assert problem in alarm
        assert str(script) in alarm
        assert "set_interpreter" in alarm
        assert alarm in caplog.text
    script.write_text(f'#!/bin/sh\nexec "{sys.executable}" "$@"\n')
    with Node.open(tmp_path / "node", ready_seconds=0) as node:
        assert "interpreter" not in node.status()["alarms"]


def test_environment_variable_cannot_change_the_lmdb_file_format(tmp_path: Path) -> None:
    subprocess.run(
        [sys.executable, "-c", RENEW], cwd=tmp_path, env={**os.environ, "LMDB_DEFAULT_LIB_VERSION": "1"}, check=True
    )
    magic, version = (number.to_bytes(4, sys.byteorder) for number in (0xBEEFC0DE, 1))
    assert [magic + version in file.read_bytes()[:64] for file in tmp_path.rglob("data.mdb")] == [True, True]


def test_node_opens_files_in_the_newest_lmdb_format(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The released version has left such files when it failed to start."""
    monkeypatch.setattr(environment, "_FORMAT", dict.fromkeys(environment._FORMAT, 1))
    raftcluster.init(tmp_path / "node", cluster="c", node="mx1", listen="127.0.0.1:0", advertise="127.0.0.1:9777")
    with Node.open(tmp_path / "node") as node:
        node.config.set("a", 1, deadline=60)
    monkeypatch.undo()
    with Node.open(tmp_path / "node") as node:
        assert node.config.get("a") == 1
