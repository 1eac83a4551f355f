"""The extension and Python side by side. SEED and SCALE in the environment choose other and longer runs."""

import os
import shutil
import subprocess
import sys
from collections import Counter
from itertools import zip_longest

import pytest

from raftcluster import native
from tests.support import checkout
from tests.support.helpers import SEED

pytestmark = pytest.mark.slow

SCALE = int(os.environ.get("SCALE", "1"))


def start(extension, *arguments):
    env = {**os.environ, native.VARIABLE: extension}
    return subprocess.Popen(
        [sys.executable, *map(str, arguments)], cwd=checkout.ROOT, env=env, stdout=subprocess.PIPE, text=True
    )


def common_lines(module, *arguments):
    """The lines that a module prints with the extension, which must be those that it prints without it."""
    print(f"python -m {module}", *arguments)
    with start("on", "-m", module, *arguments) as c, start("off", "-m", module, *arguments) as python:
        for number, (ours, expected) in enumerate(zip_longest(c.stdout, python.stdout)):
            assert ours == expected, f"line {number}"
            yield ours
    assert c.returncode == python.returncode == 0


@pytest.mark.parametrize(("extension", "state"), [("on", "in use"), ("Off", "off (RAFTCLUSTER_EXTENSION)")])
def test_version_command_shows_whether_the_extension_is_in_use(extension, state):
    with start(extension, "-c", "from raftcluster.cli.main import main; main()", "version") as command:
        assert state in command.stdout.read()


def test_stale_c_extension_is_not_used(tmp_path):
    changing = shutil.ignore_patterns("__pycache__")  # Other processes rename files there.
    for folder in checkout.LIBRARY:
        shutil.copytree(checkout.ROOT / folder, tmp_path / folder, symlinks=True, ignore=changing)
    (tmp_path / "storage/rows.pxi").write_text("")
    code = f"import sys; sys.path.insert(0, {str(tmp_path)!r}); import raftcluster; print(raftcluster.EXTENSION_STATE)"
    with start("on", "-c", code) as command:
        assert command.stdout.read().startswith("outdated")


def test_c_and_python_produce_equal_commands_verdicts_and_tables():
    kinds, reasons = Counter(), set()
    for line in common_lines("tests.native.checks", SEED, 8 * SCALE, 200):
        kinds[line.split()[0].strip("0123456789")] += 1
        reasons.add(line.partition("reason='")[2].partition("'")[0])
    print(kinds)
    assert kinds["applied"] > 20_000 * SCALE
    assert kinds["raised"]
    assert kinds["row"]
    assert reasons >= {"new", "early", "waited", "known", "client", "sender", "correspondent", "allowed", "role"}
