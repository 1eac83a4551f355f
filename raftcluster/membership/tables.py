"""Tables of the state machine `cluster`: reading, checking and writing their rows, and `ClusterView`, all of them at
one moment."""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field
from hashlib import sha256
from typing import Final, Self, TypeVar

from raftcluster.codec import Value, pack, unpack
from raftcluster.internal import limits
from raftcluster.machine import ReadTables, Tables
from raftcluster.membership.manifests import ManifestLink
from raftcluster.membership.records import (
    Amendment,
    ClusterFacts,
    Destruction,
    Generation,
    Invitation,
    Member,
    TableRow,
    product_name,
    rejected,
)

MEMBERS: Final = "members"
TOKENS: Final = "tokens"
GENERATION: Final = "generation"
FACTS: Final = "facts"
CHAIN: Final = "chain"
FORMER_PRODUCT: Final = b"former-product"
"""Key in `facts`."""
DEMOTING: Final = b"demoting"
"""This key in `facts` has the id of the member that is being made an observer."""
STANDING: Final = b"standing"
"""This key in `facts` has the standing certificate requests of the observers."""
OBSERVER_TOKENS: Final = b"observer-tokens"
"""This key in `facts` has the ids of the tokens with which hosts join as observers."""

INVITATIONS: Final = 256
"""Tokens that are remembered, used and expired ones included: bounds the scan that an invitation makes."""
GENERATIONS: Final = 16
"""Generations that are remembered, for operators; nodes find what they need of older ones in the chain."""
LINKS: Final = 512
"""Links of the chain that are kept, for years of renewals. A token or node that knows only an older link cannot follow
the chain."""
REMOVED: Final = 1_000
"""Removed members that are remembered."""
TEXT_BYTES: Final = 1_024
REQUEST_BYTES: Final = 8_192
CERTIFICATE_BYTES: Final = 8_192

Commands = Mapping[str, tuple[Callable[..., Value], tuple[object, ...]]]
"""Verb -> its handler, called as handler(tables, time, *arguments), and the types of the arguments."""

R = TypeVar("R", bound=TableRow)
_NAME = re.compile(r"[a-z0-9]([a-z0-9.-]*[a-z0-9])?")


class ClusterTables:
    """Typed access to the tables. Checks raise `Rejected`."""

    def __init__(self, tables: ReadTables) -> None:
        self.get, self.scan = tables.get, tables.scan

    def _read(self, table: str, key: bytes, kind: type[R]) -> R | None:
        row = self.get(table, key)
        return None if row is None else kind.unpack(row)

    def read_number(self, name: str) -> int:
        """A number in `facts`; 0 when it is not set."""
        row = self.get(FACTS, name.encode())
        return 0 if row is None else int(unpack(row))

    def facts(self) -> ClusterFacts | None:
        """The cluster's facts; None before genesis."""
        return self._read(FACTS, b"cluster", ClusterFacts)

    def destruction(self) -> Destruction | None:
        """The decision to destroy the cluster, if there is one."""
        return self._read(FACTS, b"destroyed", Destruction)

    def removing(self) -> str:
        """Node id of the member that is being removed; "" for none."""
        row = self.get(FACTS, b"leaving")
        node_id = "" if row is None else str(unpack(row))
        member = self._read(MEMBERS, node_id.encode(), Member) if node_id else None
        return "" if member is None or member.role == "removed" else node_id

    def demoting(self) -> str:
        """Return the node id of the member that is being made an observer, or "" if there is none."""
        row = self.get(FACTS, DEMOTING)
        node_id = "" if row is None else str(unpack(row))
        member = self._read(MEMBERS, node_id.encode(), Member) if node_id else None
        return "" if member is None or member.role == "removed" else node_id

    def observer_tokens(self) -> list[str]:
        """Return the ids of the tokens with which hosts join as observers."""
        row = self.get(FACTS, OBSERVER_TOKENS)
        return [] if row is None else list(unpack(row))

    def standing(self) -> dict[str, bytes]:
        """Return the request by which each observer gets its next certificate, by node id. See `roles`."""
        row = self.get(FACTS, STANDING)
        return {} if row is None else dict(unpack(row))

    def observers(self) -> set[str]:
        """Return the node ids of the observers."""
        return {each.node_id for each in self.members().values() if each.role == "observer"}

    def member(self, node_id: str) -> Member | None:
        """The member with this id, even if it was removed."""
        return self._read(MEMBERS, node_id.encode(), Member)

    def members(self) -> dict[str, Member]:
        """All members by node id, removed ones included."""
        rows = self.scan(MEMBERS, limit=REMOVED + limits.VOTERS + limits.OBSERVERS + 1)
        return {member.node_id: member for member in (Member.unpack(value) for _, value in rows)}

    def live_members(self) -> list[Member]:
        """Learners, voters and observers, in the order of their ids."""
        return [member for member in self.members().values() if member.role != "removed"]

    def invitations(self) -> list[Invitation]:
        """All invitations that are remembered."""
        return [Invitation.unpack(value) for _, value in self.scan(TOKENS, limit=INVITATIONS)]

    def invitation(self, token_id: str) -> Invitation | None:
        """The invitation with this token."""
        return self._read(TOKENS, token_id.encode(), Invitation)

    def generation(self, number: int) -> Generation | None:
        """The generation with this number."""
        return self._read(GENERATION, number.to_bytes(4, "big"), Generation)

    def active(self) -> Generation | None:
        """The generation in force; None before genesis."""
        return self.generation(self.read_number("active"))

    def pending(self) -> Generation | None:
        """The generation that is being introduced, if any."""
        return self.generation(self.read_number("pending"))

    def generations(self) -> list[Generation]:
        """The generations that are remembered, the oldest first."""
        return [Generation.unpack(value) for _, value in self.scan(GENERATION, limit=2 * GENERATIONS)]

    def reported(self) -> dict[str, list[str]]:
        """Node id -> the features that its program supports. See `features`."""
        row = self.get(FACTS, b"features")
        return {} if row is None else dict(unpack(row))

    def enabled(self) -> list[str]:
        """The enabled features."""
        row = self.get(FACTS, b"enabled")
        return [] if row is None else list(unpack(row))

    def product_names(self) -> list[str]:
        """The present and the former name of the product while it is being renamed; otherwise empty. See `product`."""
        former, facts = self.get(FACTS, FORMER_PRODUCT), self.facts()
        return [] if former is None or facts is None else [product_name(facts.product), str(unpack(former))]

    def head(self) -> ManifestLink | None:
        """The newest link of the chain of manifests; None before genesis."""
        return self._read(CHAIN, self.read_number("head").to_bytes(8, "big"), ManifestLink)

    def chain_voters(self) -> dict[str, bytes]:
        """The voters who may endorse the next link of the chain: node id -> fingerprint of its key. Empty before
        genesis."""
        newest = self.head()
        return {} if newest is None else dict(newest.content().voters)

    def links(self) -> list[ManifestLink]:
        """The chain of manifests, the oldest link first."""
        return [ManifestLink.unpack(value) for _, value in self.scan(CHAIN, limit=LINKS + 1)]

    def amendment(self) -> Amendment | None:
        """The amendment that is being endorsed, if any."""
        return self._read(FACTS, b"amendment", Amendment)

    def check_name_free(self, name: str) -> None:
        """Raise `Rejected` when a member has this name."""
        if any(member.name == name for member in self.live_members()):
            raise rejected(
                "name-taken",
                f"{name} is a member already",
                subject=name,
                remedy="remove it first, or choose another name",
            )

    def check_address_free(self, host: str, port: int, node_id: str) -> None:
        """Raise `Rejected` when another member has this address."""
        if any((each.host, each.port) == (host, port) for each in self.live_members() if each.node_id != node_id):
            raise rejected("address-taken", f"a member is at {host}:{port} already", subject=f"{host}:{port}")

    def check_room_for_voter(self, name: str) -> None:
        """Raise `Rejected` when the cluster has as many voters and learners as it may have."""
        if sum(each.role != "observer" for each in self.live_members()) >= limits.VOTERS:
            raise rejected(
                "full",
                f"a cluster has at most {limits.VOTERS} voters",
                subject=name,
                remedy="make another one an observer first: raftcluster members role NAME observer",
            )

    def check_room_for_observer(self, name: str) -> None:
        """Raise `Rejected` when the cluster has as many observers as it may have."""
        if len(self.observers()) + bool(self.demoting()) >= limits.OBSERVERS:
            raise rejected(
                "full",
                f"a cluster has at most {limits.OBSERVERS} observers",
                subject=name,
                remedy="remove one first",
            )

    def check_member(self, node_id: str) -> Member:
        """The live member with this id. Raises `Rejected` when there is none."""
        member = self._read(MEMBERS, node_id.encode(), Member) if 1 <= len(node_id) <= 64 else None
        if member is None or member.role == "removed":
            raise rejected("no-member", f"{node_id} is no member", subject=node_id)
        return member

    def check_pending(self, number: int) -> Generation:
        """The pending generation, if it has this number; otherwise raises `Rejected`."""
        current = self.pending()
        if current is None or current.number != number:
            raise rejected("not-under-way", f"generation {number} is not under way", subject=str(number))
        return current


class WritableClusterTables(ClusterTables):
    """The tables within `apply`."""

    def __init__(self, tables: Tables) -> None:
        super().__init__(tables)
        self.put, self.delete = tables.put, tables.delete

    def put_number(self, name: str, value: int) -> None:
        """Set a number in `facts`."""
        self.put(FACTS, name.encode(), pack(value))

    def put_member(self, member: Member) -> None:
        """Store a member."""
        self.put(MEMBERS, member.node_id.encode(), member.pack())

    def put_standing(self, node_id: str, request: bytes | None) -> None:
        """Store the standing request of a member, or delete it. Those of members that are gone are dropped."""
        others = {each.node_id for each in self.live_members()} - {node_id}
        requests = {each: pem for each, pem in self.standing().items() if each in others}
        if request is not None:
            requests[node_id] = request
        self.put(FACTS, STANDING, pack(dict(sorted(requests.items()))))

    def put_invitation(self, token: Invitation) -> None:
        """Store an invitation."""
        self.put(TOKENS, token.token_id.encode(), token.pack())

    def put_generation(self, current: Generation) -> None:
        """Store a generation."""
        self.put(GENERATION, current.number.to_bytes(4, "big"), current.pack())

    def put_link(self, sequence: int, link: ManifestLink) -> None:
        """Append a link to the chain of manifests, and delete the oldest beyond `LINKS`."""
        self.put(CHAIN, sequence.to_bytes(8, "big"), link.pack())
        self.put_number("head", sequence)
        rows = self.scan(CHAIN, limit=LINKS + 1)
        if len(rows) > LINKS:
            self.delete(CHAIN, rows[0][0])


@dataclass(frozen=True, slots=True)
class ClusterView:
    """The tables at one moment, without the invitations. Pass `ClusterView.read` to `Host.query`."""

    facts: ClusterFacts | None
    revision: int
    """Number of applied commands: orders two views, also across restarts."""
    members: dict[str, Member]
    active: Generation | None
    pending: Generation | None
    destruction: Destruction | None
    time: int
    """Cluster time, milliseconds."""
    removing: str = ""
    """Node id of the member that is being removed; "" for none."""
    head: ManifestLink | None = None
    """The newest link of the chain of manifests."""
    amendment: Amendment | None = None
    aborted: int = 0
    """Cluster time at which a generation was last aborted; 0 for never."""
    newest: int = 0
    """The greatest number of any generation."""
    reported: Mapping[str, Sequence[str]] = field(default_factory=dict)
    """Node id -> features."""
    enabled: Sequence[str] = ()
    """Features."""
    invited: int = 0
    """Open invitations while joiners are collected: these hosts may join with the same generation."""
    products: Sequence[str] = ()
    """The names that the product may have while it is being renamed."""
    demoting: str = ""
    """This is the node id of the member that is being made an observer, or "" if there is none."""
    standing: Mapping[str, bytes] = field(default_factory=dict)
    """This maps each member that is or was an observer to its standing certificate request."""

    @classmethod
    def read(cls, tables: ReadTables, time: int) -> Self:
        """Read all tables."""
        cluster = ClusterTables(tables)
        coming, invited = cluster.pending(), 0
        if coming is not None and coming.phase == "collect" and coming.joiners:
            invited = sum(
                not each.revoked and each.used_by is None and each.expires > time for each in cluster.invitations()
            )
        return cls(
            cluster.facts(),
            cluster.read_number("revision"),
            cluster.members(),
            cluster.active(),
            coming,
            cluster.destruction(),
            time,
            cluster.removing(),
            cluster.head(),
            cluster.amendment(),
            cluster.read_number("aborted"),
            cluster.read_number("last"),
            cluster.reported(),
            cluster.enabled(),
            invited,
            cluster.product_names(),
            cluster.demoting(),
            cluster.standing(),
        )

    def live(self) -> dict[str, Member]:
        """The members that are not removed."""
        return {node_id: member for node_id, member in self.members.items() if member.role != "removed"}

    def observers(self) -> set[str]:
        """Return the node ids of the observers."""
        return {node_id for node_id, member in self.members.items() if member.role == "observer"}

    def awaited(self) -> set[str]:
        """Return the members that the pending generation waits for: all that take part, except for the observers."""
        return set() if self.pending is None else set(self.pending.members) - self.observers()

    def away(self, voters: Collection[str]) -> list[Member]:
        """Return the member that has given up its vote for a stop, if the engine's `voters` have none but its partner.

        The result has one member at most. `raftcluster.node.planned_stop` describes this state.
        """
        by_row = [each for each in self.members.values() if each.role == "voter"]
        absent = [each for each in by_row if each.node_id not in voters and each.node_id != self.removing]
        return absent if len(voters) == 1 and len(by_row) == 2 and len(absent) == 1 else []

    def certified_removed(self) -> list[str]:
        """Names of removed members that still have a certificate of the generation in force."""
        number = self.active.number if self.active is not None else 0
        return sorted(
            each.name for each in self.members.values() if each.role == "removed" and each.generation >= number
        )

    def named(self, name: str) -> Member | None:
        """The live member of that name or node id."""
        return next((member for member in self.live().values() if name in (member.name, member.node_id)), None)


# ---- checks of arguments


def of_kind(value: Value, kind: object) -> bool:
    """`isinstance`, but a bool is no int, and texts are bounded: their UTF-8 may become a key or a row."""
    if isinstance(value, bool):
        return kind is bool
    if isinstance(value, str) and len(value.encode("utf-8", "surrogatepass")) > TEXT_BYTES:
        return False
    return isinstance(value, kind)  # type: ignore[arg-type]


def expect(values: Value, kinds: tuple[type, ...]) -> list[Value]:
    """`values`, if it is a list of these types; otherwise raises `Rejected`."""
    if not isinstance(values, list) or len(values) != len(kinds) or not all(map(of_kind, values, kinds)):
        raise rejected("malformed", "malformed arguments")
    return values


def check_name(name: str) -> None:
    """Raise `Rejected` unless it is a host name in lower case."""
    if len(name) > limits.NAME_BYTES or not _NAME.fullmatch(name):
        raise rejected("bad-name", f"{name[:80]!a} is no host name in lower case", subject=name[:80])


def check_address(host: str, port: int) -> None:
    """Raise `Rejected` for an address that cannot be dialled."""
    if not 1 <= len(host) <= limits.NAME_BYTES or not host.isascii() or not host.isprintable() or " " in host:
        raise rejected("bad-address", f"{host[:80]!a} is no host", subject=host[:80])
    if not 1 <= port <= 65_535:
        raise rejected("bad-address", f"{port} is no port", subject=host)


def check_endorsement(voters: Mapping[str, bytes], node_id: str, endorsement: Value) -> None:
    """Raise `Rejected` unless it is [public key, signature] of a voter (id -> fingerprint), or empty for any other
    member.

    The signature is verified by nodes that follow the chain; `apply` does no cryptography.
    """
    if node_id not in voters:
        if endorsement:
            raise rejected("no-voter", f"{node_id} is no voter of the manifest before", subject=node_id)
        return
    key, _ = expect(endorsement, (bytes, bytes))
    if sha256(key).digest() != voters[node_id]:
        raise rejected("pin", f"{node_id} endorses with a key that it is not known by", subject=node_id)
