"""Typed access to the rows of the `cluster` state machine, and validation of its commands' arguments.

`ClusterTables` reads individual rows, and `WritableClusterTables` adds the writes for `apply`. A `ClusterView` is a
point-in-time copy of the tables, on which code outside `apply` bases its decisions.
"""

import re
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field, replace
from hashlib import sha256
from typing import Final, Self

from raftcluster.codec import Value, pack, unpack
from raftcluster.internal import limits
from raftcluster.internal.machines.feature_gate import DISMANTLED
from raftcluster.machine import ReadTables, Tables
from raftcluster.membership.state.records import (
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
from raftcluster.membership.trust.manifests import ManifestLink

MEMBERS: Final = "members"
TOKENS: Final = "tokens"
GENERATION: Final = "generation"
FACTS: Final = "facts"
CHAIN: Final = "chain"
QUEUE_KEEPER: Final = b"queue-keeper"
"""Key in `facts` of the id of the member that keeps the items of all queues when the cluster is dismantled."""
FORMER_PRODUCT: Final = b"former-product"
"""Key in `facts` for the product's former name, while the product is being renamed."""
DEMOTING: Final = b"demoting"
"""Key in `facts` for the id of the member that is being demoted to observer."""
STANDING: Final = b"standing"
"""Key in `facts` for the observers' standing certificate requests."""
OBSERVER_TOKENS: Final = b"observer-tokens"
"""Key in `facts` for the ids of the tokens with which hosts join as observers."""

MAX_INVITATIONS: Final = 256
"""Maximum number of tokens kept, including used and expired ones. Creating a token scans all of them."""
MAX_OLD_GENERATIONS: Final = 16
"""Number of past generations kept for operators to inspect. Nodes need only the chain to verify older ones."""
MAX_CHAIN_LINKS: Final = 512
"""Maximum number of links kept in the manifest chain, enough for years of renewals.

A token or node that knows only an older link cannot follow the chain.
"""
MAX_REMOVED_MEMBERS: Final = 1_000
"""Maximum number of removed members kept on record."""
TEXT_BYTES: Final = 1_024
REQUEST_BYTES: Final = 8_192
CERTIFICATE_BYTES: Final = 8_192

Commands = Mapping[str, tuple[Callable[..., Value], tuple[object, ...]]]
"""A command table: each verb's handler and argument types. Called as `handler(tables, time, *arguments)`."""

_NAME = re.compile(r"[a-z0-9]([a-z0-9.-]*[a-z0-9])?")


class ClusterTables:
    """Reads rows of the cluster's tables as objects. The `check_*` methods raise `Rejected`."""

    def __init__(self, tables: ReadTables) -> None:
        self.get = tables.get
        self.scan = tables.scan

    def _read[R: TableRow](self, table: str, key: bytes, kind: type[R]) -> R | None:
        row = self.get(table, key)
        return None if row is None else kind.unpack(row)

    def read_number(self, name: str) -> int:
        """Return a number from the `facts` table, or 0 if it is not set."""
        row = self.get(FACTS, name.encode())
        return 0 if row is None else int(unpack(row))

    def info(self) -> ClusterFacts | None:
        """Return the cluster's identity, or None before the `genesis` command."""
        return self._read(FACTS, b"cluster", ClusterFacts)

    def destruction(self) -> Destruction | None:
        """Return the decision to destroy the cluster, if there is one."""
        return self._read(FACTS, b"destroyed", Destruction)

    def is_dismantled(self) -> bool:
        """Return True if the cluster is being destroyed, and its members keep their data."""
        return self.get(FACTS, DISMANTLED) is not None

    def queue_keeper(self) -> str:
        """Return the node id of the member that keeps the items of the queues after the dismantling, or ""."""
        row = self.get(FACTS, QUEUE_KEEPER)
        return "" if row is None else str(unpack(row))

    def removing(self) -> str:
        """Return the node id of the member that is being removed, or "" if there is none."""
        return self._live_member_id(b"leaving")

    def demoting(self) -> str:
        """Return the node id of the member that is being made an observer, or "" if there is none."""
        return self._live_member_id(DEMOTING)

    def _live_member_id(self, key: bytes) -> str:
        """Return the node id stored under `key` in `facts`, or "" if that is not a live member."""
        row = self.get(FACTS, key)
        node_id = "" if row is None else str(unpack(row))
        member = self.member(node_id) if node_id else None
        # A removal does not delete the key, so it may still name a member that is gone.
        if member is None or member.role == "removed":
            return ""
        return node_id

    def observer_tokens(self) -> list[str]:
        """Return the ids of the tokens with which hosts join as observers."""
        row = self.get(FACTS, OBSERVER_TOKENS)
        return [] if row is None else list(unpack(row))

    def has_had_observers(self) -> bool:
        """Return True if an observer was ever invited, or a voter was ever asked to become one."""
        return any(self.get(FACTS, key) is not None for key in (OBSERVER_TOKENS, DEMOTING, STANDING))

    def standing(self) -> dict[str, bytes]:
        """Return each observer's standing request for its next certificate, by node id (see `changes.roles`)."""
        row = self.get(FACTS, STANDING)
        return {} if row is None else dict(unpack(row))

    def observers(self) -> set[str]:
        """Return the node ids of the observers."""
        return {member.node_id for member in self.members().values() if member.role == "observer"}

    def member(self, node_id: str) -> Member | None:
        """Return the member with this id, even if it was removed."""
        return self._read(MEMBERS, node_id.encode(), Member)

    def members(self) -> dict[str, Member]:
        """Return all members by node id, removed ones included."""
        rows = self.scan(MEMBERS, limit=MAX_REMOVED_MEMBERS + limits.VOTERS + limits.OBSERVERS + 1)
        members = [Member.unpack(value) for _, value in rows]
        return {member.node_id: member for member in members}

    def live_members(self) -> list[Member]:
        """Return the members that have not been removed, ordered by id. They are not necessarily up."""
        return [member for member in self.members().values() if member.role != "removed"]

    def invitations(self) -> list[Invitation]:
        """Return all stored invitations."""
        return [Invitation.unpack(value) for _, value in self.scan(TOKENS, limit=MAX_INVITATIONS)]

    def spare_invitations(self, name: str, time: int) -> list[Invitation]:
        """Return the open invitations for a member's name, which would admit a host as soon as the name is free."""
        unused = (each for each in self.invitations() if each.name == name and each.used_by is None)
        return [each for each in unused if not each.revoked and each.expires > time]

    def invitation(self, token_id: str) -> Invitation | None:
        """Return the invitation for `token_id`, or None if it is not stored."""
        return self._read(TOKENS, token_id.encode(), Invitation)

    def generation(self, number: int) -> Generation | None:
        """Return the generation with this number, or None if it is not stored."""
        return self._read(GENERATION, number.to_bytes(4, "big"), Generation)

    def active(self) -> Generation | None:
        """Return the generation in force, or None before the `genesis` command."""
        return self.generation(self.read_number("active"))

    def pending(self) -> Generation | None:
        """Return the generation that is being rolled out, if there is one."""
        return self.generation(self.read_number("pending"))

    def generations(self) -> list[Generation]:
        """Return the stored generations, oldest first."""
        return [Generation.unpack(value) for _, value in self.scan(GENERATION, limit=2 * MAX_OLD_GENERATIONS)]

    def reported(self) -> dict[str, list[str]]:
        """Return the features that each member has reported, by node id (see `features`)."""
        row = self.get(FACTS, b"features")
        return {} if row is None else dict(unpack(row))

    def enabled(self) -> list[str]:
        """Return the enabled features."""
        row = self.get(FACTS, b"enabled")
        return [] if row is None else list(unpack(row))

    def product_names(self) -> list[str]:
        """Return the product's current and former names while it is being renamed, and an empty list otherwise."""
        former = self.get(FACTS, FORMER_PRODUCT)
        info = self.info()
        if former is None or info is None:
            return []
        return [product_name(info.product), str(unpack(former))]

    def head(self) -> ManifestLink | None:
        """Return the newest link of the manifest chain, or None before the `genesis` command."""
        return self._read(CHAIN, self.read_number("head").to_bytes(8, "big"), ManifestLink)

    def chain_voters(self) -> dict[str, bytes]:
        """Return the voters that may endorse the next link of the chain, each with the fingerprint of its key."""
        head = self.head()
        return {} if head is None else dict(head.content().voters)

    def links(self) -> list[ManifestLink]:
        """Return the manifest chain, oldest link first."""
        return [ManifestLink.unpack(value) for _, value in self.scan(CHAIN, limit=MAX_CHAIN_LINKS + 1)]

    def amendment(self) -> Amendment | None:
        """Return the amendment that is being endorsed, if there is one."""
        return self._read(FACTS, b"amendment", Amendment)

    def check_name_free(self, name: str) -> None:
        """Raise `Rejected` if a member already has this name."""
        if any(member.name == name for member in self.live_members()):
            raise rejected(
                "name-taken",
                f"{name} is a member already",
                subject=name,
                remedy="remove it first, or choose another name",
            )

    def check_address_free(self, host: str, port: int, node_id: str) -> None:
        """Raise `Rejected` if a member other than `node_id` already has this address."""
        for member in self.live_members():
            if member.node_id != node_id and (member.host, member.port) == (host, port):
                raise rejected("address-taken", f"a member is at {host}:{port} already", subject=f"{host}:{port}")

    def check_room_for_voter(self, name: str) -> None:
        """Raise `Rejected` if the cluster already has the maximum number of voters and learners."""
        voters_and_learners = [member for member in self.live_members() if member.role != "observer"]
        if len(voters_and_learners) >= limits.VOTERS:
            raise rejected(
                "full",
                f"a cluster has at most {limits.VOTERS} voters",
                subject=name,
                remedy="make another one an observer first: raftcluster members role NAME observer",
            )

    def check_room_for_observer(self, name: str) -> None:
        """Raise `Rejected` if the cluster already has the maximum number of observers."""
        # A member that is being demoted already counts as an observer.
        if len(self.observers()) + bool(self.demoting()) >= limits.OBSERVERS:
            raise rejected(
                "full",
                f"a cluster has at most {limits.OBSERVERS} observers",
                subject=name,
                remedy="remove one first",
            )

    def check_member(self, node_id: str) -> Member:
        """Return the live member with this id. Raises `Rejected` if there is none."""
        member = self.member(node_id) if 1 <= len(node_id) <= 64 else None
        if member is None or member.role == "removed":
            raise rejected("no-member", f"{node_id} is no member", subject=node_id)
        return member

    def check_pending(self, number: int) -> Generation:
        """Return the pending generation. Raises `Rejected` unless it has this number."""
        pending = self.pending()
        if pending is None or pending.number != number:
            raise rejected("not-under-way", f"generation {number} is not under way", subject=str(number))
        return pending


class WritableClusterTables(ClusterTables):
    """Reads and writes rows of the cluster's tables inside `apply`."""

    def __init__(self, tables: Tables) -> None:
        super().__init__(tables)
        self.put = tables.put
        self.delete = tables.delete

    def put_number(self, name: str, value: int) -> None:
        """Set a number in `facts`."""
        self.put(FACTS, name.encode(), pack(value))

    def put_member(self, member: Member) -> None:
        """Store a member."""
        self.put(MEMBERS, member.node_id.encode(), member.pack())

    def put_standing(self, node_id: str, request: bytes | None) -> None:
        """Store a member's standing request, or delete it if `request` is None. Also drops those of former members."""
        other_ids = {member.node_id for member in self.live_members()} - {node_id}
        requests = {other_id: pem for other_id, pem in self.standing().items() if other_id in other_ids}
        if request is not None:
            requests[node_id] = request
        self.put(FACTS, STANDING, pack(dict(sorted(requests.items()))))

    def put_invitation(self, token: Invitation) -> None:
        """Store an invitation."""
        self.put(TOKENS, token.token_id.encode(), token.pack())

    def revoke_spare_invitations(self, name: str, time: int) -> None:
        """Revoke the `spare_invitations`, in the command that gives up the name."""
        for token in self.spare_invitations(name, time):
            self.put_invitation(replace(token, revoked=True))

    def put_generation(self, generation: Generation) -> None:
        """Store a generation."""
        self.put(GENERATION, generation.number.to_bytes(4, "big"), generation.pack())

    def put_link(self, sequence: int, link: ManifestLink) -> None:
        """Append a link to the manifest chain. If the chain then exceeds `MAX_CHAIN_LINKS`, delete its oldest link."""
        self.put(CHAIN, sequence.to_bytes(8, "big"), link.pack())
        self.put_number("head", sequence)
        rows = self.scan(CHAIN, limit=MAX_CHAIN_LINKS + 1)
        if len(rows) > MAX_CHAIN_LINKS:
            self.delete(CHAIN, rows[0][0])


@dataclass(frozen=True, slots=True)
class ClusterView:
    """A point-in-time copy of the cluster's current state.

    It omits the invitations, the audit trail, past generations and older links of the manifest chain. To get one, pass
    `ClusterView.read` to `Host.query`.
    """

    info: ClusterFacts | None
    revision: int
    """Counter that each successful `cluster` command increments. It orders views, even across restarts."""
    members: dict[str, Member]
    active: Generation | None
    pending: Generation | None
    destruction: Destruction | None
    time: int
    """Cluster time in milliseconds."""
    removing: str = ""
    """Node id of the member that is being removed, or "" if there is none."""
    head: ManifestLink | None = None
    """The newest link of the manifest chain."""
    amendment: Amendment | None = None
    aborted: int = 0
    """Cluster time at which a generation was last aborted, or 0 if none ever was."""
    newest: int = 0
    """The highest generation number used so far."""
    reported: Mapping[str, Sequence[str]] = field(default_factory=dict)
    """The features that each member has reported, by node id."""
    enabled: Sequence[str] = ()
    """The enabled features."""
    invited: int = 0
    """Number of open invitations, whose hosts could still join in the pending generation.

    It is 0 unless that generation is in the `collect` phase and already has a joiner.
    """
    products: Sequence[str] = ()
    """The product's valid names while it is being renamed."""
    demoting: str = ""
    """Node id of the member that is being demoted to observer, or "" if there is none."""
    standing: Mapping[str, bytes] = field(default_factory=dict)
    """The standing certificate request of each member that is or was an observer, by node id."""
    renewal_failed: bool = False
    """True if the newest generation was aborted even though it was allowed to exclude late members (not `patient`)."""
    aborted_generation: Generation | None = None
    """The newest generation, if it was aborted."""
    is_dismantled: bool = False
    """True if the members keep their data in the `destruction`."""
    queue_keeper: str = ""
    """Node id of the first member that has claimed the items of the queues in a dismantling, or "" if none has."""

    @classmethod
    def read(cls, tables: ReadTables, time: int) -> Self:
        """Build a view from the current tables."""
        cluster = ClusterTables(tables)
        pending = cluster.pending()
        invited = 0
        if pending is not None and pending.phase == "collect" and pending.joiners:
            for token in cluster.invitations():
                if not token.revoked and token.used_by is None and token.expires > time:
                    invited += 1
        active = cluster.active()
        newest = cluster.read_number("last")
        is_aborted = pending is None and active is not None and newest > active.number
        aborted = cluster.generation(newest) if is_aborted else None
        return cls(
            info=cluster.info(),
            revision=cluster.read_number("revision"),
            members=cluster.members(),
            active=active,
            pending=pending,
            destruction=cluster.destruction(),
            time=time,
            removing=cluster.removing(),
            head=cluster.head(),
            amendment=cluster.amendment(),
            aborted=cluster.read_number("aborted"),
            newest=newest,
            reported=cluster.reported(),
            enabled=cluster.enabled(),
            invited=invited,
            products=cluster.product_names(),
            demoting=cluster.demoting(),
            standing=cluster.standing(),
            renewal_failed=aborted is not None and not aborted.patient,
            aborted_generation=aborted,
            is_dismantled=cluster.is_dismantled(),
            queue_keeper=cluster.queue_keeper(),
        )

    def live(self) -> dict[str, Member]:
        """Return the members that have not been removed, by node id. They are not necessarily up."""
        return {node_id: member for node_id, member in self.members.items() if member.role != "removed"}

    def observers(self) -> set[str]:
        """Return the node ids of the observers."""
        return {node_id for node_id, member in self.members.items() if member.role == "observer"}

    def chain_voters(self) -> Mapping[str, bytes]:
        """Return the voters that may endorse the next link of the chain, each with the fingerprint of its key."""
        return {} if self.head is None else self.head.content().voters

    def minted_generations(self) -> list[Generation]:
        """Return the generation in force, followed by the pending one if it has been minted."""
        generations = (self.active, self.pending)
        return [generation for generation in generations if generation is not None and generation.root]

    def awaited(self) -> set[str]:
        """Return the ids of the nodes that the pending generation waits for: its `members`, except observers."""
        return set() if self.pending is None else set(self.pending.members) - self.observers()

    def away(self, voters: Collection[str]) -> list[Member]:
        """In a cluster of two voters, return the member that gave up its vote for a planned stop.

        The list has at most one item. `voters` are the Raft engine's voters, which then consist of the other member
        alone. `raftcluster.node.planned_stop` describes this state.
        """
        # Such a member is still a voter according to its row, but no longer in the engine.
        by_row = [member for member in self.members.values() if member.role == "voter"]
        if len(by_row) != 2 or len(voters) != 1:
            return []
        absent = [member for member in by_row if member.node_id not in voters and member.node_id != self.removing]
        return absent if len(absent) == 1 else []

    def certified_removed(self) -> list[str]:
        """Return the names of removed members that have a certificate of the generation in force, or a later one."""
        number = self.active.number if self.active is not None else 0
        removed = [member for member in self.members.values() if member.role == "removed"]
        return sorted(member.name for member in removed if member.generation >= number)

    def named(self, name: str) -> Member | None:
        """Return the live member that has this name or node id, if there is one."""
        for member in self.live().values():
            if name in (member.name, member.node_id):
                return member
        return None


# ---- argument validation


def of_kind(value: Value, kind: object) -> bool:
    """Return True if `value` has type `kind`.

    Unlike with `isinstance`, a bool is not an int. A string must also fit in `TEXT_BYTES` bytes of UTF-8, because it
    may become a key or a row.
    """
    if isinstance(value, bool):
        return kind is bool
    if isinstance(value, str) and len(value.encode("utf-8", "surrogatepass")) > TEXT_BYTES:
        return False
    return isinstance(value, kind)  # type: ignore[arg-type]


def expect(values: Value, kinds: tuple[type, ...]) -> list[Value]:
    """Return `values`. Raises `Rejected` unless it is a list whose items have exactly the types in `kinds`."""
    if not isinstance(values, list) or len(values) != len(kinds) or not all(map(of_kind, values, kinds, strict=True)):
        raise rejected("malformed", "malformed arguments")
    return values


def check_name(name: str) -> None:
    """Raise `Rejected` unless `name` is a lowercase host name."""
    if not _is_name(name):
        raise rejected("bad-name", f"{name[:80]!a} is no host name in lower case", subject=name[:80])


def check_new_name(name: str) -> None:
    """Like `check_name`, for a name that a user has given. The text of a rejection in `apply` must not change."""
    if not _is_name(name):
        remedy = f"use at most {limits.NAME_BYTES} letters, digits, dots and hyphens"
        raise rejected("bad-name", f"{name[:80]!a} is not a host name", subject=name[:80], remedy=remedy)


def _is_name(name: str) -> bool:
    return len(name) <= limits.NAME_BYTES and _NAME.fullmatch(name) is not None


def check_address(host: str, port: int) -> None:
    """Raise `Rejected` if the address is malformed and so cannot be dialed."""
    if not 1 <= len(host) <= limits.NAME_BYTES or not host.isascii() or not host.isprintable() or " " in host:
        raise rejected("bad-address", f"{host[:80]!a} is no host", subject=host[:80])
    if not 1 <= port <= 65_535:
        raise rejected("bad-address", f"{port} is no port", subject=host)


def check_endorsement(voters: Mapping[str, bytes], node_id: str, endorsement: Value) -> None:
    """Raise `Rejected` if a member's endorsement is not acceptable.

    A voter must send [public key, signature], and any other member an empty list. `voters` has the fingerprint of each
    voter's key. Only the key is checked here, because `apply` must not depend on a cryptography library. The signature
    is verified by the nodes that follow the chain.
    """
    if node_id not in voters:
        if endorsement:
            raise rejected("no-voter", f"{node_id} is no voter of the manifest before", subject=node_id)
        return
    key, _ = expect(endorsement, (bytes, bytes))
    if sha256(key).digest() != voters[node_id]:
        raise rejected("pin", f"{node_id} endorses with a key that it is not known by", subject=node_id)
