"""Access to the greylist's records from another process."""

from __future__ import annotations

__lazy_modules__ = [
    "raftcluster.calls.remote_stream",
    "raftcluster.mail.greylist.records.record_file",
    "raftcluster.mail.greylist.records.spellings",
]

from collections.abc import Callable
from operator import attrgetter
from typing import Any, ClassVar, Final

from raftcluster.calls.call_table import ApiPart, CallTable, Conversion
from raftcluster.calls.remote_stream import StreamClient
from raftcluster.codec import Value
from raftcluster.internal.arguments import invalid
from raftcluster.mail.greylist.machine.record import HEAD, NODE
from raftcluster.mail.greylist.records.api import RecordRows, Records
from raftcluster.mail.greylist.records.record_file import shown
from raftcluster.mail.greylist.records.spellings import shown_selection

CALLS: Final = CallTable()


def _with_real_author(arguments: dict[str, Value], recorded: Callable[[Value], Value]) -> dict[str, Value]:
    """Return the arguments of `RecordRows.put`, with the author in `why` replaced by `recorded(author)`."""
    if (why := arguments.get("why")) is None:
        return arguments
    match why:
        case [detail, author, reason]:
            return {**arguments, "why": [detail, recorded(author), reason]}
    raise invalid("why", why, "give [detail, author, reason]")


@CALLS.proxy("greylist.records", part=attrgetter("backend.records"))
class RemoteRecordRows(ApiPart, RecordRows):
    """`RecordRows` in another process."""

    _conversions: ClassVar = {"put": Conversion(restrict=_with_real_author)}

    def show_here(self, after: str, named: dict[str, str | None]) -> dict[str, Any]:
        """Like `Records.show`, but select and unpack one page in this process. `read` is the size of that page."""
        selection = shown_selection(named)
        page = self.page(after=after)
        found = [
            shown(key, row)
            for key, row in page["rows"]
            if selection is None or selection.matches(key, row[HEAD.size + HEAD.unpack_from(row)[-1] * NODE.size :])
        ]
        return {"records": found, "next": page["next"], "read": len(page["rows"])}


@CALLS.proxy("greylist.records")
class RemoteRecords(ApiPart, Records):
    """Proxy for `Greylist.records` in another process. Files are read and written by the calling process."""

    def __init__(self, client: StreamClient) -> None:
        super().__init__(client)
        self._backend = RemoteRecordRows(client)

    # Spelled out for type checkers: unlike the node's generator, it is an `Iteration`, and has an asyncio version.
    forgetting, aforgetting = CALLS.stream("greylist.records.forgetting", Records.forgetting)


def stored_rows(records: Records) -> RecordRows:
    """Return the rows behind the records of a greylist that an application has passed to `move_in`."""
    return records._backend  # noqa: SLF001
