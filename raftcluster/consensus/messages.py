"""Validation of the messages between nodes, before anything acts on them.

A member with a valid certificate may still be buggy or hostile. A message that passes validation has the right fields
with the right types, so that no handler fails halfway. Unknown message types and fields are refused, so a new type must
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
"""A message: the key `type`, plus the fields that `check` accepts for that type."""

ADDED = ("evidence", "compare", "digests", "alarms", "planned_stop", "prospect", "position", "log_end")
"""Optional message types, which the earliest build of 0.1 does not know.

A node announces them in the `messages` field of its hello. Each type is sent only to peers that announced it.
"""

_Check = Callable[[Any], bool]

_MAX = 2**62
_ARRAY = (list, tuple)
LEAST_BYTES = 24
"""Minimum size of a packed operation in bytes. The operation's id alone takes 16.

Without a minimum, a frame full of tiny items would tie up the leader.
"""
TERM_LEAP = 2**32
"""Maximum amount by which a message's term may exceed the receiver's. That many elections would take decades.

Terms never decrease, so without this bound a single message with the maximum term would disable the cluster for good.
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
    """Return True for a pair of non-negative integers, such as [index, term] or [index, digest]."""
    if not isinstance(value, _ARRAY) or len(value) != 2:
        return False
    first, second = value
    return _is_number(first) and _is_number(second)


def _is_known_time(value: Any) -> bool:
    """Return True if `value` is a valid `[time, term]` encoding of a `cluster_time.Known`. The term may be -1."""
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
    """Return True for a short string that is safe to log, such as a table's name or a node's id."""
    return isinstance(value, str) and 0 < len(value) <= 128 and value.isprintable()


def _is_key(value: Any) -> bool:
    """Return True for a table key. One extra byte is allowed, since a range may end at a key's immediate successor."""
    return isinstance(value, bytes) and len(value) <= limits.KEY_BYTES + 1


def _is_span(value: Any) -> bool:
    """Return True if `value` is a valid `[table, start, stop]` encoding of a `table_comparer.KeySpan`."""
    match value:
        case [table, start, stop]:
            if not _is_text(table) or not _is_key(start):
                return False
            return stop is None or (_is_key(stop) and start < stop)
    return False


def _is_disagreement(value: Any) -> bool:
    """Return True if `value` is a valid `[span, groups, copies]` encoding of a `table_comparer.Disagreement`."""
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
    """Return a check for a fixed-length list whose items pass the corresponding `checks`."""
    return lambda value: (
        isinstance(value, list)
        and len(value) == len(checks)
        and all(is_valid(part) for is_valid, part in zip(checks, value, strict=True))
    )


def _or_none(check: _Check) -> _Check:
    """Return a check that accepts None and any value that passes `check`."""
    return lambda value: value is None or check(value)


# Checks for the rows in which members report their alarms to each other. `raftcluster.node.alarms` defines the rows.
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
"""The required fields of each message type, with their checks. A field whose check accepts None may be omitted."""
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
"""The optional fields of each message type, with their checks."""
_KNOWN = {kind: {"type": _is_name, **fields, **_OPTIONAL.get(kind, {})} for kind, fields in _REQUIRED.items()}
"""All fields that each message type may have."""


def check(message: Any, term: int) -> str:
    """Validate a message to a node whose current term is `term`, and return the message's type.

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
        if previous is not None and not _is_number(previous_term):
            raise FrameError(f"{kind}: field 'prevLogTerm' is {previous_term!r:.60}", subject="message")
        if "entries" not in message or not _can_follow(message["entries"], previous, previous_term, message["term"]):
            raise FrameError(f"{kind}: entries do not follow {previous!r} in term {message['term']}", subject="message")
    return str(kind)


def _can_follow(entries: Any, previous: int | None, previous_term: int, term: int) -> bool:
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
