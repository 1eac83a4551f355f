"""`ServiceProcess`: a `Service` in a child process, so that the program's own threads cannot delay the node.

`node_process` starts and follows the child, `service_child` runs in it, and `process_protocol` is what they exchange.
"""

import os
import sys
from collections.abc import Sequence
from contextlib import suppress
from types import TracebackType
from typing import TYPE_CHECKING, Final, Self, TypedDict, Unpack

from raftcluster.assembly import process_protocol
from raftcluster.assembly.node_process import NodeProcess
from raftcluster.assembly.worker import Worker
from raftcluster.calls.socket_path import WORKERS
from raftcluster.errors import RaftclusterError, Refusal, Rejected
from raftcluster.internal.reporting import log_relay
from raftcluster.internal.reporting.log_queue import process_queue
from raftcluster.internal.system import hash_seed
from raftcluster.server.stoppable import EndReason, Stoppable
from raftcluster.server.supervisor import Supervisor

if TYPE_CHECKING:
    from raftcluster.consensus.ports import Bounds, Timing
    from raftcluster.lifecycle.forming.roster import Roster
    from raftcluster.lifecycle.standalone import Standalone

_STOP_LOOK_SECONDS: Final = 0.05

is_child = False
"""True in the child process, where importing the application must not start yet another child."""


class ProcessSettings(TypedDict, total=False):
    """The arguments of `Service` that a `ServiceProcess` passes on to its child, for editors and type checkers."""

    standalone: Standalone | None
    policy: str | None
    deadline: float
    workers_group: str | int | None
    read_group: str | int | None
    change_group: str | int | None
    web: str | tuple[str, int] | None
    marks: str | os.PathLike[str] | None
    product: str
    give_up_vote: bool
    ready_seconds: float
    features: Sequence[str] | None
    arbiter: bool | None
    timing: Timing | None
    bounds: Bounds | None
    allow_other_engine: bool
    alarm_command: str | None
    files: str | os.PathLike[str] | None
    roster: Roster | None
    nameservers: str | Sequence[str] | None
    quarantine: str | tuple[str, int] | bool | None
    release: str | tuple[str, int]
    quarantine_size: int


class ServiceProcess(Stoppable):
    """A `Service` that runs in a child process for the duration of a `with` block. Call its node through `worker`.

    Entering the block waits for the start as `Service` does, and raises the same errors. Leaving it closes the node,
    and waits for the child to exit, or kills it after 60 s. The node's log records go to this program's handlers.

    The child also closes the node if this program ends without leaving the block, even by SIGKILL. It is not affected
    by signals such as SIGTERM and Ctrl-C, or by the end of a thread or a fork. Nothing restarts it: if it dies, `wait`
    raises `NotRunning`, and the program should exit, so that its service manager restarts both.

    A child that hangs is killed 20 s after this program's end, which loses no acknowledged change. The child reads none
    of the environment variables of `serve`. Its errors keep their class, or become the nearest one of
    `raftcluster.errors`. A fork can use `worker`, but `wait`, `stop` and leaving the block concern the node only in the
    process that has entered it.
    """

    worker: Worker
    """A worker of the node. Available once the `with` block has been entered, also in forks of this process."""

    def __init__(
        self,
        path: str | os.PathLike[str],
        *,
        app: str | None = None,
        workers: str | os.PathLike[str] | None = None,
        notify: bool = False,
        **settings: Unpack[ProcessSettings],
    ) -> None:
        """Create the service, without starting it. It starts when its `with` block is entered.

        Args:
            path: The data directory.
            app: The application as "MODULE:NAME", as for `Node.open`. The child imports MODULE with this program's
                `sys.path`.
            workers: The path of the worker socket. By default, it is `workers.sock` in the data directory.
            notify: Notify systemd when the service has started.
            settings: The other arguments of `Service`, except for `dedicated`, and for those that are objects of this
                process: `machines`, `extensions`, `outlet` and `nft`. `product` and `features` override those of `app`.

        Raises:
            Rejected: An argument cannot be passed to another process.
        """
        super().__init__()
        if unknown := settings.keys() - ProcessSettings.__optional_keys__:
            name = min(unknown)
            is_code = name in ("machines", "extensions")
            remedy = 'list them in a module, and name that list: app="MODULE:NAME"' if is_code else "leave it out"
            raise Rejected(f"ServiceProcess has no argument {name}", subject=name, remedy=remedy)
        if app is not None and not _is_importable(app):
            remedy = 'write "MODULE:NAME", with the name under which another process can import the module'
            raise Rejected(f"the node's process cannot load app={app!r:.80}", subject="app", remedy=remedy)
        self._path = os.fspath(path)
        self._app = app
        self._workers = os.path.join(self._path, WORKERS) if workers is None else workers
        self._arguments = process_protocol.describe_arguments({**settings, "workers": self._workers})
        self._supervisor = Supervisor(is_enabled=notify)

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self._path!r}>"

    def __enter__(self) -> Self:
        if is_child:
            raise Refusal(
                "the module of the application starts a ServiceProcess when the node's process imports it",
                subject="app",
                remedy='start it under `if __name__ == "__main__":`, or move the classes to a module of their own',
            )
        self._renew_queue()
        worker = Worker(self._workers)  # Like the child, it takes a relative path from the present working directory.
        uses_seed = self._app is not None and hash_seed.is_open()
        seed = hash_seed.read(self._path) if uses_seed else None
        child = NodeProcess(self._path, self._supervisor, seed)
        try:
            self._wait_for_start(child, needs_seed=uses_seed and seed is None)
            if child.has_obtained_seed:
                child.release()
                child = NodeProcess(self._path, self._supervisor, hash_seed.read(self._path))
                self._wait_for_start(child, needs_seed=False)
            with suppress(RaftclusterError):  # If the node has died already, `wait` reports that.
                worker.about()  # The worker learns `on_unavailable`, in case the node dies before the first check.
        except BaseException:
            child.release()
            child.join()
            process_queue().flush()
            raise
        self._child = child
        self.worker = worker
        return self

    def _wait_for_start(self, child: NodeProcess, *, needs_seed: bool) -> None:
        start = {"directory": self._path, "app": self._app, "arguments": self._arguments, "needs_seed": needs_seed}
        child.send("start", {**start, "levels": log_relay.verbose_levels()})
        while self._stop.empty() and not child.start_is_over.wait(_STOP_LOOK_SECONDS):
            pass
        if not child.start_is_over.is_set():
            child.stop_starting()
        if not child.has_started and not child.has_obtained_seed:
            assert child.failure is not None
            raise child.failure

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        # In a fork, the node belongs to the parent. At interpreter exit, the child closes the node by itself.
        if os.getpid() != self._child.parent or sys.is_finalizing():
            return
        try:
            self.worker.close()  # It delivers its mail log entries while the node still answers.
            self._child.send("close")
            self._child.join()
        finally:
            self._child.release()
            self._was_stopped = False  # The child now says why it has ended, until the next start.
        process_queue().flush()
        if self._child.closing_error is not None:
            raise self._child.closing_error

    @property
    def postfix_line(self) -> str | None:
        """The main.cf restriction that makes Postfix use the policy server, or None if there is no policy server."""
        return self._child.postfix_line if hasattr(self, "_child") else None

    def _own_end(self) -> EndReason | None:
        return self._child.end_reason if hasattr(self, "_child") else None

    def _has_ended(self) -> bool:
        if os.getpid() != self._child.parent:  # Under gevent, a thread that waits is a greenlet, and survives a fork.
            return False
        if self._child.has_ended and self._child.failure is not None:
            raise self._child.failure
        return self._child.has_ended


def _is_importable(app: object) -> bool:
    """Return False for the classes themselves, and for the main module, which is another one in the child."""
    return isinstance(app, str) and not app.startswith("__main__:")
