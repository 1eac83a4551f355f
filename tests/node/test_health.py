"""A real node that is slow or partly broken reports itself as unhealthy, with the cause."""

import logging
import os
import threading
from types import SimpleNamespace

import pytest

from raftcluster import Migration, NodeHealth, Refusal
from raftcluster.errors import Unavailable
from raftcluster.internal import limits
from raftcluster.lifecycle import machine_watch
from raftcluster.lifecycle.stopped_host import explain
from raftcluster.mail.maillog import files
from raftcluster.node.alarms import disk_watch, monitor, progress
from raftcluster.server.web.readiness import unready_reason
from tests.support.clusters import Cluster
from tests.support.helpers import eventually

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("real_nodes")]


@pytest.fixture
def machine():
    """Return a state machine that has no `tick`."""
    return SimpleNamespace(name="mine", schema=1, tables=["rows"], apply=lambda command, tables, time: command)


@pytest.fixture
def node(tmp_path, monkeypatch, machine):
    monkeypatch.setattr(monitor, "STEP_SECONDS", 0.02)
    monkeypatch.setattr(disk_watch, "DISK_PROBE_SECONDS", 0.02)
    with Cluster(tmp_path, 1, lambda: [machine]) as cluster:
        yield cluster.nodes[0]


def health(node):
    return NodeHealth.from_status(node.status())


def wait_for_health_text(node, words):
    return eventually(lambda: words in str(found := health(node)) and found, what=words)


def check(node, **how):
    return node.greylist.check(client="192.0.2.1", sender="a@example.net", recipient="b@example.org", **how)


def test_idle_node_reports_a_hanging_disk_without_blocking(node, monkeypatch):
    thawed = threading.Event()
    with monkeypatch.context() as patch:
        for module, name in ((os, "statvfs"), (os, "fsync"), (files, "files")):
            call = getattr(module, name)
            patch.setattr(module, name, lambda *given, call=call: thawed.wait() and call(*given))
        patch.setattr(limits, "DISK_HANG_SECONDS", 0.1)
        try:
            assert wait_for_health_text(node, "the disk of mx0 is not responding").level == "critical"
            assert unready_reason(node.status()) == "the disk does not take writes"
        finally:
            thawed.set()
    wait_for_health_text(node, "RAFTCLUSTER OK")


def test_node_is_unhealthy_while_greylist_checks_keep_timing_out(node, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(progress, "DEGRADED_SECONDS", 0.1)
        patch.setattr(node._replica, "_route", lambda: None)
        eventually(lambda: check(node, deadline=0.05).degraded and health(node).level == "critical")
        assert "without the cluster" in health(node).summary
        assert unready_reason(node.status()) == "checks are answered without the cluster"
    eventually(lambda: not check(node).degraded and health(node).level == "ok" and not unready_reason(node.status()))


def test_training_mode_causes_a_health_warning(node):
    node.greylist.configure({"training": True})
    assert "all mail passes" in node.status()["alarms"]["training"]
    assert wait_for_health_text(node, "in training").level == "warning"


def test_failing_configuration_callback_raises_an_alarm(node):
    node.config.set("app/rate", 0)
    node.config.apply("app/", lambda values, revision: 1 / values["app/rate"])
    wait_for_health_text(node, "on mx0: the configuration is not applied: app/: ZeroDivisionError")
    node.config.set("app/rate", 1)
    eventually(lambda: "config" not in node.status()["alarms"])


def test_repeated_error_in_a_state_machine_tick_is_logged_once(node, machine, caplog):
    assert node.propose("mine", 1) == 1
    assert Migration(new=machine).name == "mine"
    assert "machine" not in node.status()["alarms"]
    assert "state machine" not in caplog.text

    machine.tick = lambda tables, time: tables.put("rows", b"key", b"value") or 1 / 0
    assert [node.propose("mine", number) for number in range(3)] == [0, 1, 2]
    assert node.query("mine", lambda tables, time: tables.scan("rows"), consistency="local") == []
    assert [each.code for each in wait_for_health_text(node, "'mine' raises ZeroDivisionError in tick").alarms] == [
        "machine"
    ]
    assert sum(each.name == "raftcluster.engine" and each.levelno == logging.ERROR for each in caplog.records) == 1

    machine.apply = lambda command, tables, time: {}[command]
    with pytest.raises(Refusal):
        node.propose("mine", 1)
    assert "'mine' raises KeyError in apply" in node.status()["alarms"]["machine"]


@pytest.mark.parametrize("subject", ["one log entry", "a query"])
def test_slow_state_machine_is_reported_during_and_after_the_stall(node, machine, monkeypatch, subject):
    began, go = threading.Event(), threading.Event()
    machine.apply = slow = lambda *_: began.set() or go.wait()
    call, argument = (node.query, slow) if subject == "a query" else (node.propose, 1)
    caller = threading.Thread(target=call, args=("mine", argument))
    monkeypatch.setattr(machine_watch, "MACHINE_SLOW_SECONDS", 0.05)
    caller.start()
    try:
        began.wait()
        with monkeypatch.context() as patch:
            patch.setitem(type(node._runtime).call.__kwdefaults__, "deadline", 0.1)
            with pytest.raises(Unavailable, match="'mine' has not returned"):
                node.status()
    finally:
        go.set()
        caller.join()
    assert f"s for {subject}" in node.status()["alarms"]["machine"]


def test_alarm_for_an_infinite_loop_in_apply_suggests_fixing_the_code(node, machine, monkeypatch, caplog):
    corrected = threading.Event()

    def endless_loop(command, tables, time):
        corrected.wait()

    machine.apply = endless_loop
    monkeypatch.setattr(machine_watch, "MACHINE_SLOW_SECONDS", 0.05)
    monkeypatch.setattr(limits, "ALARM_SAMPLE_SECONDS", 0.1)
    caller = threading.Thread(target=node.propose, args=("mine", 1), kwargs={"deadline": 60})
    caller.start()
    try:
        eventually(lambda: "in endless_loop" in caplog.text, what="the node logs the stack without being asked")
        with pytest.raises(Unavailable, match="'mine' has not returned") as caught:
            node.wait_ready(0.1)
        advice = explain(node._directory.path, caught.value, is_silent=True).to_remedy()
    finally:
        corrected.set()
        caller.join()
    assert advice.index("correct the application's code on every host") < advice.index("restart the node")
    assert caplog.text.count("in endless_loop") == 1
