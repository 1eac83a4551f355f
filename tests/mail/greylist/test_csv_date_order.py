"""The dates of a CSV file that leave no choice settle the order of day and month for its other dates."""

from datetime import datetime

import pytest

from raftcluster.mail.greylist.importers import triplet_csv


@pytest.mark.parametrize(
    ("others", "meant"),
    [
        (["28/12/2026"], "2027-01-03 08:30"),
        (["12/28/2026"], "2027-03-01 08:30"),
        (["05/05/2026", "28-12-2026 18:30"], "2027-01-03 08:30"),
        (["28/12/2026", "12/28/2026"], None),
        (["05/05/2026", "28.12.2026", "2026/12/28"], None),
    ],
)
@pytest.mark.parametrize("step", [1, -1], ids=["before", "after"])
def test_other_dates_settle_an_ambiguous_one(tmp_path, others, meant, step):
    rows = [f"192.0.2.{n},s@a.example,r@b.example,,{date}" for n, date in enumerate(["03/01/2027 8:30", *others])]
    (tmp_path / "triplets.csv").write_text("\n".join(rows[::step]))
    found = triplet_csv.read([str(tmp_path / "triplets.csv")], None, print)
    last_seen = {client: history[1] for client, _, _, history in found.triplets}
    assert last_seen.pop("192.0.2.0", None) == (meant and datetime.fromisoformat(meant).timestamp())
    assert len(last_seen) == len(others)
    assert ["ambiguous" in each["why"] for each in found.skipped] == ([] if meant else [True])
