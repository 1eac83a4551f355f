"""A data directory opens only with all the state machines that it was used with.

Otherwise a command that was acknowledged could be refused.
"""

import json
import shutil
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

import raftcluster
from raftcluster import Node, backup
from raftcluster.errors import DataVersion, StorageFailed
from raftcluster.lifecycle.machine_record import FILE
from raftcluster.migration import Migration
from raftcluster.storage.tables import LmdbTableStore
from raftcluster.testing import Cluster
from tests.support.checkout import ROOT
from tests.support.children import Child
from tests.support.counter import Counter
from tests.support.helpers import eventually, free_ports
from tests.support.served import program

pytestmark = [pytest.mark.usefixtures("real_nodes"), pytest.mark.slow]

SECONDS = 60.0
COUNT = 10

WRITER = f"""
import sys
from tests.support.counter import Counter
from raftcluster import Node
from raftcluster.consensus.ports import Timing

node = Node.open(sys.argv[1], machines=[Counter()], timing=Timing(checkpoint=3600.0))
for _ in range({COUNT}):
    print(node.propose("counter", "a"), flush=True)
sys.stdin.read()
"""


class NewerCounter(Counter):
    schema = 2


def init_single_node(path: Path) -> Path:
    raftcluster.init(path, cluster="one", node="mx0", listen=("127.0.0.1", free_ports(1)[0]))
    return path


@pytest.fixture(scope="module")
def killed(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The directory of a node that was killed after `COUNT` acknowledged commands, before any checkpoint."""
    path = init_single_node(tmp_path_factory.mktemp("killed") / "node")
    child = Child("writer", [sys.executable, "-c", WRITER, str(path)], path.with_suffix(".log"), pipes=True)
    try:
        assert [child.line(SECONDS) for _ in range(COUNT)] == [str(number + 1) for number in range(COUNT)]
    finally:
        child.kill()
    store = LmdbTableStore(path / "tables")
    assert store.anchor() is None, "the commands are in the log alone"
    store.close()
    return path


@pytest.fixture
def path(killed: Path, tmp_path: Path) -> Path:
    """Return a copy of the directory `killed`."""
    return Path(shutil.copytree(killed, tmp_path / "node"))


def open_without(path: Path) -> None:
    Node.open(path).close()


def recover_without(path: Path) -> None:
    backup.recover(path, confirm="one")


@pytest.mark.parametrize("use", [open_without, backup.preview, recover_without])
@pytest.mark.parametrize("recorded", [True, False])
def test_open_fails_if_a_required_state_machine_is_missing(
    path: Path, use: Callable[[Path], object], recorded: bool
) -> None:
    """An earlier version's directory has no record, but its log names the state machine."""
    if not recorded:
        (path / FILE).unlink()
    with pytest.raises(DataVersion, match=r"state machine 'counter'.*machines=\[\.\.\.\]"):
        use(path)
    assert (path / FILE).exists() is recorded
    with Node.open(path, machines=[Counter()]) as node:
        assert node.propose("counter", "a") == COUNT + 1
    assert json.loads((path / FILE).read_text())["schemas"]["counter"] == 1


def test_serve_fails_if_a_required_state_machine_is_missing(path: Path) -> None:
    policy = f"inet:127.0.0.1:{free_ports(1)[0]}"
    command = [*program(), "-C", str(path), "serve", "--policy", policy]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=SECONDS, check=False)
    assert done.returncode == DataVersion.exit_code, done.stderr
    assert "'counter'" in done.stderr
    assert "Traceback" not in done.stderr
    with Node.open(path, machines=[Counter()]) as node:
        assert node.propose("counter", "a") == COUNT + 1


def test_open_fails_if_stored_tables_belong_to_a_missing_state_machine(path: Path) -> None:
    Node.open(path, machines=[Counter()]).close()
    (path / FILE).unlink()
    with pytest.raises(DataVersion, match="'counter'"):
        Node.open(path)


def test_open_rejects_an_older_state_machine_schema(path: Path) -> None:
    Node.open(path, machines=[NewerCounter()]).close()
    with pytest.raises(
        DataVersion, match=r"schema 2 of the state machine 'counter', but this program has schema 1.*install"
    ):
        Node.open(path, machines=[Counter()])
    with Node.open(path, machines=[NewerCounter()]) as node:
        assert node.propose("counter", "a") == COUNT + 1


def test_unregistered_state_machine_is_not_required_at_startup(path: Path) -> None:
    Node.open(path, machines=[Counter()]).close()
    (path / FILE).write_text("{}")
    Node.open(path).close()


def test_restore_records_the_state_machine_schemas(path: Path, tmp_path: Path) -> None:
    with Node.open(path, machines=[Counter()]) as node:
        node.backup(tmp_path / "file")
    where = ("127.0.0.1", free_ports(1)[0])
    raftcluster.restore(tmp_path / "new", tmp_path / "file", node="mx9", listen=where, machines=[Counter()])
    assert json.loads((tmp_path / "new" / FILE).read_text())["schemas"]["counter"] == 1


@pytest.mark.parametrize("content", ["", "[]", '{"counter": 1}', '{"schemas": {"counter": "1"}}', '{"former": 1}'])
def test_open_rejects_a_corrupt_state_machine_record(path: Path, content: str) -> None:
    (path / FILE).write_text(content)
    with pytest.raises(StorageFailed, match=FILE):
        Node.open(path, machines=[Counter()])


@pytest.mark.parametrize("end", [Cluster.stop, Cluster.kill])
def test_member_refuses_a_higher_schema_without_a_migration(end: Callable[[Cluster, int], None]) -> None:
    with Cluster(2, Counter) as cluster:
        assert cluster[0].propose("counter", "a", deadline=SECONDS) == 1
        for number in (0, 1):
            end(cluster, number)
            with pytest.raises(DataVersion, match=r"schema 1 of the state machine 'counter'.*Migration\(old="):
                cluster.start(number, NewerCounter)
            cluster.start(number, Migration(old=Counter(), new=NewerCounter()))
        eventually(lambda: [node.schemas()["counter"] for node in cluster] == [2, 2])
        cluster.stop(0)
        cluster.start(0, NewerCounter)
        assert cluster[0].propose("counter", "a", deadline=SECONDS) == 2


def test_member_that_has_run_with_a_higher_schema_still_starts(monkeypatch: pytest.MonkeyPatch) -> None:
    with Cluster(2, Counter, replay=False) as cluster:
        for is_release_1 in (True, False):
            with monkeypatch.context() as patch:
                if is_release_1:
                    patch.setattr("raftcluster.lifecycle.machine_record.refuse_unmigrated", lambda *_: None)
                for number in (0, 1):
                    cluster.stop(number)
                for number in (0, 1):
                    cluster.start(number, NewerCounter)
        assert cluster[0].propose("counter", "a", deadline=SECONDS) == 1
