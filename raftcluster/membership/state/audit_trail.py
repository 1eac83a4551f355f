"""Audit trail: who changed members and certificates, from where and why.

The state machine stores the trail along with the changes. A decision is proposed as

    ["attributed", [author, origin, reason], [verb, ...]]

The inner command is applied as usual, and also leaves an audit entry. The routine steps of a generation are not
wrapped in this way and leave no entry.

    audit    number (8 bytes, big-endian) -> `MembershipChange`; `history_limits` says which are kept
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any, Final

from raftcluster.codec import Value
from raftcluster.internal.machines.history_limits import trim_trail
from raftcluster.internal.utf8 import truncate
from raftcluster.machine import ReadTables
from raftcluster.membership.state.records import Member, TableRow, rejected
from raftcluster.membership.state.tables import MEMBERS, ClusterTables, WritableClusterTables

AUDIT: Final = "audit"
ATTRIBUTED: Final = "attributed"
COUNT: Final = b"audited"
"""Key in the `facts` table that stores the number of the newest entry."""
NOTE_BYTES: Final = 1_024
"""Maximum size in bytes of an entry's author, origin or reason. The limit applies to each separately."""
ITSELF: Final = "raftcluster"
"""The author of changes that the cluster makes automatically."""


@dataclass(frozen=True, slots=True)
class MembershipChange(TableRow):
    """One entry of the audit trail."""

    _NOUN = "change"

    number: int
    """Sequence number, starting at 1 and continuing across `restore` and `recover`."""
    time: int
    """Cluster time of the change, in milliseconds."""
    action: str
    """The kind of change (see `ACTIONS`)."""
    subject: str
    """What the change applies to, such as a member's name, a generation or a token."""
    author: str
    """Who made the change: a user, the name of a host that requested the change for itself, or `ITSELF`."""
    origin: str
    """Where the request came from, normally the name of the node that received it.

    If a host asked on its own behalf, as in a join or a readmission, this is that host's address.
    """
    reason: str


def attributed(command: Value, author: str, origin: str, reason: str) -> Value:
    """Wrap `command` with its author, origin and reason. Raises `Rejected` if one of the first two is too long."""
    note = [author, origin, truncate(reason, NOTE_BYTES) if type(reason) is str else reason]
    _check(note)
    return [ATTRIBUTED, note, command]


def opened(command: Value) -> tuple[list[str] | None, Value]:
    """Unwrap a command that was wrapped by `attributed`, and return ([author, origin, reason], inner command).

    If `command` is not wrapped, return (None, `command`).
    """
    if not isinstance(command, list) or not command or command[0] != ATTRIBUTED:
        return None, command
    if len(command) != 3:
        raise rejected("malformed", f"malformed arguments of {ATTRIBUTED}", subject=ATTRIBUTED)
    _check(command[1])
    return command[1], command[2]


def is_repeated(tables: ClusterTables, verb: str, arguments: list[Any]) -> bool:
    """Return True if the command repeats a join or a readmission that is already in the audit trail.

    Duplicates occur because a host that is joining or being readmitted retries its request until it gets an answer.
    """
    if verb == "begin":
        # The joiner's fields are not validated yet, so the eighth, its token, may be missing or not a string.
        joiner = arguments[1]
        has_token = len(joiner) > 7 and isinstance(joiner[7], str)
        token = tables.invitation(joiner[7]) if has_token else None
        return token is not None and token.used_by is not None
    # The second argument of `return` is the id of the member that is readmitted.
    pending = tables.pending() if verb == "return" else None
    return pending is not None and arguments[1] in pending.joiners


def keep(
    tables: WritableClusterTables, time: int, verb: str, arguments: list[Any], result: Value, note: list[str]
) -> None:
    """Add an audit entry for a command that was applied, unless `ACTIONS` has no description for the command."""
    describe = ACTIONS.get(verb)
    if describe is None or (description := describe(tables, arguments, result)) is None:
        return
    action, subject = description
    number = read_count(tables) + 1
    tables.put_number(COUNT.decode(), number)
    tables.put(AUDIT, _key(number), MembershipChange(number, time, action, subject, *note).pack())
    trim_trail(tables, AUDIT, number, time, lambda row: MembershipChange.unpack(row).time)


def read_changes(tables: ReadTables, after: int, limit: int) -> list[MembershipChange]:
    """Return up to `limit` entries with numbers greater than `after`, oldest first."""
    return [MembershipChange.unpack(row) for _, row in tables.scan(AUDIT, _key(after + 1), limit=limit)]


def read_newest(tables: ReadTables, limit: int) -> list[MembershipChange]:
    """Return the last `limit` entries, newest first."""
    return read_changes(tables, max(0, read_count(tables) - limit), limit)[::-1]


def read_count(tables: ReadTables) -> int:
    """Return the number of the newest entry, or 0 if there is none."""
    return ClusterTables(tables).read_number(COUNT.decode())


def _check(note: Value) -> None:
    if not isinstance(note, list) or len(note) != 3 or not all(_is_text(part) for part in note):
        raise rejected(
            "malformed", f"author, origin and reason are texts of at most {NOTE_BYTES} bytes each", subject="reason"
        )


def _is_text(value: Value) -> bool:
    try:
        return isinstance(value, str) and len(value.encode()) <= NOTE_BYTES
    except UnicodeEncodeError:
        return False


def _key(number: int) -> bytes:
    return number.to_bytes(8, "big")


def _member(tables: ClusterTables, node_id: str) -> str:
    """Return the member's name, or `node_id` itself if the member is unknown."""
    row = tables.get(MEMBERS, node_id.encode()) if node_id else None
    return node_id if row is None else Member.unpack(row).name


def _token(tables: ClusterTables, token_id: str) -> str:
    token = tables.invitation(token_id)
    return token_id if token is None else f"{token.name} (token {token_id})"


def _moved(tables: ClusterTables, arguments: list[Any]) -> str:
    node_id, host, port = arguments
    address = f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
    return f"{_member(tables, node_id)} to {address}"


def _rotated(tables: ClusterTables, arguments: list[Any], number: Value) -> str:
    _, excluded_ids, _ = arguments
    excluded = ", ".join(_member(tables, node_id) for node_id in excluded_ids)
    if excluded:
        return f"generation {number} without {excluded}"
    return f"generation {number}"


def _overdue(tables: ClusterTables, number: int, goes_on: Value) -> tuple[str, str] | None:
    """Describe an `overdue` command, which leaves an entry only if it aborted the generation."""
    generation = tables.generation(number)
    return None if goes_on or generation is None else ("abort", f"generation {number}: {generation.reason}")


def _reported(tables: ClusterTables, arguments: list[Any], result: list[Any]) -> tuple[str, str] | None:
    """Describe a `report` command, which leaves an entry only for a version change or a newly enabled feature."""
    node_id, product, _ = arguments
    before, enabled = result
    if before == product and not enabled:
        return None
    subject = _member(tables, node_id)
    if before != product:
        subject += f" from {before} to {product}"
    if enabled:
        subject += f"; enabled: {', '.join(enabled)}"
    return "upgrade", subject


ACTIONS: Final[Mapping[str, Callable[[ClusterTables, list[Any], Value], tuple[str, str] | None]]] = {
    "genesis": lambda tables, given, result: ("init", str(given[0][1])),
    "restored": lambda tables, given, result: ("restore", f"cluster {given[0]} at entry {given[1]}"),
    "recovered": lambda tables, given, result: ("recover", f"cluster {given[0]} at entry {given[1]}"),
    "invite": lambda tables, given, result: ("invite", _token(tables, given[0])),
    "invite-observer": lambda tables, given, result: ("invite", f"{_token(tables, given[0])} as an observer"),
    "role": lambda tables, given, result: ("role", f"{_member(tables, given[0])} to {given[1]}") if result else None,
    "revoke": lambda tables, given, result: ("revoke", _token(tables, given[0])),
    "begin": lambda tables, given, result: ("join", f"{given[1][1]} (token {given[1][7]})"),
    "return": lambda tables, given, result: ("return", _member(tables, given[1])),
    "leaving": lambda tables, given, result: ("remove", _member(tables, given[0])),
    "address": lambda tables, given, result: ("move", _moved(tables, given)),
    "name": lambda tables, given, result: ("rename", f"{result} to {given[1]}"),
    "report": lambda tables, given, result: _reported(tables, given, result),
    "product": lambda tables, given, result: None if result is None else ("rename", f"{result} to {given[0]}"),
    "rotate": lambda tables, given, result: ("rotate", _rotated(tables, given, result)),
    "abort": lambda tables, given, result: ("abort", f"generation {given[0]}"),
    "overdue": lambda tables, given, result: _overdue(tables, given[0], result),
    "transfer": lambda tables, given, result: ("transfer", _member(tables, given[0]) or "to whoever has most"),
    "prefer": lambda tables, given, result: ("prefer", ", ".join(result) or "no member"),
    "dismantle": lambda tables, given, result: ("destroy", f"{given[1]}, keeping the data"),
    "destroy": lambda tables, given, result: ("destroy", str(given[1])),
}
"""For each verb, the function that describes an applied command from its arguments (`given`) and its result.

The function returns the entry's action and subject, or None if the command should leave no entry.
"""
