"""What a change of cluster may do to a product's data and calls.

1. A join brings along the host's work and records, and a merge counts once. So when all hosts have come together again,
   they have each acknowledged item exactly once, unless the product has removed it.
2. A name from one cluster means nothing in another. It gets an error or has no effect, unless its item has come along.
   With a revision or a position, the product compares the cluster's id before the call.
3. A call that waits through a step then works. Only a kill or a partition excuses an error.
4. Steps that begin at once end as if one had followed the other. `clusters` has this rule.
5. A copy that another host may also have says so. Without a confirmation, no message is therefore delivered twice.

These rules come from the manual. If a walk breaks one, the fault is in the library or in the walk, but never here.
"""

import math
import time
from collections import Counter
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from enum import Enum, auto
from typing import Literal

from raftcluster import RaftclusterError, Refusal, Rejected

Kind = Literal["job", "delayed job", "message", "notification", "row", "triplet"]

DEADLINE_SECONDS = 5.0
"""The deadline of a call. It is longer than the default, so that a busy machine does not miss it."""


class SilentFailure(RaftclusterError):
    """A call has not done its work, but has not raised either. No name from another cluster excuses that."""


class Rule(Enum):
    """What a step may do to a call."""

    READS = auto()
    """It never raises."""
    CHANGES = auto()
    """It never raises. What it adds to the host's work and records is there in the end."""
    NAMES = auto()
    """It takes a name from an earlier call. In another cluster it may get an error, and it affects no other item."""
    REMOVES = auto()
    """Like `NAMES`, and its own item is gone afterward."""
    REFUSED = auto()
    """The walk's hosts are not set up for it. It gets the same refusal as without a step."""


@dataclass
class Period:
    began: float
    ended: float = math.inf


@dataclass
class Item:
    """What the product knows of an item. After a call without an answer, the item may be there or not."""

    created: float
    is_acknowledged: bool = False
    may_be_removed: bool = False
    removed: float | None = None
    died: float | None = None
    """When it became a dead letter."""


class Model:
    """Records what the product was told, and finds what contradicts the rules. Thread-safe."""

    def __init__(self) -> None:
        self.findings: list[str] = []
        self._items: dict[tuple[Kind, str], Item] = {}
        self._faults: list[Period] = []
        self._splits: list[Period] = []
        self._revisions: set[tuple[str, int]] = set()

    def expect(self, holds: bool, otherwise: str) -> None:
        if not holds:
            self.findings.append(otherwise)

    # ---- The administrator's side

    @contextmanager
    def fault(self) -> Iterator[None]:
        """Mark the time from a kill or a partition until all hosts have recovered."""
        self._faults.append(period := Period(time.monotonic()))
        self._splits.append(period)
        yield
        period.ended = time.monotonic()

    def note_copies(self, since: float) -> None:
        """Record that a step which began at `since` has said that it missed a host, which keeps all that it has."""
        self._splits.append(Period(since, time.monotonic()))

    # ---- The product's side

    @contextmanager
    def adding(self, kind: Kind, name: str) -> Iterator[None]:
        item = self._items[kind, name] = Item(time.monotonic())
        yield
        item.is_acknowledged = True

    def begin_removal(self, kind: Kind, name: str) -> None:
        self._items[kind, name].may_be_removed = True

    def note_removal(self, kind: Kind, name: str) -> None:
        self._items[kind, name].removed = time.monotonic()

    def note_dead_letter(self, job: str) -> None:
        self._items["job", job].died = time.monotonic()

    def note_revision(self, cluster: str, revision: int) -> None:
        """Record a change of the configuration. Two halves of a cluster would count their revisions separately."""
        self.expect((cluster, revision) not in self._revisions, f"cluster {cluster} has revision {revision} twice")
        self._revisions.add((cluster, revision))

    def note_error(self, call: str, rule: Rule, error: RaftclusterError, began: float, has_old_name: bool) -> None:
        """Judge the error of a call. `has_old_name` says that the host has changed its cluster since it got a name."""
        if rule is Rule.REFUSED and isinstance(error, Rejected | Refusal):
            return
        if rule in (Rule.NAMES, Rule.REMOVES) and has_old_name and not isinstance(error, SilentFailure):
            return
        is_excused = any(began < each.ended for each in self._faults)
        self.expect(is_excused, f"{call} has raised {type(error).__name__} ({error.code}): {error.message}")

    # ---- The end

    def count_acknowledged(self) -> Counter[Kind]:
        return Counter(kind for (kind, _), item in self._items.items() if item.is_acknowledged)

    def differences(self, found: Mapping[Kind, Counter[str]]) -> list[str]:
        """Compare the items of the one cluster that all hosts have joined with what the product was told."""
        wrong = [
            f"{kind} {name} is unknown" for kind in found for name in found[kind] if (kind, name) not in self._items
        ]
        for (kind, name), item in self._items.items():
            least = 1 if item.is_acknowledged and not item.may_be_removed else 0
            most = 1 if item.removed is None or self._may_have_copy(item.created, item.removed) else 0
            if not least <= found[kind][name] <= most:
                wrong.append(f"{kind} {name} is there {found[kind][name]} times, instead of {least} to {most}")
        return wrong

    def dead_letters(self) -> set[str]:
        """Return the jobs that must still be dead letters."""
        return {
            name
            for (_, name), item in self._items.items()
            if item.died is not None and not self._may_have_copy(item.created, item.died)
        }

    def _may_have_copy(self, created: float, changed: float) -> bool:
        """Return True if a host may have gone on alone with an item, without having heard of a change to it."""
        return any(created < each.ended and each.began < changed + DEADLINE_SECONDS for each in self._splits)
