"""A program's replicated objects that rely on the feature `raftcluster.safe-defaults` of release 2.0.

As those of `objects`, these classes never change.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

from raftcluster import RaftclusterError
from raftcluster.objects import Queue, RateLimit, Replicated, Table, command
from tests.released.objects import YEAR, rejection

NAMES = frozenset({"emil", "dora", "cleo", "bert", "fritz", "gerda"})


@dataclass
class Prefixed:
    """A value that would change each time it is read."""

    text: str

    def __post_init__(self) -> None:
        self.text = f"re: {self.text}"


class Teams(Replicated, name="teams"):
    members = Table(set[str])
    orders = Table(list[str])
    subjects = Table(Prefixed)

    @command
    def form(self, user: str, names: frozenset[str]) -> None:
        """Store the names, and the order in which the argument yields them."""
        self.members[user] = set(names)
        self.orders[user] = list(names)

    @command
    def roll_call(self, user: str, seen: list[str] = []) -> list[str]:  # noqa: B006
        """Return the names in the order of the stored set. The default must be empty in each call."""
        seen.extend(self.members[user])
        return seen

    @command
    def forget_to_store(self, user: str) -> None:
        """Change a value that was read."""
        self.orders[user].append("nobody")

    @command
    def title(self, user: str) -> None:
        """Store a value that would not come back."""
        self.subjects[user] = Prefixed(user)


class Retries(Queue[str], name="retries"): ...


class Messages(RateLimit, name="messages"): ...


CLASSES: tuple[type[Replicated], ...] = (Teams, Retries, Messages)


def fill(host: Any, user: str) -> None:
    """Store a team, a dead letter and two windows of this user, through a node or a worker."""
    Teams(host).form(user, NAMES)
    for count, seconds in ((2, YEAR), (3, 2 * YEAR)):
        Messages(host).take(user, count, limit=count + 1, seconds=seconds)
    retries = Retries(host)
    retries.schedule(user, max_attempts=1)
    delivery = retries.take(lifetime=YEAR)
    assert delivery is not None
    assert retries.fail(delivery.id, delivery.attempt, "no route")


def _fails(call: Any, user: str) -> bool:
    """Return whether the call is reported as a bug. Release 2.0 runs this too, and has another class for that."""
    try:
        call(user)
    except RaftclusterError as error:
        return error.code == "machine-failed"
    return False


def check(host: Any, user: str) -> None:
    """Assert that all which `fill` has stored is there, and that commands follow the rules of 2.0."""
    teams, messages, retries = Teams(host), Messages(host), Retries(host)
    assert _fails(teams.forget_to_store, user)
    assert rejection(teams.title, user)
    for _ in range(2):
        assert teams.roll_call(user) == teams.orders[user] == sorted(NAMES)
    assert [messages.used(user, seconds) for seconds in (YEAR, 2 * YEAR)] == [2, 3]
    assert rejection(messages.take, user, limit=3, seconds=2 * YEAR) == "RateExceeded"
    assert messages.take(user, limit=3, seconds=YEAR) == 0

    # The item's rows show how long the default delay is.
    number = retries.put(user)
    retries.take(lifetime=YEAR)
    assert retries.fail(number, 1)
    assert retries.acknowledge(number)
