"""The `observers` profile: its invariants, a renewal while the observers are down, and its mutations.

* No observer is a voter of the engine or of the chain, or endorses anything.
* While a voter is made an observer, a majority that can decide can also endorse.
* While all observers are down or frozen, certificates are renewed before any deadline, and no voter feels isolated.
* The observers then return without a further generation.
"""

from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager
from dataclasses import replace
from typing import TYPE_CHECKING, Final

import pytest

from raftcluster.membership.changes import promotion, roles
from raftcluster.membership.reconciliation import decisions
from raftcluster.membership.reconciliation.actions import Action, NodeState
from raftcluster.membership.state.tables import ClusterTables, ClusterView
from raftcluster.membership.trust import generations
from raftcluster.membership.trust.manifests import majority
from tests.simulation.scheduler import Scheduler

if TYPE_CHECKING:
    from tests.simulation.membership import Membership

RENEWAL_SECONDS: Final = 30.0
"""A renewal is waited for this long, which is more than all its deadlines together."""
_promote: Final = promotion.decide


def _promote_anybody(view: ClusterView, local: NodeState) -> list[Action]:
    return _promote(replace(view, demoting=""), local)


MECHANISMS: Final[dict[str, tuple[object, str, Callable[..., object]]]] = {
    "unawaited": (ClusterView, "awaited", lambda view: set(view.pending.members if view.pending else ())),
    "standing": (generations, "standing_requests", lambda tables, time: {}),
    "uncounted": (decisions, "has_majority", lambda view, known, linked: len(linked) >= majority(len(known))),
    "chain_first": (roles, "is_chain_first", lambda named, node_id: False),
    "unpromoted": (promotion, "decide", _promote_anybody),
}
"""Maps each mechanism to the owner and the name of its function, and to a replacement that switches it off.

The mechanisms are that generations do not wait for observers, that these have standing requests, that they do not count
for isolation, that an even chain loses a voter first, and that a demoted member is not promoted.
"""


@contextmanager
def without(disabled: Collection[str]) -> Iterator[None]:
    """Switch off those of `disabled` that are `MECHANISMS`."""
    with pytest.MonkeyPatch.context() as patches:
        for name in MECHANISMS.keys() & set(disabled):
            patches.setattr(*MECHANISMS[name])
        yield


def violations(tables: ClusterTables, voters: frozenset[str]) -> Iterator[str]:
    """Yield what is wrong with these committed tables and voters of the engine."""
    named = set(tables.chain_voters())
    coming = tables.pending()
    if counted := tables.observers() & {*voters, *named, *(coming.endorsements if coming else ())}:
        yield f"{sorted(counted)} are observers, and count for a majority"
    demoted = tables.demoting()
    is_ahead = demoted in named and voters == named - {demoted} and len(named) % 2 == 0
    # A member that is removed meanwhile loses its vote first, and keeps its links until it has endorsed: see `removal`.
    if is_ahead and demoted != tables.removing() and not tables.check_member(demoted).asleep_since:
        yield f"without {demoted} a majority of {sorted(voters)} can decide, and cannot endorse"


def renew_without_observers(scheduler: Scheduler, membership: Membership, on_returned: Callable[[], None]) -> None:
    """In a healthy cluster, stop all observers, renew the certificates, and let the observers return.

    `on_returned` runs the simulation until the cluster is healthy again.
    """
    view = membership.view()
    assert view is not None
    away = [membership.reconcilers[name].process for name in sorted(view.observers())]
    if not away:
        return
    for process in away:
        if scheduler.chance(0.5):
            process.crash()
        else:
            process.paused_until = float("inf")
    asked = membership.reconcilers[min(view.live().keys() - view.observers())]
    for _ in range(scheduler.random.choice((1, 1, 2))):
        number = asked.view().newest + 1
        membership.submit(asked.process, ["rotate", "x", [], True], lambda result: None, RENEWAL_SECONDS)
        end = scheduler.time + RENEWAL_SECONDS
        while not _is_in_force(asked.view(), number) and scheduler.time < end:
            scheduler.run(scheduler.time + 0.25, lambda: False)
        membership.check(_was_prompt(asked.view(), number), f"generation {number} waits for observers")
    while asked.is_isolated and scheduler.time < end:
        scheduler.run(scheduler.time + 0.25, lambda: False)
    membership.check(not asked.is_isolated, f"{asked.name} feels isolated without the observers")
    scheduler.counts["renewals without observers"] += 1
    for process in away:
        process.start()
        process.resume()
    on_returned()
    membership.check(asked.view().newest == number, "the return of observers has needed a generation")


def _was_prompt(view: ClusterView, number: int) -> bool:
    """Return whether this generation is in force, and none of its phases has lasted until its deadline."""
    active = view.active
    return (
        active is not None
        and active.number == number
        and active.minted - active.begun < generations.COLLECT_TIMEOUT_MS
        and active.switching - active.minted < generations.TRUST_TIMEOUT_MS
        and active.retired - active.switching < generations.RETIRE_TIMEOUT_MS
    )


def _is_in_force(view: ClusterView, number: int) -> bool:
    return view.active is not None and view.active.number >= number
