"""The rules of style that a program can check, and proof that each check can fail."""

from __future__ import annotations

import ast
import re
from collections import defaultdict
from collections.abc import Callable, Iterator

import pytest

from tests.support import checkout

WAITS = "tests/support/helpers.py"  # `eventually`: the one place where a test may sleep
ESCAPES = {"skip", "skipif", "xfail", "importorskip"}

Check = Callable[[ast.Module], Iterator[int]]


def sleeps(tree: ast.Module) -> Iterator[int]:
    """Lines that wait for time instead of a condition."""
    for node in ast.walk(tree):
        if isinstance(node, ast.Attribute) and node.attr == "sleep" and isinstance(node.value, ast.Name):
            if node.value.id == "time":
                yield node.lineno
        elif isinstance(node, ast.ImportFrom) and node.module == "time":
            yield from (node.lineno for alias in node.names if alias.name == "sleep")


def escapes(tree: ast.Module) -> Iterator[int]:
    """Lines by which a test may pass without having run."""
    for node in ast.walk(tree):
        if isinstance(node, ast.Attribute) and node.attr in ESCAPES and ast.unparse(node.value).startswith("pytest"):
            yield node.lineno


def mocks(tree: ast.Module) -> Iterator[int]:
    """Lines that import stand-ins which agree with everything."""
    for node in ast.walk(tree):
        if isinstance(node, ast.Import):
            names = [alias.name for alias in node.names]
        elif isinstance(node, ast.ImportFrom):
            names = [node.module or ""]
        else:
            continue
        if any(name.startswith("unittest") for name in names):
            yield node.lineno


def undocumented(tree: ast.Module) -> Iterator[int]:
    """The module, and the public classes at its top, without a docstring."""
    classes = [node for node in tree.body if isinstance(node, ast.ClassDef) and not node.name.startswith("_")]
    if tree.body and ast.get_docstring(tree) is None:
        yield 1
    yield from (node.lineno for node in classes if ast.get_docstring(node) is None)


def duplicate_classes(sources: dict[str, str]) -> dict[str, list[str]]:
    """The public class names that are defined more than once, each with its files."""
    paths = defaultdict(list)
    for path, text in sources.items():
        for node in ast.walk(ast.parse(text)):
            if isinstance(node, ast.ClassDef) and not node.name.startswith("_"):
                paths[node.name].append(path)
    return {name: found for name, found in paths.items() if len(found) > 1}


def offences(checks: list[Check], *folders: str) -> set[tuple[str, str, int]]:
    """Name of the check, file and line."""
    found = checkout.sources(*folders)
    assert found
    trees = ((path, ast.parse(text)) for path, text in found.items())
    return {(check.__name__, path, line) for path, tree in trees for check in checks for line in check(tree)}


def test_a_test_waits_for_a_condition_and_runs_for_real() -> None:
    assert [each for each in offences([sleeps, escapes, mocks], "tests") if each[:2] != ("sleeps", WAITS)] == []


def test_modules_and_public_classes_have_docstrings() -> None:
    assert offences([undocumented], *checkout.LIBRARY) == set()


def test_no_group_of_a_regular_expression_is_possessive() -> None:
    """Debian 12's Python matches these wrongly. Write an atomic group around the repetition."""
    assert [path for path, text in checkout.sources(*checkout.LIBRARY).items() if re.search(r"\)[*+?]\+", text)] == []


def test_public_class_names_are_unique() -> None:
    assert duplicate_classes(checkout.sources(*checkout.LIBRARY)) == {}


def test_a_duplicate_class_is_found_unless_it_is_private() -> None:
    source = "class Public: ...\nclass _Private: ..."
    assert duplicate_classes({"a.py": source, "b.py": source}) == {"Public": ["a.py", "b.py"]}


@pytest.mark.parametrize(
    ("check", "source"),
    [
        (sleeps, "import time\ntime.sleep(1)"),
        (sleeps, "\nfrom time import monotonic, sleep"),
        (escapes, "\n@pytest.mark.skipif(True, reason='x')\ndef test(): ..."),
        (escapes, "\npytest.importorskip('x')"),
        (mocks, "\nfrom unittest.mock import Mock"),
        (mocks, "\nimport unittest.mock"),
        (undocumented, "'''Module.'''\nclass Public:\n    x = 1"),
    ],
)
def test_each_check_can_fail(check: Check, source: str) -> None:
    assert list(check(ast.parse(source))) == [2]
