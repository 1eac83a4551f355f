"""Workers and nodes of earlier releases and of this version work together, also while the node changes its version."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from itertools import islice
from pathlib import Path

import pytest

import raftcluster
from tests.e2e.gateways import DEFERRED, PROGRAMS, Gateway, WithWorkers, socket_of, wait_for_checks
from tests.released.releases import environment
from tests.support.checkout import ROOT
from tests.support.children import Child
from tests.support.helpers import eventually
from tests.support.served import SECONDS, Downgradable, ServedCluster
from tests.support.varied_mail import varied_mail


class DowngradableWithWorkers(Downgradable, WithWorkers):
    """A node with a worker socket that can change its version in both directions."""


@pytest.fixture(scope="module")
def released(installed: Callable[[str], Path]) -> Path:
    return installed("0.4.0")


@pytest.fixture
def node(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Downgradable]:
    monkeypatch.setattr(Downgradable, "release", "0.4.0")
    with ServedCluster(tmp_path, 1, DowngradableWithWorkers) as cluster:
        yield cluster.nodes[0]


def restart(node: Downgradable, code: Path, release: str = "0.4.0") -> None:
    node.stop()
    node.code = code
    if code != ROOT:
        node.release = release  # It may enable features of its own, which the next upgrade must support.
    node.start()
    product = f"raftcluster/{raftcluster.__version__ if code == ROOT else release}"
    eventually(lambda: node.client.status()["members"][0]["product"] == product, SECONDS, f"the node is {product}")


@pytest.mark.parametrize("release", ["0.4.0", "0.6.0", "0.9.1"])
def test_workers_survive_a_node_downgrade_and_upgrade(
    node: Downgradable, installed: Callable[[str], Path], release: str, tmp_path: Path
) -> None:
    released = installed(release)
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
        restart(node, released, release)
        call_in_every_way("downgraded")
        restart(node, ROOT)
        call_in_every_way("upgraded")


def test_long_list_is_finished_by_the_older_release_that_replaces_a_killed_node(
    node: Downgradable, installed: Callable[[str], Path]
) -> None:
    released = installed("0.9.1")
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


@pytest.mark.nightly
def test_multithreaded_client_respects_the_connection_limit_of_an_older_release(
    node: Downgradable, released: Path
) -> None:
    """A node of release 0.4 takes only 128 connections."""
    restart(node, released)
    with (
        closing(Gateway(node, processes=1, threads=200)) as present,
        closing(Gateway(node, processes=2, threads=20, code=released)) as former,
    ):

        def check_all_at_once() -> None:
            node.pause()
            present.wait_until_all_wait()
            node.resume()
            wait_for_checks(present, former)
            present.assert_remembered_by(node)  # This needs room for a further worker.

        check_all_at_once()
        for code in (ROOT, released):
            restart(node, code)
            check_all_at_once()
    for gateway in (present, former):
        assert gateway.outcomes().keys() == {DEFERRED}, gateway.outcomes()
    former.assert_remembered_by(node)
