"""The files of a program's own extension in a backup."""

import hashlib
import io
from collections.abc import Iterable, Iterator
from functools import partial
from pathlib import Path
from typing import BinaryIO

import pytest

import raftcluster
from raftcluster import BackupForeign, Node
from raftcluster.extension import Extension, RecordedFiles
from tests.support.helpers import free_ports

pytestmark = pytest.mark.usefixtures("real_nodes")


class Portraits(RecordedFiles):
    """One file per member. Its first copy is damaged."""

    name = "portraits"
    table = "cluster.members"

    def file_of(self, key: bytes, value: bytes) -> tuple[str, bytes]:
        return "portrait", hashlib.sha256(b"intact").digest()

    def copies(self, name: str) -> Iterator[BinaryIO]:
        yield io.BytesIO(b"damaged")
        yield io.BytesIO(b"intact")

    def is_recorded(self, name: str) -> bool:
        return True

    def restore(self, directory: Path, files: Iterable[tuple[str, Iterable[bytes]]]) -> None:
        (directory / "gallery").mkdir()
        for name, pieces in files:
            (directory / "gallery" / name).write_bytes(b"".join(pieces))


class Gallery(Extension):
    name = "gallery"
    folders = ("gallery",)
    recorded_files = (Portraits(),)


@pytest.mark.slow
def test_restore_includes_extension_files(tmp_path: Path) -> None:
    listen = ("127.0.0.1", *free_ports(1))
    raftcluster.init(tmp_path / "old", cluster="art", node="one", listen=listen, mail=False)
    with Node.open(tmp_path / "old", extensions=[Gallery]) as node:
        node.backup(tmp_path / "backup", with_mail=True)
    restore = partial(raftcluster.restore, tmp_path / "new", tmp_path / "backup", node="one", listen=listen)
    with pytest.raises(BackupForeign, match="portraits"):
        restore(firewall=False)
    assert not (tmp_path / "new").exists()
    restore(firewall=False, extensions=[Gallery])
    assert (tmp_path / "new" / "gallery" / "portrait").read_bytes() == b"intact"
