"""The check that a push does not make nodes run side by side that cannot link with each other."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from raftcluster.errors import Refusal
from raftcluster.hosts.installation.rollout import Work
from raftcluster.internal.old_releases import UPGRADE_REMEDY, is_too_old


def check_versions(works: Sequence[Work], statuses: Iterable[Mapping[str, Any]], pushed: str, *, upgrade: bool) -> None:
    """Raise `Refusal` if a node older than 1.0 would run beside one that refuses it.

    Args:
        works: The hosts, after `Rollout.look`.
        statuses: The statuses of running members. They show the versions of members that the operator has not named.
        pushed: The version of the artifact.
        upgrade: Whether the artifact replaces the program of the hosts' nodes.
    """
    versions: list[tuple[str, object]] = [
        (row["name"], row.get("version")) for status in statuses for row in status["members"] if row["linked"]
    ]
    for work in works:
        found = work.found
        if work.error is not None and not found.running:
            continue
        is_kept = bool(found.adopted) or (found.node and not upgrade)
        if is_kept or found.running:
            versions.append((work.name, found.version))
        if not is_kept and work.enter:
            versions.append((work.name, pushed))
    old = sorted({name for name, version in versions if is_too_old(version)})
    refusing = sorted({str(version) for _, version in versions if _refuses_old_releases(version)})
    if old and refusing:
        names = ", ".join(old)
        raise Refusal(
            f"raftcluster on {names} is older than 1.0, and cannot be in one cluster with {refusing[-1]}; "
            "no host was changed",
            subject=names,
            remedy=UPGRADE_REMEDY,
        )


def _refuses_old_releases(version: object) -> bool:
    return not is_too_old(version) and bool(version) and not str(version).startswith("1.")
