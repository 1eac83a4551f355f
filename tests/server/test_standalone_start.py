"""At each start, a standalone host checks that it may found a cluster, and applies or refuses its settings."""

import json
import shutil
from dataclasses import replace

import pytest

import raftcluster
from raftcluster import Client, Rejected, Service, Standalone, StorageRefusal
from raftcluster.lifecycle.forming import mark
from tests.support.commands import run
from tests.support.helpers import PATIENCE_SECONDS, eventually, free_ports
from tests.support.parts import backend_of

pytestmark = [pytest.mark.usefixtures("real_nodes"), pytest.mark.slow]


@pytest.fixture
def service(tmp_path):
    """Return a function that creates the service of the host `name`, with any changes to its `Standalone`."""
    ports = dict(zip("ab", free_ports(2), strict=True))

    def create(name, marks=None, **changes):
        standalone = Standalone(cluster=f"of-{name}", node=name, listen=("127.0.0.1", ports[name]), mail=False)
        return Service(tmp_path / name, standalone=replace(standalone, **changes), marks=marks)

    return create


def join(tmp_path):
    with Client(tmp_path / "a") as first, Client(tmp_path / "b") as second:
        second.cluster.join(first.cluster.invite("b", ["127.0.0.1"]))
        eventually(lambda: second.cluster.state() == "member")


def stored(path):
    return json.loads((path / "node.json").read_text())


def test_member_without_its_data_founds_no_cluster(tmp_path, service):
    with service("a"), service("b", marks=tmp_path / "not/yet"):
        join(tmp_path)
        eventually((tmp_path / "a.member").exists)  # The founder has not restarted.
    for name, marks in (("a", None), ("b", tmp_path / "not/yet")):
        (tmp_path / name).rename(tmp_path / f"{name}-volume")
        with pytest.raises(StorageRefusal, match="was a member of cluster of-a"), service(name, marks):
            pass
        assert not (tmp_path / name).exists()
    assert "was a member of cluster of-a" in run(tmp_path / "a", "status").stdout

    (tmp_path / "a-volume").rename(tmp_path / "a")
    (tmp_path / "a.member").unlink()  # Release 3.0 wrote none.
    with service("a") as restarted:
        assert len(restarted.node.members.list()) == 2
        assert (tmp_path / "a.member").exists()
    raftcluster.destroy_host(tmp_path / "a", confirm="of-a")
    with service("a"):
        assert Client(tmp_path / "a").cluster.state() == "standalone"


def test_script_with_init_if_needed_founds_no_cluster_on_a_member_without_its_data(tmp_path, monkeypatch):
    marks = tmp_path / "marks"
    monkeypatch.setenv("RAFTCLUSTER_MARKS", str(marks))
    first, second = (f"127.0.0.1:{port}" for port in free_ports(2))

    def init_if_needed():
        return run(
            tmp_path / "a", "init", "--if-needed", "--name", "mail", "--node", "a", "--listen", first, "--no-mail"
        )

    assert init_if_needed().returncode == 0
    with Service(tmp_path / "a", marks=marks):
        pass
    shutil.rmtree(tmp_path / "a")  # A host that was always alone may start afresh.
    assert init_if_needed().returncode == 0
    with Service(tmp_path / "a", marks=marks, ready_seconds=PATIENCE_SECONDS) as founder:
        token = founder.node.members.invite("b")
        raftcluster.join(tmp_path / "b", address=first, token=token, node="b", listen=second)
        eventually(lambda: any(marks.glob("*.member")))
    assert init_if_needed().returncode == 0

    shutil.rmtree(tmp_path / "a")
    refused = init_if_needed()
    assert refused.returncode == StorageRefusal.exit_code
    assert "was a member of cluster mail" in refused.stderr
    assert not (tmp_path / "a").exists()
    assert "restore" in run(tmp_path / "a", "status").stdout
    raftcluster.destroy_host(tmp_path / "a", confirm="mail")
    assert init_if_needed().returncode == 0


@pytest.mark.parametrize(
    "step", ["leave", *(pytest.param(each, marks=pytest.mark.nightly) for each in ("remove", "dismantle"))]
)
def test_hosts_that_are_alone_again_may_start_afresh(tmp_path, service, step):
    with service("a"), service("b"), Client(tmp_path / "a") as first, Client(tmp_path / "b") as second:
        join(tmp_path)
        eventually(lambda: len(list(tmp_path.glob("*.member"))) == 2)
        if step == "leave":
            second.cluster.leave()
        elif step == "remove":
            first.members.remove("b")
        else:
            first.cluster.dismantle("of-a")
        eventually(lambda: first.cluster.state() == second.cluster.state() == "standalone")
        eventually(lambda: not any(tmp_path.glob("*.member")))
    with service("b") as kept:  # The name of its cluster is not that of its settings.
        assert kept.node.status()["cluster"] == "of-a"
    for name in "ab":
        shutil.rmtree(tmp_path / name)
        with service(name) as afresh:
            assert afresh.node.status()["cluster"] == f"of-{name}"


def test_host_that_is_alone_waits_for_its_volume(tmp_path, service, monkeypatch):
    mounted = {"/", str(tmp_path / "a")}
    monkeypatch.setattr(mark, "mount_points", lambda: mounted)
    with service("a"):
        pass
    shutil.rmtree(tmp_path / "a")
    mounted.remove(str(tmp_path / "a"))
    with pytest.raises(StorageRefusal, match="not mounted"), service("a"):
        pass
    mounted.add(str(tmp_path / "a"))
    with service("a"):
        pass


def test_unusable_folder_for_marks_raises_an_alarm_only_on_a_member(tmp_path, service):
    (tmp_path / "file").touch()

    def has_alarm():
        return "mark" in Client(tmp_path / "a").status()["alarms"]

    with service("a", marks=tmp_path / "file/marks") as first, service("b"):
        assert not any(each.alarms().get("mark") for each in backend_of(first.node).extensions)
        join(tmp_path)
        eventually(has_alarm)
        Client(tmp_path / "b").cluster.leave()
        eventually(lambda: not has_alarm())


def test_name_and_firewall_count_at_every_start(tmp_path, service):
    with service("a", node="debian", firewall=False) as first:
        first.node.config.set("kept", 1)
    with service("a", firewall=True) as renamed:
        assert (renamed.node.name, [each.name for each in renamed.node.members.list()]) == ("a", ["a"])
        assert (renamed.node.config.get("kept"), stored(tmp_path / "a")["wants_firewall"]) == (1, True)
    raftcluster.set_firewall(tmp_path / "a", False)
    with service("a"):
        assert not stored(tmp_path / "a")["wants_firewall"]


def test_settings_that_cannot_change_are_refused(tmp_path, service):
    with service("a", realm="standalone"):
        pass
    for name, value in {"cluster": "other", "mail": True, "realm": "EXAMPLE.ORG"}.items():
        with pytest.raises(StorageRefusal, match=f"created with {name}="), service("a", **{name: value}):
            pass
    with pytest.raises(Rejected, match="give a as `node` or with --node"), service("a", node="mail_host"):
        pass
    with service("a"):
        pass
