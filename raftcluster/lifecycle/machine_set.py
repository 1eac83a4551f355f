"""An application's state machines, and which of them run at a given log position (see `raftcluster.migration`).

An application that has only the new version of a machine must never apply an entry from before the migration. It could
encounter such an entry in two places:

1. In its own log. So `machine_record` requires the old machine until the migration is in the checkpoint.
2. In a peer's log, when it joins. So a node's hello names the new schema only once the migration is in its checkpoint
   and the start of its log has been compacted. A joiner then receives a snapshot.
"""

import inspect
from collections.abc import Collection, Iterable, Mapping, Sequence
from itertools import pairwise
from typing import Any, cast

from raftcluster.codec import Value, unpack
from raftcluster.config.machine import ConfigMachine
from raftcluster.consensus.applier import Applier
from raftcluster.consensus.operations import Ring
from raftcluster.errors import DataVersion, Rejected
from raftcluster.extension import Extension
from raftcluster.internal.arguments import check_not_async, invalid, to_names
from raftcluster.internal.machines.feature_gate import GatedMachine
from raftcluster.internal.timing.time_jumps import Perishable
from raftcluster.leases.machine import LeaseMachine
from raftcluster.lifecycle.machine_watch import MachineWatch, WatchedMachine
from raftcluster.machine import REQUIRED, StateMachine
from raftcluster.membership.state.features import LIBRARY_PREFIX, lacking
from raftcluster.membership.state.machine import ClusterMachine
from raftcluster.membership.state.tables import FACTS, ClusterTables
from raftcluster.migration import Migration, is_migration, schemas_after, targets
from raftcluster.notifications.machine import NotificationsMachine
from raftcluster.storage.ports import check_table
from raftcluster.storage.tables import LmdbTableStore
from raftcluster.transport.handshake import NAME_THE_APP, UPCOMING


class MachineSet:
    """The state machines of the core, the extensions and the application. May be used from any thread.

    In all methods, `enabled` lists the features that a cluster has enabled.
    """

    def __init__(
        self, embedders: Sequence[StateMachine | Migration] = (), extensions: Sequence[Extension] = ()
    ) -> None:
        """Collect and validate the state machines. Raises `Rejected` if one is invalid, or if two have one name."""
        of_extensions = [machine for each in extensions for machine in _checked(each.machines)]
        core = [ClusterMachine(), ConfigMachine(), LeaseMachine(), NotificationsMachine()]
        built_in: list[Any] = [*core, *(each for each in of_extensions if isinstance(each, GatedMachine))]
        embedders = [*(each for each in of_extensions if not isinstance(each, GatedMachine)), *_checked(embedders)]
        self._chains = _chains([*built_in, *embedders])
        # The schemas that the data had reached when it was opened. See `resume_from`.
        self._held: Mapping[str, int] = {}
        self.gated_features = sorted({feature for each in built_in for feature in each.features.additions})
        """The features that the core and the extensions support."""
        self.embedded = list(dict.fromkeys(each.name for each in embedders))
        """The names of the state machines that `watch` monitors.

        These are the application's machines, and any machine of an extension that is not a `GatedMachine`.
        """
        self.perishables = [each for each in extensions if isinstance(each, Perishable)]
        """The extensions whose data expires. They limit how far one host's clock may move cluster time ahead."""
        self.watch = MachineWatch()
        self.migrations = [each for chain in self._chains.values() for each in chain if isinstance(each, Migration)]
        """All migrations. Those of one machine are in the order of their schemas."""
        self._migration_features = [each.feature for each in self.migrations]
        self.latest = [last.latest if isinstance(last, Migration) else last for *_, last in self._chains.values()]
        """The latest version of each machine. It can also read the rows that the earlier versions wrote."""
        self.versions = [*self.latest, *(each.old for each in self.migrations if each.old is not None)]
        """All versions of the machines: those in `latest`, and the ones that they migrate from."""
        for machine in self.versions:
            for table in machine.tables:
                check_table(f"{machine.name}.{table}")
            for method in ("apply", "tick"):
                check_not_async(f"{machine.name}.{method}", getattr(machine, method, None))

    def resume_from(self, held: Mapping[str, int]) -> None:
        """Skip the migrations that lead up to the schemas in `held`. Call this before the machines are in use.

        A cluster that was founded with a later version has no feature that would show these migrations as done.
        """
        self._held = held

    def running(self, enabled: Collection[str] = ()) -> list[StateMachine]:
        """Return the machines that apply entries, in the order of their ticks."""
        chosen = (self._version(chain, enabled) for chain in self._chains.values())
        machines = [each for each in chosen if each is not None]
        return [self._wrap(each) if each.name in self.embedded else each for each in machines]

    def _wrap(self, machine: StateMachine) -> StateMachine:
        """Return what runs in place of a machine that `embedded` lists."""
        return WatchedMachine(machine, self.watch)

    def _version(self, chain: Sequence[Any], enabled: Collection[str]) -> StateMachine | None:
        """Return the version of one machine that applies entries, or None before it is added and after its removal."""
        if not isinstance(chain[0], Migration):
            return cast(StateMachine, chain[0])
        migrations: Sequence[Migration] = chain
        for each in reversed(migrations):
            if each.feature in enabled or (each.new is not None and each.new.schema == self._held.get(each.name)):
                return each.new
        return migrations[0].old

    def schemas(self, enabled: Collection[str] = ()) -> dict[str, int]:
        """Return the schema of each running machine, by the machine's name."""
        return {machine.name: machine.schema for machine in self.running(enabled)}

    def supported_features(self, embedders: Collection[str]) -> list[str]:
        """Return all supported features, given the features that the application declares in `embedders`."""
        return [*self.gated_features, *to_names(embedders), *self._migration_features]

    def missing_features(self, enabled: Collection[str], embedders: Collection[str] | None) -> str:
        """Return the reason to refuse data with the `enabled` features, or "" if all of them are supported.

        `embedders` lists the application's own features. It is None if the application has not declared its features,
        in which case `Node.open` checks them later.
        """
        if embedders is None:
            embedders = [name for name in enabled if not name.startswith(LIBRARY_PREFIX)]
        return lacking(enabled, [*self.gated_features, *to_names(embedders)])

    def hello(self, enabled: Collection[str]) -> dict[str, Value]:
        """Return the state machine fields of the hello, for a checkpoint with the `enabled` features.

        `transport.handshake.differing_machines` compares these fields between two nodes.
        """
        running = self.schemas(enabled)
        upcoming = [
            (each.name, None if each.new is None else each.new.schema)
            for each in self.migrations
            if each.feature not in enabled and (each.new is None or each.new.schema > running.get(each.name, 0))
        ]
        return {
            "schema": running,
            "migrating": dict(reversed(upcoming)),
            UPCOMING: [list(each) for each in upcoming],
            "migrated": [name for name, target in targets(enabled).items() if running.get(name) == target],
        }

    def check(self, held: Mapping[str, int], enabled: Collection[str], holder: str) -> None:
        """Raise `DataVersion` unless these machines are compatible with existing data.

        `held` gives the schema versions with which that data was last used. `holder` names the data in error messages.
        """
        running = self.schemas(enabled)
        needed = schemas_after(held, enabled)
        if missing := sorted(needed.keys() - running.keys()):
            listed = " and ".join(f"the state machine {name!a:.80}" for name in missing)
            raise DataVersion(
                f"{holder} was run with {listed}, which this program lacks",
                subject=missing[0],
                remedy=(
                    "use the program that ran it, with machines=[...] and extensions=[...] as before; "
                    f"Migration(old=...) removes a state machine; {NAME_THE_APP}"
                ),
            )
        for name, schema in sorted(needed.items()):
            if running[name] < schema:
                raise DataVersion(
                    (
                        f"{holder} was run with schema {schema} of the state machine {name!a:.80}, "
                        f"but this program has schema {running[name]}"
                    ),
                    subject=name,
                    remedy="install the version that wrote it",
                )
        for name, target in targets(enabled).items():
            if target is None and (name in running or targets(self._migration_features).get(name) is not None):
                raise DataVersion(
                    f"the state machine {name!a} was removed from {holder}",
                    subject=name,
                    remedy="leave it out of machines=[...]; a new state machine needs another name",
                )


class Migrator:
    """Switches an applier to the state machines that the enabled migrations require.

    Only the thread that applies entries may use it.
    """

    def __init__(self, machines: MachineSet, applier: Applier, store: LmdbTableStore) -> None:
        self._machines = machines
        self._applier = applier
        self._store = store
        self._done: set[str] = set()
        self.schemas = machines.schemas()
        """The schema version of each running machine, by name. May be read from any thread."""
        self.on_tables()

    def on_entry(self) -> None:
        """Switch machines for each newly enabled migration. Call this after every `cluster` command.

        Raises:
            DataVersion: The entry enabled a migration that this application does not know.
        """
        new = self._enabled() - self._done
        if unknown := sorted(new - {each.feature for each in self._machines.migrations}):
            raise DataVersion(
                f"the cluster has enabled {', '.join(unknown)}, a migration that this node's program does not have",
                subject=unknown[0],
                remedy="start the version with that Migration",
            )
        if new:
            self.on_tables()

    def on_tables(self) -> None:
        """Select the running machines again, for example after a snapshot has replaced the tables.

        Raises `DataVersion` if the application's machines are incompatible with the enabled migrations.
        """
        self._done = done = self._enabled()
        if not done:
            return
        self._machines.check({}, done, "the cluster")
        removed = {name for name, target in targets(done).items() if target is None}
        declared = [f"{each.name}.{table}" for each in self._machines.latest for table in each.tables]
        tables = {table for table in (*self._store.filled(), *declared) if table.partition(".")[0] in removed}
        self._applier.use(self._machines.running(done), sorted(tables))
        self.schemas = self._machines.schemas(done)

    def _enabled(self) -> set[str]:
        return set(filter(is_migration, ClusterTables(self._applier.tables("cluster")).enabled()))


def checkpoint_features(store: LmdbTableStore) -> list[str]:
    """Return the features that are enabled in the last checkpoint."""
    row = store.get(f"cluster.{FACTS}", b"enabled")
    return [] if row is None else list(unpack(row))


def _chains(given: Iterable[StateMachine | Migration]) -> dict[str, list[StateMachine | Migration]]:
    """Return, by name, either a state machine or its migrations in order. Raises `Rejected` for anything else."""
    chains: dict[str, list[Any]] = {}
    for each in given:
        chains.setdefault(each.name, []).append(each)
    for name, chain in chains.items():
        if name == Ring.MACHINE or (len(chain) > 1 and not all(isinstance(each, Migration) for each in chain)):
            raise Rejected(
                f"two state machines are called {name!a}",
                subject=name,
                remedy="rename yours; give two versions of one as Migration(old=..., new=...)",
            )
        if len(chain) > 1:
            chain.sort(key=lambda each: -1 if each.old is None else each.old.schema)
        for earlier, later in pairwise(chain):
            if earlier.new is None or later.old is None or earlier.new.schema != later.old.schema:
                raise Rejected(
                    f"the migrations of {name!a} do not form a chain",
                    subject=name,
                    remedy="give each migration the `new` of the one before it as its `old`",
                )
    return chains


def _checked(machines: object) -> list[Any]:
    """Return `machines` as a list. Raises `Rejected` for mistakes that would otherwise surface only in `apply`."""
    if not isinstance(machines, Iterable):
        raise invalid("machines", machines, "give a list of state machines")
    found = list(machines)
    for each in found:
        if isinstance(each, Migration):
            continue
        if inspect.isclass(each) and inspect.isfunction(inspect.getattr_static(each, "apply", None)):
            raise invalid("machines", [each], f"give an instance: {each.__name__}()")
        if missing := [name for name in REQUIRED if not hasattr(each, name)]:
            raise invalid("machines", [each], f"a state machine needs {', '.join(missing)}")
        if isinstance(tables := getattr(each, "tables", ()), str) and len(tables) > 1:
            raise invalid("tables", tables, f"give a list: [{tables!r}]")
    return found
