"""A result under an id that a caller chose is kept for a day, whatever other traffic there is."""

import os
from collections.abc import Iterator
from queue import SimpleQueue

import pytest

from raftcluster import Mail, Node, Rejected, TryAgain, Worker, once
from raftcluster.calls import protocol
from raftcluster.codec import pack, unpack
from raftcluster.consensus.chosen_results import inspect_row
from raftcluster.consensus.operations import DONE, Operation, Ring, encode_operation
from raftcluster.errors import FrameError
from raftcluster.internal import limits
from raftcluster.internal.host import ChosenId
from raftcluster.internal.machines.feature_gate import CONSISTENT_RESULTS
from raftcluster.objects import Counter, Replicated, Table, command
from raftcluster.testing import Cluster
from tests.support.features import enabled_features, older_version
from tests.support.helpers import PATIENCE_SECONDS, eventually

pytestmark = pytest.mark.usefixtures("real_nodes")

FEATURE = "raftcluster.safe-defaults"
DAY = limits.CHOSEN_RESULT_SECONDS


class Orders(Counter, name="orders"): ...


@pytest.fixture(autouse=True)
def tiny_ring(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make the ring keep only its latest entry."""
    monkeypatch.setattr(limits, "RING_BYTES", 0)


@pytest.fixture
def cluster() -> Iterator[Cluster]:
    with Cluster(1, Orders, replay=False) as running:
        yield running


def orders(host: Node | Worker) -> Orders:
    return Orders(host, deadline=PATIENCE_SECONDS)


def place(host: Node | Worker, request: str) -> int:
    """Place an order once, and then push its result out of the ring."""
    with once(request):
        count = orders(host).add()
    orders(host).add(1, "other traffic")
    return count


def kept(node: Node) -> int:
    rows = node._runtime.call(lambda replica: replica.applier.overlay.scan(Ring.FULL_NAME, limit=10**6))
    for key, row in rows:
        inspect_row(Ring.TABLE, key, row)
    return sum(key.startswith(b"result/") for key, _ in rows)


@pytest.mark.slow
def test_retry_gets_the_first_result_at_any_host_for_a_day() -> None:
    with Cluster(3, Orders) as cluster:
        assert [place(cluster[0], "at a node"), place(cluster.worker(0), "at a worker")] == [1, 2]
        cluster.advance(DAY - 600)
        cluster.stop(1)
        cluster.start(1)
        for host in (cluster[1], cluster.worker(2)):
            assert [place(host, "at a node"), place(host, "at a worker")] == [1, 2]
            with pytest.raises(Rejected, match="already used"), once("at a node"):
                host.config.set("a", 1)
        cluster.advance(1200)
        orders(cluster[0]).add(1, "other traffic")
        assert kept(cluster[0]) == 0
        assert place(cluster[0], "at a node") == 3


@pytest.mark.slow
@pytest.mark.parametrize("is_worker", [False, True])
def test_only_chosen_ids_are_kept(cluster: Cluster, is_worker: bool) -> None:
    host = cluster.worker(0) if is_worker else cluster[0]

    def fill_batch() -> None:
        batch = orders(host).add.batch()
        batch.add(1, "batch")
        batch.call()

    orders(host).add()
    host.config.set("a", 1)
    fill_batch()
    with once("check"):
        host.greylist.check(client="192.0.2.1", sender="a@example.net", recipient="b@example.org", instance="1")
        host.greylist.check_many([Mail(client="192.0.2.2", sender="a@example.net", recipient="b@example.org")])
    assert kept(cluster[0]) == 0
    request_id = os.urandom(16)
    for _ in range(2):
        assert host.propose("orders", ["add", {"amount": 1, "key": "explicit"}], id=request_id) == 1
        with once("several"):
            fill_batch()
            host.config.set("a", 2)
    assert (kept(cluster[0]), orders(host).get("batch")) == (3, 2)


@pytest.mark.slow
def test_expiry_is_bounded_for_each_entry(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    for number in range(20):
        place(cluster[0], str(number))
    chosen = cluster[0]._runtime.replica.applier.chosen
    totals = []
    expire = chosen.expire
    monkeypatch.setattr(chosen, "expire", lambda *arguments: (totals.append(chosen._total), expire(*arguments)))
    monkeypatch.setattr(limits, "CHOSEN_EXPIRY_RESULTS", 1)
    cluster.advance(DAY + 1)
    eventually(lambda: orders(cluster[0]).add(1, "other traffic") and not kept(cluster[0]))
    assert len({*totals}) >= 5
    assert chosen._total == 0


@pytest.mark.slow
def test_arguments_are_compared_only_if_both_attempts_come_after_the_upgrade() -> None:
    feature = "raftcluster.consistent-results"
    with older_version(feature):
        cluster = Cluster(2, Orders, replay=False)
    with cluster:
        cluster.stop(0)
        cluster.start(0)
        assert place(cluster[0], "before") == 1
        cluster.stop(1)
        cluster.start(1)
        eventually(lambda: feature in enabled_features(cluster[0]))
        assert [place(cluster[0], "before"), place(cluster[0], "after")] == [1, 2]
        with once("before"):
            assert orders(cluster[0]).add(5) == 1
        with once("after"), pytest.raises(Rejected, match="other arguments"):
            orders(cluster[0]).add(5)
        assert kept(cluster[0]) == 2


@pytest.mark.slow
def test_retry_that_spans_the_upgrade_counts_once(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "RING_BYTES", limits.MIB)
    with older_version(CONSISTENT_RESULTS):
        cluster = Cluster(2, Orders, replay=False)
    with cluster:
        cluster.stop(0)
        cluster.start(0)
        assert (place(cluster[0], "before"), kept(cluster[0])) == (1, 1)
        cluster.stop(1)
        cluster.start(1)
        eventually(lambda: CONSISTENT_RESULTS in enabled_features(cluster[0]))
        assert [place(cluster[0], "before"), place(cluster[0], "after"), kept(cluster[0])] == [1, 2, 2]


class Closed(TryAgain):
    code = "closed"


class Shop(Replicated, name="shop"):
    errors = (Closed,)
    counts = Table(int)

    @command
    def open(self) -> None:
        self.counts["sold"] = 0

    @command
    def sell(self) -> int:
        if "sold" not in self.counts:
            raise Closed("the shop is closed")
        self.counts["sold"] += 1
        return self.counts["sold"]


@pytest.mark.slow
@pytest.mark.parametrize("first", ["at a node", "at a worker", "after an unknown outcome"])
def test_retry_after_a_passing_state_is_applied_once(first: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "RING_BYTES", limits.MIB)
    request = os.urandom(16)
    with Cluster(2, Shop) as cluster:
        shop = Shop(cluster.worker(0) if first == "at a worker" else cluster[0], deadline=PATIENCE_SECONDS)
        if first == "after an unknown outcome":
            cluster[0]._runtime._record_unresolved([request], cluster[0]._runtime.applied_index())
        for _ in range(3):
            with once(request), pytest.raises(Closed):
                shop.sell()
        shop.open()
        for each in (shop, shop, Shop(cluster[1], deadline=PATIENCE_SECONDS)):
            with once(request):
                assert each.sell() == 1
        assert kept(cluster[0]) == 1
        assert cluster[0].verify().verdict == "sound"
        cluster.advance(DAY + 1)
        assert shop.sell() == 2
        assert (kept(cluster[0]), cluster[0]._runtime.replica.applier.chosen._total) == (0, 0)


@pytest.mark.slow
def test_command_is_not_applied_after_its_sender_was_told_to_try_again(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "RING_BYTES", limits.MIB)
    with Cluster(1, Shop, replay=False) as cluster:
        runtime = cluster[0]._runtime
        request_id = ChosenId(os.urandom(16))

        def is_applied(submit_index: int) -> bool:
            answers = SimpleQueue()
            operation = Operation("shop", request_id, submit_index, [["sell", {}]])
            runtime.call(lambda replica: replica.submit(operation, lambda results, _: answers.put(results)))
            return answers.get(timeout=PATIENCE_SECONDS)[0][0] == DONE

        first = runtime.applied_index()
        assert not is_applied(first)
        Shop(cluster[0], deadline=PATIENCE_SECONDS).open()
        second = runtime.applied_index()
        assert not is_applied(first), "a duplicate of the first attempt"
        assert not is_applied(second), "the retry, whose sender has taken the duplicate's answer for its own"
        assert is_applied(runtime.applied_index())


def test_marked_operation_unpacks_like_any_other() -> None:
    marked = encode_operation(Operation("orders", ChosenId(bytes(16)), 1, [None]))
    assert unpack(marked) == ["orders", bytes(16), 1, [None]]


@pytest.mark.parametrize("first_index", [None, 0, ord("c")])
def test_fingerprint_reaches_the_node(first_index) -> None:
    sent = protocol.extended_id(ChosenId(b"c" * 16, b"c" * 9), first_index, protocol.MINOR)
    request_id, index = protocol.split_id(sent)
    assert (request_id, index) == (b"c" * 16, first_index)
    assert request_id.fingerprint == b"c" * 9


@pytest.mark.parametrize("first_index", [None, 0, ord("c")])
@pytest.mark.parametrize("kind", [bytes, ChosenId])
def test_chosen_id_reaches_the_node_as_such(kind, first_index) -> None:
    request_id, index = protocol.split_id(protocol.extended_id(kind(b"c" * 16), first_index, protocol.MINOR))
    assert (request_id, index) == (b"c" * 16, first_index)
    assert type(request_id) is kind


@pytest.mark.parametrize(
    ("key", "row"),
    [(b"total", pack("x")), (b"stamp/1", b""), (b"result/" + bytes(16), pack(["a", "b", 1, pack([9])])), (b"z", b"\1")],
)
def test_malformed_row_is_refused(key: bytes, row: bytes) -> None:
    with pytest.raises(FrameError):
        inspect_row(Ring.TABLE, key, row)


@pytest.mark.parametrize("first_index", [None, 0, ord("c")])
@pytest.mark.parametrize("minor", [protocol.OLDEST_MINOR, protocol.MINOR])
def test_handled_errors_are_sent_only_to_a_node_that_knows_them(minor: int, first_index: int | None) -> None:
    sent = protocol.extended_id(ChosenId(b"a" * 16, b"b" * 9, b"c" * 32), first_index, minor)
    request_id, index = protocol.split_id(sent)
    assert (request_id, request_id.fingerprint, index) == (b"a" * 16, b"b" * 9, first_index)
    assert request_id.handled == (b"c" * 32 if minor == protocol.MINOR else b"")
