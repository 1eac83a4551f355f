"""A running member learns of its removal over its link, because firewalls keep it from asking afterward."""

from __future__ import annotations

from pathlib import Path

import pytest

from raftcluster.membership.joining.readmission import ReadmissionClient
from raftcluster.storage.directory import knows_removal
from raftcluster.testing import Cluster
from tests.support.clusters import SECONDS
from tests.support.helpers import eventually


@pytest.mark.slow
@pytest.mark.usefixtures("real_nodes")
def test_observer_is_notified_of_its_removal_without_polling(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with Cluster(1, observers=1, directory=tmp_path, mail=False, replay=False) as cluster:
        # The observer cannot ask the members, as if their firewalls dropped its packets.
        monkeypatch.setattr(ReadmissionClient, "attempt", lambda *arguments, **options: None)
        cluster[0].members.remove(cluster[1].name, wait_s=SECONDS)
        eventually(lambda: knows_removal(cluster.path(1)), SECONDS, "the member knows of its removal")
