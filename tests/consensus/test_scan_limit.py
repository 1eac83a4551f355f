"""A scan without a limit returns all rows, except in a command that release 1.0 may apply too."""

import pytest

from raftcluster.codec import Value
from raftcluster.machine import Tables
from raftcluster.testing import Cluster
from tests.support.features import enabled_features, older_version
from tests.support.helpers import PATIENCE_SECONDS, eventually

pytestmark = [pytest.mark.usefixtures("real_nodes"), pytest.mark.slow]

FEATURE = "raftcluster.safe-defaults"
KEYS = [b"%04d" % number for number in range(2_500)]


class Rows:
    name = "rows"
    schema = 1
    tables = ("all",)

    def apply(self, command: Value, tables: Tables, time: int) -> Value:
        if command == "fill":
            for key in KEYS:
                tables.put("all", key, b"row")
        return len(tables.scan("all"))


def test_scan_without_a_limit_returns_its_whole_range() -> None:
    with Cluster(1, Rows) as cluster:
        assert cluster[0].propose("rows", "fill", deadline=PATIENCE_SECONDS) == len(KEYS)
        for host in (cluster[0], cluster.worker(0)):
            for end in (0, 999, 1_000, 1_001, 2_000, 2_499):
                rows = host.query("rows", lambda tables, _, end=end: tables.scan("all", stop=KEYS[end]))
                assert [key for key, _ in rows] == KEYS[:end]
            assert len(host.query("rows", lambda tables, _: tables.scan("all", limit=7))) == 7


def test_command_gets_1000_rows_until_the_feature_is_enabled() -> None:
    with older_version(FEATURE):
        cluster = Cluster(1, Rows, replay=False)
    with cluster:
        assert cluster[0].propose("rows", "fill", deadline=PATIENCE_SECONDS) == 1_000
        assert cluster[0].query("rows", lambda tables, _: len(tables.scan("all"))) == len(KEYS)
        cluster.stop(0)
        cluster.start(0)
        eventually(lambda: FEATURE in enabled_features(cluster[0]))
        assert cluster[0].propose("rows", "count", deadline=PATIENCE_SECONDS) == len(KEYS)
