"""`Node.files` in another process. Files are sent compressed, since their text may be larger than a frame."""

from __future__ import annotations

import zlib
from contextlib import suppress
from typing import TYPE_CHECKING, Any, ClassVar, Final, Protocol

from raftcluster.calls.call_table import ApiPart, CallTable, Conversion, NodeOnly
from raftcluster.codec import Value
from raftcluster.internal.waiting.aio import to_async
from raftcluster.mail.files import limits
from raftcluster.mail.files.api import SharedFiles

CALLS: Final = CallTable()


class _Owner(Protocol):
    """What the calls use of `FilesExtension`, which imports this module."""

    files: SharedFiles


def _results(
    extension: _Owner, /, name: str, revision: int, *, node: str | None = None, wait: float = limits.FILES_WAIT_SECONDS
) -> Value:
    """Serve `files.results`.

    The timeout is called `wait` rather than `deadline`, because the answer may be sent after the timeout has expired.
    """
    return extension.files.results(name, revision, node=node, deadline=wait)


@CALLS.proxy("files")
class RemoteFiles(ApiPart, SharedFiles):
    """`Node.files` in another process: see `SharedFiles`."""

    def _to_put(self, arguments: dict[str, Any]) -> dict[str, Value]:
        if isinstance(text := arguments["content"], str):
            with suppress(UnicodeEncodeError):  # The node rejects such a text.
                return {**arguments, "content": zlib.compress(text.encode())}
        return arguments

    def _to_results(self, arguments: dict[str, Any]) -> dict[str, Value]:
        return {"wait" if name == "deadline" else name: value for name, value in arguments.items()}

    _conversions: ClassVar = {
        "put": Conversion(prepare=_to_put),
        "results": Conversion(run=_results, prepare=_to_results),
    }

    aread = to_async(SharedFiles.read)
    alarms: NodeOnly = NodeOnly()  # type: ignore[assignment]

    if TYPE_CHECKING:  # Only the proxy has these asyncio versions.
        aput = to_async(SharedFiles.put)
        aget = to_async(SharedFiles.get)
        aremove = to_async(SharedFiles.remove)
        alog = to_async(SharedFiles.log)
        arollback = to_async(SharedFiles.rollback)
        aresults = to_async(SharedFiles.results)
        astored = to_async(SharedFiles.stored)
        ahosts = to_async(SharedFiles.hosts)
