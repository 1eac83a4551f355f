"""The README's program does what the README says."""

from __future__ import annotations

import re

import pytest

from tests.support.checkout import ROOT

pytestmark = pytest.mark.usefixtures("real_nodes")

(LIBRARY,) = re.findall(r"^```python\n(.*?)^```", (ROOT / "README.md").read_text(), re.MULTILINE | re.DOTALL)


def test_the_replicated_class_prints_what_its_comments_say(capsys: pytest.CaptureFixture[str]) -> None:
    exec(compile(LIBRARY, "README.md", "exec", dont_inherit=True), {"__name__": "readme"})  # noqa: S102 - it is ours
    assert capsys.readouterr().out.split() == re.findall(r"print\(.*  # (.*)", LIBRARY) == ["40", "60"]
