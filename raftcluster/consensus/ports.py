"""Defines a replica's surroundings: the functions that it calls, its time-outs, its bounds and its observer."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import dataclass
from random import Random

from raftcluster.consensus.messages import Message
from raftcluster.internal import limits
from raftcluster.storage.ports import Entry


@dataclass(frozen=True, slots=True)
class Ports:
    """A replica reaches the outside world through these functions. None of them may block."""

    send: Callable[[str, Message], bool]
    """Queue a message on the link to a peer. Returns False if there is no link or its queue is full."""
    post: Callable[[Callable[[], None]], None]
    """Run a function on the tick thread soon. Any thread may call this."""
    fetch: Callable[[str], None]
    """Install a peer's snapshot in the store. `Replica.on_snapshot_done` must follow, even after a failure."""
    now: Callable[[], float]
    """Return monotonic seconds, by the same clock as the engine's."""
    boot: Callable[[], float]
    """Return CLOCK_BOOTTIME in milliseconds."""
    wall: Callable[[], float]
    """Return this host's wall clock in milliseconds."""
    random: Random
    """The replica draws all its random numbers from this, so that a simulation can repeat a run."""
    flush: Callable[[], None] = lambda: None
    """Send the queued messages now. The replica calls this before work that takes a while."""
    is_receiving: Callable[[], bool] = lambda: False
    """Return True while a long message is arriving, behind which heartbeats may wait."""
    advanced_ms: Callable[[], int] = lambda: 0
    """Return the sum of the jumps of cluster time that a test has asked for, which must be equal on all nodes.

    It is added to stamps and reads only, so the clocks that the nodes exchange do not jump.
    """
    round_trip: Callable[[str], float] = lambda peer: 0.0
    """Return the seconds of a round trip on the line to a peer, or 0 if they are not known."""
    has_received: Callable[[str, float], bool] = lambda peer, sent_until: True
    """Return True once a peer has read all that was sent to it until a past time, and its answers have arrived."""


@dataclass(frozen=True, slots=True)
class Timing:
    """Holds a replica's time-outs on a LAN, in seconds. `timeouts` lengthens them with the distance.

    `raftcluster.internal.limits` explains the defaults.
    """

    heartbeat: float = limits.HEARTBEAT_SECONDS
    """A leader sends each follower a message at least this often."""
    election_min: float = limits.ELECTION_MIN_SECONDS
    """A follower that hears no leader waits at least this long before it seeks an election."""
    election_max: float = limits.ELECTION_MAX_SECONDS
    """A follower that hears no leader waits at most this long, unless its disk is slow."""
    check_quorum: float = limits.CHECK_QUORUM_SECONDS
    """A leader steps down when no majority has answered it for this long."""
    checkpoint: float = limits.CHECKPOINT_SECONDS
    """At this interval a node writes a checkpoint if one is due, and otherwise only its commit index."""
    resend: float = limits.RESEND_SECONDS
    """A follower forwards an operation again when the leader has had it for this long, and there is no result."""
    compare: float = limits.COMPARE_SECONDS
    """The table comparer begins a round this often."""
    quiet_checkpoint: float = limits.QUIET_CHECKPOINT_SECONDS
    """A checkpoint is due when the last one is this old, however little has changed."""


@dataclass(frozen=True, slots=True)
class Bounds:
    """Bounds what a replica holds. `raftcluster.internal.limits` explains the defaults."""

    entry_bytes: int = limits.ENTRY_BYTES
    """The operations of one entry have at most this many bytes, unless a single one is larger."""
    entry_operations: int = limits.ENTRY_OPERATIONS
    """An entry holds at most this many operations."""
    append_bytes: int = limits.APPEND_BYTES
    """A message with entries or forwarded operations ends with the one that reaches this size."""
    in_flight: int = limits.ENTRIES_IN_FLIGHT
    """On a LAN, a leader appends no operations while it has this many entries that it has not applied."""
    pending: int = limits.PENDING_COMMANDS
    """New calls fail while this many commands of this node wait for their results."""
    pending_bytes: int = limits.PENDING_BYTES
    """New calls also fail while the waiting operations have this many bytes."""
    queue: int = limits.LEADER_QUEUE_OPERATIONS
    """A leader drops further operations while this many wait for an entry. Their senders repeat them."""
    queue_bytes: int = limits.LEADER_QUEUE_BYTES
    """A leader also drops operations while those that wait have this many bytes."""
    checkpoint_keys: int = limits.CHECKPOINT_KEYS
    """A checkpoint is due when this many keys have changed since the last one, or this many entries were applied."""
    overlay_keys: int = limits.OVERLAY_KEYS
    """Nothing is applied while this many changed keys are in memory."""
    ring: int = limits.RING_RESULTS
    """The results of this many commands are kept, so that a repeated command is not applied twice."""
    keep_entries: int = limits.LOG_KEEP_ENTRIES
    """The log keeps this many entries behind a checkpoint, even if no member is known to need them."""
    keep_bytes: int = limits.LOG_KEEP_BYTES
    """The log keeps fewer of those entries if it would otherwise exceed this size."""
    compare_rows: int = limits.COMPARE_ROWS
    """Each round of the table comparer advances its pass through the tables by at most this many rows."""
    hold_bytes: int = limits.LOG_HOLD_BYTES
    """The log is kept for members that lack it until it takes this much memory."""
    absent_seconds: float = limits.LOG_ABSENT_SECONDS
    """The log is kept for an absent member for this long."""


@dataclass(slots=True)
class Observer:
    """A replica reports to these callbacks. They run on the tick thread, so they must only take a note or signal."""

    on_applied: Callable[[Entry, Collection[str]], None] = lambda entry, machines: None
    """Receives each applied entry, with the names of the machines that had a command in it.

    After a snapshot is installed, it receives the entry at the snapshot's index and the names of all machines.
    """
    on_role: Callable[[], None] = lambda: None
    """Is called when this node's role, or the leader that it knows, has changed."""
    on_health: Callable[[str, str], None] = lambda health, detail: None
    """Receives the storage's new health (`ok`, `full` or `failed`) and a text with the details."""
    on_checkpoint: Callable[[], None] = lambda: None
    """Is called when reads of the store show a new checkpoint or snapshot."""
    on_written: Callable[[Mapping[str, Iterable[bytes]]], None] = lambda keys: None
    """Receives the keys that were written lately, by table, whenever a checkpoint begins or is put off.

    The keys can be read only during the call.
    """
    on_snapshot: Callable[[], None] = lambda: None
    """Is called when a peer's tables have replaced those on this node's disk."""
