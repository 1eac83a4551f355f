"""A cache for local reads of the configuration, valid until the configuration changes.

Reading the tables may block on the disk or the tick thread, so the socket's event loop must not do it. But workers ask
for the same keys all the time, and the loop can serve repeated requests from memory. Only the loop's thread uses this
module.
"""

from collections.abc import Callable
from typing import Final, NamedTuple

from raftcluster.calls.protocol import CallRequest, Packed
from raftcluster.codec import Value, pack
from raftcluster.config.machine import NAME
from raftcluster.config.rules import is_local
from raftcluster.internal import limits

READS: Final = frozenset(f"config.{name}" for name in ("get", "effective", "entry", "revision", "schemas", "values"))
"""The cacheable calls, whose results depend only on their arguments and on the configuration tables."""
CACHE_BYTES: Final = 16 * limits.MIB
"""Size at which the cache is cleared."""
ENTRY_BYTES: Final = 256
"""Overhead charged for each entry, in addition to its arguments and its answer."""
ANSWER_BYTES: Final = 8 * limits.KIB
"""Maximum size of a cached answer. A single frame of requests may ask for a thousand copies of it."""


class CacheKey(NamedTuple):
    """The cache key: a read, together with the configuration's change count when the read arrived."""

    method: str
    arguments: bytes
    changes: int
    is_trusted: bool
    """False for a client with restricted rights. Such a client must not receive answers cached for trusted clients."""


class ConfigCache:
    """The cache of one socket, which stores answers in packed form."""

    def __init__(self, change_count: Callable[[str], int] | None) -> None:
        """Create an empty cache. `change_count` comes from the node's `Runtime`; without it, nothing is cached."""
        self._change_count = change_count
        self._answers: dict[CacheKey, bytes] = {}
        self._bytes = 0

    def key(self, message: CallRequest, *, is_trusted: bool) -> CacheKey | None:
        """Return the cache key of a call, or None if it is not cacheable.

        If the node is closed or has failed, a cacheable call raises the same error as a query would.
        """
        arguments = message.arguments
        if message.method not in READS or self._change_count is None or type(arguments) is not dict:
            return None
        name = arguments.get("key", "")
        if arguments.get("consistency", "local") != "local" or type(name) is not str or is_local(name):
            return None
        try:
            packed = pack(arguments)
        except ValueError:  # The arguments contain surrogates, or are nested too deeply.
            return None
        return CacheKey(message.method, packed, self._change_count(NAME), is_trusted)

    def get(self, key: CacheKey) -> bytes | None:
        """Return the packed answer, or None on a cache miss."""
        return self._answers.get(key)

    def put(self, key: CacheKey, value: Value) -> None:
        """Cache a result of `sendable`, unless it is larger than `ANSWER_BYTES` or is not packed.

        If the configuration changed after `key` was created, no later read will match the entry.
        """
        if type(value) is Packed and len(value.data) <= ANSWER_BYTES:
            if self._bytes > CACHE_BYTES:
                self._answers.clear()
                self._bytes = 0
            self._answers[key] = value.data
            self._bytes += len(key.arguments) + len(value.data) + ENTRY_BYTES
