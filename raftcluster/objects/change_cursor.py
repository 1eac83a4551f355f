"""The node's side of a watch: a position in the retained changes of a table."""

from collections import deque

from raftcluster.codec import Value
from raftcluster.errors import Unavailable
from raftcluster.internal.host import Host
from raftcluster.internal.waiting.aio import Idle, PagedCursor
from raftcluster.internal.waiting.cursors import PAGE, RETRY_SECONDS, FellBehind
from raftcluster.machine import ReadTables
from raftcluster.objects.recorded_defaults import complete_row
from raftcluster.objects.rows import ObjectRows, table_prefix


class ChangeCursor(PagedCursor):
    """An `AwaitedCursor` over a table's changes, starting after the change number `since`.

    Each change is a dict with the keys `number`, `key` and `row`. The cursor retries if the node does not respond in
    time, for example while it replays its log after a restart.
    """

    def __init__(self, host: Host, machine: str, table: str, since: int, latest_version: int) -> None:
        self._host = host
        self._machine = machine
        self._table = table
        self._prefix = table_prefix(table)
        self._latest_version = latest_version
        self._reached = since
        self._loaded: deque[Value] = deque()

    def begin(self) -> None:
        """Do nothing: the start position is already known."""

    async def abegin(self) -> None:
        """Do nothing: the start position is already known."""

    def passed(self) -> None:
        """Do nothing: this cursor does not persist its progress."""

    def take(self) -> Value | None:
        return self._loaded.popleft() if self._loaded else None

    def fetch(self) -> Idle | None:
        try:
            return self._load(self._host.query(self._machine, self._read))
        except Unavailable:
            return Idle(RETRY_SECONDS)

    async def afetch(self) -> Idle | None:
        try:
            async with self.throttle():
                return self._load(await self._host.aquery(self._machine, self._read))
        except Unavailable:
            return Idle(RETRY_SECONDS)

    def _read(self, tables: ReadTables, time: int) -> list[tuple[int, bytes, bytes | None]]:
        changes = ObjectRows(tables, time).changes(self._prefix, self._reached, PAGE)
        if changes is None:
            text = f"the changes of {self._machine}.{self._table} after number {self._reached} are no longer kept"
            raise FellBehind(text, subject=self._table, remedy="watch again, then read the table")
        return [
            (number, key, complete_row(tables, self._prefix + key, row, self._latest_version))
            for number, key, row in changes
        ]

    def _load(self, changes: list[tuple[int, bytes, bytes | None]]) -> Idle | None:
        for number, key, row in changes:
            if number > self._reached:  # Two tasks that share a watch may have read the same changes.
                self._loaded.append({"number": number, "key": key, "row": row})
                self._reached = number
        return None if changes else Idle()
