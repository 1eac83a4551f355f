"""The parts of `python -m tests.long.versions` that can be tested without installing anything."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.long.versions.__main__ import TESTS, WHOLE, main
from tests.long.versions.pythons import OBJECT_TESTS
from tests.support.checkout import ROOT


def test_files_selected_for_the_version_matrix_exist() -> None:
    files = [f"tests/{name}.py" for name in " ".join([*TESTS.values(), WHOLE]).split()]
    assert [each for each in [*files, *OBJECT_TESTS] if not (ROOT / each).exists()] == []


def test_unavailable_python_version_fails_with_instructions(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setenv("PATH", str(tmp_path))
    assert main(["3.13"]) == 3
    assert "Python 3.13 cannot be tested. Put micromamba on the PATH" in capsys.readouterr().err
