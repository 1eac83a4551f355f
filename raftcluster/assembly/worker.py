"""`Worker`: the node's API in a worker process, with the same calls, errors and deadlines.

    worker = Worker("/run/mail-gateway/raftcluster.sock")
    verdict = worker.greylist.check(client="192.0.2.7", sender="a@example.net", recipient="b@example.org")
    verdict = await worker.greylist.acheck(...)                    # hundreds at once share writes
    for change in worker.config.watch("antispam/"): ...            # continues after a restart of the node
    with worker.lease("nightly-scan", seconds=30): ...
    id = worker.quarantine.hold(envelope, message, reason="score 17")

When the node restarts, the worker reconnects and retries its pending calls with the same request ids, so each takes
effect only once. The exceptions are `quarantine.release`, `quarantine.release_many` and `greylist.renew_exemptions`,
which cannot be retried and raise `OutcomeUnknown`.
"""

import ast
import os
from typing import Literal, NoReturn

# All that a worker's calls use is imported now, because the process may chroot, or the package may be upgraded.
# ruff: noqa: F401
import raftcluster.calls.preparation
import raftcluster.calls.remote_tables
import raftcluster.calls.remote_wait_queues
import raftcluster.config.registration
import raftcluster.config.worker
import raftcluster.internal.text_files
import raftcluster.leases.holder
import raftcluster.leases.remote
import raftcluster.mail.greylist.lists.file_syntax
import raftcluster.mail.greylist.lists.remote
import raftcluster.mail.greylist.records.postfix_log
import raftcluster.mail.greylist.records.record_file
import raftcluster.mail.greylist.records.remote
import raftcluster.mail.greylist.worker
import raftcluster.mail.quarantine.remote
import raftcluster.mail.quarantine.sending
import raftcluster.node.machine_calls
import raftcluster.notifications.remote
import raftcluster.status
from raftcluster.assembly.remote_node import RemoteNode
from raftcluster.calls.socket_clients import LastingClient
from raftcluster.mail.maillog import remote as maillog
from raftcluster.mail.maillog.worker import WorkerMailLog

# A call reads its result type with this function, which imports its implementation on first use.
ast.unparse(ast.Constant(None))


class Worker(RemoteNode):
    """A node's API in another process on the same host.

    The calls are those of `Node` and its parts, with the same signatures, results and errors, and handles of replicated
    objects accept a worker in place of a node. A call that administers the cluster, such as `members.invite`, raises
    `MissingPrivilege`: make it with a `Client`. Every method may be called from any thread. All methods block, except
    the asyncio ones, whose names start with `a`.

    A worker connects on its first call, and reconnects in a forked child. Leases, streams and the functions passed to
    `config.apply` stay with the parent. A worker cannot be pickled, so a process that is not forked must create its
    own.

    If the cluster was created without mail, the calls of `greylist`, `quarantine` and `maillog` raise a `Refusal` with
    the code `without-mail`.

    A worker has one socket for each thread that calls at the same time, and keeps 16 of them afterward. Signal handlers
    and destructors may call it.

    A change without an `author` is recorded under the worker's user id. A function that you give to `config.apply` sees
    a change within 0.5 s. A call without a deadline, such as `status`, waits up to 120 s for a node that hangs. After a
    restart of the node, pending calls are repeated, and a greylist check without an `instance` may then count twice.
    """

    _client: LastingClient  # pyright: ignore[reportIncompatibleVariableOverride]

    def __init__(
        self,
        path: str | os.PathLike[str],
        *,
        timeout: float | None = None,
        patience: float | None = None,
        on_unavailable: Literal["pass", "defer"] | None = None,
    ) -> None:
        """Create a worker, without connecting. It connects on its first call.

        Args:
            path: The node's worker socket, or its data directory if that socket is `workers.sock` in it.
            timeout: The timeout in seconds for a call such as `config.set`, if you do not pass that call a `deadline`.
                It has no effect on the handle of a replicated object, so give the handle its own deadline:
                `Visits(worker, deadline=0.3)`. Leases, `propose`, `submit`, `query`, `config.register` and greylist
                checks also keep their own default deadlines.
            patience: How many seconds a call waits for a node that is down before it raises `NotRunning`. This also
                applies to the calls of a handle. By default, a call waits until its deadline, and up to 30 s longer if
                the service restarts its node to change its cluster. `patience` also replaces those 30 s.
            on_unavailable: The verdict of a check that nobody decides, because the node is down or has no quorum. By
                default, the last known value of the greylist setting of that name applies, and mail passes until the
                node has first been reached. With the setting `local`, a running node still decides by its own table.

        Raises:
            Rejected: `on_unavailable` is neither `pass` nor `defer`.
        """
        super().__init__(LastingClient(path, timeout, patience, self._on_fork), on_unavailable)
        self._client.know(maillog.CALLS)
        self.maillog = WorkerMailLog(self._client)  # pyright: ignore[reportAttributeAccessIssue]
        # A part registers the deadlines and errors of its calls, which `call` and `propose` need too.
        for part in ("config", "lease", "notifications", "greylist", "quarantine", "_objects"):
            getattr(self, part)

    def __reduce__(self) -> NoReturn:
        self._client.__reduce__()
