"""The quarantine on three real nodes with a real SMTP server."""

import hashlib
import threading
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from raftcluster import Envelope, Node, SmtpDelivery, read_events
from raftcluster.errors import OutcomeUnknown, RaftclusterError, Refusal, Rejected, Unavailable
from raftcluster.mail.quarantine.rules import AlreadyDelivered, Claimed, UnknownMessage
from raftcluster.types import RecipientState
from tests.support.clusters import SECONDS, Cluster
from tests.support.gateways import Gateway
from tests.support.helpers import eventually
from tests.support.served import Served, ServedCluster, retried
from tests.support.smtp_server import SmtpServer

pytestmark = [pytest.mark.usefixtures("real_nodes"), pytest.mark.slow]

KEY = b"the product's own key, 32 bytes."
MESSAGE = b"To: spoofed@example.com\r\nCc: c@example.com\r\nBcc: d@example.com\r\nResent-To: e@example.com\r\n\r\n.\r\n"
CLAIM_SECONDS = 4.0
ABOUT = {"digest": hashlib.sha256(MESSAGE).digest(), "size": len(MESSAGE), "reason": "macro virus"}


@pytest.fixture
def server() -> Iterator[SmtpServer]:
    with SmtpServer() as server:
        yield server


@pytest.fixture
def cluster(server: SmtpServer, tmp_path: Path) -> Iterator[Cluster]:
    """Three nodes of a product with a shared folder of messages."""
    (tmp_path / "1.eml").write_bytes(MESSAGE)
    with Cluster(tmp_path, 3) as cluster:
        for node in cluster.nodes.values():
            attach(node, tmp_path, server)
        yield cluster


def attach(node: Node, folder: Path, server: SmtpServer) -> None:
    node.quarantine.attach(KEY, lambda reference: (folder / reference).open("rb"), SmtpDelivery(server.connect))


def events(path: Path, name: str) -> list[dict[str, Any]]:
    """The fields of a node's events of this name."""
    return [each["fields"] for each in read_events(path) if each["event"] == name]


def captured(node: Node) -> str:
    envelope = Envelope("a@example.net", ret="HDRS")
    envelope.rcpt("box@example.test", orcpt="rfc822;alias@example.test")
    envelope.rcpt("other@example.test")
    return node.quarantine.capture(envelope, **ABOUT, reference="1.eml")  # type: ignore[arg-type]


def test_message_released_concurrently_is_delivered_only_once(
    cluster: Cluster, server: SmtpServer, tmp_path: Path
) -> None:
    message_id = captured(cluster.nodes[0])
    started, resume = threading.Event(), threading.Event()

    def hold() -> None:
        started.set()
        resume.wait(SECONDS)

    server.before["."] = hold
    outcomes: list[object] = []

    def release(node: Node) -> None:
        try:
            outcomes.append(node.quarantine.release(message_id, 1, author=node.name))
        except RaftclusterError as error:
            outcomes.append(error)

    threads = [threading.Thread(target=release, args=(node,)) for node in cluster.nodes.values()]
    for thread in threads:
        thread.start()
    assert started.wait(SECONDS)
    eventually(lambda: len(outcomes) == 2, SECONDS, "the others are told")
    assert all(type(each) is Claimed for each in outcomes), outcomes
    claimed = cluster.nodes[0].quarantine.show(message_id, consistency="linearizable").recipients[0].node
    leader = cluster.leader()
    if cluster.nodes[leader].name != claimed:  # the claim outlives its leader
        cluster.stop(leader)
    resume.set()
    for thread in threads:
        thread.join(SECONDS)
    (session,) = server.taken
    assert session.commands[1:3] == [
        b"MAIL FROM:<a@example.net> SIZE=%d RET=HDRS" % len(MESSAGE),
        b"RCPT TO:<box@example.test> ORCPT=rfc822;alias@example.test",
    ]
    assert session.data == MESSAGE[:-3] + b"..\r\n.\r\n"
    for number in sorted({0, 1, 2} - set(cluster.nodes)):
        attach(cluster.start(number), tmp_path, server)
    for node in cluster.nodes.values():
        with pytest.raises(AlreadyDelivered):
            node.quarantine.release(message_id, 1)
        assert [each.deliveries for each in node.quarantine.show(message_id).recipients] == [1, 0], (
            "it has read linearizably"
        )
    for number, node in cluster.nodes.items():
        path = cluster.path(number)
        (event,) = eventually(partial(events, path, "quarantine-delivered"), SECONDS, f"{node.name} tells it")
        assert (event["author"], event["origin"], event["message_id"]) == (claimed, claimed, message_id)
        assert (event["number"], event["recipient"], event["deliveries"]) == (1, "box@example.test", 1)
        (begun,) = events(path, "quarantine-claimed")
        assert (begun["author"], begun["recipient"]) == (claimed, "box@example.test")
    report = cluster.nodes[0].verify()
    assert report.verdict == "sound", report


def test_captured_messages_survive_quorum_loss(cluster: Cluster, server: SmtpServer) -> None:
    message_id = captured(cluster.nodes[2])
    cluster.stop(0)
    cluster.stop(1)
    with pytest.raises(Unavailable):
        cluster.nodes[2].quarantine.release(message_id, 1, deadline=2.0)
    assert server.sessions == []
    assert cluster.nodes[2].quarantine.show(message_id).recipients[0].state == "held", "local reads go on"
    cluster.start(0)
    assert eventually(lambda: released(cluster.nodes[2], message_id), SECONDS, "it is released") == "delivered"
    assert len(server.taken) == 1
    assert cluster.nodes[2].quarantine.discard(message_id)
    with pytest.raises(UnknownMessage):
        cluster.nodes[0].quarantine.show(message_id, consistency="linearizable")
    with pytest.raises(Refusal, match="no functions for reading"):
        cluster.nodes[0].quarantine.release(message_id, 1)


def released(node: Node, message_id: str) -> str:
    try:
        return node.quarantine.release(message_id, 1).state
    except Unavailable:
        return ""


# ---- processes that are killed


@pytest.fixture
def gateways(server: SmtpServer, tmp_path: Path) -> Iterator[ServedCluster]:
    """Three processes of tests/support/mail_gateway.py that share a folder of messages."""

    class LocalGateway(Gateway):
        smtp = f"127.0.0.1:{server.port}"

    with ServedCluster(tmp_path, 3, LocalGateway) as cluster:
        for _ in range(2):
            cluster.grow()
        eventually(cluster.settled, SECONDS, "they agree")
        (tmp_path / "messages" / "1.eml").write_bytes(MESSAGE)
        yield cluster


def release_and_kill(gateways: ServedCluster, server: SmtpServer, moment: str) -> tuple[str, Served, int]:
    """Release a message at a node that is killed when the SMTP server has read `moment`.

    Return the message's id, another node, and the cluster time at which the claim ends.
    """
    holder, other = gateways.nodes[1:]
    assert isinstance(holder, Gateway)
    with holder.worker() as worker:
        envelope = Envelope("a@example.net")
        envelope.rcpt("box@example.test")
        message_id = worker.quarantine.capture(envelope, **ABOUT, reference="1.eml")  # type: ignore[arg-type]
    server.before[moment] = holder.kill
    with pytest.raises(OutcomeUnknown, match="disconnected"):
        holder.client.quarantine.release(message_id, 1, claim=CLAIM_SECONDS)
    server.before.clear()
    row = eventually(lambda: claimed(other, message_id), SECONDS, "the other node has the claim")
    return message_id, other, row.until


def claimed(node: Served, message_id: str) -> RecipientState | None:
    row = retried(lambda: node.client.quarantine.show(message_id), "it has the message").recipients[0]
    return row if row.state == "claimed" else None


def release_when_the_claim_has_ended(node: Served, message_id: str, until: int) -> RecipientState:
    """Release it once the claim has ended; fail when that is possible earlier."""

    def attempt() -> RecipientState | None:
        try:
            return node.client.quarantine.release(message_id, 1)
        except Unavailable:
            return None
        except Rejected as error:
            if error.code != Claimed.code:
                raise
            return None

    done = eventually(attempt, SECONDS, "it is released")
    assert done.since >= until, "not before the dead node's claim had ended"
    return done


@pytest.mark.nightly
def test_release_interrupted_by_a_crash_can_be_retried_on_another_node(
    gateways: ServedCluster, server: SmtpServer
) -> None:
    message_id, other, until = release_and_kill(gateways, server, "DATA")
    done = release_when_the_claim_has_ended(other, message_id, until)
    assert (done.claims, done.deliveries) == (2, 1)
    assert len(server.taken) == 1, "nobody had taken it from the dead one"
    assert len(server.sessions) == 2, "nobody had taken it from the dead one"
    gateways.nodes[1].start()
    with pytest.raises(Rejected) as caught:
        gateways.nodes[1].client.quarantine.release(message_id, 1)
    assert caught.value.code == "quarantine-delivered"


def test_crash_between_delivery_and_commit_causes_at_most_one_duplicate(
    gateways: ServedCluster, server: SmtpServer
) -> None:
    """The only way to a second delivery: see the quarantine's DESIGN.md."""
    message_id, other, until = release_and_kill(gateways, server, ".")
    done = release_when_the_claim_has_ended(other, message_id, until)
    assert (done.claims, done.deliveries) == (2, 1), "what the dead one did nobody can know"
    assert len(server.taken) == 2
    for node in (gateways.nodes[0], other):
        with pytest.raises(Rejected) as caught:
            node.client.quarantine.release(message_id, 1)
        assert caught.value.code == "quarantine-delivered"
    assert len(server.taken) == 2
