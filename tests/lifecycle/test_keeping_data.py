"""A cluster of one joins another cluster with its greylist and its held mail."""

import hashlib
import itertools
import json
import shutil
import signal
from pathlib import Path

import pytest

import raftcluster
from raftcluster import AlreadyDelivered, Envelope, Node, UnknownMessage
from raftcluster.errors import DataVersion, Rejected, StorageFull, StorageRefusal, Unavailable
from raftcluster.internal import failpoints
from raftcluster.internal.machines.feature_gate import SAFE_DEFAULTS
from raftcluster.mail.quarantine import merging
from raftcluster.mail.quarantine.copies import sweeper
from raftcluster.mail.quarantine.machine import read_message
from raftcluster.mail.quarantine.proposals import propose
from raftcluster.storage import disk
from raftcluster.storage.directory import files_below
from raftcluster.storage.unmerged import is_merging, unmerged_parts
from tests.lifecycle.crash_points import MERGED, MOVE
from tests.support.commands import run
from tests.support.counter import Counter
from tests.support.helpers import eventually
from tests.support.parts import backend_of
from tests.support.quarantine_nodes import HOLDING, add_voter, address, file_of, hold, message
from tests.support.served import program, started
from tests.support.smtp_server import SmtpServer

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("real_nodes")]

TRIPLET = {"client": "192.0.2.1", "sender": "a@example.net", "recipient": "b@example.org"}
KEY = bytes(32)


@pytest.fixture
def smtp():
    with SmtpServer() as server:
        yield server


@pytest.fixture
def start(smtp):
    return lambda path, **more: Node.open(path, release=("127.0.0.1", smtp.port), **HOLDING, **more)


@pytest.fixture
def cluster(tmp_path, start):
    with start(standalone(tmp_path, "mx1")) as node:
        eventually(lambda: any(each.enabled for each in node.members.features() if each.name == SAFE_DEFAULTS))
        yield node


@pytest.fixture
def host(tmp_path):
    return standalone(tmp_path, "mx2")


def standalone(folder: Path, name: str, **more) -> Path:
    raftcluster.init(folder / name, cluster=name, node=name, listen=address(), **more)
    return folder / name


def invitation(cluster: Node, name: str = "mx2") -> dict:
    own = cluster.members.get(cluster.id)
    token = str(cluster.members.invite(name))
    return {"address": (own.host, own.port), "token": token, "node": name, "listen": address()}


def join(cluster: Node, host: Path):
    return raftcluster.join(host, keep_data=True, **invitation(cluster, host.name))


def content(folder: Path) -> dict[str, bytes]:
    files = [each for each in files_below(folder) if each.is_file() and each.name not in ("LOCK", "lock.mdb")]
    return {str(each.relative_to(folder)): each.read_bytes() for each in files}


def senders(node: Node) -> list[str]:
    return sorted(each["sender"] for each in node.greylist.records.show(consistency="linearizable")["records"])


def record(node: Node, message_id: str):
    return node.query(
        "quarantine",
        lambda tables, now: read_message(tables, now, bytes.fromhex(message_id)),
        consistency="linearizable",
    )


def assert_released_once(node: Node, smtp: SmtpServer, held: dict[str, bytes]) -> None:
    before = len(smtp.taken)
    for message_id in held:
        record(node, message_id)
        node.quarantine.release(message_id, 1)
        with pytest.raises(AlreadyDelivered):
            node.quarantine.release(message_id, 1)
    assert [each.data for each in smtp.taken[before:]] == [each + b".\r\n" for each in held.values()]


def test_host_brings_its_mail_and_greylist_and_the_settings_of_the_cluster_win(cluster, host, start, smtp, tmp_path):
    cluster.config.set("site/name", "cluster")
    cluster.quarantine.configure({"retention": "1h", "messages": 2})
    cluster.greylist.check(**TRIPLET | {"sender": "own@example.net"})
    held = {hold(cluster, each): each for each in [message("of the cluster")]}
    with start(host) as node:
        node.config.set("site/name", "host")
        node.greylist.check(**TRIPLET)
        held |= {hold(node, each): each for each in (message("small"), message("large", 10_000))}
        released = hold(node, message("released"))
        node.quarantine.release(released, 1)
        discarded = hold(node, message("discarded"))
        node.quarantine.discard(discarded)
        records = {message_id: record(node, message_id) for message_id in [*held, released][1:]}

    arguments = invitation(cluster)
    joined = raftcluster.join(host, keep_data=True, **arguments)
    assert raftcluster.join(host, keep_data=True, **arguments) == joined
    with start(host) as node:
        eventually(lambda: not is_merging(host))
        assert node.config.get("site/name", consistency="linearizable") == "cluster"
        assert senders(cluster) == ["a@example.net", "own@example.net"]
        assert {message_id: record(cluster, message_id) for message_id in records} == records
        eventually(lambda: all(file_of(each, message_id).exists() for message_id in held for each in (cluster, node)))
        assert_released_once(cluster, smtp, held)
        with pytest.raises(AlreadyDelivered):
            cluster.quarantine.release(released, 1)
        with pytest.raises(UnknownMessage):
            record(cluster, discarded)
        cluster.quarantine.release(released, 1, again=True)
        assert node.verify().verdict == "sound"

    raftcluster.restore(tmp_path / "restored", joined.backup, node="mx2", listen=address())
    with start(tmp_path / "restored") as node:
        assert node.config.get("site/name") == "host"
        assert_released_once(node, smtp, {message_id: held[message_id] for message_id in held if message_id in records})


def test_commands_join_by_files_with_the_mail_that_arrived_after_the_request(cluster, host, start, smtp, tmp_path):
    request, bundle = str(tmp_path / "request"), str(tmp_path / "bundle")
    place = ["--node", "mx2", "--listen", "{}:{}".format(*address())]
    with start(host) as node:
        assert run(host, "certs", "request", request, "--keep-data", *place).returncode == 0
        raftcluster.write_bundle(bundle, cluster.certs.export(Path(request).read_bytes()))
        held = {hold(node, each): each for each in [message("late")]}
        assert "already used" in run(host, "certs", "import", bundle).stderr
    first, again = (json.loads(run(host, "certs", "import", bundle, "--json").stdout) for _ in range(2))
    assert first == again
    assert raftcluster.backup.verify(first["backup"]).files["held messages"].saved == 1
    with start(host):
        eventually(lambda: not is_merging(host))
        assert_released_once(cluster, smtp, held)


def test_messages_that_both_clusters_know_are_released_once(tmp_path, start, smtp, monkeypatch):
    fates = list(
        itertools.product(
            ("held", "released", "discarded", "discarded in bulk", "released, then discarded in bulk"), repeat=2
        )
    )
    monkeypatch.setattr("raftcluster.mail.quarantine.machine.SINGLE_ENTRIES", 0)
    with start(standalone(tmp_path, "former")) as node:
        held = {hold(node, each): each for each in map(message, map(str, fates))}
        node.backup(tmp_path / "backup")
    for side, name in enumerate(["mx1", "mx2"]):
        raftcluster.restore(tmp_path / name, tmp_path / "backup", node=name, listen=address())
        with start(tmp_path / name) as node:
            for message_id, fate in zip(held, fates, strict=True):
                if fate[side].startswith("released"):
                    node.quarantine.release(message_id, 1)
                if fate[side] == "discarded":
                    node.quarantine.discard(message_id)
                elif fate[side].endswith("in bulk"):
                    propose(node, ["discard-many", [bytes.fromhex(message_id)], "", name, ""])
    with start(tmp_path / "mx1") as cluster:
        join(cluster, tmp_path / "mx2")
        with start(tmp_path / "mx2") as node:
            eventually(lambda: not is_merging(tmp_path / "mx2"))
            for message_id, (ours, theirs) in zip(held, fates, strict=True):
                if ours == "held" and not theirs.startswith("released"):
                    assert_released_once(cluster, smtp, {message_id: held[message_id]})
                    continue
                is_gone = "discarded" in ours
                with pytest.raises(UnknownMessage if is_gone else AlreadyDelivered):
                    cluster.quarantine.release(message_id, 1)
                if "discarded" not in theirs:
                    assert file_of(node, message_id).exists() != is_gone


def test_cluster_remembers_a_limited_number_of_deleted_messages(cluster, monkeypatch):
    monkeypatch.setattr("raftcluster.mail.quarantine.machine.DELETIONS_MAX", 2)
    ids = sorted(hold(cluster, message(str(number))) for number in range(3))
    (batch,) = cluster.query("quarantine", lambda tables, now: list(merging.record_batches(tables, now)))
    for message_id in ids:
        cluster.quarantine.discard(message_id)
    left_out, _ = propose(cluster, ["merge", batch, "mx2"])
    assert [each.hex() for each in left_out] == ids[1:]
    assert cluster.verify().verdict == "sound"


@pytest.mark.parametrize(("replicate", "selection"), [(True, TRIPLET), (False, {"sender": "a@example.net"})])
def test_what_the_host_has_forgotten_stays_forgotten(cluster, host, start, replicate, selection):
    kept = TRIPLET | {"client": "198.51.100.1", "sender": "kept@example.com"}
    related = TRIPLET | {"recipient": "other@example.org"}
    cluster.greylist.configure({"replicate": replicate})
    with start(host) as node:
        node.greylist.configure({"delay": 1, "replicate": replicate})
        eventually(lambda: {node.greylist.check(**each).action for each in (TRIPLET, kept, related)} == {"pass"})
        node.greylist.records.forget(**selection)
    join(cluster, host)
    with start(host) as node:
        eventually(lambda: not is_merging(host))
        assert [node.greylist.check(**each).action for each in (TRIPLET, kept)] == ["defer", "pass"]


def test_records_under_other_prefix_lengths_still_pass(cluster, host, start):
    cluster.greylist.configure({"network4": 28})
    with start(host) as node:
        node.greylist.configure({"delay": 1, "network4": 16})
        eventually(lambda: node.greylist.check(**TRIPLET).action == "pass")
    join(cluster, host)
    with start(host):
        eventually(lambda: not is_merging(host))
        assert cluster.greylist.check(**TRIPLET).action == "pass"
        assert cluster.greylist.settings().network4 == 28


def test_hosts_of_a_dismantled_cluster_form_another(cluster, host, start, smtp, tmp_path):
    join(cluster, host)
    with start(host) as node:
        eventually(lambda: cluster.members.get("mx2").role == "voter")
        held = {hold(each, body): body for each in (cluster, node) for body in [message(each.name)]}
        eventually(lambda: all(file_of(each, message_id).exists() for message_id in held for each in (cluster, node)))
        cluster.destroy("mx1", every_node=True, keep_data=True)
        eventually(lambda: cluster.closed and node.closed and not list(tmp_path.glob("*/leave.json")))
    with start(tmp_path / "mx1") as alone:
        join(alone, host)
        with start(host):
            eventually(lambda: not is_merging(host))
            assert_released_once(alone, smtp, held)


def test_all_tables_of_the_greylist_arrive_in_several_parts(cluster, host, start, monkeypatch):
    def rows(node):
        def read(tables, _):
            return [[key for key, _ in tables.scan(table)] for table in ("records", "clients", "aliases")]

        return node.query("greylist", read, consistency="linearizable")

    with start(host) as node:
        node.greylist.configure({"delay": 1})
        mails = [TRIPLET | {"sender": f"a@{number}.example.net"} for number in range(40)]
        eventually(lambda: {node.greylist.check(**mail).action for mail in mails} == {"pass"})
        brought = rows(node)
    assert all(brought)
    monkeypatch.setattr("raftcluster.mail.greylist.records.merging.ROWS_MAX", 2)
    monkeypatch.setattr("raftcluster.storage.unmerged.PART_BYTES", 1_500)
    join(cluster, host)
    assert len(unmerged_parts(host)) > 2
    with start(host):
        eventually(lambda: not is_merging(host))
        assert rows(cluster) == brought


@pytest.mark.parametrize("wrong", [None, "text", [], [[]], [[0] * 12], -1.0])
def test_malformed_copy_of_a_record_is_rejected(cluster, wrong):
    message_id = hold(cluster, message("model"))
    ((copy,),) = cluster.query("quarantine", lambda tables, now: list(merging.record_batches(tables, now)))
    cluster.quarantine.discard(message_id)
    for at in range(len(copy)):
        if copy[at] != wrong:
            with pytest.raises(Rejected):
                propose(cluster, ["merge", [[*copy[:at], wrong, *copy[at + 1 :]]], "mx1"])
    assert cluster.overview()["held_messages"] == 0


def test_message_whose_id_is_taken_gets_another(cluster, host, start, smtp):
    message_id = cluster.quarantine.new_id()
    messages = [message("of the cluster"), message("of the host")]

    def hold_as(node, body):
        envelope = Envelope("a@example.net")
        envelope.rcpt("b@example.org")
        node._mail.quarantine.held_mail.store.put(message_id, body)
        backend_of(node.quarantine).capture(
            envelope, hashlib.sha256(body).digest(), len(body), message_id, "", None, message_id, 30
        )

    hold_as(cluster, messages[0])
    with start(host) as node:
        hold_as(node, messages[1])
    join(cluster, host)
    with start(host) as node:
        eventually(lambda: not is_merging(host))
        (other,) = {each.name for each in (host / "quarantine").glob("[0-9a-f]*")} - {message_id}
        assert_released_once(cluster, smtp, dict(zip([message_id, other], messages, strict=True)))


def test_files_stay_while_their_records_cannot_be_merged(cluster, host, start, smtp, monkeypatch):
    with start(host) as node:
        held = {hold(node, each): each for each in [message("waiting")]}
    join(cluster, host)
    surveys = []
    delete_orphans = sweeper.Sweeper.delete_orphans

    def wait(*_):
        raise Unavailable("not yet")

    with monkeypatch.context() as patched:
        patched.setattr(merging.RecordMerge, "merge", wait)
        patched.setattr(sweeper, "QUARANTINE_ORPHAN_SECONDS", 0)
        patched.setattr(sweeper.Sweeper, "delete_orphans", lambda *given: surveys.append(delete_orphans(*given)))
        with start(host, ready_seconds=0) as node:
            node.wait_ready(30)
            node._mail.quarantine._former_mail._step()
            node._mail.quarantine.held_mail.copies._next_survey = 0
            surveys.clear()
            eventually(lambda: surveys)
    with start(host):
        eventually(lambda: not is_merging(host))
        assert_released_once(cluster, smtp, held)


@pytest.mark.parametrize("fault", ["no option", "full disk", "other product", "missing machine"])
def test_refusal_changes_nothing_and_leaves_the_invitation(cluster, host, start, monkeypatch, fault):
    machines = [Counter()] if fault == "missing machine" else []
    with start(host, machines=machines) as node:
        hold(node, message("stays"))
    arguments = invitation(cluster)
    changes, error, text = {
        "no option": ({"keep_data": False}, StorageRefusal, "--keep-data"),
        "full disk": ({}, StorageFull, "free disk space"),
        "other product": ({"product": "other/1"}, StorageRefusal, "product 'raftcluster"),
        "missing machine": ({}, DataVersion, "counter"),
    }[fault]
    before = content(host)
    with monkeypatch.context() as patched:
        if fault == "full disk":
            patched.setattr(disk, "has_space", lambda path, *_: not path.is_relative_to(host))
        with pytest.raises(error, match=text):
            raftcluster.join(host, **{"keep_data": True, **arguments, **changes})
    assert content(host) == before
    assert raftcluster.join(host.with_name("empty"), **arguments).cluster == "mx1"


def test_cluster_without_mail_is_refused(host, tmp_path):
    with Node.open(standalone(tmp_path, "plain", mail=False)) as cluster, pytest.raises(Rejected, match="without mail"):
        join(cluster, host)


def test_member_of_a_larger_cluster_is_refused(cluster, tmp_path):
    (tmp_path / "pair").mkdir()
    host = standalone(tmp_path / "pair", "mx3")
    add_voter(host)
    with pytest.raises(StorageRefusal, match="also has mx2"):
        join(cluster, host)
    with pytest.raises(StorageRefusal, match="also has mx2"):
        raftcluster.request_certificate(host, tmp_path / "request", node="mx3", listen=address(), keep_data=True)


@pytest.mark.parametrize("is_missing", [True, False])
def test_directory_without_state_joins_without_a_backup(cluster, host, start, is_missing):
    if is_missing:
        shutil.rmtree(host)
    assert join(cluster, host).backup == ""
    with start(host) as node:
        assert node.cluster_id == cluster.cluster_id


def test_damaged_part_raises_an_alarm_and_is_kept(cluster, host, start):
    with start(host) as node:
        node.greylist.check(**TRIPLET)
    join(cluster, host)
    (part,) = unmerged_parts(host)
    part.write_bytes(part.read_bytes()[:-1])
    with start(host, ready_seconds=0) as node:
        eventually(lambda: "merger has failed with StorageFailed" in str(node.status()["alarms"]))
    assert part.exists()


def is_killed(host: Path, failpoint: str, *arguments: str, stdin: str = "") -> bool:
    command = [*program(), "-C", str(host), *arguments]
    child = started("crash", command, host.with_name("crash.log"), pipes=True, **{failpoints.VARIABLE: failpoint})
    if stdin:
        child.tell(stdin)
        child.process.stdin.close()
    code = child.process.wait()
    child.stop()
    assert code in (0, -signal.SIGKILL), child.tail()
    return code != 0


@pytest.mark.nightly
@pytest.mark.parametrize("failpoint", ["file.rename.before", "file.rename.after", MOVE])
@pytest.mark.parametrize("by_files", [False, True])
def test_join_survives_a_kill_at_each_failpoint(tmp_path, start, smtp, failpoint, by_files):
    count = 0
    was_killed = True
    while was_killed:
        count += 1
        folder = tmp_path / str(count)
        host = standalone(folder, "mx2")
        with start(host) as node:
            node.greylist.check(**TRIPLET)
            held = {hold(node, each): each for each in [message("before")]}
        with start(standalone(folder, "mx1")) as cluster:
            finish, was_killed = interrupted(cluster, host, f"{failpoint}:{count}", by_files)
            if (raftcluster.existing_node(host) or {}).get("cluster") == "mx2" and not (host / "rejoin.json").exists():
                with start(host) as node:  # The old node is intact, and what it accepts now is brought too.
                    held |= {hold(node, each): each for each in [message("between")]}
            assert raftcluster.backup.verify(finish().backup).files["held messages"].saved == len(held)
            with start(host):
                eventually(lambda host=host: not is_merging(host))
                assert senders(cluster) == ["a@example.net"]
                assert_released_once(cluster, smtp, held)
    assert count > 1


@pytest.mark.parametrize("count", [1, 8])
def test_start_finishes_a_join_that_was_killed_during_the_exchange(cluster, host, start, smtp, count):
    with start(host) as node:
        held = {hold(node, each): each for each in [message("before")]}
    repeat, was_killed = interrupted(cluster, host, f"{MOVE}:{count}", by_files=False)
    assert was_killed
    assert raftcluster.existing_node(host) is not None
    with start(host) as node:
        assert node.cluster_id == cluster.cluster_id
        eventually(lambda: not is_merging(host))
        assert_released_once(cluster, smtp, held)
    assert Path(repeat().backup).is_file()


def interrupted(cluster: Node, host: Path, failpoint: str, by_files: bool):
    """Join in a process with a failpoint. Return a function that repeats the call, and whether the process died."""
    request, bundle = host.with_name("request"), host.with_name("bundle")
    if by_files:
        raftcluster.request_certificate(host, request, node="mx2", listen=address(), keep_data=True)
        raftcluster.write_bundle(bundle, cluster.certs.export(request.read_bytes()))
        return lambda: raftcluster.import_bundle(host, bundle), is_killed(
            host, failpoint, "certs", "import", str(bundle)
        )
    arguments = invitation(cluster)
    place = ["{}:{}".format(*arguments["address"]), "--node", "mx2", "--listen", "{}:{}".format(*arguments["listen"])]
    was_killed = is_killed(host, failpoint, "join", "--keep-data", *place, stdin=arguments["token"])
    return lambda: raftcluster.join(host, keep_data=True, **arguments), was_killed


def test_part_that_is_merged_again_after_a_kill_revives_no_release(cluster, host, start, smtp):
    with start(host) as node:
        held = {hold(node, each): each for each in [message("once")]}
    join(cluster, host)
    assert is_killed(host, MERGED, "serve", "--policy", "none")
    assert is_merging(host)
    with start(host):
        eventually(lambda: not is_merging(host))
        assert_released_once(cluster, smtp, held)
