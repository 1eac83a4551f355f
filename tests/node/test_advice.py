"""An alarm advises no command that would be refused."""

from __future__ import annotations

from dataclasses import replace

import pytest

from raftcluster import Node, NodeHealth
from raftcluster.internal import limits
from raftcluster.node.alarms.conditions import NodeSample, of_node, of_quorum
from raftcluster.testing import Cluster
from tests.library.test_first_mistakes import SETTINGS, Rows, Rows2
from tests.support.helpers import eventually


def sample_of(size: int) -> NodeSample:
    names = {f"id{number}": f"mx{number}" for number in range(1, size + 1)}
    return NodeSample("mx1", names, voters=set(names), leader=None, links={}, endorsers=set(names))


def remedies(sample: NodeSample, *down: str) -> dict[str, str]:
    return {each.alarm.code: each.alarm.remedy for each in of_quorum(sample, down, ())}


def test_a_removal_is_advised_while_the_others_can_carry_it_out() -> None:
    assert remedies(sample_of(3), "id3")["member-down"].endswith("raftcluster members remove mx3")


@pytest.mark.parametrize(("size", "down"), [(2, ["id2"]), (3, ["id2", "id3"]), (4, ["id3", "id4"])])
def test_without_a_quorum_only_recover_is_advised(size: int, down: list[str]) -> None:
    found = remedies(sample_of(size), *down)
    assert "raftcluster" not in found["member-down"]
    assert found["no-quorum"].endswith("raftcluster recover")


def test_one_of_two_that_is_down_without_a_vote_cannot_be_removed_either() -> None:
    found = remedies(replace(sample_of(2), voters={"id1"}), "id2")
    assert found["member-down"].endswith("raftcluster recover")


@pytest.mark.usefixtures("real_nodes")
def test_recover_is_advised_only_when_the_host_that_has_refused_the_link_is_gone(
    monkeypatch: pytest.MonkeyPatch, request: pytest.FixtureRequest
) -> None:
    def remedy(node: Node, code: str) -> str:
        return next((each.remedy for each in NodeHealth.from_status(node.status()).alarms if each.code == code), "")

    with Cluster(2, Rows, mail=False) as cluster:
        cluster.stop(1)
        request.getfixturevalue("soon_told")  # A node without a leader closes only after the deadline of a call.
        monkeypatch.setattr(limits, "DOWN_SECONDS", 1.0)
        with Node.open(cluster.path(1), machines=[Rows2()], ready_seconds=0, **SETTINGS) as node:
            for each in (node, cluster[0]):
                eventually(lambda: "other tables: rows" in remedy(each, "member-down"))  # noqa: B023
                eventually(lambda: "a majority of the voters runs" in remedy(each, "no-quorum"))  # noqa: B023
            cluster.kill(0)
            eventually(lambda: "raftcluster recover" in remedy(node, "no-quorum"))
        cluster.start(0)
        cluster.start(1)


@pytest.mark.parametrize(("code", "advice"), [("firewall", "CAP_NET_ADMIN"), ("maillog", "free space")])
def test_a_trouble_that_names_only_its_cause_gets_a_remedy(code: str, advice: str) -> None:
    (found,) = of_node(replace(sample_of(3), troubles={code: "Permission denied"}), ())
    assert advice in found.alarm.remedy
