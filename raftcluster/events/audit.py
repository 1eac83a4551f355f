"""Audit trails: the numbered changes that operators and applications have made to a state machine.

A trail is read in two ways. `Node.audit` merges the newest changes of all trails, and each node records the changes
since it joined as events. These include changes made while the node was down, as long as the trail still has them. Both
ways show what was changed, but never a secret value.
"""

from abc import ABC, abstractmethod
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from types import MappingProxyType
from typing import Final, NamedTuple

from raftcluster.events.catalogue import Field, utc_time
from raftcluster.internal.host import Host

NAMED_ITEMS: Final = 20
"""Maximum number of keys or entries listed by name for one change. The rest are only counted."""
PAGE_CHANGES: Final = 250
"""Maximum number of changes that a trail reads at a time, when a node records them as events.

A page takes a turn of the tick thread and a sync, as a commit does, so it must hold more changes than a usual commit.
"""


@dataclass(frozen=True, slots=True)
class Audited:
    """One audited change. It contains no values: those are in the history of its state machine."""

    time: int
    """The cluster time of the change, in milliseconds."""
    log: str
    """The trail's name: `cluster`, `config` or that of an extension.

    The mail extensions add `greylist`, `lists`, `records` and `quarantine`.
    """
    number: int
    """The change's sequence number in its trail. For the configuration, this is the revision."""
    action: str
    """The kind of change as a single word, such as `set` or `invite`."""
    subject: str
    """The target of the action."""
    author: str
    origin: str
    """The node that received the request, or the address of a joining host."""
    reason: str


class TrailStep(NamedTuple):
    """One step through an audit trail: the change number that it advances to, and the event to record, if any."""

    number: int
    """The sequence number of the last change that this step covers."""
    event: str | None = None
    """The name of the event kind, or None if there is nothing to record."""
    fields: Mapping[str, Field] = MappingProxyType({})
    """The event's fields, which must be exactly those that its kind defines."""


class AuditTrail(ABC):
    """Reader for the numbered changes of one state machine.

    `Node.audit` and `raftcluster audit` merge the `newest` changes with the cluster's other changes. Each node records
    an event for each change from `steps_after`, even for one that was made while the node was down. List the kinds of
    these events in the extension's `event_kinds`.

    The methods receive the node as `host`, and read its tables with `consistency="local"`. They are called under the
    same rules as the reporting hooks of `Extension`, but may also be called before its `start`.
    """

    name: str
    """The key under which a node stores its progress in recording events. It must never change."""
    machine: str
    """The name of the state machine whose commands make the changes."""
    is_polled: bool = False
    """Whether to poll the trail every few seconds instead of reading it after each command.

    Set this if only a few of the state machine's commands make an audited change.
    """

    @abstractmethod
    def last_number(self, host: Host) -> int:
        """Return the sequence number of the newest change, or 0 if there is none."""

    @abstractmethod
    def newest(self, host: Host, limit: int) -> Iterable[Audited]:
        """Return at most `limit` changes, newest first."""

    @abstractmethod
    def steps_after(self, host: Host, number: int) -> Iterable[TrailStep]:
        """Return the next steps after the change `number`, oldest first. Called repeatedly until it returns none."""


def author_fields(author: str, reason: str, origin: str, time: int) -> dict[str, Field]:
    """Return the event fields that record who made a change, why, on which node and at what cluster time."""
    return {"author": author, "reason": reason, "origin": origin, "changed": utc_time(time)}


def missed(event: str, reached: int, next_kept: int, **fields: Field) -> TrailStep:
    """Return a step that skips the changes between `reached` and `next_kept`, which are no longer kept.

    The step records `event`, with the numbers of the first and the last skipped change, and any other `fields`.
    """
    last = next_kept - 1
    return TrailStep(last, event, {"first": reached + 1, "last": last, **fields})
