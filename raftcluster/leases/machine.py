"""Leases: each name has at most one holder at any moment of cluster time.

Tables
    leases    name -> [token, node id, node name, since, expires, kept until, released]
    expiries  end (8, big endian) + name -> "": from then on the row of `leases` is not needed
    state     "token" -> the last fencing token; "count" -> rows of `leases`

Commands
    ["acquire", name, node id, node name, term ms, at least ms] -> [token, expires]; `LeaseHeld`
    ["renew", name, token, term ms]                             -> expires; `LeaseLost`
    ["release", name, token]                                    -> whether it was held

A token is greater than all earlier ones, of any name, also when their rows are gone. A lease is held while the time is
before `expires`. One that is released early is kept from others until `kept until`.

This module is pure: it uses no clock and does no input or output.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from raftcluster import codec
from raftcluster.codec import Value
from raftcluster.errors import Rejected
from raftcluster.internal import limits as core_limits
from raftcluster.internal.feature_gate import GatedMachine
from raftcluster.internal.machine_parts import (
    NUMBER,
    STATE,
    check_counter,
    check_marker,
    check_row,
    is_name,
    put_number,
    read_number,
)
from raftcluster.leases import limits
from raftcluster.machine import ReadTables, Tables

LEASE_NAME_BYTES: Final = 200
"""The name of a lease may be this long."""
LEASE_MIN_SECONDS: Final = 1.0
"""With this shortest term, a renewal after a third of the term still survives an election."""
LEASE_MAX_SECONDS: Final = 7 * 86_400.0
"""The longest term of a lease is a week."""


NAME: Final = "lease"
LEASES: Final = "leases"
EXPIRIES: Final = "expiries"
SWEEP: Final = 100  # rows that one tick removes

_TOKEN: Final = b"token"
_COUNT: Final = b"count"
_SPARE_TOKENS: Final = 100_000


class LeaseHeld(Rejected):
    """The lease has a holder, or it was released and its `at_least` has not passed yet."""

    code = "lease-held"


class LeaseLost(Rejected):
    """The caller does not hold the lease."""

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
    """No other holder gets the lease earlier, even if it was released."""
    released: bool

    @property
    def ends(self) -> int:
        """The time from which another holder may have the lease."""
        return self.kept_until if self.released else max(self.expires, self.kept_until)


class LeaseMachine(GatedMachine):
    """Applies the commands of the leases. It is a `raftcluster.machine.StateMachine`."""

    name = NAME
    schema = 1
    _has_methods = True
    tables = (LEASES, EXPIRIES, STATE)

    def apply(self, command: Value, tables: Tables, time: int) -> Value:
        """See the module's docstring."""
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
        """Remove leases that have ended."""
        due = tables.scan(EXPIRIES, stop=NUMBER.pack(time + 1), limit=SWEEP)
        for key, _ in due:
            tables.delete(EXPIRIES, key)
            tables.delete(LEASES, key[NUMBER.size :])
        if due:
            put_number(tables, _COUNT, read_number(tables, _COUNT) - len(due))

    def inspect(self, table: str, key: bytes, value: bytes) -> None:
        """See `raftcluster.machine.Inspectable`."""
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
    """Pass over the tokens that a former cluster may have given out in the `lost_ms` after the state in these tables.

    That is one for each millisecond, and a reserve for clocks that differ. So a backup that is restored a second time
    also skips the tokens that followed its first restore.
    """
    put_number(tables, _TOKEN, read_number(tables, _TOKEN) + lost_ms + _SPARE_TOKENS)


def check_name(name: Value) -> None:
    """Raise `Rejected` unless `name` can be a lease's."""
    if not is_name(name, LEASE_NAME_BYTES):
        raise Rejected(
            f"{name!a:.300} is no name of a lease",
            subject="lease",
            remedy=f"letters, digits and _ . / @ -, at most {LEASE_NAME_BYTES}",
        )


def check_times(term_ms: Value, at_least_ms: Value) -> None:
    """Raise `Rejected` unless the term is within its limits and `at_least_ms` is no longer than the longest term."""
    least = int(LEASE_MIN_SECONDS * 1000)
    most = int(LEASE_MAX_SECONDS * 1000)
    if type(term_ms) is not int or not least <= term_ms <= most:
        raise Rejected(f"a lease lasts {least} to {most} ms, not {term_ms!a:.40}", subject="seconds")
    if type(at_least_ms) is not int or not 0 <= at_least_ms <= most:
        raise Rejected(f"a lease is kept 0 to {most} ms, not {at_least_ms!a:.40}", subject="at_least")


def read_lease(tables: ReadTables, name: str) -> Tenure | None:
    """Return the last known holder of `name`."""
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
        raise LeaseLost(f"{name} is not held under token {token!a:.40}", subject=name, remedy="acquire it anew")
    renewed = held._replace(expires=max(held.expires, time + term))
    _put(tables, held, renewed)
    return renewed.expires


def _held(tables: Tables, time: int, name: str, token: Value) -> Tenure | None:
    """Return the lease, if it is held under `token`."""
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
