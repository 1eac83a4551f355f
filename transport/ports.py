"""The transport's interface, `Links`, and the addresses, identities, peers and events that it uses."""

import re
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from typing import Final, NamedTuple, Protocol, Self

from raftcluster.codec import Value
from raftcluster.errors import Rejected

Address = tuple[str, int]
"""A (host, port) pair. The host is a name or an IP address."""

_NAME: Final = re.compile(r"[A-Za-z0-9](?:[A-Za-z0-9._-]{0,62}[A-Za-z0-9])?\Z")
_URI: Final = re.compile(r"raftcluster://([^/?#]+)/([1-9][0-9]{0,17})/([^/?#]+)\Z", re.ASCII)


@dataclass(frozen=True, slots=True)
class SubjectId:
    """The subject of a node's certificate. Its string form is the URI that is the certificate's only alternative name.

    Raises `Rejected` unless 1 <= generation < 10**18, and each id consists of 1 to 64 letters, digits, dots,
    underscores or hyphens, starting and ending with a letter or digit.
    """

    cluster_id: str
    generation: int
    node_id: str

    def __post_init__(self) -> None:
        for what, text in (("cluster id", self.cluster_id), ("node id", self.node_id)):
            if not _NAME.match(text):
                raise Rejected(f"{text!r} cannot be a {what}", subject=text, remedy="use letters, digits, . _ and -")
        if not 1 <= self.generation < 10**18:
            raise Rejected(
                f"{self.generation} is not a valid generation",
                subject=str(self.generation),
                remedy="generations start at 1",
            )

    def __str__(self) -> str:
        return f"raftcluster://{self.cluster_id}/{self.generation}/{self.node_id}"

    @classmethod
    def parse(cls, uri: str) -> Self:
        """Parse the URI. Raises `Rejected`."""
        found = _URI.match(uri)
        if not found:
            raise Rejected(f"{uri[:200]!r} does not identify a cluster node", subject="certificate")
        return cls(found[1], int(found[2]), found[3])


@dataclass(frozen=True, slots=True)
class Identity:
    """A node's certificate of one generation, with its private key."""

    cluster_id: str
    node_id: str
    generation: int
    certificate: bytes
    """The certificate as PEM."""
    key: bytes
    """The private key as unencrypted PEM."""

    def __repr__(self) -> str:
        return f"Identity({self.cluster_id!r}, {self.node_id!r}, generation {self.generation}, key=<hidden>)"


@dataclass(frozen=True, slots=True)
class Peer:
    """A member, as recorded in the replicated member table."""

    node_id: str
    address: Address
    """The member's advertised address, which may differ from the one that it listens on.

    It is resolved again for each connection.
    """
    pins: frozenset[bytes]
    """The SHA-256 of each public key accepted for this member. There are two during a change of generation."""
    name: str = ""

    @property
    def label(self) -> str:
        """The member's name for logs, or its id if the name is not known."""
        return self.name or self.node_id


class Up(NamedTuple):
    """Event: the link to `peer` is established. No message from an older link follows."""

    peer: str


class Down(NamedTuple):
    """Event: the link to `peer` has closed. Its unread and unsent messages are lost."""

    peer: str
    reason: str


class Message(NamedTuple):
    """Event: a message has arrived from `peer`."""

    peer: str
    value: dict[str, Value]


Event = Up | Down | Message


@dataclass(frozen=True, slots=True)
class LinkInfo:
    """The state of a link, for the node's status."""

    peer: str
    address: str
    """The peer's end of the connection."""
    dialled: bool
    """True on the node that opened the connection."""
    age: float
    """Seconds since the link was established."""
    generation: int
    """The generation of the peer's certificate."""
    own_generation: int
    """The generation of the certificate that this node uses on the link."""
    round_trip: float | None
    """Round-trip time of the last answered ping in seconds, or None before the first answer."""
    queued: int
    """Number of bytes accepted by `send` but not yet handed to the kernel."""
    hello: Mapping[str, Value]
    """The peer's hello, with fields such as its product and schema. It is never used to identify the peer."""
    distance: float | None = None
    """Minimum round-trip time over the last few minutes in seconds, as measured by the kernel, or None."""
    line_round_trip: float = 0.0
    """Current round-trip time of the network path in seconds, regardless of how busy the two nodes are.

    It is 0 if the kernel does not report it.
    """


class MessageStream(Protocol):
    """A blocking connection for a single exchange with one peer, independent of the links.

    Implemented by `stream.TlsStream`.
    """

    def send(self, value: Value) -> None: ...
    def receive(self, timeout: float) -> Value: ...
    def close(self) -> None: ...
    def abort(self) -> None: ...


class Links(Protocol):
    """One ordered link to each peer. See the package docstring for the guarantees.

    Only the tick thread may call `poll`, `send`, `flush`, `probe` and `drop`. Any thread may call the other methods.
    """

    @property
    def address(self) -> Address:
        """The address that this node listens on. Raises `Unavailable` before `start`."""

    @property
    def refusals(self) -> dict[str, int]:
        """The number of refused connections for each of the `refusals.REASONS`.

        A refused connection is counted on both sides.
        """

    def start(self) -> None:
        """Start listening and connecting. Raises `AddressInUse` or `MissingPrivilege` without starting anything."""

    def configure(self, peers: Mapping[str, Peer]) -> None:
        """Replace the set of members. This node's own entry is ignored.

        The next `poll` closes the links of removed members, and of those whose key is no longer pinned. Raises
        `Unavailable` if a thread cannot be started for a peer; in that case, retry the call.
        """

    def use(self, identity: Identity, roots: Sequence[bytes]) -> None:
        """Replace the identity and the trusted roots (PEM).

        This closes a link only if `roots` lacks the root of the peer's generation. Raises `Rejected`, and changes
        nothing, if the identity and the roots do not match.
        """

    def describe(self, about: Mapping[str, Value]) -> None:
        """Update the given fields of the hello, for new connections."""

    def take_caller(self) -> Address | None:
        """Return, once, the address of the last host that claimed to be a member with another root. It is unproven."""

    def set_unhurried(self, peers: Collection[str]) -> None:
        """Set the peers whose links are not urgent. Their dials are staggered; all others are dialed immediately."""

    def relink(self, peers: Collection[str]) -> None:
        """Replace the links to `peers` with new ones that use the current identity.

        Each old link is closed once its replacement is established.
        """

    def poll(self, timeout: float) -> list[Event]:
        """Write queued messages, wait up to `timeout` seconds for events, and return them in order.

        Raises `Excluded` if this node has no links and a member has refused it as a clone of a running node.
        """

    def probe(self, since: float) -> dict[str, float]:
        """Ping the linked peers. Return those that have not answered yet, each with its `Link.silence` in seconds.

        `since` is a past `time.monotonic` value. Any ping sent since then counts, so repeating the call does not send
        another ping.
        """

    def send(self, peer: str, message: Mapping[str, Value]) -> bool:
        """Queue a message. Returns False, and drops the message, if there is no link or its queue is full.

        Even a queued message is lost if the link fails. Raises `FrameError` if the message does not fit into a frame.
        """

    def flush(self) -> None:
        """Write as much queued data as the kernel accepts without blocking."""

    def drop(self, peer: str, reason: str) -> None:
        """Close the link to `peer` because of an invalid message. `Down` follows, then possibly a new link."""

    def wake(self) -> None:
        """Wake up a blocked `poll`."""

    def links(self) -> dict[str, LinkInfo]:
        """Return the established links."""

    def close(self) -> None:
        """Close everything and wait for the threads to exit. Idempotent."""
