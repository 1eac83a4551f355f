"""After SIGKILL, a store holds a prefix of the submitted writes, which includes all that were reported durable."""

import random
from itertools import islice
from pathlib import Path

import pytest

from raftcluster.storage.log import LogStore
from raftcluster.storage.runs import DEFAULT, RunBounds
from raftcluster.storage.tables import LmdbTableStore
from tests.storage.models import TINY, LogModel, Tables, apply_unit, content, log_history, table_history
from tests.storage.writer import OUTSTANDING
from tests.support.fork_server import ForkedChild
from tests.support.helpers import PATIENCE_SECONDS, SEED

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("round_", range(24))
def test_all_durable_writes_survive_sigkill(tmp_path: Path, round_: int) -> None:
    seed = 100 * SEED + round_
    after = random.Random(seed).randint(1, 120)
    print(f"seed {seed}: killed after {after} reports")
    durable = run_and_kill_writer(tmp_path, seed, after)
    check_log(tmp_path / "log", seed, durable.get("log", 0))
    check_tables(tmp_path / "tables", seed, durable.get("tables", 0), DEFAULT)
    check_tables(tmp_path / "runs", seed, durable.get("runs", 0), TINY)


def run_and_kill_writer(path: Path, seed: int, after: int) -> dict[str, int]:
    """Kill a writer after it has made `after` reports. Return the last number reported for each store."""
    writer = ForkedChild("the writer", ["tests.storage.writer", str(path), str(seed)], path / "errors", pipes=True)
    try:
        lines = [writer.line(2 * PATIENCE_SECONDS) for _ in range(after)]
    finally:
        writer.kill()
    reports = map(str.split, lines + writer.rest())  # Each report is one write to a pipe, so none is torn.
    return {store: int(number) for store, number in reports}


def check_log(path: Path, seed: int, durable: int) -> None:
    log = LogStore(path)
    image = log.load()
    log.close()

    # The log must equal the model at the last reported batch, or at one that was still in flight.
    model = LogModel()
    history = log_history(seed)
    for records in islice(history, durable):
        model.apply(records)
    possible = [model.image()]
    for records in islice(history, 2 * OUTSTANDING):
        model.apply(records)
        possible.append(model.image())
    assert image in possible


def check_tables(path: Path, seed: int, durable: int, bounds: RunBounds) -> None:
    store = LmdbTableStore(path, bounds=bounds)
    found, anchor = content(store), store.anchor()
    store.close()

    # Closing sweeps the runs, which must not change the content.
    at_rest = LmdbTableStore(path)
    assert content(at_rest) == found
    assert at_rest.anchor() == anchor
    at_rest.close()

    # Replay the history in the model, up to the recovered index.
    tables: Tables = {"a.one": {}, "a.two": {}, "b.one": {}}
    number = 0
    reached = None
    for unit in table_history(seed):
        if anchor is None or unit.index > anchor[0]:
            break
        number += 1
        apply_unit(tables, unit)
        reached = (unit.index, unit.anchor)
    assert durable <= number <= durable + 2 * OUTSTANDING
    assert found == tables
    assert anchor == reached
