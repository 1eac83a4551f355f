"""Chooses the slow tests for some changed files: those of the changed packages, and the contracts.

`./run check` runs them after the whole quick tier. The choice depends on paths alone, so no change can go without tests
because of what a test happens to import.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from pathlib import Path

from tests.support.checkout import LIBRARY

CONTRACTS = """
    tests/conventions/test_docs.py tests/conventions/test_failpoints.py
    tests/conventions/test_imports.py tests/conventions/test_rules.py tests/conventions/test_threads.py
    tests/library/test_public_names.py tests/library/test_signatures.py tests/node/test_status_keys.py
    tests/server/test_call_tables.py tests/server/test_rights.py tests/library/test_one_api.py
    tests/released/test_replicated.py tests/released/test_stored.py tests/released/test_surface.py
    tests/native/test_packing.py
""".split()
"""The tests of rules that a change in any package can break, such as the replay of the released logs."""
PUBLIC_INTERFACE = ["tests/library", "tests/server"]
"""The library's code that has no folder of tests is tested here, as a program calls it and through the sockets."""


def tests_of(changed: Iterable[Path], tests: Collection[Path]) -> list[Path]:
    """Return the files to run, out of `tests`."""
    places = {*CONTRACTS, *(place for file in changed for place in _places_for(file, tests))}
    return sorted(test for test in tests if any(map(test.is_relative_to, places)))


def _places_for(file: Path, tests: Collection[Path]) -> list[str]:
    """Return the file itself if it is a test, or else its package's folder, such as tests/node or tests/mail/desk."""
    if file.name.startswith("test_"):
        return [str(file)]
    if file.suffix == ".md":
        return []
    *folders, _ = file.parts[1:] if file.parts[0] in ("raftcluster", "tests") else file.parts
    for folder in (Path("tests", *folders[:depth]) for depth in (2, 1) if folders):
        if any(test.is_relative_to(folder) for test in tests):
            return [str(folder)]
    return PUBLIC_INTERFACE if file.parts[0] in LIBRARY else []
