"""The licenses and paths in the archive of Python. tests/e2e/test_carried_python.py runs the interpreter on hosts."""

import json
import shutil
import sys
from pathlib import Path

import pytest

from raftcluster.hosts.installation import own_python


@pytest.mark.parametrize(
    ("has_record", "has_cache", "missing"),
    [(True, True, []), (True, False, ["libexample.so.4"]), (False, True, ["libexample.so.4"])],
)
def test_archive_lists_each_library_whose_license_it_lacks(tmp_path, monkeypatch, has_record, has_cache, missing):
    prefix, cache, tree = tmp_path / "conda", tmp_path / "cache", tmp_path / "tree"
    (prefix / "conda-meta").mkdir(parents=True)
    if has_record:
        record = {"name": "example", "files": ["lib/libexample.so.4"], "extracted_package_dir": str(cache)}
        (prefix / "conda-meta/example.json").write_text(json.dumps(record))
    if has_cache:
        (cache / "info/licenses").mkdir(parents=True)
        (cache / "info/licenses/COPYING").write_text("Use it freely.")
    monkeypatch.setattr(sys, "base_prefix", str(prefix))

    own_python._add_licenses([prefix / "lib/libexample.so.4"], tree / "licenses")
    own_python._write_archive(tree, tmp_path / "python.tar.gz")

    assert own_python.missing_licenses(tmp_path / "python.tar.gz") == missing
    assert (tree / "licenses/example/COPYING").exists() == (not missing)


def test_library_does_not_get_the_license_of_a_system_file_with_its_name(tmp_path, monkeypatch):
    monkeypatch.setattr(sys, "base_prefix", str(tmp_path))
    of_system = Path(shutil.which("tar", path="/bin"))
    for name, binary, missing in (("system", of_system, []), ("own", Path(shutil.copy(of_system, tmp_path)), ["tar"])):
        own_python._add_licenses([binary], tmp_path / name / "licenses")
        own_python._write_archive(tmp_path / name, tmp_path / f"{name}.tar.gz")
        assert own_python.missing_licenses(tmp_path / f"{name}.tar.gz") == missing


@pytest.mark.parametrize("link", ["link", "python"])
def test_files_lose_the_folder_of_a_python_behind_a_symbolic_link(tmp_path, monkeypatch, link):
    (tmp_path / link).symlink_to(tmp_path / "python3.15")
    monkeypatch.setattr(sys, "base_prefix", str(tmp_path / link))
    for folder in (link, "python3.15"):
        path = f"{tmp_path}/{folder}/ssl".encode()
        assert own_python.without_prefix(path) == b"/usr/ssl".rjust(len(path), b"/")
