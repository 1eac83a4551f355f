"""Merged read access to the mail logs of all members."""

__lazy_modules__ = ["raftcluster.mail.maillog.merge"]

import os
import threading
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Final

from raftcluster.calls.without_mail import without_mail
from raftcluster.errors import Unavailable
from raftcluster.extension import Stream
from raftcluster.mail.maillog import files
from raftcluster.mail.maillog.api import MailLogBackend
from raftcluster.mail.maillog.files import LogPage
from raftcluster.mail.maillog.merge import FROM_THE_END, LogMerge, MemberSource, MergedLog, Source, serve
from raftcluster.membership.api import Members
from raftcluster.membership.joining.node_record import has_mail
from raftcluster.storage.directory import DataDirectory

FOLDER: Final = "maillog"
"""The folder of the mail log in the data directory."""
STREAM: Final = "logs"
"""The stream kind that other members use to read this node's mail log."""
POLL_SECONDS: Final = 0.2


class ClusterLogs:
    """Reads the members' mail logs, and serves this node's log to them. May be used from any thread."""

    def __init__(
        self,
        node_id: str,
        own: MailLogBackend,
        members: Members,
        open_stream: Callable[[str, str], Stream],
        closing: threading.Event,
    ) -> None:
        self._node_id, self._own, self._members, self._open, self._closing = node_id, own, members, open_stream, closing

    def read(self, since: float | None, *, follow: bool) -> MergedLog:
        """Return the merged mail log, as `Node.logs` does."""
        return MergedLog(self.merge(since, follow=follow))

    def merge(self, since: float | None, *, follow: bool, own_only: bool = False) -> LogMerge:
        """Start merging the members' logs. With `own_only`, only this node's log is read."""
        if own_only:
            own = {name: source for name, source in self.sources().items() if source == self._page}
            return LogMerge(own, since, follow, self._closing)
        new_sources = partial(self._new_sources, set())
        return LogMerge(new_sources(), since, follow, self._closing, new_sources)

    def sources(self) -> dict[str, Source]:
        """Return each member's log source, by member name."""
        return self._new_sources(set())

    def _new_sources(self, known_ids: set[str]) -> dict[str, Source]:
        """Return log sources, by name, for the members that are not in `known_ids`, and add their ids to that set."""
        sources: dict[str, Source] = {}
        for member in self._members.list():
            if member.node_id in known_ids:
                continue
            known_ids.add(member.node_id)
            remote = MemberSource(partial(self._open, member.node_id, STREAM))
            sources[member.name] = self._page if member.node_id == self._node_id else remote
        return sources

    def serve(self, stream: Stream) -> None:
        """Send this node's mail log to a member."""
        serve(stream, self._page)

    def _page(self, after: int, since: float, wait: float) -> LogPage:
        return _page(self._own.folder, self._closing, after, since, wait, self._own.durable)


def read_logs(path: str | os.PathLike[str], since: float | None = None, *, follow: bool = False) -> MergedLog:
    """Read the mail log of one node from its files. The node does not have to be running.

    Args:
        path: The node's data directory.
        since: The time of the first entry, in seconds since the epoch.
        follow: Continue with new entries as they are written. Without `since`, only new entries are read.

    Returns:
        The entries in batches, as `Node.logs` returns them. Iterate over the result, and call its `close` to stop.

    Raises:
        StorageRefusal: The directory holds no node.
        MissingPrivilege: This user may not read the directory.
        Refusal: The cluster was created without mail.
    """
    with DataDirectory.look(path) as directory:
        node = directory.read_node()
        if not has_mail(node):
            raise without_mail(node["cluster"], "mail log")
        name = str(node["name"])
        files.files(directory.path / FOLDER)
    closing = threading.Event()
    source = partial(_page, directory.path / FOLDER, closing)
    return MergedLog(LogMerge({name: source}, since, follow, closing))


def _page(
    folder: Path,
    closing: threading.Event,
    after: int,
    since: float,
    wait: float,
    durable: Callable[[], int] | None = None,
) -> LogPage:
    """Return a page of the log in `folder`, waiting up to `wait` seconds for new entries. See `merge.Source`.

    If `durable` is given, entries numbered above `durable()` are left out, because their numbers may be reused after a
    power loss.
    """
    waited = 0.0
    try:
        while True:
            if after == FROM_THE_END:
                return LogPage([], durable() if durable else files.last_sequence(folder), True, 0)
            page = files.page(folder, after, since, upto=durable() if durable else None)
            if page.last != after or not page.end or waited >= wait:
                return page
            if closing.wait(POLL_SECONDS):
                raise Unavailable("the node is closed", subject=str(folder))
            waited += POLL_SECONDS
    except OSError as error:
        raise Unavailable(f"its log cannot be read: {error.strerror}", subject=str(folder)) from error
