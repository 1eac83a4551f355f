"""The rules of style that Ruff does not have."""

import ast
import re
from collections import defaultdict

import pytest

from tests.support import checkout


def duplicate_classes(sources: dict[str, str]) -> dict[str, list[str]]:
    """The public class names that are defined more than once, each with its files."""
    paths = defaultdict(list)
    for path, text in sources.items():
        for node in ast.walk(ast.parse(text)):
            if isinstance(node, ast.ClassDef) and not node.name.startswith("_"):
                paths[node.name].append(path)
    return {name: found for name, found in paths.items() if len(found) > 1}


def uses_default_encoding(node: ast.AST) -> bool:
    """Return whether `node` is a call that reads or writes text, in a file or a pipe, without naming the encoding."""
    if not isinstance(node, ast.Call) or "encoding" in (keywords := {each.arg for each in node.keywords}):
        return False
    match ast.unparse(node.func).rpartition(".")[2]:
        case "read_text":
            return not node.args
        case "write_text":
            return len(node.args) < 2
        case "open" | "fdopen" | "run" | "Popen" | "check_output":
            return "errors" in keywords or "text=True" in map(ast.unparse, node.keywords)
    return False


def has_stub_default(node: ast.ClassDef) -> bool:
    """Return whether a parameter of the class's constructor defaults to a function that ignores or echoes its input."""
    defaults: list[ast.expr | None] = []
    for member in node.body:
        match member:
            case ast.AnnAssign(value=value):
                defaults.append(value)
            case ast.FunctionDef(name="__init__", args=parameters):
                defaults += [*parameters.defaults, *parameters.kw_defaults]
    bodies = [each.body for each in defaults if isinstance(each, ast.Lambda)]
    return any(isinstance(body, ast.Constant | ast.Name) or ast.unparse(body) in ("()", "[]", "{}") for body in bodies)


def test_unexported_public_classes_have_docstrings() -> None:
    """In a module with `__all__`, Ruff's D101 looks only at the classes that are listed there."""
    trees = [ast.parse(text) for text in checkout.sources(*checkout.LIBRARY).values() if "__all__" in text]
    classes = [node for tree in trees for node in tree.body if isinstance(node, ast.ClassDef)]
    assert classes
    assert [node.name for node in classes if not node.name.startswith("_") and not ast.get_docstring(node)] == []


@pytest.mark.slow
def test_library_does_not_use_pathlib_existence_checks() -> None:
    """It takes every error for a missing file. Use `raftcluster.internal.system.file_status`."""
    names = "(exists|is_dir|is_file|is_socket|is_symlink)"
    question = re.compile(rf"\.{names}\(\)|Path\.{names}\b")
    asking = [path for path, text in checkout.sources(*checkout.LIBRARY).items() if question.search(text)]
    assert asking == []


@pytest.mark.slow
def test_library_names_the_encoding_of_each_text_file() -> None:
    """Otherwise a node fails under `-X warn_default_encoding -W error`."""
    sources = checkout.sources(*checkout.LIBRARY)
    calls = [(path, node) for path, text in sources.items() for node in ast.walk(ast.parse(text))]
    assert [f"{path}:{node.lineno}" for path, node in calls if uses_default_encoding(node)] == []


@pytest.mark.slow
def test_no_constructor_defaults_to_a_stub() -> None:
    """A forgotten callback would silently do nothing. Only the defaults that the manual shows are exempt."""
    trees = [ast.parse(text) for text in checkout.sources(*checkout.LIBRARY).values() if "lambda" in text]
    classes = [node for tree in trees for node in tree.body if isinstance(node, ast.ClassDef)]
    assert {node.name for node in classes if has_stub_default(node)} == {"Wanted", "Way"}


@pytest.mark.slow
def test_public_class_names_are_unique() -> None:
    assert duplicate_classes(checkout.sources(*checkout.LIBRARY)) == {}


def test_duplicate_class_name_check_ignores_private_classes() -> None:
    source = "class Public: ...\nclass _Private: ..."
    assert duplicate_classes({"a.py": source, "b.py": source}) == {"Public": ["a.py", "b.py"]}
