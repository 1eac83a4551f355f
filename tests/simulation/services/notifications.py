"""Invariants of notifications: each is published once, in order, is readable while kept, and is acknowledged once.

The checker reads the committed commands and their results in order, and keeps its own model. It compares the pages
that processes read from their own tables with that model. Times are milliseconds of cluster time.
"""

from collections.abc import Callable
from typing import Any, NamedTuple

from raftcluster.codec import Value
from raftcluster.notifications.machine import SEVERITIES, NotificationPage


class _Item(NamedTuple):
    text: str
    key: str
    expires: int
    severity: str


class NotificationChecker:
    """Checks notification results and pages. `most` is the number that the cluster retains."""

    def __init__(self, violate: Callable[[str, str], None], most: int) -> None:
        self._violate, self._most = violate, most
        self.items: dict[int, _Item] = {}
        """The retained items by position, including expired ones that `expire` has not removed yet."""
        self._open: dict[str, int] = {}
        self._texts: dict[str, int] = {}
        """Text -> position: every publication of the workload has a text of its own."""
        self._acknowledged: dict[int, list[Any]] = {}
        self._cursors: dict[str, int] = {}
        self._last = 0
        self.dropped = 0
        """The highest position that was dropped before it expired."""
        self.published = self.read = 0

    # ---- what is committed

    def on_commit(self, command: Value, result: list[Any], stamp: int, *, escalates: bool = True) -> None:
        """Check the `result` of a `command` that was committed at `stamp`.

        With `escalates`, a higher severity must make a new notification under an open key.
        """
        if result[0] != 0:
            self._refused(command, result, stamp)
            return
        match command:
            case ["publish", severity, text, key, _, ttl, _]:
                self._publish(_Item(text, key, stamp + ttl, severity), result[1], stamp, escalates)
            case ["acknowledge", position, author, _]:
                self._acknowledge(position, author, result[1], stamp)
            case ["advance" | "seek" as how, consumer, position]:
                self._move(how, consumer, position, result[1])
            case ["forget", consumer]:
                if result[1] != (consumer in self._cursors):
                    self._violate("notifications", f"forgetting {consumer} is told {result[1]}")
                self._cursors.pop(consumer, None)

    def _refused(self, command: Value, result: list[Any], stamp: int) -> None:
        match command:
            case ["acknowledge", position, *_] if position not in self.items or self.items[position].expires <= stamp:
                return
        self._violate("notifications", f"{command} at {stamp} is refused: {result}")

    def expire(self, stamp: int) -> None:
        """Remove the items that have expired by `stamp`."""
        for position in [p for p, item in self.items.items() if item.expires <= stamp]:
            self._forget(position)

    def _publish(self, item: _Item, returned: list[Any], stamp: int, escalates: bool) -> None:
        text, key, _, severity = item
        position, new = returned
        known = self._open.get(key) if key else None
        if known is not None and self.items[known].expires <= stamp:
            known = None
        if escalates and known and SEVERITIES.index(severity) > SEVERITIES.index(self.items[known].severity):
            known = None
        if text in self._texts:
            self._violate("notifications", f"{text!r} is published at {position} and at {self._texts[text]}")
        self._texts[text] = position
        if not new:
            if position != known:
                self._violate("notifications", f"{text!r} is said to be at {position}; its key is open at {known}")
            return
        if known is not None:
            self._violate("notifications", f"{key!r} is open at {known} and published again at {position}")
        if position != self._last + 1:
            self._violate("notifications", f"position {position} follows {self._last}")
        self._last = position
        self.items[position] = item
        self.published += 1
        if key:
            self._open[key] = position
        if len(self.items) > self._most:
            self.dropped = min(self.items)
            self._forget(self.dropped)

    def _acknowledge(self, position: int, author: str, returned: list[Any], stamp: int) -> None:
        first, *whose = returned
        item = self.items.get(position)
        if item is None or item.expires <= stamp:
            self._violate("notifications", f"{position} is acknowledged at {stamp}, and it is gone")
            return
        known = self._acknowledged.get(position)
        if first != (known is None) or whose != (known or [author, *whose[1:]]):
            self._violate("notifications", f"{position} is acknowledged by {whose} ({first}), after {known}")
        self._acknowledged[position] = whose
        if self._open.get(item.key) == position:
            del self._open[item.key]

    def _move(self, how: str, consumer: str, position: int, returned: int) -> None:
        before = self._cursors.get(consumer, 0) if how == "advance" else 0
        if returned != max(position, before):
            self._violate("notifications", f"{how} of {consumer} from {before} to {position} is told {returned}")
        self._cursors[consumer] = returned

    def _forget(self, position: int) -> None:
        item = self.items.pop(position)
        if self._open.get(item.key) == position:
            del self._open[item.key]

    # ---- what is read

    def check_page(self, who: str, after: int, page: NotificationPage | None, time: int) -> None:
        """Check the page after position `after`, which process `who` has read from its local tables at `time`."""
        self.read += 1
        if page is None:
            if self.dropped <= after:
                self._violate("notifications", f"{who} says that some after {after} were dropped; {self.dropped} was")
            return
        found = {each.position: each.text for each in page.items}
        for position, text in found.items():
            if self._texts.get(text) != position:
                self._violate("notifications", f"{who} shows {text!r} at {position}, not {self._texts.get(text)}")
        for position, item in self.items.items():
            if after < position <= page.reached and position not in found and time < item.expires:
                self._violate(
                    "notifications", f"{who} lacks {item.text!r} at {position} among those up to {page.reached}"
                )

    def finish(self, positions: set[int]) -> None:
        """Check that no item is lost. `positions` are those in the final tables, expired or not."""
        lost = sorted(set(self.items) - positions)
        if lost:
            self._violate("notifications", f"{[self.items[each].text for each in lost]} are lost")
