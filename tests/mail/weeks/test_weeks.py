"""Generated weeks of mail. `SEED=5000 WEEKS=1000` runs more of them, and `SEED=5017 WEEKS=1` repeats one."""

import os
from collections import Counter

import pytest

from tests.mail.weeks.desk_site import open_site
from tests.mail.weeks.week import Week
from tests.support.helpers import SEED

pytestmark = [pytest.mark.usefixtures("real_nodes"), pytest.mark.slow]

WEEKS = int(os.environ.get("WEEKS", "10"))
WEEKS_OF_A_SITE = 25
"""A site is then replaced, because its mail log grows, and its certificates get old."""


@pytest.mark.parametrize("first", range(SEED, SEED + WEEKS, WEEKS_OF_A_SITE))
def test_diagnostics_agree_with_actual_greylisting_decisions(first: int) -> None:
    seeds_by_rule: dict[str, list[int]] = {}
    counts = Counter[str]()
    with open_site() as site:
        for seed in range(first, min(first + WEEKS_OF_A_SITE, SEED + WEEKS)):
            week = Week(site, seed)
            week.run()
            counts += week.counts
            if week.faults.keys() - seeds_by_rule.keys():
                print(f"SEED={seed}", *week.story, week.faults, sep="\n")
            for rule in week.faults:
                seeds_by_rule.setdefault(rule, []).append(seed)
    print(counts)
    assert not seeds_by_rule, str(seeds_by_rule)
