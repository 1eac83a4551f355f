"""A replica's environment: the functions that it calls, its timeouts, its limits and its observer."""

from collections.abc import Callable, Collection
from dataclasses import dataclass
from random import Random

from raftcluster.consensus.messages import Message
from raftcluster.internal import limits
from raftcluster.storage.ports import Entry


@dataclass(frozen=True, slots=True)
class Ports:
    """The functions through which a replica reaches the outside world. None of them may block."""

    send: Callable[[str, Message], bool]
    """Queue a message on the link to a peer. Returns False if there is no link or its queue is full."""
    post: Callable[[Callable[[], None]], None]
    """Run a function on the tick thread soon. Any thread may call this."""
    fetch: Callable[[str], None]
    """Start fetching a peer's snapshot into the store.

    `Replica.on_snapshot_done` must be called when the fetch ends, even if it fails.
    """
    now: Callable[[], float]
    """Return monotonic time in seconds, from the same clock that the engine uses."""
    boot: Callable[[], float]
    """Return CLOCK_BOOTTIME in milliseconds."""
    wall: Callable[[], float]
    """Return this host's wall clock in milliseconds."""
    random: Random
    """The source of all of the replica's random numbers, so that a simulation can reproduce a run."""
    flush: Callable[[], None]
    """Send the queued messages now. The replica calls this before lengthy work."""
    is_receiving: Callable[[], bool]
    """Return True while a long message is arriving, which may delay the heartbeats behind it."""
    advanced_ms: Callable[[], int]
    """Return the total of the jumps in cluster time that a test has requested, in milliseconds.

    The total must be equal on all nodes. It is added only to entry stamps and to the time that reads see, so the clock
    values that the nodes exchange do not jump.
    """
    round_trip: Callable[[str], float]
    """Return the round-trip time to a peer in seconds, or 0 if it is unknown."""
    has_received: Callable[[str, float], bool]
    """Return True once a peer has read all that was sent to it before `sent_until`, and its replies have arrived."""


@dataclass(frozen=True, slots=True)
class Timing:
    """A replica's timeouts on a LAN, in seconds. The module `timeouts` lengthens some of them on high-latency links.

    `raftcluster.internal.limits` explains the defaults.
    """

    heartbeat: float = limits.HEARTBEAT_SECONDS
    """Maximum interval between a leader's messages to each follower, except observers and far voters."""
    election_min: float = limits.ELECTION_MIN_SECONDS
    """Lower bound of the election timeout: how long a follower that hears no leader waits before it campaigns."""
    election_max: float = limits.ELECTION_MAX_SECONDS
    """Upper bound of the election timeout. A slow disk extends it."""
    check_quorum: float = limits.CHECK_QUORUM_SECONDS
    """Time without an answer from a majority after which a leader steps down."""
    checkpoint: float = limits.CHECKPOINT_SECONDS
    """Interval at which a node checks whether a checkpoint is due. If none is, it saves its commit index instead."""
    resend: float = limits.RESEND_SECONDS
    """How long a follower waits for a result before it resends an operation that the leader has received."""
    compare: float = limits.COMPARE_SECONDS
    """Interval between rounds of the table comparer."""
    quiet_checkpoint: float = limits.QUIET_CHECKPOINT_SECONDS
    """Maximum age of the last checkpoint before a new one is due, however little has changed."""


@dataclass(frozen=True, slots=True)
class Bounds:
    """Limits on what a replica holds. `raftcluster.internal.limits` explains the defaults."""

    entry_bytes: int = limits.ENTRY_BYTES
    """Maximum total size of the operations in one entry. A larger operation gets an entry of its own."""
    entry_operations: int = limits.ENTRY_OPERATIONS
    """Maximum number of operations in one entry."""
    append_bytes: int = limits.APPEND_BYTES
    """Soft limit on the size of a message with entries or forwarded operations. The last item may exceed it."""
    in_flight: int = limits.ENTRIES_IN_FLIGHT
    """Number of unapplied entries at which a leader on a LAN stops appending operations."""
    pending: int = limits.PENDING_COMMANDS
    """Limit on this node's commands that await results. Once it is reached, new calls fail."""
    pending_bytes: int = limits.PENDING_BYTES
    """Limit on the total size of the operations that await results. Once it is reached, new calls fail."""
    queue: int = limits.LEADER_QUEUE_OPERATIONS
    """Capacity of the leader's queue of operations. Further ones are dropped, and their senders retry them."""
    queue_bytes: int = limits.LEADER_QUEUE_BYTES
    """Capacity of the leader's queue in bytes. Once it is reached, further operations are dropped."""
    checkpoint_keys: int = limits.CHECKPOINT_KEYS
    """Threshold for a new checkpoint: the number of keys changed, or entries applied, since the last one."""
    overlay_keys: int = limits.OVERLAY_KEYS
    """Number of changed keys in memory at which the replica stops applying entries."""
    ring: int = limits.RING_RESULTS
    """Maximum number of command results kept so that a retried command is not applied twice."""
    keep_entries: int = limits.LOG_KEEP_ENTRIES
    """Number of entries retained behind a checkpoint, even if no member is known to need them."""
    keep_bytes: int = limits.LOG_KEEP_BYTES
    """Log size above which fewer than `keep_entries` entries are retained, unless a member needs them."""
    compare_rows: int = limits.COMPARE_ROWS
    """Maximum number of rows that the table comparer scans per round."""
    hold_bytes: int = limits.LOG_HOLD_BYTES
    """Maximum memory that the log may use to retain entries for members that lack them."""
    absent_seconds: float = limits.LOG_ABSENT_SECONDS
    """How long entries are retained for an absent member.

    For a member that already needs a snapshot, the time is capped at `limits.LOG_HOLD_SECONDS`.
    """


@dataclass(slots=True)
class Observer:
    """Callbacks for a replica's events. They run on the tick thread, so they must only record or signal the event."""

    on_applied: Callable[[Entry, Collection[str]], None]
    """Called with each applied entry, and the names of the machines that had a new command in it.

    After a snapshot is installed, it is called with the entry at the snapshot's index and the names of all machines.
    """
    on_role: Callable[[], None]
    """Called when this node's role, or the leader that it knows of, changes."""
    on_health: Callable[[str, str], None]
    """Called with the storage's new health (`ok`, `full` or `failed`) and a message with the details."""
    on_checkpoint: Callable[[], None]
    """Called when a new checkpoint or snapshot becomes visible to reads of the store."""
