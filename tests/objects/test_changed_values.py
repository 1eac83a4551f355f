"""Values that do not round-trip exactly, and the workarounds from the guide's section "Tables"."""

from dataclasses import dataclass
from datetime import datetime, timedelta
from zoneinfo import ZoneInfo

import pytest

from raftcluster import Rejected
from raftcluster.objects import Dict, Replicated, command
from raftcluster.testing import Cluster
from tests.objects.hosts import handle


def test_stored_datetime_keeps_its_instant_and_offset_but_not_its_zone():
    class Times(Dict[str, tuple[datetime, str]], name="times"): ...

    times, _ = handle(Times)
    day = timedelta(days=1)
    noon = datetime(2026, 3, 28, 12, tzinfo=ZoneInfo("Europe/Berlin"))
    times["k"] = (noon, "Europe/Berlin")
    read, zone = times["k"]
    assert read.isoformat() == noon.isoformat()
    assert (read + day) - (noon + day) == timedelta(hours=1)
    assert read.astimezone(ZoneInfo(zone)) + day == noon + day


def test_post_init_runs_on_every_decode():
    @dataclass
    class Price:
        cents: int
        currency: str

        def __post_init__(self):
            self.cents *= 100
            self.currency = self.currency.upper()

    class Prices(Dict[str, Price], name="prices"): ...

    prices, _ = handle(Prices)
    prices["k"] = Price(1, "eur")
    assert vars(prices["k"]) == {"cents": 1_000_000, "currency": "EUR"}


@pytest.mark.usefixtures("real_nodes")
def test_custom_error_reaches_the_caller_without_its_extra_attributes():
    class Low(Rejected):
        code = "low"

        def __init__(self, left):
            super().__init__(f"only {left}", subject="anna", remedy="pay in")
            self.left = left

    class Accounts(Replicated, name="accounts"):
        errors = (Low,)

        @command
        def pay(self) -> None:
            raise Low(3)

    with Cluster(1, Accounts, replay=False) as cluster, pytest.raises(Low) as caught:
        Accounts(cluster[0]).pay()
    error = caught.value
    assert (error.code, error.message, error.subject, error.remedy) == ("low", "only 3", "anna", "pay in")
    assert not hasattr(error, "left")
