"""The protocol between nodes: the types of all messages on a link, and their validation.

A message is a dict, packed with msgpack, whose key `type` says which of the classes below describes it. A tuple is sent
as an array and arrives as a list, so handlers only unpack or index it. Section numbers are those of Ongaro's thesis.

A member with a valid certificate may still be buggy or hostile. So `check` validates each message against its type
before anything acts on it, and no handler fails halfway. Unknown message types and fields are refused: see "Changing
the wire" in docs/contributing/compatibility.md. A field that may be None may also be missing, so read it with `get`.
"""

# The checks are derived from the annotations, so this module must not postpone their evaluation.

from typing import Annotated, Any, Literal, NotRequired, TypedDict, final, get_args

from raftcluster.consensus import field_checks
from raftcluster.consensus.field_checks import Check, MaxItems
from raftcluster.errors import FrameError
from raftcluster.internal import limits
from raftcluster.storage.ports import Entry

ADDED = ("evidence", "compare", "digests", "alarms", "planned_stop", "prospect", "position", "log_end")
"""Message types that a peer need not know, so that a release can add one.

A node announces them in the `messages` field of its hello. Each type is sent only to peers that announced it.
"""
TERM_LEAP = 2**32
"""Maximum amount by which a message's term may exceed the receiver's. That many elections would take decades.

Terms never decrease, so without this bound a single message with the maximum term would disable the cluster for good.
"""

# Types of fields.

Number = Annotated[int, field_checks.is_number]
"""A non-negative integer, such as a term or a log index."""
NumberPair = Annotated[tuple[int, int], field_checks.is_number_pair]
Time = Annotated[float, field_checks.is_time]
"""A non-negative time or duration. Each field states its unit."""
NodeId = Annotated[str, field_checks.is_name]
Text = Annotated[str, field_checks.is_text]
"""A short, non-empty string that is safe to log."""
Line = Annotated[str, field_checks.is_line]
"""A line that is safe to log, and may be empty."""
Span = Annotated[tuple[str, bytes, bytes | None], field_checks.is_span]
"""The (table, start, stop) of a `table_comparer.KeySpan`."""
AlarmFields = tuple[Text, Line, Line, Line]
"""The (code, subject, text, remedy) of a `ClusterAlarm`."""
AlarmReport = tuple[
    NodeId, Time, Annotated[list[AlarmFields], MaxItems(limits.ALARMS)], list[NodeId], bool, Line, Number
]
"""A member, the age of its report in seconds, and the report's (alarms, links, has_command, announcer, digest)."""
LedgerRow = tuple[Number, bool, bool, AlarmFields]
"""The (number, is_raised, is_published, alarm) of an `AlarmChange`."""
StopStep = Literal["stopping", "confirmed", "back"]


# Log replication (3.5, 5.1), handled by `guard` and the engine.


class _AppendHeader(TypedDict):
    """The fields that both forms of an *append* have."""

    type: Literal["append_entries"]
    term: Number
    """The leader's term."""
    commit_index: Number
    """The leader's commit index."""
    seq: Number
    """Sequence number among the leader's appends to this peer, which the acknowledgment echoes."""
    time: NotRequired[Time | None]
    """Cluster time at sending, in milliseconds, if the leader knows it."""
    fresh: NotRequired[Time]
    """Cluster time at which a quorum last knew of no later leader, in milliseconds."""


@final
class AppendEntries(_AppendHeader):
    """A leader's request to append entries. Without entries, it is a heartbeat or a notice of the commit index."""

    entries: Annotated[list[Entry], field_checks.is_entry_list]
    """Consecutive entries, each as (command, index, term)."""
    prevLogIdx: Number | None
    """Index of the entry before `entries`. None if the leader's log lacks that entry; `entries` is then empty."""
    prevLogTerm: Number | None
    """Term of that entry. None only if `prevLogIdx` is."""


@final
class SnapshotOffer(_AppendHeader):
    """A leader's append to a peer that needs compacted entries. The peer then fetches a snapshot over a stream."""

    offer: NumberPair
    """The (index, term) of the second entry of the leader's log. A peer that has committed it needs no snapshot."""


Append = AppendEntries | SnapshotOffer


class Acknowledgment(TypedDict):
    """A follower's reply to an append."""

    type: Literal["next_node_idx"]
    term: Number
    """The follower's term."""
    next_node_idx: Number
    """The next index that the follower wants."""
    reset: bool
    """Whether the append failed the consistency check, so that the leader must move nextIndex to `next_node_idx`."""
    success: bool
    """Whether the entries before `next_node_idx` match the leader's, and are durable on the follower."""
    seq: NotRequired[Number]
    """Sequence number of the append."""
    wall: NotRequired[Time | None]
    """The follower's wall clock in milliseconds. Only some acknowledgments have it."""
    time: NotRequired[Annotated[tuple[float, int], field_checks.is_known_time] | None]
    """The follower's estimate of cluster time, as the (time, term) of a `cluster_time.Known`. Sent with `wall`."""


# Elections (3.4, 9.6) and leadership transfer (3.10), handled by `election`, `leadership`, `guard` and the engine.


class RequestVote(TypedDict):
    """A candidate's request for a vote."""

    type: Literal["request_vote"]
    term: Number
    """The candidate's term."""
    last_log_index: Number
    """Index of the candidate's last entry."""
    last_log_term: Number
    """Term of the candidate's last entry."""
    transfer: NotRequired[bool]
    """Whether the leader asked the candidate to take over. If so, nodes vote even though they hear that leader."""


class Vote(TypedDict):
    """A granted vote. There is no message for a refused one."""

    type: Literal["response_vote"]
    term: Number
    """The term of the request."""


class PreVote(TypedDict):
    """A voter's question whether it would get the receiver's vote. It changes nobody's term."""

    type: Literal["pre_vote"]
    term: Number
    """The term in which the sender would campaign, which is one more than its own."""
    index: Number
    """Index of the sender's last entry."""
    last_term: Number
    """Term of the sender's last entry."""
    round: Number
    """Number of the sender's attempt, or `election.PROBE`."""


class PreVoteGrant(TypedDict):
    """A positive reply to `PreVote`."""

    type: Literal["pre_vote_grant"]
    term: Number
    """The term of the request."""
    round: Number
    """The round of the request."""


class CurrentTerm(TypedDict):
    """The reply to an append, a vote request or a pre-vote of an old term."""

    type: Literal["term"]
    term: Number
    """The sender's term, which the receiver adopts."""


class Transfer(TypedDict):
    """A follower's request that the leader hand over the leadership."""

    type: Literal["transfer"]
    target: NodeId | None
    """The successor, or None to let the leader choose."""


class TimeoutNow(TypedDict):
    """A leader's request that the receiver campaign immediately, without a pre-vote."""

    type: Literal["timeout_now"]
    term: Number
    """The leader's term."""


# Callers' commands (6.2) and linearizable reads (6.4), handled by `replica` and `queries`.


class Forward(TypedDict):
    """A follower's operations for the leader to append. There is no reply: the follower finds them in the log."""

    type: Literal["forward"]
    operations: Annotated[list[bytes], field_checks.is_operation_list]
    """Packed operations; see `operations`."""


class ReadIndex(TypedDict):
    """A follower's request for the index that it must apply before a read."""

    type: Literal["read_index"]
    number: Number
    """The follower's number for this request."""


class ReadAt(TypedDict):
    """The reply to `ReadIndex`."""

    type: Literal["read_at"]
    number: Number
    """The number of the request."""
    index: Number | None
    """The read index, or None if the sender could not confirm that it is the leader."""


class ReadProbe(TypedDict):
    """A leader's request that a voter confirm its leadership, before it gives out a read index."""

    type: Literal["read_probe"]
    term: Number
    """The leader's term."""
    number: Number
    """Sequence number of the probe."""


class ReadAck(TypedDict):
    """A voter's confirmation of a `ReadProbe`, and thereby of all earlier ones."""

    type: Literal["read_ack"]
    term: Number
    """The term of the probe, which is also the voter's."""
    number: Number
    """The number of the probe."""


# Messages beyond Raft, which are listed in `ADDED`.


class DiskEvidence(TypedDict):
    """What the sender knows about the members' disks; see `rollback_detector`."""

    type: Literal["evidence"]
    term: Number
    """The sender's term."""
    evidence: Annotated[dict[str, object], field_checks.is_evidence]
    """The fields of a `receipts.Evidence`."""
    digests: Annotated[list[NumberPair], MaxItems(limits.EVIDENCE_DIGESTS)]
    """The (index, digest) of each of the sender's last committed entries."""
    checked: bool
    """Whether the sender has examined the receiver's evidence on this link."""


class Compare(TypedDict):
    """A leader's request for the digests of some rows; see `table_comparer`."""

    type: Literal["compare"]
    number: Number
    """Random number that identifies the round."""
    index: Number
    """The applied index at which to compute the digests."""
    slice: list[Span]
    """The next spans of the pass through all tables."""
    extra: list[Span]
    """The spans that differed in the last round, and a sample of recently written rows."""
    undecided: list[Annotated[tuple[Span, list[list[str]], list[str]], field_checks.is_disagreement]]
    """Persistent differences that led to no exclusion, each as the (span, groups, copies) of a `Disagreement`."""
    unanimous: bool
    """Whether all voters took part in the last round and agreed."""


class Digests(TypedDict):
    """The reply to `Compare`."""

    type: Literal["digests"]
    number: Number
    """The number of the round."""
    digests: list[bytes | None] | None
    """A digest for each span of `slice` and `extra`, with None for an unknown table.

    There is no list if the sender is past the index, or does not take the receiver for the leader.
    """
    copied: list[Text]
    """Tables that the sender got from a snapshot, which do not count toward a majority."""


class Prospect(TypedDict):
    """A voter's report to the leader on how well it could lead; see `placement`."""

    type: Literal["prospect"]
    fit: bool
    """Whether the sender could take over now."""
    distances: list[tuple[NodeId, Time | None]]
    """Each voter that is linked to the sender, with the round-trip time in seconds if that is known."""


class PositionReport(TypedDict):
    """A member's notice of which entries it may still need; see `retention`."""

    type: Literal["position"]
    index: Number
    """Index of the sender's last checkpoint."""


class Alarms(TypedDict):
    """The alarms that a member knows of; see `node.alarms.tracker`."""

    type: Literal["alarms"]
    reports: list[AlarmReport]
    """The sender's own report, followed by those that it relays."""
    ledger: Annotated[list[LedgerRow], MaxItems(limits.ALARMS)]
    """The sender's ledger of announced alarms. Empty if the receiver has the same one."""


class LogEnd(TypedDict):
    """The end of a member's log, sent while it has no leader; see `node.alarms.log_ends`."""

    type: Literal["log_end"]
    commit_index: Number
    """The sender's commit index."""
    last_index: Number
    """Index of the sender's last entry."""


class StopNotice(TypedDict):
    """A step in giving up a vote for a planned stop, or in getting it back; see `node.planned_stop`."""

    type: Literal["planned_stop"]
    step: StopStep
    """`stopping` or `back` from the node concerned, or `confirmed` from the leader."""


ElectionMessage = RequestVote | Vote | PreVote | PreVoteGrant | CurrentTerm | Transfer | TimeoutNow
ReadMessage = ReadIndex | ReadAt | ReadProbe | ReadAck
AddedMessage = DiskEvidence | Compare | Digests | Prospect | PositionReport | Alarms | LogEnd | StopNotice
Message = Append | Acknowledgment | ElectionMessage | Forward | ReadMessage | AddedMessage
"""Any message on a link."""


# The engine's own forms of three messages. They never cross a link: the guard converts them.


@final
class EngineAppend(TypedDict):
    """`AppendEntries` without the fields that the guard adds."""

    type: Literal["append_entries"]
    term: int
    commit_index: int
    entries: list[Entry]
    prevLogIdx: int | None
    prevLogTerm: int | None


@final
class EngineSnapshot(TypedDict):
    """The engine's attempt to send a snapshot, which becomes a `SnapshotOffer`."""

    type: Literal["append_entries"]
    term: int
    commit_index: int
    serialized: object
    """The adapter's placeholder for the snapshot's data."""


class EngineAcknowledgment(TypedDict):
    """`Acknowledgment` without the fields that the guard adds."""

    type: Literal["next_node_idx"]
    next_node_idx: int
    reset: bool
    success: bool


EngineMessage = EngineAppend | EngineSnapshot | EngineAcknowledgment | RequestVote | Vote | TimeoutNow
"""Any message between the engine and the guard."""


# Validation.


def kind_of(message_class: type) -> str:
    """Return the value of the key `type` in messages of this class."""
    kind: str = get_args(message_class.__annotations__["type"])[0]
    return kind


def _checks_of(kind: str, *, only_required: bool) -> dict[str, Check]:
    """Return the checks for a message type, by field. A field is required if all forms of the message require it."""
    forms = [each for each in get_args(Message) if kind_of(each) == kind]
    return {
        field: field_checks.derive(field_type)
        for form in forms
        for field, field_type in form.__annotations__.items()
        if not only_required or (field != "type" and all(field in each.__required_keys__ for each in forms))
    }


_KNOWN = {kind: _checks_of(kind, only_required=False) for kind in map(kind_of, get_args(Message))}
"""All fields that each message type may have, with their checks."""
_REQUIRED = {kind: _checks_of(kind, only_required=True) for kind in _KNOWN}
"""The required fields of each message type, other than `type`. A field whose check accepts None may be omitted."""


def check(message: Any, term: int) -> Message:
    """Validate a message to a node whose current term is `term`, and return it.

    Raises `FrameError`, naming the malformed field.
    """
    kind = message.get("type") if isinstance(message, dict) else None
    required = _REQUIRED.get(kind) if isinstance(kind, str) else None
    if kind is None or required is None:
        raise FrameError(f"unknown message {kind!r:.80}", subject="message")
    if not required.keys() <= message.keys():
        for field, is_required_valid in required.items():
            if field not in message and not is_required_valid(None):
                raise FrameError(f"{kind}: field {field!r} is None", subject="message")
    known = _KNOWN[kind]
    for field, value in message.items():
        is_valid = known.get(field)
        if is_valid is None or not is_valid(value):
            raise FrameError(f"{kind}: field {field!r} is {value!r:.60}", subject="message")
    if message.get("term", 0) > term + TERM_LEAP:
        raise FrameError(f"{kind}: term {message['term']} is too far ahead of {term}", subject="message")
    if kind == "append_entries" and "offer" not in message:
        previous: Any = message.get("prevLogIdx")
        previous_term: Any = message.get("prevLogTerm")
        if previous is not None and not field_checks.is_number(previous_term):
            raise FrameError(f"{kind}: field 'prevLogTerm' is {previous_term!r:.60}", subject="message")
        if "entries" not in message or not _can_follow(message["entries"], previous, previous_term, message["term"]):
            raise FrameError(f"{kind}: entries do not follow {previous!r} in term {message['term']}", subject="message")
    # This is where a received value gets its type. `cast` would cost a call for each message.
    valid: Message = message  # pyright: ignore[reportAssignmentType]
    return valid


def _can_follow(entries: list[Entry], previous: int | None, previous_term: int, term: int) -> bool:
    """Return True if `entries` can follow index `previous` in the log of a leader of `term`.

    Their indexes must be contiguous, and their terms must neither decrease nor exceed `term`.
    """
    if previous is None:
        return not entries
    for expected_index, (_, index, entry_term) in enumerate(entries, previous + 1):
        if index != expected_index or not previous_term <= entry_term <= term:
            return False
        previous_term = entry_term
    return previous_term <= term
