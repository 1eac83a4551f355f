"""Dates as people and spreadsheets write them, in imported files and on the command line."""

from datetime import datetime

import click
import pytest

from raftcluster.cli.common import Since
from raftcluster.mail.greylist.importers.inventory import to_time

pytestmark = pytest.mark.parametrize("read", [to_time, Since()], ids=["file", "option"])


@pytest.mark.parametrize(
    ("written", "meant"),
    [
        ("28.12.2026", "2026-12-28"),
        ("3.4.2026 8:05", "2026-04-03 08:05"),
        ("2026/12/28", "2026-12-28"),
        ("2026/3/4 18:30:05", "2026-03-04 18:30:05"),
        ("28/12/2026, 18:30", "2026-12-28 18:30"),
        ("28-12-2026 18:30+01:00", "2026-12-28 18:30+01:00"),
        ("12/28/2026 6:30 PM", "2026-12-28 18:30"),
        ("12/28/2026 12:30:05 am", "2026-12-28 00:30:05"),
        ("3 Dec 2026 18:30:00", "2026-12-03 18:30"),
        ("December 3, 2026", "2026-12-03"),
        ("05/05/2026", "2026-05-05"),
        ("2026-03-04T18:30:05.5Z", "2026-03-04 18:30:05.5+00:00"),
    ],
)
def test_unambiguous_date_is_parsed(read, written, meant):
    assert read(written) == datetime.fromisoformat(meant).timestamp()


@pytest.mark.parametrize("written", ["03/04/2026", "3-4-2026 18:30"])
def test_ambiguous_date_error_shows_both_interpretations(read, written):
    with pytest.raises((ValueError, click.BadParameter), match="ambiguous; write 2026-04-03 or 2026-03-04"):
        read(written)


@pytest.mark.parametrize("written", ["31.02.2026", "13/13/2026", "28.12.26", "12.28.2026", "2026/12/28 18:30 AM"])
def test_invalid_date_is_rejected(read, written):
    with pytest.raises((ValueError, click.BadParameter), match="is not a"):
        read(written)
