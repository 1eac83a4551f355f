"""The table comparer's behavior and cost in scripted scenarios. `damage.py` has the random ones."""

import sys
from collections import Counter

import pytest

from raftcluster.consensus import table_comparer
from raftcluster.consensus.operations import Operation
from raftcluster.errors import FrameError
from raftcluster.internal import limits
from raftcluster.storage.ports import size_of
from tests.simulation.damage import PATIENCE, TABLE, DamageableCluster, copied
from tests.simulation.scheduler import Scheduler
from tests.simulation.search import failing_seed
from tests.simulation.simulation import simulate

FOUND_BY = {
    "slices": (1, "unnoticed"),
    "samples": (0, "unnoticed"),
    "same_index": (0, "false alarm"),
    "majority": (1, "false exclusion"),
    "copies": (1, "false exclusion"),
}
"""Check -> the seed of the profile `damage` at which the search begins, and the violation without the check."""


def running(size=3, **options):
    cluster = DamageableCluster(Scheduler(1), size, **options)
    assert cluster.compare(1)
    return cluster


@pytest.mark.slow
@pytest.mark.parametrize("check", table_comparer.CHECKS)
def test_simulation_detects_bugs_injected_into_table_comparison(check):
    first, violation = FOUND_BY[check]
    seed = failing_seed(lambda seed: simulate("damage", seed, [check]).violations, violation, first)
    assert not simulate("damage", seed).violations


def test_corrupt_node_stops_only_when_a_majority_disagrees_with_it():
    cluster = running()
    away, victim = cluster.followers

    # With one node down, the other two differ and neither has a majority.
    away.crash()
    victim.damage()
    assert cluster.run_until(lambda: cluster.has_alarm(victim))
    assert cluster.compare(5)
    assert not cluster.excluded

    # The third node breaks the tie.
    away.start()
    assert cluster.run_until(lambda: cluster.has_stopped([victim]))
    assert cluster.run_until(lambda: not any(node.table_comparer.undecided for node in cluster.running))


def test_alarm_stays_active_until_the_damaged_node_is_repaired():
    cluster = running()
    away, victim = cluster.followers

    # With one node down, the damage raises an alarm but excludes no node.
    away.crash()
    victim.damage("altered", cluster.old[3])
    assert cluster.run_until(lambda: cluster.has_alarm(victim))

    # The two intact nodes agree, but the alarm stays while the damaged node is down.
    victim.crash()
    away.start()
    assert cluster.compare(5)
    assert cluster.has_alarm(victim)

    # The node returns with its row repaired.
    victim.image.tables[TABLE][cluster.old[3]] = b"old"
    victim.start()
    assert cluster.run_until(lambda: not any(node.table_comparer.undecided for node in cluster.running))
    assert not cluster.excluded


def test_corrupt_node_stays_in_the_cluster_if_needed_for_quorum():
    cluster = running()
    first, second = cluster.followers

    # The first damaged node is excluded.
    first.damage()
    assert cluster.run_until(lambda: cluster.has_stopped([first]))

    # The second only raises an alarm, and the cluster stays writable.
    second.damage()
    assert cluster.run_until(lambda: cluster.has_alarm(second))
    assert cluster.compare(5)
    assert cluster.excluded == {first.name}
    assert cluster.write(PATIENCE)


def test_nodes_with_identical_corruption_stay_in_the_cluster_after_a_restart():
    cluster = running()
    assert copied(cluster)[1]
    for node in cluster.running:
        node.crash()
        node.start()
        assert cluster.compare(10)
        assert not cluster.excluded


def test_leader_stops_after_losing_all_rows_of_a_table():
    cluster = running(rows=3 * limits.COMPARE_SPAN_ROWS)
    leader = cluster.leader
    leader.disk.tables._view[TABLE].change(dict.fromkeys(cluster.old))
    assert cluster.run_until(lambda: cluster.has_stopped([leader]))


def test_divergent_command_results_raise_an_alarm_but_do_not_evict_the_node():
    cluster = running()
    odd = cluster.followers[0]
    ledger = odd.replica.applier._machines["ledger"][0]
    ledger.apply = lambda *arguments, apply=ledger.apply: str(apply(*arguments))
    cluster.write(PATIENCE)
    assert cluster.run_until(lambda: cluster.has_alarm(odd))
    assert cluster.compare(5)
    assert not cluster.excluded
    assert [each.span.table for each in cluster.reports] == ["engine.ring"] * 3


def test_small_tables_do_not_starve_the_comparison_of_a_large_table():
    cluster = running(rows=1000, compare_rows=24)
    for _ in range(19):  # With the ledger's state, the ring then leaves room for one row.
        cluster.write(PATIENCE)
    before = cluster.old.index(cluster.leader.table_comparer._cursors[TABLE][:-1])
    assert cluster.compare(10)
    assert cluster.leader.table_comparer._cursors[TABLE] > cluster.old[before + 4 * 24]


def test_corruption_is_detected_even_if_tables_are_scanned_in_small_ranges(monkeypatch):
    def horizon(table, start, keys):
        return next((key for key in cluster.old[::5] if table == TABLE and key > start), None)

    cluster = running()
    monkeypatch.setattr(cluster.leader.disk.tables, "horizon", horizon)
    assert cluster.run_until(lambda: cluster.leader.table_comparer._cursors[TABLE] in cluster.old)
    victim = cluster.followers[0]
    victim.damage("altered", cluster.old[5])
    assert cluster.run_until(lambda: cluster.has_stopped([victim]))


def test_new_leader_resumes_the_table_scan():
    cluster = running(rows=1000)
    cluster.compare(10)
    reached = cluster.leader.table_comparer._cursors[TABLE]
    cluster.leader.crash()
    assert cluster.compare(2)
    assert cluster.leader.table_comparer._cursors[TABLE] > reached > cluster.old[50]


@pytest.mark.parametrize(
    "wrong",
    [
        {"slice": [[TABLE, "key", None]]},
        {"slice": [[TABLE, b"b", b"a"]]},
        {"extra": [[TABLE, bytes(600), None]]},
        {"extra": [[TABLE, b"", None]] * 2000},
        {"undecided": [[[TABLE, b"", None], ["n1"], []]]},
    ],
)
def test_malformed_comparison_request_is_rejected(wrong):
    cluster = running(2)
    request = {
        "type": "compare",
        "number": 1,
        "index": 1,
        "slice": [],
        "extra": [],
        "undecided": [],
        "unanimous": False,
    }
    cluster.followers[0].dispatcher.deliver(cluster.leader.name, request)
    with pytest.raises(FrameError, match=next(iter(wrong))):
        cluster.followers[0].dispatcher.deliver(cluster.leader.name, request | wrong)


@pytest.mark.parametrize(("rows", "value_bytes"), [(10_000, 50), (100, 50_000)])
def test_comparison_round_uses_a_bounded_number_of_reads_and_messages(rows, value_bytes):
    cluster = running(rows=rows, value=bytes(value_bytes), compare_rows=limits.COMPARE_ROWS)
    read, sent = {node: [] for node in cluster.running}, Counter()
    for node, seen in read.items():

        def scan(*arguments, scan=node.disk.tables.scan, seen=seen):
            seen += (found := scan(*arguments))
            return found

        node.disk.tables.scan = scan
    send = cluster.network.send
    cluster.network.send = lambda *arguments: sent.update([arguments[2]["type"]]) or send(*arguments)
    leader = cluster.leader
    index, before = leader.replica.journal.last[1], leader.table_comparer.rounds
    assert cluster.compare(10)
    rounds = leader.table_comparer.rounds - before + 1
    for node, seen in read.items():
        assert 0 < len(seen) <= rounds * limits.COMPARE_ROWS
        assert size_of(seen) <= rounds * (limits.COMPARE_BYTES + value_bytes)
        assert node.replica.applier.overlay._layers[TABLE].active_keys is None, "writes have to keep keys sorted"
    assert sent["compare"] + sent["digests"] <= 4 * rounds
    assert leader.replica.journal.last[1] == index


@pytest.mark.slow
def test_cost_of_comparing_replicas_is_independent_of_batch_size():
    def lines(commands):
        """The lines of the table comparer that run during ten entries, and a round after each."""
        cluster, counted = running(), Counter()
        leader = cluster.leader

        def trace(frame, event, argument):
            if frame.f_code.co_filename == table_comparer.__file__:
                counted[event] += 1
                return trace
            return None

        former = sys.gettrace()
        sys.settrace(trace)
        try:
            for number in range(10):
                operation = Operation("ledger", b"%016d" % number, 0, [["add", 0]] * commands)
                leader.replica.submit(operation, lambda *_: None)
                cluster.compare(1)
        finally:
            sys.settrace(former)
        return counted["line"]

    assert 0 < lines(256) < 1.1 * lines(32)
