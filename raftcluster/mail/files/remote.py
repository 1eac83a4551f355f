"""`Node.files` for administrators. Files are sent compressed, since their text may be larger than a frame."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final, Protocol

from raftcluster.calls.call_table import ApiPart, CallTable
from raftcluster.calls.results import (
    ConfigVersionDict,
)
from raftcluster.codec import Value
from raftcluster.internal.retries.request_ids import draws_one_id
from raftcluster.mail.files import content, limits
from raftcluster.mail.results import (
    FileChangeDict,
    FileHostDict,
    FileRowDict,
    HostResultDict,
)

if TYPE_CHECKING:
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


class RemoteFiles(ApiPart):
    """`Node.files` in another process: see `SharedFiles`."""

    @CALLS.declared("files.put", right="change")
    @draws_one_id
    def put(self, /, name: str, content: str | bytes, *, author: str = "", **options: Any) -> FileChangeDict:
        """Store a file. `content` is its text, or that text compressed with zlib."""

    @CALLS.declared("files.get", right="change")
    def get(self, name: str, *, node: str | None = None, revision: int | None = None) -> ConfigVersionDict:
        """Return the stored version of a file."""

    def read(self, name: str, *, node: str | None = None, revision: int | None = None) -> dict[str, Value]:
        """Like `get`, but return the `text` instead of the compressed `value`."""
        return content.with_text(name, self.get(name, node=node, revision=revision))

    @CALLS.declared("files.remove", right="change")
    @draws_one_id
    def remove(self, name: str, *, node: str | None = None, reason: str = "", author: str = "") -> int:
        """Stop sharing a file."""

    @CALLS.declared("files.log", right="change")
    def log(self, name: str = "", *, limit: int = 100) -> list[FileRowDict]:
        """Return the latest changes."""

    @CALLS.declared("files.rollback", right="change")
    @draws_one_id
    def rollback(self, revision: int, name: str = "", *, reason: str = "", author: str = "") -> list[FileRowDict]:
        """Restore one file, or all files, to an earlier revision."""

    @CALLS.declared("files.results", _results, right="change")
    def results(
        self, name: str, revision: int, *, node: str | None = None, wait: float = limits.FILES_WAIT_SECONDS
    ) -> list[HostResultDict]:
        """Wait until the hosts have applied a change, and return each host's result."""

    @CALLS.declared("files.stored", right="change")
    def stored(self) -> list[FileRowDict]:
        """Return the files, without their text."""

    @CALLS.declared("files.hosts", right="change")
    def hosts(self) -> list[FileHostDict]:
        """Return the state of each member's folder."""
