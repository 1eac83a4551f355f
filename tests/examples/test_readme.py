"""The README's programs do what the README says."""

from __future__ import annotations

import re
import tempfile
from pathlib import Path

import pytest

import raftcluster
from tests.support.checkout import ROOT
from tests.support.helpers import free_ports

pytestmark = pytest.mark.usefixtures("real_nodes")

LIBRARY, GREYLISTER = re.findall(r"^```python\n(.*?)^```", (ROOT / "README.md").read_text(), re.MULTILINE | re.DOTALL)


def test_the_replicated_class_prints_what_its_comments_say(capsys: pytest.CaptureFixture[str]) -> None:
    exec(compile(LIBRARY, "README.md", "exec", dont_inherit=True), {"__name__": "readme"})  # noqa: S102 - it is ours
    assert capsys.readouterr().out.split() == re.findall(r"print\(.*  # (.*)", LIBRARY) == ["40", "60"]


def test_the_greylister_defers_and_configures(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    names: dict[str, object] = {}
    exec(GREYLISTER.replace("9777", str(*free_ports(1))), names)  # noqa: S102 - it is ours
    verdict = names["verdict"]
    assert isinstance(verdict, raftcluster.Verdict)
    assert capsys.readouterr().out == f"450 4.2.0 {verdict.text}\n" and verdict.text.startswith("Greylisted")
    with raftcluster.Node.open(str(names["directory"])) as node:
        assert node.config.get("antispam/threshold") == 5
