"""A feature is enabled permanently by the log entry in which the last live member reports it."""

from dataclasses import replace
from typing import Any

import pytest

from raftcluster.errors import DataVersion, Rejected
from raftcluster.membership.reconciliation.actions import Propose
from raftcluster.membership.reconciliation.decisions import decide
from raftcluster.membership.state.audit_trail import attributed, read_newest
from raftcluster.membership.state.features import (
    MAX_FEATURES,
    Feature,
    check_understood,
    checked,
    lacking,
    listed,
)
from tests.membership.cluster_states import SINGLE_LEADER, complete_generation, joiner, three_voters, voter_and_learner
from tests.support.cluster_log import Log


def report_features(log: Log, node: str, *names: str, product: str = "mta/1.1") -> Any:
    return log.apply("report", node, product, list(names))


def test_feature_is_enabled_once_all_members_support_it() -> None:
    log = three_voters()
    assert report_features(log, "n1", "a", "b") == ["mta/1.0", []]
    assert report_features(log, "n2", "b", "c") == ["mta/1.1", []]
    assert report_features(log, "n3", "b") == ["mta/1.1", ["b"]]
    assert log.view.enabled == ["b"]
    assert listed(log.view) == [
        Feature("a", False, ["mx2.example.org", "mx3.example.org"]),
        Feature("b", True, []),
        Feature("c", False, ["mx1.example.org", "mx3.example.org"]),
    ]
    assert report_features(log, "n3", "a", "b", "c") == ["mta/1.1", []]
    assert report_features(log, "n2", "a", "b", "c") == ["mta/1.1", ["a"]]


def test_feature_stays_enabled_when_a_member_drops_support_for_it() -> None:
    log = three_voters()
    for node in ("n1", "n2", "n3"):
        report_features(log, node, "b")
    report_features(log, "n2")
    assert log.view.enabled == ["b"]
    assert listed(log.view) == [Feature("b", True, ["mx2.example.org"])]


def test_feature_stays_disabled_until_a_new_member_reports_support() -> None:
    log = voter_and_learner()
    log.apply("promoted", "n2")
    log.amend()
    log.apply("invite", "t3", b"k" * 32, "mx3.example.org", 60, [])
    number = log.apply("begin", "x", joiner("n3", "t3", csr=b"csr-n3"))
    assert report_features(log, "n1", "b")[1] == report_features(log, "n2", "b")[1] == []
    complete_generation(log, number)
    assert log.view.enabled == []
    assert report_features(log, "n3", "b")[1] == ["b"]


def test_feature_is_enabled_once_the_last_outdated_member_is_removed() -> None:
    log = three_voters()
    report_features(log, "n1", "b")
    report_features(log, "n2", "b")
    log.apply("leaving", "n3")
    assert log.view.enabled == []
    if (number := log.apply("removed", "n3")) is not None:
        complete_generation(log, number)
    assert log.view.enabled == ["b"]
    assert "n3" not in log.view.reported


def test_version_upgrade_is_stored_and_audited() -> None:
    log = three_voters()
    for node, names in (("n1", ["b"]), ("n1", ["b"]), ("n2", ["b"]), ("n3", ["b"])):
        log.apply(*attributed(["report", node, "mta/1.2", names], "raftcluster", "mx1", ""))
    assert {each.product for each in log.view.members.values()} == {"mta/1.2"}
    entries = [(each.action, each.subject) for each in read_newest(log.replicas[0][1], 10) if each.action == "upgrade"]
    assert entries == [
        ("upgrade", "mx3.example.org from mta/1.1 to mta/1.2; enabled: b"),
        ("upgrade", "mx2.example.org from mta/1.1 to mta/1.2"),
        ("upgrade", "mx1.example.org from mta/1.0 to mta/1.2"),
    ]


def test_malformed_feature_reports_are_rejected() -> None:
    log = three_voters()
    assert log.refused("report", "n1", "gateway/1.0", []) == "incompatible"
    assert log.refused("report", "n9", "mta/1.0", []) == "no-member"
    for names in (["B"], [""], ["a" * 64], [7], [b"a"], [f"f{n}" for n in range(MAX_FEATURES + 1)]):
        assert log.refused("report", "n1", "mta/1.0", names) == "rejected"
    assert log.view.reported == {}


def test_node_reports_its_version_only_when_it_changes() -> None:
    log = three_voters()
    mine = replace(SINGLE_LEADER, product="mta/1.3", features=["b"])

    def reports() -> list[Any]:
        return [each.command for each in decide(log.view, mine) if isinstance(each, Propose)]

    assert ["report", "n1", "mta/1.3", ["b"]] in reports()
    report_features(log, "n1", "b", product="mta/1.3")
    assert all(command[0] != "report" for command in reports())
    mine = replace(mine, product="mta/1.2")
    assert ["report", "n1", "mta/1.2", ["b"]] in reports(), (
        "a step back, while nothing is enabled, is a version like any other"
    )


def test_node_reports_the_features_of_the_library_like_those_of_its_application() -> None:
    supported = ["product.next", "raftcluster.next"]
    mine = replace(SINGLE_LEADER, product="mta/1.3", features=supported)
    assert Propose(["report", "n1", "mta/1.3", supported]) in decide(three_voters().view, mine)


def test_application_that_lacks_an_enabled_feature_is_rejected() -> None:
    assert lacking(["a", "b"], ["a", "b", "c"]) == ""
    assert "enabled b," in lacking(["a", "b"], ["a"])
    with pytest.raises(DataVersion, match="enabled b,") as caught:
        check_understood(["b"], [], "n1")
    assert "install" in caught.value.remedy
    assert checked(["b", "a", "b"]) == ["a", "b"]
    with pytest.raises(Rejected, match="lower case"):
        checked("ab")
