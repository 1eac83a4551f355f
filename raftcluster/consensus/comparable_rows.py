"""The result ring's rows in the form in which members compare them.

A failure stores the name of its exception, and a refusal often quotes one. Both differ between versions of Python and
of libraries. They only reach a caller, and no command can read them. So the members compare what became of each
command, and the code of a refusal, but not these texts.

Release 2.0 compares the stored rows, so use this form only where `has_consistent_results` is true.

This module is pure: it uses no clock and does no I/O.
"""

import re
from collections.abc import Iterable
from contextlib import suppress
from typing import Final

from raftcluster.codec import Value, pack, unpack
from raftcluster.consensus.chosen_results import TOTAL
from raftcluster.consensus.operations import DONE, FAILED, REJECTED, Ring
from raftcluster.errors import FrameError
from raftcluster.internal import limits
from raftcluster.storage.ports import Row

_STARTS_WITH_TEXTS: Final = (
    pack([FAILED, None])[:-1],
    pack([REJECTED, None, None, None, None])[:-4],
    pack([DONE, [None, None]])[:-2],
)
"""How the packed results begin that may have texts: a failure, a rejection, and the pair that a batch returns."""
_MAY_HAVE_TEXTS: Final = re.compile(b"|".join(map(re.escape, _STARTS_WITH_TEXTS)))


def comparable(table: str, rows: list[Row]) -> list[Row]:
    """Return `rows` of `table` without the texts of exceptions. A damaged row is returned as it is."""
    return [(key, _without_texts(key, value)) for key, value in rows] if table == Ring.FULL_NAME else rows


def _without_texts(key: bytes, value: bytes) -> bytes:
    if key == TOTAL:  # It includes the sizes of the texts.
        return b""
    with suppress(FrameError, TypeError, ValueError):
        row = unpack(value, limit_bytes=limits.VALUE_BYTES)
        if type(row) is list:
            if key < Ring.END:
                return pack([[request_id, count, _outcomes(packed)] for request_id, count, packed in row])
            machine, method, schema, packed, *provisional = row
            return pack([machine, method, schema, _outcomes(packed), *provisional])
    return value


def _outcomes(packed: bytes) -> bytes:
    """Return packed results without their texts."""
    # Most commands succeed and are no batch. Unpacking all their results would stall the tick thread in each round.
    # A match inside a value is harmless, because packing the results again gives the same bytes.
    if not _MAY_HAVE_TEXTS.search(packed):
        return packed
    try:
        results: Iterable[Value] = unpack(packed, limit_bytes=limits.VALUE_BYTES)
    except FrameError:  # A command may return a value that cannot be unpacked.
        return packed
    return pack(list(map(_outcome, results)))


def _outcome(result: Value) -> Value:
    match result:
        case [kind, _] if kind == FAILED:
            return [kind]
        case [kind, code, _, _, _] if kind == REJECTED:
            return [kind, code]
        case [kind, [list(values), dict(refusals)]] if all(map(_is_refusal_in_batch, refusals.items())):
            return [kind, values, {position: texts[0] for position, texts in refusals.items()}]
    return result


def _is_refusal_in_batch(item: tuple[Value, Value]) -> bool:
    match item:
        case (int(), [str(), str(), str(), str()]):
            return True
    return False
