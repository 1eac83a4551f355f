"""A cluster that was created without mail, as a Python program uses it."""

import asyncio
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

import raftcluster
from raftcluster import Client, Envelope, Mail, Node, Refusal, Rejected, Service, Worker
from raftcluster.assembly.operations import load_mail
from raftcluster.calls.mail_calls import mail_feature_of
from raftcluster.events.system_log import SystemLog
from raftcluster.extension import Extension, NodeContext
from raftcluster.objects import Replicated, Table, command
from raftcluster.testing import Cluster
from tests.support.checkout import ROOT
from tests.support.helpers import free_ports

pytestmark = [pytest.mark.usefixtures("real_nodes"), pytest.mark.slow]

NO_SYSTEM_LOG = SystemLog(journal=None, syslog=None)
MAIL: dict[str, Any] = {"client": "192.0.2.7", "sender": "a@example.net", "recipient": "b@example.org"}


class Visits(Replicated, name="visits"):
    counts = Table(int)

    @command
    def add(self, page: str) -> int:
        count = self.counts.get(page, 0) + 1
        self.counts.set(page, count)
        return count


class Statistics(Extension):
    name = "statistics"
    machines = (Visits(),)

    def open(self, context: NodeContext) -> None:
        self.node_name = context.node.name

    def status(self) -> dict[str, str]:
        return {"statistics_of": self.node_name}


def init_node(path: Path) -> Path:
    raftcluster.init(path, cluster="jobs", node="app1", listen=("127.0.0.1", free_ports(1)[0]), mail=False)
    return path


@pytest.fixture(scope="module")
def path(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    """The data directory of a running service."""
    path = init_node(tmp_path_factory.mktemp("jobs") / "app1")
    with Service(path, workers=path / "workers.sock", outlet=NO_SYSTEM_LOG, ready_seconds=60):
        yield path


def test_no_mail_code_is_loaded(tmp_path: Path) -> None:
    ports = map(str, free_ports(2))
    words = [sys.executable, "-m", "tests.library.program_without_mail", str(tmp_path), *ports]
    done = subprocess.run(words, cwd=ROOT, capture_output=True, text=True, check=False, timeout=300)
    assert done.returncode == 0, done.stderr
    assert done.stdout.splitlines() == [
        "node: mail=False, loaded=[]",
        "service: mail=False, loaded=[]",
        "alarm: no quorum: mx1 is down or unreachable, mx2 is down or unreachable; the cluster accepts no changes",
        "cluster: mail=False, loaded=[]",
    ]


def test_objects_are_replicated_when_mail_is_disabled() -> None:
    with Cluster(3, Visits, mail=False) as cluster:
        assert [node.has_mail for node in cluster] == [False] * 3
        assert Visits(cluster[0]).add("home") == 1
        cluster.kill(0)
        assert Visits(cluster.worker(1)).add("home") == 2
        assert Visits(cluster.start(0)).counts.get("home") == 2


@pytest.mark.parametrize("mail", [True, False])
def test_each_node_gets_a_separate_extension_instance(mail: bool) -> None:
    with Cluster(2, mail=mail, replay=False, extensions=[Statistics]) as cluster:
        assert [dict(node.status())["statistics_of"] for node in cluster] == ["mx0", "mx1"]
        assert [Visits(node).add("home") for node in cluster] == [1, 2]


def test_testing_cluster_rejects_a_shared_extension_instance() -> None:
    with pytest.raises(Rejected, match=r"its own instance .* extensions=\[Statistics\]"):
        Cluster(2, mail=False, extensions=[Statistics()])


def test_every_mail_rpc_belongs_to_a_mail_feature() -> None:
    names = [call.name for extension in load_mail() for call in extension.calls]
    assert "greylist.settings" in names
    assert [name for name in names if mail_feature_of(name) is None] == []


def capture(worker: Worker) -> object:
    envelope = Envelope("a@example.net")
    envelope.rcpt("b@example.org")
    return worker.quarantine.capture(envelope, digest=bytes(32), size=5, reference="here", reason="a virus")


WORKER_CALLS: dict[str, Callable[[Worker], object]] = {
    "check": lambda worker: worker.greylist.check(**MAIL),
    "acheck": lambda worker: asyncio.run(worker.greylist.acheck(**MAIL)),
    "check_many": lambda worker: worker.greylist.check_many([Mail(MAIL["client"], None, "", MAIL["recipient"])]),
    "settings": lambda worker: worker.greylist.settings(),
    "maillog": lambda worker: worker.maillog.write("antispam", "Deleted", **MAIL),
    "capture": capture,
}
CLIENT_CALLS: dict[str, Callable[[Client], object]] = {
    "settings": lambda client: client.greylist.settings(),
    "files": lambda client: client.files.stored(),
    "quarantine": lambda client: client.quarantine.list(),
    "logs": lambda client: list(client.logs()),
    "desk": lambda client: client.web_token(desk="Ann"),
}


@pytest.mark.parametrize("name", WORKER_CALLS)
def test_worker_cannot_use_the_mail_api_when_mail_is_disabled(path: Path, name: str) -> None:
    with (
        Worker(path / "workers.sock") as worker,
        pytest.raises(Refusal, match="jobs was created without mail") as caught,
    ):
        WORKER_CALLS[name](worker)
    assert caught.value.code == "without-mail"


@pytest.mark.parametrize("name", CLIENT_CALLS)
def test_client_mail_methods_fail_when_mail_is_disabled(path: Path, name: str) -> None:
    with pytest.raises(Refusal, match="jobs was created without mail") as caught:
        CLIENT_CALLS[name](Client(path / "control.sock"))
    assert caught.value.code == "without-mail"


def test_unknown_method_error_does_not_mention_mail(path: Path) -> None:
    with pytest.raises(Refusal, match=r"no method quota\.usde") as caught:
        Client(path / "control.sock").call("quota.usde")
    assert "mail" not in str(caught.value)


def test_node_has_no_mail_attributes(tmp_path: Path) -> None:
    with Node.open(init_node(tmp_path / "app1"), outlet=NO_SYSTEM_LOG) as node:
        for name in ("greylist", "files", "quarantine", "maillog"):
            with pytest.raises(AttributeError, match=f"no {name}: its cluster was created without mail"):
                getattr(node, name)
        with pytest.raises(Refusal, match="without mail, so it has no mail log"):
            node.logs()


def test_open_with_a_mail_option_fails_without_side_effects(tmp_path: Path) -> None:
    path = init_node(tmp_path / "app1")
    with pytest.raises(Refusal, match="without mail, so it has no shared tables"):
        Node.open(path, files=tmp_path / "tables", arbiter=True, outlet=NO_SYSTEM_LOG)
    with Node.open(path, outlet=NO_SYSTEM_LOG) as node:
        assert not node.is_arbiter
