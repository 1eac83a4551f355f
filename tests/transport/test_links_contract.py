"""The contract of `Links`, for the mesh and for the in-memory links."""

from collections.abc import Iterator

import pytest

from raftcluster.errors import AddressInUse, FrameError, Rejected
from raftcluster.internal import limits
from raftcluster.transport.ports import Down, Message, Up
from tests.transport.links import BACKENDS, HELLO, LinksCluster


@pytest.fixture(params=BACKENDS)
def cluster(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Iterator[LinksCluster]:
    monkeypatch.setattr(limits, "LINK_IDLE_SECONDS", 60.0)  # a test that is not run for some seconds loses no message
    monkeypatch.setattr(limits, "REVERSE_DIAL_SECONDS", 60.0)
    made = LinksCluster(BACKENDS[request.param]())
    yield made
    made.close()


def kinds(cluster: LinksCluster, node: str) -> list[type]:
    return [type(event) for event in cluster.seen[node]]


def test_each_pair_of_nodes_establishes_exactly_one_link(cluster: LinksCluster) -> None:
    for node in "abc":
        cluster.start(node)
    for node in "abc":
        cluster.nodes[node].configure(cluster.members("abc"))
    cluster.run_until(lambda: all(len(cluster.nodes[node].links()) == 2 for node in "abc"), "all linked")
    for node in "abc":
        assert sorted(cluster.seen[node]) == [Up(peer) for peer in "abc" if peer != node]
        for peer, info in cluster.nodes[node].links().items():
            assert info.dialled == (node > peer), "the greater id dials"
            assert (info.generation, info.own_generation) == (1, 1)
            assert info.hello["product"] == HELLO["product"]


def test_messages_arrive_exactly_once_and_in_order(cluster: LinksCluster) -> None:
    cluster.link("ab")
    sizes = [0, 1, 100, 70_000, 3, 500_000, 17, 1_000_000, 5]
    for number, size in enumerate(sizes * 3):
        assert cluster.nodes["a"].send("b", {"n": number, "body": b"x" * size})
        assert cluster.nodes["b"].send("a", {"n": number})
    cluster.run_until(
        lambda: len(cluster.messages("b")) == len(sizes) * 3 and len(cluster.messages("a")) == len(sizes) * 3, "all"
    )
    assert cluster.messages("b") == [{"n": n, "body": b"x" * size} for n, size in enumerate(sizes * 3)]
    assert cluster.messages("a") == [{"n": n} for n in range(len(sizes) * 3)]


def test_message_is_copied_when_it_is_sent(cluster: LinksCluster) -> None:
    cluster.link("ab")
    message = {"list": [1]}
    cluster.nodes["a"].send("b", message)
    message["list"].append(2)
    cluster.run_until(lambda: cluster.messages("b"), "arrival")
    assert cluster.messages("b") == [{"list": [1]}]


def test_dropped_link_closes_at_both_ends_and_reconnects(cluster: LinksCluster) -> None:
    cluster.link("ab")
    cluster.nodes["a"].drop("b", "it sends nonsense")
    cluster.nodes["a"].drop("c", "there is none")
    assert not cluster.nodes["a"].links()
    assert not cluster.nodes["a"].send("b", {"n": 1})
    cluster.run_until(lambda: cluster.nodes["a"].links() and cluster.nodes["b"].links(), "linked again")
    assert cluster.seen["a"] == [Down("b", "it sends nonsense"), Up("b")]
    assert kinds(cluster, "b") == [Down, Up]


def test_send_fails_without_a_link(cluster: LinksCluster) -> None:
    cluster.start("a")
    assert not cluster.nodes["a"].send("b", {"n": 1})
    assert not cluster.nodes["a"].send("nobody", {"n": 1})


def test_full_send_queue_refuses_messages_until_it_drains(cluster: LinksCluster) -> None:
    cluster.link("ab")
    message = {"body": b"x" * limits.MIB}
    accepted = 0
    while cluster.nodes["a"].send("b", message):
        accepted += 1
        assert accepted < 100
    assert (accepted + 1) * limits.MIB > limits.LINK_QUEUE_BYTES - limits.MIB
    assert cluster.nodes["a"].links()["b"].queued <= limits.LINK_QUEUE_BYTES
    cluster.run_until(lambda: len(cluster.messages("b")) == accepted, "what was accepted arrives")
    assert cluster.nodes["a"].links()["b"].queued == 0
    assert cluster.nodes["a"].send("b", message)


def test_sending_an_oversized_message_raises_without_closing_the_link(cluster: LinksCluster) -> None:
    cluster.link("ab")
    with pytest.raises(FrameError):
        cluster.nodes["a"].send("b", {"body": b"x" * limits.FRAME_BYTES})
    assert cluster.nodes["a"].send("b", {"n": 1}), "and the link is as good as before"
    cluster.run_until(lambda: cluster.messages("b") == [{"n": 1}], "arrival")


def test_removed_member_is_disconnected_and_cannot_reconnect(cluster: LinksCluster) -> None:
    cluster.link("abc")
    for node in "ab":
        cluster.nodes[node].configure(cluster.members("ab"))
    cluster.run_until(lambda: all("c" not in cluster.nodes[node].links() for node in "ab"), "links of c are down")
    cluster.run_until(lambda: not cluster.nodes["c"].links(), "c sees it, too")
    assert next(event for event in cluster.seen["a"] if not isinstance(event, Message)).peer == "c"
    cluster.run_until(lambda: cluster.nodes["c"].refusals, "c tries again and is refused")
    assert not cluster.nodes["c"].links()
    assert cluster.nodes["a"].send("b", {"n": 1}), "the others go on"
    assert not cluster.nodes["a"].send("c", {"n": 1})


def test_changing_the_pinned_key_closes_the_link(cluster: LinksCluster) -> None:
    cluster.link("ab")
    cluster.nodes["a"].configure(cluster.members("ab", generations=[2]))
    cluster.run_until(lambda: not cluster.nodes["a"].links() and not cluster.nodes["b"].links(), "down")
    cluster.nodes["a"].configure(cluster.members("ab"))
    cluster.run_until(lambda: cluster.nodes["a"].links() and cluster.nodes["b"].links(), "up again")


def test_both_peers_use_their_new_certificates_after_reconnecting(cluster: LinksCluster) -> None:
    cluster.link("ab")
    for node in "ab":
        cluster.nodes[node].configure(cluster.members("ab", generations=[1, 2]))
        cluster.nodes[node].use(cluster.backend.identity(node, 1), cluster.backend.roots([1, 2]))
    for node in "ab":
        cluster.nodes[node].use(cluster.backend.identity(node, 2), cluster.backend.roots([1, 2]))
    cluster.step()
    assert cluster.nodes["a"].links()["b"].own_generation == 1, "links stay until they are told"
    cluster.clear_events()
    cluster.nodes["a"].relink(["b"])

    def renewed() -> bool:
        infos = [cluster.nodes["a"].links().get("b"), cluster.nodes["b"].links().get("a")]
        return all(info is not None and (info.generation, info.own_generation) == (2, 2) for info in infos)

    cluster.run_until(renewed, "generation 2 on both ends")
    assert kinds(cluster, "a")[:2] == [Down, Up]
    assert kinds(cluster, "b")[:2] == [Down, Up]
    for node in "ab":
        cluster.nodes[node].use(cluster.backend.identity(node, 2), cluster.backend.roots([2]))
        cluster.nodes[node].configure(cluster.members("ab", generations=[2]))
    cluster.clear_events()
    assert cluster.nodes["a"].send("b", {"n": 1})
    cluster.run_until(lambda: cluster.messages("b") == [{"n": 1}], "it carries on after the old generation is gone")
    assert kinds(cluster, "b") == [Message]


def test_links_with_retired_certificates_are_closed(cluster: LinksCluster) -> None:
    cluster.link("ab")
    cluster.nodes["a"].configure(cluster.members("ab", generations=[1, 2]))
    cluster.nodes["a"].use(cluster.backend.identity("a", 2), cluster.backend.roots([2]))
    cluster.run_until(
        lambda: not cluster.nodes["a"].links() and not cluster.nodes["b"].links(), "b still shows generation 1"
    )
    assert Down in kinds(cluster, "a")


def test_restarted_node_reconnects_and_receives_no_stale_messages(cluster: LinksCluster) -> None:
    cluster.link("ab")
    for _ in range(10):
        cluster.nodes["b"].send("a", {"before": True})
    cluster.nodes["a"].close()
    cluster.start("a").configure(cluster.members("ab"))
    cluster.nodes["b"].configure(cluster.members("ab"))
    cluster.run_until(lambda: cluster.nodes["a"].links() and cluster.nodes["b"].links(), "linked")
    assert cluster.nodes["b"].send("a", {"after": True})
    cluster.run_until(lambda: cluster.messages("a"), "arrival")
    assert cluster.messages("a") == [{"after": True}]
    assert [type(event) for event in cluster.seen["b"]][-2:] == [Down, Up]


@pytest.mark.parametrize(
    ("hello", "reason"),
    [
        ({**HELLO, "product": "other/1"}, "product"),
        ({**HELLO, "schema": {"counter": 2}}, "schema"),
        ({**HELLO, "schema": {}}, "schema"),
    ],
)
def test_incompatible_peer_is_refused(cluster: LinksCluster, hello: dict[str, object], reason: str) -> None:
    cluster.start("a")
    cluster.start("b", hello=hello)
    for node in "ab":
        cluster.nodes[node].configure(cluster.members("ab"))
    cluster.run_until(lambda: cluster.nodes["b"].refusals.get(reason), "the refusal")
    assert not cluster.nodes["a"].links()
    assert not cluster.nodes["b"].links()


def test_peer_with_a_different_product_version_is_accepted(cluster: LinksCluster) -> None:
    cluster.start("a")
    cluster.start("b", hello={**HELLO, "product": "test/2"})
    for node in "ab":
        cluster.nodes[node].configure(cluster.members("ab"))
    cluster.run_until(lambda: cluster.nodes["a"].links() and cluster.nodes["b"].links(), "linked")
    assert cluster.nodes["a"].links()["b"].hello["product"] == "test/2"


def test_address_in_use_error_names_the_port(cluster: LinksCluster) -> None:
    first = cluster.start("a")
    taken = cluster.backend.make("b", 1, HELLO, first.address)
    try:
        with pytest.raises(AddressInUse, match=str(first.address[1])):
            taken.start()
    finally:
        taken.close()


def test_link_stays_up_after_an_invalid_credential_update(cluster: LinksCluster) -> None:
    cluster.link("ab")
    with pytest.raises(Rejected):
        cluster.nodes["a"].use(cluster.backend.identity("a", 2), cluster.backend.roots([1]))
    with pytest.raises(Rejected):
        cluster.nodes["a"].use(cluster.backend.identity("b", 1), cluster.backend.roots([1]))
    assert cluster.nodes["a"].send("b", {"n": 1})
    cluster.run_until(lambda: cluster.messages("b") == [{"n": 1}], "arrival")


def test_close_is_idempotent(cluster: LinksCluster) -> None:
    cluster.link("ab")
    cluster.nodes["a"].close()
    cluster.nodes.pop("a").close()
    cluster.run_until(lambda: not cluster.nodes["b"].links(), "b sees it")
