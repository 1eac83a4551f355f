"""`Client`: the node's whole API in another process, over the control socket. The command line uses it too.

client = Client("/var/lib/raftcluster")
client.config.set("antispam/threshold", 5, reason="holiday wave")
token = client.members.invite("mx2")
"""

import os
from functools import partial
from typing import TYPE_CHECKING, Any, Literal

from raftcluster.assembly.remote_node import RemoteNode, RemotePart
from raftcluster.calls.protocol import ANSWER_SECONDS
from raftcluster.calls.remote_stream import RemoteIteration
from raftcluster.calls.socket_clients import ControlClient, LastingControlClient

if TYPE_CHECKING:
    from raftcluster.assembly.remote_cluster import ClusterHost
    from raftcluster.config.remote import ConfigPages
    from raftcluster.internal.waiting.aio import Iteration
    from raftcluster.mail.greylist.records.remote import RemoteRecordRows
    from raftcluster.mail.maillog.merge import Batch
    from raftcluster.mail.quarantine.remote import QuarantineListings
    from raftcluster.node.remote import HostDestruction


class Client(RemoteNode):
    """A node's API for a process that administers it. It offers all that a `Worker` does, and the administration too.

    The calls are those of `Node` and its parts, with the same signatures, results and errors. Root and the node's user
    may make all of them. For a user in the read group or the change group, a call that is closed to that group raises
    `MissingPrivilege`.

    Most calls are connected only while they run, fail at once if no node is running, and are never retried. Leases,
    replicated objects, commands, queries, typed settings, callbacks and greylist checks share a lasting connection,
    and behave as in a `Worker`. If you use those, `close` the client. For many checks a `Worker` is faster.
    """

    cluster = RemotePart["ClusterHost"]("assembly.remote_cluster.ClusterHost", "See `client.cluster`.")
    """The steps by which this host enters and leaves clusters. See `client.cluster`."""

    def __init__(
        self,
        path: str | os.PathLike[str],
        *,
        timeout: float = ANSWER_SECONDS,
        on_unavailable: Literal["pass", "defer"] | None = None,
    ) -> None:
        """Create a client, without connecting.

        Args:
            path: The node's data directory, or the socket `control.sock` in it. If the user belongs to a group with
                access rights, that group's socket in the same directory is used.
            timeout: The timeout in seconds for each call of the first kind that is not given a deadline.
            on_unavailable: As for `Worker`.
        """
        super().__init__(ControlClient(LastingControlClient(path, None, None, self._on_fork), timeout), on_unavailable)

    def __reduce__(self) -> tuple[Any, ...]:
        """Let another process create a client of the same node."""
        assert self.timeout is not None
        return partial(type(self), timeout=self.timeout, on_unavailable=self._on_unavailable), (self.path,)


class CommandLineClient(Client):
    """A `Client` with the further calls that only the command line makes. Their modules are imported on first use."""

    def keep_timeouts(self) -> None:
        """Let calls time out as usual, even while the service restarts its node."""
        assert isinstance(self._client, ControlClient)
        self._client.restart_seconds = 0.0

    def config_pages(self) -> ConfigPages:
        """Return the listings of the configuration in pages."""
        from raftcluster.config.remote import CALLS, ConfigPages

        self._client.know(CALLS)
        return ConfigPages(self._client)

    def record_rows(self) -> RemoteRecordRows:
        """Return the greylist's records in their stored form."""
        from raftcluster.mail.greylist.records.remote import CALLS, RemoteRecordRows

        self._client.know(CALLS)
        return RemoteRecordRows(self._client)

    def quarantine_listings(self) -> QuarantineListings:
        """Return the listings of the held messages and their copies."""
        from raftcluster.mail.quarantine.remote import CALLS, QuarantineListings

        self._client.know(CALLS)
        return QuarantineListings(self._client)

    def host_destruction(self) -> HostDestruction:
        """Return the call that destroys only this host's node."""
        from raftcluster.node.remote import CALLS, HostDestruction

        self._client.know(CALLS)
        return HostDestruction(self._client)

    def own_logs(self, since: float | None, *, follow: bool) -> Iteration[Batch]:
        """Return batches like `logs`, but only from this node's own mail log."""
        from raftcluster.mail.maillog.remote_reading import LogCursor

        return RemoteIteration(LogCursor(self._client, since, follow, own_only=True))
