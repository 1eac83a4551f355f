"""Integrates the rollback detector and the table comparer into a node.

This module maintains their evidence file, and turns their findings into errors, alarms and events.
"""

__lazy_modules__ = ["raftcluster.membership.reporting.stored_situation"]

import json
from collections import deque
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any, Final

from raftcluster.consensus.dispatcher import Dispatcher
from raftcluster.consensus.receipts import ROLLED_BACK, Evidence
from raftcluster.consensus.replica import Replica
from raftcluster.consensus.rollback_detector import RollbackDetector, RollbackDetectorPorts
from raftcluster.consensus.table_comparer import DIVERGED, Disagreement, TableComparer
from raftcluster.errors import Excluded, StorageRefusal
from raftcluster.internal.concurrency.background import UNTIL_WOKEN, Background
from raftcluster.internal.reporting.loggers import get_queued_logger
from raftcluster.lifecycle.examination import Part, read_evidence
from raftcluster.membership.reporting.advice import MemberStanding
from raftcluster.membership.reporting.stored_situation import stored_step
from raftcluster.membership.state.tables import ClusterTables
from raftcluster.node.alarms.alarm import BETWEEN_SIDES
from raftcluster.storage.directory import DataDirectory
from raftcluster.storage.sector_file import SectorFile

log = get_queued_logger("raftcluster.node")

REASONS: Final = {
    ROLLED_BACK: "was rolled back to an earlier state and lacks changes that it had acknowledged",
    DIVERGED: "has tables that differ from those of the majority",
}
"""A description of each reason for an exclusion. The reason doubles as the alarm code."""


class Exclusions(Background):
    """Owns a node's rollback detector and table comparer, and saves their evidence on a thread of its own."""

    def __init__(
        self,
        directory: DataDirectory,
        metadata: Mapping[str, Any],
        replica: Replica,
        record: Callable[..., None],
        *,
        has_app: bool,
    ) -> None:
        """Read the stored evidence, and build the rollback detector, the dispatcher and the table comparer.

        `metadata` is the content of node.json. `record(event, **fields)` records an event, and must not block.
        `has_app` is True if repair commands for this node need the --app option.

        Raises:
            Excluded: The evidence shows that this node is excluded.
            StorageFailed: The evidence file is damaged.
        """
        super().__init__("receipts")
        self._directory = directory
        self._metadata = metadata
        self._replica = replica
        self._record = record
        self._has_app = has_app
        self._file = SectorFile(directory.path / Part.RECEIPTS)
        evidence = read_evidence(directory, metadata["cluster_id"])
        if replica.me in evidence.excluded:
            self._stop(evidence.excluded[replica.me], evidence)
        self._saves: deque[tuple[dict[str, Any], Callable[[bool], None]]] = deque()
        ports = RollbackDetectorPorts(
            save=self._save_later, stop=self._stop, on_excluded=self._on_excluded, on_forked=self._on_forked
        )
        self.rollback_detector = RollbackDetector(replica, evidence, ports)
        self.dispatcher = Dispatcher(replica, self.rollback_detector)
        """The dispatcher that the tick loop drives. It is built here because it needs the rollback detector."""
        self.table_comparer = TableComparer(replica, self.dispatcher, self._on_disagreement)

    def close(self) -> None:
        """Save any unsaved evidence. Call this after the tick thread has exited."""
        super().close()
        if self.rollback_detector.is_dirty:
            self._write(self.rollback_detector.evidence.to_value())

    def alarms(self) -> dict[str, str]:
        """Return the alarm texts by code. Call this on the tick thread.

        The alarms cover only current members, so an alarm clears when its member is removed.
        """
        evidence = self.rollback_detector.evidence
        if not (evidence.excluded or evidence.forked or self.table_comparer.undecided):
            return {}
        names = self._names()
        texts: dict[str, list[str]] = {}
        for member, name in names.items():
            if reason := evidence.excluded.get(member):
                texts.setdefault(reason, []).append(_cause(name, reason))
            elif member in evidence.forked and self._replica.me not in evidence.excluded:
                texts.setdefault("forked", []).append(
                    f"{name} and this node have committed different changes, "
                    "because members were rolled back to an earlier state"
                )
        for disagreement in self.table_comparer.undecided:
            remedy = "then stop the node that is wrong, and run raftcluster rejoin there"
            texts.setdefault("tables-differ", []).append(
                f"{disagreement.span.table} differs between {_sides(disagreement, names)} "
                f"(`raftcluster verify` shows the rows; {remedy})"
            )
        return {code: "; ".join(sorted(each)) for code, each in texts.items()}

    def _names(self) -> dict[str, str]:
        """Return the names of the current members by id."""
        members = ClusterTables(self._replica.applier.tables("cluster")).members().values()
        return {member.node_id: member.name for member in members if member.role != "removed"}

    def _save_later(self, evidence: dict[str, Any], on_saved: Callable[[bool], None]) -> None:
        self._saves.append((evidence, on_saved))
        self.wake()

    def _stop(self, reason: str, stored: Evidence | None = None) -> None:
        """Stop this node by raising `Excluded`.

        At startup, pass the evidence from the file as `stored`. The other members are then contacted to determine the
        error's remedy, so `stored` must not be passed on the tick thread.
        """
        name = self._metadata["name"]
        step = stored_step(
            self._directory,
            self._metadata,
            MemberStanding.DAMAGED,
            ask=stored is not None,
            has_app=self._has_app,
            evidence=stored,
        )
        raise Excluded(_cause(name, reason), subject=name, remedy=step.to_remedy())

    def _on_excluded(self, member: str, reason: str) -> None:
        if name := self._names().get(member):
            log.error("%s", _cause(name, reason))
            self._record("member-excluded", member=name, member_id=member, reason=reason)

    def _on_forked(self, peer: str) -> None:
        self._record("history-forked", member=self._names().get(peer, peer), member_id=peer)

    def _on_disagreement(self, found: Disagreement) -> None:
        self._record("tables-differ", table=found.span.table, members=_sides(found, self._names()))

    def _step(self) -> float:
        while self._saves:
            evidence, on_saved = self._saves[0]
            is_saved = self._write(evidence)
            self._saves.popleft()
            self._replica.ports.post(partial(on_saved, is_saved))
        return UNTIL_WOKEN

    def _finish(self) -> None:
        self._step()

    def _write(self, evidence: Mapping[str, Any]) -> bool:
        """Save the evidence, and return True on success."""
        try:
            self._file.write(evidence_parts(self._metadata["cluster_id"], evidence))
        except StorageRefusal as error:
            log.debug("receipts are not saved: %s", error)  # The log's store raises the alarm about this disk.
            return False
        return True


def evidence_parts(cluster_id: str, evidence: Mapping[str, Any]) -> list[bytes]:
    """Serialize the evidence as a JSON object, split into a header, one part per member's receipt, and a trailer.

    A crash may leave a mix of old and new parts. The result is still valid evidence, because members keep their order
    and receipts are independent of each other. A single receipt must not be torn, or it would look like a receipt that
    the member issued after a rollback.
    """
    findings = {"cluster_id": cluster_id, "excluded": evidence["excluded"], "forked": evidence["forked"]}
    parts = [json.dumps(findings).removesuffix("}") + ', "receipts": {']
    for position, (member, receipt) in enumerate(evidence["receipts"].items()):
        comma = "," if position else ""
        parts.append(f"{comma}{json.dumps(member)}:{json.dumps(receipt, separators=(',', ':'))}")
    parts.append("}}")
    return [part.encode() for part in parts]


def _sides(found: Disagreement, names: Mapping[str, str]) -> str:
    """Name the groups of members whose tables differ, as in "mx1 + mx2 and mx3"."""
    sides = []
    for group in found.groups:
        members = sorted(names.get(node, node) for node in group)
        sides.append(" + ".join(members))
    return BETWEEN_SIDES.join(sorted(sides))


def _cause(name: str, reason: str) -> str:
    description = REASONS.get(reason, f"is excluded ({reason})")
    return f"{name} {description}; it no longer participates in the cluster"
