"""A host that joins with its data brings its jobs, its notifications, and the rows that a class `merges`."""

import shutil
import threading
from dataclasses import dataclass
from pathlib import Path

import pytest

import raftcluster
from raftcluster import Node, NodeHealth
from raftcluster.consensus import snapshots
from raftcluster.internal import limits
from raftcluster.internal.machines.feature_gate import STRICT_GUARANTEES
from raftcluster.objects import Dict, Queue, RateLimit, Replicated, Table, command, merges
from raftcluster.storage.unmerged import is_merging
from tests.support.features import enabled_features, older_version
from tests.support.helpers import eventually
from tests.support.quarantine_nodes import HOLDING, address, file_of, hold, message

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("real_nodes")]


@dataclass
class Job:
    name: str


class Jobs(Queue[Job], name="jobs"): ...


class Recipients(RateLimit, name="recipients"): ...


class Users(Dict[str, int], name="users"): ...


class Reputation(Replicated, name="reputation"):
    mails = Table(int, key=str)

    @command
    def count(self, sender: str, mails: int, ttl: float | None = None) -> None:
        self.mails.set(sender, self.mails.get(sender, 0) + mails, ttl=ttl)

    @merges(mails)
    def merge_mails(self, sender: str, count: int, known: int | None) -> None:
        self.mails[sender] = self.mails.get(sender, 0) + count - (known or 0)


MACHINES = [Jobs(), Recipients(), Users(), Reputation()]


def standalone(folder: Path, name: str) -> Path:
    raftcluster.init(folder / name, cluster="site", node=name, listen=address())
    return folder / name


def start(path: Path) -> Node:
    return Node.open(path, machines=MACHINES, **HOLDING)


def join(cluster: Node, host: Path) -> dict:
    """Let the stopped host join, and return what was replaced."""
    own = cluster.members.get(cluster.id)
    place = {"address": (own.host, own.port), "node": host.name, "listen": address()}
    token = cluster.members.invite(host.name)
    return raftcluster.join(host, token=token, machines=MACHINES, keep_data=True, **place).replaced


def wait_for_merge(host: Path) -> None:
    eventually(lambda: not is_merging(host))


def take_all(node: Node) -> list[str]:
    return [each.item.name for each in iter(lambda: Jobs(node).take(600), None)]


def texts(node: Node) -> list[str]:
    listed = node.notifications.list(consistency="linearizable")
    return sorted(each.text for each in listed if not each.key.startswith("alarm/"))


def cluster_alarms(node: Node) -> set[str]:
    return {each["code"] for each in node.status()["cluster_alarms"]}


def health_alarms(node: Node) -> set[str]:
    return {each.code for each in NodeHealth.from_status(node.status()).alarms}


def work(node: Node, name: str, mails: int) -> None:
    Jobs(node).put(Job(name))
    Reputation(node).count("ann", mails)
    Recipients(node).take("ann", mails, limit=10_000, seconds=3600)
    node.notifications.publish("error", name)


def assert_has_work(node: Node, names: list[str], mails: int) -> None:
    assert (take_all(node), texts(node)) == (names, sorted(names))
    assert (Reputation(node).mails["ann"], Recipients(node).used("ann")) == (mails, mails)


@pytest.fixture
def cluster(tmp_path):
    with start(standalone(tmp_path, "mx1")) as node:
        yield node


@pytest.fixture
def host(tmp_path):
    return standalone(tmp_path, "mx2")


def test_jobs_keep_their_order_delays_attempts_and_dead_letters(cluster, host):
    Jobs(cluster).put(Job("of the cluster"))
    with start(host) as node:
        jobs = Jobs(node)
        jobs.schedule(Job("dead"), max_attempts=1)
        jobs.fail(jobs.take().id, 1, "no such file")
        jobs.put(Job("failed"))
        jobs.fail(jobs.take().id, 1, delay=3600)
        jobs.schedule(Job("in its last attempt"), max_attempts=1)
        jobs.take(3600)
        jobs.put(Job("done"))
        jobs.acknowledge(jobs.take().id)
        jobs.schedule(Job("delayed"), delay=3600)
        jobs.put(Job("ready"))
        jobs.put(Job("urgent"), priority=-1)

    assert join(cluster, host) == {}
    with start(host) as node:
        wait_for_merge(host)
        jobs = Jobs(cluster)
        (letter,) = jobs.dead_letters()
        assert (letter.item, letter.attempts, letter.reason) == (Job("dead"), 1, "no such file")
        assert take_all(cluster) == ["urgent", "of the cluster", "in its last attempt", "ready"]
        assert len(jobs) == 6
        assert jobs.retry(letter.id)
        assert take_all(cluster) == ["dead"]
        assert node.verify().verdict == "sound"


def test_records_are_merged_and_configuration_is_replaced(cluster, host):
    work(cluster, "first", 1)
    Users(cluster)["ann"] = 1
    with start(host) as node:
        work(node, "second", 10)
        Users(node)["ann"] = 2
        Reputation(node).count("bob", 5, ttl=3600)
        expires = Reputation(node).mails.expires("bob")
        node.notifications.acknowledge(node.notifications.publish("info", "handled"))
        node.notifications.publish("error", "about the old cluster", key="alarm/disk/mx2/1")

    assert join(cluster, host) == {"objects": ["users"]}
    with start(host):
        wait_for_merge(host)
        assert_has_work(cluster, ["first", "second"], 11)
        assert Users(cluster)["ann"] == 1
        assert Reputation(cluster).mails.expires("bob") == expires
        listed = {each.text for each in cluster.notifications.list(acknowledged=True)}
        assert not listed & {"handled", "about the old cluster"}


def test_part_that_is_merged_again_counts_once(cluster, host):
    with start(host) as node:
        work(node, "job", 10)
    join(cluster, host)
    before_the_crash = shutil.copytree(host / "merge", host.parent / "parts")
    with start(host):
        wait_for_merge(host)
    shutil.copytree(before_the_crash, host / "merge")
    with start(host):
        wait_for_merge(host)
        assert_has_work(cluster, ["job"], 10)


@pytest.fixture
def second_voter(tmp_path, cluster):
    join(cluster, standalone(tmp_path, "mx3"))
    with start(tmp_path / "mx3"):
        eventually(lambda: cluster.members.get("mx3").role == "voter")
        yield


@pytest.mark.usefixtures("second_voter")
def test_host_that_returns_brings_only_what_is_new(cluster, host):
    join(cluster, host)
    with start(host) as node:
        work(node, "before", 1)
        Jobs(node).put(Job("done meanwhile"), priority=-1)
        Jobs(node).put(Job("still queued"))
        eventually(lambda: cluster.members.get("mx2").role == "voter")
    raftcluster.destroy_host(host, confirm="site", keep_data=True, machines=MACHINES)
    cluster.members.remove("mx2", force=True)
    Jobs(cluster).acknowledge(Jobs(cluster).take().id)
    work(cluster, "of the cluster", 10)
    with start(host) as node:
        assert len(Jobs(node)) == 3, "a host that was down keeps the jobs, too"
        work(node, "alone", 100)

    assert join(cluster, host) == {}
    with start(host):
        wait_for_merge(host)
        cluster.notifications.publish("info", "still queued")
        assert_has_work(cluster, ["before", "still queued", "of the cluster", "alone"], 111)


def test_clones_of_one_image_each_bring_their_work(tmp_path, cluster, host):
    with start(host):
        pass
    clone = shutil.copytree(host, tmp_path / "mx3", ignore=shutil.ignore_patterns("*.sock"))
    for each in (host, clone):
        with start(each) as node:
            work(node, each.name, 1)
    join(cluster, host)
    with start(host):
        wait_for_merge(host)
        eventually(lambda: cluster.members.get("mx2").role == "voter")
        join(cluster, clone)
        with start(clone):
            wait_for_merge(clone)
            assert_has_work(cluster, ["mx2", "mx3"], 2)


def test_work_waits_for_the_upgrade_of_the_cluster_and_mail_does_not(tmp_path, host, monkeypatch):
    monkeypatch.setattr("raftcluster.node.merger.MERGE_SECONDS", 0.0)
    with start(host) as node:
        work(node, "job", 10)
        held = hold(node, message("held"))
    with older_version(STRICT_GUARANTEES):
        old = start(standalone(tmp_path, "mx1"))
    with old:
        join(old, host)
        node = start(host)
        eventually(lambda: not is_merging(host, "quarantine"))
        eventually(file_of(old, held).exists)
        assert STRICT_GUARANTEES not in enabled_features(old)
        assert (len(Jobs(old)), texts(old)) == (0, [])
        eventually(lambda: "unmerged" in health_alarms(node) & cluster_alarms(old))
        assert "unmerged" not in health_alarms(old)  # A rolling upgrade waits for the health of each host.
    with node, start(tmp_path / "mx1") as upgraded:
        wait_for_merge(host)
        assert_has_work(upgraded, ["job"], 10)
        eventually(lambda: "unmerged" not in node.status()["alarms"])


def test_host_that_fetches_a_snapshot_raises_no_alarm_about_its_merge(cluster, host, monkeypatch):
    may_serve = threading.Event()
    serve = snapshots.serve
    monkeypatch.setattr("raftcluster.node.merger.MERGE_SECONDS", 0.0)
    monkeypatch.setattr(snapshots, "serve", lambda *given, **named: may_serve.wait() and serve(*given, **named))
    for number in range(limits.LOG_KEEP_ENTRIES + 50):
        Users(cluster).set("ann", number)
    with start(host) as node:
        work(node, "job", 10)
    join(cluster, host)
    with Node.open(host, machines=MACHINES, ready_seconds=0, **HOLDING) as node:
        try:
            eventually(lambda: "catching-up" in cluster_alarms(cluster))
            assert "unmerged" not in node.status()["alarms"]
        finally:
            may_serve.set()
        wait_for_merge(host)
        assert_has_work(cluster, ["job"], 10)


def test_row_that_the_class_refuses_waits_and_holds_up_nothing_else(cluster, host):
    Reputation(cluster).count("bob", 2**63)
    with start(host) as node:
        work(node, "job", 10)
        Reputation(node).count("bob", 2**63)
    join(cluster, host)
    with start(host) as node:
        eventually(lambda: "merger-object.reputation" in str(node.status()["alarms"]))
        eventually(lambda: [each.name for each in (host / "merge").glob("*/*")] == ["00000000-object.reputation"])
        assert_has_work(cluster, ["job"], 10)
        Reputation(cluster).count("bob", -(2**63))
        wait_for_merge(host)
        assert dict(Reputation(cluster).mails.items()) == {"ann": 10, "bob": 2**63}
