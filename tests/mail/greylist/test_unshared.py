"""`replicate = off`: each node decides from its own table, which is merged when replication is enabled again."""

import asyncio
import copy
from collections.abc import Callable, Iterator
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from raftcluster.errors import RaftclusterError, Rejected, StorageFull, Unavailable
from raftcluster.mail.greylist.api import Greylist
from raftcluster.mail.greylist.lists.machine import ListsMachine
from raftcluster.mail.greylist.local import decisions as local_decisions
from raftcluster.mail.greylist.machine.clients import ALLOWED, ClientRecord, client_key
from raftcluster.mail.greylist.machine.clients import CLIENTS as CLIENT_ROWS
from raftcluster.mail.greylist.machine.expiry import EXPIRY, RECORDS
from raftcluster.mail.greylist.machine.machine import GreylistMachine, read_record
from raftcluster.mail.greylist.machine.record import NODES_MAX, Record
from raftcluster.mail.greylist.machine.settings import Settings, waits_of
from raftcluster.mail.greylist.verdict import Verdict
from tests.support.builders import make_greylist
from tests.support.helpers import eventually
from tests.support.local_host import LocalHost, MemoryRows
from tests.support.parts import backend_of

DELAY, WINDOW, LIFE = waits_of(Settings())
MAIL: dict[str, Any] = {"client": "192.0.2.7", "sender": "a@example.net", "recipient": "b@example.org"}
KEY = bytes.fromhex("60f8c2d327e0326b92d55b72882a61d2")


class NodePair:
    """Two nodes with the same replicated state and separate local stores."""

    def __init__(self) -> None:
        self.host = LocalHost([GreylistMachine(), ListsMachine()])
        self.stores = [MemoryRows(), MemoryRows()]
        self.nodes = [make_greylist(self.host, self.stores[0])]
        self.host.id = "node-2"
        self.nodes.append(make_greylist(self.host, self.stores[1]))

    def set_replication(self, on: bool) -> None:
        self.nodes[0].configure({"replicate": on})

    def check(self, node: int = 0, **changes: Any) -> Verdict:
        return self.nodes[node].check(**{**MAIL, **changes})

    def record(self) -> Record | None:
        return read_record(self.host.tables["greylist"], KEY)

    def wait_for_merge(self) -> None:
        def is_merged() -> bool:
            return not any(node.stats()["alone"] for node in self.nodes) and not any(
                rows.keys(b"greylist/") for rows in self.stores
            )

        eventually(is_merged, what="all is merged")

    def close(self) -> None:
        for node in self.nodes:
            backend_of(node).close()


@pytest.fixture
def pair(monkeypatch: pytest.MonkeyPatch) -> Iterator[NodePair]:
    monkeypatch.setattr(local_decisions, "RETRY_SECONDS", 0.01)
    made = NodePair()
    yield made
    made.close()


def ask(greylist: Greylist, how: str, mail: dict[str, Any]) -> Verdict:
    if how == "check":
        return greylist.check(**mail)
    if how == "acheck":
        return asyncio.run(greylist.acheck(**mail))
    answers: list[tuple[Verdict | None, RaftclusterError | None]] = []
    greylist.submit(lambda verdict, error: answers.append((verdict, error)), **mail)
    eventually(lambda: len(answers) == 1)
    ((verdict, error),) = answers
    assert verdict is not None
    assert error is None
    return verdict


@pytest.mark.parametrize("how", ["check", "acheck", "submit"])
def test_unreplicated_checks_bypass_the_raft_log(pair: NodePair, how: str) -> None:
    pair.set_replication(False)
    before = pair.host.proposals
    greylist = pair.nodes[0]
    assert ask(greylist, how, MAIL) == Verdict(
        action="defer", reason="new", seconds_left=180, text="Greylisted, retry in 180 s"
    )
    pair.host.now += DELAY - 1
    assert ask(greylist, how, MAIL) == Verdict(
        action="defer", reason="early", seconds_left=1, text="Greylisted, retry in 1 s"
    )
    pair.host.now += 1
    header = "X-Greylist: delayed 180 seconds by raftcluster at node-1.example.org"
    assert ask(greylist, how, MAIL) == Verdict(action="pass", reason="waited", delayed_seconds=180, header=header)
    assert ask(greylist, how, MAIL) == Verdict(action="pass", reason="known")
    assert pair.host.proposals <= before + 1, "but for finding out that it is so"
    assert pair.record() is None
    assert greylist.stats()["unshared"] == {"pass": 2, "defer": 2}
    assert greylist.stats()["degraded"] == {"pass": 0, "defer": 0}


def test_checks_need_no_quorum_when_replication_is_disabled(pair: NodePair) -> None:
    pair.set_replication(False)
    pair.check()
    pair.host.failure = Unavailable("no quorum")
    pair.host.now += DELAY
    verdict = pair.check()
    assert (verdict.reason, verdict.degraded) == ("waited", False)


def test_disabling_replication_affects_only_new_records(pair: NodePair) -> None:
    pair.check(sender="shared@example.net")
    pair.set_replication(False)
    pair.check()
    pair.host.now += DELAY
    assert pair.check(1).reason == "new", "the other one's first attempt is the other one's"
    assert pair.check(0).reason == "waited"
    assert [pair.check(node, sender="shared@example.net").reason for node in (0, 1)] == ["waited", "waited"]


def test_local_records_are_merged_when_replication_is_reenabled(pair: NodePair) -> None:
    pair.set_replication(False)
    began = pair.host.now
    pair.check(0)
    pair.host.now += 60_000
    pair.check(1)
    pair.host.now = began + DELAY - 1
    pair.set_replication(True)
    pair.wait_for_merge()
    assert pair.check(1).reason == "early"
    pair.host.now += 1
    assert pair.check(1).reason == "waited"
    record = pair.record()
    assert record is not None
    assert record.first == began
    assert record.counters == ((b"node-1*\0", 1, 0), (b"node-2\0\0", 1, 1), (b"node-2*\0", 1, 0))


def test_enabling_replication_does_not_greylist_known_senders_again(
    pair: NodePair, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The record is merged ahead of its check. The other records are merged in the background."""
    monkeypatch.setattr(local_decisions, "ROWS_MAX", 3)
    pair.set_replication(False)
    for number in range(100):
        pair.check(sender=f"s{number}x@example.net")
    pair.host.now += DELAY
    assert pair.check(sender="s99x@example.net").reason == "waited"
    pair.set_replication(True)
    assert pair.check(sender="s99x@example.net").reason == "known"
    assert pair.check(sender="s98x@example.net").reason == "waited"
    pair.wait_for_merge()
    assert pair.nodes[0].stats()["records"] == 100


def test_toggling_replication_does_not_restart_the_greylisting_delay(pair: NodePair) -> None:
    pair.check()
    began = pair.host.now
    for number in range(6):
        pair.set_replication(number % 2 == 1)
        pair.host.now += 1_000
        assert pair.check(0).reason == "early"
    pair.host.now = began + DELAY
    assert pair.check(0).reason == "waited"
    pair.set_replication(False)
    assert pair.check(0).reason == "known"


def test_in_flight_check_is_answered_once_if_replication_gets_disabled(pair: NodePair) -> None:
    """The check is submitted with replication on, but follows the change of the setting in the log."""
    held: list[Callable[[], None]] = []
    submit = pair.host.submit

    def late(*arguments: Any, **options: Any) -> None:
        held.append(lambda: submit(*arguments, **options))

    answers: list[Verdict | None] = []
    pair.check(0, sender="other@example.net")
    pair.host.submit = late  # type: ignore[method-assign]
    pair.nodes[0].submit(lambda verdict, _: answers.append(verdict), **MAIL)
    pair.host.submit = submit  # type: ignore[method-assign]
    pair.set_replication(False)
    held[0]()
    eventually(lambda: len(answers) == 1)
    assert answers[0] is not None
    assert answers[0].reason == "new"
    assert pair.record() is None
    assert pair.nodes[0].stats()["alone"] == 1


def test_repeated_check_in_one_smtp_transaction_is_idempotent(pair: NodePair) -> None:
    pair.set_replication(False)
    first = pair.check(instance="i1")
    pair.host.now += 1_000
    assert pair.check(instance="i1") == first
    assert pair.check(instance="i2").reason == "early"
    pair.host.now += DELAY
    assert pair.check(instance="i3").header == pair.check(instance="i3").header is not None
    pair.set_replication(True)
    pair.wait_for_merge()
    record = pair.record()
    assert record is not None
    assert record.counters == ((b"node-1*\0", 2, 1),)


@pytest.mark.parametrize("shared", [True, False])
@pytest.mark.parametrize("change", [{"replicate": False}, {"replicate": True}, {"replicate": False, "delay": 100}])
def test_duplicate_check_is_counted_once_after_a_settings_change(
    pair: NodePair, shared: bool, change: dict[str, Any]
) -> None:
    pair.set_replication(shared)
    pair.check()
    pair.host.now += DELAY
    pair.nodes[1].configure(change)
    first = pair.check(instance="i1")
    assert first.reason == "waited"
    assert first.header is not None
    assert pair.check(instance="i1") == first
    pair.set_replication(True)
    pair.wait_for_merge()
    record = pair.record()
    assert record is not None
    assert sum(deferred + passed for _, deferred, passed in record.counters) == 2


@pytest.mark.parametrize("named", [MAIL, {"sender_domain": "example.net"}])
def test_forgotten_records_do_not_reappear_on_any_node(pair: NodePair, named: dict[str, Any]) -> None:
    pair.set_replication(False)
    for node in (0, 1):
        pair.check(node)
    pair.host.now += DELAY
    assert pair.check(0).reason == "waited"
    pair.host.now += 1
    pair.nodes[1].records.forget(**named)
    pair.host.now += 1
    assert pair.nodes[0].explain(**MAIL)["rule"] == "new"
    assert [pair.check(node).reason for node in (0, 1)] == ["new", "new"]
    pair.set_replication(True)
    pair.wait_for_merge()
    pair.host.now += 1
    assert pair.check(0).reason == "early"


def test_explain_predicts_the_verdict_when_replication_is_disabled(pair: NodePair) -> None:
    pair.set_replication(False)
    for pause in (0, 1, DELAY - 2, 1, 1, WINDOW, LIFE - 1, LIFE):
        pair.host.now += pause
        explanation = pair.nodes[0].explain(**MAIL)
        verdict = pair.check(0)
        actual = (verdict.action, verdict.reason, verdict.seconds_left)
        assert actual == (explanation["action"], explanation["rule"], explanation["seconds_left"])
    assert pair.nodes[1].explain(**MAIL)["rule"] == "new"


def test_expired_local_records_are_deleted_incrementally(pair: NodePair) -> None:
    pair.set_replication(False)
    for number in range(200):
        pair.check(sender=f"s{number}x@example.net")
    pair.host.now += WINDOW
    pair.check()
    eventually(lambda: pair.nodes[0].stats()["alone"] == 1, what="the walk has come round")
    assert len(pair.stores[0].keys(b"greylist/")) == 1


def test_local_alias_lives_as_long_as_its_record(pair: NodePair) -> None:
    def aliases() -> set[bytes]:
        return set(pair.stores[0].keys(b"greylist-aliases/"))

    pair.set_replication(False)
    pair.check(client_name="out1.example.net")
    of_passing_mail = aliases()
    pair.check(client_name="out1.example.net", sender="never-retries@example.net")
    assert aliases() > of_passing_mail
    of_abandoned_mail = aliases() - of_passing_mail

    # This retry does not name the pool, so it prolongs the record without writing the pool's alias again.
    pair.host.now += DELAY
    assert pair.check().reason == "waited"
    pair.host.now += WINDOW
    eventually(lambda: aliases().isdisjoint(of_abandoned_mail), what="the expired aliases are deleted")
    assert pair.check(client="198.51.100.7", client_name="out2.example.net").reason == "known"

    pair.host.now += 2 * LIFE
    eventually(lambda: not aliases(), what="the aliases are deleted with their records")


def test_reenabling_replication_keeps_old_records_that_are_still_in_use(pair: NodePair) -> None:
    pair.set_replication(False)
    pair.check()
    pair.host.now += DELAY
    for _ in range(5):
        assert pair.check().action == "pass"
        pair.host.now += LIFE - 1
    pair.set_replication(True)
    pair.wait_for_merge()
    assert pair.check(1).reason == "known"


def test_mail_is_deferred_when_the_disk_is_full(pair: NodePair, monkeypatch: pytest.MonkeyPatch) -> None:
    pair.set_replication(False)

    def full(_: Any) -> None:
        raise StorageFull("no space")

    with monkeypatch.context() as patched:
        patched.setattr(pair.stores[0], "write", full)
        verdict = pair.check()
    assert (verdict.action, verdict.reason, verdict.degraded) == ("defer", "unavailable", True)
    assert pair.check().reason == "new"


def test_record_awaiting_replication_survives_an_outage(pair: NodePair) -> None:
    """The cluster has no record of the first attempt until the node has merged it."""
    pair.set_replication(False)
    pair.check()
    pair.host.now += DELAY
    pair.set_replication(True)
    pair.host.failure = Unavailable("no quorum")
    assert pair.check().degraded
    pair.host.failure = None
    assert pair.check().reason == "waited"


def accumulate_passes(pair: NodePair, node: int, passes: int, apart: int = 3_600_000) -> None:
    for number in range(passes):
        sender = f"earner@at{pair.host.now}x{number}.example"
        assert pair.check(node, sender=sender).reason == "new"
        pair.host.now += DELAY
        assert pair.check(node, sender=sender).reason == "waited"
        pair.host.now += apart


def clients(pair: NodePair) -> dict[str, Any]:
    return {name: pair.nodes[0].stats()[name] for name in ("clients", "allowed_clients")}


def test_allowed_clients_are_shared_when_replication_is_reenabled(pair: NodePair) -> None:
    accumulate_passes(pair, 0, 3)
    pair.set_replication(False)
    accumulate_passes(pair, 0, 2)
    stranger = {**MAIL, "sender": "stranger@example.net"}
    assert [node.explain(**stranger)["rule"] for node in pair.nodes] == ["client", "new"]
    assert pair.check(0, sender="stranger@example.net").reason == "client", "three passes were the cluster's"
    assert pair.check(1, sender="stranger@example.net").reason == "new"
    assert clients(pair) == {"clients": 1, "allowed_clients": 0}
    pair.set_replication(True)
    pair.wait_for_merge()
    eventually(lambda: clients(pair) == {"clients": 1, "allowed_clients": 1}, what="clients are brought, too")
    eventually(lambda: not pair.stores[0].keys(b"greylist-clients/"), what="and not kept here any more")
    for node in pair.nodes:
        backend_of(node).allowed_clients.refresh()
    assert pair.check(1, sender="another@example.net").reason == "client"


def test_client_can_requalify_after_the_auto_allow_threshold_is_raised(pair: NodePair) -> None:
    """The client used to keep its old place in the order of allowed clients.

    Other nodes had read past that place before the number of required passes was raised, so they missed the client.
    """
    pair.nodes[0].configure({"auto_allow": 2})
    accumulate_passes(pair, 0, 2)
    backend_of(pair.nodes[1]).allowed_clients.refresh()
    assert pair.check(1, sender="other@example.net").reason == "client"
    pair.nodes[0].configure({"auto_allow": 4})
    assert pair.check(1, sender="another@example.net").reason == "new"
    pair.set_replication(False)
    accumulate_passes(pair, 0, 2)
    pair.set_replication(True)
    pair.wait_for_merge()
    eventually(lambda: not pair.stores[0].keys(b"greylist-clients/"))
    backend_of(pair.nodes[1]).allowed_clients.refresh()
    assert pair.check(1, sender="third@example.net").reason == "client"
    assert clients(pair) == {"clients": 1, "allowed_clients": 1}


def test_deleting_a_client_removes_it_from_the_auto_allowlist_on_all_nodes(pair: NodePair) -> None:
    pair.set_replication(False)
    accumulate_passes(pair, 0, 5)
    assert pair.check(0, sender="stranger@example.net").reason == "client"
    pair.host.now += 1
    pair.nodes[1].records.forget(client="192.0.2.7")
    pair.host.now += 1
    assert pair.check(0, sender="one@example.net").reason == "new"
    pair.set_replication(True)
    pair.wait_for_merge()
    eventually(lambda: not pair.stores[0].keys(b"greylist-clients/"))
    assert clients(pair) == {"clients": 0, "allowed_clients": 0}


@pytest.mark.parametrize("damaged", [lambda row: row[:20], lambda row: row[:-3] + b"xxx"], ids=["cut", "odd"])
@pytest.mark.parametrize("shared", [False, True])
def test_corrupt_client_record_is_dropped_without_affecting_others(
    pair: NodePair, caplog: pytest.LogCaptureFixture, damaged: Callable[[bytes], bytes], shared: bool
) -> None:
    """Regression: reading the row killed the decision thread, and later callers blocked forever."""
    pair.set_replication(False)
    accumulate_passes(pair, 0, 5)
    (name,) = pair.stores[0].keys(b"greylist-clients/")
    assert pair.check(0, client="198.51.100.7").reason == "new"
    pair.host.now += DELAY
    assert pair.check(0, client="198.51.100.7").reason == "waited"
    pair.stores[0].rows[name] = damaged(pair.stores[0].rows[name])
    if shared:
        pair.set_replication(True)
    actual: list[Verdict | None] = []
    pair.nodes[0].submit(lambda verdict, _: actual.append(verdict), **{**MAIL, "sender": "stranger@example.net"})
    eventually(lambda: actual, what="it is decided")
    assert actual[0] is not None, "what it had earned is lost"
    assert actual[0].reason == "new", "what it had earned is lost"
    eventually(lambda: name not in pair.stores[0].rows, what="it is removed")
    assert caplog.text.count("is damaged; dropping it") == 1
    if shared:
        eventually(lambda: not pair.stores[0].keys(b"greylist-clients/"))
        assert clients(pair)["clients"] == 1, "the other one is brought"


@pytest.mark.parametrize("begun", [True, False])
def test_lagging_node_does_not_resurrect_a_deleted_client(pair: NodePair, begun: bool) -> None:
    accumulate_passes(pair, 0, 5)
    pair.set_replication(False)
    assert pair.check(0, client="192.0.2.8" if begun else "203.0.113.7").reason == ("client" if begun else "new")
    applied = copy.deepcopy(pair.host.tables)
    pair.host.now += 1
    pair.nodes[1].records.forget(client="192.0.2.7")
    pair.host.now += 1
    reached, pair.host.tables = pair.host.tables, applied
    assert pair.check(0, sender="two@example.net").reason == "client", "it has not heard of it"
    pair.host.tables = reached
    assert pair.check(0, sender="three@example.net").reason == "new"
    pair.set_replication(True)
    pair.wait_for_merge()
    eventually(lambda: not pair.stores[0].keys(b"greylist-clients/"))
    assert clients(pair)["allowed_clients"] == 0


def test_client_records_from_older_releases_are_merged(pair: NodePair) -> None:
    """Rows of earlier versions have the sequence number 0 until the client is allowed."""
    pair.set_replication(False)
    accumulate_passes(pair, 0, 4)
    (name,) = pair.stores[0].keys(b"greylist-clients/")
    pair.stores[0].rows[name] = ClientRecord.unpack(pair.stores[0].rows[name])._replace(sequence=0).pack()
    accumulate_passes(pair, 0, 1)
    assert pair.check(0, sender="stranger@example.net").reason == "client"


def test_expired_clients_are_removed(pair: NodePair) -> None:
    pair.set_replication(False)
    accumulate_passes(pair, 0, 1)
    assert len(pair.stores[0].keys(b"greylist-clients/")) == 1
    pair.host.now += LIFE
    pair.check(0)
    eventually(lambda: not pair.stores[0].keys(b"greylist-clients/"))


CLIENTS: Any = st.lists(
    st.tuples(st.integers(0, 2), st.integers(0, 2 * LIFE), st.integers(0, LIFE), st.integers(1, 9), st.integers(0, 9)),
    min_size=1,
    max_size=6,
)


@pytest.mark.slow
@settings(deadline=None)
@given(CLIENTS, CLIENTS, st.booleans(), st.randoms(use_true_random=False))
def test_merging_client_records_is_order_independent_and_idempotent(
    there: list[Any], brought: list[Any], forget: bool, random: Any
) -> None:
    """Runs on the state machine, and includes expired and forgotten clients."""
    now = 1_750_000_000_000

    def rows(clients: list[Any]) -> list[Any]:
        found = []
        for number, age, counted, passes, served in clients:
            network = b"192.0.%d.0/24" % number
            last = now - age
            client = ClientRecord(last, last + LIFE, last - counted, 0, passes, served, network)
            found.append([client_key(network), client.pack()])
        return found

    def merged(*batches: list[Any]) -> dict[bytes, ClientRecord]:
        host = LocalHost([GreylistMachine()], now=now - 2)
        host.propose("greylist", ["clients", rows(there)])
        if forget:
            host.propose("greylist", ["forget", {"client": "192.0.1.0/24"}, "", "", ""])
            host.propose("greylist", ["sweep"])
            host.propose("greylist", ["sweep"])
        host.now = now
        for batch in batches:
            if batch:
                host.propose("greylist", ["clients", batch])
        tables = host.tables["greylist"].rows
        found = {key: ClientRecord.unpack(row) for key, row in tables[CLIENT_ROWS].items()}
        living = {key: client for key, client in found.items() if now < client.expires}
        allowed = {key for key, client in living.items() if client.sequence}
        assert allowed == {key for key, client in living.items() if client.passes >= 5}
        assert allowed <= set(tables[ALLOWED].values())
        index = [row[at : at + 16] for row in tables[EXPIRY].values() for at in range(0, len(row), 16)]
        assert sorted(index) == sorted(found), "each is in the index once"
        return {key: client._replace(sequence=0) for key, client in living.items()}

    all_rows = rows(brought)
    once = merged(all_rows)
    shuffled = all_rows[:]
    random.shuffle(shuffled)
    cut = random.randint(0, len(all_rows))
    assert merged(shuffled) == once, "commutative"
    assert merged(all_rows[:cut], all_rows[cut:]) == once, "associative"
    assert merged(all_rows, shuffled) == once, "idempotent"
    if forget:
        for client in once.values():
            assert client.network != b"192.0.1.0/24" or client.last >= now - 2, "a forgotten one came back"


@pytest.mark.parametrize(
    "rows", [[], [[b"x" * 16, b""]], [[1, b""]], [[client_key(b"a"), ClientRecord(1, 2, 3, 0, 1, 0, b"a").pack()]]]
)
def test_invalid_client_rows_are_rejected(pair: NodePair, rows: Any) -> None:
    with pytest.raises(Rejected):
        pair.host.propose("greylist", ["clients", rows])


STEPS: Any = st.lists(
    st.one_of(
        st.tuples(st.just("check"), st.integers(0, 1), st.integers(0, 1)),
        st.tuples(st.just("pause"), st.sampled_from([1, 1_000, DELAY - 1, DELAY, WINDOW]), st.just(0)),
        st.tuples(st.just("switch"), st.booleans(), st.just(0)),
        st.tuples(st.just("merged"), st.just(0), st.just(0)),
    ),
    max_size=25,
)


@pytest.mark.slow
@settings(deadline=None, max_examples=150)
@given(STEPS)
def test_randomly_toggling_replication_causes_no_wrong_verdicts(steps: list[Any]) -> None:
    """The verdicts are compared with what an observer of all nodes knows.

    No triplet passes before the delay. One that has waited passes at the node that saw it first, whatever was switched
    meanwhile.
    """
    before = local_decisions.RETRY_SECONDS
    local_decisions.RETRY_SECONDS = 0.002  # type: ignore[misc]
    pair = NodePair()
    try:
        pair.set_replication(True)  # revision 1
        shared, counted = True, 0
        firsts: dict[tuple[int, int], tuple[int, bool]] = {}  # node, triplet -> first attempt of this wait, passed
        for what, which, triplet in steps:
            if what == "pause":
                pair.host.now += which
            elif what == "switch":
                pair.set_replication(which)
                shared = which
            elif what == "merged" and shared:
                pair.wait_for_merge()
            elif what == "check":
                verdict = pair.check(which, sender=f"s{triplet}x@example.net")
                counted += 1
                now = pair.host.now
                assert not verdict.degraded
                waits = [at for (_, t), (at, _) in firsts.items() if t == triplet]
                own, passed = firsts.get((which, triplet), (None, False))
                if verdict.action == "pass":
                    assert waits, "it passed before anybody has waited"
                    assert now - min(waits) >= DELAY, "it passed before anybody has waited"
                elif own is not None:
                    alive = now - own < (LIFE if passed else WINDOW)
                    assert not (alive and now - own >= DELAY), "it waited here, and waits again"
                if own is None or (verdict.action == "defer" and verdict.reason == "new"):
                    firsts[which, triplet] = now, False
                if verdict.action == "pass":
                    firsts[which, triplet] = min(*waits, now), True
        pair.set_replication(True)
        pair.wait_for_merge()
        stats = [node.stats() for node in pair.nodes]
        by_cluster = sum(each["deferred"] + each["passed"] for each in stats[0]["nodes"].values())
        by_nodes = sum(sum(each["unshared"].values()) for each in stats)
        assert by_cluster + by_nodes == counted, "each was decided once"
    finally:
        pair.close()
        local_decisions.RETRY_SECONDS = before  # type: ignore[misc]


def test_check_succeeds_on_a_record_with_the_maximum_number_of_counters(pair: NodePair) -> None:
    """Regression: one more counter overflowed the row and killed the decision thread, so no check was answered."""
    pair.check()
    record = pair.record()
    assert record is not None
    labels = tuple((f"{number:03}".encode().ljust(8, b"\0"), 1, 0) for number in range(NODES_MAX))
    pair.host.tables["greylist"].put(RECORDS, KEY, record._replace(counters=labels).pack())
    pair.set_replication(False)
    pair.host.now += DELAY
    assert pair.check().reason == "waited"
    pair.set_replication(True)
    pair.wait_for_merge()
    assert pair.check(1).reason == "known"
