"""Chooses the test files for some changed files.

A change gets the tests that are nearest to it, and those of the commands that it affects. Some tests check code that
they do not import: those of the contracts, the replay of released logs, the simulation and others. `CALLED_FOR` says
which changes get these.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import NamedTuple

from tests.changed.commands import affected_commands, command_tests
from tests.support.checkout import LIBRARY, module_name


class Rule(NamedTuple):
    """A change in one of the `places` calls for the `tests`. Both are files or folders, separated by white space."""

    places: str
    tests: str


CONVENTIONS = Path("tests/conventions")
CALLED_FOR = {
    "contracts": Rule(
        places=" ".join(LIBRARY),
        tests="""
            tests/conventions/test_docs.py tests/conventions/test_failpoints.py
            tests/conventions/test_imports.py tests/conventions/test_rules.py tests/conventions/test_threads.py
            tests/library/test_public_names.py tests/library/test_signatures.py tests/node/test_status_keys.py
            tests/server/test_call_tables.py tests/server/test_rights.py tests/server/test_worker_surface.py
            tests/released/test_replicated.py tests/released/test_surface.py
        """,
    ),
    "simulation": Rule(
        places="""
            raftcluster/consensus raftcluster/membership raftcluster/node raftcluster/objects storage
            tests/simulation tests/checkers
        """,
        tests="tests/simulation/test_simulation.py",
    ),
    "released data": Rule(
        places="storage raftcluster/codec.py raftcluster/lifecycle/backup tests/released",
        tests="tests/released/test_stored.py tests/released/test_stored_service.py",
    ),
    "weeks of mail": Rule(
        places="raftcluster/mail/greylist raftcluster/mail/desk",
        tests="tests/mail/weeks/test_weeks.py",
    ),
    "greylist in C": Rule(
        places="raftcluster/mail/greylist",
        tests="tests/mail/greylist/test_exemptions.py tests/native/test_check_batch.py tests/native/test_packing.py",
    ),
    "policy server in C": Rule(places="raftcluster/mail/policy", tests="tests/native/test_policy.py"),
    "storage in C": Rule(places="storage", tests="tests/native/test_rows.py"),
    "whole extension": Rule(places="raftcluster/native", tests="tests/native"),
}
"""The contracts include the replay of the released logs, because the code of `apply` reaches into many packages."""


def tests_of(changed: Iterable[Path], tests: Mapping[Path, str]) -> list[Path]:
    """Return the files to run. `tests` has the text of each test file that may be chosen."""
    chosen = {test for file in changed for test in _nearest(file, tests) | _called_for(file, tests)}
    return sorted(chosen & set(tests))


def _called_for(file: Path, tests: Iterable[Path]) -> set[Path]:
    if file.suffix == ".md" or file.name.startswith("test_"):
        return set()
    rules = [rule for rule in CALLED_FOR.values() if _is_within(file, rule.places)]
    return {test for test in tests if any(_is_within(test, rule.tests) for rule in rules)}


def _is_within(file: Path, places: str) -> bool:
    return any(map(file.is_relative_to, places.split()))


def _nearest(file: Path, tests: Mapping[Path, str]) -> set[Path]:
    if file in tests:
        return {file}
    if file.parts[0] in LIBRARY and file.suffix != ".md":
        return _of_source(file, tests).union(*(command_tests(each, tests) for each in affected_commands(file)))
    if file.suffix == ".py":
        return _importers(file, tests) | _readers(file, tests)
    return {CONVENTIONS / "test_docs.py"} | _readers(file, tests)


def _of_source(file: Path, tests: Mapping[Path, str]) -> set[Path]:
    """Return the tests of the file's package that import it or have its name. Without any, look further."""
    folders = Path("tests", *file.parts[1:] if file.parts[0] == "raftcluster" else file.parts).parents[:-2]
    by_folder = ({test for test in tests if test.parent == folder} for folder in folders)
    package = next(filter(None, by_folder), set())
    importers = _importers(file.with_suffix(".py"), tests)
    named = {test for test in package if file.stem in test.stem}
    return named | (importers & package) or importers or package


def _importers(file: Path, tests: Mapping[Path, str]) -> set[Path]:
    module = ".".join(file.with_suffix("").parts).removesuffix(".__init__")
    if file.parts[0] in LIBRARY:
        module = module_name(str(file))
    package, _, name = module.rpartition(".")
    statement = re.compile(rf"from {module} import |from {package} import (\([^)]*|.*)\b{name}\b")
    return {test for test, text in tests.items() if statement.search(text)}


def _readers(file: Path, tests: Mapping[Path, str]) -> set[Path]:
    """Return the tests that name the file in a path."""
    return {test for test, text in tests.items() if f"/{file.name}" in text or f'/ "{file.name}"' in text}
