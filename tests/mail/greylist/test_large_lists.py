"""Checks are answered while a real node compiles its lists, and none gets a verdict that the lists contradict.

The tests block RE2's compiler to simulate the seconds that the largest lists take to compile.
"""

import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from itertools import count
from pathlib import Path
from typing import Any

import pytest
import re2

from raftcluster.mail.policy.server import PolicyServer
from raftcluster.testing import Cluster
from tests.support.helpers import PATIENCE_SECONDS, eventually
from tests.support.parts import backend_of
from tests.support.policy_client import PolicyClient

pytestmark = [pytest.mark.usefixtures("real_nodes"), pytest.mark.slow]

_senders = count()


@contextmanager
def hanging_compiler() -> Iterator[threading.Event]:
    """Block each thread that compiles expressions. The event is set once a thread is blocked."""
    hangs, resume = threading.Event(), threading.Event()
    compile_set = re2.Set.Compile

    def hang(automaton: Any) -> None:
        hangs.set()
        assert resume.wait(PATIENCE_SECONDS), "a check has waited for the compiler"
        compile_set(automaton)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(re2.Set, "Compile", hang)
        try:
            yield hangs
        finally:
            resume.set()


def firms(folder: Path, name: str) -> Path:
    (folder / name).write_text("".join(f"/^mail\\d+\\.{name}{number}\\.(com|net)$/\n" for number in range(200)))
    return folder / name


def reason(caller: Any, client_name: str, **fields: Any) -> str:
    """Check a new triplet through a node or a worker."""
    mail = {"client": "192.0.2.7", "sender": "a@example.net", "recipient": f"r{next(_senders)}@example.org"}
    verdict = caller.greylist.check(**mail, client_name=client_name, **fields)
    return "degraded" if verdict.degraded else verdict.reason


def test_compiling_a_large_list_does_not_block_checks(tmp_path: Path) -> None:
    with Cluster(1, replay=False) as cluster, ThreadPoolExecutor(1) as administrator:
        node, worker = cluster[0], cluster.worker(0)
        lists = node.greylist.lists
        lists.load(firms(tmp_path, "first"))
        assert reason(node, "mail1.first7.com") == "allowed"

        with hanging_compiler() as hangs:
            lists.add("allow", "client-name", "partner.example")
            assert reason(node, "mx.partner.example") == "allowed"
            assert lists.test("192.0.2.7", "", "r@d", client_name="mail1.first7.com")["rule"] == "allowed"
            lists.remove("allow", "client-name", "partner.example")
            assert reason(worker, "mx.partner.example") == "new"
            assert not hangs.is_set()

            loading = administrator.submit(lists.load, firms(tmp_path, "second"))
            assert hangs.wait(PATIENCE_SECONDS)
            for caller in (node, worker):
                assert [reason(caller, name) for name in ("mail1.first7.com", "other.example")] == ["allowed", "new"]
            with closing(PolicyServer(backend_of(node.greylist), "inet:127.0.0.1:0", deadline=60)) as server:
                server.start()
                with PolicyClient(server.address) as postfix:
                    assert postfix.ask().startswith("DEFER_IF_PERMIT 4.2.0")
            assert not loading.done()
        loading.result()
        assert reason(worker, "mail1.second7.com") == "allowed"
        lists.drop("first")
        assert reason(worker, "mail1.first7.com") == "new"


def test_restarted_node_is_degraded_until_its_lists_are_compiled(tmp_path: Path) -> None:
    with Cluster(1, replay=False) as cluster:
        cluster[0].greylist.lists.load(firms(tmp_path, "first"))
        cluster.stop(0)
        with hanging_compiler() as hangs:
            node = cluster.start(0, ready_seconds=0)
            assert hangs.wait(PATIENCE_SECONDS)
            assert [reason(node, name) for name in ("mail1.first7.com", "other.example")] == ["degraded"] * 2
            assert reason(node, "other.example", authenticated=True) == "authenticated"
            stats = node.greylist.stats()
            assert (stats["degraded"]["pass"], stats["exempt"]) == (2, {"authenticated": 1})
        node.wait_ready(PATIENCE_SECONDS)
        assert [reason(node, name) for name in ("mail1.first7.com", "other.example")] == ["allowed", "new"]


def test_arbiter_does_not_index_allowlists_at_startup(tmp_path: Path) -> None:
    with Cluster(1, replay=False) as cluster:
        cluster[0].greylist.lists.load(firms(tmp_path, "first"))
        cluster.stop(0)
        arbiter = cluster.start(0, arbiter=True)
        assert backend_of(arbiter.greylist).indexer.due
        assert reason(arbiter, "mail1.first7.com", deadline=PATIENCE_SECONDS) == "allowed"


def test_old_lists_stay_in_use_for_a_limited_time_while_new_ones_compile(tmp_path: Path) -> None:
    with Cluster(3, replay=False) as cluster:
        lists, member = cluster[0].greylist.lists, cluster[2]
        lists.add("allow", "client-name", "/partner/")
        eventually(lambda: reason(member, "mx.partner.example") == "allowed")

        def miss_a_file(name: str, seconds: int, meanwhile: str) -> None:
            cluster.partition([0, 1], [2])
            lists.load(firms(tmp_path, name))
            eventually(lambda: reason(cluster[1], f"mail1.{name}7.com") == "allowed")
            cluster.advance(seconds)
            with hanging_compiler() as hangs:
                cluster.heal()
                assert hangs.wait(PATIENCE_SECONDS)  # The member begins without being asked by a check.
                eventually(lambda: reason(member, "other.example") == meanwhile)
                assert reason(member, "mx.partner.example") == ("allowed" if meanwhile == "new" else meanwhile)
            eventually(lambda: reason(member, f"mail1.{name}7.com") == "allowed")

        miss_a_file("first", 0, "new")
        miss_a_file("second", 3_600, "degraded")
