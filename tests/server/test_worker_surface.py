"""A method that is added to a state machine's API reaches workers, or is listed here with the reason."""

from __future__ import annotations

import pytest

from raftcluster.config.api import Config
from raftcluster.config.local_keys import LocalConfig
from raftcluster.config.remote import RemoteConfig, RemoteLocal
from raftcluster.mail.greylist.api import Greylist
from raftcluster.mail.greylist.lists.api import GreylistLists
from raftcluster.mail.greylist.lists.remote import RemoteLists
from raftcluster.mail.greylist.records.api import Records
from raftcluster.mail.greylist.records.remote import RemoteRecords
from raftcluster.mail.greylist.worker import WorkerGreylist
from raftcluster.mail.quarantine.api import Quarantine
from raftcluster.mail.quarantine.remote import RemoteQuarantine
from raftcluster.notifications.api import Notifications
from raftcluster.notifications.remote import RemoteNotifications


@pytest.mark.parametrize(
    ("local", "remote", "with_types_or_callbacks"),
    [
        (Config, RemoteConfig, "register aregister load aload apply"),
        (LocalConfig, RemoteLocal, ""),
        (Greylist, WorkerGreylist, "preload"),
        (GreylistLists, RemoteLists, ""),
        (Records, RemoteRecords, ""),
        (Notifications, RemoteNotifications, ""),
        (Quarantine, RemoteQuarantine, "attach"),
    ],
)
def test_worker_exposes_the_node_api_except_for_local_only_methods(
    local: type, remote: type, with_types_or_callbacks: str
) -> None:
    missing = {name for name in dir(local) if not name.startswith("_") and not hasattr(remote, name)}
    assert missing == set(with_types_or_callbacks.split())
