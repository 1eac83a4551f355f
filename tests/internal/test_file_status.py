"""The answers about a file are those of `Path`, except that an error never counts as a missing file."""

import errno
import os
import stat

import pytest

from raftcluster.internal.system import file_status

pytestmark = pytest.mark.parametrize("question", ["exists", "is_dir", "is_file", "is_socket", "is_symlink"])


def test_file_type_checks_agree_with_pathlib(question, tmp_path):
    (tmp_path / "file").touch()
    (tmp_path / "folder").mkdir()
    os.mknod(tmp_path / "socket", stat.S_IFSOCK)
    for target in ("file", "folder", "missing"):
        (tmp_path / f"to-{target}").symlink_to(target)
    (tmp_path / "loop").symlink_to("loop")
    for path in [*tmp_path.iterdir(), tmp_path / "missing", tmp_path / "file/below", tmp_path / "zero\0byte"]:
        assert getattr(file_status, question)(path) == getattr(path, question)(), path


@pytest.mark.parametrize("number", [errno.EACCES, errno.EIO])
def test_stat_permission_and_io_errors_are_propagated(question, number, tmp_path, monkeypatch):
    real = os.stat

    def fail(path, **options):
        if path == tmp_path / "key":
            raise OSError(number, os.strerror(number))
        return real(path, **options)

    monkeypatch.setattr(os, "stat", fail)
    with pytest.raises(OSError, match=os.strerror(number)):
        getattr(file_status, question)(tmp_path / "key")
