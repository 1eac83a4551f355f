"""Migrations, which add, upgrade or remove one of an application's state machines while the cluster is running.

A migration is a feature (see `membership.state.features`), so it takes effect on all nodes after the same log entry:
the one in which the last member reports that it supports the feature. The feature's name records what became of the
state machine. Later versions of the application no longer contain the migration, but can still read the outcome from
that name:

    raftcluster.machine.limits.2          `limits` has schema 2.
    raftcluster.machine.limits.removed    `limits` is removed, and its name is not used again.

This module is pure: it uses no clock and does no input or output.
"""

import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Final

from raftcluster.errors import Rejected
from raftcluster.machine import REQUIRED, StateMachine

FEATURE: Final = "raftcluster.migrations"
"""The feature that a node must support in order to run in a cluster that has ever had a migration."""
_NAME: Final = re.compile(r"raftcluster\.machine\.([a-z][a-z0-9_]{0,31})\.([0-9]{1,9}|removed)")


@dataclass(frozen=True, slots=True, kw_only=True)
class Migration:
    """A change to one state machine in a running cluster. Pass it in `machines=` in place of that state machine.

    `old` runs until all members have been started with this migration. From then on `new` runs, on the rows that `old`
    left behind.

    Several migrations of one state machine form a chain, in which the `new` of each is the `old` of the next. Such a
    program upgrades a cluster that runs any of these versions, straight to the latest one that all members have.

    While a replicated class is migrated, a call raises `TryAgain` with the code `not-enabled` if the running version
    would lose or change a part of it:

    * A newer caller is refused until the switch if it passes an added argument, an added member of an enum, a literal
      or a union, a value that the old type does not accept, or an added field. The exception is a field that has its
      constant default, in a version without `upgrade=`.
    * An older caller is refused after the switch if it passes a value that the new type does not accept, a record that
      has since gained a field, or a dropped field that is not at its default. It can still read a row that has only
      gained fields.
    * Either caller is refused if its type cannot hold every possible result, or if the command takes or returns the
      values of a table that `upgrade=` converts. The exception is a newer caller's result, in which `upgrade=` converts
      the items of a ready-made object, and the values of a table whose old and new types both contain a record.

    A repetition in `once` gets the outcome of the first attempt, so give a refused command a new id. If the first
    attempt has returned values of another version that cannot be converted, the repetition raises `OutcomeUnknown` with
    the subject `result`.

    A node without other members accepts a higher schema without a migration. The new version must then apply old
    commands exactly as the old one did, because the node may replay its log.

    Raises:
        Rejected: Neither `old` nor `new` is given, one of them is not a state machine instance, their names differ, the
            schema of `new` is not greater than that of `old`, or the name or the new schema is invalid.
    """

    old: StateMachine | None = None
    """The currently running state machine. Omit it to add `new` to the cluster."""
    new: StateMachine | None = None
    """The state machine that takes over. Omit it to remove `old` and delete its rows."""

    def __post_init__(self) -> None:
        old = self.old
        new = self.new
        given: list[object] = [each for each in (old, new) if each is not None]
        has_parts = all(hasattr(each, name) for each in given for name in REQUIRED)
        if not given or not has_parts or any(isinstance(each, type) for each in given):
            raise Rejected(
                "a migration needs an instance of a state machine as old, as new, or as both",
                subject="machines",
                remedy="write Migration(old=Limits(), new=Limits2())",
            )
        if old is not None and new is not None and (old.name != new.name or old.schema >= new.schema):
            raise Rejected(
                f"schema {old.schema} of {old.name!a} cannot migrate to schema {new.schema} of {new.name!a}",
                subject=old.name,
                remedy="keep the name and increase the schema",
            )
        if not is_migration(self.feature):
            raise Rejected(
                f"the state machine {self.name!a:.80} has an invalid name or schema",
                subject="machines",
                remedy="use up to 32 lowercase letters, digits and underscores, and a number of up to 9 digits",
            )

    @property
    def latest(self) -> StateMachine:
        """The state machine `new` if there is one, and otherwise `old`."""
        machine = self.old if self.new is None else self.new
        assert machine is not None, "checked at creation"
        return machine

    @property
    def name(self) -> str:
        """The state machine's name."""
        return self.latest.name

    @property
    def feature(self) -> str:
        """The name of the feature that is enabled when the migration takes effect."""
        return f"raftcluster.machine.{self.name}.{'removed' if self.new is None else self.new.schema}"


def is_migration(feature: str) -> bool:
    """Return whether `feature` is the name of a migration's feature."""
    return _NAME.fullmatch(feature) is not None


def targets(features: Iterable[object]) -> dict[str, int | None]:
    """Return the schema that each state machine has after the migrations among `features`, or None if it is removed."""
    found = [match.groups() for each in features if isinstance(each, str) and (match := _NAME.fullmatch(each))]
    latest = dict(sorted((name, int(target)) for name, target in found if target != "removed"))
    return {**latest, **{name: None for name, target in found if target == "removed"}}


def schemas_after(schemas: Mapping[str, int], features: Iterable[str]) -> dict[str, int]:
    """Return a copy of `schemas`, which is keyed by state machine name, with the migrations in `features` applied."""
    after = dict(schemas)
    for name, target in targets(features).items():
        if target is None:
            after.pop(name, None)
        else:
            after[name] = max(target, after.get(name, target))
    return after
