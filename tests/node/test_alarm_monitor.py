"""Alarms of real nodes: status, events, notifications, the command, and names in the log."""

import logging

import pytest

from raftcluster import Node, NodeHealth, read_events
from raftcluster.internal import limits
from raftcluster.membership.joining.node_record import REJOINED
from raftcluster.node.alarms import monitor, sampler
from raftcluster.storage.directory import DataDirectory
from raftcluster.transport.resolver import MemberResolver
from tests.support.clusters import SECONDS, Cluster, join_with_retries
from tests.support.helpers import eventually, free_ports

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("real_nodes")]


def events(path, code):
    return [each["event"] for each in read_events(path) if each["fields"].get("code") == code]


def test_member_down_alarm_is_announced_once_with_the_member_name(tmp_path, caplog, monkeypatch):
    out = tmp_path / "out"
    out.touch()
    with Cluster(tmp_path, 3, alarm_command=f'echo "$ALARM_SUMMARY" >>{out}') as cluster:
        caplog.set_level(logging.INFO, "raftcluster.transport")
        victim, other, _ = sorted(cluster.nodes, key=lambda number: cluster.nodes[number].id)  # the announcer first
        name, node_id, node = f"mx{victim}", cluster.nodes[victim].id, cluster.nodes[other]
        cluster.stop(victim)
        monkeypatch.setattr(MemberResolver, "check", lambda resolver, hosts: set(hosts))

        def notices(**which):
            return [each.severity for each in node.notifications.list(**which) if f"member-down/{name}" in each.key]

        eventually(notices, SECONDS, "a notification")
        assert f"{name} is down" in eventually(lambda: node.status()["alarms"].get("member-down"))
        assert f"cannot dial {name} at 127.0.0.1:" in caplog.text
        assert f"link to {name} is down" in caplog.text
        assert f"to {node_id}" not in caplog.text
        eventually(lambda: node._monitor._sampler.sample().unresolved, SECONDS, "a look-up")
        monkeypatch.undo()

        cluster.start(victim)
        eventually(lambda: notices(acknowledged=True) == ["warning", "info"] and not notices(), SECONDS, "its end")
        eventually(lambda: "member-down" not in node.status()["alarms"])
    lines = [line for line in out.read_text().splitlines() if f"member-down {name}" in line]
    assert lines == [f"[test] warning: member-down {name}", f"[test] ended: member-down {name}"]
    assert events(cluster.path(other), "member-down") == ["alarm-raised", "alarm-ended"]


def test_member_down_alarm_persists_when_the_member_loses_its_vote(tmp_path, monkeypatch):
    """As a learner it used to get the grace of a host that has just joined, and its alarm was announced as ended."""
    monkeypatch.setattr(limits, "DOWN_SECONDS", 2.0)
    with Cluster(tmp_path, 3) as cluster:
        node = cluster.nodes[0]
        dead = cluster.nodes[2].id
        eventually(lambda: any(each.enabled for each in node.members.features()))
        cluster.stop(2)
        eventually(lambda: events(cluster.path(0), "member-down"), SECONDS, "the alarm")
        node.certs.rotate(exclude=["mx2"])
        eventually(lambda: dead not in node._monitor._sampler.sample().voters, SECONDS, "the loss of its vote")
        eventually(lambda: "mx2 is down or unreachable; 2 of 2" in NodeHealth.from_status(node.status()).summary)
        assert "alarm-ended" not in events(cluster.path(0), "member-down")


def test_joining_member_that_disconnects_is_reported_down_immediately(tmp_path, monkeypatch):
    monkeypatch.setattr(limits, "DOWN_SECONDS", 0.0)
    monkeypatch.setattr("raftcluster.consensus.snapshot_fetcher.SnapshotFetcher.begin", lambda *arguments: None)
    with Cluster(tmp_path, 1) as cluster:
        node = cluster.nodes[0]
        token = str(node.members.invite("new"))
        listen = ("127.0.0.1", *free_ports(1))
        join_with_retries(tmp_path / "new", address=node._mesh.address, token=token, node="new", listen=listen)
        with DataDirectory.open(tmp_path / "new") as directory:  # It waits for a copy of the tables, which never comes.
            directory.update_node(**{REJOINED: True})
        with Node.open(tmp_path / "new", ready_seconds=0, nameservers="none"):
            eventually(node._mesh.links)
        eventually(lambda: "member-down" in node.status()["alarms"])


def test_joining_member_is_reported_down_only_after_its_grace_period(tmp_path, monkeypatch, caplog):
    monkeypatch.setattr(limits, "DOWN_SECONDS", 0.0)
    monkeypatch.setattr(monitor, "STEP_SECONDS", 0.02)
    monkeypatch.setattr(monitor, "RETRY_SECONDS", (0.0, 0.0))
    with Cluster(tmp_path, 1, alarm_command='[ "$ALARM_CODE" != member-down ]') as cluster:
        node, path = cluster.nodes[0], cluster.path(0)
        token, listen = str(node.members.invite("new")), ("127.0.0.1", *free_ports(1))
        join_with_retries(
            tmp_path / "new", address=("127.0.0.1", cluster.ports[0]), token=token, node="new", listen=listen
        )
        assert events(path, "member-down") == []
        monkeypatch.setattr(sampler, "JOINING_SECONDS", 0.0)
        eventually(lambda: caplog.text.count("failed for member-down new: exit status 1") == 3, SECONDS, "3 attempts")

        cluster.stop(0)
        node = cluster.start(0)
        eventually(lambda: "member-down" in node.status()["alarms"])
        cluster.stop(0)
        assert events(path, "member-down") == ["alarm-raised"], "a restart does not repeat it"
        (path / monitor.FILE).write_text("{")
        cluster.start(0)
        assert "alarms.json is ignored" in caplog.text
