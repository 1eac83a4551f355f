"""The adapter accepts the tested versions of the engine, and leaves the published module as it is."""

import shutil
import subprocess
import sys
import tomllib
from pathlib import Path
from typing import Any

import pysyncobj.syncobj
import pytest

from raftcluster.consensus import pysyncobj_adapter, voter_set
from raftcluster.consensus.voter_set import VoterChange
from tests.support.checkout import ROOT

NODE = """
import raftcluster
raftcluster.init("node", cluster="c", node="n", listen=("127.0.0.1", 0), advertise=("127.0.0.1", 9777))
try:
    raftcluster.Node.open("node").close()
except raftcluster.Refusal as error:
    print(error)
with raftcluster.Node.open("node", allow_other_engine=True) as node:
    node.config.set("a", 1, deadline=60)
    print(node.config.get("a"), node.status()["alarms"])
"""


def run(program, folder):
    """A child process, in which a `pysyncobj` in `folder` precedes the installed one."""
    return subprocess.run([sys.executable, "-c", program], cwd=folder, capture_output=True, text=True)


def other_engine(folder, file, text):
    shutil.copytree(Path(pysyncobj.__file__).parent, folder / "pysyncobj", ignore=shutil.ignore_patterns("__pycache__"))
    (folder / "pysyncobj" / file).write_text(text)


def test_pysyncobj_requirement_matches_the_supported_version():
    dependencies = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["dependencies"]
    assert f"pysyncobj=={pysyncobj_adapter.VERSION}" in dependencies
    assert pysyncobj_adapter.check_version(allow_other=False) is None


@pytest.mark.slow
def test_unsupported_pysyncobj_version_is_rejected_unless_explicitly_allowed(tmp_path):
    other_engine(tmp_path, "version.py", "VERSION = '0.4.0'")
    child = run(NODE, tmp_path)
    assert child.returncode == 0, child.stderr
    refusal, allowed = child.stdout.splitlines()
    assert "pysyncobj 0.4.0 is installed" in refusal
    assert "pip install pysyncobj==0.3.17" in refusal
    assert allowed.startswith("1 ")
    assert "engine" in allowed
    assert "0.4.0" in allowed


@pytest.mark.slow
@pytest.mark.parametrize("text", ["from .journal import other", "from .missing import anything"])
def test_pysyncobj_import_error_includes_the_install_command(tmp_path, text):
    other_engine(tmp_path, "syncobj.py", text)
    assert "pip install pysyncobj==0.3.17" in run("from raftcluster import Node", tmp_path).stderr.splitlines()[-1]


@pytest.mark.slow
def test_node_neither_imports_pysyncobj_nor_patches_pickle(tmp_path):
    before = "import pickle, sys; dispatch = dict(pickle._Unpickler.dispatch)"
    after = (
        "assert pickle._Unpickler.dispatch == dispatch and not [m for m in sys.modules if m.startswith('pysyncobj')]"
    )
    child = run(before + NODE + after, tmp_path)
    assert child.returncode == 0, child.stderr


@pytest.mark.slow
def test_importing_pysyncobj_does_not_break_ipv6_address_formatting(tmp_path):
    program = """
import pysyncobj, socket
from raftcluster.mail.greylist.lists import networks
from raftcluster.mail.greylist.dns import wire
assert networks.inet_ntop(socket.AF_INET6, bytes(16)) == wire.inet_ntop(socket.AF_INET6, bytes(16)) == "::"
"""
    child = run(program, tmp_path)
    assert child.returncode == 0, child.stderr


def test_adapter_does_not_modify_the_installed_pysyncobj_module() -> None:
    published: Any = pysyncobj.syncobj
    assert published.pickle.loads(published.pickle.dumps([1])) == [1]
    assert not isinstance(pysyncobj_adapter.Engine, published.SyncObj)
    assert published.Serializer.__name__ == "Serializer"


def test_pickle_is_disabled_in_the_private_copy_of_pysyncobj() -> None:
    with pytest.raises(AssertionError, match="pickle"):
        pysyncobj_adapter._engine.pickle.loads(b"")
    with pytest.raises(AssertionError, match="pickle"):
        pysyncobj_adapter._engine.pickle.dumps(1)


def test_raft_engine_uses_the_standard_monotonic_clock() -> None:
    """The published engine uses CLOCK_MONOTONIC_RAW, which may be a second off after three hours.

    If deadlines were compared across both clocks, no node would campaign for that second, or followers would miss the
    leader at every tick.
    """
    check = (
        "import time; from raftcluster.consensus import pysyncobj_adapter; "
        "assert pysyncobj_adapter._engine.monotonicTime is time.monotonic"
    )
    subprocess.run([sys.executable, "-c", check], check=True, cwd=ROOT)


def test_voter_changes_can_be_serialized_and_applied() -> None:
    changes = [VoterChange("add", "b"), VoterChange("add", "c"), VoterChange("rem", "a")]
    assert voter_set.fold({"a"}, changes) == {"b", "c"}
    for change in changes:
        assert voter_set.decode(voter_set.MEMBERSHIP + voter_set.encode(change)) == change


@pytest.mark.parametrize("command", [b"", b"\x00x", b"\x02", b"\x02\xc1", b"\x02\x92\x01\x02", b"\x02\x91\xa3add"])
def test_malformed_voter_change_is_ignored(command: bytes) -> None:
    assert voter_set.decode(command) is None
