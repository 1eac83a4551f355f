"""The configuration API of a worker. Methods that accept a type or a callback run in the worker itself."""

from __future__ import annotations

import os
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Final

from raftcluster.calls.preparation import Preparation
from raftcluster.calls.releases import NodeTooOld
from raftcluster.calls.remote_stream import StreamClient, listing
from raftcluster.codec import Value
from raftcluster.config.machine import Schema
from raftcluster.config.reconciler import Apply, ConfigReconciler, PrefixValues, Versions
from raftcluster.config.registration import is_covered_by, version_of
from raftcluster.config.remote import CHANGED, RemoteConfig
from raftcluster.config.rules import NODES, InvalidValue, check_prefix
from raftcluster.config.typed_settings import TypedSettings
from raftcluster.errors import FrameError, RaftclusterError, Unavailable
from raftcluster.internal.arguments import check_not_async
from raftcluster.internal.concurrency.supervision import allowing_sigpipe
from raftcluster.internal.host import Consistency
from raftcluster.internal.waiting.aio import twin

POLL_SECONDS: Final = 0.5


class WorkerConfig(RemoteConfig):
    """`Node.config` as seen from a worker."""

    def __init__(self, client: StreamClient) -> None:
        super().__init__(client)
        self._typed = TypedSettings(self._register_schema, partial(_read_values, client.call))
        self._reconciler = _PollingReconciler(client)

    def register(self, prefix: str, model: type, *, version: int = 1, deadline: float = 10.0) -> int:
        """Register a type whose fields are the keys below a prefix. See `Config.register`."""
        return self._typed.register(prefix, model, version, deadline)

    def load(self, prefix: str, *, node: str | None = None, consistency: Consistency = "local") -> Any:
        """Return the values below `prefix` as an instance of the type this worker registered. See `Config.load`."""
        return self._typed.load(prefix, node, consistency)

    aregister = twin(register)
    aload = twin(load)

    def apply(self, prefix: str, apply: Apply, *, lifetime: float | None = None, needs_quorum: bool = False) -> None:
        """Register a callback that receives the values below a prefix, as `Config.apply` does.

        The callback runs on a thread of this worker, which polls for changes every `POLL_SECONDS`. The callback's
        errors are logged in the worker, and raise the node's `config` alarm.
        """
        check_prefix(prefix)
        self._client.connection()  # If the worker is closed, fail here rather than on the callback thread.
        check_not_async("apply", apply)
        self._reconciler.add(prefix, allowing_sigpipe()(apply), lifetime, needs_quorum=needs_quorum)

    def _prepares_slowly(self) -> bool:
        return self._typed.has_types()

    def _check_types(self, changes: Sequence[Sequence[Value]], preparation: Preparation) -> None:
        def is_member(name: str) -> bool:
            return any(member["name"] == name for member in preparation.read("status")["members"])

        read = partial(_read_values, preparation.read)
        self._typed.check(changes, read, partial(self._read_overrides, preparation), is_member)

    def _read_overrides(self, preparation: Preparation) -> Value:
        started = time.monotonic()
        seconds = preparation.deadline or self._client.timeout or 0
        try:
            return preparation.read("config.keys", prefix=f"{NODES}/", consistency="linearizable")
        except Unavailable:
            if time.monotonic() - started >= seconds:
                raise
        # The change may wait longer for a quorum than a read can, so fall back to the node's local state.
        return preparation.read("config.keys", prefix=f"{NODES}/")

    def close(self) -> None:
        """Stop the `apply` callbacks. Called by `Worker.close`."""
        self._reconciler.close()

    def on_fork(self) -> None:
        """Drop the `apply` callbacks in a forked child. They stay with the parent, which has their thread."""
        self._reconciler = _PollingReconciler(self._client)

    def _register_schema(self, prefix: str, document: Value, version: int, deadline: float) -> int:
        try:
            return int(
                self._client.call("config.schema", prefix=prefix, document=document, version=version, deadline=deadline)
            )
        except InvalidValue as error:
            # Nodes of earlier releases mistake a differently spelled schema of the same type for another type.
            if error.subject == prefix:
                for each in self.schemas():
                    known = Schema(each["prefix"], each["version"], each["document"])
                    if known.prefix == prefix and is_covered_by(known, document, version):
                        return version_of(known)
            raise


def _read_values(call: Callable[..., Value], prefix: str, node: str | None, consistency: Consistency) -> Value:
    return call("config.values", prefix=prefix, node=node, consistency=consistency)


class _PollingReconciler(ConfigReconciler):
    """A worker's reconciler, which polls the configuration's revision.

    It polls because a node running release 0.2 would need one thread per worker to serve a watch.
    """

    def __init__(self, client: StreamClient) -> None:
        confirm = partial(client.call, "config.revision", consistency="linearizable")
        super().__init__("worker", self._read_remotely, lambda revision, problem: None, confirm)
        self._client = client
        self._revision: int | None = None
        self._id = os.urandom(8).hex()

    def _reconcile(self) -> bool:
        is_applied = super()._reconcile()
        applied = None if self._reported is None else self._reported[0]
        try:
            # Report after every attempt, because the node forgets an error that is not repeated.
            with suppress(NodeTooOld):
                self._client.call(
                    "config.problem", worker=self._id, problem="; ".join(self.problems()), applied=applied
                )
        except RaftclusterError:  # The node is down; retry on the next step.
            return False
        return is_applied

    def _read_remotely(self, prefix: str, known: Versions | None) -> PrefixValues:
        try:
            items = listing(self._client, CHANGED, {"prefix": prefix, "known": known})
        except FrameError:  # `known` is too large for a request. It only saves the transfer of unchanged values.
            items = listing(self._client, CHANGED, {"prefix": prefix, "known": None})
        (versions, revision), *values = items
        return PrefixValues(versions, dict(values), revision)

    def _pause(self, seconds: float) -> None:
        end = time.monotonic() + seconds
        while not self._wake.wait(POLL_SECONDS) and time.monotonic() < end:
            before = self._revision
            self._revision = None
            with suppress(RaftclusterError):  # The node is down; treat its return as a change.
                self._revision = self._client.call("config.revision")
            if self._revision not in (None, before):
                self._catch_up()  # The node may have restarted.
                return
