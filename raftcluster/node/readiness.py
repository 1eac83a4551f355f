"""Waits until a node has caught up with its cluster, and can serve the application."""

__lazy_modules__ = ["raftcluster.node.no_leader"]

import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Final

from raftcluster.consensus.runtime import Runtime
from raftcluster.errors import DataVersion, Unavailable
from raftcluster.internal import limits
from raftcluster.lifecycle.machine_watch import MachineWatch
from raftcluster.membership.reconciliation.reconciler import Reconciler
from raftcluster.membership.state.features import missing_baseline
from raftcluster.membership.state.tables import ClusterView
from raftcluster.node.extensions import Extensions
from raftcluster.node.leader_view import LeaderView
from raftcluster.node.no_leader import no_leader
from raftcluster.node.own_vote import OwnVote
from raftcluster.objects.api import Objects
from raftcluster.transport.mesh import Mesh

FOUNDING_SECONDS: Final = 60.0
"""Timeout for the first two log entries of a new cluster. Only a stalled disk or host needs more than a second."""


class Readiness:
    """Waits for a node to catch up with its cluster. This implements `Node.wait_ready`."""

    def __init__(
        self,
        runtime: Runtime,
        mesh: Mesh,
        leader_view: LeaderView,
        own_vote: OwnVote,
        reconciler: Reconciler,
        objects: Objects,
        extensions: Extensions,
        machine_watch: MachineWatch,
        *,
        features: Sequence[str],
        sleep: Callable[[float], None],
    ) -> None:
        """Store the node's components. `sleep` must raise `Unavailable` as soon as the node starts closing."""
        self._runtime = runtime
        self._mesh = mesh
        self._leader_view = leader_view
        self._own_vote = own_vote
        self._reconciler = reconciler
        self._objects = objects
        self._extensions = extensions
        self._machine_watch = machine_watch
        self._features = features
        self._sleep = sleep

    def wait(self, seconds: float) -> None:
        """Wait until the node has applied everything committed before this call. See `Node.wait_ready` for errors."""
        end = time.monotonic() + seconds
        while seconds > 0:
            self._leader_view.changed.clear()
            try:
                self._catch_up(end)
                return
            except Unavailable as error:
                failure = self._runtime.failure
                if isinstance(failure, DataVersion):
                    raise failure from error
                if failure is not None:
                    text = f"the node has stopped: {failure.message}"
                    raise Unavailable(text, subject=self._runtime.name, remedy=failure.remedy) from error
                if time.monotonic() >= end:
                    if holdup := self._machine_watch.holdup(self._runtime.name):
                        raise holdup from error
                    raise no_leader(
                        self._runtime.name, seconds, self._mesh, self._own_vote.awaited_partner()
                    ) from error
                self._leader_view.changed.wait(min(0.05, _seconds_until(end)))

    def wait_until_founded(self) -> None:
        """Wait until the founder has created its cluster and enabled its features, or has stopped.

        A command that entered the log earlier would be applied by the rules of an older release. The founder is the
        only member, so this needs no other host. Raises `Unavailable` after `FOUNDING_SECONDS`.
        """
        end = time.monotonic() + FOUNDING_SECONDS
        while self._runtime.failure is None and "incompatible" not in self._reconciler.alarms():
            with suppress(Unavailable):
                view = self._runtime.query("cluster", ClusterView.read, consistency="local")
                if view.info is not None and {*self._features} <= {*view.enabled}:
                    return
            if time.monotonic() >= end:
                raise Unavailable(
                    f"the new cluster could not store its first commands within {FOUNDING_SECONDS:.0f} s",
                    subject=self._runtime.name,
                    remedy="check the disk and the node's log, then start the node again",
                )
            self._sleep(0.005)

    def _catch_up(self, end: float) -> None:
        """Make one attempt to become ready before the monotonic time `end`. Raises `Unavailable`."""
        view = self._runtime.query("cluster", ClusterView.read, consistency="linearizable", deadline=1.0)
        if view.info is None:
            raise Unavailable("the cluster's genesis is not committed yet", subject=self._runtime.name)
        self._wait_for_features(view)
        self._announce_objects(end)
        for extension in self._extensions:
            extension.wait_ready(_seconds_until(end))

    def _announce_objects(self, end: float) -> None:
        """Tell the cluster which commands the application's objects support.

        Announcing them during startup makes a new command usable as soon as the last member's `open` returns. It also
        stops the node early if the application lacks a command that is enabled.
        """
        while not self._objects.announce() and time.monotonic() < end:
            if self._runtime.failure is not None:
                raise Unavailable("the node has stopped", subject=self._runtime.name)
            self._sleep(0.05)

    def _wait_for_features(self, view: ClusterView) -> None:
        """Wait up to `CALL_SECONDS` for the reconcilers to enable the baseline, or all features of a single node.

        An upgraded or restored cluster therefore has them before a second host joins, and no outage can hold them up.
        """
        end = time.monotonic() + limits.CALL_SECONDS
        while missing_baseline(view.enabled, self._features) or (
            list(view.live()) == [self._runtime.id] and not {*self._features} <= {*view.enabled}
        ):
            if time.monotonic() >= end or "incompatible" in self._reconciler.alarms():
                return
            self._sleep(0.005)
            view = self._runtime.query("cluster", ClusterView.read)


def _seconds_until(end: float) -> float:
    """Return the seconds that are left until the monotonic time `end`, or 0 if it has passed."""
    return max(0.0, end - time.monotonic())
