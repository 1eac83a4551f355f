"""The artefact: its hash and its verification."""

import hashlib
import os
import subprocess
from pathlib import Path

import pytest

from raftcluster.errors import Refusal
from raftcluster.hosts.installation import artefact
from raftcluster.hosts.installation.artefact import read, seal
from tests.hosts.installation.samples import OURS, PYTHON

NATIVE = "cffi-2.1.1-cp311-cp311-manylinux2014_x86_64.manylinux_2_17_x86_64.whl"
SPELT = "markdown_it_py-4.3.0-py2.py3-none-any.whl"


def wheelhouse(folder: Path, *names: str) -> Path:
    (folder / "wheels").mkdir(parents=True)
    for name in names:
        (folder / "wheels" / name).write_text(f"content of {name}")
    return folder


def test_artefact_hash_depends_only_on_the_contents(tmp_path: Path) -> None:
    one = seal(wheelhouse(tmp_path / "one", OURS, NATIVE, SPELT))
    other = seal(wheelhouse(tmp_path / "other", SPELT, OURS, NATIVE))
    assert one.hash == other.hash
    assert one.id == one.hash[:16]
    assert len(one.hash) == 64
    assert (one.version, [each.project for each in one.wheels]) == ("0.1.0", ["cffi", "markdown-it-py", "raftcluster"])
    assert one.size == sum(len(f"content of {each.name}") for each in one.wheels)
    (tmp_path / "other" / "wheels" / NATIVE).write_text("another build")
    assert seal(tmp_path / "other").hash != one.hash


def test_artefact_checksums_can_be_verified_with_sha256sum(tmp_path: Path) -> None:
    sealed = seal(wheelhouse(tmp_path / "one", OURS, NATIVE, PYTHON))
    subprocess.run(["sha256sum", "--quiet", "-c", "../SHA256SUMS"], cwd=sealed.folder / "wheels", check=True)
    assert hashlib.sha256((sealed.folder / "SHA256SUMS").read_bytes()).hexdigest() == sealed.hash


def test_modified_artefact_fails_checksum_verification(tmp_path: Path) -> None:
    folder = seal(wheelhouse(tmp_path / "one", OURS, NATIVE)).folder
    assert read(folder).wheels[0].name == NATIVE
    (folder / "wheels" / NATIVE).write_text("another")
    with pytest.raises(Refusal, match=f"does not match its checksums: {NATIVE}"):
        read(folder)
    (folder / "wheels" / NATIVE).unlink()
    with pytest.raises(Refusal, match=f"does not match its checksums: {NATIVE}"):
        read(folder)
    wheelhouse(tmp_path / "two", OURS)
    with pytest.raises(Refusal, match="is not a wheelhouse"):
        read(tmp_path / "two")


@pytest.mark.parametrize(
    ("name", "size", "text"),
    [
        ("SHA256SUMS", artefact.ARTEFACT_SUMS_BYTES + 1, "more than 1048576 bytes.*SHA256SUMS"),
        (f"wheels/{OURS}", artefact.ARTEFACT_BYTES, "more than 268435456 bytes.*/wheels"),
    ],
)
def test_oversized_files_and_fifos_are_rejected(tmp_path: Path, name: str, size: int, text: str) -> None:
    file = seal(wheelhouse(tmp_path, OURS, NATIVE)).folder / name
    os.truncate(file, size)
    with pytest.raises(Refusal, match=text):
        read(tmp_path)
    file.unlink()
    os.mkfifo(file)
    with pytest.raises(Refusal, match="not a regular file"):
        read(tmp_path)


@pytest.mark.parametrize(
    ("names", "text"),
    [
        ([NATIVE], "exactly one wheel of raftcluster"),
        ([OURS, "raftcluster-0.2.0-py3-none-any.whl"], "exactly one wheel of raftcluster"),
        ([OURS, NATIVE, NATIVE.replace("2.1.1", "2.1.2")], "one version of each other project"),
        ([OURS, PYTHON, PYTHON.replace("3.15.1", "3.15.2")], "one version of each other project"),
        ([OURS, "cffi.whl"], "cffi.whl is not a wheel"),
        ([OURS, NATIVE.replace(".whl", ".tar.gz")], "tar.gz is not a wheel"),
    ],
)
def test_folder_with_an_invalid_set_of_wheels_is_rejected(tmp_path: Path, names: list[str], text: str) -> None:
    with pytest.raises(Refusal, match=text):
        seal(wheelhouse(tmp_path / "one", *names))


def test_unreadable_wheel_is_left_for_the_installation_to_report(tmp_path: Path) -> None:
    assert not artefact.has_extension(seal(wheelhouse(tmp_path, OURS)))
