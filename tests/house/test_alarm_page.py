"""docs/reference/alarms.md has one entry for each alarm code in the source, and marks the critical ones."""

from __future__ import annotations

import ast
import re
from collections.abc import Iterator

from raftcluster.node.alarms.alarm import CRITICAL
from raftcluster.node.alarms.conditions import MEASURED, SHARED
from raftcluster.node.exclusions import REASONS
from tests.support import checkout

PAGE = checkout.ROOT / "docs" / "reference" / "alarms.md"
PACKAGES = ("raftcluster", "cli", "storage", "transport")
MAKERS = ("Alarm", "ClusterAlarm", "_alarm")
"""These callables take the code of an alarm as their first argument."""
HOLDERS = ("alarms", "troubles")
"""A function or an attribute whose name ends in one of these words has the texts of alarms by their codes."""


def entries() -> dict[str, str]:
    """Return the text of each entry of the page by its code."""
    return dict(re.findall(r"^### `(.+?)`\n\n(.*?)(?=^#)", PAGE.read_text(), re.MULTILINE | re.DOTALL))


def keys_in(tree: ast.AST) -> Iterator[ast.expr | None]:
    """Yield the keys that the code in `tree` puts into dictionaries."""
    for node in ast.walk(tree):
        match node:
            case ast.Dict(keys=keys):
                yield from keys
            case ast.Subscript(slice=key, ctx=ast.Store()):
                yield key
            case ast.Call(func=ast.Attribute(attr="setdefault"), args=[key, *_]):
                yield key


def codes_in(source: str) -> set[str]:
    """Return the codes of the alarms that `source` raises, as far as they are written out."""
    found: list[ast.expr | None] = []
    for node in ast.walk(ast.parse(source)):
        match node:
            case ast.Call(func=ast.Name(id=name) | ast.Attribute(attr=name), args=[code, *_]) if name in MAKERS:
                found.append(code)
            case ast.Call(func=ast.Name(id="Job"), keywords=keywords):
                found += [each.value for each in keywords if each.arg == "code"] or [ast.Constant("background")]
            case ast.FunctionDef(name=name) if name.endswith(HOLDERS):
                found += keys_in(node)
            case ast.Assign(targets=[ast.Attribute(attr=name) | ast.Subscript(value=ast.Attribute(attr=name))]):
                if name.endswith(HOLDERS):
                    found += keys_in(node)
    return {each.value for each in found if isinstance(each, ast.Constant) and isinstance(each.value, str)}


def test_the_page_has_an_entry_for_each_code_and_for_no_other() -> None:
    codes = {*CRITICAL, *MEASURED, *SHARED, *REASONS, "observers-CODE"}
    for path in checkout.files():
        if path.suffix == ".py" and path.parts[0] in PACKAGES:
            source = (checkout.ROOT / path).read_text()
            if re.search("alarm|troubles|job", source, re.IGNORECASE):
                codes |= codes_in(source)
    assert set(entries()) == codes


def test_the_page_marks_the_critical_alarms() -> None:
    assert {code for code, text in entries().items() if text.startswith("**Critical.**")} == CRITICAL


def test_each_entry_has_a_meaning_and_a_remedy() -> None:
    assert [code for code, text in entries().items() if "\n\n" not in text.strip()] == []
