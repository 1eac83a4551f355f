"""Aliases: secondary keys through which a check finds the records of related triplets.

    aliases   alias (16 bytes) -> key of a record (16 bytes)
    state     "aliases" -> number of aliases

The node derives the aliases of a check (`request`); the state machine only follows them. An alias holds no addresses or
timestamps: it is valid until its record expires, and the expiry index deletes it afterward. A triplet that was
forgotten individually does not benefit from related records.
"""

from __future__ import annotations

from struct import Struct
from typing import Final, NamedTuple

from raftcluster.internal.machines.machine_parts import NUMBER, STATE
from raftcluster.machine import ReadTables, Tables
from raftcluster.mail.greylist.machine.features import FEATURES
from raftcluster.mail.greylist.machine.record import RECORDS, Record
from raftcluster.mail.greylist.machine.rules import KEY_BYTES
from raftcluster.mail.greylist.machine.settings import Waits

ALIASES: Final = "aliases"
FEATURE: Final = FEATURES.feature_of["greylist table aliases"]
COUNT: Final = b"aliases"

ATTEMPT: Final = b"a"
"""Alias kind for the same mail from any host of a pool, with its addresses in any spelling.

All such attempts share one wait, and once one has passed, the others pass too.
"""
FORMER: Final = b"f"
"""Alias kind for the same mail under a former network prefix length. The alias is the key of that record."""
SENDER: Final = b"s"
"""Alias kind for other mail from the same sender and client to the recipient's domain.

If that mail has passed, the checked triplet passes and becomes known.
"""
CORRESPONDENT: Final = b"c"
"""Alias kind for a sender whom the recipient has written to. The triplet passes and leaves no record.

The alias is the key of the correspondent's record.
"""
VOUCHED: Final = b"v"
"""Alias kind that lets a just-deferred triplet pass and become known, because SPF turned out to exempt the mail.

The alias is the triplet's own key.
"""
STORED: Final = frozenset((ATTEMPT, SENDER))
ALIAS: Final = Struct(f"c{KEY_BYTES}s")
"""Layout of a packed alias: its kind, then its key. A check may carry several, concatenated."""

Related = list[tuple[bytes, Record]]
"""Unexpired records, each with the kind of alias that led to it."""


class Standing(NamedTuple):
    """The record state to pass to `rules.decide`, and the kind of alias that it came from.

    The kind is empty if the state comes from the triplet's own record.
    """

    first: int
    expires: int
    passed: bool
    kind: bytes


def standing_of(own: Record | None, related: Related, now: int, waits: Waits) -> Standing:
    """Return the most favorable state among a triplet's own record and the records that its aliases point to.

    In order of preference, that is a pass of the same mail, a completed wait of the same mail, a pass granted by a
    `VOUCHED`, `SENDER` or `CORRESPONDENT` alias, and the earliest wait of the same mail.
    """
    best = Standing(0, 0, False, b"")
    candidates = related if own is None or own.expires <= now else [(b"", own), *related]
    for kind, record in candidates:
        if kind in (b"", ATTEMPT, FORMER) and not best.passed:
            if record.passed or not best.expires or record.first < best.first:
                best = Standing(record.first, record.expires, record.passed, kind)
    if best.passed or (best.expires and now - best.first >= waits.delay):
        return best
    kinds = {kind for kind, record in related if record.passed or kind == VOUCHED}
    for kind in (VOUCHED, SENDER, CORRESPONDENT):
        if kind in kinds:
            return Standing(best.first or now, now + waits.life, True, kind)
    return best


def read_related(tables: ReadTables, aliases: bytes, now: int, but: bytes = b"") -> Related:
    """Return the unexpired records that the packed `aliases` point to.

    A stored alias that points to the key `but` is skipped.
    """
    related: Related = []
    for kind, key in ALIAS.iter_unpack(aliases):
        if kind in STORED and ((key := tables.get(ALIASES, key)) is None or key == but):
            continue
        if (row := tables.get(RECORDS, key)) is not None and now < (record := Record.unpack(row)).expires:
            related.append((kind, record))
    return related


def earned(aliases: bytes, passed: bool) -> list[bytes]:
    """Return the aliases to store after a check: `ATTEMPT` ones always, and `SENDER` ones if the mail passed."""
    return [alias for kind, alias in ALIAS.iter_unpack(aliases) if kind == ATTEMPT or (passed and kind == SENDER)]


def count_aliases(tables: Tables, more: int) -> None:
    tables.put(STATE, COUNT, NUMBER.pack(read_alias_count(tables) + more))


def read_alias_count(tables: ReadTables) -> int:
    row = tables.get(STATE, COUNT)
    return 0 if row is None else int(NUMBER.unpack(row)[0])


def inspect_alias(key: bytes, value: bytes) -> None:
    if len(key) != KEY_BYTES or len(value) != KEY_BYTES:
        raise ValueError("the alias holds no record's key")
