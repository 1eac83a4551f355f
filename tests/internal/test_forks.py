"""A process that is forked from a node's process holds none of the node's resources, and does not disturb it."""

import gc
import os
import signal
import socket
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from queue import SimpleQueue

import pytest

import raftcluster
from raftcluster import Node, Service, Worker
from tests.support.checkout import ROOT
from tests.support.clusters import Cluster
from tests.support.helpers import eventually, free_ports

pytestmark = [pytest.mark.usefixtures("real_nodes", "signs_in_child"), pytest.mark.slow]

OWNER = """
import os, sys, time
from raftcluster import Service
directory, policy = sys.argv[1:]
with Service(directory, policy=policy, workers=f"{directory}/w.sock") as service:
    service.node.config.local.set("local/a", 1)
    sys.stdin.readline()  # clients have connected
    if os.fork() == 0:
        print(os.getpid(), flush=True)  # it has released everything by now
    time.sleep(600)
"""


def init_node(tmp_path: Path) -> Path:
    where = {"listen": ("127.0.0.1", free_ports(1)[0])}
    raftcluster.init(tmp_path / "node", cluster="one", node="mx1", **where)
    return tmp_path / "node"


def open_files(process: int | str) -> Iterator[str]:
    for each in Path(f"/proc/{process}/fd").iterdir():
        try:
            yield os.readlink(each)
        except FileNotFoundError:  # the descriptor of the listing itself
            continue


def test_surviving_forked_worker_does_not_block_a_node_restart(tmp_path: Path) -> None:
    path, port = init_node(tmp_path), free_ports(1)[0]
    policy = f"inet:127.0.0.1:{port}"
    owner = subprocess.Popen(
        [sys.executable, "-c", OWNER, path, policy], cwd=ROOT, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    )
    worker = 0
    assert owner.stdin is not None
    assert owner.stdout is not None
    try:
        with socket.socket() as postfix, socket.socket(socket.AF_UNIX) as command:
            eventually(lambda: postfix.connect_ex(("127.0.0.1", port)) == 0, what="the policy server listens")
            command.connect(str(path / "w.sock"))
            assert command.recv(1), "the node's facts: the connection is accepted"
            postfix.sendall(b"request=smtpd_access_policy\nprotocol_state=DATA\n\n")
            assert postfix.recv(4) == b"acti"
            print(file=owner.stdin, flush=True)
            worker = int(owner.stdout.readline())
            # At the moment of the fork a thread may have been writing a small file or syncing the directory. Such an
            # inherited descriptor does no harm.
            assert not [
                each
                for each in open_files(worker)
                if each.startswith(f"{path}/") and not each.endswith((".json", ".json.new"))
            ]
            owner.kill()
            owner.wait()
            for client in (postfix, command):
                client.settimeout(30)
                while client.recv(65_536):
                    continue  # until the connection has ended, although the worker lives on
        with Service(path, policy=policy, workers=path / "w.sock") as service:
            assert service.node.config.local.get("local/a") == 1
            os.kill(worker, 0)
    finally:
        owner.kill()
        if worker:
            os.kill(worker, signal.SIGKILL)
        owner.communicate()


def in_fork(work: Callable[[], object]) -> int:
    """Call `work` in a forked process, and return its exit status."""
    program = os.fork()
    if program == 0:
        status = 1
        try:
            work()
            status = 0
        finally:
            os._exit(status)
    return os.waitstatus_to_exitcode(os.waitpid(program, 0)[1])


def test_closing_the_service_in_a_forked_child_does_not_affect_the_parent(tmp_path: Path) -> None:
    path = init_node(tmp_path)
    sockets = {"policy": f"unix:{tmp_path}/policy", "workers": tmp_path / "w.sock"}
    with Service(path, **sockets) as service, Worker(tmp_path / "w.sock") as worker:
        assert worker.greylist.check(client="192.0.2.7", sender="", recipient="b@example.org").action == "defer"

        def leave() -> None:
            worker.close()
            service.__exit__(None, None, None)
            service.node.close()
            gc.collect()

        assert in_fork(leave) == 0
        assert not worker.greylist.check(client="192.0.2.7", sender="", recipient="c@example.org").degraded
        service.node.config.set("a/b", 1)
        with pytest.raises(raftcluster.StorageRefusal, match="already used"):
            Node.open(path)


def test_forked_worker_does_not_release_the_parents_lease(tmp_path: Path) -> None:
    with (
        Service(init_node(tmp_path), policy=None, workers=tmp_path / "w.sock", ready_seconds=60) as service,
        Worker(tmp_path / "w.sock", timeout=60) as worker,
        worker.lease("scan", seconds=600) as lease,
    ):
        worker.config.apply("a/", lambda values, revision: None)

        def work() -> None:
            applied: SimpleQueue[object] = SimpleQueue()
            with worker.lease("other"):
                worker.config.set("a/b", 1)
            worker.config.apply("a/", lambda values, revision: applied.put(values))
            assert applied.get(timeout=60) == {"a/b": 1}
            lease.release()
            worker.close()
            with pytest.raises(raftcluster.Rejected) as raised:
                service.node.status()
            assert raised.value.code == "forked"

        assert in_fork(work) == 0
        assert worker.config.get("a/b") == 1
        assert [each.name for each in service.node.lease.list()] == ["scan"]


def test_links_to_other_members_survive_forks(tmp_path: Path) -> None:
    with Cluster(tmp_path, 2) as cluster:
        for _ in range(5):
            assert in_fork(lambda: [node.close() for node in cluster.nodes.values()]) == 0
            cluster.nodes[0].config.set("a/b", 1)
        eventually(lambda: all(len(node._mesh.links()) == 1 for node in cluster.nodes.values()), what="both are linked")


def test_fork_does_not_close_application_file_descriptors(tmp_path: Path) -> None:
    Node.open(init_node(tmp_path)).close()
    kept = [os.open(ROOT / "README.md", os.O_RDONLY) for _ in range(40)]
    try:
        assert in_fork(lambda: [os.pread(each, 1, 0)[0] for each in kept]) == 0
    finally:
        for each in kept:
            os.close(each)
