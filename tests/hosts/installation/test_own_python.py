"""The licenses in the archive of Python. tests/e2e/test_carried_python.py runs the interpreter on hosts."""

import json
import sys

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
