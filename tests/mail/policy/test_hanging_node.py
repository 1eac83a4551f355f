"""A real node answers Postfix even if its tick thread or disk hangs, and no request blocks the node."""

import threading
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, closing, contextmanager
from typing import Any, Final

import pytest

from raftcluster import Node
from raftcluster.mail.greylist.stages.stage2_pack import Packer
from raftcluster.mail.policy.server import PolicyServer
from raftcluster.storage.log import LogStore
from raftcluster.testing import Cluster
from tests.mail.policy.hangs import UNDECIDED, hanging_tick_thread
from tests.support.helpers import PATIENCE_SECONDS, eventually
from tests.support.parts import backend_of
from tests.support.policy_client import PolicyClient, request

pytestmark = pytest.mark.usefixtures("real_nodes")

PROMISED_SECONDS: Final = 2.0
DEADLINE: Final = 0.3
"""The server's deadline is shorter than the promise, so that the test also passes on a loaded machine."""
MAILS: Final = (
    ({"recipient": "postmaster@example.org"}, "DUNNO"),
    ({"sasl_username": "user"}, "DUNNO"),
    ({"recipient": "b@example.org"}, UNDECIDED),
    ({"recipient": "c@example.org"}, UNDECIDED),
)
"""These are the attributes of requests and their answers. The first two are exempt, and so need fresh settings."""

Hang = Callable[[Node], AbstractContextManager[None]]


@contextmanager
def hanging_disk(node: Node) -> Iterator[None]:
    resume = threading.Event()
    write = LogStore._write

    def hang(*arguments: Any) -> Any:
        resume.wait()
        return write(*arguments)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(LogStore, "_write", hang)
        try:
            yield
        finally:
            resume.set()


each_hang = pytest.mark.parametrize(
    ("hanging", "settings"),
    [(hanging_tick_thread, {}), (hanging_tick_thread, {"inherited": "postgrey/24/64/9999999999"}), (hanging_disk, {})],
    ids=["tick thread", "tick thread with inherited records", "disk"],
)


def seconds_to_answer(hanging: Hang, settings: dict[str, str]) -> float:
    """Check the answers to `MAILS` while a node hangs, and that it recovers. Return how long the answers took."""
    with Cluster(1, replay=False) as cluster, ExitStack() as stack:
        node = cluster[0]
        node.greylist.configure({"on_unavailable": "defer", **settings})
        node.greylist.preload()
        server = stack.enter_context(
            closing(PolicyServer(backend_of(node.greylist), "inet:127.0.0.1:0", deadline=DEADLINE))
        )
        server.start()
        clients = [stack.enter_context(PolicyClient(server.address)) for _ in MAILS]
        backend_of(node.greylist).settings._stale_at = 0.0
        with hanging(node):
            began = time.monotonic()
            for client, (attributes, _) in zip(clients, MAILS, strict=True):
                client.send(request(**attributes))
            for client, (_, answer) in zip(clients, MAILS, strict=True):
                assert client.answer().startswith(answer)
            seconds = time.monotonic() - began
        eventually(lambda: clients[0].ask(instance="2").startswith("DEFER_IF_PERMIT 4.2.0"))
    return seconds


@pytest.mark.slow
@each_hang
def test_every_request_is_answered_in_time(hanging: Hang, settings: dict[str, str]) -> None:
    assert seconds_to_answer(hanging, settings) < PATIENCE_SECONDS, "no answer has waited for a call to the node"


@pytest.mark.nightly
@each_hang
def test_every_request_is_answered_within_the_promised_time(hanging: Hang, settings: dict[str, str]) -> None:
    assert seconds_to_answer(hanging, settings) < PROMISED_SECONDS


def test_hung_node_blocks_only_the_first_cache_refresh(monkeypatch: pytest.MonkeyPatch) -> None:
    with Cluster(1, replay=False) as cluster:
        node = cluster[0]
        greylist = node.greylist
        greylist.preload()
        waits = []
        query = node._runtime.query

        def note_and_query(machine, read, **options):
            if threading.current_thread() is threading.main_thread():
                waits.append(machine)
            return query(machine, read, **options)

        with hanging_tick_thread(node):
            monkeypatch.setattr(node._runtime, "query", note_and_query)
            for _ in range(2):
                backend_of(greylist).indexer.refresh()
                backend_of(greylist).allowed_clients.refresh()
                backend_of(greylist).settings.refresh(is_brief=True)
            assert len(waits) == 1
        greylist.lists.add("allow", "client", "192.0.2.0/24")
        mail = {"client": "192.0.2.8", "sender": "c@example.net", "recipient": "d@example.org"}
        eventually(lambda: greylist.check(**mail).action == "pass")


def test_slow_request_does_not_block_the_tick_thread(monkeypatch: pytest.MonkeyPatch) -> None:
    hangs = threading.Event()
    resume = threading.Event()
    pack = Packer.pack

    def hang(*arguments: Any) -> Any:
        if threading.current_thread() is not threading.main_thread():
            hangs.set()
            resume.wait()
        return pack(*arguments)

    monkeypatch.setattr(Packer, "pack", hang)
    with Cluster(1, replay=False) as cluster, ExitStack() as stack:
        greylist = cluster[0].greylist
        server = stack.enter_context(closing(PolicyServer(backend_of(greylist), "inet:127.0.0.1:0", deadline=60)))
        server.start()
        stack.callback(resume.set)
        client = stack.enter_context(PolicyClient(server.address))
        client.send(request())
        assert hangs.wait(60)
        assert greylist.check(client="192.0.2.8", sender="c@example.net", recipient="d@example.org").reason == "new"
        resume.set()
        assert client.answer().startswith("DEFER_IF_PERMIT 4.2.0")
