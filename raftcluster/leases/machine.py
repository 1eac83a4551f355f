"""The lease state machine, which gives each name at most one holder at any moment of cluster time.

Tables
    leases    name -> [token, node id, node name, since, expires, kept until, released]
    expiries  end time (8 bytes, big-endian) + name -> ""; the row in `leases` can be deleted from that time on
    state     "token" -> the last fencing token; "count" -> the number of rows in `leases`

Commands
    ["acquire", name, node id, node name, term ms, at least ms] -> [token, expires], or raises `LeaseHeld`
    ["renew", name, token, term ms]                             -> expires, or rejects with `lease-lost`
    ["release", name, token]                                    -> whether it was held

Each token is greater than all earlier ones, for any name, even after their rows are gone. A lease is held until
`expires`. Nobody can acquire it before `kept until`, even if it is released or expires earlier.

This module is pure: it uses no clock and does no input or output.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from raftcluster import codec
from raftcluster.codec import Value
from raftcluster.errors import Incomplete, Rejected
from raftcluster.internal import limits as core_limits
from raftcluster.internal.error_classes import known_by_code
from raftcluster.internal.machines.feature_gate import GatedMachine
from raftcluster.internal.machines.machine_parts import (
    NUMBER,
    STATE,
    check_counter,
    check_marker,
    check_row,
    is_name,
    put_number,
    read_number,
    rejected,
)
from raftcluster.leases import limits
from raftcluster.machine import ReadTables, Tables

LEASE_NAME_BYTES: Final = 200
"""Maximum length of a lease name."""
LEASE_MIN_SECONDS: Final = 1.0
"""Minimum TTL of a lease. Renewal starts after a third of the TTL, which leaves enough time for an election."""
LEASE_MAX_SECONDS: Final = 7 * 86_400.0
"""Maximum TTL and maximum `at_least` of a lease: one week."""


NAME: Final = "lease"
LEASES: Final = "leases"
EXPIRIES: Final = "expiries"
SWEEP: Final = 100  # maximum rows removed per tick

_TOKEN: Final = b"token"
_COUNT: Final = b"count"
_SPARE_TOKENS: Final = 100_000


@known_by_code
class LeaseHeld(Rejected):
    """The lease has a holder, or the `at_least` of its last holder has not passed yet."""

    code = "lease-held"


class LeaseLost(Incomplete):
    """The caller does not hold the lease, as after an outage. What it has done so far stays in effect."""

    code = "lease-lost"


class Tenure(NamedTuple):
    """The current or last holder of a lease. Times are cluster time in milliseconds."""

    name: str
    token: int
    """The fencing token: greater than that of every earlier holder."""
    node_id: str
    node: str
    since: int
    expires: int
    kept_until: int
    """Time before which the lease cannot be acquired again, even if it was released."""
    released: bool

    @property
    def ends(self) -> int:
        """The time from which another holder may acquire the lease."""
        return self.kept_until if self.released else max(self.expires, self.kept_until)


class LeaseMachine(GatedMachine):
    """The `raftcluster.machine.StateMachine` that applies lease commands."""

    name = NAME
    schema = 1
    _has_methods = True
    tables = (LEASES, EXPIRIES, STATE)

    def apply(self, command: Value, tables: Tables, time: int) -> Value:
        """Apply one of the commands listed in the module docstring."""
        match self.gate.command(NAME, command):
            case ["acquire", name, node_id, node, term, at_least]:
                check_name(name)
                _check_holder(node_id, node)
                check_times(term, at_least)
                return _acquire(tables, time, name, node_id, node, term, at_least)
            case ["renew", name, token, term]:
                check_name(name)
                check_times(term, 0)
                return _renew(tables, time, name, token, term)
            case ["release", name, token]:
                check_name(name)
                held = _held(tables, time, name, token)
                if held is not None:
                    _put(tables, held, held._replace(released=True))
                return held is not None
            case _:
                raise Rejected("malformed or unknown lease command", subject=NAME)

    def tick(self, tables: Tables, time: int) -> None:
        """Remove up to `SWEEP` leases that have ended."""
        due = tables.scan(EXPIRIES, stop=NUMBER.pack(time + 1), limit=SWEEP)
        for key, _ in due:
            tables.delete(EXPIRIES, key)
            tables.delete(LEASES, key[NUMBER.size :])
        if due:
            put_number(tables, _COUNT, read_number(tables, _COUNT) - len(due))

    def inspect(self, table: str, key: bytes, value: bytes) -> None:
        """Raise an exception if a stored row is malformed. See `raftcluster.machine.Inspectable`."""
        if table == LEASES:
            check_name(key.decode())
            found = Tenure(key.decode(), *codec.unpack(value))
            check_row(found, str, int, str, str, int, int, int, bool)
            _check_holder(found.node_id, found.node)
        elif table == EXPIRIES:
            check_name(key[NUMBER.size :].decode())
            check_marker(value)
        else:
            check_counter(key, value, _TOKEN, _COUNT)


def skip_tokens(tables: Tables, lost_ms: int) -> None:
    """After a restore or recovery, advance the fencing token past any that the former cluster may have issued.

    `lost_ms` is the time since the state in these tables was current. One token is skipped per millisecond, plus a
    margin for clock skew. A backup that is restored a second time therefore also skips the tokens issued after its
    first restore.
    """
    put_number(tables, _TOKEN, read_number(tables, _TOKEN) + lost_ms + _SPARE_TOKENS)


def check_name(name: Value) -> None:
    """Raise `Rejected` unless `name` is a valid lease name."""
    if not is_name(name, LEASE_NAME_BYTES):
        raise Rejected(
            f"{name!a:.300} is no name of a lease",
            subject="lease",
            remedy=f"letters, digits and _ . / @ -, at most {LEASE_NAME_BYTES}",
        )


def check_times(term_ms: Value, at_least_ms: Value) -> None:
    """Raise `Rejected` unless the TTL `term_ms` is within its limits and `at_least_ms` is at most the maximum TTL."""
    least = int(LEASE_MIN_SECONDS * 1000)
    most = int(LEASE_MAX_SECONDS * 1000)
    if type(term_ms) is not int or not least <= term_ms <= most:
        raise Rejected(f"a lease lasts {least} to {most} ms, not {term_ms!a:.40}", subject="seconds")
    if type(at_least_ms) is not int or not 0 <= at_least_ms <= most:
        raise Rejected(f"a lease is kept 0 to {most} ms, not {at_least_ms!a:.40}", subject="at_least")


def read_lease(tables: ReadTables, name: str) -> Tenure | None:
    """Return the current or last known holder of the lease `name`, or None if there is no record."""
    row = tables.get(LEASES, name.encode())
    return None if row is None else Tenure(name, *codec.unpack(row))


def read_leases(tables: ReadTables, after: str, limit: int) -> list[Tenure]:
    """Return up to `limit` leases with names after `after`, in order; some may have ended."""
    rows = tables.scan(LEASES, after.encode() + b"\0" if after else b"", limit=limit)
    return [Tenure(name.decode(), *codec.unpack(row)) for name, row in rows]


def _check_holder(*names: Value) -> None:
    if not all(type(each) is str and len(each) <= core_limits.NAME_BYTES for each in names):
        raise Rejected("malformed holder of a lease", subject="lease")


def _acquire(tables: Tables, time: int, name: str, node_id: str, node: str, term: int, at_least: int) -> list[int]:
    held = read_lease(tables, name)
    if held is not None and time < held.ends:
        raise LeaseHeld(
            f"{name} is {'kept from others' if held.released else 'held'} by {held.node} "
            f"for {(held.ends - time + 999) // 1000} s yet",
            subject=name,
            remedy="wait, or leave the work to the holder",
        )
    if held is None:
        count = read_number(tables, _COUNT)
        if count >= limits.LEASES:
            raise Rejected(f"there are {limits.LEASES} leases already", subject=name, remedy="release some")
        put_number(tables, _COUNT, count + 1)
    token = read_number(tables, _TOKEN) + 1
    put_number(tables, _TOKEN, token)
    _put(tables, held, Tenure(name, token, node_id, node, time, time + term, time + at_least, False))
    return [token, time + term]


def _renew(tables: Tables, time: int, name: str, token: Value, term: int) -> int:
    held = _held(tables, time, name, token)
    if held is None:
        text = f"{name} is not held under token {token!a:.40}"
        raise rejected(LeaseLost.code, text, subject=name, remedy="acquire it anew")
    renewed = held._replace(expires=max(held.expires, time + term))
    _put(tables, held, renewed)
    return renewed.expires


def _held(tables: Tables, time: int, name: str, token: Value) -> Tenure | None:
    """Return the lease if it is held under `token`, and otherwise None."""
    held = read_lease(tables, name)
    if held is None or held.released or time >= held.expires or type(token) is not int or held.token != token:
        return None
    return held


def _put(tables: Tables, old: Tenure | None, new: Tenure) -> None:
    name = new.name.encode()
    if old is not None:
        tables.delete(EXPIRIES, NUMBER.pack(old.ends) + name)
    tables.put(EXPIRIES, NUMBER.pack(new.ends) + name, b"")
    tables.put(LEASES, name, codec.pack(list(new[1:])))
