"""`Node.files` in another process. Files are sent compressed, since their text may be larger than a frame."""

from __future__ import annotations

import zlib
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final, Protocol

from raftcluster.calls.call_table import ApiPart, CallTable
from raftcluster.codec import Value
from raftcluster.internal.waiting.aio import to_async
from raftcluster.mail.files import content, limits
from raftcluster.mail.files.interface import SharedFilesInterface

if TYPE_CHECKING:
    from raftcluster.mail.files.api import SharedFiles

CALLS: Final = CallTable(workers=False)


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


class RemoteFiles(ApiPart):
    """`Node.files` in another process: see `SharedFiles`."""

    def _to_put(self, arguments: dict[str, Any]) -> dict[str, Value]:
        if isinstance(text := arguments["content"], str):
            with suppress(UnicodeEncodeError):  # The node rejects such a text.
                return {**arguments, "content": zlib.compress(text.encode())}
        return arguments

    def _to_results(self, arguments: dict[str, Any]) -> dict[str, Value]:
        return {"wait" if name == "deadline" else name: value for name, value in arguments.items()}

    put, aput = CALLS.call("files.put", SharedFilesInterface.put, prepare=_to_put, right="change")
    get, aget = CALLS.call("files.get", SharedFilesInterface.get, right="change")
    remove, aremove = CALLS.call("files.remove", SharedFilesInterface.remove, right="change")
    log, alog = CALLS.call("files.log", SharedFilesInterface.log, right="change")
    rollback, arollback = CALLS.call("files.rollback", SharedFilesInterface.rollback, right="change")
    results, aresults = CALLS.call(
        "files.results", SharedFilesInterface.results, run=_results, prepare=_to_results, waits="wait", right="change"
    )
    stored, astored = CALLS.call("files.stored", SharedFilesInterface.stored, right="change")
    hosts, ahosts = CALLS.call("files.hosts", SharedFilesInterface.hosts, right="change")

    def read(self, name: str, *, node: str | None = None, revision: int | None = None) -> dict[str, Value]:
        """Like `get`, but return the `text` instead of the compressed `value`."""
        return content.with_text(name, self.get(name, node=node, revision=revision)._asdict())

    aread = to_async(read)
