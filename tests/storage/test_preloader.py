"""A node that starts reads its tables once, if the host's memory allows."""

import os
from collections import Counter
from pathlib import Path

import pytest

from raftcluster.storage import preloader
from raftcluster.storage.preloader import Preloader
from tests.support.clusters import Cluster
from tests.support.helpers import eventually


@pytest.fixture
def bytes_read(monkeypatch: pytest.MonkeyPatch) -> Counter[int]:
    """Counts the bytes that are read in order from each file, by its inode."""
    counts: Counter[int] = Counter()
    sendfile = os.sendfile

    def counting(target: int, source: int, position: int, wanted: int) -> int:
        inode = os.fstat(source).st_ino
        count = sendfile(target, source, position, wanted)
        if position == counts[inode]:
            counts[inode] += count
        return count

    monkeypatch.setattr(os, "sendfile", counting)
    monkeypatch.setattr(preloader, "PIECE_BYTES", 20_000)
    return counts


@pytest.mark.usefixtures("real_nodes")
def test_node_preloads_its_tables_at_startup(tmp_path: Path, bytes_read: Counter[int]) -> None:
    with Cluster(tmp_path, 1) as cluster:
        cluster.nodes[0].config.set("large", "x" * 50_000)
        cluster.stop(0)
        tables = (cluster.path(0) / "tables" / "data.mdb").stat()
        bytes_read.clear()
        cluster.start(0)
        eventually(lambda: bytes_read[tables.st_ino] >= tables.st_size)


@pytest.mark.parametrize(("memory", "wanted"), [(200_000, 100_000), (199_000, 0)])
def test_file_larger_than_half_of_ram_is_not_preloaded(
    tmp_path: Path, bytes_read: Counter[int], monkeypatch: pytest.MonkeyPatch, memory: int, wanted: int
) -> None:
    file = tmp_path / "data.mdb"
    file.write_bytes(bytes(100_000))
    with monkeypatch.context() as small_host:
        small_host.setattr(os, "sysconf", {"SC_PHYS_PAGES": memory // 1_000, "SC_PAGE_SIZE": 1_000}.get)
        reader = Preloader(file)
    while reader.has_work:
        reader.read_piece()
    assert bytes_read[file.stat().st_ino] == wanted


@pytest.mark.parametrize(
    ("line", "limit_file", "limit", "is_read"),
    [
        ("0::/system.slice/mail.service", "system.slice/mail.service/memory.max", "150000", False),
        ("0::/system.slice/mail.service", "system.slice/memory.max", "150000", False),
        ("0::/", "memory.max", "max", True),
        ("4:memory:/docker/abc", "memory/memory.limit_in_bytes", "150000", False),
    ],
)
def test_preloading_respects_the_cgroup_memory_limit(tmp_path, monkeypatch, line, limit_file, limit, is_read):
    (tmp_path / "own").write_text(f"3:cpu:/other\n{line}\n")
    (tmp_path / limit_file).parent.mkdir(parents=True, exist_ok=True)
    (tmp_path / limit_file).write_text(f"{limit}\n")
    (tmp_path / "data.mdb").write_bytes(bytes(100_000))
    monkeypatch.setattr(preloader, "OWN_CGROUPS", tmp_path / "own")
    monkeypatch.setattr(preloader, "CGROUPS", tmp_path)
    assert Preloader(tmp_path / "data.mdb").has_work == is_read
