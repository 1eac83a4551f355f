"""The catalog of core events: every kind, with its id, severity, message and meaning. This module does no I/O.

Ids and names never change and are never reused, because filters and alarms depend on them. An event reports what
happened on this node, or what this node saw happen to the cluster. Its fields are names, ids, numbers and public
fingerprints. They never hold a private key, a token's secret, a configuration value, or any part of a message, because
records may be sent anywhere.

`./run docs` generates `docs/reference/events.md` from this file and from the kinds that the mail extensions add.
"""

import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property, lru_cache
from string import Formatter
from typing import Any, Final

Field = str | int | float | bool | Sequence[str] | None

SEVERITIES: Final = {"alert": 1, "critical": 2, "error": 3, "warning": 4, "notice": 5, "info": 6}
"""Severity codes by name, from RFC 5424, section 6.2.1."""


@dataclass(frozen=True, slots=True)
class EventKind:
    """The definition of one kind of event in the catalog."""

    id: str
    """A UUID, used as the journal's MESSAGE_ID."""
    name: str
    severity: str
    text: str
    """The message template, with field names in braces."""
    meaning: str
    """The explanation shown in the documentation."""
    unspoken: tuple[str, ...] = ()
    """Names of additional fields that do not appear in the message."""

    @property
    def fields(self) -> tuple[str, ...]:
        """The names of the fields that every event of this kind has."""
        return (*_names_in(self.text), *self.unspoken)


@lru_cache(256)
def _names_in(template: str) -> tuple[str, ...]:
    return tuple(name for _, name, _, _ in Formatter().parse(template) if name)


@dataclass
class Event:
    """One recorded event."""

    kind: EventKind
    time: float
    """Seconds since the epoch, by this node's clock."""
    sequence: int
    """Per-node sequence number, starting at 1 and continuing across restarts. A gap means missing events.

    It is 0 for an event that has not been written to the event file.
    """
    cluster_id: str
    cluster: str
    node_id: str
    node: str
    fields: Mapping[str, Field]

    @cached_property
    def message(self) -> str:
        """The formatted message. Always a single line, whatever the fields contain."""
        return self.kind.text.format_map({name: _shown(value) for name, value in self.fields.items()})

    def record(self) -> dict[str, Any]:
        """Return the event as the JSON object used in the event file and by `raftcluster events --json`."""
        return {
            "sequence": self.sequence,
            "time": self.time,
            "id": self.kind.id,
            "event": self.kind.name,
            "severity": self.kind.severity,
            "message": self.message,
            "cluster_id": self.cluster_id,
            "cluster": self.cluster,
            "node_id": self.node_id,
            "node": self.node,
            "fields": dict(self.fields),
        }


def utc_time(milliseconds: int) -> str:
    """Format a cluster time as the UTC timestamp used in event fields."""
    return time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(milliseconds // 1000))


def _shown(value: Field) -> str:
    if type(value) is str:  # Most fields are, so this comes first.
        return printable(value) or "-"
    if value is None:
        return "-"
    if isinstance(value, bool):
        return "yes" if value else "no"
    text = ", ".join(value) if isinstance(value, (list, tuple)) else str(value)
    return printable(text) or "-"


def printable(text: str) -> str:
    """Replace each character that cannot be printed with a question mark."""
    return text if text.isprintable() else "".join(sign if sign.isprintable() else "?" for sign in text)


CATALOGUE: Final = {
    kind.name: kind
    for kind in (
        EventKind(
            "306cd557-dff3-4d23-aa31-5188d0101edf",
            "node-started",
            "info",
            "{version} started, listening at {listen}",
            "The node has started.",
        ),
        EventKind(
            "6c93bf3a-0fd5-4537-8bf8-e3e1a4332842",
            "node-artefact",
            "info",
            "the program was installed from artifact {artefact}",
            (
                "The node has started with a program installed by `setup`, `push` or the Debian package. "
                "Equal hashes mean identical programs."
            ),
        ),
        EventKind(
            "84f6cdb3-0dbe-4b3d-bef4-511c2ef1b939",
            "node-stopped",
            "info",
            "the node has stopped",
            "The node was stopped. There is no such event after a crash.",
        ),
        EventKind(
            "21c076ec-6448-4e59-b938-43453ab5c8ee",
            "node-failed",
            "critical",
            "the node no longer takes part in the cluster: {reason}",
            "The node has stopped because of an error. Fix the cause, then restart it.",
        ),
        EventKind(
            "b52163b4-bc72-4b00-9a5d-9db33689a9e9",
            "leader-changed",
            "notice",
            "{leader} leads in term {term}",
            "The cluster has a new leader, or the same one in a new term.",
            ("leader_id",),
        ),
        EventKind(
            "2d1a3a0f-a090-4f3f-9b7f-3badef5c9f9c",
            "leader-lost",
            "warning",
            "no leader since term {term}: there is no quorum, or an election is in progress",
            "The node has not known a leader for 2 seconds.",
        ),
        EventKind(
            "f809ffd8-faea-4062-aac3-de8dce69785e",
            "alarm-raised",
            "warning",
            "{code}: {text}",
            (
                "An alarm was raised on this or another member. `code` and `subject` identify it; "
                "`level` is `warning` or `critical`."
            ),
            ("subject", "level"),
        ),
        EventKind(
            "288e24fa-a52c-483a-97a9-73506df84ce0",
            "alarm-ended",
            "notice",
            "{code} has ended; it was: {text}",
            "The alarm with this `code` and `subject` has ended.",
            ("subject",),
        ),
        EventKind(
            "a784b240-62ee-41c4-9c6e-96f35ecd9fbd",
            "alarm-command-failed",
            "error",
            "the alarm command failed for {alarm}: {reason}",
            "One of three attempts to run the alarm command has failed. The node's log has the command's errors.",
        ),
        EventKind(
            "9cbb5d19-36df-44b8-a241-2bc8a35297a3",
            "storage-unhealthy",
            "error",
            "storage is {health}: {detail}",
            "The disk is full, or a write failed.",
        ),
        EventKind(
            "11a6e6df-9c6c-4343-8ad8-f621e751a383",
            "storage-well",
            "notice",
            "storage has recovered",
            "Space is available again, and the node is participating in the cluster again.",
        ),
        EventKind(
            "eec70281-71ce-400d-addd-dadb8dc2e784",
            "member-joined",
            "notice",
            "{member} at {address} has joined",
            "A host has joined. It does not vote yet.",
            ("member_id",),
        ),
        EventKind(
            "9c922998-ebf5-4bdf-9b17-f8771c10f600",
            "member-promoted",
            "notice",
            "{member} has caught up and is now a voter",
            "A new member has caught up and is now a voter.",
            ("member_id",),
        ),
        EventKind(
            "85359670-cd9d-4bbd-b14d-215cab1b3ca9",
            "member-moved",
            "notice",
            "{member} has moved from {before} to {after}",
            "The address of a member has changed.",
            ("member_id",),
        ),
        EventKind(
            "b78951d6-c3a5-49ae-992f-fcc2ae8d60cd",
            "member-renamed",
            "notice",
            "{before} is now called {member}",
            "The name of a member has changed.",
            ("member_id",),
        ),
        EventKind(
            "df0076a6-dc6c-4976-b2f3-19491d7c3667",
            "member-removed",
            "warning",
            "{member} was removed: its links are closed",
            "A member was removed.",
            ("member_id",),
        ),
        EventKind(
            "75eb7dd6-6f82-41c4-9cb7-a567842a808d",
            "node-removed",
            "warning",
            "this node was removed from the cluster; it stops, and does not start until it has joined again",
            "This node was removed from the cluster.",
        ),
        EventKind(
            "fcb2e5a9-90d0-42cc-aff2-45e42942a15e",
            "member-excluded",
            "critical",
            "{member} is excluded from the cluster: {reason}; run raftcluster rejoin there",
            "A member's data must not be used. Recorded by every node that learns of it.",
            ("member_id",),
        ),
        EventKind(
            "d75639ca-1ec6-42e8-a264-d8ac74a980fa",
            "tables-differ",
            "critical",
            "{table} differs between {members}",
            (
                "Members hold different rows at the same log index. If one is excluded for it, "
                "only the leader records this."
            ),
        ),
        EventKind(
            "0dd2562b-27ee-4a58-b769-2ed80b30a8cf",
            "history-forked",
            "critical",
            "{member} and this node have committed different changes; they do not replicate to each other",
            "Split brain: members that were rolled back have committed changes without those that had newer data.",
            ("member_id",),
        ),
        EventKind(
            "c0f8150f-0244-40a6-b4b6-0d1d7ea79c1f",
            "join-refused",
            "warning",
            "a host at {address} was refused: {code}: {reason}",
            "A host that asked to join was refused. At most one event per address and code in 30 seconds.",
        ),
        EventKind(
            "7aa2757a-07d3-419a-a952-ba60839c34ea",
            "token-created",
            "notice",
            "{member} is invited with token {token} until {expires}",
            "A host was invited. The id of the token is not secret.",
        ),
        EventKind(
            "bcb9b6d3-be59-4276-a049-949a92caed62",
            "token-used",
            "notice",
            "{member} has used token {token}",
            "A token was used and is no longer valid.",
        ),
        EventKind(
            "f9019d7c-894c-42c9-81df-6a1057d3b87d",
            "token-revoked",
            "notice",
            "token {token} for {member} was revoked",
            "A token was revoked.",
        ),
        EventKind(
            "692da4e2-2f46-4658-a1ac-f2fe2cad1422",
            "generation-begun",
            "notice",
            "certificate generation {generation} has begun",
            "The renewal of all certificates has begun.",
        ),
        EventKind(
            "2e2acd74-1a7b-4595-aa34-5fc6884e2192",
            "generation-minted",
            "notice",
            "certificate generation {generation} is minted (root {root}), its root key destroyed",
            "All new certificates are signed. The nodes begin to trust their root.",
        ),
        EventKind(
            "58109431-87ee-43bf-a4f1-a5def0d0a2d7",
            "generation-active",
            "notice",
            "certificate generation {generation} is in force (root {root}, previous root {before})",
            (
                "Only the new certificates are trusted. `root` and `before` are the fingerprints of the new "
                "and the old root."
            ),
        ),
        EventKind(
            "e93be086-1c4f-4f23-b575-60a12c616e9d",
            "generation-aborted",
            "warning",
            "certificate generation {generation} was aborted",
            "A renewal was aborted before any node trusted it. Its number is not used again.",
        ),
        EventKind(
            "b9a0eac2-d51b-49cf-943a-19260830701e",
            "backup-taken",
            "notice",
            "a backup of the state at entry {index} was taken",
            "A backup was taken from this node.",
        ),
        EventKind(
            "38f6d6a1-7847-4643-9681-cb445ec41417",
            "cluster-restored",
            "warning",
            (
                "a new cluster was created from the state of cluster {former_id} at entry {index}, by {author}, "
                "reason: {reason}"
            ),
            "`raftcluster restore` has created a new cluster with this node. `checksum` is that of the backup.",
            ("checksum",),
        ),
        EventKind(
            "fbc5da87-8697-420a-b19d-d36ff723bed7",
            "cluster-recovered",
            "alert",
            (
                "after losing quorum, this node continues alone, without {removed}, "
                "as a new cluster that replaces {former_id}; "
                "by {author}, reason: {reason}"
            ),
            (
                "`raftcluster recover` has created a new cluster from the data of this node. "
                "The other hosts have to join it."
            ),
            ("index",),
        ),
        EventKind(
            "ab3076d3-f977-4a8a-87d5-bb560b1f83b5",
            "firewall-created",
            "notice",
            "table {table} admits only {sources} to port {port}",
            "The node has created its nftables table, or restored it after it was changed or deleted.",
        ),
        EventKind(
            "79e133c7-e764-4d83-ab1f-9df57b11de71",
            "firewall-changed",
            "notice",
            "table {table}: admitted {added}; removed {removed}",
            "The nftables table was updated after a change of members or invitations.",
        ),
        EventKind(
            "bf521c9c-df36-42f9-9383-6b4e5f42fa9a",
            "firewall-failed",
            "error",
            "table {table} cannot be kept up to date: {reason}",
            "`nft` is missing or not permitted. Mutual TLS still rejects everyone except members.",
        ),
        EventKind(
            "c36618c3-9247-44a8-93fd-ec8ebaf54395",
            "firewall-removed",
            "notice",
            "table {table} was removed; original rule set restored: {restored}",
            (
                "The cluster was destroyed and the table deleted. "
                "`restored` is `no` if other rules have changed since it was created; they are kept."
            ),
        ),
        EventKind(
            "34594211-6559-4dc7-8630-edd365ca1051",
            "cluster-changed",
            "notice",
            "members or certificates: {action} {subject}, by {author} at {origin}, {changed}, reason: {reason}",
            (
                "Members or certificates were changed. `action` is one of init, invite, revoke, join, return, remove, "
                "role, move, rename, rotate, abort, transfer, prefer, upgrade, restore, recover, destroy. "
                "`origin` is the node where the command was given, or the address of a host that joins or returns. "
                "The author `raftcluster` is the cluster itself."
            ),
            ("number",),
        ),
        EventKind(
            "11c0f4c7-f6c0-4ae3-adc3-b859cdb45926",
            "cluster-missed",
            "warning",
            (
                "changes {first} to {last} of members and certificates were made while this node was away and "
                "are no longer kept"
            ),
            "Changes made while this node was down are no longer in `raftcluster audit`. Other nodes have the events.",
        ),
        EventKind(
            "0a9c3880-543a-4398-a9d6-1fd572628eab",
            "config-changed",
            "notice",
            (
                "configuration revision {revision}: {keys} ({count}) changed by {author} at {origin}, {changed}, "
                "reason: {reason}"
            ),
            "The configuration was changed. Up to 20 of the `count` keys are named, without values.",
        ),
        EventKind(
            "39ffff2c-da4d-462e-9ad0-3c3c9411adce",
            "config-missed",
            "warning",
            (
                "revisions {first} to {last} of the configuration were made while this node was away, "
                "and some are no longer kept"
            ),
            "Changes made while this node was down are no longer in the history. Other nodes have the events.",
        ),
        EventKind(
            "39ee3b73-f355-441b-af38-822372ce1b6e",
            "destroy-decided",
            "warning",
            "the cluster is being destroyed (event {event_id}, reason: {reason})",
            "`raftcluster destroy` has begun. No further changes are accepted.",
        ),
        EventKind(
            "8cf32ee6-f0ed-43fd-8d42-fe511ddd073b",
            "tombstone-accepted",
            "warning",
            "the cluster was destroyed while this node was away (event {event_id}), as proven by {source}",
            (
                "The cluster was destroyed while this node was away. The voters have signed the proof; "
                "the node removes itself."
            ),
        ),
        EventKind(
            "bb6abe00-4ec0-4476-8870-3e10c3ab2482",
            "cluster-destroyed",
            "warning",
            "the cluster was destroyed (event {event_id}, reason: {reason}, decided {decided}, signed by {signed_by})",
            "The cluster was destroyed. `event_id` is the same on all nodes.",
        ),
        EventKind(
            "c20302e4-2d45-475a-a914-5a3d6115b7a8",
            "members-not-heard",
            "warning",
            "the cluster was destroyed (event {event_id}); {members} have not confirmed it",
            "These members had not confirmed the destruction, and may still have the cluster's data and keys.",
        ),
        EventKind(
            "5d0c7a1e-8f43-4b6a-9c27-3e91b4d6f058",
            "node-destroyed",
            "warning",
            "this node is being destroyed by {author} (event {event_id}, reason: {reason})",
            "`raftcluster destroy --this-host` deletes this node. The other hosts are not affected.",
        ),
        EventKind(
            "a7c41f6e-52d9-4c0b-8e35-9b6d02f7c1a4",
            "cluster-left",
            "warning",
            "this node has left cluster {former_id} with its data (event {event_id}); by {author}, reason: {reason}",
            "`raftcluster destroy --keep-data` has made this node a cluster of one, with a new id and new keys.",
        ),
        EventKind(
            "1e0d15b2-4522-4bba-b74f-bed13e7dafcb",
            "teardown-step",
            "info",
            "destroying (event {event_id}): {step}",
            "One item was removed from this node.",
        ),
        EventKind(
            "7f57852b-1ed2-44ef-bbc0-07bfad575137",
            "teardown-finished",
            "notice",
            "nothing of the cluster is left on this node (event {event_id})",
            "Everything that belonged to the cluster has been removed from this host.",
        ),
    )
}
"""All core event kinds, by name."""
