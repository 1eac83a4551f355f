"""`verify` on real clusters: it passes on healthy nodes, even under load, and locates injected corruption."""

import json
import time
from collections.abc import Iterator
from pathlib import Path

import pytest
from click.testing import CliRunner

import raftcluster
from raftcluster import Damaged, Unavailable
from raftcluster.cli.main import main
from raftcluster.errors import StorageRefusal
from raftcluster.internal import limits
from raftcluster.mail.greylist.machine.record import HEAD, NODE_BYTES
from raftcluster.verification import table_checker, verifier
from raftcluster.verification.report import DIFFERENT, EQUAL, SILENT, VerificationReport
from tests.support.builders import make_control_server
from tests.support.clusters import NO_TABLE_COMPARISON, Cluster
from tests.support.helpers import SEED, eventually
from tests.verification.divergence import RECORDS, NondeterministicMachine, check, flip_bit, load, rewrite_first_row

pytestmark = [pytest.mark.usefixtures("real_nodes"), pytest.mark.slow]


def states(report: VerificationReport, table: str) -> dict[str, str]:
    return next(dict(each.nodes) for each in report.tables if each.table == table)


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    with Cluster(tmp_path, 3, timing=NO_TABLE_COMPARISON) as made:
        yield made


@pytest.mark.nightly
def test_healthy_cluster_passes_verification_from_every_node_under_load(cluster: Cluster) -> None:
    began = time.monotonic()
    with load(list(cluster.nodes.values()), SEED) as answered:
        eventually(lambda: cluster.nodes[0].config.keys("load/"), what="changes of the configuration")
        reports: list[VerificationReport] = []
        for number in range(30):
            before = len(answered)
            reports.append(cluster.nodes[number % 3].verify())
            eventually(lambda before=before: len(answered) > before, what="checks go on")  # type: ignore[misc]
    for report in reports:
        report.check()
        assert report.verdict == "sound"
        assert [each.name for each in report.nodes] == ["mx0", "mx1", "mx2"]
        assert {state for each in report.tables for state in each.nodes.values()} == {EQUAL}
        assert all(each.log_entries and each.rows and each.index == report.index for each in report.nodes)
    assert [each.index for each in reports] == sorted({each.index for each in reports})
    assert {"cluster.members", "config.values", "engine.ring", RECORDS} <= {each.table for each in reports[-1].tables}
    seconds = time.monotonic() - began
    print(
        f"{len(answered) / seconds:.0f} checks/s for {seconds:.1f} s, {len(reports)} times verified, "
        f"{reports[-1].nodes[0].rows} rows at last"
    )


def test_verify_suggests_freeing_space_when_the_disk_is_nearly_full(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    check_image = table_checker.check_image

    def write_to_all_disks() -> None:
        for number in range(10):
            cluster.nodes[0].config.set(f"large/{number}", f"{time.time_ns()}" * 2000)
        for node in cluster.nodes.values():
            node._backup_content()  # This waits for a checkpoint.

    def check_after_writes(*arguments):
        for _ in range(4):
            write_to_all_disks()
        return check_image(*arguments)

    write_to_all_disks()
    monkeypatch.setattr("raftcluster.storage.disk.free_bytes", lambda path: limits.DISK_RESERVE_BYTES + 1)
    monkeypatch.setattr(table_checker, "check_image", check_after_writes)
    report = cluster.nodes[0].verify()
    assert all("free space on that disk" in each.reason for each in report.nodes)
    with pytest.raises(Unavailable, match="was aborted"):
        report.check()


@pytest.mark.nightly
def test_verify_reports_which_rows_are_corrupt_on_which_node(cluster: Cluster, tmp_path: Path) -> None:
    for number in range(300):
        check(cluster.nodes[number % 3], number)
        cluster.nodes[0].config.set(f"key/{number}", number)
    eventually(cluster.settled, what="no entry is left to write over what is planted")

    # On mx2, flip a bit in one row, truncate another, and delete a third.
    cluster.stop(2)
    counter = HEAD.size + NODE_BYTES + 3
    changed = rewrite_first_row(cluster.path(2), RECORDS, lambda _, value: flip_bit(value, counter))
    cut = rewrite_first_row(cluster.path(2), "greylist.expiry", lambda _, value: value[:-1])
    gone = rewrite_first_row(cluster.path(2), "config.values", lambda _, value: None)
    cluster.start(2)

    # Every node reports the same three rows.
    for node in cluster.nodes.values():
        report = node.verify()
        assert report.verdict == "damaged"
        assert report.more_ranges == 0
        for table in (RECORDS, "greylist.expiry", "config.values"):
            assert states(report, table) == {"mx0": EQUAL, "mx1": EQUAL, "mx2": DIFFERENT}
        assert [(each.table, each.key, list(each.odd)) for each in report.rows] == [
            ("config.values", gone, ["mx2"]),
            ("greylist.expiry", cut, ["mx2"]),
            (RECORDS, changed, ["mx2"]),
        ]
        assert report.rows[0].nodes["mx2"] is None
        assert report.rows[0].nodes["mx0"] == report.rows[0].nodes["mx1"]
        assert [(each.name, problem.where, problem.key) for each in report.nodes for problem in each.troubles] == [
            ("mx2", "greylist.expiry", cut)
        ]
        with pytest.raises(Damaged, match=r"config\.values, greylist\.expiry, greylist\.records of mx2"):
            report.check()

    # So does the command, as text and as JSON.
    follower = next(number for number in cluster.nodes if number != cluster.leader())
    server = make_control_server(cluster.nodes[follower], tmp_path / "control.sock")
    server.start()
    try:
        shown = CliRunner().invoke(main, ["-C", str(tmp_path), "verify"])
        assert shown.exit_code == 14, shown.output
        assert "mx2: greylist.expiry" in shown.stdout
        assert "key/" in shown.stdout
        assert "absent" in shown.stdout
        lines = {line.split()[0]: line.split()[2:] for line in shown.stdout.splitlines() if " equal" in line}
        assert lines[RECORDS] == [EQUAL, EQUAL, DIFFERENT]
        assert lines["config.history"] == [EQUAL] * 3
        assert shown.stderr.splitlines()[-1].startswith(
            "error: config.values, greylist.expiry, greylist.records of mx2"
        )
        document = json.loads(CliRunner().invoke(main, ["-C", str(tmp_path), "verify", "--json"]).stdout)
        assert document["verdict"] == "damaged"
        assert document["error"]["code"] == "damaged"
        assert {"table": RECORDS, "key": changed.hex(), "odd": ["mx2"]}.items() <= document["rows"][2].items()
    finally:
        server.close()


def test_verify_fails_when_members_are_down(cluster: Cluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    asked = next(number for number in cluster.nodes if number != cluster.leader())
    down, last = (number for number in cluster.nodes if number != asked)
    server = make_control_server(cluster.nodes[asked], tmp_path / "control.sock")
    server.start()
    try:
        sound = CliRunner().invoke(main, ["-C", str(tmp_path), "verify", "--json"])
        assert sound.exit_code == 0, sound.output
        assert json.loads(sound.stdout)["verdict"] == "sound", sound.output

        # With one member down, the report is incomplete.
        cluster.stop(down)
        cluster.leader()
        shown = CliRunner().invoke(main, ["-C", str(tmp_path), "verify"])
        assert shown.exit_code == 5, shown.output
        assert f"mx{down} did not answer: cannot reach" in shown.stdout
        assert f"error: no answer from mx{down}" in shown.stderr
        report = cluster.nodes[asked].verify()
        assert report.verdict == "incomplete"
        assert states(report, "cluster.members") == {f"mx{asked}": EQUAL, f"mx{last}": EQUAL, f"mx{down}": SILENT}
        with pytest.raises(Unavailable, match=f"no answer from mx{down}"):
            report.check()

        # Without a quorum, there is no report.
        cluster.stop(last)
        monkeypatch.setattr(verifier, "PROPOSE_SECONDS", 2.0)
        alone = CliRunner().invoke(main, ["-C", str(tmp_path), "verify", "--json"])
        assert alone.exit_code == 5, alone.output
        assert json.loads(alone.stdout)["error"]["code"] == "unavailable", alone.output
    finally:
        server.close()


def test_verify_identifies_the_row_written_by_a_nondeterministic_state_machine(tmp_path: Path) -> None:
    machines: list[NondeterministicMachine] = []
    with Cluster(tmp_path, 3, machines=lambda: [add_machine(machines)], timing=NO_TABLE_COMPARISON) as cluster:
        for number in range(1000):
            cluster.nodes[0].submit("own", f"row {number}", lambda value, error: None)
        cluster.nodes[0].propose("own", "same", deadline=60.0)
        cluster.nodes[0].verify().check()
        machines[-1].odd = True  # that of mx2, which was started last
        cluster.nodes[0].propose("own", "diverge")
        report = cluster.nodes[1].verify()
        assert [(each.table, each.key, list(each.odd)) for each in report.rows] == [("own.rows", b"diverge", ["mx2"])]
        assert {each.table for each in report.tables if DIFFERENT in each.nodes.values()} == {"own.rows"}


def add_machine(machines: list[NondeterministicMachine]) -> NondeterministicMachine:
    machines.append(NondeterministicMachine())
    return machines[-1]


def test_verify_detects_log_corruption_on_a_running_node(cluster: Cluster) -> None:
    cluster.nodes[0].config.set("needle", "in the haystack")
    eventually(cluster.settled, what="all have it")
    (file,) = (cluster.path(1) / "log").glob("*.segment")
    found = file.read_bytes()
    with file.open("r+b") as writing:
        at = found.find(b"in the haystack")
        assert at > 0
        while at > 0:
            writing.seek(at)
            writing.write(b"I")
            at = found.find(b"in the haystack", at + 1)
    report = cluster.nodes[2].verify()
    assert {state for each in report.tables for state in each.nodes.values()} == {EQUAL}
    (problem,) = report.nodes[1].troubles
    assert problem.where == "log"
    assert "fails its checksum" in problem.text
    assert report.verdict == "damaged"
    assert report.nodes[0].troubles == report.nodes[2].troubles == []


def test_offline_verify_checks_the_directory_of_a_stopped_node(tmp_path: Path) -> None:
    with Cluster(tmp_path, 1) as cluster:
        for number in range(100):
            check(cluster.nodes[0], number)
        path = cluster.path(0)
        with pytest.raises(StorageRefusal, match="already used"):
            raftcluster.scrub(path)
        online = cluster.nodes[0].verify()
    sound = CliRunner().invoke(main, ["-C", str(path), "verify", "--offline", "--json"])
    assert sound.exit_code == 0, sound.output
    document = json.loads(sound.stdout)
    assert document["nodes"][0]["name"] == "mx0"
    assert document["nodes"][0]["log_entries"] > 0
    before = {each.table: each.digests["mx0"] for each in online.tables}
    after = {each["table"]: each["digests"]["mx0"] for each in document["tables"]}
    assert before[RECORDS] == after[RECORDS]
    planted = rewrite_first_row(path, RECORDS, lambda _, value: flip_bit(value, len(value) - 1))
    report = raftcluster.scrub(path)
    assert [(each.where, each.key) for each in report.nodes[0].troubles] == [(RECORDS, planted)]
    assert CliRunner().invoke(main, ["-C", str(path), "verify", "--offline"]).exit_code == 14
