"""Compiled code, uncompiled code and release 1.0 side by side. SEED and SCALE choose other and longer runs."""

import os
import shutil
import subprocess
import sys
from collections import Counter
from itertools import zip_longest

import pytest

from raftcluster import native
from raftcluster.native.sources import MODULES, source_files
from tests.released.releases import environment, extract, install
from tests.support import checkout
from tests.support.helpers import SEED

pytestmark = pytest.mark.slow

SCALE = int(os.environ.get("SCALE", "1"))


LOADED = f"""
import importlib, raftcluster
endings = {{importlib.import_module(each).__file__[-3:] for each in {MODULES}}}
print(raftcluster.EXTENSION_STATE.partition(":")[0], *endings)
"""


def start(extension, *arguments, folder=checkout.ROOT):
    env = {**environment(folder), native.VARIABLE: extension}
    return subprocess.Popen(
        [sys.executable, *map(str, arguments)], cwd=folder, env=env, stdout=subprocess.PIPE, text=True
    )


def copy_library(target):
    ignored = shutil.ignore_patterns("__pycache__")  # Other processes rename files in the caches.
    for folder in checkout.LIBRARY:
        shutil.copytree(checkout.ROOT / folder, target / folder, symlinks=True, ignore=ignored)


def equal_lines(one, other):
    """The lines that a process prints, which must be those that the other prints."""
    print(*one.args)
    with one, other:
        for number, (ours, expected) in enumerate(zip_longest(one.stdout, other.stdout)):
            assert ours == expected, f"line {number}"
            yield ours
    assert one.returncode == other.returncode == 0


def common_lines(module, *arguments):
    """The lines that a module prints with the extension, which must be those that it prints without it."""
    assert native.EXTENSION_STATE == "in use" or native.is_turned_off()
    return equal_lines(start("on", "-m", module, *arguments), start("off", "-m", module, *arguments))


def outcomes(lines):
    """Count the results in the output of `commands`: a check's by its code, and the others by their first words."""
    results = [line.split() for line in lines if line.startswith("result")]
    return Counter(words[2][:2] if words[1] == "0" else words[2] for words in results)


@pytest.fixture(scope="module")
def release(make_once):
    def build(folder):
        install("1.0.0", folder)
        extract("1.0.0", folder, "tests/support")  # Its helpers know where that release keeps its state machines.
        shutil.copytree(checkout.ROOT / "tests/native", folder / "tests/native", dirs_exist_ok=True)

    return make_once("release-with-scenarios", build)


@pytest.mark.parametrize(("extension", "state"), [("on", "in use"), ("Off", "off (RAFTCLUSTER_EXTENSION)")])
def test_version_command_shows_whether_the_extension_is_in_use(extension, state):
    with start(extension, "-c", "from raftcluster.cli.main import main; main()", "version") as command:
        assert state in command.stdout.read()


@pytest.mark.parametrize(("extension", "loaded"), [("on", "in use .so"), ("off", "off (RAFTCLUSTER_EXTENSION) .py")])
def test_all_modules_are_compiled_or_none(extension, loaded):
    with start(extension, "-c", LOADED) as command:
        assert command.stdout.read().strip() == loaded


def test_compiled_modules_never_hide_a_changed_source(tmp_path):
    def loaded():
        with start("on", "-c", LOADED, folder=tmp_path) as command:
            return command.stdout.read().strip()

    copy_library(tmp_path)
    assert len(source_files()) == 2 * len(MODULES)
    for name in sorted(source_files(), key=lambda name: name.endswith(".py")):
        file = tmp_path / name
        original = file.read_text()
        file.write_text(original + "\n")
        assert loaded() == "outdated .py", name
        file.write_text(original)
        if file.suffix == ".pxd":
            file.unlink()  # An installed package has none, and must still notice a changed module.
    assert loaded() == "in use .so"


def test_every_file_of_c_types_belongs_to_a_compiled_module():
    found = {checkout.ROOT / each for each in checkout.files() if each.suffix in (".pxd", ".pxi", ".pyx", ".h")}
    assert found == {each.resolve() for each in source_files().values() if each.suffix == ".pxd"}


def test_c_and_python_agree_on_damaged_rows_and_at_the_limits_of_integers():
    counted = outcomes(common_lines("tests.native.commands", SEED, 2 * SCALE, "damaged", "batch"))
    print(counted)
    assert counted.keys() >= {"00", "01", "03", "04", "'error'"}


def test_batch_gives_the_same_results_and_rows_as_single_checks():
    batch, single = (
        start("on", "-m", "tests.native.commands", SEED, SCALE, "damaged", way) for way in ("batch", "single")
    )
    assert outcomes(equal_lines(batch, single)).total() > 5_000


def test_results_and_rows_are_those_of_release_1_0(release):
    arguments = ["-m", "tests.native.commands", SEED, 4 * SCALE, "sound", "batch"]
    lines = equal_lines(start("on", *arguments), start("off", *arguments[:-1], "single", folder=release))
    assert outcomes(lines).keys() >= {"00", "01", "03", "04"}


def test_commands_are_those_of_release_1_0(release):
    arguments = ["-m", "tests.native.mails", SEED, 40 * SCALE]
    assert len(list(equal_lines(start("on", *arguments), start("off", *arguments, folder=release)))) > 10_000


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
