"""State machines are added, upgraded and removed node by node. A program that does not match the data is refused."""

from __future__ import annotations

import json
import shutil
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from threading import Event
from typing import Any

import pytest
from click.testing import CliRunner

import raftcluster
from raftcluster import Migration, Node, StateMachine, Tables, backup
from raftcluster.cli.main import main
from raftcluster.codec import Value
from raftcluster.consensus.applier import Applier
from raftcluster.consensus.ports import Bounds, Timing
from raftcluster.errors import BackupForeign, DataVersion, LinkRefused, Rejected, TryAgain, Unavailable
from raftcluster.internal import limits
from raftcluster.internal.machines.feature_gate import CORE_FEATURES
from raftcluster.storage.log import NEXT
from tests.support.clusters import SECONDS, Cluster, join_with_retries
from tests.support.counter import Counter
from tests.support.helpers import eventually, free_ports

pytestmark = [pytest.mark.usefixtures("real_nodes"), pytest.mark.slow]

Program = Sequence[StateMachine | Migration]
STEP = 1_000_000
FEW_ROWS, ROWS = 30 * limits.PURGE_ROWS, 150 * limits.PURGE_ROWS


class Counter2(Counter):
    """Counts in other steps, so that a total shows which version has applied how many commands."""

    schema = 2

    def apply(self, command: Value, tables: Tables, time: int) -> Value:
        total = int(tables.get("totals", command.encode()) or b"0") + STEP
        tables.put("totals", command.encode(), str(total).encode())
        return total


class Added(Counter):
    """Counts entries too: its tables differ if nodes begin to run it at different ones."""

    name = "added"

    def tick(self, tables: Tables, time: int) -> None:
        self.apply("entries", tables, time)


class Removed(Added):
    name = "removed"

    def apply(self, command: Value, tables: Tables, time: int) -> Value:
        for row in range(command if isinstance(command, int) else 0):
            tables.put("totals", b"%d" % row, b"1")
        return super().apply("entries", tables, time)


BEFORE: Program = [Counter(), Removed()]
DURING: Program = [Migration(old=Counter(), new=Counter2()), Migration(old=Removed()), Migration(new=Added())]
AFTER: Program = [Counter2(), Added()]


def restart(cluster: Cluster, number: int, machines: Program, **settings: Any) -> Node:
    cluster.stop(number)
    node = cluster.start(number, machines=machines, **settings)
    eventually(lambda: len(node._mesh.links()) == len(cluster.nodes) - 1, SECONDS, "it links with all")
    return node


def count(node: Node) -> int:
    return int(node.propose("counter", "a", deadline=SECONDS))


def wait_migrated(*nodes: Node) -> None:
    eventually(lambda: all(each.schemas()["counter"] == 2 for each in nodes), SECONDS, "the migration")


def removed_rows(node: Node) -> int:
    """The number of the removed machine's rows, after a check that all members have the same tables."""
    report = node.verify(deadline=SECONDS)
    report.check()
    return sum(each.rows for each in report.tables if each.table.startswith("removed."))


def join(cluster: Cluster, number: int, machines: Program, **more: Any) -> None:
    name, listen = f"mx{number}", ("127.0.0.1", free_ports(1)[0])
    token, address = cluster.nodes[0].members.invite(name), ("127.0.0.1", cluster.ports[0])
    join_with_retries(
        cluster.path(number), address=address, token=token, node=name, listen=listen, machines=machines, **more
    )


@pytest.mark.nightly
def test_rolling_migration_succeeds_under_load(tmp_path: Path) -> None:
    totals: list[int] = []

    def restart_in_use(number: int, machines: Program) -> None:
        other, done = cluster.nodes[(number + 1) % 3], Event()

        def use() -> None:
            while not done.wait(0.005):
                totals.append(count(other))
            totals.append(count(other))

        with ThreadPoolExecutor() as pool:
            using = pool.submit(use)
            try:
                restart(cluster, number, machines)
                removed_rows(other)
            finally:
                done.set()
            using.result()

    with Cluster(tmp_path, 3, lambda: BEFORE) as cluster:
        cluster.nodes[0].propose("removed", FEW_ROWS, deadline=SECONDS)
        for number, machines in ((0, DURING), (0, BEFORE), (0, DURING), (1, DURING)):
            restart_in_use(number, machines)
        first = cluster.nodes[0]
        eventually(
            lambda: [each.missing for each in first.members.features() if ".machine." in each.name] == [["mx2"]] * 3
        )
        assert totals[-1] == len(totals)
        assert removed_rows(first) > FEW_ROWS
        with pytest.raises(TryAgain, match="no state machine is called 'added'"):
            first.propose("added", "a", deadline=SECONDS)

        restart_in_use(2, DURING)
        wait_migrated(*cluster.nodes.values())
        assert first.propose("added", "a", deadline=SECONDS) == 1
        with pytest.raises(TryAgain, match="no state machine is called 'removed'"):
            first.propose("removed", 1, deadline=SECONDS)

        for number in range(3):
            restart_in_use(number, AFTER)
        first = cluster.nodes[0]
        totals += [count(first) for _ in range(removed_rows(first) // limits.PURGE_ROWS + 1)]
        assert removed_rows(first) == 0
        assert [sum(divmod(total, STEP)) for total in totals] == list(range(1, len(totals) + 1)), "each counts once"
        assert not any(each.missing for each in first.members.features() if ".machine." in each.name)


@pytest.mark.nightly
def test_upgraded_hosts_can_join_after_a_migration(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The log is short enough to be kept whole, and the removed rows are still being deleted."""
    monkeypatch.setattr(Applier, "is_purging", False)  # Otherwise the leader would finish before the joins.
    with Cluster(tmp_path, 1, lambda: BEFORE) as cluster:
        count(cluster.nodes[0])
        cluster.nodes[0].propose("removed", ROWS, deadline=SECONDS)
        first = restart(cluster, 0, DURING)
        wait_migrated(first)
        first.backup(tmp_path / "checkpointed")
        with pytest.raises(LinkRefused, match="added 1 there, 'absent' here; counter 2 there, 1 here"):
            join(cluster, 9, BEFORE)
        for number, machines in ((1, AFTER), (2, DURING)):
            join(cluster, number, machines)
            assert count(cluster.start(number, machines=machines)) == 1 + number * STEP
            eventually(cluster.settled, SECONDS)
        assert 0 < removed_rows(first) < ROWS


def is_compacted_past(cluster: Cluster, index: int) -> bool:
    """A log is cut at a checkpoint, and a checkpoint follows only a change. So this makes one."""
    cluster.nodes[0].config.set("filler", cluster.nodes[0]._replica.journal.last_index)
    return all(node._replica.journal.first_index > index for node in cluster.nodes.values())


@pytest.mark.nightly
@pytest.mark.parametrize("by_snapshot", [False, True])
def test_node_that_missed_a_migration_cannot_skip_it(
    tmp_path: Path, by_snapshot: bool, caplog: pytest.LogCaptureFixture
) -> None:
    """The same holds for a missed feature, which the node discovers only in a peer's entries or snapshot."""
    new: dict[str, Any] = {
        "features": ["test.new"],
        "bounds": Bounds(checkpoint_keys=1, keep_entries=0, absent_seconds=0) if by_snapshot else None,
    }
    with Cluster(tmp_path, 3, lambda: BEFORE) as cluster:
        last = restart(cluster, 2, DURING, **new)
        eventually(lambda: any(each.name == "test.new" for each in last.members.features()), SECONDS)
        restart(cluster, 1, DURING, **new)
        cluster.stop(2)
        count(cluster.nodes[0])
        missed = cluster.nodes[0]._replica.journal.last_index
        restart(cluster, 0, DURING, **new)
        wait_migrated(*cluster.nodes.values())
        for number in (0, 1):
            count(restart(cluster, number, AFTER, **new))
        if by_snapshot:
            eventually(lambda: is_compacted_past(cluster, missed), SECONDS, "no log has the entries that it missed")
        with pytest.raises(DataVersion, match="migration of the state machine 'added' is not finished"):
            cluster.start(2, machines=AFTER, **new)
        caplog.clear()
        caplog.set_level("INFO", "raftcluster.node")
        with pytest.raises(DataVersion, match=r"has enabled test\.new"):
            cluster.start(2, machines=DURING)
        eventually(lambda: ("rows as of entry" in caplog.text) is by_snapshot)
        assert count(cluster.start(2, machines=DURING, **new)) == 1 + 3 * STEP
        assert removed_rows(cluster.nodes[2]) == 0


def test_node_can_restart_after_a_failed_upgrade(tmp_path: Path) -> None:
    with Cluster(tmp_path, 2, lambda: BEFORE) as cluster:
        count(cluster.nodes[1])
        cluster.stop(1)
        with pytest.raises(DataVersion, match="no Migration"):
            cluster.start(1, machines=[*AFTER, Removed()])
        with pytest.raises(Unavailable):
            cluster.start(1, machines=[*BEFORE, Added()], ready_seconds=0.1)
        assert count(cluster.start(1)) == 2


def migrated(top: Path, size: int) -> Path:
    """Migrate a cluster, and return the folder with what it has stored.

    The folder has backups from `before` and `after` the migrations. The directory `killed` has the migrations only in
    its log, and `node0` has them in its checkpoint.
    """
    with Cluster(top, size, lambda: BEFORE) as cluster:
        count(cluster.nodes[0])
        cluster.nodes[0].backup(top / "before")
        for number in reversed(range(size)):
            restart(cluster, number, DURING, timing=Timing(checkpoint=3600.0))
        node = cluster.nodes[0]
        wait_migrated(node)
        count(node)
        with suppress(shutil.Error):  # temporary files come and go
            shutil.copytree(top / "node0", top / "killed")
        node.backup(top / "after")
    return top


@pytest.fixture(scope="module")
def stored(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return migrated(tmp_path_factory.mktemp("single"), 1)


@pytest.fixture(scope="module")
def survivor(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Like `stored`, but for one of two nodes, which needs `recover`."""
    return migrated(tmp_path_factory.mktemp("pair"), 2)


def opened(path: Path, machines: Program) -> None:
    Node.open(path, machines=machines).close()


def recovered(path: Path, machines: Program) -> None:
    backup.recover(path, confirm="test", force=True, machines=machines)


def scrubbed(path: Path, machines: Program) -> None:
    raftcluster.scrub(path, machines=machines).check()


@pytest.mark.parametrize("use", [opened, recovered, scrubbed])
def test_mismatched_state_machines_are_rejected_after_a_migration(
    stored: Path, survivor: Path, tmp_path: Path, use: Callable[[Path, Program], None]
) -> None:
    path = Path(shutil.copytree((survivor if use is recovered else stored) / "node0", tmp_path / "node"))
    wrong: list[tuple[Program, str]] = [
        ([Counter2()], "'added', which this program lacks"),
        ([Counter(), Added()], "schema 2 of the state machine 'counter', but this program has schema 1"),
        ([*AFTER, Removed()], "'removed' was removed"),
        ([*AFTER, Migration(new=Removed())], "'removed' was removed"),
    ]
    for machines, text in wrong:
        with pytest.raises(DataVersion, match=text):
            use(path, machines)
    use(path, AFTER)
    with Node.open(path, machines=DURING) as node:
        assert count(node) == 1 + 2 * STEP


@pytest.mark.parametrize("use", [opened, recovered])
def test_unfinished_migration_requires_the_old_and_new_state_machines(
    stored: Path, survivor: Path, tmp_path: Path, use: Callable[[Path, Program], None]
) -> None:
    path = Path(shutil.copytree((survivor if use is recovered else stored) / "killed", tmp_path / "node"))
    with pytest.raises(DataVersion, match="is not finished"):
        use(path, AFTER)
    with pytest.raises(DataVersion, match=r"has enabled .*counter\.2"):
        use(path, BEFORE)
    use(path, DURING)
    with Node.open(path, machines=AFTER) as node:
        assert count(node) == 1 + 2 * STEP


@pytest.mark.parametrize(
    ("file", "wrong", "right", "steps"),
    [("before", AFTER, DURING, 1), ("after", BEFORE, DURING, 2), ("after", [], AFTER, 2)],
)
def test_restore_requires_state_machines_that_match_the_backup(
    stored: Path, tmp_path: Path, file: str, wrong: Program, right: Program, steps: int
) -> None:
    path, listen = tmp_path / "node", ("127.0.0.1", free_ports(1)[0])
    with pytest.raises(BackupForeign, match=r"counter \d in the backup"):
        raftcluster.restore(path, stored / file, node="mx", listen=listen, machines=wrong)
    assert not path.exists()
    raftcluster.restore(path, stored / file, node="mx", listen=listen, machines=right)
    with Node.open(path, machines=right) as node:
        wait_migrated(node)
        assert count(node) == 1 + steps * STEP


def test_join_request_with_an_outdated_state_machine_is_rejected(stored: Path, tmp_path: Path) -> None:
    def request(name: str, machines: Program) -> Value:
        file, listen = tmp_path / f"{name}.request", ("127.0.0.1", free_ports(1)[0])
        raftcluster.request_certificate(tmp_path / name, file, node=name, listen=listen, machines=machines)
        return file.read_bytes()

    with Node.open(shutil.copytree(stored / "node0", tmp_path / "node"), machines=AFTER) as node:
        with pytest.raises(Rejected, match="counter: 2 here, 1 there"):
            node.certs.export(request("mx1", BEFORE))
        node.certs.export(request("mx2", DURING))
        assert [each.name for each in node.members.list()] == ["mx0", "mx2"]


def test_offline_verify_lists_the_state_machines_it_cannot_inspect(
    stored: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    command = ["-C", str(stored / "node0"), "verify", "--offline"]
    assert json.loads(CliRunner().invoke(main, [*command, "--json"]).stdout)["uninspected"] == ["added", "counter"]
    shown = CliRunner().invoke(main, command)
    assert shown.exit_code == 0
    assert "not inspected without the embedding program: added, counter" in shown.stdout
    monkeypatch.delitem(CORE_FEATURES.additions, "raftcluster.migrations")
    shown = CliRunner().invoke(main, command)
    assert shown.exit_code == DataVersion.exit_code
    assert "raftcluster.migrations" in shown.output


@pytest.mark.parametrize(
    "wrong",
    [
        {},
        {"new": Counter2},
        {"old": "counter"},
        {"old": Counter2(), "new": Counter()},
        {"old": Added(), "new": Counter2()},
    ],
)
def test_an_invalid_migration_is_rejected(wrong: dict[str, Any]) -> None:
    with pytest.raises(Rejected, match="migrat"):
        Migration(**wrong)


def test_two_versions_of_a_state_machine_are_rejected_without_a_migration(stored: Path) -> None:
    with pytest.raises(Rejected, match=r"two state machines are called 'counter'.*Migration"):
        Node.open(stored / "node0", machines=[Counter(), *AFTER])


def test_migrated_config_can_be_verified_without_application_code(tmp_path: Path) -> None:
    with Cluster(tmp_path, 1, lambda: BEFORE) as cluster:
        path = cluster.path(0)
        wait_migrated(restart(cluster, 0, DURING))
        cluster.stop(0)
        checkpoint = (path / "tables/data.mdb").read_bytes()
        config = cluster.start(0, machines=AFTER, timing=Timing(checkpoint=3_600)).config
        config.set("app/colour", "green", deadline=SECONDS)
        proof = config.verify()
        log = shutil.copytree(path / "log", tmp_path / "log", ignore=shutil.ignore_patterns(NEXT))
    # After a crash, only the log has the last change.
    (path / "tables/data.mdb").write_bytes(checkpoint)
    shutil.rmtree(path / "log")
    log.rename(path / "log")
    assert raftcluster.verify_config(path) == proof
