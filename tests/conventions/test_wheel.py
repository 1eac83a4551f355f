"""The wheel holds the tracked files, and importing it changes nothing in the embedder's process."""

import json
import os
import shutil
import subprocess
import sys
import sysconfig
import zipfile
from importlib.metadata import PathDistribution
from pathlib import Path
from typing import Any

import pytest
from packaging.requirements import Requirement

from raftcluster.internal.version import VERSION
from tests.support import checkout
from tests.support.made_once import MakeOnce

pytestmark = pytest.mark.slow

# Prints what imports change in a process: {what: [before, after]} of all that differs.
PROBE = """
import json, logging, os, pickle, signal, sys, threading

def state():
    return {
        "unpickler": sorted(map(repr, pickle._Unpickler.dispatch.items())),
        "pickler": sorted(map(repr, pickle._Pickler.dispatch.items())),
        "threads": [thread.name for thread in threading.enumerate()],
        "signals": [repr(signal.getsignal(number)) for number in sorted(signal.valid_signals())],
        "root logger": [repr(each) for each in logging.root.handlers] + [logging.root.level, logging.root.disabled],
        "hooks": [repr(sys.excepthook), repr(sys.unraisablehook), repr(threading.excepthook)],
        "environment": dict(os.environ),
        "descriptors": sorted(os.listdir("/proc/self/fd")),
        "directory": os.getcwd(),
        "recursion": sys.getrecursionlimit(),
    }

before = state()
modules = %s
for module in modules:
    __import__(module)
after = state()
print(json.dumps({what: [before[what], after[what]] for what in before if before[what] != after[what]}))
"""


def build(folder: Path) -> None:
    for path in checkout.files():
        (folder / "source" / path).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(checkout.ROOT / path, folder / "source" / path)
    options = ["--no-isolation", "--skip-dependency-check", f"--outdir={folder}"]
    command = [sys.executable, "-m", "build", *options, str(folder / "source")]
    done = subprocess.run(command, capture_output=True, text=True, env={**os.environ, "CFLAGS": "-O0"})
    assert done.returncode == 0, done.stdout + done.stderr


@pytest.fixture(scope="module")
def wheel(make_once: MakeOnce) -> Path:
    """The wheel, built from the sdist of nothing but the tracked files."""
    (built,) = make_once("wheel", build).glob("*.whl")
    return built


@pytest.fixture(scope="module")
def installed(wheel: Path, make_once: MakeOnce) -> Path:
    """A folder to put on an embedder's path."""

    def install(target: Path) -> None:
        options = ["-qq", "--no-index", "--no-deps", f"--target={target}"]
        subprocess.run([sys.executable, "-m", "pip", "install", *options, wheel], check=True)

    return make_once("embedder", install)


def embedder(installed: Path, code: str) -> subprocess.CompletedProcess[str]:
    """Run `code` as somebody else's program: isolated, elsewhere, with the installed wheel first on its path."""
    code = f"import sys\nsys.path.insert(0, {str(installed)!r})\n{code}"
    return subprocess.run([sys.executable, "-I", "-c", code], cwd=installed.parent, capture_output=True, text=True)


def changed(installed: Path, modules: list[str]) -> Any:
    done = embedder(installed, PROBE % json.dumps(modules))
    assert done.returncode == 0, done.stderr
    return json.loads(done.stdout)


def test_wheel_contains_exactly_the_tracked_files_and_the_extension(wheel: Path) -> None:
    tracked = {
        str(path if path.parts[0] == "raftcluster" else Path("raftcluster") / path)
        for path in checkout.files()
        if path.parts[0] in checkout.LIBRARY
        and path.suffix in (".py", ".pyi", ".toml", ".typed", ".html", ".css", ".js", ".sh", ".svg", ".yml")
    }
    names = zipfile.ZipFile(wheel).namelist()
    assert {name for name in names if ".dist-info/" not in name} == {
        *tracked,
        f"raftcluster/native/extension{sysconfig.get_config_var('EXT_SUFFIX')}",
    }
    assert [name for name in names if name.endswith("licenses/LICENSE")]


def contents(wheel: Path) -> tuple[set[str], dict[str, int], set[Requirement]]:
    """Return a wheel's modules and data files, the checksums of those that no tool generates, and its requirements."""
    with zipfile.ZipFile(wheel) as archive:
        generated = ("/METADATA", "/RECORD", "/WHEEL", "/top_level.txt")
        files = [each for each in archive.infolist() if not each.filename.endswith(generated)]
        checksums = {each.filename: each.CRC for each in files if not each.filename.endswith(".so")}
        requirements = PathDistribution(zipfile.Path(archive, f"raftcluster-{VERSION}.dist-info/")).requires
        return {each.filename for each in files}, checksums, set(map(Requirement, requirements))


@pytest.mark.nightly
@pytest.mark.parametrize("origin", ["wheel", "checkout"])
def test_wheel_rebuilt_from_an_installation_has_the_original_contents(
    origin, wheel, installed, tmp_path, monkeypatch
) -> None:
    monkeypatch.delenv("RAFTCLUSTER_EXTENSION", raising=False)
    code = "import pathlib\nfrom raftcluster.hosts.installation.own_wheel import pack\n"
    code += f"print(pack(pathlib.Path({str(tmp_path)!r})))"
    done = embedder(installed if origin == "wheel" else checkout.ROOT, code)
    assert done.returncode == 0, done.stderr
    assert contents(Path(done.stdout.strip())) == contents(wheel)


@pytest.mark.nightly
def test_sdist_installs_without_a_compiler(wheel: Path, tmp_path: Path) -> None:
    (sdist,) = wheel.parent.glob("*.tar.gz")
    options = ["-qq", "--no-index", "--no-deps", "--no-build-isolation", "--no-cache-dir", f"--target={tmp_path}"]
    subprocess.run(
        [sys.executable, "-m", "pip", "install", *options, sdist], check=True, env={**os.environ, "CC": "false"}
    )
    code = "import os; os.environ.clear(); import raftcluster as r; print(r.Node.__name__, r.EXTENSION_STATE)"
    assert embedder(tmp_path, code).stdout == "Node not built for this Python\n"


@pytest.mark.parametrize("name", ["storage", "transport", "cli", "tests", "benchmarks", "examples"])
def test_wheel_installs_no_extra_top_level_packages(installed: Path, name: str) -> None:
    done = embedder(installed, f"from raftcluster import errors\nprint(errors.__file__)\nimport {name}")
    assert Path(done.stdout.strip()) == installed / "raftcluster" / "errors.py"
    assert f"ModuleNotFoundError: No module named '{name}'" in done.stderr


def test_importing_the_library_has_no_global_side_effects(installed: Path) -> None:
    paths = sorted(installed.glob("raftcluster/**/*.py"))
    modules = [".".join(path.relative_to(installed).with_suffix("").parts).removesuffix(".__init__") for path in paths]
    assert "raftcluster.consensus.pysyncobj_adapter" in modules
    importable = [name for name in modules if not name.endswith(".__main__") and ".pyinstaller_hooks." not in name]
    assert changed(installed, importable) == {}


def test_import_side_effects_of_pysyncobj_are_detected(installed: Path) -> None:
    assert "unpickler" in changed(installed, ["pysyncobj"])


def test_cli_runs_without_optional_dependencies(installed: Path, tmp_path: Path) -> None:
    """rich is optional: help and the answer that no node runs need none of it."""
    run = "sys.modules['rich'] = None\nfrom raftcluster.cli.main import main\nmain({}, prog_name='raftcluster')"
    done = embedder(installed, run.format(["--help"]))
    assert (done.returncode, done.stderr) == (0, "")
    assert "Usage: raftcluster" in done.stdout
    done = embedder(installed, run.format(["-C", str(tmp_path / "no-node"), "status"]))
    assert "Traceback" not in done.stderr
    assert done.returncode == 7
