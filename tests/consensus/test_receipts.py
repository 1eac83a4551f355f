"""A stopped member can tell from a running member's receipt whether that member has lost entries."""

import pytest

from raftcluster.consensus.receipts import Evidence


@pytest.mark.parametrize(
    ("receipt", "has_lost_entries"),
    [
        pytest.param({"mx2": 120, "mx3": 86}, False, id="not rolled back"),
        pytest.param({"mx2": 120, "mx3": 70}, False, id="rolled back less far"),
        pytest.param({"mx2": 120, "mx3": 62}, False, id="rolled back as far"),
        pytest.param({"mx2": 120, "mx3": 50}, True, id="rolled back further"),
        pytest.param({"mx2": 120}, True, id="rolled back to before their first link"),
    ],
)
def test_new_log_entries_do_not_hide_earlier_data_loss(receipt, has_lost_entries):
    on_mx3 = Evidence({"mx1": {"mx2": 77, "mx3": 86}, "mx3": {"mx1": 62, "mx2": 62}})
    assert on_mx3.has_lost_entries_of("mx3", "mx1", receipt) == has_lost_entries


def test_partitioned_member_is_not_reported_as_having_lost_entries():
    on_mx3 = Evidence({"mx1": {"mx2": 40, "mx3": 40}, "mx3": {"mx1": 40, "mx2": 62}})
    assert not on_mx3.has_lost_entries_of("mx3", "mx1", {"mx2": 120, "mx3": 40})
