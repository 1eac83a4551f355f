"""The manual's example of a new greylist rule changes a verdict, and passes the contract tests."""

import ast
import re
import shutil
import subprocess
import sys

import pytest

from raftcluster import native
from tests.released.releases import environment
from tests.support import checkout

GUIDE = (checkout.ROOT / "docs/contributing/greylist-rules.md").read_text()
EXAMPLE_TESTS = "tests/mail/greylist/test_exemptions.py"
CONTRACTS = """
    tests/conventions/test_docs.py tests/native/test_packing.py tests/node/test_status_keys.py
    tests/library/test_one_api.py tests/library/test_public_names.py tests/library/test_signatures.py
    tests/released/test_replicated.py tests/released/test_surface.py tests/server/test_call_tables.py
""".split()
"""The tests outside the greylist that a new rule can fail."""
UNAFFECTED = (
    "tests/released/test_replicated.py::test_object_logs_from_past_releases_replay_identically",
    "tests/released/test_replicated.py::test_recorded_logs_cover_every_released_command",
)
"""Costly tests in those files that it cannot fail."""


def additions():
    """Return the file, the definition in it (if any), and the new lines of each part of the example."""
    (example,) = re.findall(r"^```python\n(.*?)^```", GUIDE, re.MULTILINE | re.DOTALL)
    return re.findall(r"^# (\S+\.py)(?:, (\w+))?\n((?:.+\n)+)", example, re.MULTILINE)


def end_of_entries(source, name):
    """Return the number of the last line of a module, a function, a class's fields, or a table's entries."""
    if not name:
        return len(source.splitlines())
    for statement in ast.parse(source).body:
        match statement:
            case ast.ClassDef() if statement.name == name:
                return max(each.end_lineno for each in statement.body if not isinstance(each, ast.FunctionDef))
            case ast.FunctionDef() if statement.name == name:
                return statement.end_lineno
            case ast.Assign(targets=[ast.Name() as target], value=ast.List() as table) if target.id == name:
                return table.elts[-1].end_lineno
            case ast.AnnAssign(value=ast.Call(args=[ast.Dict() as table])) if statement.target.id == name:
                return table.values[-1].end_lineno
    pytest.fail(f"docs/contributing/greylist-rules.md names {name}, which is not in its file")


def run_python(folder, *arguments):
    command = [sys.executable, *arguments]
    done = subprocess.run(command, cwd=folder, env=environment(folder), capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


@pytest.fixture
def copy(tmp_path):
    links = [f"raftcluster/{name}" for name in ("storage", "transport", "cli")]
    built = [file.relative_to(checkout.ROOT) for file in checkout.ROOT.glob("raftcluster/native/*.so")]
    for file in [*checkout.files(), *links, *built]:
        (tmp_path / file).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy2(checkout.ROOT / file, tmp_path / file, follow_symlinks=False)
    # The files have kept their times, so only those that the test changes need to be compiled again.
    for cache in {file.parent / "__pycache__" for file in checkout.files()}:
        for bytecode in (checkout.ROOT / cache).glob("*.pyc"):
            (tmp_path / cache).mkdir(exist_ok=True)
            shutil.copy(bytecode, tmp_path / cache)
    return tmp_path


def test_contributing_guide_example_refers_to_existing_code():
    assert additions()
    for file, name, _ in additions():
        assert end_of_entries((checkout.ROOT / file).read_text(), name) > 0


@pytest.mark.nightly
@pytest.mark.timeout(900)
def test_example_in_the_contributing_guide_passes_its_tests(copy):
    for file, name, added in additions():
        source = (copy / file).read_text()
        lines = source.splitlines(keepends=True)
        lines.insert(end_of_entries(source, name), added)
        (copy / file).write_text("".join(lines))
    # This is the part of `./run docs` that writes the committed pages.
    write_pages = """
from docs.generators.reference import committed_pages
for file, text in committed_pages().items():
    file.write_text(text)
from raftcluster import EXTENSION_STATE
print(EXTENSION_STATE)
"""
    assert run_python(copy, "-c", write_pages).strip() == native.EXTENSION_STATE
    assert "### `exempt_universities`" in (copy / "docs/reference/settings.md").read_text()
    assert "| `university` |" in (copy / "docs/reference/mail-log.md").read_text()
    options = ["--quiet", "--tb=short", "-rfp", *(f"--deselect={each}" for each in UNAFFECTED)]
    output = run_python(copy, "-m", "pytest", *options, EXAMPLE_TESTS, *CONTRACTS)
    assert f"PASSED {EXAMPLE_TESTS}::test_check_accepts_exempt_mail[university" in output
