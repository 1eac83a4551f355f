"""The catalog of an object follows the members at the cost of one announcement, however many members there are."""

import pytest

from raftcluster.objects import Dict
from raftcluster.objects.catalog import Catalog
from raftcluster.testing import Cluster
from tests.support.helpers import eventually

pytestmark = pytest.mark.slow


class Notes(Dict[str, int], name="notes"): ...


@pytest.mark.nightly
def test_only_the_leader_records_a_member_removal_in_the_object_catalog(monkeypatch) -> None:
    monkeypatch.setattr("raftcluster.objects.upkeep.SETTLED_SECONDS", 1_000.0)
    with Cluster(4, Notes) as cluster:
        Notes(cluster[0])["all have announced"] = 1
        leader = cluster[cluster.leader()]
        leaving = next(number for number in range(4) if cluster[number] is not leader)
        announcers = set()
        add = Catalog.add

        def note_and_add(catalog, announcement, tables):
            if len(announcement.members) == 3:
                announcers.add(announcement.node)
            add(catalog, announcement, tables)

        monkeypatch.setattr(Catalog, "add", note_and_add)
        name = cluster[leaving].name
        cluster.stop(leaving)
        leader.members.remove(name)
        eventually(lambda: announcers, what="an announcement")
        Notes(leader)["afterwards"] = 1
        assert announcers == {leader.id}
