"""The commands keep the rules of `damage.py`. `SEED=1000 CASES=200` tries more generated cases."""

import os
import shutil
from collections.abc import Callable
from functools import cache
from pathlib import Path

import pytest

import raftcluster
from raftcluster.errors import MissingPrivilege, StorageFailed
from raftcluster.lifecycle.examination import examine
from raftcluster.storage.directory import DataDirectory
from tests.lifecycle.damage import ALL, FULL, Case, Trial, build
from tests.support.helpers import SEED

pytestmark = pytest.mark.usefixtures("real_nodes", "short_recovery_delays")

Templates = Callable[[int], Path]

KNOWN = {
    "end of the log": Case(1, "killed", "older", "log"),
    "log": Case(1, "killed", "empty", "log"),
    "tables": Case(1, "killed", "empty", "tables"),
    "short log": Case(1, "killed", "short", "log/*.segment"),
    "short tables": Case(1, "stopped", "short", "tables/data.mdb"),
    "key": Case(1, "stopped", "short", "certificates/*/node.key"),
    "certificates": Case(1, "stopped", "missing", "certificates"),
    "version": Case(1, "stopped", "empty", "VERSION"),
    "machines": Case(1, "stopped", "short", "machines.json"),
    "receipts": Case(2, "stopped", "empty", "receipts.json"),
    "full disk": Case(1, "stopped", FULL),
}
GENERATED = {f"seed {seed}": Case.draw(seed) for seed in range(SEED, SEED + int(os.environ.get("CASES", "3")))}
CASES = KNOWN | GENERATED


@pytest.fixture(scope="module")
def templates(tmp_path_factory: pytest.TempPathFactory) -> Templates:
    return cache(lambda size: build(tmp_path_factory.mktemp("template"), size))


@pytest.mark.slow
@pytest.mark.parametrize("name", CASES)
def test_corruption_can_be_repaired_with_the_suggested_fix(
    name: str, templates: Templates, tmp_path_factory: pytest.TempPathFactory
) -> None:
    case = CASES[name]
    folder = tmp_path_factory.mktemp("case") / "hosts"  # The path of a socket must be short.
    Trial(templates(case.size), folder, case).play()
    shutil.rmtree(folder)


@pytest.mark.slow
def test_verify_config_sees_all_revisions_after_a_crash(templates: Templates) -> None:
    proof = raftcluster.verify_config(templates(1) / "killed/node0")
    assert proof.last == ALL
    assert proof == raftcluster.verify_config(templates(1) / "stopped/node0")


@pytest.mark.slow
@pytest.mark.parametrize("omitted", ["certificates", "*.key"])
def test_data_directory_copy_can_be_verified_without_private_keys(
    omitted: str, templates: Templates, tmp_path: Path, caplog
) -> None:
    original = templates(1) / "stopped/node0"
    copy = shutil.copytree(original, tmp_path / "copy", ignore=shutil.ignore_patterns(omitted))
    report = raftcluster.scrub(copy)
    assert report.verdict == "sound"
    assert report.tables == raftcluster.scrub(original).tables
    (warning,) = caplog.messages
    assert "no private key" in warning
    assert "recover" not in warning
    shutil.rmtree(copy / "log")
    with pytest.raises(StorageFailed, match="log"):
        raftcluster.scrub(copy)


@pytest.mark.parametrize("omitted", ["trust.json", "node.pem", "root.pem"])
def test_verification_fails_if_keys_exist_but_certificate_files_are_missing(
    omitted: str, templates: Templates, tmp_path: Path
) -> None:
    copy = shutil.copytree(templates(1) / "stopped/node0", tmp_path / "copy", ignore=shutil.ignore_patterns(omitted))
    with pytest.raises(StorageFailed, match=omitted):
        raftcluster.scrub(copy)


@pytest.mark.parametrize("name", ["node.key", "node.pem", "root.pem", "trust.json", "machines.json"])
def test_unreadable_file_is_reported_as_a_permission_error(
    name: str, templates: Templates, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = shutil.copytree(templates(1) / "stopped/node0", tmp_path / "node")
    for each in [path, *path.rglob("*")]:
        each.chmod(0 if each.name == name else 0o755)
    monkeypatch.chdir(path)  # The folders above are closed to other users.
    user = os.geteuid()
    os.seteuid(user or 65_534)
    try:
        with pytest.raises(MissingPrivilege, match=name):
            examine(DataDirectory.look(Path()))
    finally:
        os.seteuid(user)
