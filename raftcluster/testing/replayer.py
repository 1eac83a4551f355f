"""The replay subprocess, which re-runs recorded calls and reports those with a different outcome.

Each call runs against the tables as the nodes had them before that call, because we apply the recorded writes rather
than our own. One deviating command therefore does not cause later ones to deviate.
"""

import ctypes
import gc
import os
import time
from collections.abc import Callable
from contextlib import suppress
from datetime import UTC, date, datetime
from pathlib import Path
from typing import Any, NamedTuple

from raftcluster.codec import Value, pack, unpack
from raftcluster.machine import StateMachine, Tables
from raftcluster.storage.overlay import Overlay
from raftcluster.storage.tables import LmdbTableStore
from raftcluster.testing.recipes import Recipe, make_machine
from raftcluster.testing.recording import MachineCall, NotingTables, Writes, perform


class Deviation(NamedTuple):
    """How the outcome of a call in this process differs from the recorded one."""

    result: bytes
    """The packed result in this process, whether it differs or not."""
    writes: Writes
    """The rows that differ, each with the value that it has after the call in this process."""


class ReplayAnswer(NamedTuple):
    """The results from one replay process."""

    deviations: dict[int, Deviation]
    """The calls that differ, by their position in the recording."""
    obstacles: dict[str, str]
    """Why a state machine class could not be rebuilt, by class name."""


def write_job(file: Path, calls: list[MachineCall], first: int) -> None:
    """Write a job that replays `calls` starting at position `first`. Earlier calls only populate the tables."""
    numbers = {recipe: number for number, recipe in enumerate(dict.fromkeys(call.recipe for call in calls))}
    rows = [
        [numbers[each.recipe], each.command, each.time, each.result, _plain(each.writes), each.is_kept]
        for each in calls
    ]
    file.write_bytes(pack([[list(each) for each in numbers], rows, first]))


def _read_job(file: Path) -> tuple[list[MachineCall], int]:
    plain_recipes, rows, first = _read(file)
    recipes = [Recipe(name, tuple(tables), *others) for name, tables, *others in plain_recipes]
    calls = [
        MachineCall(recipes[number], command, cluster_time, result, _from_plain(writes), is_kept)
        for number, command, cluster_time, result, writes, is_kept in rows
    ]
    return calls, first


def _write_answer(file: Path, answer: ReplayAnswer) -> None:
    deviations = [[position, each.result, _plain(each.writes)] for position, each in answer.deviations.items()]
    file.write_bytes(pack([deviations, answer.obstacles]))


def read_answer(file: Path) -> ReplayAnswer:
    """Read the answer file that `main` wrote."""
    rows, obstacles = _read(file)
    deviations = {position: Deviation(result, _from_plain(writes)) for position, result, writes in rows}
    return ReplayAnswer(deviations, obstacles)


def _read(file: Path) -> Value:
    data = file.read_bytes()
    return unpack(data, limit_bytes=len(data))


def _plain(writes: Writes) -> Value:
    return [[table, key, value] for (table, key), value in writes.items()]


def _from_plain(rows: Value) -> Writes:
    return {(table, key): value for table, key, value in rows}


def main(job: Path, answer: Path, seconds_ahead: int) -> None:
    """Run `job` with the clocks advanced by `seconds_ahead`, write the results to `answer`, and exit the process."""
    calls, first = _read_job(job)
    empty_store = LmdbTableStore(answer.with_suffix(".tables"))
    _move_clocks(seconds_ahead)
    _write_answer(answer, _replay(calls, first, Overlay(empty_store)))
    os._exit(0)  # The application's modules may have started threads or registered exit handlers.


def _replay(calls: list[MachineCall], first: int, overlay: Overlay) -> ReplayAnswer:
    answer = ReplayAnswer({}, {})
    machines: dict[Recipe, StateMachine] = {}
    for recipe in dict.fromkeys(call.recipe for call in calls[first:] if not call.recipe.obstacle):
        try:
            machines[recipe] = make_machine(recipe)
        except BaseException as error:  # noqa: BLE001 - A program's module may raise anything, or exit.
            answer.obstacles[recipe.class_name] = f"another process cannot load it ({type(error).__name__}: {error})"
    recipes = {call.recipe for call in calls}
    views = {recipe: NotingTables(overlay.view(recipe.name, recipe.tables)) for recipe in recipes}
    for position, recorded in enumerate(calls):
        tables = views[recorded.recipe]
        if position >= first and recorded.recipe in machines:
            own = MachineCall(recorded.recipe, recorded.command, recorded.time)
            command = None if own.command is None else unpack(own.command, limit_bytes=len(own.command))
            overlay.begin()
            with suppress(BaseException):  # The error is recorded as the call's result.
                perform(machines[own.recipe], command, tables, own)
            overlay.rollback()
            writes = _differing_rows(own.writes, recorded.writes, tables.real)
            if writes or own.result != recorded.result:
                answer.deviations[position] = Deviation(own.result, writes)
        if recorded.is_kept:
            overlay.begin()
            _write(recorded.writes, tables.real)
            overlay.commit()
    return answer


def _differing_rows(own: Writes, recorded: Writes, before: Tables) -> Writes:
    """Return the rows that `own` and `recorded` leave with different values, each with its value after `own`.

    `before` has the tables as they were before the call. The order of the writes does not matter.
    """
    old = {row: before.get(*row) for row in own.keys() | recorded.keys()}
    return {row: value for row, value in (old | own).items() if value != recorded.get(row, old[row])}


def _write(writes: Writes, tables: Tables) -> None:
    for (table, key), value in writes.items():
        if value is None:
            tables.delete(table, key)
        else:
            tables.put(table, key, value)


def _move_clocks(seconds: int) -> None:
    """Advance the `time` and `datetime` clocks by `seconds`, for all modules imported afterward.

    This is irreversible, so only a replay process does it.
    """
    for name in ("time", "monotonic", "perf_counter"):
        setattr(time, name, _ahead(getattr(time, name), seconds))
        setattr(time, f"{name}_ns", _ahead(getattr(time, f"{name}_ns"), seconds * 10**9))

    # Called without an argument, these functions would read the system clock directly.
    for name in ("localtime", "gmtime", "ctime"):
        setattr(time, name, _now_by_default(getattr(time, name)))
    time.strftime = _local_time_by_default(time.strftime)
    _replace_method(date, "today", lambda kind: kind.fromtimestamp(time.time()))
    _replace_method(datetime, "now", lambda kind, tz=None: kind.fromtimestamp(time.time(), tz))
    _replace_method(datetime, "utcnow", lambda kind: kind.fromtimestamp(time.time(), UTC).replace(tzinfo=None))


def _ahead(clock: Callable[[], float], by: int) -> Callable[[], float]:
    return lambda: clock() + by


def _now_by_default(convert: Callable[[float], object]) -> Callable[..., object]:
    return lambda seconds=None: convert(time.time() if seconds is None else seconds)


def _local_time_by_default(strftime: Callable[..., str]) -> Callable[..., str]:
    return lambda text, moment=None: strftime(text, time.localtime() if moment is None else moment)


def _replace_method(kind: type, name: str, function: Callable[..., Any]) -> None:
    """Replace a class method of a built-in type, which does not allow attribute assignment.

    Substituting a subclass would not work, because a value's encoding depends on its exact class.
    """
    (attributes,) = gc.get_referents(vars(kind))
    attributes[name] = classmethod(function)
    ctypes.pythonapi.PyType_Modified(ctypes.py_object(kind))
