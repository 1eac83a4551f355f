"""A plain `pytest` collects every file with tests, and runs those that need root or take long only on request."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
from fnmatch import fnmatch
from pathlib import Path

import pytest

from tests.support import checkout

FILES = {
    "plain": "tests/node/test_a.py",
    "long": "tests/node/long_b.py",
    "root": "tests/e2e/test_c.py",
    "both": "tests/e2e/long_d.py",
}


def test_every_file_with_tests_is_collected(pytestconfig: pytest.Config) -> None:
    patterns = pytestconfig.getini("python_files")
    with_tests = [
        path for path, text in checkout.sources("tests").items() if re.search(r"^def test_", text, re.MULTILINE)
    ]
    assert with_tests
    for path in with_tests:
        assert any(fnmatch(path if "/" in pattern else Path(path).name, pattern) for pattern in patterns), path


@pytest.mark.slow
@pytest.mark.parametrize(
    ("arguments", "expected"),
    [
        ("", {"plain"}),
        ("-m long", {"long"}),
        ("-m root", {"root"}),
        ("tests/e2e", {"root"}),
        ("tests/e2e -m long", {"both"}),
        ("tests/node tests/e2e/long_d.py::test_both", {"plain", "both"}),
    ],
)
def test_pytest_arguments_select_the_expected_test_groups(tmp_path: Path, arguments: str, expected: set[str]) -> None:
    for name, path in FILES.items():
        (tmp_path / path).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / path).write_text(f"def test_{name}(): ...")
    (tmp_path / "tests/support").mkdir()
    for path in ("pyproject.toml", "tests/support/markers.py"):
        shutil.copy(checkout.ROOT / path, tmp_path / path)
    options = ["--collect-only", "-q", "--disable-plugin-autoload", "-p", "pytest_timeout", "-p", "markers"]
    listed = subprocess.check_output(
        [sys.executable, "-m", "pytest", *options, *arguments.split()],
        cwd=tmp_path,
        env={**os.environ, "PYTHONPATH": "tests/support"},
        text=True,
    )
    assert set(re.findall(r"::test_(\w+)", listed)) == expected
