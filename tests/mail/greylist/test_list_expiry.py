"""Nearly full lists are scanned only when an entry may have expired, and that changes no result."""

from contextlib import closing
from random import Random

import pytest

from raftcluster.errors import Rejected
from raftcluster.mail.greylist.lists import machine
from raftcluster.mail.greylist.lists.machine import ListsMachine
from raftcluster.storage.overlay import Overlay
from raftcluster.storage.tables import LmdbTableStore


@pytest.fixture
def store(tmp_path, monkeypatch):
    monkeypatch.setattr(machine, "ENTRIES_MAX", 10)
    monkeypatch.setattr(machine, "COMMAND_ENTRIES", 4)
    with closing(LmdbTableStore(tmp_path)) as opened:
        yield opened


def addition(number, lifetime):
    return ["add", [["allow", "sender", f"s{number}@example.org", "", lifetime]], "", "", "", False]


def apply(lists, overlay, command, time):
    """Return the command's result, and the entries after it."""
    overlay.begin()
    try:
        result = lists.apply(command, overlay.view(lists.name, lists.tables), time)
        overlay.commit()
    except Rejected as error:
        result = str(error)
        overlay.rollback()
    return result, overlay.scan("lists.entries")


def test_burst_of_additions_reads_the_entries_once(store, monkeypatch):
    decoded = []
    to_entry = machine._entry

    def decode(key, row):
        decoded.append(key)
        return to_entry(key, row)

    monkeypatch.setattr(machine, "_entry", decode)
    lists = ListsMachine()
    overlay = Overlay(store)
    for number in range(20):
        apply(lists, overlay, addition(number, 1_000), number)
    assert len(decoded) == 7


def test_results_equal_those_of_a_machine_that_always_scans(store):
    chance = Random(1)
    lists = ListsMachine()
    overlay = Overlay(store)
    reference = Overlay(store)
    for time in range(2_000):
        number = chance.randrange(16)
        removal = ["remove", [["rule", "sender", f"s{number}@example.org"]], "", "", ""]
        command = removal if chance.random() < 0.2 else addition(number, chance.choice([None, 1, 5, 40]))
        applier = ListsMachine() if chance.random() < 0.1 else lists  # Some changes arrive in a snapshot.
        assert apply(applier, overlay, command, time) == apply(ListsMachine(), reference, command, time)
