"""The check that a push does not make nodes run side by side that cannot link with each other."""

from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from raftcluster.errors import Refusal
from raftcluster.hosts.installation.rollout import Work
from raftcluster.internal.old_releases import OLDEST, UPGRADE_REMEDY, is_too_old


def check_versions(works: Sequence[Work], statuses: Iterable[Mapping[str, Any]], pushed: str, *, upgrade: bool) -> None:
    """Raise `Refusal` if a node that is too old for this release runs, or would be started.

    Args:
        works: The hosts, after `Rollout.look`.
        statuses: The statuses of running members. They show the versions of members that the operator has not named.
        pushed: The version of the artefact.
        upgrade: Whether the artefact replaces the program of the hosts' nodes.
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
    if old := ", ".join(sorted({name for name, version in versions if is_too_old(version)})):
        raise Refusal(
            f"raftcluster on {old} is older than {OLDEST}; no host was changed", subject=old, remedy=UPGRADE_REMEDY
        )
