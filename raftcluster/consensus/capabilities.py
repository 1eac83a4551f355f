"""Optional capabilities of a state machine: a protocol for each, and a predicate that detects it.

A machine offers a capability by duck typing, and need not inherit from the protocol. The predicates use ordinary
attribute lookup rather than `isinstance`, which would ignore a flag's value and would miss the
attributes that a wrapper forwards with `__getattr__`.
"""

from collections.abc import Callable, Sequence
from typing import Protocol, TypeGuard

from raftcluster.codec import Value
from raftcluster.consensus.operations import Result
from raftcluster.internal.machines.feature_gate import GatedMachine
from raftcluster.machine import StateMachine, Tables

RunCommands = Callable[[Callable[[Value, Tables, int], Value], Sequence[Value], Tables, int], list[Result]]
"""The applier's loop: it calls a machine's `apply` with each command, and returns one result for each."""


class HasMethods(StateMachine, Protocol):
    """A machine whose commands are lists that start with a method name. `_has_methods` must be true.

    Its commands can be pinned to a schema (see `pins`), and `first_uses` tells its methods apart.
    """

    _has_methods: bool


class TakesBatches(StateMachine, Protocol):
    """A machine that accepts batch commands, each of which carries many calls. `_takes_batches` must be true."""

    _takes_batches: bool


class RunsWatched(StateMachine, Protocol):
    """A machine that wraps the applier's command loop (`RunCommands`), so that it can time a whole operation."""

    def run_watched(self, run: RunCommands, commands: Sequence[Value], tables: Tables, time: int) -> list[Result]:
        """Apply the commands of one operation by calling `run`, and return its results."""


class AppliesMany(StateMachine, Protocol):
    """A `GatedMachine` with a fast path for consecutive commands."""

    def apply_many(self, commands: list[Value], start: int, tables: Tables, time: int) -> list[bytes]:
        """Apply the commands starting at position `start`. See `machine.ApplyMany` for the contract."""


def has_methods(machine: object) -> TypeGuard[HasMethods]:
    """Return True if each command of `machine` starts with a method name."""
    return bool(getattr(machine, "_has_methods", False))


def takes_batches(machine: object) -> TypeGuard[TakesBatches]:
    """Return True if `machine` accepts batch commands."""
    return bool(getattr(machine, "_takes_batches", False))


def runs_watched(machine: object) -> TypeGuard[RunsWatched]:
    """Return True if `machine` wraps the applier's command loop with a `run_watched` method."""
    return getattr(machine, "run_watched", None) is not None


def applies_many(machine: object) -> TypeGuard[AppliesMany]:
    """Return True if `machine` has `apply_many` and is a `GatedMachine`. On other machines the method is ignored."""
    return getattr(machine, "apply_many", None) is not None and isinstance(machine, GatedMachine)
