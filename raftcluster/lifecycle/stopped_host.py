"""Finds the next step for a host on which no node answers, from its data directory and from the other members."""

from __future__ import annotations

import os
import platform
from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final

from raftcluster.consensus.receipts import Evidence
from raftcluster.errors import NotRunning, RaftclusterError
from raftcluster.hosts.installation.paths import MARKS
from raftcluster.lifecycle.backup.offline import check_finished
from raftcluster.lifecycle.forming.mark import Mark
from raftcluster.membership.advice import START, MemberStanding, new_step, to_remedy
from raftcluster.membership.reconciler import REMOVED
from raftcluster.membership.stored_situation import stored_step
from raftcluster.status import NextStep
from raftcluster.storage.directory import DataDirectory, read_object

RECEIPTS: Final = "receipts.json"
"""This file in the data directory holds the evidence of the rollback detector."""


def explain(path: Path, error: RaftclusterError) -> NextStep:
    """Return the next step after a request for the status of the node in `path` has raised `error`.

    If a start would not help, the step also becomes the remedy of the error. This may dial the other members.
    """
    host = platform.node()
    is_stopped = isinstance(error, NotRunning) and bool(error.remedy)  # A host that waits for its cluster gives none.
    try:
        check_finished(path)
        if not (path / "node.json").exists():
            return _without_data(path, host) if is_stopped else new_step(str(error), host)
        directory = DataDirectory.look(path)
        node = directory.read_node()
        host = node["name"]
        if step := step_instead_of_start(directory, node):
            error.remedy = f"{step['cause']}; {to_remedy(step)}" if step["command"] else to_remedy(step)
            return step
    except RaftclusterError as obstacle:
        return new_step(str(obstacle), host)
    except OSError:  # This user may not look into the directory.
        return new_step(str(error), host)
    return new_step(f"the node of {host} does not run", host, START) if is_stopped else new_step(str(error), host)


def step_instead_of_start(directory: DataDirectory, node: Mapping[str, Any]) -> NextStep | None:
    """Return the next step if this node would refuse to start, and otherwise None. `node` is node.json."""
    if (directory.path / REMOVED).exists():
        return stored_step(directory, node, MemberStanding.REMOVED, ask=True)
    stored = read_object(directory.path / RECEIPTS) or {}
    evidence = Evidence.from_value(stored) if stored.get("cluster_id") == node["cluster_id"] else None
    if evidence is not None and node["node_id"] in evidence.excluded:
        return stored_step(directory, node, MemberStanding.DAMAGED, ask=True, damaged=evidence.excluded)
    return None


def _without_data(path: Path, host: str) -> NextStep:
    cause = f"{path} holds no node"
    folders = (os.environ.get("RAFTCLUSTER_MARKS") or None, MARKS)  # A shell does not have the service's variables.
    if os.environ.get("RAFTCLUSTER_PEERS") or any(os.path.exists(Mark(path, each).file) for each in folders):
        return new_step(f"{cause}; this host has a list of peers, and joins them by itself", host, START)
    remedy = "run raftcluster status on a member, and take the step for a host that is gone for good"
    return new_step(f"{cause}: if this host has lost its data, {remedy}; if no member is left, restore a backup", host)
