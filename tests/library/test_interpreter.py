"""What a programmer sees in the interpreter: `help`, tab completion, reprs and signatures."""

import asyncio
import inspect
import pydoc
import re
import subprocess
import sys

import pytest

import raftcluster
from raftcluster import objects
from raftcluster.objects import Counter, Replicated, Table, command, named
from raftcluster.objects.methods import BoundMethod, Method
from raftcluster.testing import Cluster
from tests.support.helpers import free_ports

pytestmark = pytest.mark.usefixtures("real_nodes")


class Limits(Replicated, name="limits"):
    sent = Table(int, key=str)

    @command
    def take(self, user: str, count: int = 1) -> int:
        """Count the recipients of a user."""
        return count

    @command
    def describe(self) -> str:
        return f"{self} {self.sent} {self.take}"


@pytest.fixture(scope="module")
def cluster():
    with Cluster(1, Limits, mail=False, replay=False) as running:
        yield running


def test_package_help_lists_every_public_name_once():
    _, _, lists = raftcluster.__doc__.partition("Most programs need only these names:")
    everyday, _, groups = lists.partition("The other names")
    first = re.findall(r"^    (\S+)", everyday, re.MULTILINE)
    others = [name for line in re.findall(r"^    (.*)", groups, re.MULTILINE) for name in line.split()]
    assert len(first) == 12
    assert sorted(name for name in first + others if "." not in name) == sorted(raftcluster.__all__)
    assert all(pydoc.locate(f"raftcluster.{name}") for name in first)


@pytest.mark.slow
def test_package_can_be_introspected_without_optional_dependencies():
    """Tools such as freezegun fetch every attribute that `dir` names."""
    program = """
import inspect, rlcompleter, sys
sys.modules.update(dict.fromkeys(["click", "tornado", "msgspec", "pydantic", "aiosmtpd", "pytest"]))
import raftcluster
assert set(raftcluster.__all__) <= set(dir(raftcluster))
assert "lmdb" not in sys.modules
assert rlcompleter.Completer(globals()).attr_matches("raftcluster.Rost") == ["raftcluster.Roster("]
inspect.getmembers(raftcluster)
"""
    subprocess.run([sys.executable, "-c", program], check=True)


def test_dir_lists_the_async_methods_of_a_replicated_object(cluster):
    limits = Limits(cluster[0])
    assert {"take", "atake", "sent"} <= set(dir(limits))
    assert all(hasattr(limits, name) for name in dir(limits) if name.startswith("a"))


def test_async_method_calls_can_be_monkeypatched(cluster, monkeypatch):
    async def acall(self, user):
        return user

    monkeypatch.setattr(BoundMethod, "acall", acall)
    assert asyncio.run(Limits(cluster[0]).take.acall("anna")) == "anna"


def test_reprs_show_the_type_name_and_state(cluster):
    node = cluster[0]
    limits = Limits(node)
    assert repr(cluster) == "<Cluster: 1 of 1 nodes running>"
    assert repr(node).endswith("Node 'mx0' of cluster 'test', open>")
    assert repr(Limits()) == "<Limits 'limits' version 1, state machine>"
    assert repr(limits) == f"<Limits 'limits' version 1, handle on {node!r}>"
    assert repr(Limits.sent) == "<Table 'sent'>"
    assert repr(limits.sent) == f"<BoundTable 'sent', handle on {node!r}>"
    assert repr(limits.take) == "<command take(user: str, count: int = 1) -> int>"
    assert repr(limits.take.batch()) == "<CallBatch of 0 calls>"
    with node.lease("scanner") as lease:
        assert repr(lease) == f"<Lease 'scanner', held with token {lease.token}>"
    assert repr(lease) == "<Lease 'scanner', not held>"


def test_reprs_inside_a_command_are_the_same_on_every_node(cluster):
    assert not re.search("mx0|0x", Limits(cluster[0]).describe())


def test_worker_repr_does_not_require_a_running_node(tmp_path):
    with raftcluster.Worker(tmp_path / "absent.sock") as worker:
        assert repr(worker) == f"<Worker '{tmp_path}/absent.sock'>"
        assert repr(worker) in repr(Limits(worker).sent)
        assert repr(worker.lease("scanner")) == "<Lease 'scanner', not held>"


def test_repr_shows_not_open_after_a_node_fails_to_open(tmp_path):
    """Debuggers and error reporters print the variables of a traceback."""
    with pytest.raises(raftcluster.RaftclusterError) as caught:
        raftcluster.Node.open(tmp_path / "absent")
    nodes = [each.locals.get("self") for each in caught.traceback]
    assert {repr(each) for each in nodes if isinstance(each, raftcluster.Node)} == {"<Node, not open>"}


def test_reprs_reflect_the_service_state_and_hide_secrets(tmp_path):
    (port,) = free_ports(1)
    secret = "do-not-print-this-secret-anywhere-0123456789"
    (tmp_path / "secret").write_text(secret)
    (tmp_path / "secret").chmod(0o600)
    roster = raftcluster.Roster.read("shop", f"a=127.0.0.1:{port}", tmp_path / "secret", node="a", mail=False)
    service = raftcluster.Service(tmp_path / "data", roster=roster, ready_seconds=60, marks=tmp_path / "marks")
    assert repr(service) == f"<Service '{tmp_path}/data', not started>"
    with service:
        assert repr(service) == f"<Service '{tmp_path}/data', <Node 'a' of cluster 'shop', open>>"
        token = service.node.members.invite("b", addresses=["127.0.0.1"])
    assert repr(service.node) == "<Node 'a' of cluster 'shop', closed>"
    assert str(token).split(".")[2] not in repr(token)
    assert secret not in repr(roster) + repr(raftcluster.Way(password=secret))


def test_repr_inherited_from_a_mixin_is_not_overridden():
    class Short:
        def __repr__(self):
            return "short"

    class Visits(Counter, Short, name="visits"): ...

    assert repr(Visits()) == "short"


@pytest.mark.parametrize("base", [objects.Dict[str, int], objects.Set[str], objects.Queue[str], objects.RateLimit])
def test_replicated_methods_keep_their_declared_signatures(cluster, base):
    kind = named(base, "other")
    handle = kind(cluster.worker(0))
    methods = inspect.getmembers(kind, lambda each: isinstance(each, Method))
    assert methods
    for name, method in methods:
        expected = inspect.signature(method.function.__get__(handle))
        assert inspect.signature(getattr(handle, name)) == expected
        assert inspect.signature(getattr(handle, name).acall) == expected


def test_help_shows_the_signature_and_docstring_of_a_command(cluster):
    limits = Limits(cluster[0])
    for each in limits.take, limits.atake, Limits:
        text = pydoc.render_doc(each, renderer=pydoc.plaintext)
        assert "take(user: str, count: int = 1)" in text.replace("'", "")  # This file's annotations are text.
        assert "Count the recipients of a user." in text
    assert inspect.iscoroutinefunction(limits.atake)
    assert asyncio.run(limits.atake("anna", count=3)) == 3
