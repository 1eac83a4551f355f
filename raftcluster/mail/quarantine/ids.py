"""The ids of held messages. An id begins with the time at which it was made, and the rest of it is random."""

from __future__ import annotations

import os
from typing import Final

from raftcluster.errors import Rejected
from raftcluster.mail.quarantine.machine import (
    ID_BYTES,
)

_TIME_BYTES: Final = 6


def make_id(milliseconds: int) -> str:
    """Return a new id that begins with this cluster time."""
    return (milliseconds.to_bytes(_TIME_BYTES, "big") + os.urandom(ID_BYTES - _TIME_BYTES)).hex()


def to_ident(id: str) -> bytes:
    """Return an id in the bytes that tables and commands use. Raises `Rejected` if it is malformed."""
    try:
        ident = bytes.fromhex(id)
    except (TypeError, ValueError):
        ident = b""
    if len(ident) != ID_BYTES:
        raise Rejected(
            f"{id!r:.80} is no message's id", subject="id", remedy=f"{2 * ID_BYTES} hexadecimal digits, see `list`"
        )
    return ident


def time_of(ident: str) -> int:
    """Return the cluster time with which an id begins, in milliseconds."""
    return int(ident[: 2 * _TIME_BYTES], 16)


def id_at(milliseconds: int) -> str:
    """Return the id that comes before all that `make_id` has made since that time."""
    return milliseconds.to_bytes(_TIME_BYTES, "big").ljust(ID_BYTES, b"\0").hex()
