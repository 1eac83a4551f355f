"""The programs that users copy cannot mistake an outage for a refusal.

`NotRunning` and `TryAgain` are kinds of `Rejected`, so a program that answers 550 to it bounces mail during an outage.
A program therefore names `Rejected` only as the base of its own errors, and raises and catches those.
"""

from __future__ import annotations

import ast
import re
import textwrap

import pytest

from tests.support.checkout import ROOT, files

TOO_BROAD = ("Rejected", "Refusal")


def _uses(program: str) -> list[str]:
    """Return the lines that name one of `TOO_BROAD`, except in an import or as a base class."""
    nodes = list(ast.walk(ast.parse(program)))
    bases = [base for node in nodes if isinstance(node, ast.ClassDef) for base in node.bases]
    return [
        program.splitlines()[node.lineno - 1].strip()
        for node in nodes
        if isinstance(node, ast.Name | ast.Attribute)
        and ast.unparse(node).rpartition(".")[2] in TOO_BROAD
        and node not in bases
    ]


def test_programs_use_rejected_only_as_a_base_class() -> None:
    programs = [(path, path.read_text()) for path in ROOT.glob("examples/**/*.py")]
    # Git ignores the generated reference, whose blocks are signatures and not programs.
    manual = [ROOT / each for each in files() if each.parts[0] == "docs" and each.suffix == ".md"]
    for page in [ROOT / "README.md", *manual]:
        blocks = re.findall(r"^ *```python\n(.*?)^ *```", page.read_text(), re.MULTILINE | re.DOTALL)
        programs += [(page, textwrap.dedent(block)) for block in blocks]
    suspects = [(path, program) for path, program in programs if any(name in program for name in TOO_BROAD)]
    assert suspects
    assert [f"{path.relative_to(ROOT)}: {line}" for path, program in suspects for line in _uses(program)] == []


@pytest.mark.parametrize(
    "program",
    ["raise Rejected('no')", "try: ...\nexcept (OSError, raftcluster.Rejected): ...", "isinstance(error, Refusal)"],
)
def test_other_uses_of_rejected_are_found(program: str) -> None:
    assert len(_uses(program)) == 1
