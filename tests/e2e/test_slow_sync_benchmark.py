"""postgrey and the nodes both sync before they answer, and the benchmark's delay of syncs reaches them."""

import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from benchmarks.support import mail
from benchmarks.support.load import Peer, Window
from benchmarks.throughput import cases
from benchmarks.throughput.peers import client
from tests.support.helpers import SEED

pytestmark = pytest.mark.nightly

DELAY_MS = 100
"""Far above a check's usual time, so that only a delayed sync explains it."""
CASES = {case.name: case for case in cases.groups()["slow"]}


@contextmanager
def started(name: str, **options: int) -> Iterator[tuple[Peer, Window]]:
    """Start the servers of a case with these further options, and yield them with a short load."""
    case = CASES[name]
    with tempfile.TemporaryDirectory() as folder:  # The user postgrey cannot reach pytest's directories.
        origins = Path(folder, "mail")
        mail.write_origins(origins, mail.draw_origins(SEED))
        peer = case.layouts[0](Path(folder), **options)
        try:
            peer.start()
            yield peer, Window(case.in_flight, 2, 0, origins)
        finally:
            peer.stop()


@pytest.mark.parametrize("name", cases.SLOW_CURVE[1])
def test_answer_waits_for_a_delayed_sync(name: str) -> None:
    """postgrey has dropped root's privileges by then."""
    with started(name, sync_delay_ms=DELAY_MS) as (peer, window):
        sample = peer.measure(window)
    assert sample.checks
    assert not sample.errors
    assert sample.p50_ms >= DELAY_MS
    assert CASES[name].stored != cases.NO_DISK


def test_load_begins_when_postgrey_has_accepted_all_connections() -> None:
    queues = []
    with started("postgrey-slow-300") as (postgrey, window):

        def read_listen_queue() -> None:
            _, waiting, *_ = subprocess.check_output(["ss", "-Hltn", "src", postgrey.address], text=True).split()
            queues.append(int(waiting))

        client.measure(window, "policy", [postgrey.address], postgrey, on_begin=read_listen_queue)
    assert queues == [0]
