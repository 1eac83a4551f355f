"""Joining over real TLS on loopback: which requests are admitted, and which are refused."""

import re
import secrets
import threading
import time
from collections.abc import Iterator
from functools import partial
from itertools import combinations
from pathlib import Path
from typing import Any

import pytest

from raftcluster.codec import pack
from raftcluster.errors import (
    LinkRefused,
    RaftclusterError,
    Rejected,
    StorageFull,
    StorageRefusal,
    TryAgain,
    Unavailable,
)
from raftcluster.membership.joining.join import Joined, Offer, join
from raftcluster.membership.joining.join_protocol import JOIN, JOIN_CONTEXT, proof_message
from raftcluster.membership.reconciliation.decisions import GATHER_TIMEOUT_MS, RENEWAL_PAUSE_MS
from raftcluster.membership.state.audit_trail import ITSELF
from raftcluster.membership.state.records import SCHEMA as RECORDS
from raftcluster.membership.trust.generations import COLLECT_TIMEOUT_MS
from raftcluster.membership.trust.keystore import UNNUMBERED, Keystore
from raftcluster.storage.directory import DataDirectory
from raftcluster.transport.acceptor import RateLimiter
from raftcluster.transport.certificates import Token
from raftcluster.transport.connect import dial_rooted
from tests.support.cluster_nodes import PRODUCT, SCHEMA, MembershipCluster, MembershipNode, port
from tests.support.helpers import eventually

pytestmark = pytest.mark.usefixtures("real_nodes")


def command_count(cluster: MembershipCluster) -> int:
    """Count the proposed commands, except the members' version reports, which may come at any time."""
    said = cluster.engine.commands
    return sum(not (each[0] == "attributed" and each[2][0] == "report") for each in said)


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[MembershipCluster]:
    made = MembershipCluster(tmp_path)
    yield made
    made.close()


def join_host(cluster: MembershipCluster, token: Token, number: int = 2, **other: Any) -> Joined:
    where = ("127.0.0.1", port())
    schema = other.pop("schema", SCHEMA)
    options: dict[str, Any] = {
        "name": f"mx{number}.example.org",
        "listen": where,
        "advertise": where,
        "product": PRODUCT,
        "offer": lambda *_: Offer(schema, (), lambda directory: None),
    }
    return join(cluster.folder / f"mx{number}", cluster.address, token, **(options | other))


def join_refusal(cluster: MembershipCluster, token: Token, kind: type = Rejected, **other: Any) -> RaftclusterError:
    with pytest.raises(kind) as caught:
        join_host(cluster, token, **other)
    view = cluster.view()
    assert len(view.members) == 1, "nothing has changed"
    assert view.pending is None, "nothing has changed"
    assert not (cluster.folder / "mx2" / "node.json").exists()
    return caught.value


def only_replaced(one: MembershipNode, other: MembershipNode) -> bool:
    """True if links between these nodes have ended, each because one of its ends had the next one already."""
    here = [each.reason for each in one.downs if each.peer == other.id]
    there = [each.reason for each in other.downs if each.peer == one.id]
    return 0 < max(len(here), len(there)) <= (here + there).count("replaced by a newer link")


@pytest.mark.slow
def test_cluster_grows_to_three_and_rotates_certificates_without_disconnecting(cluster: MembershipCluster) -> None:
    for number in (2, 3):
        said: list[str] = []
        token = cluster.members.invite(f"mx{number}.example.org")
        joined = join_host(cluster, token, number, progress=said.append)
        assert joined.generation == number
        assert joined.cluster == "mail"
        assert len(joined.members) == number
        assert said[0] == "the root matches the token"
        cluster.add(cluster.folder / f"mx{number}").start()
        eventually(partial(cluster.settled, number), what=f"generation {number}")
        name = f"mx{number}.example.org"
        eventually(lambda name=name: cluster.members.get(name).role == "voter", what="it votes")  # type: ignore[misc]
    assert len(cluster.engine.seats) == 3
    for node in cluster.nodes:
        node.downs.clear()
    assert cluster.certs.rotate() == 4
    eventually(lambda: cluster.settled(4), what="generation 4")
    for pair in combinations(cluster.nodes, 2):
        eventually(partial(only_replaced, *pair), what="links are replaced, never missed")
    assert all(node.reconciler.alarms() == {} for node in cluster.nodes)
    shown = cluster.certs.show()
    assert shown.generation == 4
    assert len(shown.certificates) == 3
    assert shown.pending is None
    for node in cluster.nodes:
        assert node.keystore.root_keys() == [], "no file matches a root"


@pytest.mark.slow
def test_join_leaks_no_secret_to_replicated_state_logs_or_files(
    cluster: MembershipCluster, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level("DEBUG")
    token = cluster.members.invite("mx2.example.org")
    join_host(cluster, token)
    cluster.add(cluster.folder / "mx2").start()
    eventually(lambda: cluster.settled(2), what="generation 2")
    for node in cluster.nodes:
        node.reconciler.close()  # Its temporary files would vanish during the search.
    replicated = pack(cluster.engine.commands) + cluster.engine.tables["cluster"].image()
    everything = replicated + caplog.text.encode()
    assert token.id.encode() in replicated, "the search finds what is there"
    for encoded in (token.secret, token.secret.hex().encode(), str(token).split(".")[2].encode()):
        assert encoded not in everything
        for file in cluster.folder.rglob("*"):
            assert not file.is_file() or encoded not in file.read_bytes(), file
    assert b"PRIVATE KEY" not in everything
    keys = list(cluster.folder.rglob("node.key"))
    assert len(keys) == 2
    assert all(oct(key.stat().st_mode)[-3:] == "600" for key in keys)


def test_token_with_a_wrong_root_fingerprint_is_rejected(cluster: MembershipCluster) -> None:
    token = cluster.members.invite("mx2.example.org")
    other = Token(token.id, token.secret, secrets.token_bytes(32))
    error = join_refusal(cluster, other)
    assert error.code == "fingerprint"
    assert other.root_hash.hex() in str(error), "both are shown"
    assert token.root_hash.hex() in str(error), "both are shown"


def test_token_with_an_unknown_root_is_rejected_after_two_connections(
    cluster: MembershipCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The greeting and the request for the chain suffice, so the rate limit for a third cannot hide the reason."""
    token = cluster.members.invite("mx2.example.org")
    allowed = iter([True, True])
    monkeypatch.setattr(RateLimiter, "take", lambda self, key: next(allowed, False))
    assert join_refusal(cluster, Token(token.id, token.secret, secrets.token_bytes(32))).code == "fingerprint"


def test_long_or_invalid_reason_does_not_fail_a_join(cluster: MembershipCluster) -> None:
    join_host(cluster, cluster.members.invite("mx2.example.org"), reason="\udcff" + "ä" * 500)
    (entry,) = [each for each in cluster.members.log() if each.action == "join"]
    assert entry.reason == "\\udcff" + "ä" * 123


def test_token_from_another_cluster_is_rejected_and_stays_unused(cluster: MembershipCluster) -> None:
    cluster.members.invite("mx2.example.org")
    other = MembershipCluster(cluster.folder / "other")
    try:
        token = other.members.invite("mx2.example.org")
        before = [command_count(each) for each in (cluster, other)]
        error = join_refusal(cluster, token)
        assert error.code == "fingerprint"
        assert token.root_hash.hex() in str(error)
        assert [command_count(each) for each in (cluster, other)] == before
        assert [each.used_by for each in (*cluster.tokens.list(), *other.tokens.list())] == [None, None]
    finally:
        other.close()


class RawJoiner:
    """A joiner's messages, built by hand so that an attacker can change or repeat them."""

    def __init__(self, cluster: MembershipCluster, token: Token) -> None:
        self.cluster, self.token = cluster, token
        with DataDirectory.create(cluster.folder / "asker") as directory:
            self.request = Keystore(directory, "", "asker").request(UNNUMBERED)

    def send_request(self, said: dict[str, Any] | None = None, **other: Any) -> tuple[dict[str, Any], dict[str, Any]]:
        """Send a request to join, and return the request and the answer.

        Without `said` the request is an honest one that is signed for this connection, with the changes in `other`.
        """
        active = self.cluster.view().active
        assert active is not None
        stream = dial_rooted(self.cluster.address, active.root, {"product": PRODUCT, "schema": SCHEMA})
        try:
            challenge = stream.receive()["nonce"]
            if said is None:
                info = self.cluster.members.facts()
                about = [info.cluster_id, self.token.id, "mx2.example.org"]
                nonce = secrets.token_bytes(16)
                assert stream.peer_certificate is not None
                message = proof_message(JOIN_CONTEXT, about, (challenge, nonce), stream.peer_certificate, self.request)
                where = ("127.0.0.1", port())
                now = int(time.time() * 1000)
                who = [self.token.id, "mx2.example.org", "0" * 36, *where, PRODUCT, RECORDS, "standalone"]
                said = dict(zip(JOIN, [*who, nonce, now, self.request, self.token.sign(message)], strict=True)) | other
            stream.send(said)
            answer = stream.receive()
            while "progress" in answer:
                answer = stream.receive()
            return said, answer
        finally:
            stream.close()


@pytest.mark.slow
def test_replayed_or_modified_join_request_is_rejected(cluster: MembershipCluster, tmp_path: Path) -> None:
    joiner = RawJoiner(cluster, cluster.members.invite("mx2.example.org"))
    founder = cluster.nodes[0]
    said, answer = joiner.send_request(product="gateway/1")
    assert answer["refused"] == "incompatible", "the proof is good, and nothing was consumed"
    assert joiner.send_request(said | {"product": PRODUCT})[1]["refused"] == "token-proof", (
        "it was signed for another challenge"
    )
    with DataDirectory.create(tmp_path / "thief") as directory:
        own = Keystore(directory, "", "thief").request(UNNUMBERED)
    changes: list[dict[str, Any]] = [
        {"request": own},
        {"name": "mx3.example.org"},
        {"nonce": b"n" * 16},
        {"proof": b""},
    ]
    for change in changes:
        assert joiner.send_request(**change)[1]["refused"] == "token-proof", change
    assert joiner.send_request(node=founder.id)[1]["refused"] == "node-known"
    assert joiner.send_request(host=cluster.address[0], port=cluster.address[1])[1]["refused"] == "address-taken"
    assert joiner.send_request(time=0)[1]["refused"] == "clock"
    assert joiner.send_request(extra=1)[1]["refused"] == "malformed"
    assert joiner.send_request(reason="")[1]["refused"] == "malformed"
    assert len(cluster.view().members) == 1
    assert cluster.tokens.list()[0].used_by is None
    said, answer = joiner.send_request(reason="a new host")
    assert answer["bundle"]["generation"] == 2, "the honest one is let in"
    newest = cluster.members.log(1)[0]
    assert (newest.action, newest.author, newest.origin) == ("join", "mx2.example.org", "127.0.0.1")
    assert newest.reason == "a new host"
    eventually(lambda: cluster.view().pending is None, what="generation 2")
    assert joiner.send_request(said)[1]["refused"] == "token-proof", (
        "also what was let in cannot be repeated by who has heard it"
    )


def test_joiner_that_dies_after_getting_its_certificate_can_be_removed(cluster: MembershipCluster) -> None:
    cluster.nodes[0].host.lagging = True
    joiner = RawJoiner(cluster, cluster.members.invite("mx2.example.org"))
    _, answer = joiner.send_request()
    assert answer["bundle"]["certificate"], "it is minted; nobody ever hears of this host again"
    eventually(lambda: cluster.view().pending is None, what="generation 2 is in force")
    number = cluster.certs.rotate()
    eventually(lambda: len(cluster.view().pending.requests) == 1, what="it is waited for")  # type: ignore[union-attr]
    cluster.engine.now += COLLECT_TIMEOUT_MS
    with pytest.raises(TryAgain, match=r"mx2\.example\.org did not answer"):
        cluster.certs.wait(number, seconds=60.0)
    (given_up,) = [each for each in cluster.members.log() if each.action == "abort"]
    assert given_up.author == ITSELF
    assert "mx2.example.org did not answer" in given_up.subject
    cluster.members.remove("mx2.example.org")
    cluster.engine.now += RENEWAL_PAUSE_MS
    eventually(lambda: cluster.certs.show().generation == number + 1, what="a generation without it")
    (renewed,) = [each for each in cluster.members.log() if each.author == ITSELF and each.action == "rotate"]
    assert renewed.reason == "mx2.example.org removed: a generation without it"


def test_unknown_token_or_wrong_secret_is_rejected(cluster: MembershipCluster) -> None:
    token = cluster.members.invite("mx2.example.org")
    assert join_refusal(cluster, Token("0" * 16, token.secret, token.root_hash)).code == "token-unknown"
    assert join_refusal(cluster, Token(token.id, secrets.token_bytes(16), token.root_hash)).code == "token-proof"


def test_expired_revoked_or_mismatched_join_token_is_rejected(cluster: MembershipCluster) -> None:
    token = cluster.members.invite("mx2.example.org", ttl_s=60)
    assert join_refusal(cluster, token, name="mx3.example.org").code == "token-name"
    cluster.engine.now += 60_000
    assert join_refusal(cluster, token).code == "token-expired"
    token = cluster.members.invite("mx2.example.org", ttl_s=60)
    cluster.tokens.revoke(token.id)
    assert join_refusal(cluster, token).code == "token-revoked"
    assert {each.token_id: each.revoked for each in cluster.tokens.list()}[token.id]


@pytest.mark.slow
def test_used_token_is_rejected_for_a_second_host(cluster: MembershipCluster) -> None:
    token = cluster.members.invite("mx2.example.org")
    first = join_host(cluster, token)
    node = cluster.folder / "mx2"
    with pytest.raises(StorageRefusal):
        join_host(cluster, token)
    cluster.add(node).start()
    eventually(lambda: cluster.view().pending is None, what="generation 2")
    with pytest.raises(Rejected) as caught:
        join_host(cluster, token, 4, name="mx2.example.org")
    assert caught.value.code == "token-replayed", "the root that it names is gone, the chain leads to its successor"
    assert first.node_id in cluster.view().live()
    assert len(cluster.view().live()) == 2


@pytest.mark.slow
def test_interrupted_join_can_be_retried(cluster: MembershipCluster) -> None:
    token = cluster.members.invite("mx2.example.org")
    (founder,) = cluster.nodes
    founder.reconciler.close()

    def interrupt(text: str) -> None:
        if text.startswith("generation 2"):
            raise InterruptedError(text)

    with pytest.raises(InterruptedError, match="requests 1/2"):
        join_host(cluster, token, progress=interrupt)
    founder.reconcile_again()
    assert join_host(cluster, token).generation == 2, "the same key and node id as before"
    assert len(cluster.view().members) == 2
    cluster.add(cluster.folder / "mx2").start()
    eventually(lambda: cluster.settled(2), what="generation 2")


def test_join_succeeds_if_certificates_rotate_midway(
    cluster: MembershipCluster,
) -> None:
    def rotate(text: str) -> None:
        if text == "the root matches the token":
            number = cluster.certs.rotate()
            cluster.engine.now += GATHER_TIMEOUT_MS
            eventually(partial(cluster.settled, number), what="the member presents another root")

    assert join_host(cluster, cluster.members.invite("mx2.example.org"), progress=rotate).generation == 3


@pytest.mark.slow
def test_join_succeeds_if_the_root_in_the_greeting_is_two_generations_old(cluster: MembershipCluster) -> None:
    def rotate_twice(*_: object) -> Offer:
        for _ in range(2):
            rotate()
        return Offer(SCHEMA, (), lambda directory: None)

    def rotate() -> None:
        number = cluster.certs.rotate()
        cluster.engine.now += GATHER_TIMEOUT_MS
        eventually(partial(cluster.settled, number), what="the member presents another root")

    token = cluster.members.invite("mx2.example.org")
    rotate()  # The token's own root would be accepted without the chain.
    # The joiner asks for the offer after the greeting, and before it fetches the chain.
    assert join_host(cluster, token, offer=rotate_twice).generation == 5


@pytest.mark.slow
def test_join_can_be_retried_after_a_full_disk(cluster: MembershipCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    token = cluster.members.invite("mx2.example.org")

    def full(*_: Any) -> None:
        raise StorageFull("node.json: No space left on device")

    with monkeypatch.context() as patched:
        patched.setattr("raftcluster.storage.directory.DataDirectory.write_node", full)
        with pytest.raises(StorageFull):
            join_host(cluster, token)
    eventually(lambda: cluster.view().pending is None, what="the cluster goes on without the joiner")
    assert join_host(cluster, token).generation == 2, "the token outlives the root that it names"
    cluster.add(cluster.folder / "mx2").start()
    eventually(lambda: cluster.settled(2), what="generation 2")


@pytest.mark.parametrize(
    ("other", "reason", "texts"),
    [
        ({"product": "gateway/4.2"}, "product", ("gateway/4.2", "mta/1.0")),
        ({"schema": {"cluster": 1, "counter": 3}}, "schema", ("counter",)),
    ],
)
def test_node_with_a_different_product_or_schema_cannot_join(
    cluster: MembershipCluster, other: dict[str, Any], reason: str, texts: tuple[str, ...]
) -> None:
    token = cluster.members.invite("mx2.example.org")
    error = join_refusal(cluster, token, LinkRefused, **other)
    assert error.exit_code == 11, reason
    assert all(text in str(error) for text in texts)


def test_joiner_from_another_trust_realm_is_refused(cluster: MembershipCluster) -> None:
    error = join_refusal(cluster, cluster.members.invite("mx2.example.org"), realm="dns:example.org")
    assert error.code == "incompatible"
    assert "dns:example.org" in str(error)
    assert "standalone" in str(error)


def test_joiner_with_large_clock_skew_is_refused(cluster: MembershipCluster) -> None:
    token = cluster.members.invite("mx2.example.org")
    for skew_s in (-6.0, 6.0):
        error = join_refusal(cluster, token, clock=lambda skew_s=skew_s: time.time() + skew_s)
        said = re.search(r"([+-][0-9.]+) s off", str(error))
        assert error.code == "clock"
        assert said is not None
        assert float(said[1]) * skew_s > 0
    assert join_host(cluster, token, clock=lambda: time.time() + 3.0).generation == 2


def test_malformed_join_message_is_refused_with_an_explanation(cluster: MembershipCluster) -> None:
    active = cluster.view().active
    assert active is not None
    rubbish: list[Any] = [
        None,
        7,
        [],
        {},
        {"token": "x", "name": "mx2"},
        "join me",
        b"\0" * 1000,
        {"token": 1, "proof": b"", "name": []},
    ]
    for garbage in rubbish:
        stream = dial_rooted(cluster.address, active.root, {"product": PRODUCT, "schema": SCHEMA})
        assert set(stream.receive()) == {"nonce", "trial", "compares"}
        stream.send(garbage)
        answer = stream.receive()
        stream.close()
        assert answer["refused"] == "malformed", garbage
        assert answer["text"], garbage
    assert len(cluster.view().members) == 1


def test_malformed_certificate_request_never_reaches_the_log(
    cluster: MembershipCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    token = cluster.members.invite("mx2.example.org")
    monkeypatch.setattr("raftcluster.membership.joining.join.Keystore.request", lambda *_: b"-----BEGIN nonsense")
    monkeypatch.setattr("raftcluster.membership.joining.join_protocol.request_hash", lambda request: b"h" * 32)
    before = command_count(cluster)
    error = join_refusal(cluster, token)
    assert "request" in str(error)
    assert command_count(cluster) == before


@pytest.mark.slow
def test_concurrent_joins_share_one_certificate_rotation(cluster: MembershipCluster) -> None:
    first, second = (cluster.members.invite(f"mx{number}.example.org") for number in (2, 3))
    cluster.engine.failure = Unavailable("no quorum")
    outcome: dict[int, Any] = {}
    threads = [
        threading.Thread(
            target=lambda number=number, token=token: outcome.update({number: join_host(cluster, token, number)})
        )
        for number, token in ((2, first), (3, second))
    ]
    for thread in threads:
        thread.start()
    eventually(lambda: cluster.engine.proposals >= 2 + 2, what="both wait for a quorum")
    cluster.engine.failure = None
    eventually(lambda: len(outcome) == 2, what="both have their bundles")
    for thread in threads:
        thread.join()
    for number in (2, 3):
        cluster.add(cluster.folder / f"mx{number}").start()
    eventually(lambda: cluster.settled(2), what="generation 2")
    assert {joined.generation for joined in outcome.values()} == {2}, "one generation for both"


@pytest.mark.slow
def test_removal_disconnects_the_member_and_rotates_certificates(cluster: MembershipCluster) -> None:
    join_host(cluster, cluster.members.invite("mx2.example.org"))
    cluster.add(cluster.folder / "mx2").start()
    eventually(lambda: cluster.settled(2), what="generation 2")
    founder, second = cluster.nodes
    cluster.members.remove("mx2.example.org")
    eventually(lambda: not founder.mesh.links(), what="its link is closed")
    eventually(lambda: cluster.certs.show().generation == 3, what="generation 3")
    assert list(cluster.view().live()) == [founder.id]
    assert cluster.engine.seats == {founder.id}
    assert second.removed.wait(60), "it knows"


@pytest.mark.slow
def test_member_resumes_a_rotation_after_a_restart_in_any_phase(cluster: MembershipCluster) -> None:
    """Covers every phase with real files. The stopped node is reopened from its directory."""
    join_host(cluster, cluster.members.invite("mx2.example.org"))
    cluster.add(cluster.folder / "mx2").start()
    eventually(partial(cluster.settled, 2), what="generation 2")
    for number, phase in ((3, "collect"), (4, "trust"), (5, "switch")):
        second = cluster.nodes.pop()
        second.stop()
        cluster.certs.rotate()
        if phase != "collect":
            # The rotation needs the stopped node's certificate request, so start that node and stop it again.
            again = cluster.add(second.path)
            again.start()
            eventually(partial(reached_phase, cluster, number, phase), what=f"generation {number}, {phase}")
            cluster.nodes.pop().stop()
        assert len(cluster.view().live()) == 2
        cluster.add(second.path).start()
        eventually(partial(cluster.settled, number), what=f"generation {number} after {phase}")


def test_closing_the_reconciler_does_not_wait_for_a_pending_commit(
    cluster: MembershipCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    asked: list[Any] = []
    (founder,) = cluster.nodes
    monkeypatch.setattr(founder.host, "submit", lambda *call, **options: asked.append(call))
    cluster.certs.rotate()
    eventually(lambda: asked, what="it proposes what the generation needs of it")
    founder.reconciler.close()
    assert len(asked) == 1, "and nothing behind it"


def reached_phase(cluster: MembershipCluster, number: int, phase: str) -> bool:
    """Whether the generation is in that phase, or past it."""
    pending, order = cluster.view().pending, ["collect", "trust", "switch"]
    return pending is None or (pending.number == number and order.index(pending.phase) >= order.index(phase))
