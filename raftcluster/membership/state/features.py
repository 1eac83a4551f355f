"""Feature gates for changes to what is replicated.

During a rolling upgrade, the members run two different versions but apply the same log. A command that the older
version rejects or applies differently would make their tables diverge. A new command therefore belongs to a *feature*,
and is proposed only once every member supports that feature:

1. The new version declares that it supports the feature, either in a state machine's `FeatureTable` or, for an
   application, in the `features` argument of `Node.open`.
2. When it starts, each member reports all features that its application supports, using the `report` command.
3. The feature is enabled by the log entry in which the last member reports it, or in which the last member without it
   is removed. From then on its commands may be proposed.
4. An enabled feature stays enabled. An application that does not support it can neither join nor start, and stops if it
   is running.

A founder is the only member, so a new cluster has all of its features from the start. Before code proposes a gated
command, it calls `Members.enable_feature`, which waits for reports that are under way, and names the members that lack
the feature.

The `BASELINE` is the exception. No member can link without those features, so the others report them for a member that
is absent, and no caller waits for them. Their gates remain, because a stored log may begin before they were enabled.

    facts    "features" -> {node id: [names]}    "enabled" -> [names], both sorted
"""

import re
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from raftcluster import migration
from raftcluster.codec import Value, pack
from raftcluster.errors import DataVersion, Rejected
from raftcluster.membership.state.tables import FACTS, ClusterView, WritableClusterTables

LIBRARY_PREFIX: Final = "raftcluster."
"""Prefix of the library's own features."""
BASELINE: Final = frozenset(
    [
        "raftcluster.batches",
        "raftcluster.config-pieces",
        "raftcluster.greylist-any-delay",
        "raftcluster.greylist-dns",
        "raftcluster.greylist-free-texts",
        "raftcluster.greylist-inherited",
        "raftcluster.greylist-list-files",
        "raftcluster.greylist-paced-expiry",
        "raftcluster.greylist-senders",
        "raftcluster.greylist-training",
        "raftcluster.id-per-command",
        "raftcluster.migrations",
        "raftcluster.observers",
        "raftcluster.pinned-commands",
        "raftcluster.preferred-leaders",
        "raftcluster.quarantine-upkeep",
        "raftcluster.rename-member",
        "raftcluster.rename-product",
    ]
)
"""The features of 1.0. A leader of 3.0 reports no others for an absent member, so a later one must not be added."""
ASSUMED: Final = "assumed_features"
"""Key in node.json that is set if a backup was restored without `features`. It lists the application's own features.

The list comes from the backup. An application that declares no features is assumed to support the listed ones, and the
node raises an alarm until they are declared.
"""
MAX_FEATURES: Final = 64
"""Maximum number of features that one application may support, including the library's own."""
_NAME: Final = re.compile(r"[a-z0-9][a-z0-9._-]{0,62}")


@dataclass(frozen=True, slots=True)
class Feature:
    """A feature that is enabled, or that a member has reported."""

    name: str
    enabled: bool
    missing: Sequence[str]
    """Names of the members that have not reported the feature. Always empty for a finished migration."""


def checked(names: Collection[Value]) -> list[str]:
    """Validate feature names, and return them sorted and deduplicated.

    Raises `Rejected` if a name is invalid, or if there are more than `MAX_FEATURES`.
    """
    if isinstance(names, str) or not all(isinstance(name, str) and _NAME.fullmatch(name) for name in names):
        raise Rejected(
            "a feature's name has lower case letters, digits, dots, dashes and underscores, 63 at most",
            subject="features",
        )
    if len(names) > MAX_FEATURES:
        raise Rejected(f"a program has at most {MAX_FEATURES} features", subject="features")
    return sorted(set(names))


def report(tables: WritableClusterTables, node_id: str, names: Collection[Value]) -> list[str]:
    """Store the features that a member supports, and return those that become enabled as a result."""
    return store_reports(tables, {**tables.reported(), node_id: checked(names)})


def store_reports(tables: WritableClusterTables, reports: Mapping[str, Sequence[str]]) -> list[str]:
    """Store the reports of the live members, enable what all of them support, and return the newly enabled features."""
    live_ids = sorted(member.node_id for member in tables.live_members())
    kept = {node_id: list(reports[node_id]) for node_id in live_ids if node_id in reports}
    tables.put(FACTS, b"features", pack(kept))
    # A member that has not reported yet supports nothing.
    supported = [set(kept.get(node_id, ())) for node_id in live_ids]
    common = set.intersection(*supported) if supported else set()
    enabled = tables.enabled()
    added = sorted(common - set(enabled))
    if added:
        tables.put(FACTS, b"enabled", pack(sorted([*enabled, *added])))
    return added


def missing_baseline(enabled: Collection[str], supported: Collection[str]) -> set[str]:
    """Return the `BASELINE` features that are not enabled yet. A node without mail supports only some of them."""
    return {name for name in supported if name in BASELINE and name not in enabled}


def listed(view: ClusterView) -> list[Feature]:
    """Return all features that are enabled or reported, sorted by name."""
    members = sorted(view.live().values(), key=lambda member: member.name)
    names = set(view.enabled)
    for reported in view.reported.values():
        names.update(reported)
    features = []
    for name in sorted(names):
        is_enabled = name in view.enabled
        if is_enabled and migration.is_migration(name):
            # Later versions of the application contain a migration's result instead of the migration itself, so no
            # member counts as lacking a finished migration.
            missing = []
        else:
            missing = [member.name for member in members if name not in view.reported.get(member.node_id, ())]
        features.append(Feature(name, is_enabled, missing))
    return features


def lacking(enabled: Collection[str], supported: Collection[str]) -> str:
    """Return an error message if `supported` lacks any of the `enabled` features, or else ""."""
    # Later application versions have a migration's result instead of the migration. Their state machines are checked by
    # schema.
    needed = {migration.FEATURE if migration.is_migration(name) else name for name in enabled}
    missing = sorted(needed - set(supported))
    if not missing:
        return ""
    return f"features: the cluster has enabled {', '.join(missing)}, which this node's program does not know"


def check_understood(enabled: Collection[str], supported: Collection[str], subject: str) -> None:
    """Raise `DataVersion` if the cluster has enabled a feature that this application does not support."""
    text = lacking(enabled, supported)
    if text:
        raise DataVersion(text, subject=subject, remedy="install the version that the other nodes run")
