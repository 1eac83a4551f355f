"""The rules of style that a program can check, and proof that each check can fail."""

from __future__ import annotations

import ast
import io
import re
import tokenize
from collections import defaultdict
from collections.abc import Callable, Iterator

import pytest

from tests.support import checkout

WAITS = "tests/support/helpers.py"  # `eventually`: the one place where a test may sleep
ESCAPES = {"skip", "skipif", "xfail", "importorskip"}
QUESTION = re.compile(r"(What|Who|Whether|How)\b")
PERSON = re.compile(r"\b(nobody|somebody|whoever|strangers?)\b(?!`)", re.IGNORECASE)  # `nobody` is a Unix account.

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


def docstrings(tree: ast.Module) -> Iterator[tuple[int, str]]:
    """Line and text of each docstring, including those of attributes."""
    for node in ast.walk(tree):
        if isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant) and isinstance(node.value.value, str):
            yield node.lineno, node.value.value


def questions(tree: ast.Module) -> Iterator[int]:
    """Docstrings that begin with a question word instead of a noun phrase or an imperative."""
    return (line for line, text in docstrings(tree) if QUESTION.match(text.lstrip()))


def persons(source: str) -> list[int]:
    """Docstrings and comments in which an unnamed person acts instead of a peer, caller, client or operator."""
    if not PERSON.search(source):  # Tokenizing is slow.
        return []
    tokens = tokenize.generate_tokens(io.StringIO(source).readline)
    comments = [(token.start[0], token.string) for token in tokens if token.type == tokenize.COMMENT]
    return [line for line, text in [*docstrings(ast.parse(source)), *comments] if PERSON.search(text)]


def duplicate_classes(sources: dict[str, str]) -> dict[str, list[str]]:
    """The public class names that are defined more than once, each with its files."""
    paths = defaultdict(list)
    for path, text in sources.items():
        for node in ast.walk(ast.parse(text)):
            if isinstance(node, ast.ClassDef) and not node.name.startswith("_"):
                paths[node.name].append(path)
    return {name: found for name, found in paths.items() if len(found) > 1}


def offences(check: Check, *folders: str, but: str = "") -> list[str]:
    found = checkout.sources(*folders)
    assert found
    return [f"{path}:{line}" for path, text in found.items() if path != but for line in check(ast.parse(text))]


def test_a_test_waits_for_a_condition() -> None:
    assert offences(sleeps, "tests", but=WAITS) == []


@pytest.mark.parametrize("check", [escapes, mocks])
def test_a_test_runs_for_real(check: Check) -> None:
    assert offences(check, "tests") == []


def test_modules_and_public_classes_say_what_they_are() -> None:
    assert offences(undocumented, *checkout.LIBRARY) == []


def test_no_docstring_begins_with_a_question_word() -> None:
    assert offences(questions, *checkout.LIBRARY) == []


def test_docstrings_and_comments_name_the_component_that_acts() -> None:
    sources = checkout.sources(*checkout.LIBRARY)
    assert [f"{path}:{line}" for path, text in sources.items() for line in persons(text)] == []


def test_no_group_of_a_regular_expression_is_possessive() -> None:
    """Debian 12's Python matches these wrongly. Write an atomic group around the repetition."""
    assert [path for path, text in checkout.sources(*checkout.LIBRARY).items() if re.search(r"\)[*+?]\+", text)] == []


def test_public_class_names_are_unique() -> None:
    assert duplicate_classes(checkout.sources(*checkout.LIBRARY)) == {}


def test_persons_are_found_in_prose_only() -> None:
    assert persons("'''Nobody waits.'''\nx = 1  # for whoever asks\nuser = 'nobody'  # Runs as `nobody`.\n") == [1, 2]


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
        (questions, "def is_up():\n    '''Whether it is up.'''"),
        (questions, "LIMIT = 1\n'''How many there may be.'''"),
        (undocumented, "'''Module.'''\nclass Public:\n    x = 1"),
    ],
)
def test_each_check_can_fail(check: Check, source: str) -> None:
    assert list(check(ast.parse(source))) == [2]
