"""A node's APIs on top of `LocalHost`, for tests of the control socket and its clients."""

import threading
from dataclasses import fields
from typing import Any

from raftcluster.codec import Value
from raftcluster.errors import Rejected
from raftcluster.events.audit import Audited
from raftcluster.internal.concurrency.supervision import Supervision
from raftcluster.lifecycle.backup.schedule import BackupScheduler, ScheduledBackups
from raftcluster.lifecycle.teardown_steps import other_steps
from raftcluster.mail.extensions import MailExtensions
from raftcluster.mail.files.api import SharedFiles
from raftcluster.mail.quarantine.copies.census import Census
from raftcluster.membership.api import Tokens, administer
from raftcluster.membership.teardown.tombstone import Tombstone
from raftcluster.node.api import read_audit
from raftcluster.node.backend import NodeBackend
from raftcluster.node.extensions import Extensions
from raftcluster.objects.api import Objects
from tests.support.builders import (
    make_config,
    make_greylist,
    make_leases,
    make_notifications,
    make_quarantine,
)
from tests.support.local_host import LocalHost, MemoryRows
from tests.support.membership_parts import make_certs, make_members
from tests.support.parts import backend_of
from tests.support.program import AUDIT_TRAILS, all_machines


class LocalTeardown:
    """A fake teardown API that destroys nothing."""

    def __init__(self, node_id: str) -> None:
        self._node_id = node_id

    def plan(self, *, keep_software: bool = False) -> list[dict[str, Value]]:
        steps = ["record the event", "stop"]
        row = {"node": "mx1", "node_id": self._node_id, "reached": True}
        return [{**row, "steps": steps, "actions": other_steps(*steps)}]

    def progress(self) -> dict[str, Value]:
        return {"event_id": None}

    def destroy_this_host(
        self, confirm: str, *, keep_software: bool = False, dry_run: bool = False, reason: str = "", author: str = ""
    ) -> str:
        raise Rejected("mx1 is a working member", subject="mx1", remedy="remove it from the cluster first")


class LocalNode:
    """A fake leader. `transfer` blocks until `held` is set, and `broken` makes `status` fail as a bug would."""

    def __init__(self) -> None:
        self.host = LocalHost(all_machines())
        self.id, self.name = self.host.id, self.host.name
        self.cluster_id = "local"
        self.propose, self.submit, self.query = self.host.propose, self.host.submit, self.host.query
        self.aquery = self.host.aquery
        self.config = make_config(self.host, MemoryRows())
        self.files = SharedFiles(self.host, self.config, None, lambda: {"members": []})
        self.greylist = make_greylist(self.host)
        self.lease = make_leases(self.host)
        self.notifications = make_notifications(self.host)
        self._objects = Objects(
            self.host,
            self.host,
            (),
            dict,
            lambda _: ({}, 0),
            lambda: True,
            has_safe_defaults=lambda: True,
            has_strict_guarantees=lambda: True,
        )
        self.quarantine = make_quarantine(self.host)
        self.members = make_members(self.host)
        self.tokens = Tokens(self.host)
        self.certs = make_certs(self.host)
        self.teardown = LocalTeardown(self.id)
        self.backups = ScheduledBackups(
            BackupScheduler(backend_of(self.config.local), "test", lambda with_mail: iter(()), ())
        )
        self.has_mail = True
        self._mail = MailExtensions()  # They are not opened: they only lend their calls to the APIs above.
        self._mail.files.files = self.files
        self._mail.greylist.greylist = self.greylist
        self._mail.greylist.backend = backend_of(self.greylist)
        self._mail.quarantine.quarantine = self.quarantine
        self._mail.quarantine.backend = backend_of(self.quarantine)
        no_links: Any = None  # Peers are not queried about the messages of an embedding program.
        self._mail.quarantine.census = Census(self.host, no_links, dict, None)
        self._extensions = Extensions([self._mail.files, self._mail.greylist, self._mail.quarantine], self)
        self._extensions._is_running = True
        parts = dict.fromkeys(each.name for each in fields(NodeBackend)) | {
            "metadata": {},
            "api": self,
            "config_backend": backend_of(self.config),
            "destruction": self.teardown,
            "extensions": self._extensions,
            "lease_wait_queues": backend_of(self.lease).wait_queues,
            "objects": self._objects,
            "supervision": Supervision(),
            "applied_index": lambda: 0,
            "has_app": False,
            "bury": self._bury,
        }
        self._backend = NodeBackend(**parts)
        self.held = threading.Event()
        self.broken = False
        self.closed = False

    def _bury(self, tombstone: bytes, source: str) -> str:
        return Tombstone.unpack(tombstone).content().event_id

    def destroy(
        self, confirm: str, *, every_node: bool = False, keep_software: bool = False, reason: str = "", author: str = ""
    ) -> str:
        command = ["destroy", "event-1", confirm, every_node, reason, keep_software]
        return str(administer(self.host, command, author, reason))

    def audit(self, limit: int = 100) -> list[Audited]:
        return read_audit(self.host, AUDIT_TRAILS, limit)

    def status(self) -> dict[str, Value]:
        if self.broken:
            raise RuntimeError("a bug")
        row = {"linked": True, "trails_by": 0, "generation": 1, "round_trip": 0.0012, "address": "127.0.0.1:1"}
        rows = [
            {"id": self.id, "name": "mx1", "role": "leader", "product": "raftcluster/0.1", **row},
            {"id": "node-2", "name": "mx2", "role": "voter", "product": "raftcluster/0.1", **row},
        ]
        return {
            "id": self.id,
            "name": "mx1",
            "cluster_id": "c1",
            "warnings": self.greylist.settings().warnings(),
            "role": "leader",
            "leader": self.id,
            "term": 1,
            "commit_index": self.host.index,
            "applied_index": self.host.index,
            "cluster_time_ms": self.host.now,
            "storage": "ok",
            "failure": None,
            "state_age": 0.0,
            "alarms": {"clock": "off"},
            "cluster_alarms": [{"code": "clock", "subject": "mx1", "text": "off", "remedy": ""}],
            "alarms_age": 0.0,
            "members": rows,
            "policy": {"address": "inet:127.0.0.1:1"},
        }

    def wait_ready(self, seconds: float) -> None:
        """Return at once, because `LocalHost` applies each command as it is proposed."""

    def overview(self) -> dict[str, Value]:
        return {"members": []}

    def transfer(self, node: str | None = None, *, reason: str = "", author: str = "") -> str:
        if node is not None:
            raise Rejected(f"{node} is not a voter", subject=node, remedy="wait until it has caught up")
        assert self.held.wait(60)
        return self.id
