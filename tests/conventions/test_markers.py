"""Every test is collected, and its markers decide which run has it and which packages it gets."""

import re
import shutil
import subprocess
import sys
from fnmatch import fnmatch
from pathlib import Path

import pytest

from tests.support import checkout
from tests.support.nightly_parts import PARTS

FILES = {
    "plain": ("tests/node/test_a.py", ""),
    "slow": ("tests/node/test_s.py", "pytest.mark.slow"),
    "costly": ("tests/node/test_b.py", "pytest.mark.nightly"),
    "root": ("tests/e2e/test_c.py", ""),
    "both": ("tests/e2e/test_d.py", "pytest.mark.nightly"),
    "soak": ("tests/node/test_e.py", "pytest.mark.nightly, pytest.mark.nightly(part='soak')"),
}


def write_test(project: Path, name: str, path: str, markers: str) -> None:
    (project / path).parent.mkdir(parents=True, exist_ok=True)
    (project / path).write_text(f"import pytest\npytestmark = [{markers}]\ndef test_{name}(): ...")


@pytest.fixture
def project(tmp_path: Path) -> Path:
    """A project with our settings of pytest, whose `run` only notes its arguments."""
    for name, (path, markers) in FILES.items():
        write_test(tmp_path, name, path, markers)
    (tmp_path / "tests/support").mkdir()
    modules = (f"tests/support/{name}.py" for name in ("markers", "checkout", "nightly_parts"))
    for path in ("pyproject.toml", "tests/__init__.py", *modules):
        shutil.copy(checkout.ROOT / path, tmp_path / path)
    (tmp_path / ".ci").mkdir()
    (tmp_path / ".ci/packages.txt").touch()
    (tmp_path / "run").write_text('#!/bin/sh\necho "$@" >called')
    (tmp_path / "run").chmod(0o755)
    return tmp_path


def run_pytest(project: Path, arguments: str) -> subprocess.CompletedProcess[str]:
    options = ["-q", "--disable-plugin-autoload", "-p", "pytest_timeout", "-p", "tests.support.markers"]
    command = [sys.executable, "-m", "pytest", *options, *arguments.split()]
    return subprocess.run(command, cwd=project, capture_output=True, text=True)


@pytest.mark.slow
def test_every_file_with_tests_is_collected(pytestconfig: pytest.Config) -> None:
    patterns = pytestconfig.getini("python_files")
    with_tests = [
        path for path, text in checkout.sources("tests").items() if re.search(r"^def test_", text, re.MULTILINE)
    ]
    assert with_tests
    for path in with_tests:
        assert any(fnmatch(path if "/" in pattern else Path(path).name, pattern) for pattern in patterns), path


@pytest.mark.nightly
@pytest.mark.parametrize(
    ("arguments", "expected"),
    [
        ("", {"plain"}),
        ("-x", {"plain"}),
        ("-m slow", {"slow"}),
        ("-k test_s.py", {"slow"}),
        ("tests", {"plain", "slow"}),
        ("-m nightly", {"costly", "soak"}),
        ("-m root", {"root"}),
        ("tests/e2e", {"root"}),
        ("tests tests/e2e", {"plain", "slow", "root"}),
        ("tests tests/e2e/test_d.py", {"plain", "slow", "both"}),
        ("tests/e2e -m nightly", {"both"}),
        ("tests/node tests/e2e/test_d.py::test_both", {"plain", "slow", "both"}),
        ("--part library", {"costly"}),
        ("--part e2e", {"both"}),
        ("--part soak", {"soak"}),
    ],
)
def test_pytest_arguments_select_the_expected_test_groups(project: Path, arguments: str, expected: set[str]) -> None:
    listed = run_pytest(project, f"--collect-only {arguments}").stdout
    assert set(re.findall(r"::test_(\w+)", listed)) == expected


@pytest.mark.nightly
@pytest.mark.parametrize("options", ["", "-p xdist -n 2"])
def test_plain_pytest_imports_no_end_to_end_test_and_names_the_other_tiers(project: Path, options: str) -> None:
    (project / "tests/e2e/test_g.py").write_text("raise ImportError")
    done = run_pytest(project, options)
    assert done.returncode == 0
    assert "1 passed" in done.stdout
    assert "./run test slow" in done.stdout
    assert "ImportError" in run_pytest(project, f"-m root {options}").stdout


@pytest.mark.nightly
@pytest.mark.parametrize("options", ["", "-p xdist -n 2"])
def test_long_user_name_does_not_lengthen_the_paths_of_quick_tests(
    project: Path, options: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("LOGNAME", "firstname.lastname")
    (project / "tests/node/test_h.py").write_text("def test_path(tmp_path): assert 'lastname' not in str(tmp_path)")
    assert "2 passed" in run_pytest(project, options).stdout


@pytest.mark.nightly
def test_misspelled_part_fails_every_run(project: Path) -> None:
    write_test(project, "orphan", "tests/node/test_f.py", "pytest.mark.nightly(part='soap')")
    done = run_pytest(project, "")
    assert done.returncode == pytest.ExitCode.USAGE_ERROR
    assert "test_orphan would never run" in done.stderr


@pytest.mark.nightly
def test_packages_are_installed_only_on_request_and_for_the_selected_tests(project: Path) -> None:
    for arguments in ("--part soak", "--install"):
        assert run_pytest(project, arguments).returncode == 0
        assert not (project / "called").exists()
    assert run_pytest(project, "--install tests/node/test_e.py").returncode == 0
    assert (project / "called").read_text() == "prepare nightly soak\n"


def test_guide_lists_every_nightly_part() -> None:
    section = (checkout.ROOT / "tests/README.md").read_text().split("## The nightly run")[1].split("\n## ")[0]
    assert re.findall(r"^\| `([\w-]+)`", section, re.MULTILINE) == list(PARTS)


@pytest.mark.nightly
@pytest.mark.parametrize("options", ["", "-p xdist -n 2"])
def test_failed_installation_stops_the_run_with_its_reason(project: Path, options: str) -> None:
    (project / "run").write_text("#!/bin/sh\nexit 3")
    done = run_pytest(project, f"--install --part soak {options}")
    assert done.returncode != 0
    assert "are not installed" in done.stdout
    assert "INTERNALERROR" not in done.stdout
