"""`ServiceProcess`: a `Service` in a child process, so that the program's own threads cannot delay the node."""

import os
from collections.abc import Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Self, TypedDict, Unpack

from raftcluster.assembly.supervisor import Supervisor
from raftcluster.assembly.worker import Worker
from raftcluster.calls.socket_path import WORKERS
from raftcluster.errors import RaftclusterError, Refusal, Rejected

if TYPE_CHECKING:
    from raftcluster.consensus.ports import Bounds, Timing
    from raftcluster.lifecycle.forming.roster import Roster
    from raftcluster.lifecycle.standalone import Standalone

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


class ServiceProcess(Supervisor):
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
        if unknown := settings.keys() - ProcessSettings.__optional_keys__:
            name = min(unknown)
            is_code = name in ("machines", "extensions")
            remedy = 'list them in a module, and name that list: app="MODULE:NAME"' if is_code else "leave it out"
            raise Rejected(f"ServiceProcess has no argument {name}", subject=name, remedy=remedy)
        if app is not None and not _is_importable(app):
            remedy = 'write "MODULE:NAME", with the name under which another process can import the module'
            raise Rejected(f"the node's process cannot load app={app!r:.80}", subject="app", remedy=remedy)
        self._workers = os.path.join(path, WORKERS) if workers is None else workers
        super().__init__(path, app=app, notify=notify, workers=self._workers, **settings)

    def __enter__(self) -> Self:
        if is_child:
            raise Refusal(
                "the module of the application starts a ServiceProcess when the node's process imports it",
                subject="app",
                remedy='start it under `if __name__ == "__main__":`, or move the classes to a module of their own',
            )
        # Like the child, the worker takes a relative path from the present working directory.
        self._starting_worker = Worker(self._workers)
        return super().__enter__()

    def _on_started(self) -> None:
        with suppress(RaftclusterError):  # If the node has died already, `wait` reports that.
            self._starting_worker.about()  # It learns `on_unavailable`, in case the node dies before the first check.
        self.worker = self._starting_worker

    def _before_closing(self) -> None:
        self.worker.close()  # It delivers its mail log entries while the node still answers.


def _is_importable(app: object) -> bool:
    """Return False for the classes themselves, and for the main module, which is another one in the child."""
    return isinstance(app, str) and not app.startswith("__main__:")
