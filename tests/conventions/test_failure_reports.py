"""A failing test reports the values that it saw."""

import re
from types import SimpleNamespace

import pytest

from raftcluster.testing import Cluster
from tests.support import node_states
from tests.support.helpers import eventually
from tests.support.served import Served, ServedCluster

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("real_nodes")]

STATE = r"role=leader term=\d+ leader=\S+ last_index=\d+ durable_index=\d+ commit_index=\d+ applied_index=\d+"


def timeout_report(condition):
    with pytest.raises(AssertionError, match="timed out after 0 s waiting for: the goal") as caught:
        eventually(condition, 0, "the goal")
    return str(caught.value)


def test_failed_assertion_in_a_helper_shows_the_compared_values(tmp_path):
    with pytest.raises(AssertionError, match="assert None is not None"):
        Served("mx1", tmp_path, 1, 2).kill()


def test_timeout_message_shows_the_compared_values():
    def queue_length(host):
        return len(host) + 4

    mailbox = SimpleNamespace(delivered=["ann"])
    report = timeout_report(lambda: "bob" in mailbox.delivered or any(queue_length(host) == 0 for host in ["mx1"]))

    assert "last value: False" in report
    assert "mailbox.delivered = ['ann']" in report
    assert "queue_length returned 7" in report
    assert "host = 'mx1'" in report


def test_eventually_helper_returns_the_result_of_the_final_attempt():
    values = iter([None, "ready"])
    assert eventually(lambda: next(values), 0) == "ready"


def test_timeout_message_shows_the_state_of_running_nodes():
    with Cluster(1) as cluster:
        node = cluster[0]
        directory = str(node._directory.path)
        report = timeout_report(lambda: node.status()["role"] == "follower")

    assert "status returned {'role': 'leader'} and other keys" in report
    assert re.search(f"{re.escape(directory)}: {STATE}", report)
    assert directory not in timeout_report(lambda: False)


def test_timeout_report_lists_hung_node_processes(tmp_path, monkeypatch):
    with ServedCluster(tmp_path, 1) as cluster:
        node = cluster.leader()
        label = f"{node.directory} of process {node.pid}"
        monkeypatch.setattr(node_states, "ANSWER_SECONDS", 60)
        assert re.search(f"mx1 in {re.escape(label)}: {STATE}", timeout_report(lambda: False))

        node.pause()
        monkeypatch.setattr(node_states, "ANSWER_SECONDS", 0.1)
        assert f"\n  {label}: " in timeout_report(lambda: False)
