"""`Service`: a node with its policy server and its sockets. It is what `raftcluster serve` runs."""

__lazy_modules__ = [
    "raftcluster.assembly.cluster_steps",
    "raftcluster.assembly.operations",
    "raftcluster.assembly.restarts",
    "raftcluster.lifecycle.firewall_choice",
    "raftcluster.lifecycle.forming.mark",
    "raftcluster.lifecycle.readdress",
    "raftcluster.lifecycle.standalone",
]

import os
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Unpack

from raftcluster.assembly import defaults
from raftcluster.assembly.cluster_steps import ClusterSteps
from raftcluster.assembly.host_directory import HostDirectory
from raftcluster.assembly.node import Node, NodeSettings, mail_features_needed
from raftcluster.assembly.operations import join
from raftcluster.assembly.restarts import NodeRunner, Restarter
from raftcluster.calls.without_mail import without_mail
from raftcluster.errors import Refusal
from raftcluster.internal.arguments import invalid
from raftcluster.internal.host import PRODUCT
from raftcluster.internal.reporting.loggers import get_logger
from raftcluster.lifecycle.app import expands_app
from raftcluster.lifecycle.firewall_choice import set_firewall
from raftcluster.lifecycle.forming.mark import Mark, MarkKeeper, Mode
from raftcluster.lifecycle.readdress import readdress
from raftcluster.lifecycle.standalone import Standalone
from raftcluster.node.backend import NodeBackend
from raftcluster.server.service import CoreService
from raftcluster.server.stoppable import EndReason
from raftcluster.transport.handover import Handover
from raftcluster.transport.ports import Address
from raftcluster.transport.sockets import Socket

if TYPE_CHECKING:
    from raftcluster.mail.policy.extension import PolicyExtension

log = get_logger("raftcluster.forming")


class Service(CoreService[Node]):
    """A node with its two sockets and the servers that you ask for, which run for the duration of a `with` block.

    The command line and `Client` use the control socket, and `Worker` uses the worker socket.

    Entering the block waits up to 10 s for a quorum before the policy server starts listening. Without a quorum, the
    policy server answers according to the setting `on_unavailable`. `status` works from the start. Entering raises the
    errors of `Node.open`, as well as `AddressInUse` and `MissingPrivilege`. There is no policy server on an arbiter,
    or in a cluster without mail.

    If the node has just joined, or has given up its vote, entering also waits until the node is a voter. If it still
    has no vote 10 s after it started, the service logs a warning and continues. The servers already answer during this
    wait.

    With `standalone`, `node` is a new object after each change of cluster, so do not keep it or its parts.
    """

    @expands_app
    def __init__(
        self,
        path: str | os.PathLike[str],
        *,
        app: str | None = None,
        standalone: Standalone | None = None,
        policy: str | None = None,
        deadline: float = defaults.POLICY_SECONDS,
        workers: str | os.PathLike[str] | bool | None = True,
        workers_group: str | int | None = None,
        read_group: str | int | None = None,
        change_group: str | int | None = None,
        web: str | tuple[str, int] | None = None,
        marks: str | os.PathLike[str] | None = None,
        product: str = PRODUCT,
        notify: bool = False,
        dedicated: bool = False,
        give_up_vote: bool = defaults.GIVE_UP_VOTE,
        ready_seconds: float = 0,
        **settings: Unpack[NodeSettings],
    ) -> None:
        """Create the service, without starting it. It starts when its `with` block is entered.

        Args:
            path: The data directory.
            app: The application as "MODULE:NAME", as for `Node.open`.
            standalone: Let the service create its node, take the steps of `Client.cluster`, and go on alone when the
                host loses its cluster. It then ends only if it is stopped, fails or is destroyed with its data.
            policy: The address of the policy server, `inet:HOST:PORT` or `unix:/PATH`; None for no server. The server
                does not authenticate its clients.
            deadline: The time within which the policy server answers, in seconds.
            workers: The path of the worker socket; True for `workers.sock` in the data directory; None for no socket.
            workers_group: The name or id of a group that may also open the worker socket.
            read_group: A group that may read the status.
            change_group: A group that may also change the configuration and the greylist.
            web: The address of the status page and the metrics; None for no web server.
            marks: The folder for the marker file that records that this host was a member, and keeps it from founding a
                second cluster. It should not be on the same volume as `path`. With None, only a `roster` or
                `standalone` has such a file, next to `path`.
            product: As for `Node.open`.
            notify: Notify systemd when the service has started.
            dedicated: The process runs nothing else, so tune malloc, the garbage collector and the open-file limit.
            give_up_vote: Call `Node.give_up_vote` before stopping, so that the other of two voters can continue alone.
            ready_seconds: How long to wait for a leader before entering the block raises `Unavailable`. With 0, the
                service starts even without a quorum.
            settings: As for `Node.open`.

        Raises:
            Rejected: An address is malformed, or both `standalone` and `roster` are given.
            Refusal: The `roster` is for a cluster without mail, and another argument needs mail.
        """
        self._needed_features = mail_features_needed(settings)
        if policy not in (None, defaults.POLICY_ADDRESS):  # `serve` passes that one in any cluster.
            from raftcluster.mail.policy.server import parse_listen

            parse_listen(policy)
            self._needed_features.append("policy server")
        roster = settings.get("roster")
        if standalone is not None and not isinstance(standalone, Standalone):
            raise invalid("standalone", standalone, "give a raftcluster.Standalone")
        if standalone is not None and roster is not None:
            raise invalid("standalone", standalone, "leave it out, because the roster forms the cluster")
        if self._needed_features and (founding := roster or standalone) is not None and not founding.mail:
            raise Refusal(
                f"a cluster without mail has no {self._needed_features[0]}",
                subject=self._needed_features[0],
                remedy="leave it out, or form the cluster with mail",
            )
        self._policy: PolicyExtension | None = None
        self._policy_address = policy
        self._policy_deadline = deadline
        self._extensions = settings.get("extensions", ())
        self._open: Callable[..., Node] = partial(Node.open, path, product=product, **settings)
        self._ready_seconds = ready_seconds
        mode: Mode = "roster" if roster else "standalone" if standalone else "manual"
        mark = Mark(path, marks, mode)
        self._directory = HostDirectory(Path(path).absolute(), standalone, product, mark, settings)
        super().__init__(
            path,
            workers=workers,
            workers_group=workers_group,
            read_group=read_group,
            change_group=change_group,
            web=web,
            mark=None if mode == "manual" and marks is None else mark,
            product=product,
            roster=roster,
            join=partial(join, arbiter=bool(settings.get("arbiter")), **self._directory.code()),
            notify=notify,
            dedicated=dedicated,
            give_up_vote=give_up_vote,
        )
        self._may_restart = standalone is not None
        self._restarter: Restarter | None = None
        self._predecessor: Socket | None = None

    def form(self) -> bool:
        """With a `roster` and an empty directory, wait until this host has founded or joined the cluster.

        Entering a `with` block waits in the same way. While waiting, the service tells systemd that it has started, so
        that units ordered after it, such as the mail server, are not held up. The control socket and the web server
        report what the host is waiting for. With `standalone`, the call creates the node if there is none.

        Returns:
            False if `stop` ended the wait, and otherwise True. Without a `roster`, or if the directory is not empty,
            the call returns True immediately.

        Raises:
            Refusal: The directory is another user's, or no node may be created from this directory or this secret.
        """
        is_formed = super().form()
        self._directory.prepare()
        return is_formed

    def _run_node(self, running: ExitStack) -> None:
        if not self._may_restart:
            self._start_node()
            return
        self._handover = Handover(self._predecessor)
        runner = NodeRunner(
            handover=self._handover,
            node=lambda: self._backend,
            start_node=self._start_node,
            wait_for_calls=self._wait_for_calls,
            stop_node=self._stop_node,
            needs_new_process=self._needs_new_process,
            end_wait=self.stop,
        )
        self._restarter = Restarter(runner, self._directory)
        self._steps = ClusterSteps(self._restarter)
        self._restarter.start()
        running.callback(self._restarter.close)

    def _has_ended(self) -> bool:
        if self._restarter is not None:
            if self._restarter.is_running:
                return False
            if self._restarter.failure is not None:
                raise self._restarter.failure
        return super()._has_ended()

    def _own_end(self) -> EndReason | None:
        if self._restarter is not None:
            if self._restarter.is_running:
                return None
            if self._restarter.failure is not None:
                return "failed"
        return super()._own_end()

    def _open_node(self) -> Node:
        extensions = self._extensions
        if self._mark is not None:
            self._mark.write()
            extensions = [*extensions, MarkKeeper(self._mark)]
        ready_seconds = 0 if self._handover.is_restarting else self._ready_seconds
        node = self._open(extensions=extensions, ready_seconds=ready_seconds)
        backend = NodeBackend.of(node)
        if self._restarter is not None:
            self._restarter.follow(backend)
        if self._roster is not None and self._roster.mail != node.has_mail:
            _warn_about_mail_mismatch(backend)
        if node.has_mail:
            from raftcluster.mail.policy.extension import PolicyExtension, PolicySettings

            self._policy = next(each for each in backend.extensions if isinstance(each, PolicyExtension))
            self._policy.settings = PolicySettings(self._policy_address, self._policy_deadline)
        elif self._needed_features:
            node.close()
            raise without_mail(backend.metadata["cluster"], self._needed_features[0])
        return node

    @property
    def postfix_line(self) -> str | None:
        """The main.cf restriction that makes Postfix use the policy server, or None if there is no policy server."""
        server = self._policy and self._policy.server
        return server.postfix_line() if server else None


class DedicatedService(Service):
    """The service of a process that runs nothing else: `raftcluster serve`, or the child of a supervisor."""

    def __init__(
        self,
        path: Path,
        *,
        may_restart: bool = False,
        firewall: bool | None = None,
        listen: Address | None = None,
        advertise: Address | None = None,
        **arguments: Any,
    ) -> None:
        """Create the service. With `may_restart`, it can change its cluster even without `standalone`.

        `firewall`, `listen` and `advertise` replace the node's stored settings, unless they are None.
        """
        super().__init__(path, dedicated=True, **arguments)
        self._may_restart |= may_restart
        self._firewall = firewall
        self._listen = listen
        self._advertise = advertise

    def _run_node(self, running: ExitStack) -> None:
        if self._firewall is not None:
            set_firewall(self._path, self._firewall, progress=get_logger("raftcluster.service").warning)
        if self._listen or self._advertise:  # This comes second, because the new address may need the firewall.
            readdress(self._path, self._listen, self._advertise, check=True)
        super()._run_node(running)


def _warn_about_mail_mismatch(backend: NodeBackend) -> None:
    """Warn that the roster and the cluster disagree about mail.

    The mismatch is harmless unless all hosts lose their data and found a new cluster.
    """
    if backend.api.has_mail:
        difference = "with mail, but this host's settings have --no-mail"
    else:
        difference = "without mail, but this host's settings lack --no-mail"
    log.warning("cluster %s was created %s; the node follows the cluster", backend.metadata["cluster"], difference)
