"""Requests of an isolated node that is readmitted, without real certificates."""

from collections.abc import Iterable
from typing import Any, cast

import pytest

from raftcluster.errors import Removed
from raftcluster.membership.joining import readmission
from raftcluster.membership.joining.readmission import ReadmissionClient
from raftcluster.membership.trust.keystore import Keystore
from raftcluster.membership.trust.manifests import MANIFEST, Manifest, ManifestLink
from raftcluster.transport.ports import Peer

CHAIN = [ManifestLink(Manifest(MANIFEST, "c1", 1, 1, "x", b"", {"n1": b"p" * 32}).pack(), b"root-1", b"sig", {})]
PEER = Peer("n1", ("192.0.2.1", 9777), frozenset())


class FakeKeystore:
    """The keystore of a node that has the roots of all generations."""

    cluster_id = "c1"
    node_id = "n2"

    def chain(self) -> list[ManifestLink]:
        return CHAIN

    def roots(self, numbers: Iterable[int]) -> list[bytes]:
        return [f"root-{number}".encode() for number in numbers]


class ScriptedStream:
    """A stream to a member."""

    def __init__(self, answer: Any) -> None:
        self.answers = [{"nonce": b""}, answer]

    def receive(self) -> Any:
        return self.answers.pop(0)

    def send(self, message: Any) -> None: ...

    def close(self) -> None: ...


@pytest.mark.parametrize("presented", [1, 2])
def test_joining_node_waits_until_its_certificate_is_trusted(monkeypatch: pytest.MonkeyPatch, presented: int) -> None:
    """A joiner gets its certificate before the chain lists that generation, so the chain has no later root."""
    dialled: list[bytes] = []
    answer: dict[str, Any] = {"member": True}

    def dial_rooted(
        address: Any, root: bytes, hello: Any, origin: str, check_dates: bool, resolve: object
    ) -> ScriptedStream:
        dialled.append(root)
        return ScriptedStream(answer)

    monkeypatch.setattr(readmission, "request_chain", lambda *asked, **more: CHAIN)
    monkeypatch.setattr(readmission, "dial_rooted", dial_rooted)
    client = ReadmissionClient(cast(Keystore, FakeKeystore()), {}, origin=lambda: "", is_stopping=lambda: False)
    assert client.attempt([PEER], presented) is None
    assert dialled == [b"root-1"], "what the members show"
    answer = {"refused": Removed.code, "text": "n2 was removed", "remedy": ""}
    with pytest.raises(Removed):
        client.attempt([PEER], presented)
