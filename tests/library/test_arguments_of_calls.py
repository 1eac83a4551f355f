"""Request ids, limits and large results in the calls of a real node and of its worker."""

import asyncio
import math
from collections.abc import Iterator
from operator import attrgetter
from queue import SimpleQueue
from typing import Any
from uuid import uuid4

import pytest

from raftcluster import Rejected, once
from raftcluster.objects import Counter, Dict, named
from raftcluster.testing import Cluster

pytestmark = pytest.mark.usefixtures("real_nodes")

SECONDS = 30.0
Visits = named(Counter, "visits")
Scans = named(Dict[str, bytes], "scans")


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with Cluster(1, Visits, Scans, replay=False) as made:
        yield made


@pytest.fixture(params=["node", "worker"])
def host(cluster: Cluster, request: pytest.FixtureRequest) -> Any:
    return cluster[0] if request.param == "node" else cluster.worker(0)


def test_uuid_request_id_is_equivalent_to_its_bytes(cluster: Cluster, host: Any) -> None:
    request_id = uuid4()
    add = ["add", {"key": request_id.hex}]
    outcomes: SimpleQueue[Any] = SimpleQueue()
    assert host.propose("visits", add, id=request_id.bytes, deadline=SECONDS) == 1
    assert host.propose("visits", add, id=request_id, deadline=SECONDS) == 1
    assert asyncio.run(host.apropose("visits", add, id=request_id, deadline=SECONDS)) == 1
    host.submit("visits", add, lambda *outcome: outcomes.put(outcome), id=request_id, deadline=SECONDS)
    assert outcomes.get(timeout=SECONDS) == (1, None)
    cluster[0].submit_many("visits", [add], lambda *outcome: outcomes.put(outcome), ids=[request_id], deadline=SECONDS)
    assert outcomes.get(timeout=SECONDS) == ([1], {})
    visits = Visits(host, deadline=SECONDS)
    for each in (request_id, request_id.bytes):
        with once(each):
            assert [visits.add(key=request_id.hex), visits.add(key=request_id.hex)] == [1, 2]
    assert visits.get(request_id.hex) == 2


def test_error_for_an_oversized_result_suggests_a_workaround(host: Any) -> None:
    scans = Scans(host, deadline=SECONDS)
    large = bytes(20_000)
    scans["a"] = large
    with pytest.raises(Rejected, match=r"scans\.pop was undone: it has an answer of 20000 bytes") as caught:
        scans.pop("a")
    assert "`get`" in caught.value.remedy
    with pytest.raises(Rejected, match=r"scans\.setdefault was undone"):
        asyncio.run(scans.setdefault.acall("b", large))
    errors: SimpleQueue[Any] = SimpleQueue()
    scans.pop.submit(lambda _, error: errors.put(error), "a")
    assert errors.get(timeout=SECONDS).subject == "scans.pop"
    assert list(scans) == ["a"]

    assert scans.compare_and_set("b", None, large)
    assert scans.get("b") == large
    assert scans.delete("b")


def test_error_message_for_an_oversized_result_is_stable(cluster: Cluster) -> None:
    with pytest.raises(Rejected) as caught:
        cluster[0].propose("scans", ["setdefault", {"key": "c", "value": bytes(20_000)}], deadline=SECONDS)
    assert caught.value.message == "an answer of 20000 bytes"


@pytest.mark.parametrize("method", ["greylist.lists.changes", "greylist.records._backend.acts", "notifications.list"])
def test_after_argument_must_be_a_number(cluster: Cluster, method: str) -> None:
    node = cluster[0]
    node.greylist.lists.add("allow", "sender-domain", "example.org", replace=True)
    node.greylist.records.forget(sender_domain="example.org")
    node.notifications.publish("info", "text")
    call = attrgetter(method)(node)
    assert call(after=-5)[0] == call()[0]
    assert call(after=2**64) == []
    for nonsense in ("1", None, math.nan):
        with pytest.raises(Rejected, match=r"after=\S+ is invalid"):
            call(after=nonsense)


@pytest.mark.parametrize(
    "method",
    [
        "audit",
        "config.log",
        "files.log",
        "members.log",
        "greylist.settings_history",
        "greylist.lists.changes",
        "greylist.records._backend.acts",
    ],
)
def test_non_numeric_limit_is_rejected(cluster: Cluster, method: str) -> None:
    call = attrgetter(method)(cluster[0])
    assert call(limit=-5) == []
    assert call(limit=2**64) == call()
    for nonsense in ("1", None, math.nan):
        with pytest.raises(Rejected, match=r"limit=\S+ is invalid"):
            call(limit=nonsense)
