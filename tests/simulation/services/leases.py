"""Invariants of leases: one holder at any cluster time, rising tokens, and no two clients relying on one lease.

The checker reads the committed commands and their results in order, and keeps its own model in plain tuples. The
workload tells it what clients believe, in true time. Stamps are milliseconds of cluster time; all other times are
seconds of true time.
"""

from collections.abc import Callable
from typing import Any, Final, NamedTuple

from raftcluster.codec import Value
from raftcluster.internal import limits
from tests.simulation.timekeeping import TimelinePosition

CLOCKS: Final = 2e-4
"""The rate by which a host's clock may be slow, which makes it rely on a lease for longer."""

Place = tuple[int, int]
"""(index, term) of an entry."""


class _Tenure(NamedTuple):
    token: int
    expires: int
    kept_until: int
    released: bool
    place: Place
    """The position of the entry that granted or last renewed the lease."""

    def owned(self, token: Value, stamp: int) -> bool:
        return self.token == token and not self.released and stamp < self.expires

    def taken(self, stamp: int) -> bool:
        return stamp < (self.kept_until if self.released else max(self.expires, self.kept_until))


class LeaseChecker:
    """Checks lease results. `timeline_position` looks up an entry's stamp, and returns None if it is unknown."""

    def __init__(
        self,
        violate: Callable[[str, str], None],
        now: Callable[[], float],
        timeline_position: Callable[[Place], TimelinePosition | None],
    ) -> None:
        self._violate, self._now, self._timeline_position = violate, now, timeline_position
        self._tenures: dict[str, _Tenure] = {}
        self._highest = 0
        self._beliefs: dict[tuple[str, int], float] = {}
        """Maps (name, token) to the true time until which the holder relies on the lease."""
        self._places: dict[int, Place] = {}
        """Token -> where it was granted, or renewed last."""
        self._given_up: set[int] = set()
        self.granted = self.renewed = 0

    # ---- what is committed

    def on_commit(self, command: Value, result: list[Any], stamp: int, place: Place) -> None:
        """Check the `result` of a `command` that was committed at `stamp`."""
        match command:
            case ["acquire", name, _, _, term, at_least]:
                self._acquire(name, term, at_least, result, stamp, place)
            case ["renew", name, token, term]:
                self._renew(name, token, term, result, stamp, place)
            case ["release", name, token]:
                self._release(name, token, result, stamp)

    def _acquire(self, name: str, term: int, at_least: int, result: list[Any], stamp: int, place: Place) -> None:
        held = self._tenures.get(name)
        taken = held is not None and held.taken(stamp)
        if result[0] != 0:
            if not taken:
                self._violate("lease", f"{name} is free at {stamp} and refused: {result}")
            return
        token, expires = result[1]
        if taken:
            self._violate("lease", f"{name} is taken by {held} and goes to {token} at {stamp}")
        if token <= self._highest:
            self._violate("lease", f"the fencing token {token} of {name} follows {self._highest}")
        if expires != stamp + term:
            self._violate("lease", f"{name} is granted at {stamp} for {term} ms, until {expires}")
        self._highest = max(self._highest, token)
        self._tenures[name] = _Tenure(token, expires, stamp + at_least, False, place)
        self._places[token] = place
        self.granted += 1
        for (known, other), until in list(self._beliefs.items()):
            if known == name and other < token:  # A later holder from the same entry may be known already.
                self._overlap(name, other, until, token)

    def _renew(self, name: str, token: int, term: int, result: list[Any], stamp: int, place: Place) -> None:
        held = self._tenures.get(name)
        owned = held is not None and held.owned(token, stamp)
        if (result[0] == 0) != owned:
            self._violate("lease", f"{name} under {token} at {stamp}, held as {held}: the renewal is told {result}")
        elif owned and held is not None:
            if result[1] != max(held.expires, stamp + term):
                self._violate("lease", f"{name} is renewed at {stamp} for {term} ms until {result[1]}")
            self._tenures[name] = held._replace(expires=result[1], place=place)
            self._places[token] = place
            self.renewed += 1

    def _release(self, name: str, token: int, result: list[Any], stamp: int) -> None:
        held = self._tenures.get(name)
        owned = held is not None and held.owned(token, stamp)
        if result != [0, owned]:
            self._violate("lease", f"{name} under {token} at {stamp}, held as {held}: the release is told {result}")
        elif owned and held is not None:
            self._tenures[name] = held._replace(released=True)

    # ---- the holders' view

    def on_holder_informed(self, name: str, token: int, asked: float, seconds: float) -> None:
        """Record that a client has learned that it holds the lease, which it requested at `asked` for `seconds`."""
        until = asked + seconds * limits.LEASE_BELIEF * (1 + CLOCKS)
        if token in self._given_up or until <= self._now():
            return
        self._beliefs[name, token] = max(until, self._beliefs.get((name, token), 0.0))
        held = self._tenures.get(name)
        if held is not None and held.token > token:
            self._overlap(name, token, self._beliefs[name, token], held.token)

    def on_holder_gave_up(self, name: str, token: int) -> None:
        """Record that the holder no longer relies on the lease, and is about to release it."""
        self._given_up.add(token)
        self._beliefs.pop((name, token), None)

    def _overlap(self, name: str, token: int, until: float, successor: int) -> None:
        """Report a violation if the holder of `token` still relies on a lease that `successor` now has."""
        overlap = until - self._now()
        if overlap <= 0:
            self._beliefs.pop((name, token), None)
            return
        before, after = self._timeline_position(self._places[token]), self._timeline_position(self._places[successor])
        if before is None or after is None or before.timeline != after.timeline:
            return  # Cluster time was lost in a full restart, so only the fencing token protects.
        if overlap > after.leapt - before.leapt:
            self._violate(
                "lease", f"{name}: the holder of {token} believes for {overlap:.3f} s yet, and {successor} has it"
            )
