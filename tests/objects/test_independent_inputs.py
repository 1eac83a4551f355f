"""A failing job, a second limit or an earlier notification does not stop the rest, once all members run 2.0."""

from collections.abc import Iterator

import pytest

from raftcluster.objects import Queue, RateExceeded, RateLimit
from raftcluster.testing import Cluster
from tests.support.features import enabled_features, older_version
from tests.support.helpers import eventually

pytestmark = [pytest.mark.usefixtures("real_nodes"), pytest.mark.slow]

FEATURE = "raftcluster.safe-defaults"


class Scans(Queue[str], name="scans"): ...


class Messages(RateLimit, name="messages"): ...


@pytest.fixture
def cluster() -> Iterator[Cluster]:
    with Cluster(1, Scans, Messages, mail=False) as running:
        yield running


def test_failed_item_backs_off_by_its_attempt_unless_a_delay_is_given(cluster: Cluster) -> None:
    scans = Scans(cluster.worker(0))
    bad = scans.put("bad")
    for attempt in range(1, 11):
        assert scans.take().attempt == attempt
        scans.fail(bad, attempt, delay=0.0)
    for attempt, seconds in [(11, 2048), (12, 3600)]:
        assert scans.take().attempt == attempt
        scans.fail(bad, attempt)
        sound = scans.put("sound")
        cluster.advance(seconds - 100)
        assert scans.take().id == sound
        scans.acknowledge(sound)
        cluster.advance(101)
    assert scans.take().id == bad


def test_each_length_of_window_has_its_own_counts(cluster: Cluster) -> None:
    messages = Messages(cluster[0])
    for number in range(1, 8):
        assert messages.take("anna", limit=5, seconds=60) == 4
        assert messages.take("anna", limit=100, seconds=3600) == 100 - number
        cluster.advance(120)
    assert [messages.used("anna", seconds) for seconds in (60, 3600, None)] == [0, 7, 7]
    messages.reset("anna")
    assert messages.used("anna") == 0


def test_higher_severity_takes_over_an_open_key(cluster: Cluster) -> None:
    notifications = cluster[0].notifications
    severities = ["info", "info", "critical", "warning", "critical"]
    first, *others = [notifications.publish(severity, "the spool", key="spool") for severity in severities]
    assert others == [first, first + 1, first + 1, first + 1]
    notifications.acknowledge(first)
    assert notifications.publish("critical", "the spool", key="spool") == first + 1


def test_rules_of_1_0_apply_until_the_upgrade_ends_and_their_counts_stay() -> None:
    with older_version(FEATURE):
        cluster = Cluster(1, Scans, Messages, mail=False, replay=False)
    with cluster:
        scans, messages = Scans(cluster[0]), Messages(cluster[0])
        scans.put("bad")
        scans.fail(scans.take().id, 1)
        assert scans.take().attempt == 2
        assert [messages.take("anna", limit=3, seconds=seconds) for seconds in (600, 3600)] == [2, 1]
        assert len({cluster[0].notifications.publish(each, "text", key="key") for each in ("info", "error")}) == 1
        cluster.stop(0)
        cluster.start(0)
        eventually(lambda: FEATURE in enabled_features(cluster[0]))
        messages = Messages(cluster[0], deadline=30)
        assert messages.take("anna", limit=3, seconds=3600) == 0
        with pytest.raises(RateExceeded):
            messages.take("anna", limit=3, seconds=3600)
        cluster.advance(3700)
        assert messages.used("anna") == 0
