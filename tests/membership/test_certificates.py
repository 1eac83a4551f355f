"""Certificate generations with real TLS, files and keys.

Members are down, sleep through a generation or are left out of it, and each of them must come back.
"""

import threading
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec

from raftcluster.codec import unpack
from raftcluster.errors import Rejected, StorageFull, StorageRefusal, TryAgain, Unavailable
from raftcluster.membership.certs import verify
from raftcluster.membership.joining.join import Joined, Offer, import_bundle, join, write_bundle, write_request
from raftcluster.membership.state.tables import ClusterView
from raftcluster.membership.trust.generations import (
    MAX_OUTDATED_MS,
    RETIRE_TIMEOUT_MS,
    SWITCH_TIMEOUT_MS,
    TRUST_TIMEOUT_MS,
)
from raftcluster.membership.trust.keystore import Keystore
from raftcluster.transport.certificates import Token
from raftcluster.transport.handshake import JOIN
from raftcluster.transport.stream import TlsStream
from tests.support.cluster_nodes import PRODUCT, SCHEMA, MembershipCluster, MembershipNode, port
from tests.support.helpers import eventually
from tests.support.hierarchy import CertificateForger
from tests.support.meshes import make_mesh

pytestmark = [pytest.mark.usefixtures("real_nodes"), pytest.mark.slow]

SECONDS = 60.0


def join_host(cluster: MembershipCluster, token: Token, number: int, **other: Any) -> Joined:
    where = ("127.0.0.1", port())
    options: dict[str, Any] = {
        "name": f"mx{number}.example.org", "listen": where, "advertise": where, "product": PRODUCT,
        "offer": lambda *_: Offer(SCHEMA, (), lambda directory: None),
    }  # fmt: skip
    return join(cluster.folder / f"mx{number}", cluster.address, token, **(options | other))


def settled(cluster: MembershipCluster, number: int) -> Callable[[], bool]:
    def is_settled() -> bool:
        view = cluster.view()
        named = () if view.head is None else view.head.content().voters
        voters = [each for each in view.live().values() if each.role == "voter"]
        return cluster.settled(number) and len(named) == len(voters) == len(cluster.nodes)

    return is_settled


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[MembershipCluster]:
    """Three voters in one generation, 2: both were invited at once."""
    made = MembershipCluster(tmp_path)
    try:
        tokens = {number: made.members.invite(f"mx{number}.example.org") for number in (2, 3)}
        founder = made.nodes[0]
        founder.reconciler.close()  # until both have asked
        threads = [threading.Thread(target=join_host, args=(made, token, number)) for number, token in tokens.items()]
        for thread in threads:
            thread.start()
        eventually(lambda: (pending := made.view().pending) is not None and len(pending.joiners) == 2, SECONDS)
        founder.reconcile_again()
        for thread in threads:
            thread.join()
        for number in (2, 3):
            made.add(made.folder / f"mx{number}").start()
        eventually(settled(made, 2), SECONDS, "three voters")
        yield made
    finally:
        made.close()


def stop_last_node(cluster: MembershipCluster) -> Path:
    """Stop the last node, and return its directory."""
    node = cluster.nodes.pop()
    node.stop()
    return node.path


def restart_node(cluster: MembershipCluster, path: Path) -> MembershipNode:
    """Restart a node. It sees a frozen copy of the tables until a peer connects to it."""
    node = MembershipNode(path, cluster.engine)
    node.host.freeze(lambda: bool(node.mesh.links()))
    cluster.nodes.append(node)
    return node.start()


def rotate_and_wait(cluster: MembershipCluster, *, exclude: list[str] | None = None) -> int:
    number = cluster.certs.rotate(exclude=exclude or [])
    cluster.certs.wait(number, seconds=SECONDS)
    eventually(lambda: cluster.view().pending is None)
    return number


@pytest.mark.usefixtures("short_recovery_delays")
def test_node_that_missed_three_rotations_is_readmitted_without_a_token(cluster: MembershipCluster) -> None:
    frozen = cluster.view()
    path = stop_last_node(cluster)
    node = MembershipNode(path, cluster.engine)
    node.host.freeze(lambda: bool(node.mesh.links()))  # its tables, as they are now
    for exclude in (["mx3.example.org"], [], []):
        rotate_and_wait(cluster, exclude=exclude)
    assert cluster.certs.show().asleep == ["mx3.example.org"]
    assert node.host.query("cluster", type(frozen).read).revision == frozen.revision, "it knows of nothing"
    cluster.nodes.append(node)
    node.start()
    eventually(settled(cluster, 6), SECONDS, "it is back, in a generation that includes it")
    assert cluster.certs.show().asleep == []
    eventually(lambda: cluster.members.get("mx3.example.org").role == "voter", SECONDS, "the chain has named it before")
    assert [link.content().generation for link in node.keystore.chain()][-1] == 6
    assert verify(path).problems == []


def test_node_down_too_long_reports_that_it_needs_a_new_invitation(cluster: MembershipCluster) -> None:
    path = stop_last_node(cluster)
    rotate_and_wait(cluster, exclude=["mx3.example.org"])
    cluster.engine.now += MAX_OUTDATED_MS + 1
    node = restart_node(cluster, path)
    eventually(lambda: "slept-too-long" in node.reconciler.alarms(), SECONDS, "it says so")
    assert "invite it again" in node.reconciler.alarms()["slept-too-long"]
    assert node.mesh.links() == {}


@pytest.mark.usefixtures("short_recovery_delays")
def test_node_removed_while_down_detects_its_removal_on_restart(cluster: MembershipCluster) -> None:
    path = stop_last_node(cluster)
    node = MembershipNode(path, cluster.engine)
    node.host.freeze(lambda: False)
    cluster.members.remove("mx3.example.org")
    eventually(lambda: cluster.certs.show().generation == 3 and cluster.view().pending is None, SECONDS)
    cluster.nodes.append(node)
    node.start()
    assert node.removed.wait(SECONDS), "it knows, and stops"


@pytest.mark.usefixtures("short_recovery_delays")
def test_node_that_missed_a_rotation_rejoins_even_if_it_cannot_propose(
    cluster: MembershipCluster,
) -> None:
    """The node's own tables say that it owes a certificate request, and proposing one needs a quorum.

    Without a quorum it used to never get as far as asking what it had missed. The simulation found this with seed 1 of
    the profile `members`.
    """
    path = stop_last_node(cluster)
    cluster.certs.rotate()
    node = MembershipNode(path, cluster.engine)
    node.host.freeze(lambda: bool(node.mesh.links()))
    proposed, refused = node.host.propose, list[str]()

    def propose(machine: str, command: Any, **options: Any) -> Any:
        if node.mesh.links():
            return proposed(machine, command, **options)
        refused.append(command[0])
        raise Unavailable("nobody leads")

    node.host.propose = propose  # type: ignore[method-assign]
    view = node.host.query("cluster", ClusterView.read)
    assert view.pending is not None
    assert view.pending.phase == "collect"
    assert node.id in view.pending.members
    cluster.certs.abort()
    newest = rotate_and_wait(cluster, exclude=["mx3.example.org"])
    cluster.nodes.append(node)
    node.start()
    eventually(settled(cluster, newest + 1), SECONDS, "it is back")
    assert "csr" in refused


@pytest.mark.nightly
@pytest.mark.usefixtures("short_recovery_delays")
def test_removed_nodes_shut_down_even_if_connected_to_each_other(cluster: MembershipCluster) -> None:
    for number in (4, 5):
        join_host(cluster, cluster.members.invite(f"mx{number}.example.org"), number)
        cluster.add(cluster.folder / f"mx{number}").start()
        eventually(settled(cluster, number - 1), SECONDS, f"{number} voters")
    absent = []
    for _ in range(2):
        absent.append(MembershipNode(stop_last_node(cluster), cluster.engine))
        absent[-1].host.freeze(lambda: False)
    for number in (4, 5):
        cluster.members.remove(f"mx{number}.example.org")
    eventually(lambda: cluster.certs.show().generation > 4 and cluster.view().pending is None, SECONDS)
    cluster.nodes += absent
    for node in absent:
        node.start()
    eventually(lambda: all(node.ups for node in absent), SECONDS, "they have a link to each other")
    for node in absent:
        assert node.removed.wait(SECONDS), "it knows, and stops"


@pytest.mark.usefixtures("short_recovery_delays")
def test_node_ignores_its_removal_until_a_majority_confirms_it(
    cluster: MembershipCluster, caplog: pytest.LogCaptureFixture
) -> None:
    node = MembershipNode(stop_last_node(cluster), cluster.engine)
    node.host.freeze(lambda: False)
    second = stop_last_node(cluster)  # without it there is no majority for another manifest
    cluster.members.remove("mx3.example.org")
    cluster.nodes.append(node)
    node.start()
    for _ in range(2):
        caplog.clear()
        eventually(lambda: "removed: mx3.example.org was removed" in caplog.text, SECONDS, "it is told")
        assert not node.removed.is_set()
        assert node.reconciler.alarms() == {}
    cluster.add(second).start()
    assert node.removed.wait(SECONDS), "and believes it now"


@pytest.mark.usefixtures("short_recovery_delays")
def test_removal_notice_with_an_untrusted_certificate_is_ignored(cluster: MembershipCluster) -> None:
    node = MembershipNode(stop_last_node(cluster), cluster.engine)
    for _ in range(2):  # Stop all members, so that an impostor can take the address of one.
        stop_last_node(cluster)
    asked: list[object] = []

    def claim(stream: TlsStream) -> None:
        stream.send({"nonce": b"0" * 16})
        asked.append(stream.receive())
        stream.close_with({"refused": "removed", "text": "you were removed", "remedy": ""})

    other = cluster.members.get("mx2.example.org")
    forged = CertificateForger(cluster_id=node.cluster_id, generation=9)
    claimer = make_mesh(forged.identity(other.node_id), [forged.root], (other.host, other.port), node.about)
    claimer.start({JOIN: claim})
    try:
        node.start()
        eventually(lambda: len(asked) >= 2, SECONDS, "it is told so twice")
        assert not node.removed.is_set()
        assert "removed" not in node.reconciler.alarms()
    finally:
        node.stop()
        claimer.close()


@pytest.mark.usefixtures("short_recovery_delays")
def test_node_reconnects_after_missing_the_end_of_a_certificate_rotation(cluster: MembershipCluster) -> None:
    third = cluster.nodes[2]
    third.reconciler.close()
    number = cluster.certs.rotate()
    cluster.engine.propose("cluster", ["csr", number, third.id, third.keystore.request(number)])
    eventually(lambda: len(cluster.view().pending.endorsements) == 2, SECONDS, "the others trust it")  # type: ignore[union-attr]
    path = stop_last_node(cluster)
    node = MembershipNode(path, cluster.engine)
    node.host.freeze(lambda: bool(node.mesh.links()))
    cluster.engine.now += TRUST_TIMEOUT_MS
    eventually(lambda: cluster.view().pending.phase == "switch", SECONDS, "a majority is enough")  # type: ignore[union-attr]
    cluster.engine.now += SWITCH_TIMEOUT_MS  # the leader, which switches last, waits no longer
    eventually(lambda: len(cluster.view().pending.switched) == 2, SECONDS, "they present it")  # type: ignore[union-attr]
    cluster.engine.now += RETIRE_TIMEOUT_MS
    cluster.certs.wait(number, seconds=SECONDS)
    assert cluster.certs.show().asleep == ["mx3.example.org"]
    begun = cluster.view().newest
    cluster.nodes.append(node)
    node.start()
    eventually(settled(cluster, number), SECONDS, "it is back")
    eventually(lambda: cluster.certs.show().asleep == [], SECONDS, "and takes part in the next one")
    assert cluster.view().newest == begun


def test_rotation_aborts_and_names_the_member_that_is_down(cluster: MembershipCluster) -> None:
    path = stop_last_node(cluster)
    number = cluster.certs.rotate()
    eventually(lambda: len(cluster.view().pending.requests) == 2, SECONDS)  # type: ignore[union-attr]
    cluster.engine.now += RETIRE_TIMEOUT_MS
    with pytest.raises(TryAgain, match=r"mx3\.example\.org did not answer") as caught:
        cluster.certs.wait(number, seconds=SECONDS)
    assert caught.value.code == "aborted"
    assert "--exclude" in caught.value.remedy
    (step,) = [each for each in cluster.certs.show().generations if each.generation == number]
    assert step.phase == "aborted"
    assert "mx3" in step.reason
    restart_node(cluster, path)
    eventually(settled(cluster, 2), SECONDS, "nothing has changed")


def test_abort_cancels_the_pending_rotation(cluster: MembershipCluster) -> None:
    stop_last_node(cluster)
    number = cluster.certs.rotate()
    assert cluster.certs.abort() == number
    with pytest.raises(Rejected) as caught:
        cluster.certs.abort()
    assert caught.value.code == "not-under-way"
    assert cluster.certs.show().generation == 2


@pytest.mark.nightly
def test_token_stays_valid_across_rotations(cluster: MembershipCluster) -> None:
    token = cluster.members.invite("mx4.example.org")
    for _ in range(2):
        rotate_and_wait(cluster)
    progress_lines: list[str] = []
    joined = join_host(cluster, token, 4, progress=progress_lines.append)
    assert joined.generation == 5
    assert "manifests to generation 4" in progress_lines[0]
    cluster.add(cluster.folder / "mx4").start()
    eventually(settled(cluster, 5), SECONDS, "four voters")


def test_full_disk_during_a_rotation_delays_only_the_affected_node(
    cluster: MembershipCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    node = cluster.nodes[1]
    full = threading.Event()
    full.set()
    write = node.directory.write

    def limited(name: str, data: bytes) -> None:
        if full.is_set() and name.endswith("/node.pem"):
            raise StorageFull(f"{name}: No space left on device", remedy="free disk space")
        write(name, data)

    monkeypatch.setattr(node.directory, "write", limited)
    number = cluster.certs.rotate()
    eventually(lambda: StorageFull.code in node.reconciler.alarms(), SECONDS, "it says so")
    assert number in node.keystore.requests(), "the key is there, and is kept"
    assert number not in node.keystore.stored(), "the key is there, and is kept"
    eventually(lambda: len(cluster.view().pending.endorsements) >= 2, SECONDS, "the others trust it")  # type: ignore[union-attr]
    assert node.mesh.links(), "it works on with the old one"
    full.clear()
    cluster.certs.wait(number, seconds=SECONDS)
    eventually(settled(cluster, number), SECONDS, "and is in the new one, as there is space again")
    assert node.reconciler.alarms() == {}
    assert verify(node.path).problems == []


def test_invite_and_rotate_fail_without_a_quorum(cluster: MembershipCluster) -> None:
    cluster.engine.failure = Unavailable("no quorum")
    for call in (lambda: cluster.members.invite("mx4.example.org"), cluster.certs.rotate):
        with pytest.raises(Unavailable):
            call()
    assert "minted" not in [command[0] for command in cluster.engine.commands[-2:]]
    assert cluster.view().pending is None
    assert cluster.view().newest == 2


def test_host_can_join_by_exchanging_certificate_files(cluster: MembershipCluster, tmp_path: Path) -> None:
    path, file, folder = tmp_path / "mx4", tmp_path / "request", tmp_path / "bundle"
    where = ("127.0.0.1", port())
    made = write_request(
        path, file, name="mx4.example.org", listen=where, advertise=where, product=PRODUCT, machines=SCHEMA
    )
    again = write_request(
        path, file, name="mx4.example.org", listen=where, advertise=where, product=PRODUCT, machines=SCHEMA
    )
    assert again.node_id == made.node_id, "the same key"
    assert again.request == made.request, "the same key"
    bundle = cluster.certs.export(file.read_bytes())
    assert cluster.certs.export(file.read_bytes())["generation"] == bundle["generation"], "asked again, answered again"
    cluster.certs.wait(bundle["generation"], seconds=SECONDS)
    cluster.certs.wait(cluster.certs.rotate(exclude=["mx4.example.org"]), seconds=SECONDS)
    outdated, bundle = bundle, cluster.certs.export(file.read_bytes())
    assert bundle["generation"] == outdated["generation"] + 2, "a renewal has left the host out"
    write_bundle(folder, bundle)
    other = tmp_path / "mx5"
    write_request(
        other, tmp_path / "r5", name="mx5.example.org", listen=where, advertise=where, product=PRODUCT, machines=SCHEMA
    )
    with pytest.raises(Rejected) as caught:
        import_bundle(other, folder)
    assert caught.value.code == "wrong-bundle", "it is bound to one request"
    for each in (file, folder / "bundle", folder / "root.pem"):
        assert b"PRIVATE KEY" not in each.read_bytes()
    joined = import_bundle(path, folder)
    assert joined.node_id == made.node_id
    assert joined.generation == 5
    cluster.add(path).start()
    eventually(settled(cluster, 5), SECONDS, "four voters")
    assert verify(path).problems == []
    with pytest.raises(StorageRefusal):
        import_bundle(path, folder)


def test_malformed_request_file_is_rejected(cluster: MembershipCluster, tmp_path: Path) -> None:
    where = ("127.0.0.1", port())
    file = tmp_path / "request"
    write_request(
        tmp_path / "mx4", file, name="mx4.example.org", listen=where, advertise=where, product=PRODUCT, machines=SCHEMA
    )
    content = file.read_bytes()
    for broken in (b"", b"text", content[:-3], content.replace(b"mx4.example.org", b"mx9.example.org"), 7):
        with pytest.raises(Rejected):
            cluster.certs.export(broken)
    assert cluster.view().pending is None, "no invitation either"
    assert len(cluster.tokens.list()) == 2, "no invitation either"


def test_verify_reports_insecure_or_damaged_certificate_files(cluster: MembershipCluster) -> None:
    number, node = rotate_and_wait(cluster), cluster.nodes[1]
    eventually(lambda: cluster.settled(number), SECONDS, "each has done its part")
    node.reconciler.close()  # Otherwise it could rewrite the chain that is damaged below.
    report = cluster.certs.verify()
    assert report.problems == []
    assert report.manifests >= 3
    assert report.last_generation == 3
    assert len(report.voters) == 3
    root_key = ec.generate_private_key(ec.SECP256R1())
    pem = root_key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )
    stray = node.path / "local" / "stray"
    stray.write_bytes(pem)
    assert verify(node.path).problems == [], "a key that is no root's"
    key = node.path / "certificates" / "3" / "node.key"
    key.chmod(0o644)
    assert "may be read by others" in verify(node.path).problems[0]
    key.chmod(0o600)
    chain = node.path / "certificates" / "chain"
    links = unpack(chain.read_bytes())
    node.keystore.keep_chain([type(node.keystore.chain()[0]).check(values) for values in (links[0], links[-1])])
    assert "chain of manifests" in verify(node.path).problems[0]
    chain.write_bytes(b"nonsense")
    assert "chain of manifests" in verify(node.path).problems[0]
    with pytest.raises(StorageRefusal):
        verify(cluster.folder)


def test_node_refuses_to_double_sign_after_a_restart(cluster: MembershipCluster) -> None:
    node = cluster.nodes[0]
    first = node.keystore.endorse(1_000, b"a" * 32, 2)
    again = Keystore(node.directory, node.cluster_id, node.id)
    assert again.endorse(1_000, b"a" * 32, 2) == first, "the same signature, byte by byte"
    for number in (1_000, 999):
        with pytest.raises(Rejected) as caught:
            again.endorse(number, b"b" * 32, 2)
        assert caught.value.code == "endorsed-another"


def test_node_from_another_cluster_at_a_member_address_is_refused_and_reported(
    cluster: MembershipCluster, tmp_path: Path
) -> None:
    """The port of a member that is down is taken by another cluster's node."""
    path = stop_last_node(cluster)
    taken = cluster.members.get("mx3.example.org")
    other = MembershipCluster(tmp_path / "other", address=(taken.host, taken.port))
    try:
        dialler = max(cluster.nodes, key=lambda node: node.id)
        wrong = [node for node in cluster.nodes if node.id > taken.node_id] or [dialler]
        second = wrong[0]
        if second.id > taken.node_id:
            eventually(lambda: second.mesh.refusals.get("cluster", 0) > 0, SECONDS, "a refusal of its own kind")
        stop_last_node(cluster)
        lonely = cluster.nodes[0]
        eventually(lambda: "other-cluster" in lonely.reconciler.alarms(), SECONDS, "and it is told")
        assert other.nodes[0].cluster_id in lonely.reconciler.alarms()["other-cluster"]
        assert other.nodes[0].mesh.links() == {} == lonely.mesh.links()
        assert path.exists()
    finally:
        other.close()
