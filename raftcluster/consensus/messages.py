"""Validates the messages between nodes, before anything acts on them.

A member with a valid certificate may still be defective or hostile. A message that passes has the right fields of the
right types, so that no handler fails half-way. Unknown messages and fields are refused, so a new type of message must
be listed in `ADDED`.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from raftcluster.consensus.cluster_time import CEILING_MS
from raftcluster.consensus.receipts import Evidence
from raftcluster.errors import FrameError
from raftcluster.internal import limits

Message = dict[str, Any]
"""A message has the key `type`, and the fields that `check` knows for that type."""

ADDED = ("evidence", "compare", "digests", "alarms", "planned_stop", "prospect", "position", "log_end")
"""The earliest build of 0.1 does not know these types.

A node's hello announces them in its field `messages`, and each is sent only to peers that have announced it.
"""

_Check = Callable[[Any], bool]

_MAX = 2**62
_ARRAY = (list, tuple)
LEAST_BYTES = 24
"""No operation is shorter, as its id alone has 16 bytes. A frame of shorter ones would keep the leader busy long."""
TERM_LEAP = 2**32
"""A message's term may be at most this far above the receiver's. So many elections would take decades.

Terms never fall, so without this bound a single message with the greatest term would end the cluster.
"""


def _is_number(value: Any) -> bool:
    return type(value) is int and 0 <= value < _MAX


def _is_flag(value: Any) -> bool:
    return type(value) is bool


def _is_time(value: Any) -> bool:
    return type(value) in (int, float) and 0 <= value <= CEILING_MS


def _is_name(value: Any) -> bool:
    return isinstance(value, str) and 0 < len(value) <= 64


def _is_number_pair(value: Any) -> bool:
    """Return True for two numbers, such as an entry's index and its term, or its index and its digest."""
    if not isinstance(value, _ARRAY) or len(value) != 2:
        return False
    first, second = value
    return _is_number(first) and _is_number(second)


def _is_known_time(value: Any) -> bool:
    """Return True for the fields of a `cluster_time.Known`, whose term may be -1."""
    if not isinstance(value, _ARRAY) or len(value) != 2:
        return False
    time, term = value
    return _is_time(time) and type(term) is int and -1 <= term < _MAX


def _is_entry_list(value: Any) -> bool:
    if not isinstance(value, _ARRAY):
        return False
    for entry in value:
        if not isinstance(entry, _ARRAY) or len(entry) != 3:
            return False
        command, index, term = entry
        if not isinstance(command, bytes) or not 0 < len(command) < limits.APPEND_BYTES:
            return False
        if not _is_number(index) or not _is_number(term):
            return False
    return True


def _is_operation_list(value: Any) -> bool:
    if not isinstance(value, _ARRAY):
        return False
    return all(isinstance(packed, bytes) and len(packed) >= LEAST_BYTES for packed in value)


def _is_digest_list(value: Any) -> bool:
    return isinstance(value, list) and len(value) <= limits.EVIDENCE_DIGESTS and all(map(_is_number_pair, value))


def _is_bytes(value: Any) -> bool:
    return isinstance(value, bytes)


def _is_evidence(value: Any) -> bool:
    return Evidence.from_value(value) is not None


def _is_text(value: Any) -> bool:
    """Return True for a short text that is safe to log, such as a table's name or a node's id."""
    return isinstance(value, str) and 0 < len(value) <= 128 and value.isprintable()


def _is_key(value: Any) -> bool:
    """Return True for a key, or for the first key after one, which is a byte longer."""
    return isinstance(value, bytes) and len(value) <= limits.KEY_BYTES + 1


def _is_span(value: Any) -> bool:
    """Return True for the fields of a `table_comparer.KeySpan`."""
    match value:
        case [table, start, stop]:
            if not _is_text(table) or not _is_key(start):
                return False
            return stop is None or (_is_key(stop) and start < stop)
    return False


def _is_disagreement(value: Any) -> bool:
    """Return True for the fields of a `table_comparer.Disagreement`."""
    match value:
        case [span, list(groups), copies]:
            is_node_list = _list_of(_is_text)
            return _is_span(span) and all(map(is_node_list, groups)) and is_node_list(copies)
    return False


def _is_line(value: Any) -> bool:
    return isinstance(value, str) and len(value) <= limits.ALARM_TEXT_LENGTH and value.isprintable()


def _list_of(check: _Check, most: int = 2 * limits.TABLES) -> _Check:
    """Return a check for a list of at most `most` items, each of which passes `check`."""
    return lambda value: isinstance(value, list) and len(value) <= most and all(map(check, value))


def _row_of(*checks: _Check) -> _Check:
    """Return a check for a list with one item for each of the `checks`, in their order."""
    return lambda value: (
        isinstance(value, list)
        and len(value) == len(checks)
        and all(is_valid(part) for is_valid, part in zip(checks, value, strict=True))
    )


def _or_none(check: _Check) -> _Check:
    """Return a check that accepts None, and whatever passes `check`."""
    return lambda value: value is None or check(value)


# These check the rows in which members tell each other of their alarms. `raftcluster.node.alarms` defines the rows.
_ALARM = _row_of(_is_text, _is_line, _is_line, _is_line)
_REPORT = _row_of(
    _is_name, _is_time, _list_of(_ALARM, limits.ALARMS), _list_of(_is_name), _is_flag, _is_line, _is_number
)
_CHANGE = _row_of(_is_number, _is_flag, _is_flag, _ALARM)

_REQUIRED: dict[str, dict[str, _Check]] = {
    "append_entries": {"term": _is_number, "commit_index": _is_number, "seq": _is_number},
    "next_node_idx": {"term": _is_number, "next_node_idx": _is_number, "reset": _is_flag, "success": _is_flag},
    "request_vote": {"term": _is_number, "last_log_index": _is_number, "last_log_term": _is_number},
    "response_vote": {"term": _is_number},
    "timeout_now": {"term": _is_number},
    "term": {"term": _is_number},
    "pre_vote": {"term": _is_number, "index": _is_number, "last_term": _is_number, "round": _is_number},
    "pre_vote_grant": {"term": _is_number, "round": _is_number},
    "read_probe": {"term": _is_number, "number": _is_number},
    "read_ack": {"term": _is_number, "number": _is_number},
    "forward": {"operations": _is_operation_list},
    "read_index": {"number": _is_number},
    "read_at": {"number": _is_number, "index": _or_none(_is_number)},
    "transfer": {"target": _or_none(_is_name)},
    "evidence": {"term": _is_number, "evidence": _is_evidence, "digests": _is_digest_list, "checked": _is_flag},
    "compare": {
        "number": _is_number,
        "index": _is_number,
        "slice": _list_of(_is_span),
        "extra": _list_of(_is_span),
        "undecided": _list_of(_is_disagreement),
        "unanimous": _is_flag,
    },
    "digests": {
        "number": _is_number,
        "digests": _or_none(_list_of(_or_none(_is_bytes))),
        "copied": _list_of(_is_text),
    },
    "alarms": {"reports": _list_of(_REPORT), "ledger": _list_of(_CHANGE, limits.ALARMS)},
    "planned_stop": {"step": lambda value: value in ("stopping", "confirmed", "back")},
    "prospect": {"fit": _is_flag, "distances": _list_of(_row_of(_is_name, _or_none(_is_time)))},
    "position": {"index": _is_number},
    "log_end": {"commit_index": _is_number, "last_index": _is_number},
}
"""Maps each type of message to its fields and their checks. A field whose check accepts None may be left out."""
_OPTIONAL: dict[str, dict[str, _Check]] = {
    "append_entries": {
        "entries": _is_entry_list,
        "prevLogIdx": _or_none(_is_number),
        "prevLogTerm": _or_none(_is_number),
        "offer": _is_number_pair,
        "time": _or_none(_is_time),
        "fresh": _is_time,
    },
    "next_node_idx": {"seq": _is_number, "wall": _or_none(_is_time), "time": _or_none(_is_known_time)},
    "request_vote": {"transfer": _is_flag},
}
"""Maps a type of message to the further fields that it may have."""
_KNOWN = {kind: {"type": _is_name, **fields, **_OPTIONAL.get(kind, {})} for kind, fields in _REQUIRED.items()}
"""Maps each type of message to all fields that it may have."""


def check(message: Any, term: int) -> str:
    """Check a message to a node whose current term is `term`, and return the message's type.

    Raises `FrameError`, which names the malformed field.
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
        raise FrameError(f"{kind}: term {message['term']} is beyond reach of {term}", subject="message")
    if kind == "append_entries" and "offer" not in message:
        previous: Any = message.get("prevLogIdx")
        previous_term: Any = message.get("prevLogTerm")
        if previous is not None and not _is_number(previous_term):
            raise FrameError(f"{kind}: field 'prevLogTerm' is {previous_term!r:.60}", subject="message")
        if "entries" not in message or not _can_follow(message["entries"], previous, previous_term, message["term"]):
            raise FrameError(f"{kind}: entries do not follow {previous!r} in term {message['term']}", subject="message")
    return str(kind)


def _can_follow(entries: Any, previous: int | None, previous_term: int, term: int) -> bool:
    """Return True if `entries` can follow the index `previous` in the log of a leader of `term`.

    Their indexes must have no gap, and their terms must neither fall nor exceed `term`.
    """
    if previous is None:
        return not entries
    for expected_index, (_, index, entry_term) in enumerate(entries, previous + 1):
        if index != expected_index or not previous_term <= entry_term <= term:
            return False
        previous_term = entry_term
    return previous_term <= term
