"""Builds the members' API, the admission and the certificates' API on a host without Raft."""

import time
from collections.abc import Callable, Collection, Mapping
from pathlib import Path
from typing import Any

from raftcluster.errors import Rejected
from raftcluster.internal.host import Host
from raftcluster.membership.api import Members
from raftcluster.membership.certs import Certs
from raftcluster.membership.changes.address_swap import recorded_address
from raftcluster.membership.changes.removal import Quorum
from raftcluster.membership.joining.admission import Admission
from raftcluster.membership.state.tables import ClusterView


class RecordedVoters:
    """`Voters` that are those of the members' table. All members are up, except for those in `down`."""

    def __init__(self, host: Host, down: Collection[str] = ()) -> None:
        self._host = host
        self._down = down

    def quorum(self) -> Quorum:
        members = self._host.query("cluster", ClusterView.read).live()
        voters = frozenset(node_id for node_id, member in members.items() if member.role == "voter")
        return Quorum(voters, frozenset(members).difference(self._down))

    steady_quorum = quorum

    def answered_since(self, since: float) -> frozenset[str]:
        return self.quorum().up

    def confirm_clock(self, today: str) -> None:
        pass


class BareNode:
    """A `LocalMember` and `AdmittingNode` without links, keys or data. It has a firewall if `names` are given."""

    def __init__(self, names: Mapping[str, list[str]] | None = None) -> None:
        self._names = names
        self.has_firewall = names is not None

    def invited_addresses(self, name: str) -> list[str] | None:
        return None if self._names is None else self._names.get(name, [])

    locate = staticmethod(recorded_address)

    def on_moved(self, node_id: str, address: object) -> None:
        pass

    def on_renaming(self, old: str, new: str, author: str, parts: object) -> None:
        pass

    def stored_chain(self) -> tuple[()]:
        return ()

    def forget_given_up(self, name: str) -> None:
        return None

    def answer_question(self, stream: object, nonce: bytes, question: object) -> None:
        raise Rejected("unsupported request")

    def on_refused(self, code: str, address: str, reason: str) -> None:
        pass

    def catching_up(self) -> tuple[()]:
        return ()

    def hash_seed(self) -> None:
        return None

    def inventory(self) -> dict[Any, Any]:
        return {}


def make_members(host: Host, *, names: Mapping[str, list[str]] | None = None, down: Collection[str] = ()) -> Members:
    """Return the members' API. `names` are the addresses that DNS knows, and `down` the ids of stopped members."""
    return Members(host, RecordedVoters(host, down), BareNode(names), features=(), recorded_files=())


def make_admission(host: Host, clock: Callable[[], float] = time.time) -> Admission:
    return Admission(host, make_members(host), RecordedVoters(host), BareNode(), clock=clock)


def make_certs(
    host: Host,
    directory: Path = Path("/nonexistent"),
    admission: Admission | None = None,
    schema: Mapping[str, int] | None = None,
) -> Certs:
    """Return the certificates' API. `schema` has the versions of the node's state machines."""
    hello = {"schema": dict(schema or {})}
    return Certs(host, RecordedVoters(host), admission or make_admission(host), directory, hello=lambda: hello)
