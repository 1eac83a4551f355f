"""The README's program does what the README says."""

from __future__ import annotations

import re

import pytest

from tests.support.checkout import ROOT

pytestmark = pytest.mark.usefixtures("real_nodes")

(LIBRARY,) = re.findall(r"^```python\n(.*?)^```", (ROOT / "README.md").read_text(), re.MULTILINE | re.DOTALL)


def test_readme_example_prints_the_documented_output(capsys: pytest.CaptureFixture[str]) -> None:
    exec(compile(LIBRARY, "README.md", "exec", dont_inherit=True), {"__name__": "readme"})  # noqa: S102 - it is ours
    promised = re.findall(r"print\(.*  # (.*)", LIBRARY)
    assert capsys.readouterr().out.splitlines() == promised == ["defer new", "6.5", "defer early"]
