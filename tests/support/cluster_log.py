"""Two replicas of `ClusterMachine` without nodes, for unit tests of membership."""

from dataclasses import replace
from hashlib import sha256
from typing import Any

import pytest

from raftcluster.codec import check_nesting, pack, unpack
from raftcluster.errors import Rejected
from raftcluster.internal.error_classes import REFUSALS
from raftcluster.membership.state.machine import ClusterMachine
from raftcluster.membership.state.records import Generation
from raftcluster.membership.state.tables import ClusterView
from raftcluster.membership.trust.generations import expected_manifest
from raftcluster.membership.trust.manifests import MANIFEST, Manifest


def key(number: int, node: str) -> bytes:
    """Return a fake public key for the node's certificate in generation `number`."""
    return f"key of {node} in {number}".encode()


def pin(number: int, node: str) -> bytes:
    """Return the fingerprint of `key(number, node)`."""
    return sha256(key(number, node)).digest()


def genesis(info: list[Any], founder: list[Any]) -> list[Any]:
    """The first command of a cluster."""
    node = founder[0]
    manifest = Manifest(MANIFEST, info[0], 1, 1, "genesis", b"", {node: pin(1, node)}).pack()
    return ["genesis", info, founder, [1, b"root-1", f"cert-1-{node}".encode(), pin(1, node), manifest, b"sig-1"]]


def mint_command(view: ClusterView, *nodes: str, number: int | None = None) -> list[Any]:
    """Return the command with which a leader that has this view proposes a hierarchy.

    The hierarchy is for `nodes` or, if none are given, for all nodes that are to get a certificate.
    """
    coming = view.pending
    assert coming is not None
    assert view.info is not None
    assert view.head is not None
    whom = nodes or coming.holders()
    issued = {
        node: [coming.requests.get(node, b"?"), f"cert-{coming.number}-{node}".encode(), pin(coming.number, node)]
        for node in whom
    }
    pins = {node: pin(coming.number, node) for node in whom}
    manifest = expected_manifest(view.info, view.head, view.live().values(), coming, pins).pack()
    return ["minted", number or coming.number, f"root-{coming.number}".encode(), manifest, b"sig", issued]


def trust_command(view: ClusterView, node: str) -> list[Any]:
    """Return the command by which `node` trusts the pending generation. A voter also endorses it."""
    assert view.pending is not None
    assert view.head is not None
    assert view.active is not None
    voters = view.head.content().voters if view.pending.phase == "trust" else {}
    given = [key(view.head.content().generation, node), b"signature"] if node in voters else []
    return ["trusted", view.pending.number, node, given]


class Rows:
    """Tables in a dictionary."""

    def __init__(self) -> None:
        self.rows: dict[tuple[str, bytes], bytes] = {}
        self._view: ClusterView | None = None
        self._viewed_rows: dict[tuple[str, bytes], bytes] = {}

    def view(self, time: int) -> ClusterView:
        """Return `ClusterView.read(self, time)`, without decoding rows again that have not changed."""
        view = self._view
        if view is None or self.rows != self._viewed_rows:
            view, self._viewed_rows = ClusterView.read(self, time), dict(self.rows)
        elif time != view.time:
            # Only the count of open invitations depends on the time, and only while a generation has joiners.
            has_joiners = view.pending is not None and view.pending.joiners
            view = ClusterView.read(self, time) if has_joiners else replace(view, time=time)
        self._view = view
        return view

    def get(self, table: str, key: bytes) -> bytes | None:
        return self.rows.get((table, key))

    def scan(
        self, table: str, start: bytes = b"", stop: bytes | None = None, limit: int = 1000
    ) -> list[tuple[bytes, bytes]]:
        found = sorted((key, value) for (name, key), value in self.rows.items() if name == table and key >= start)
        return [row for row in found if stop is None or row[0] < stop][:limit]

    def put(self, table: str, key: bytes, value: bytes) -> None:
        assert table in ClusterMachine.tables
        assert len(key) <= 511
        self.rows[table, key] = value

    def delete(self, table: str, key: bytes) -> None:
        self.rows.pop((table, key), None)


class Log:
    """Applies each serialized command to two replicas, and asserts that they agree. A rejection is rolled back."""

    def __init__(self) -> None:
        self.replicas = [(ClusterMachine(), Rows()), (ClusterMachine(), Rows())]
        self.time = 1_000_000
        self.commands: list[bytes] = []
        self.times: list[int] = []
        """The cluster time of each command, in milliseconds."""

    def apply(self, *command: Any) -> Any:
        packed = pack(list(command))
        outcomes: list[Any] = []
        for machine, rows in self.replicas:
            before = dict(rows.rows)
            try:
                outcomes.append(machine.apply(unpack(packed), rows, self.time))
            except REFUSALS as error:
                rows.rows = before
                outcomes.append(error)
        self.commands.append(packed)
        self.times.append(self.time)
        first, second = outcomes
        assert self.replicas[0][1].rows == self.replicas[1][1].rows, "equal commands, equal tables"
        if isinstance(first, REFUSALS):
            assert isinstance(second, REFUSALS)
            assert (first.code, str(first)) == (second.code, str(second))
            raise first
        check_nesting(first)
        assert first == second
        return first

    def refused(self, *command: Any) -> str:
        before = dict(self.replicas[0][1].rows)
        with pytest.raises(Rejected) as caught:
            self.apply(*command)
        assert self.replicas[0][1].rows == before
        assert len(caught.value.message) > 10, "says why"
        return caught.value.code

    def mint(self, *nodes: str) -> None:
        """Apply the leader's proposal of certificates for the pending generation."""
        self.apply(*mint_command(self.view, *nodes))

    def trust(self, *nodes: str) -> None:
        """Make `nodes` trust the pending generation. Voters also endorse it."""
        for node in nodes:
            self.apply(*trust_command(self.view, node))

    def switch(self, *nodes: str) -> None:
        """Make `nodes` switch to their certificates of the pending generation."""
        for node in nodes:
            self.apply("switched", self.pending().number, node)

    def amend(self, candidate: str = "") -> None:
        """Update the voters in the manifest chain, with all required endorsements."""
        number = self.apply("amend", "x", candidate)
        head = self.view.head
        assert head is not None
        for node in head.content().voters:
            if self.view.amendment is not None:
                self.apply("amended", number, node, [key(head.content().generation, node), b"signature"])

    @property
    def rows(self) -> Rows:
        return self.replicas[0][1]

    @property
    def view(self) -> ClusterView:
        return self.rows.view(self.time)

    def pending(self) -> Generation:
        found = self.view.pending
        assert found is not None
        return found

    def head(self) -> Manifest:
        """The chain's newest manifest."""
        found = self.view.head
        assert found is not None
        return found.content()
