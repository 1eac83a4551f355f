"""A worker in a process that has never reached its node."""

import copy
import multiprocessing
import os
import socket
from concurrent.futures import ProcessPoolExecutor
from multiprocessing.reduction import ForkingPickler

import pytest

from raftcluster import Mail, NotRunning, Rejected, Worker, WorkerServer
from tests.support.local_node import LocalNode

pytestmark = pytest.mark.usefixtures("real_nodes")

MAIL = {"client": "192.0.2.7", "sender": "a@example.net", "recipient": "b@example.org"}


def check(path, **options):
    with Worker(path, patience=0, **options) as worker:
        return worker.greylist.check(**MAIL)


def test_worker_without_a_node_accepts_mail_by_default(tmp_path):
    assert check(tmp_path / "w").action == "pass"
    verdict = check(tmp_path / "w", on_unavailable="defer")
    assert (verdict.action, verdict.degraded, verdict.text) == ("defer", True, "Greylisted, retry in 180 s")


def test_worker_without_a_node_never_defers_authenticated_mail(tmp_path):
    mails = [Mail(**MAIL), Mail(**MAIL, authenticated=True)]
    with Worker(tmp_path / "w", patience=0, on_unavailable="defer") as worker:
        assert [verdict.action for verdict in worker.greylist.check_many(mails)] == ["defer", "pass"]


@pytest.mark.parametrize(
    ("setting", "argument", "action"), [("defer", None, "defer"), ("defer", "pass", "pass"), ("pass", "defer", "defer")]
)
def test_worker_remembers_the_cluster_fallback_action_unless_it_has_its_own(tmp_path, setting, argument, action):
    node = LocalNode()
    node.greylist.configure({"on_unavailable": setting})
    server = WorkerServer(node, tmp_path / "w")
    server.start()
    with Worker(server.path) as worker:
        worker.about()
    server.close()
    assert check(server.path, on_unavailable=argument).action == action


@pytest.mark.parametrize("wrong", ["local", "Defer", ""])
def test_invalid_fallback_action_is_rejected(wrong):
    with pytest.raises(Rejected, match="on_unavailable"):
        Worker("unused", on_unavailable=wrong)


@pytest.mark.slow
def test_forked_worker_can_defer_mail_when_no_node_is_running(tmp_path):
    with ProcessPoolExecutor(1, multiprocessing.get_context("forkserver")) as children:
        assert children.submit(check, tmp_path / "w", on_unavailable="defer").result().action == "defer"


def test_passing_a_worker_to_another_process_raises_type_error():
    with Worker("unused") as worker:
        for sent in (worker, worker.greylist):
            with pytest.raises(TypeError, match="create a Worker in the other process"):
                ForkingPickler.dumps(sent)
        assert copy.copy(worker).greylist is worker.greylist


def test_error_for_a_deleted_socket_suggests_mounting_its_directory(tmp_path):
    with socket.socket(socket.AF_UNIX) as former:
        former.bind(str(tmp_path / "w"))
    held = os.open(tmp_path / "w", os.O_PATH)  # Like a mount, this keeps the file itself, and it needs no privilege.
    try:
        with Worker(f"/proc/self/fd/{held}", patience=0) as worker:
            with pytest.raises(NotRunning, match="start the node"):
                worker.about()
            (tmp_path / "w").unlink()
            with pytest.raises(NotRunning, match="mount its folder"):
                worker.about()
    finally:
        os.close(held)
