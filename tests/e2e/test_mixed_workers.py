"""Workers and nodes of the newest release and of this version work together, also when the node changes version."""

import sys
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from itertools import islice
from pathlib import Path

import pytest

import raftcluster
from tests.e2e.gateways import PROGRAMS, WithWorkers, socket_of
from tests.released.releases import PREDECESSOR, environment
from tests.support.checkout import ROOT
from tests.support.children import Child
from tests.support.helpers import eventually
from tests.support.served import SECONDS, Downgradable, ServedCluster
from tests.support.varied_mail import varied_mail


class DowngradableWithWorkers(Downgradable, WithWorkers):
    """A node with a worker socket that can change its version in both directions."""


@pytest.fixture(scope="module")
def released(installed: Callable[[str], Path]) -> Path:
    return installed(PREDECESSOR)


@pytest.fixture
def node(tmp_path: Path) -> Iterator[Downgradable]:
    with ServedCluster(tmp_path, 1, DowngradableWithWorkers) as cluster:
        yield cluster.nodes[0]


def restart(node: Downgradable, code: Path) -> None:
    node.stop()
    node.code = code
    node.start()
    product = f"raftcluster/{raftcluster.__version__ if code == ROOT else PREDECESSOR}"
    eventually(lambda: node.client.status()["members"][0]["product"] == product, SECONDS, f"the node is {product}")


def test_workers_survive_a_node_downgrade_and_upgrade(node: Downgradable, released: Path, tmp_path: Path) -> None:
    command = [sys.executable, str(PROGRAMS / "every_way.py"), str(socket_of(node)), node.client.path]
    with ExitStack() as running:
        workers = []
        for name, code in (("released", released), ("present", ROOT)):
            workers.append(Child(name, command, tmp_path / f"{name}.log", env=environment(code), pipes=True))
            running.callback(workers[-1].kill)

        def call_in_every_way(step: str) -> None:
            for worker in workers:
                word = f"{worker.name}-{step}"
                worker.tell(word)
                assert worker.line(SECONDS) == word

        call_in_every_way("first")
        restart(node, released)
        call_in_every_way("downgraded")
        restart(node, ROOT)
        call_in_every_way("upgraded")


def test_long_list_is_finished_by_the_older_release_that_replaces_a_killed_node(
    node: Downgradable, released: Path
) -> None:
    mails = [raftcluster.Mail(**mail, instance="1") for mail in islice(varied_mail("killed"), 20_000)]
    with ThreadPoolExecutor() as pool, raftcluster.Worker(socket_of(node)) as worker:
        result = pool.submit(worker.greylist.check_many, mails, deadline=2 * SECONDS)
        eventually(lambda: node.client.greylist.stats()["records"], SECONDS, "the list has begun")
        node.kill()
        node.code = released
        node.start()
        verdicts = result.result()
        assert {(each.reason, each.degraded) for each in verdicts} == {("new", False)}
        assert worker.greylist.stats()["records"] == len(mails)
