"""The product is renamed while nodes with the former name keep running."""

from dataclasses import replace

from raftcluster.membership.reconciliation.actions import Alarm, Propose
from raftcluster.membership.reconciliation.decisions import decide
from raftcluster.membership.state.audit_trail import attributed, read_newest
from tests.membership.cluster_states import SINGLE_LEADER, three_voters
from tests.support.cluster_log import Log


def report(log: Log, node: str, product: str) -> None:
    log.apply("report", node, product, [])


def test_old_product_name_stays_valid_until_all_members_use_the_new_name() -> None:
    log = three_voters()
    assert log.view.products == []
    assert log.refused("report", "n1", "gateway/2.0", []) == "incompatible"
    assert log.apply("product", "gateway/2.0") == "mta/1.0"
    assert log.view.products == ["gateway", "mta"]
    report(log, "n1", "gateway/2.0")
    report(log, "n2", "gateway/2.0")
    report(log, "n2", "mta/1.1")
    report(log, "n2", "gateway/2.0")
    assert log.refused("report", "n3", "other/1.0", []) == "incompatible"
    assert log.view.products == ["gateway", "mta"]
    report(log, "n3", "gateway/2.1")
    assert log.view.products == []
    assert log.refused("report", "n3", "mta/1.1", []) == "incompatible"


def test_second_rename_is_refused_until_the_first_completes() -> None:
    log = three_voters()
    log.apply("product", "gateway")
    report(log, "n1", "gateway/2.0")
    assert log.refused("product", "filter") == "renaming"
    log.apply("product", "mta")
    assert log.view.products == ["mta", "gateway"]
    report(log, "n1", "mta/1.0")
    assert log.view.products == []


def test_malformed_product_names_are_rejected() -> None:
    log = three_voters()
    for product in ("", "/1.0", " gateway", "gat\nway", "gätway", "g" * 101):
        assert log.refused("product", product) == "bad-product"


def test_product_rename_is_audited_once() -> None:
    log = three_voters()
    for _ in range(2):
        log.apply(*attributed(["product", "gateway/2.0"], "anna", "mx1", "sold"))
    entries = [(each.action, each.subject) for each in read_newest(log.replicas[0][1], 10) if each.action == "rename"]
    assert entries == [("rename", "mta/1.0 to gateway/2.0")]


def test_mismatched_product_name_raises_an_alarm() -> None:
    log = three_voters()
    mine = replace(SINGLE_LEADER, product="gateway/2.0")
    alarms = [each for each in decide(log.view, mine) if isinstance(each, Alarm)]
    assert ["members rename-product" in each.text for each in alarms if each.code == "incompatible"] == [True]
    log.apply("product", "gateway")
    assert Propose(["report", "n1", "gateway/2.0", []]) in decide(log.view, mine)
