"""Events derived from changes in the cluster's tables, and how the auditor handles restarts and missed history."""

import threading
from collections import deque
from dataclasses import asdict
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pytest

from raftcluster.codec import unpack
from raftcluster.config.machine import ConfigMachine
from raftcluster.errors import StorageFailed
from raftcluster.events import log
from raftcluster.events.log import EventLog
from raftcluster.events.recorder import Recorder
from raftcluster.events.system_log import SystemLog
from raftcluster.internal import limits
from raftcluster.mail.greylist.lists.machine import ListsMachine
from raftcluster.mail.greylist.machine.machine import GreylistMachine
from raftcluster.mail.quarantine.envelope import Envelope
from raftcluster.mail.quarantine.machine import Content, QuarantineMachine
from raftcluster.membership.joining.creation import init
from raftcluster.membership.reporting.change_events import Change, ObservedCluster, changes
from raftcluster.membership.state.audit_trail import attributed
from raftcluster.membership.state.machine import ClusterMachine
from raftcluster.membership.state.tables import ClusterTables, ClusterView
from raftcluster.membership.trust.generations import expected_manifest
from raftcluster.node import auditor
from raftcluster.node.auditor import REFUSED_HOSTS, Auditor
from raftcluster.storage.directory import DataDirectory
from raftcluster.transport.certificates import certificate_hash, public_key
from tests.support.builders import make_greylist
from tests.support.helpers import eventually
from tests.support.hierarchy import Hierarchy
from tests.support.histories import shorten_histories
from tests.support.local_host import LocalHost
from tests.support.program import AUDIT_TRAILS, EVENT_KINDS

pytestmark = pytest.mark.slow


class WatchedCluster:
    """A cluster of one node. `new_events` returns the events since its previous call."""

    def __init__(self, folder: Path) -> None:
        init(folder / "mx1", "mx1", ("127.0.0.1", 9777), ("192.0.2.1", 9777), "mta/1", cluster="mail")
        self.host = LocalHost(
            [ClusterMachine(), ConfigMachine(), GreylistMachine(), ListsMachine(), QuarantineMachine()]
        )
        self.host.propose("cluster", unpack((folder / "mx1" / "genesis").read_bytes()))
        self.founder_id = self.observe().members.copy().popitem()[0]
        self.seen = self.observe()
        founder = (folder / "mx1" / "certificates" / "1" / "node.key").read_bytes()
        self.keys = [{self.founder_id: public_key(founder)}]
        """For each generation, the public keys by node id."""

    def observe(self) -> ObservedCluster:
        return self.host.query(
            "cluster",
            lambda rows, time: ObservedCluster.at(ClusterView.read(rows, time), ClusterTables(rows).invitations()),
        )

    def apply(self, *command: Any) -> Any:
        return self.host.propose("cluster", list(command))

    def new_events(self) -> list[Change]:
        before, self.seen = self.seen, self.observe()
        return list(changes(before, self.seen))

    def join(self, number: int) -> None:
        node, name = f"n{number}", f"mx{number}"
        self.apply("invite", f"t{number}", b"k" * 32, name, 60, [])
        joiner = [node, name, f"192.0.2.{number}", 9777, "mta/1", 1, "standalone", f"t{number}", b"h" * 32, b"csr"]
        self.apply("begin", "x", joiner)

    def mint(self, number: int, nodes: list[str]) -> bytes:
        made = Hierarchy(nodes, cluster_id="c1", generation=number)
        for node in nodes:
            if node not in self.view().pending.joiners:  # type: ignore[union-attr]
                self.apply("csr", number, node, b"csr")
        issued = {node: [b"csr", made.minted.certificates[node], made.pin(node)] for node in nodes}
        view = self.view()
        assert view.info is not None
        assert view.head is not None
        assert view.pending is not None
        pins = {node: made.pin(node) for node in nodes}
        manifest = expected_manifest(view.info, view.head, view.live().values(), view.pending, pins)
        self.apply("minted", number, made.root, manifest.pack(), b"signature", issued)
        self.keys.append({node: public_key(made.keys[node]) for node in nodes})
        return made.root

    def finish(self, number: int, nodes: list[str]) -> None:
        head = self.view().head
        assert head is not None
        for node in nodes:
            voter = node in head.content().voters
            self.apply("trusted", number, node, [self.keys[-2][node], b"signature"] if voter else [])
        for node in nodes:
            self.apply("switched", number, node)
        self.apply("retire", number)

    def view(self) -> ClusterView:
        return self.host.query("cluster", ClusterView.read)


@pytest.fixture(autouse=True)
def short_audit_interval(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let the auditor poll often, since there is no load to protect here."""
    monkeypatch.setattr(auditor, "INTERVAL_SECONDS", 0.05)
    monkeypatch.setattr(auditor, "LEADERLESS_SECONDS", 0.2)


@pytest.fixture
def cluster(tmp_path: Path) -> WatchedCluster:
    return WatchedCluster(tmp_path)


def test_membership_changes_emit_events(cluster: WatchedCluster) -> None:
    first = cluster.observe().root
    assert cluster.new_events() == []
    cluster.join(2)
    named = [name for name, _ in cluster.new_events()]
    assert named == ["token-created", "token-used", "member-joined", "generation-begun"]
    root = certificate_hash(cluster.mint(2, [cluster.founder_id, "n2"])).hex()
    assert cluster.new_events() == [("generation-minted", {"generation": 2, "root": root})]
    cluster.finish(2, [cluster.founder_id])
    assert cluster.new_events() == [("generation-active", {"generation": 2, "root": root, "before": first})]
    cluster.apply("promoted", "n2")
    assert cluster.new_events() == [("member-promoted", {"member": "mx2", "member_id": "n2"})]
    cluster.apply("address", "n2", "2001:db8::2", 9777)
    ((name, fields),) = cluster.new_events()
    assert name == "member-moved"
    assert fields["before"] == "192.0.2.2:9777"
    assert fields["after"] == "[2001:db8::2]:9777"
    cluster.apply("invite", "t3", b"k" * 32, "mx3", 60, [])
    ((name, fields),) = cluster.new_events()
    assert name == "token-created"
    assert set(fields) == {"token", "member", "expires"}
    cluster.apply("revoke", "t3")
    assert cluster.new_events() == [("token-revoked", {"token": "t3", "member": "mx3"})]
    cluster.apply("removed", "n2")
    assert cluster.new_events() == [("member-removed", {"member": "mx2", "member_id": "n2"})]
    cluster.apply("destroy", "e1", "mail", False, "moved", False)
    assert cluster.new_events() == [("destroy-decided", {"event_id": "e1", "reason": "moved"})]


def test_no_event_is_lost_when_several_changes_happen_at_once(cluster: WatchedCluster) -> None:
    cluster.join(2)
    cluster.mint(2, [cluster.founder_id, "n2"])
    cluster.finish(2, [cluster.founder_id])
    cluster.apply("promoted", "n2")
    assert [name for name, _ in cluster.new_events()] == [
        "token-created", "token-used", "member-joined", "member-promoted",
        "generation-begun", "generation-minted", "generation-active",
    ]  # fmt: skip


def test_membership_events_contain_no_secrets(cluster: WatchedCluster) -> None:
    cluster.join(2)
    cluster.mint(2, [cluster.founder_id, "n2"])
    kept = repr(asdict(cluster.observe())) + repr(cluster.new_events())
    for held in ("kkkk", "csr", "PRIVATE", "CERTIFICATE"):
        assert held not in kept


class RunningAuditor:
    """An auditor on an in-process host. `leaders` is the queue of leadership states that it will observe."""

    def __init__(self, cluster: WatchedCluster, folder: Path) -> None:
        self.directory = DataDirectory.open(folder / "mx1")
        node = self.directory.read_node()
        self.leaders: deque[Any] = deque([(cluster.founder_id, 1)])
        self.recorder = Recorder(
            EventLog(self.directory.events), node, SystemLog(None, None), kinds=EVENT_KINDS.values()
        )
        self.auditor = Auditor(
            cluster.host,
            self.directory,
            self.recorder,
            self.leadership,
            lambda peer: peer.replace("n", "mx"),
            AUDIT_TRAILS,
        )
        self.asked = threading.Event()
        self.auditor.start()

    def leadership(self) -> tuple[str | None, int]:
        now = self.leaders[0] if len(self.leaders) == 1 else self.leaders.popleft()
        if isinstance(now, Exception):
            raise now
        return now  # type: ignore[no-any-return]

    def names(self) -> list[str]:
        """Return the names of the logged events, except those that `audit_entries` returns."""
        return [each["event"] for each in log.read(self.directory.events) if not each["event"].startswith("cluster-")]

    def audit_entries(self) -> list[dict[str, Any]]:
        return [each["fields"] for each in log.read(self.directory.events) if each["event"].startswith("cluster-")]

    def stop(self) -> list[str]:
        self.auditor.close()
        self.recorder.close()
        self.directory.close()
        return self.names()


def test_events_are_not_logged_again_after_a_restart(cluster: WatchedCluster, tmp_path: Path) -> None:
    audited = RunningAuditor(cluster, tmp_path)
    eventually(lambda: audited.names() == ["leader-changed"])
    cluster.apply("invite", "t3", b"k" * 32, "mx3", 60, [])
    eventually(lambda: audited.names() == ["leader-changed", "token-created"])
    audited.stop()
    cluster.apply("revoke", "t3")
    again = RunningAuditor(cluster, tmp_path)
    eventually(lambda: again.names()[2:] == ["token-revoked", "leader-changed"], what="what it has missed, once")
    before = cluster.host.tables["cluster"].image()
    cluster.apply("invite", "t4", b"k" * 32, "mx4", 60, [])
    eventually(lambda: again.names()[4:] == ["token-created"])
    again.stop()
    assert before != cluster.host.tables["cluster"].image()
    third = RunningAuditor(cluster, tmp_path)
    eventually(lambda: third.names()[5:] == ["leader-changed"])
    assert third.stop().count("token-created") == 2


def test_configuration_changes_are_logged_once_with_author_origin_time_and_reason(
    cluster: WatchedCluster, tmp_path: Path
) -> None:
    def set_(key: str, value: Any) -> None:
        cluster.host.propose("config", ["set", key, value, "admin", "holiday wave", "mx7", None])

    set_("before/the-node", 0)
    audited = RunningAuditor(cluster, tmp_path)
    eventually(lambda: audited.names() == ["leader-changed"])
    set_("mail/limit", "a-value")
    eventually(lambda: audited.names()[1:] == ["config-changed"])
    audited.stop()
    changes: list[Any] = [["set", f"k/{number}", number] for number in range(25)]
    cluster.host.propose("config", ["transact", [], changes, "admin", "many", "mx8"])
    cluster.host.propose("greylist", ["settings", {"delay": 240}, "admin", "slow", None, "mx1"])
    again = RunningAuditor(cluster, tmp_path)
    eventually(lambda: sorted(again.names()[2:]) == ["config-changed", "greylist-configured", "leader-changed"])
    again.stop()
    one, many = (each["fields"] for each in log.read(again.directory.events) if each["event"] == "config-changed")
    when = datetime.fromtimestamp(cluster.host.now / 1000, UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
    assert one == {
        "revision": 2, "keys": ["mail/limit"], "count": 1, "author": "admin", "reason": "holiday wave", "origin": "mx7",
        "changed": when,
    }  # fmt: skip
    assert (many["count"], len(many["keys"]), many["origin"]) == (25, 20, "mx8")
    assert b"a-value" not in again.directory.events.read_bytes()
    third = RunningAuditor(cluster, tmp_path)
    eventually(lambda: third.names()[5:] == ["leader-changed"])
    third.stop()


def test_manual_greylist_changes_are_logged_with_author_origin_time_and_reason(
    cluster: WatchedCluster, tmp_path: Path
) -> None:
    audited = RunningAuditor(cluster, tmp_path)
    eventually(lambda: audited.names() == ["leader-changed"])
    audited.stop()
    greylist = make_greylist(cluster.host)
    by: dict[str, Any] = {"author": "admin", "reason": "a good one"}
    greylist.configure({"delay": 240}, **by)
    greylist.lists.add("allow", "client", "192.0.2.0/24", **by)
    greylist.lists.remove("allow", "client", "192.0.2.0/24", **by)
    greylist.check(client="192.0.2.7", sender="a@example.net", recipient="b@example.org")
    file = tmp_path / "records"
    file.write_text("".join(greylist.records.export()))
    greylist.records.load(file, **by)
    greylist.records.forget(client="192.0.2.7", **by)
    again = RunningAuditor(cluster, tmp_path)
    wanted: dict[str, dict[str, Any]] = {
        "greylist-configured": {"settings": ["delay 240"], "revision": 1},
        "greylist-lists-changed": {
            "what": "removed",
            "entries": ["allow client 192.0.2.0/24"],
            "count": 1,
            "revision": 2,
        },
        "greylist-imported": {"what": "1 records of records"},
        "greylist-forgotten": {"what": "client 192.0.2.7/32"},
    }
    eventually(lambda: set(wanted) <= set(again.names()))
    again.stop()
    found = {each["event"]: each["fields"] for each in log.read(again.directory.events)}
    when = datetime.fromtimestamp(cluster.host.now / 1000, UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
    for name, fields in wanted.items():
        assert found[name] == {**fields, **by, "origin": cluster.host.name, "changed": when}
    assert again.names().count("greylist-lists-changed") == 2
    so_far = len(again.names())
    third = RunningAuditor(cluster, tmp_path)
    eventually(lambda: third.names()[so_far:] == ["leader-changed"])
    third.stop()


def test_actions_on_quarantined_messages_are_logged_with_audit_details(
    cluster: WatchedCluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def do(*command: Any) -> Any:
        return cluster.host.propose("quarantine", list(command))

    def captured(number: int) -> bytes:
        envelope = Envelope("a@example.net")
        envelope.rcpt("b@example.org")
        envelope.rcpt("c@example.org")
        made = Content(bytes([number]) * 16, envelope.values(), bytes(32), 9, "a-reference", "a virus", 10**6, "mx3")
        do("capture", *made, bytes(32))
        return made.id

    audited = RunningAuditor(cluster, tmp_path)
    eventually(lambda: audited.names() == ["leader-changed"])
    message_id = captured(1)
    when = datetime.fromtimestamp(cluster.host.now / 1000, UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
    whom = {"message_id": message_id.hex(), "number": 2, "recipient": "c@example.org", "changed": when}
    jane, joe = {"author": "jane", "origin": "mx7"}, {"author": "joe", "origin": "mx8"}
    (token, _) = do("claim", message_id, 2, "n7", "mx7", "jane", 1_000)
    do("finish", message_id, 2, token, False, "450 later", "jane", "mx7")
    (token, _) = do("claim", message_id, 2, "n7", "mx7", "jane", 1_000)
    cluster.host.now += 1_000
    (other, _) = do("claim", message_id, 2, "n8", "mx8", "joe", 1_000)
    do("finish", message_id, 2, token, True, "250 first", "jane", "mx7")
    do("finish", message_id, 2, other, True, "250 second", "joe", "mx8")
    audited.stop()
    do("discard", message_id, "joe", "mx8")
    do("discard", message_id, "joe", "mx8")
    monkeypatch.setattr(auditor, "POLL_SECONDS", 0.01)
    again = RunningAuditor(cluster, tmp_path)
    eventually(lambda: "quarantine-discarded" in again.names())
    again.stop()
    later = datetime.fromtimestamp(cluster.host.now / 1000, UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
    found = [
        (each["event"], each["fields"])
        for each in log.read(again.directory.events)
        if each["event"].startswith("quarantine")
    ]
    assert found == [
        ("quarantine-claimed", {**whom, **jane}),
        ("quarantine-failed", {**whom, **jane, "detail": "450 later"}),
        ("quarantine-claimed", {**whom, **jane}),
        ("quarantine-claimed", {**whom, **joe, "changed": later}),
        ("quarantine-delivered", {**whom, **jane, "changed": later, "detail": "250 first", "deliveries": 1}),
        ("quarantine-delivered", {**whom, **joe, "changed": later, "detail": "250 second", "deliveries": 2}),
        ("quarantine-discarded", {"message_id": message_id.hex(), "delivered": 1, **joe, "changed": later}),
    ]
    assert b"a-reference" not in again.directory.events.read_bytes()
    shorten_histories(monkeypatch, 3)
    for number in range(2, 8):
        do("discard", captured(number), "joe", "mx8")
    third = RunningAuditor(cluster, tmp_path)
    eventually(lambda: third.names().count("quarantine-discarded") == 4)
    third.stop()
    (missed,) = (each["fields"] for each in log.read(again.directory.events) if each["event"] == "quarantine-missed")
    assert missed == {"first": 8, "last": 10}


def test_each_admin_action_is_logged_exactly_once(
    cluster: WatchedCluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def administer(*command: Any) -> None:
        cluster.host.propose("cluster", attributed(list(command), "admin", "mx7", "a new host"))

    audited = RunningAuditor(cluster, tmp_path)
    eventually(
        lambda: [each["action"] for each in audited.audit_entries()] == ["init"], what="the founder tells its own"
    )
    administer("invite", "t3", b"k" * 32, "mx3", 60, [])
    eventually(lambda: len(audited.audit_entries()) == 2)
    audited.stop()
    when = datetime.fromtimestamp(cluster.host.now / 1000, UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
    assert audited.audit_entries()[1] == {
        "number": 2, "action": "invite", "subject": "mx3 (token t3)", "author": "admin", "origin": "mx7",
        "reason": "a new host", "changed": when,
    }  # fmt: skip
    administer("revoke", "t3")
    cluster.apply("invite", "t4", b"k" * 32, "mx4", 60, [])  # as a node of an earlier version would
    again = RunningAuditor(cluster, tmp_path)
    eventually(
        lambda: [each["action"] for each in again.audit_entries()] == ["init", "invite", "revoke"], what="once each"
    )
    again.stop()
    shorten_histories(monkeypatch, 2)
    for number in range(5, 9):
        administer("invite", f"t{number}", b"k" * 32, f"mx{number}", 60, [])
    third = RunningAuditor(cluster, tmp_path)
    eventually(lambda: len(third.audit_entries()) == 6)
    third.stop()
    assert third.audit_entries()[3] == {"first": 4, "last": 5}, "what was forgotten while it was away"
    assert [each["subject"] for each in third.audit_entries()[4:]] == ["mx7 (token t7)", "mx8 (token t8)"]


def test_restarted_node_logs_a_gap_in_the_config_history(
    cluster: WatchedCluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    shorten_histories(monkeypatch, 3)
    audited = RunningAuditor(cluster, tmp_path)
    eventually(lambda: audited.names() == ["leader-changed"])
    audited.stop()
    for number in range(9):
        cluster.host.propose("config", ["set", "a", number, "", "", "mx7", None])
    again = RunningAuditor(cluster, tmp_path)
    eventually(lambda: "config-missed" in again.names())
    again.stop()
    (missed,) = (each["fields"] for each in log.read(again.directory.events) if each["event"] == "config-missed")
    assert missed == {"first": 1, "last": 6}
    assert again.names().count("config-changed") == 3, "the changes that are still kept"


def test_leader_change_is_logged_even_if_the_leader_is_not_a_known_member(
    cluster: WatchedCluster, tmp_path: Path
) -> None:
    audited = RunningAuditor(cluster, tmp_path)
    eventually(lambda: audited.names() == ["leader-changed"])
    audited.leaders.append(("n9", 2))
    eventually(lambda: audited.names() == ["leader-changed"] * 2)
    audited.stop()
    *_, event = log.read(audited.directory.events)
    assert (event["message"], event["fields"]["leader_id"]) == ("mx9 leads in term 2", "n9")


def test_leader_changes_and_node_failures_are_logged_once(cluster: WatchedCluster, tmp_path: Path) -> None:
    audited = RunningAuditor(cluster, tmp_path)
    eventually(lambda: audited.names() == ["leader-changed"])
    audited.leaders.append((None, 2))
    eventually(lambda: audited.names() == ["leader-changed", "leader-lost"])
    audited.leaders.append((cluster.founder_id, 3))
    eventually(lambda: audited.names()[2:] == ["leader-changed"])
    audited.leaders.append(StorageFailed("the disk"))
    eventually(lambda: audited.names()[3:] == ["node-failed"])
    audited.leaders.append(StorageFailed("the disk, again"))
    eventually(lambda: len(audited.leaders) == 1)
    assert audited.stop()[3:] == ["node-failed"]


def test_repeated_join_refusals_are_logged_once_per_host(cluster: WatchedCluster, tmp_path: Path) -> None:
    audited = RunningAuditor(cluster, tmp_path)
    for number in range(1000):
        audited.auditor.on_refused("token-unknown", "192.0.2.7", f"attempt {number}")
    audited.auditor.on_refused("token-unknown", "192.0.2.8", "another one")
    assert audited.stop().count("join-refused") == 2
    assert len(audited.auditor._refused) <= REFUSED_HOSTS


def test_concurrent_join_refusals_are_both_logged(cluster: WatchedCluster, tmp_path: Path) -> None:
    """Two threads used to pick the same oldest entry for eviction, and the second one failed."""
    audited = RunningAuditor(cluster, tmp_path)
    auditor, others = audited.auditor, list[threading.Thread]()

    class Contended(dict[Any, float]):
        def __delitem__(self, key: Any) -> None:
            if not others:
                others.append(threading.Thread(target=auditor.on_refused, args=("rate", "192.0.2.9", "too many")))
                others[0].start()
                eventually(lambda: not others[0].is_alive() or auditor._refused_lock.locked())
            super().__delitem__(key)

    auditor._refused = Contended({("rate", str(number)): float("inf") for number in range(REFUSED_HOSTS)})
    auditor.on_refused("rate", "192.0.2.8", "too many")
    others[0].join(60)
    assert len(auditor._refused) == REFUSED_HOSTS
    assert audited.stop().count("join-refused") == 2


CHANGES = {
    "cluster-changed": lambda n: ("cluster", attributed(["invite", f"t{n}", b"k" * 32, f"h{n}", 60, []], "", "", "")),
    "config-changed": lambda n: ("config", ["set", "a", n, "", "", "mx7", None]),
    "greylist-configured": lambda n: ("greylist", ["settings", {"delay": 60 + n}, "", "", None, "mx7"]),
    "greylist-forgotten": lambda n: ("greylist", ["forget", {"triplet": n.to_bytes(16)}, "", "mx7", ""]),
    "greylist-lists-changed": lambda n: ("lists", ["add", [["allow", "sender", "<>", "", None]], "", "mx7", "", True]),
    "quarantine-settings": lambda n: ("quarantine", ["settings", {"messages": 1000 + n}, "", "mx7", ""]),
}


@pytest.mark.parametrize("event", CHANGES)
@pytest.mark.parametrize(
    ("pause", "longest", "lost"),
    [(limits.HISTORY_SECONDS - 1, 100, 0), (limits.HISTORY_SECONDS, 100, 6), (0, 5, 4)],
    ids=["burst", "outdated", "endless"],
)
def test_late_auditor_records_a_whole_burst_and_reports_any_other_gap(
    cluster: WatchedCluster,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    event: str,
    pause: int,
    longest: int,
    lost: int,
) -> None:
    monkeypatch.setattr(limits, "HISTORY_REVISIONS", 3)
    monkeypatch.setattr(limits, "HISTORY_BURST", longest)
    audited = RunningAuditor(cluster, tmp_path)
    eventually(lambda: "leader-changed" in audited.names())
    audited.stop()
    earlier = len(list(log.read(audited.directory.events)))
    for number in range(8):
        cluster.host.propose(*CHANGES[event](number))
    cluster.host.now += 1000 * pause
    cluster.host.propose(*CHANGES[event](8))

    again = RunningAuditor(cluster, tmp_path)

    def recorded() -> list[dict[str, Any]]:
        return list(log.read(again.directory.events))[earlier:]

    eventually(lambda: sum(each["event"] == event for each in recorded()) == 9 - lost)
    again.stop()
    gaps = [each["fields"] for each in recorded() if each["event"].endswith("-missed")]
    assert [each["last"] - each["first"] + 1 for each in gaps] == ([lost] if lost else [])
