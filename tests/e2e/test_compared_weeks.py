"""The checkout gives the verdicts, records and mail log of a release. `tests/mail/weeks/compared` has the long run."""

from pathlib import Path

import pytest

from tests.mail.weeks.compared.judge import compare
from tests.support.helpers import SEED

WEEKS = 8


@pytest.mark.nightly
def test_greylisting_decisions_are_the_same_as_in_the_released_version(tmp_path: Path) -> None:
    reports = list(compare(range(SEED, SEED + WEEKS), processes=1, cache=tmp_path))
    assert not reports, "\n\n".join(reports)
