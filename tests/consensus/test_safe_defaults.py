"""All state machines learn at the same position of the log that `raftcluster.safe-defaults` is enabled."""

from pathlib import Path

import pytest

import raftcluster
from raftcluster import Node
from raftcluster.codec import Value
from raftcluster.internal.machines.confinement import has_safe_defaults
from raftcluster.machine import Tables
from raftcluster.objects import Replicated, command
from raftcluster.testing import Cluster
from tests.support.features import enabled_features, older_version
from tests.support.helpers import PATIENCE_SECONDS, eventually, free_ports

pytestmark = [pytest.mark.usefixtures("real_nodes"), pytest.mark.slow]

FEATURE = "raftcluster.safe-defaults"


class RawProbe:
    name = "raw"
    schema = 1
    tables = ("unused",)

    def apply(self, command: Value, tables: Tables, time: int) -> Value:
        return has_safe_defaults()


class Probe(Replicated, name="probe"):
    @command
    def ask(self) -> bool:
        return has_safe_defaults()


def test_first_command_of_a_new_cluster_has_the_feature(tmp_path: Path) -> None:
    raftcluster.init(tmp_path / "mx0", cluster="site", node="mx0", listen=("127.0.0.1", free_ports(1)[0]), mail=False)
    with Node.open(tmp_path / "mx0", machines=[RawProbe()], ready_seconds=0) as node:
        assert node.propose("raw", None, deadline=PATIENCE_SECONDS) is True


def test_feature_applies_once_the_last_member_has_it_and_after_a_restart() -> None:
    with older_version(FEATURE):
        cluster = Cluster(2, Probe, replay=False)
    with cluster:
        for number, is_enabled in [(0, False), (1, True), (0, True)]:
            cluster.stop(number)
            cluster.start(number)
            if is_enabled:
                eventually(lambda: FEATURE in enabled_features(cluster[0]))
            assert [Probe(cluster[each], deadline=PATIENCE_SECONDS).ask() for each in (0, 1)] == [is_enabled] * 2
