"""`certs verify` takes no lock, so the running node may replace its certificates between any two of its reads."""

import shutil
from pathlib import Path

import pytest

from raftcluster.membership.certs import verify
from raftcluster.membership.trust import keystore
from raftcluster.storage.directory import read_file
from tests.support.clusters import SECONDS, Cluster
from tests.support.helpers import eventually

pytestmark = pytest.mark.usefixtures("real_nodes")


@pytest.mark.slow
def test_verify_succeeds_during_a_concurrent_certificate_renewal(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with Cluster(tmp_path, 1) as cluster:
        path = cluster.path(0)
        folder = path / "certificates"
        before = shutil.copytree(folder, tmp_path / "before")
        cluster[0].certs.wait(cluster[0].certs.rotate())
        eventually(lambda: not (folder / "1").exists(), SECONDS, "the old generation is deleted")
    after = shutil.copytree(folder, tmp_path / "after")
    reads: list[Path] = []
    renewal_at = -1

    def put_in_place(state: Path) -> None:
        shutil.rmtree(folder)
        shutil.copytree(state, folder)

    def read_beside_the_node(file: Path) -> bytes:
        if len(reads) == renewal_at:
            put_in_place(after)
        reads.append(file)
        return read_file(file)

    monkeypatch.setattr(keystore, "read_file", read_beside_the_node)
    put_in_place(before)
    assert verify(path).presented == 1
    assert {"root.pem", "chain", "trust.json", "node.pem", "node.key"} <= {file.name for file in reads}

    for renewal_at in range(len(reads)):
        put_in_place(before)
        reads.clear()
        report = verify(path)
        assert report.problems == [], f"the renewal came before the read of {reads[renewal_at]}"
        assert report.presented == 2
