"""No change of cluster loses or confuses anything, whatever the steps, the faults and the product's calls are.

For a larger sample, run `SEED=$RANDOM WALKS=200 ./run test tests/walk/test_walk.py -k short -n 3`, or `-k long`.
"""

import os
from collections.abc import Callable
from pathlib import Path

import pytest

from raftcluster import Service, Standalone
from raftcluster.server.call_server import offered_calls
from raftcluster.server.client_connection import ClientConnection
from tests.support.helpers import SEED, eventually, free_ports
from tests.support.smtp_server import SmtpServer
from tests.walk.application import CLASSES
from tests.walk.deadlines import lengthen_deadlines
from tests.walk.hosts import note
from tests.walk.model import Model
from tests.walk.product import USES, Product
from tests.walk.traffic import LETTERS, Run
from tests.walk.walk import Walk

ROUNDS: list[Callable[[Walk], None]] = [Walk.one_step, Walk.slow_step, Walk.two_steps_at_once, Walk.steps_with_a_fault]


def seeds(usual_count: int) -> range:
    return range(1000 * SEED, 1000 * SEED + int(os.environ.get("WALKS", usual_count)))


@pytest.fixture(autouse=True)
def deadlines(monkeypatch: pytest.MonkeyPatch) -> None:
    lengthen_deadlines(monkeypatch)


def check_walk(folder: Path, seed: int, size: int, rounds: list[Callable[[Walk], None]]) -> None:
    note(f"seed {seed}")
    with Walk(folder, seed, size) as walk:
        walk.run(rounds)
        findings = walk.finish()
    note(f"acknowledged: {dict(walk.model.count_acknowledged())}")
    assert not findings, f"seed {seed}:\n" + "\n".join(findings)


@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(1))
def test_short_walk_follows_the_model(tmp_path, seed):
    check_walk(tmp_path, seed, 3, ROUNDS)


@pytest.mark.nightly
@pytest.mark.timeout(900)
@pytest.mark.parametrize("seed", seeds(20))
def test_long_walk_follows_the_model(tmp_path, seed):
    check_walk(tmp_path, seed, 3 + seed % 2, [*ROUNDS, Walk.one_step, Walk.two_steps_at_once, Walk.steps_with_a_fault])


@pytest.mark.slow
def test_product_makes_every_call_that_a_worker_offers(tmp_path, monkeypatch):
    received = set()
    on_request = ClientConnection._on_request

    def record(connection, request):
        received.add(request.method)
        on_request(connection, request)

    monkeypatch.setattr(ClientConnection, "_on_request", record)
    (port,) = free_ports(1)
    model = Model()
    product = Product(tmp_path / "mx1", model)
    with (
        SmtpServer() as receiver,
        Service(
            tmp_path / "mx1",
            standalone=Standalone(cluster="mail", node="mx1", listen=f"127.0.0.1:{port}", firewall=False),
            machines=[each() for each in CLASSES],
            quarantine=True,
            release=f"127.0.0.1:{receiver.port}",
            nameservers="none",
        ) as service,
        product.worker,
    ):
        offered = {name for name, (call, _) in offered_calls(service.node).items() if call.workers}
        assert {call for use in USES for call in use.calls} == offered, "give each call a use in product.py"
        for number, use in enumerate(USES):
            Run(product, use, f"use-{number}".translate(LETTERS), product.membership()).finish()
        assert model.findings == []
        eventually(lambda: not offered - received, 10, "the node receives each call")
