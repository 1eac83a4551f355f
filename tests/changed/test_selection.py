"""`./run check` adds the tests of the changed packages and the contracts to the quick tier."""

from pathlib import Path

import pytest

from tests.changed import selection
from tests.support import checkout

TESTS = [file.relative_to(checkout.ROOT) for file in checkout.ROOT.glob("tests/**/test_*.py")]
CONTRACTS = set(map(Path, selection.CONTRACTS))


def below(*places):
    return {test for test in TESTS if any(map(test.is_relative_to, places))}


def test_contracts_exist_and_always_run():
    assert set(selection.tests_of([], TESTS)) == CONTRACTS


@pytest.mark.parametrize(
    ("changed", "places"),
    [
        ("storage/log.py", ["tests/storage"]),
        ("cli/serve.py", ["tests/cli"]),
        ("raftcluster/mail/greylist/machine/batch.pxi", ["tests/mail/greylist"]),
        ("raftcluster/mail/text.py", ["tests/mail"]),
        ("raftcluster/calls/shared_socket.py", ["tests/library", "tests/server"]),
        ("raftcluster/codec.py", ["tests/library", "tests/server"]),
        ("examples/demo.py", ["tests/examples"]),
        ("tests/storage/disk.py", ["tests/storage"]),
        ("tests/storage/test_log.py", ["tests/storage/test_log.py"]),
        ("tests/storage/test_deleted.py", []),
        ("storage/DESIGN.md", []),
        ("packages.txt", []),
    ],
)
def test_change_selects_the_tests_of_its_package(changed, places):
    assert set(selection.tests_of([Path(changed)], TESTS)) == CONTRACTS | below(*places)


@pytest.mark.slow
def test_every_folder_of_the_library_has_tests_besides_the_contracts():
    folders = {Path(source).parent for source in checkout.sources(*checkout.LIBRARY)}
    assert [each for each in folders if set(selection.tests_of([each / "any.py"], TESTS)) == CONTRACTS] == []
