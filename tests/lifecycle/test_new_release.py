"""The operator's libraries outlast a release. tests/e2e/test_upgrade_with_app.py does this with apt and `push`."""

import shutil
import site
import subprocess
import sysconfig
import venv
from pathlib import Path

import pytest

from tests.support.wheels import library_wheel

pytestmark = pytest.mark.slow


def install_release(prefix: Path, name: str) -> Path:
    """Make a release that borrows the packages of the tests, and return its interpreter."""
    release = prefix / "releases" / name
    (release / "python").mkdir(parents=True)
    venv.create(release / "venv", symlinks=True)
    packages = Path(site.getsitepackages([str(release / "venv")])[0])
    for each in Path(sysconfig.get_path("purelib")).iterdir():
        (packages / each.name).symlink_to(each)
    return release / "venv/bin/python"


def run(python: Path, *words: str | Path) -> subprocess.CompletedProcess[str]:
    return subprocess.run([python, "-I", *words], capture_output=True, text=True, timeout=120)


def prepare(python: Path) -> subprocess.CompletedProcess[str]:
    return run(python, "-m", "raftcluster.lifecycle.new_release", python.parents[4] / "data")


def pip(python: Path, *words: str | Path) -> None:
    done = run(python, "-m", "pip", "--disable-pip-version-check", *words)
    assert done.returncode == 0, done.stderr


def test_library_that_pip_has_installed_outlasts_the_release(tmp_path: Path) -> None:
    old, new = install_release(tmp_path, "old"), install_release(tmp_path, "new")
    assert prepare(old).stderr == ""
    (tmp_path / "current").symlink_to("releases/old")
    pip(old, "install", "--no-index", library_wheel(tmp_path))

    assert prepare(new).stderr == ""
    shutil.rmtree(tmp_path / "releases/old")
    assert run(new, "-c", "import tax_rates; print(tax_rates.VAT)").stdout == "21\n"
    pip(new, "uninstall", "--yes", "tax-rates")
    assert "ModuleNotFoundError" in run(new, "-c", "import tax_rates").stderr


def test_release_is_refused_until_it_has_the_libraries_inside_the_active_one(tmp_path: Path) -> None:
    old, new = install_release(tmp_path, "old"), install_release(tmp_path, "new")
    (tmp_path / "current").symlink_to("releases/old")
    pip(old, "install", "--no-index", library_wheel(tmp_path))

    refused = prepare(new)
    assert refused.returncode == 1
    assert f": tax-rates 1.0 (install them again with {new} -m pip" in refused.stderr
    pip(new, "install", "--no-index", library_wheel(tmp_path))
    assert prepare(new).returncode == 0
