"""A node's status, judged as monitoring plugins do: a level, one line and performance data. Pure."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Final, Self

from raftcluster.errors import MissingPrivilege, RaftclusterError
from raftcluster.node.alarms.alarm import ClusterAlarm
from raftcluster.status import NodeStatus

LEVELS: Final = ("ok", "warning", "critical", "unknown")
"""The index is the exit code."""


@dataclass(frozen=True, slots=True)
class NodeHealth:
    """The health of a node and its cluster: `NodeHealth.from_status(node.status())`. `str` gives a plugin's line."""

    level: str
    """One of `LEVELS`."""
    summary: str
    performance: Mapping[str, float] = field(default_factory=dict)
    alarms: tuple[ClusterAlarm, ...] = ()
    """Those of all members, the critical ones first."""

    @classmethod
    def from_status(cls, status: NodeStatus) -> Self:
        """Judge the result of `status`. An election or a short restart of a member changes only the performance data."""
        alarms = sorted(_alarms(status), key=lambda each: each.urgency)
        members = status["members"]
        linked = sum(row["linked"] for row in members)
        figures = {
            "members": len(members),
            "linked": linked,
            "alarms": len(alarms),
            "unapplied": status["commit_index"] - status["applied_index"],
            "certificate_days": status.get("certificate_days"),
            "disk_free_bytes": status.get("disk_free_bytes"),
        }
        performance = {name: int(value) for name, value in figures.items() if value is not None}
        if alarms:
            return cls(alarms[0].level, "; ".join(each.text for each in alarms), performance, tuple(alarms))
        leader = next((f"{row['name']} leads" for row in members if row["id"] == status["leader"]), "no leader yet")
        return cls("ok", f"{linked} of {len(members)} members linked, {leader}", performance)

    @classmethod
    def from_error(cls, error: RaftclusterError) -> Self:
        """Judge a failed call of `status`. A missing permission says nothing about the node."""
        return cls("unknown" if isinstance(error, MissingPrivilege) else "critical", str(error))

    @property
    def exit_code(self) -> int:
        """0 to 3."""
        return LEVELS.index(self.level)

    def __str__(self) -> str:
        summary = "".join(sign if sign.isprintable() and sign != "|" else " " for sign in self.summary)
        data = " ".join(f"{name}={value}" for name, value in self.performance.items())
        return f"RAFTCLUSTER {self.level.upper()} - {summary}" + (f" | {data}" if data else "")


def _alarms(status: NodeStatus) -> list[ClusterAlarm]:
    if "cluster_alarms" in status:
        return [
            ClusterAlarm(row["code"], row["subject"], row["text"], row["remedy"]) for row in status["cluster_alarms"]
        ]
    # A node of release 920e69e knows only its own alarms, and has none for these two conditions.
    found = [ClusterAlarm(code, status["name"], text) for code, text in status["alarms"].items()]
    if status["leader"] is None:
        found.append(ClusterAlarm("no-quorum", "", "there is no leader"))
    down = [row["name"] for row in status["members"] if not row["linked"]]
    return found + [ClusterAlarm("member-down", name, f"{name} is not linked") for name in down]
