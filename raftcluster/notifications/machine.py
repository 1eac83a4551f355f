"""The notification state machine: a single bounded stream, in log order.

Tables (a number that is not inside a list is stored as 8 bytes, big-endian)
    items     position -> [severity, text, key, payload, node, time, expires, repeats, acknowledged]
              acknowledged is None or [author, node, time]
    keys      deduplication key -> position of the item that is open under it
    expiries  expiry time + position -> ""
    cursors   consumer -> position up to which it has handled everything
    state     "last", "dropped", "count", "consumers" -> a number

Commands
    ["publish", severity, text, key, payload, ttl ms, node]  -> [position, whether it is new]
    ["acknowledge", position, author, node]                  -> [whether this was the first, author, node, time]
    ["advance", consumer, position]                          -> the stored position, which never moves backward
    ["seek", consumer, position]                             -> the stored position, which may move backward
    ["forget", consumer]                                     -> whether the consumer had a stored position
    ["merge", severity, text, key, payload, node, time, expires, repeats, number]  -> None
              adds an item from a joining host's former cluster, unless the stream has `number` items like it

Positions increase and are never reused. A non-empty key is open from publication until its notification is
acknowledged, expires or is dropped. Publishing under an open key only increments `repeats`, and returns the existing
position. A higher severity makes a new notification instead, which takes over the key.

When there are more than `NOTIFICATIONS` items, the oldest is dropped, whether or not a consumer has read it. "dropped"
is the highest position lost this way, which lets a reader detect that it has missed something.

This module is pure: it uses no clock and does no input or output.
"""

import math
from collections import Counter
from collections.abc import Iterator
from struct import Struct
from typing import Final, NamedTuple, get_args

from raftcluster import codec
from raftcluster.codec import Value
from raftcluster.errors import Rejected
from raftcluster.internal import limits as core_limits
from raftcluster.internal.limits import KIB
from raftcluster.internal.machines.confinement import has_safe_defaults
from raftcluster.internal.machines.feature_gate import STRICT_GUARANTEES, FeatureTable, GatedMachine
from raftcluster.internal.machines.machine_parts import (
    NUMBER,
    STATE,
    check_counter,
    check_marker,
    check_row,
    check_text,
    is_name,
    put_number,
    read_number,
    scan_lazily,
)
from raftcluster.machine import ReadTables, Tables
from raftcluster.notifications import limits
from raftcluster.notifications.results import Notification, Severity

NOTIFICATIONS: Final = 5_000
"""Maximum number of notifications kept. With the largest payloads, they take up 40 MB."""
NOTIFICATION_BYTES: Final = 8 * KIB
"""Maximum size of a notification's payload."""
NOTIFICATION_MAX_SECONDS: Final = 365 * 86_400.0
"""Maximum lifetime of a notification: one year."""
NOTIFICATION_CONSUMERS: Final = 1_000
"""Maximum number of consumers whose positions the cluster stores."""


NAME: Final = "notifications"
FEATURES: Final = FeatureTable({STRICT_GUARANTEES: ["notifications command merge"]})
ITEMS: Final = "items"
KEYS: Final = "keys"
EXPIRIES: Final = "expiries"
CURSORS: Final = "cursors"
ALARM_KEYS: Final = "alarm/"
"""The prefix of the keys under which the nodes publish their alarms."""
SWEEP: Final = 100  # maximum items removed per tick
SEVERITIES: Final[tuple[Severity, ...]] = get_args(Severity)

_LAST: Final = b"last"
_DROPPED: Final = b"dropped"
_COUNT: Final = b"count"
_CONSUMERS: Final = b"consumers"
_EXPIRY: Final = Struct(">QQ")


class NotificationPage(NamedTuple):
    """One page of the notification stream."""

    items: list[Notification]
    reached: int
    """The last position that the page covers. The next page starts after it."""


class NotificationsMachine(GatedMachine):
    """The `raftcluster.machine.StateMachine` that applies notification commands."""

    name = NAME
    schema = 1
    _has_methods = True
    tables = (ITEMS, KEYS, EXPIRIES, CURSORS, STATE)
    features = FEATURES

    def apply(self, command: Value, tables: Tables, time: int) -> Value:
        """Apply one of the commands listed in the module docstring."""
        match self.gate.command(NAME, command):
            case ["publish", severity, text, key, payload, ttl, node]:
                check_publication(severity, text, key, payload, ttl, node)
                return _publish(tables, Notification(0, severity, text, key, payload, node, time, time + ttl, 0, None))
            case ["acknowledge", position, author, node]:
                check_text("author", author, core_limits.NAME_BYTES)
                check_text("node", node, core_limits.NAME_BYTES)
                return _acknowledge(tables, time, _position(tables, position), author, node)
            case ["advance" | "seek" as how, consumer, position]:
                check_consumer(consumer)
                return _move(tables, consumer.encode(), _position(tables, position), back=how == "seek")
            case ["forget", consumer]:
                check_consumer(consumer)
                return _forget(tables, consumer.encode())
            case ["merge", severity, text, key, payload, node, int(since), int(until), int(repeats), int(number)]:
                check_publication(severity, text, key, payload, until - since, node)
                item = Notification(0, severity, text, key, payload, node, since, until, repeats, None)
                return _merge(tables, time, item, number)
            case _:
                raise Rejected("malformed or unknown notification command", subject=NAME)

    def tick(self, tables: Tables, time: int) -> None:
        """Remove up to `SWEEP` expired notifications."""
        for key, _ in tables.scan(EXPIRIES, stop=NUMBER.pack(time + 1), limit=SWEEP):
            _remove(tables, _EXPIRY.unpack(key)[1])

    def inspect(self, table: str, key: bytes, value: bytes) -> None:
        """Raise an exception if a stored row is malformed. See `raftcluster.machine.Inspectable`."""
        if table == ITEMS:
            item = Notification(NUMBER.unpack(key)[0], *codec.unpack(value))
            _check_severity(item.severity)
            check_text("key", item.key, limits.NOTIFICATION_KEY_BYTES)
            _check_payload(item.payload)
            check_row((item.time, item.expires, item.repeats), int, int, int)
        elif table == EXPIRIES:
            _EXPIRY.unpack(key)
            check_marker(value)
        elif table == STATE:
            check_counter(key, value, _LAST, _DROPPED, _COUNT, _CONSUMERS)
        else:
            NUMBER.unpack(value)
            check_text("key", key.decode(), limits.NOTIFICATION_KEY_BYTES, empty=False)


def check_publication(severity: Value, text: Value, key: Value, payload: Value, ttl_ms: Value, node: Value) -> None:
    """Raise `Rejected` unless the arguments form a valid notification."""
    _check_severity(severity)
    check_text("text", text, limits.NOTIFICATION_TEXT_BYTES, empty=False)
    check_text("key", key, limits.NOTIFICATION_KEY_BYTES)
    check_text("node", node, core_limits.NAME_BYTES)
    _check_payload(payload)
    most = int(NOTIFICATION_MAX_SECONDS * 1000)
    if type(ttl_ms) is not int or not 1_000 <= ttl_ms <= most:
        raise Rejected(f"a notification lives 1000 to {most} ms, not {ttl_ms!a:.40}", subject="ttl")


def _check_severity(severity: Value) -> None:
    if type(severity) is not str or severity not in SEVERITIES:
        raise Rejected(f"{severity!a:.40} is no severity", subject="severity", remedy=f"one of {', '.join(SEVERITIES)}")


def check_consumer(consumer: Value) -> None:
    """Raise `Rejected` unless `consumer` is a valid consumer name."""
    if not is_name(consumer, core_limits.NAME_BYTES):
        raise Rejected(f"{consumer!a:.300} is no name of a consumer", subject="consumer")


def check_position(position: Value) -> None:
    """Raise `Rejected` unless `position` is a non-negative integer below 2**63."""
    if type(position) is not int or not 0 <= position < 2**63:
        raise Rejected(f"{position!a:.40} is no position in the stream", subject="position")


def _check_payload(payload: Value) -> None:
    """Raise `Rejected` unless a payload has only plain values, is not nested too deeply, and fits its size limit."""
    level = [payload]
    for _ in range(core_limits.NESTING - 4):
        deeper: list[Value] = []
        for item in level:
            if isinstance(item, float) and not math.isfinite(item):
                raise Rejected("the payload holds a float that is no number", subject="payload")
            if isinstance(item, dict):
                if not all(type(name) is str for name in item):
                    raise Rejected("a dict's keys are text", subject="payload")
                deeper += item.values()
            elif isinstance(item, list):
                deeper += item
            elif item is not None and type(item) not in (bool, int, float, str, bytes):
                raise Rejected(f"a payload cannot hold a {type(item).__name__}", subject="payload")
        if len(deeper) > NOTIFICATION_BYTES:
            raise Rejected("the payload holds too much", subject="payload")
        level = deeper
        if not level:
            break
    else:
        raise Rejected("the payload is nested too deeply", subject="payload")
    try:
        size = len(codec.pack(payload))
    except (OverflowError, ValueError) as error:
        raise Rejected(
            "the payload holds an integer of more than 64 bits or no valid text", subject="payload"
        ) from error
    if size > NOTIFICATION_BYTES:
        raise Rejected(f"a payload of {size} bytes, at most {NOTIFICATION_BYTES} are kept", subject="payload")


def read_last(tables: ReadTables) -> int:
    """Return the position of the newest notification, or 0 if none was ever published."""
    return read_number(tables, _LAST)


def read_cursor(tables: ReadTables, consumer: str) -> int | None:
    """Return the position up to which `consumer` has handled everything, or None for an unknown consumer."""
    row = tables.get(CURSORS, consumer.encode())
    return None if row is None else int(NUMBER.unpack(row)[0])


def read_page(tables: ReadTables, time: int, after: int, limit: int) -> NotificationPage | None:
    """Return the next `limit` items after position `after`, omitting expired ones.

    Returns None if some items after that position were dropped.
    """
    if after < read_number(tables, _DROPPED):
        return None
    rows = tables.scan(ITEMS, NUMBER.pack(after + 1), limit=limit)
    items = [Notification(NUMBER.unpack(key)[0], *codec.unpack(row)) for key, row in rows]
    reached = items[-1].position if len(items) == limit else max(after, read_last(tables))
    return NotificationPage([each for each in items if time < each.expires], reached)


def read_dropped(tables: ReadTables) -> int:
    """Return the highest position that was dropped because the stream was full, or 0 if none was."""
    return read_number(tables, _DROPPED)


def merge_commands(tables: ReadTables, time: int) -> Iterator[Value]:
    """Yield the commands that add the notifications which still wait for someone to another cluster.

    The alarms stay behind. They were about this cluster, so the other one would never end them.
    """
    alike: Counter[bytes] = Counter()
    for _, row in scan_lazily(tables, ITEMS, b"", b"\xff"):
        item = Notification(0, *codec.unpack(row))
        alike[_identity(item)] += 1
        if item.acknowledged is None and time < item.expires and not item.key.startswith(ALARM_KEYS):
            yield ["merge", *item[1:-1], alike[_identity(item)]]


def _identity(item: Notification) -> bytes:
    """Return what a notification has in every cluster. Only those of the same millisecond can be alike."""
    return codec.pack([item.severity, item.text, item.key, item.payload, item.node, item.time, item.expires])


def _merge(tables: Tables, time: int, item: Notification, number: int) -> None:
    if time >= item.expires:
        return
    rows = tables.scan(EXPIRIES, NUMBER.pack(item.expires), NUMBER.pack(item.expires + 1), NOTIFICATIONS)
    known = (_item(tables, _EXPIRY.unpack(key)[1]) for key, _ in rows)
    if sum(each is not None and _identity(each) == _identity(item) for each in known) < number:
        _append(tables, item, takes_key=bool(item.key) and tables.get(KEYS, item.key.encode()) is None)


def _publish(tables: Tables, item: Notification) -> list[Value]:
    key = item.key.encode()
    if key and (row := tables.get(KEYS, key)) is not None:
        (position,) = NUMBER.unpack(row)
        known = _item(tables, position)
        if known is not None and item.time < known.expires and not _escalates(item, known):
            _put(tables, known._replace(repeats=known.repeats + 1))
            return [position, False]
    return [_append(tables, item, takes_key=bool(key)), True]


def _append(tables: Tables, item: Notification, *, takes_key: bool) -> int:
    item = item._replace(position=read_last(tables) + 1)
    put_number(tables, _LAST, item.position)
    _put(tables, item)
    tables.put(EXPIRIES, _EXPIRY.pack(item.expires, item.position), b"")
    if takes_key:
        tables.put(KEYS, item.key.encode(), NUMBER.pack(item.position))
    count = read_number(tables, _COUNT) + 1
    put_number(tables, _COUNT, count)
    if count > NOTIFICATIONS:
        ((oldest, _),) = tables.scan(ITEMS, limit=1)
        (position,) = NUMBER.unpack(oldest)
        _remove(tables, position)
        put_number(tables, _DROPPED, position)
    return item.position


def _escalates(item: Notification, known: Notification) -> bool:
    if has_safe_defaults():
        return SEVERITIES.index(item.severity) > SEVERITIES.index(known.severity)
    return False


def _acknowledge(tables: Tables, time: int, position: int, author: str, node: str) -> list[Value]:
    item = _item(tables, position)
    if item is None or time >= item.expires:
        raise Rejected(f"there is no notification {position}", subject=str(position), remedy="it may have expired")
    if item.acknowledged is not None:
        return [False, *item.acknowledged]
    _put(tables, item._replace(acknowledged=[author, node, time]))
    _close_key(tables, item)
    return [True, author, node, time]


def _move(tables: Tables, consumer: bytes, position: int, *, back: bool) -> int:
    row = tables.get(CURSORS, consumer)
    if row is None:
        count = read_number(tables, _CONSUMERS)
        if count >= NOTIFICATION_CONSUMERS:
            raise Rejected(f"there are {count} consumers already", subject="consumer", remedy="forget some")
        put_number(tables, _CONSUMERS, count + 1)
    elif not back:
        position = max(position, int(NUMBER.unpack(row)[0]))
    tables.put(CURSORS, consumer, NUMBER.pack(position))
    return position


def _forget(tables: Tables, consumer: bytes) -> bool:
    if tables.get(CURSORS, consumer) is None:
        return False
    tables.delete(CURSORS, consumer)
    put_number(tables, _CONSUMERS, read_number(tables, _CONSUMERS) - 1)
    return True


def _position(tables: ReadTables, position: Value) -> int:
    if type(position) is not int or not 0 <= position <= read_last(tables):
        raise Rejected(f"{position!a:.40} is no position in the stream", subject="position")
    return position


def _item(tables: ReadTables, position: int) -> Notification | None:
    row = tables.get(ITEMS, NUMBER.pack(position))
    return None if row is None else Notification(position, *codec.unpack(row))


def _put(tables: Tables, item: Notification) -> None:
    tables.put(ITEMS, NUMBER.pack(item.position), codec.pack(list(item[1:])))


def _remove(tables: Tables, position: int) -> None:
    item = _item(tables, position)
    assert item is not None, "an item lives as long as its expiry"
    tables.delete(ITEMS, NUMBER.pack(position))
    tables.delete(EXPIRIES, _EXPIRY.pack(item.expires, position))
    _close_key(tables, item)
    put_number(tables, _COUNT, read_number(tables, _COUNT) - 1)


def _close_key(tables: Tables, item: Notification) -> None:
    key = item.key.encode()
    if key and tables.get(KEYS, key) == NUMBER.pack(item.position):
        tables.delete(KEYS, key)
