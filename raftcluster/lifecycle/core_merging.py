"""Brings the notifications and the replicated objects of a host's former cluster into its new one. See `Merging`.

Both need commands that release 3.0 lacks. Until all members know them, the batches stay on the host's disk.
"""

import uuid
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from itertools import batched
from queue import SimpleQueue
from typing import Any, Final

from raftcluster.codec import Value, pack
from raftcluster.errors import OutcomeUnknown, RaftclusterError, Refusal, Unavailable
from raftcluster.internal import limits
from raftcluster.internal.host import Host, submit_many
from raftcluster.internal.machines.feature_gate import STRICT_GUARANTEES
from raftcluster.internal.merging import Merging
from raftcluster.lifecycle.machine_set import MachineSet
from raftcluster.machine import ReadTables
from raftcluster.membership.state.tables import ClusterView
from raftcluster.notifications import machine as notifications
from raftcluster.objects import merged_tables
from raftcluster.objects.catalog import Catalog
from raftcluster.objects.definition import Definition
from raftcluster.objects.merged_tables import MERGE, ROW, MergedTable
from raftcluster.objects.replicated import Replicated

_COMMANDS_IN_FLIGHT: Final = 100
"""Enough to share the cost of a log entry, and few enough that checks do not wait long behind them."""
_COMMAND_BYTES: Final = limits.OPERATION_BYTES - limits.KIB


def core_mergings(machines: MachineSet, host: Host | None = None) -> list[Merging]:
    """Return what merges the notifications, and each object that has `merges`. Only `merge` needs the `host`."""
    objects = [_ObjectMerging(each, machines, host) for each in merged_objects(machines)]
    return [_NotificationMerging(host), *objects]


def merged_objects(machines: MachineSet) -> list[Definition]:
    """Return the latest version of each replicated class that has `merges`. It also reads the rows of earlier ones."""
    definitions = [each._definition for each in machines.latest if isinstance(each, Replicated)]  # noqa: SLF001
    return [each for each in definitions if each.merged_tables()]


class _NotificationMerging(Merging):
    """Brings the notifications that nobody has acknowledged. Each batch is a command."""

    name = notifications.NAME

    def __init__(self, host: Host | None) -> None:
        self._host = host

    def batches_to_merge(self, tables_of: Callable[[str], ReadTables], time: int, local: Any) -> Iterator[Value]:
        return notifications.merge_commands(tables_of(self.name), time)

    def merge(self, batches: Sequence[Value]) -> None:
        assert self._host is not None, "the node runs"
        _upgraded_cluster(self._host)
        _apply_all(self._host, self.name, batches)


class _ObjectMerging(Merging):
    """Brings the rows of one object. Each batch is the stored name of a table, and an item of its `outgoing`."""

    def __init__(self, definition: Definition, machines: MachineSet, host: Host | None) -> None:
        self.name = f"object.{definition.name}"
        self._definition = definition
        self._machines = machines
        self._host = host

    def batches_to_merge(self, tables_of: Callable[[str], ReadTables], time: int, local: Any) -> Iterator[Value]:
        view = ClusterView.read(tables_of("cluster"), time)
        if view.info is None or self._definition.name not in self._machines.schemas(view.enabled):
            return
        # Hosts that were cloned from one image have the same id, but not the same changes. The id is needed only if
        # another host may have left with some of them.
        cluster = view.info.cluster_id if len(view.members) > 1 else str(uuid.uuid4())
        tables = tables_of(self._definition.name)
        definition = self._definition.for_tables(tables)

        def read_details(table: MergedTable, key: bytes) -> Value:
            return definition.read([table.details, {"key": table.stored.from_key(key)}], tables, time)

        for table in definition.merged_tables():
            for kind, given in merged_tables.outgoing(table, tables, time, cluster, partial(read_details, table)):
                yield [table.stored.name, kind, given]

    def merge(self, batches: Sequence[Value]) -> None:
        host, name, version = self._host, self._definition.name, self._definition.version
        assert host is not None, "the node runs"
        view = _upgraded_cluster(host)
        assert view.info is not None, "a feature is enabled"
        if self._machines.schemas(view.enabled).get(name) != version:
            raise Unavailable(f"the cluster does not run version {version} of {name} yet", subject=name)
        enabled = host.query(name, lambda tables, now: Catalog.read(tables)).enabled.get(version, {})
        command_of = {each.stored.name: each.command for each in self._definition.merged_tables()}
        if not enabled.keys() >= {*command_of.values()}:
            raise Unavailable(f"not all members have a class of {name} that merges its rows", subject=name)
        # The batches may be older than the class, which may have dropped a table since.
        commands = [
            (kind, [MERGE, [command_of[table], view.info.cluster_id, kind, given]])
            for table, kind, given in batches
            if table in command_of
        ]
        # Once the cluster has seen a position, it ignores the rows before it. So those must all have been merged.
        _apply_all(host, name, [command for kind, command in commands if kind == ROW])
        _apply_all(host, name, [command for kind, command in commands if kind != ROW])


def _upgraded_cluster(host: Host) -> ClusterView:
    """Return the state of the host's cluster. Raises `Unavailable` unless all its members know the commands."""
    view = host.query("cluster", ClusterView.read)
    if STRICT_GUARANTEES not in view.enabled:
        raise Unavailable(f"the cluster has not enabled {STRICT_GUARANTEES} yet", subject="cluster")
    return view


def _apply_all(host: Host, machine: str, commands: Sequence[Value]) -> None:
    """Apply the commands in their order. One that the machine refuses raises `Refusal` after all others are applied."""
    fitting = [each for each in commands if len(pack(each)) <= _COMMAND_BYTES]
    faults = ["it is too large for a command"] * (len(commands) - len(fitting))
    outcomes: SimpleQueue[Mapping[int, RaftclusterError]] = SimpleQueue()
    for some in batched(fitting, _COMMANDS_IN_FLIGHT, strict=False):
        submit_many(host, machine, some, lambda _, errors: outcomes.put(errors), deadline=limits.CALL_SECONDS)
        for error in outcomes.get().values():
            if isinstance(error, Unavailable | OutcomeUnknown):
                raise error
            faults.append(error.message)
    if faults:
        raise Refusal(
            f"{len(faults)} of the rows that this host has brought for {machine} cannot be merged: {faults[0]}",
            subject=machine,
            remedy="correct the class; until then, the rows wait in the folder merge/ of the data directory",
        )
