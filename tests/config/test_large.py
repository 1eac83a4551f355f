"""Large values and the hash chain on real nodes, through changes of leader, dead clients and damaged disks."""

import json
import threading
from concurrent.futures import ThreadPoolExecutor
from hashlib import sha256
from pathlib import Path
from typing import Any

import lmdb
import pytest
from click.testing import CliRunner

import raftcluster
from raftcluster import Node
from raftcluster.assembly.client import Client
from raftcluster.cli.main import main
from raftcluster.codec import pack
from raftcluster.config import limits as config_limits
from raftcluster.config import uploads
from raftcluster.config.blobs import parts_of, read_blob
from raftcluster.config.results import ConfigVersion
from raftcluster.errors import OutcomeUnknown, RaftclusterError, Unavailable
from raftcluster.internal import limits
from tests.support.builders import make_control_server
from tests.support.clusters import Cluster
from tests.support.helpers import eventually, free_ports

pytestmark = [pytest.mark.usefixtures("real_nodes"), pytest.mark.slow]

LARGE = 600_000
ROUNDS = 12


def document(number: int) -> dict[str, Any]:
    """A document with a checksum of its own."""
    return {"number": number, "lines": [f"{number:06d}" * 100] * (LARGE // 600), "end": number}


def is_complete(value: Any) -> bool:
    return bool(value == document(value["number"]))


def put(node: Node, number: int) -> None:
    """Repeat the change until its outcome is known."""

    def done() -> bool:
        try:
            node.config.set("rules/all", document(number), deadline=10.0)
        except Unavailable, OutcomeUnknown:
            return False
        return True

    eventually(done, what=f"document {number}")


def abandon_upload(node: Node, salt: int) -> bytes:
    """Upload all parts but the last, and return the value's digest."""
    packed = pack(document(1_000 + salt))
    digest = sha256(packed).digest()
    for number, part in enumerate(parts_of(packed)[:-1]):
        node.propose("config", ["part", digest, len(packed), number, part], deadline=60.0)
    return digest


def test_an_upload_does_not_wait_for_a_member_that_is_down(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(uploads, "LAN_SECONDS", 0.0)
    with ThreadPoolExecutor() as pool, Cluster(tmp_path / "nodes", 3) as cluster:
        leader = cluster.leader()
        node = cluster.nodes[leader]
        cluster.stop(next(number for number in cluster.nodes if number != leader))
        eventually(lambda: len(node._mesh.links()) == 1)
        pool.submit(node.config.set, "rules/all", document(0), deadline=120.0).result(120)
        assert node.config.get("rules/all") == document(0)


@pytest.mark.nightly
def test_large_values_are_written_atomically_across_a_leader_change(tmp_path: Path) -> None:
    assert len(pack(document(0))) > limits.ENTRY_BYTES
    with Cluster(tmp_path / "nodes", 3) as cluster:
        leader = cluster.leader()
        observer, writer = [number for number in cluster.nodes if number != leader]
        seen: list[ConfigVersion] = []
        watch = cluster.nodes[observer].config.watch("rules/", since=0)
        thread = threading.Thread(target=lambda: seen.extend(watch))
        thread.start()
        wrong: list[Any] = []
        stop = threading.Event()

        def read() -> None:
            while not stop.is_set():
                value = cluster.nodes[observer].config.get("rules/all")
                if value is not None and not is_complete(value):
                    wrong.append(value)

        reader = threading.Thread(target=read)
        reader.start()
        given_up = [abandon_upload(cluster.nodes[leader], 1)]
        stopper = threading.Thread(target=cluster.stop, args=(leader,))
        for number in range(ROUNDS):
            if number == ROUNDS // 2:
                stopper.start()  # while a document is under way
            put(cluster.nodes[writer], number)
        stopper.join(60)
        given_up.append(abandon_upload(cluster.nodes[writer], 2))
        eventually(lambda: bool(seen) and seen[-1].value["number"] == ROUNDS - 1, what="the last document")
        stop.set()
        reader.join(60)
        assert wrong == []
        assert all(is_complete(each.value) for each in seen)
        assert list(dict.fromkeys(each.value["number"] for each in seen)) == list(range(ROUNDS))
        assert [each.revision for each in seen] == list(range(1, len(seen) + 1))

        back = cluster.start(leader)
        eventually(lambda: back.config.get("rules/all") == document(ROUNDS - 1), what="it is back and has it")
        eventually(lambda: len({node.config.verify() for node in cluster.nodes.values()}) == 1)
        assert back.config.verify().bad is None
        for digest in given_up:
            blob = back.query("config", lambda tables, _, d=digest: read_blob(tables, d), consistency="local")  # type: ignore[misc]
            assert blob is not None
            assert blob.items == 0
            assert blob.references == 0
        assert back.verify(deadline=60.0).verdict == "sound"

        file = tmp_path / "backup"
        back.backup(file)
    where = ("127.0.0.1", free_ports(1)[0])
    raftcluster.restore(tmp_path / "restored", file, node="mx9", listen=where)
    with Node.open(tmp_path / "restored") as node:
        assert node.config.get("rules/all") == document(ROUNDS - 1)
        assert node.config.at(1)["rules/all"].value == document(0)
        assert node.config.rollback(1) > ROUNDS
        assert node.config.get("rules/all") == document(0)
        assert node.config.verify().bad is None


def test_a_client_reads_and_sets_large_values_over_the_control_socket(tmp_path: Path) -> None:
    with Cluster(tmp_path, 1) as cluster:
        node = cluster.nodes[0]
        server = make_control_server(node, cluster.path(0) / "control.sock")
        server.start()
        try:
            client = Client(server.path)
            for number in range(8):
                assert client.config.set("rules/all", document(number)) == number + 1
            assert [each.value["number"] for each in client.config.history("rules/all")] == list(range(7, -1, -1))
            assert [each.value["number"] for each in client.config.log()] == list(range(7, -1, -1))
            assert is_complete(client.config.at(3)["rules/all"].value)
            (change,) = client.config.diff(1)
            assert (change.before.value["number"], change.after.value["number"]) == (0, 7)
            run = ["-C", str(cluster.path(0)), "config"]
            assert CliRunner().invoke(main, [*run, "rollback", "2"]).exit_code == 0
            shown = CliRunner().invoke(main, [*run, "get", "rules/all"])
            assert json.loads(shown.stdout) == document(1)
            file = tmp_path / "rules.json"
            file.write_text(json.dumps(document(9)))  # longer than an argument may be
            assert CliRunner().invoke(main, [*run, "set", "rules/all", "--file", str(file)]).exit_code == 0
            assert client.config.get("rules/all") == document(9)
            given = CliRunner().invoke(main, [*run, "set", "rules/all", "--file", "-"], input=json.dumps(document(1)))
            assert given.exit_code == 0
            assert client.config.get("rules/all") == document(1)
            large = json.dumps(["x" * config_limits.CONFIG_VALUE_BYTES])
            refused = CliRunner().invoke(main, [*run, "set", "rules/all", "--file", "-", "--json"], input=large)
            assert refused.exit_code == 4
            assert json.loads(refused.stdout)["error"]["code"] == "value-too-large"
            file.write_bytes(b"\xff\xfe")
            for wrong, code in ((["--file", str(file)], 4), ([], 2), (["x", "--file", str(file)], 2)):
                assert CliRunner().invoke(main, [*run, "set", "rules/all", *wrong]).exit_code == code
            proven = CliRunner().invoke(main, [*run, "verify"])
            assert proven.stdout.startswith("revisions 1 to 11 are intact\ndigest ")
        finally:
            server.close()


def flip_bit(path: Path, table: str, key: bytes, at: int) -> bytes:
    """Flip one bit in a row of a stopped node, and return the original row."""
    env = lmdb.open(str(path / "tables"), max_dbs=64)
    try:
        with env.begin(write=True) as transaction:
            database = env.open_db(f"config.{table}".encode(), txn=transaction)
            found = transaction.get(key, db=database)
            assert found is not None
            row = bytes(found)
            transaction.put(key, row[:at] + bytes([row[at] ^ 1]) + row[at + 1 :], db=database)
            return row
    finally:
        env.close()


@pytest.mark.parametrize("table", ["changes", "history", "values", "parts"])
def test_offline_verify_reports_the_revision_of_a_corrupted_row(tmp_path: Path, table: str) -> None:
    with Cluster(tmp_path, 1) as cluster:
        config = cluster.nodes[0].config
        for number in range(5):
            config.set("mail/limit", f"limit {number}", author="anna", reason="because")
        config.set("rules/all", document(7))
        digest = config.verify().digest
        path = cluster.path(0)
    proof = raftcluster.verify_config(path)
    assert (proof.last, proof.bad, proof.digest) == (6, None, digest)
    run = ["-C", str(path)]
    sound = CliRunner().invoke(main, [*run, "config", "verify", "--offline", "--json"])
    assert sound.exit_code == 0
    assert json.loads(sound.stdout)["digest"] == digest
    env = lmdb.open(str(path / "tables"), max_dbs=64)
    with env.begin() as transaction:
        rows = dict(transaction.cursor(env.open_db(f"config.{table}".encode(), txn=transaction)))
    env.close()
    key, expected = {
        "changes": ((3).to_bytes(8), 3),
        "history": (b"mail/limit\0" + (2).to_bytes(8), 2),
        "values": (b"mail/limit", 5),
        "parts": (max(rows), 6),
    }[table]
    row = bytes(rows[key])
    at = row.index(b"limit ") + 6 if b"limit " in row else len(row) - 1
    flip_bit(path, table, key, at)
    proof = raftcluster.verify_config(path)
    assert proof.bad == expected, proof.reason
    named = CliRunner().invoke(main, [*run, "config", "verify", "--offline"])
    assert named.exit_code == 14
    assert f"revision {expected}: " in named.stderr
    whole = CliRunner().invoke(main, [*run, "verify", "--offline"])
    assert whole.exit_code == 14
    assert f"revision {expected}: " in whole.stdout
    flip_bit(path, table, key, at)
    assert raftcluster.verify_config(path).bad is None
    with pytest.raises(RaftclusterError):
        raftcluster.verify_config(tmp_path / "nowhere")
