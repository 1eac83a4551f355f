"""Aliases: further keys by which a check finds the records of related triplets.

    aliases   alias (16) -> key of a record (16)
    state     "aliases" -> their number

The node derives the aliases of a check (`request`); the state machine only follows them. An alias has neither addresses
nor times: it counts while its record lives, and the expiry index deletes it afterwards. A triplet that was forgotten by
name gains nothing from others.
"""

from __future__ import annotations

from struct import Struct
from typing import Final, NamedTuple

from raftcluster.internal.machine_parts import NUMBER, STATE
from raftcluster.machine import ReadTables, Tables
from raftcluster.mail.greylist.machine.features import FEATURES
from raftcluster.mail.greylist.machine.record import RECORDS, Record
from raftcluster.mail.greylist.machine.rules import KEY_BYTES
from raftcluster.mail.greylist.machine.settings import Waits

ALIASES: Final = "aliases"
FEATURE: Final = FEATURES.feature_of["greylist table aliases"]
COUNT: Final = b"aliases"

ATTEMPT: Final = b"a"
"""This alias finds the same mail from any host of a pool, in any spelling. Its wait and its pass are shared."""
FORMER: Final = b"f"
"""This alias finds the same mail under a former network width. It is the key of that record."""
SENDER: Final = b"s"
"""This alias finds other mail of the same sender and client to the recipient's domain.

If that mail has passed, this triplet passes and becomes known.
"""
CORRESPONDENT: Final = b"c"
"""The recipient has written to the sender, so this triplet passes, and leaves no record.

The alias is the key of the correspondent's record.
"""
VOUCHED: Final = b"v"
"""SPF exempts the mail, which was deferred a moment ago, so this triplet passes and becomes known.

The alias is the triplet's own key.
"""
STORED: Final = frozenset((ATTEMPT, SENDER))
ALIAS: Final = Struct(f"c{KEY_BYTES}s")
"""A packed alias is its kind, followed by its key. A check may carry several in a row."""

Related = list[tuple[bytes, Record]]
"""Living records, each with the kind of alias that has led to it."""


class Standing(NamedTuple):
    """The arguments for `rules.decide`, and the kind of alias that they come from.

    The kind is empty if they come from the triplet's own record.
    """

    first: int
    expires: int
    passed: bool
    kind: bytes


def standing_of(own: Record | None, related: Related, now: int, waits: Waits) -> Standing:
    """Return the best standing that a triplet can claim from its own record and the related ones.

    A pass of the same mail goes before its longest wait, and a finished wait goes before a pass of other mail.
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
    """Return the living records that the packed `aliases` lead to.

    A stored alias that leads to the key `but` is skipped.
    """
    related: Related = []
    for kind, key in ALIAS.iter_unpack(aliases):
        if kind in STORED and ((key := tables.get(ALIASES, key)) is None or key == but):
            continue
        if (row := tables.get(RECORDS, key)) is not None and now < (record := Record.unpack(row)).expires:
            related.append((kind, record))
    return related


def earned(aliases: bytes, passed: bool) -> list[bytes]:
    """Return those of the packed `aliases` that are stored for a triplet after its check."""
    return [alias for kind, alias in ALIAS.iter_unpack(aliases) if kind == ATTEMPT or (passed and kind == SENDER)]


def count_aliases(tables: Tables, more: int) -> None:
    tables.put(STATE, COUNT, NUMBER.pack(read_alias_count(tables) + more))


def read_alias_count(tables: ReadTables) -> int:
    row = tables.get(STATE, COUNT)
    return 0 if row is None else int(NUMBER.unpack(row)[0])


def inspect_alias(key: bytes, value: bytes) -> None:
    if len(key) != KEY_BYTES or len(value) != KEY_BYTES:
        raise ValueError("the alias holds no record's key")
