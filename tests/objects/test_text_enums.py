"""A `StrEnum` works in arguments, results, values and keys, but only once no member runs release 0.2."""

import enum
from dataclasses import dataclass

import pytest

from raftcluster import Rejected, TryAgain
from raftcluster.objects import Dict, Replicated, Set, Table, command
from raftcluster.objects.catalog import ANNOUNCEMENT, Announcement
from raftcluster.objects.definition import ANNOUNCE
from raftcluster.objects.text_enums import TEXT_ENUMS
from tests.objects.hosts import handle
from tests.support.local_host import LocalTables


class State(enum.StrEnum):
    OPEN = "open"
    DONE = "done"


@dataclass
class Ticket:
    states: list[State]


class Tickets(Replicated, name="tickets"):
    rows = Table(Ticket)

    @command
    def begin(self) -> None:
        self.rows["a"] = Ticket([State.OPEN])

    @command
    def last(self) -> State:
        return self.rows["a"].states[-1]

    @command
    def put(self, state: State) -> None:
        self.rows["a"] = Ticket([state])


class States(Dict[State, int], name="states"): ...


def test_str_enum_round_trips_as_an_enum_member():
    tickets, _ = handle(Tickets)
    tickets.put(State.DONE)
    assert tickets.last() is State.DONE
    assert tickets.rows["a"].states[0] is State.DONE
    states, _ = handle(States)
    states.update({State.OPEN: 1, State.DONE: 2})
    assert [(key.name, value) for key, value in states.items()] == [("DONE", 2), ("OPEN", 1)]


def test_str_enum_commands_fail_while_any_member_runs_release_0_2():
    machine = Tickets()
    tables = LocalTables(machine.tables)
    present = Tickets._definition.signatures
    released = {name: text for name, text in present.items() if not name.startswith(".")}

    def announce(node, signatures):
        announcement = Announcement(node, {1: signatures}, {"1": "mx1", "2": "mx2"}, 1)
        machine.apply([ANNOUNCE, ANNOUNCEMENT.encode(announcement)], tables, 0)

    announce("1", present)
    announce("2", released)
    machine.apply(["begin", {}], tables, 0)
    with pytest.raises(TryAgain) as caught:
        machine.apply(["put", {"state": "DONE"}], tables, 0)
    assert caught.value.message == (
        "the cluster runs version 1 of tickets.put, and the call has state: str where State is expected"
    )
    with pytest.raises(Rejected) as caught:
        machine.apply(["last", {}], tables, 0)
    assert caught.value.message == "a row of rows from version 1: states: str where State is expected"
    announce("2", present)
    assert machine.apply(["last", {}], tables, 0) == "OPEN"
    machine.apply(["put", {"state": "DONE"}], tables, 0)
    assert machine.apply(["last", {}], tables, 0) == "DONE"


@pytest.mark.parametrize("base", [enum.Enum, enum.IntEnum, enum.Flag])
def test_non_string_enums_need_no_feature_flag(base):
    kind = base("Kind", ["A", "B"])

    class Kinds(Dict[str, kind], name="kinds"): ...

    class Keys(Set[kind], name="keys"): ...

    assert TEXT_ENUMS not in Kinds._definition.signatures
    assert TEXT_ENUMS not in Keys._definition.signatures
