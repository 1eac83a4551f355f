"""Keeps the answers to local reads of the configuration until that changes.

A read of the tables may wait for the disk or the tick thread, so the socket's event loop must not make it. But workers
ask for the same keys all the time, and the loop can repeat an answer from memory. Only its thread uses this module.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from typing import Final, NamedTuple

from raftcluster.calls.protocol import CallRequest
from raftcluster.codec import Value, pack
from raftcluster.config.machine import NAME
from raftcluster.config.rules import is_local
from raftcluster.internal import limits

READS: Final = frozenset(f"config.{name}" for name in ("get", "effective", "entry", "revision", "schemas", "values"))
"""The results of these calls depend only on their arguments and on the tables of the configuration."""
CACHE_BYTES: Final = 16 * limits.MIB
"""A cache that reaches this size is emptied."""
ENTRY_BYTES: Final = 256
"""An entry counts as this much besides its arguments and its answer."""
ANSWER_BYTES: Final = 8 * limits.KIB
"""A larger answer is not kept, because one frame of requests may ask for a thousand copies of it."""


class CacheKey(NamedTuple):
    """A read, with the state of the configuration in which it has arrived."""

    method: str
    arguments: bytes
    changes: int
    is_trusted: bool
    """False for a client with restricted rights, which must not get the answers of the others."""


class ConfigCache:
    """The packed answers of one socket."""

    def __init__(self, change_count: Callable[[str], int] | None) -> None:
        """`change_count` is that of the node's `Runtime`. Without it, nothing is kept."""
        self._change_count = change_count
        self._answers: dict[CacheKey, bytes] = {}
        self._bytes = 0

    def key(self, message: CallRequest, *, is_trusted: bool) -> CacheKey | None:
        """Return the key of a call whose answer may be kept, or None. Raises the error of a node that has stopped."""
        arguments = message.arguments
        if message.method not in READS or self._change_count is None or type(arguments) is not dict:
            return None
        name = arguments.get("key", "")
        if arguments.get("consistency", "local") != "local" or type(name) is not str or is_local(name):
            return None
        try:
            packed = pack(arguments)
        except ValueError:  # They have surrogates, or are nested too deeply.
            return None
        return CacheKey(message.method, packed, self._change_count(NAME), is_trusted)

    def get(self, key: CacheKey) -> bytes | None:
        """Return the packed answer, or None if it is not known."""
        return self._answers.get(key)

    def put(self, key: CacheKey, value: Value) -> None:
        """Keep an answer. If the configuration has changed since the key was made, no later read has that key."""
        with suppress(ValueError):  # It cannot be packed, so its caller gets an error.
            packed = pack(value)
            if len(packed) <= ANSWER_BYTES:
                if self._bytes > CACHE_BYTES:
                    self._answers.clear()
                    self._bytes = 0
                self._answers[key] = packed
                self._bytes += len(key.arguments) + len(packed) + ENTRY_BYTES
