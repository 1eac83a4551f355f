"""Spares most changes the read of their keys' schemas, while other changes keep the tick thread busy.

Such a read has to wait for that thread. Concurrent changes would then reach the log in many small entries.
"""

from collections.abc import Callable, Sequence
from typing import Final

from raftcluster.config.machine import NAME, SCHEMAS
from raftcluster.config.results import Schema
from raftcluster.config.rules import shared_key
from raftcluster.config.typed_settings import read_schemas_of
from raftcluster.internal.host import Host
from raftcluster.internal.waiting import steps

LISTED_SCHEMAS: Final = 32
"""Maximum number of schemas whose prefixes are listed. The list is made after each entry, so it must be cheap."""


class SchemaPrefixes:
    """The prefixes that have a schema, as of the last log entry that has changed the configuration. Thread-safe."""

    def __init__(self, host: Host) -> None:
        self._host = host
        self._change_count: Callable[[str], int] | None = getattr(host, "change_count", None)  # See `Runtime`.
        # The change count at which the list was made, and each prefix followed by a slash.
        self._listed: tuple[int, tuple[str, ...]] | None = None
        # Whether a change has asked since the last entry. The node has then received the cluster's data.
        self._is_wanted = False

    async def schemas_of(self, keys: Sequence[str]) -> list[Schema | None]:
        """Return what `read_schemas_of` would. This is a step of a `stepwise` call."""
        found: list[Schema | None] = [None] * len(keys)
        if self._may_have_schema(keys):
            found = await steps.call(read_schemas_of, self._host, keys)
        self._is_wanted = True
        return found

    def refresh(self) -> None:
        """List the prefixes if this node is making changes. Call this on the tick thread, after an entry."""
        if not self._is_wanted or self._change_count is None:
            return
        self._is_wanted = False
        rows = self._host.query(NAME, lambda tables, _: tables.scan(SCHEMAS, limit=LISTED_SCHEMAS + 1))
        if len(rows) <= LISTED_SCHEMAS:
            self._listed = self._change_count(NAME), tuple(f"{prefix.decode()}/" for prefix, _ in rows)

    def _may_have_schema(self, keys: Sequence[str]) -> bool:
        if self._listed is None or self._change_count is None:
            return True
        count, prefixes = self._listed
        return count != self._change_count(NAME) or any(f"{shared_key(key)}/".startswith(prefixes) for key in keys)
