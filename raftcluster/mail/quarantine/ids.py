"""Ids of held messages: a creation timestamp followed by random bytes.

With `serve --quarantine`, `held_mail` replaces the random bytes with a fingerprint of the message.
"""

import os
from typing import Final

from raftcluster.errors import Rejected
from raftcluster.mail.quarantine.machine import (
    ID_BYTES,
)

TIME_BYTES: Final = 6


def make_id(milliseconds: int) -> str:
    """Return a new id whose timestamp is the given cluster time."""
    return (milliseconds.to_bytes(TIME_BYTES, "big") + os.urandom(ID_BYTES - TIME_BYTES)).hex()


def parse_id(id: str) -> bytes:
    """Convert an id to the bytes used in tables and commands. Raises `Rejected` if it is malformed."""
    try:
        message_id = bytes.fromhex(id)
    except TypeError, ValueError:
        message_id = b""
    if len(message_id) != ID_BYTES:
        raise Rejected(
            f"{id!r:.80} is not a message id", subject="id", remedy=f"{2 * ID_BYTES} hexadecimal digits, see `list`"
        )
    return message_id


def time_of(message_id: str) -> int:
    """Return the timestamp of an id, in milliseconds of cluster time."""
    return int(message_id[: 2 * TIME_BYTES], 16)


def id_at(milliseconds: int) -> str:
    """Return the lowest id with the given timestamp: a lower bound for the ids created since then."""
    return milliseconds.to_bytes(TIME_BYTES, "big").ljust(ID_BYTES, b"\0").hex()
