"""Access to the greylist's records from another process."""

from __future__ import annotations

__lazy_modules__ = ["raftcluster.mail.greylist.records.record_file", "raftcluster.mail.greylist.records.spellings"]

import os
from collections.abc import Callable, Iterator
from operator import attrgetter
from typing import TYPE_CHECKING, Any, Final

from raftcluster.calls.call_table import ApiPart, CallTable
from raftcluster.codec import Value
from raftcluster.internal.arguments import invalid
from raftcluster.internal.retries.request_ids import draws_one_id
from raftcluster.internal.waiting.aio import to_async
from raftcluster.mail.greylist.machine.record import HEAD, NODE
from raftcluster.mail.greylist.records.interface import RecordRowsInterface, RecordsInterface
from raftcluster.mail.greylist.records.record_file import Format, exported, loaded, shown
from raftcluster.mail.greylist.records.spellings import shown_selection

if TYPE_CHECKING:
    from raftcluster.mail.greylist.records.api import RecordRows, Records

CALLS: Final = CallTable()
_ROWS: Final = attrgetter("backend.records")


def _with_real_author(arguments: dict[str, Value], recorded: Callable[[Value], Value]) -> dict[str, Value]:
    """Return the arguments of `RecordRows.put`, with the author in `why` replaced by `recorded(author)`."""
    if (why := arguments.get("why")) is None:
        return arguments
    match why:
        case [detail, author, reason]:
            return {**arguments, "why": [detail, recorded(author), reason]}
    raise invalid("why", why, "give [detail, author, reason]")


class RemoteRecordRows(ApiPart):
    """`RecordRows` in another process."""

    acts = CALLS.call(
        "greylist.records.acts",
        RecordRowsInterface.acts,
        is_brief=True,
        part=_ROWS,
        right="change",
    )[0]
    page = CALLS.call("greylist.records.page", RecordRowsInterface.page, part=_ROWS, right="change")[0]
    header = CALLS.call(
        "greylist.records.header", RecordRowsInterface.header, is_brief=True, part=_ROWS, right="change"
    )[0]
    put = CALLS.call(
        "greylist.records.put",
        RecordRowsInterface.put,
        is_brief=True,
        restrict=_with_real_author,
        part=_ROWS,
        right="change",
    )[0]
    put_clients = CALLS.call(
        "greylist.records.put_clients", RecordRowsInterface.put_clients, is_brief=True, part=_ROWS, right="change"
    )[0]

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


class RemoteRecords(ApiPart):
    """Proxy for `Greylist.records` in another process. Files are read and written by the calling process."""

    show, ashow = CALLS.call("greylist.records.show", RecordsInterface.show, right="change")
    forget, aforget = CALLS.call("greylist.records.forget", RecordsInterface.forget, right="change")
    forgetting, aforgetting = CALLS.stream(
        "greylist.records.forgetting",
        RecordsInterface.forgetting,
        workers=False,
        right="change",
    )

    def export(self, form: Format = "jsonl") -> Iterator[str]:
        """Return the lines of a file with all records that have not expired, as `Records.export` does."""
        return exported(self._backend.header(), self._backend.page, form)

    @draws_one_id
    def load(
        self,
        path: str | os.PathLike[str],
        *,
        author: str = "",
        reason: str = "",
        strict: bool = False,
        progress: Callable[[str], None] | None = None,
    ) -> dict[str, Value]:
        """Read an export file in this process and import its records, as `Records.load` does."""
        return loaded(path, self._backend.header(), self._backend.put, author, reason, strict, progress)

    aload = to_async(load)

    @property
    def _backend(self) -> RemoteRecordRows:
        return RemoteRecordRows(self._client)


def stored_rows(records: Records | RemoteRecords) -> RecordRows | RemoteRecordRows:
    """Return the rows behind the records of a greylist that an application has passed to `move_in`."""
    return records._backend  # noqa: SLF001
