"""`./run check` adds the tests of the changed packages and the contracts to the quick tier."""

from pathlib import Path

import pytest

from tests.changed import __main__ as check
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
        ("raftcluster/mail/greylist/machine/checks.pxd", ["tests/mail/greylist"]),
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


@pytest.mark.slow
def test_moved_file_selects_the_tests_of_both_packages(tmp_path, monkeypatch):
    programs = {"run": '#!/bin/sh\necho "$@" >arguments\n', "cli/moved.py": "pass\n"}
    for name in ("tests/cli/test_a.py", "tests/storage/test_b.py", "storage/log.py", *programs):
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(programs.get(name, ""))
    (tmp_path / "run").chmod(0o755)
    commit = "-c user.name=Test -c user.email=test@example.org -c commit.gpgSign=false commit --message=First"
    for command in ("init --quiet", "add --all", commit, "mv cli/moved.py storage"):
        checkout.git(tmp_path, *command.split())
    monkeypatch.setattr(check, "ROOT", tmp_path)
    monkeypatch.setattr("sys.argv", ["check"])
    check.main()
    assert (tmp_path / "arguments").read_text().split()[-2:] == ["tests/cli/test_a.py", "tests/storage/test_b.py"]
