"""Verification of a generation before its endorsement, with real certificates."""

from typing import cast

from raftcluster.membership.trust import endorsement
from raftcluster.membership.trust.keystore import Keystore
from raftcluster.transport.certificates import fingerprint, issue, make_request
from tests.support.certificate_simulator import three_voters
from tests.support.cluster_log import Log
from tests.support.cluster_log import key as stand_in
from tests.support.hierarchy import key


class AlwaysSigningKeystore:
    """A keystore that signs everything."""

    def endorse(self, sequence: int, digest: bytes, signing: int) -> list[bytes]:
        return [b"key", b"signature"]


def rotating() -> Log:
    """Three voters, and a generation in the phase `trust`."""
    log = three_voters()
    number = log.apply("rotate", "x", [], True)
    for node in log.pending().members:
        log.apply("csr", number, node, make_request(key("c1", node, number), node))
    requests = dict(log.pending().requests)
    manifest = endorsement.manifest(log.view, requests)
    made = issue("c1", number, requests, manifest)
    issued = {
        node: [request, made.certificates[node], fingerprint(made.certificates[node])]
        for node, request in requests.items()
    }
    log.apply("minted", number, made.root_pem, manifest, made.manifest_signature, issued)
    return log


def test_removing_a_member_does_not_block_certificate_rotation() -> None:
    """The manifest still names the removed member; that must not count as a contradiction."""
    log = rotating()
    assert log.apply("removed", "n3") is None
    assert log.pending().phase == "trust"
    for node in ("n1", "n2"):
        assert endorsement.endorse_generation(log.view, node, cast(Keystore, AlwaysSigningKeystore())) == [
            b"key",
            b"signature",
        ]
        log.apply("trusted", log.pending().number, node, [stand_in(log.head().generation, node), b"signature"])
    assert log.pending().phase == "switch"
