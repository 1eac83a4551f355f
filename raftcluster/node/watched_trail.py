"""A wrapper for the audit trail of an application's extension, so that its faults do not block other trails."""

from collections.abc import Callable, Iterable, Sequence
from typing import Any

from raftcluster.events.audit import Audited, AuditTrail, TrailStep
from raftcluster.events.catalogue import EventKind
from raftcluster.extension import ExtendedNode
from raftcluster.internal.host import Host
from raftcluster.node import hook_answers
from raftcluster.node.hook import Hook


class WatchedTrail(AuditTrail):
    """Wraps an audit trail, and calls each of its methods through a `Hook`.

    The trail appears empty while those methods fail, or while its state machine is not running.
    """

    def __init__(
        self, trail: AuditTrail, kinds: Sequence[EventKind], node: ExtendedNode, hook: Callable[[str], Hook]
    ) -> None:
        """Wrap `trail`. `kinds` are its extension's event kinds, and `hook` returns that extension's hook by name."""
        self.name = trail.name
        self.machine = trail.machine
        self.is_polled = trail.is_polled
        self._trail = trail
        self._kinds = kinds
        self._node = node
        self._hook = hook

    def last_number(self, host: Host) -> int:
        return self._ask("last_number", lambda: hook_answers.last_number(self._trail.last_number(self._node))) or 0

    def newest(self, host: Host, limit: int) -> Iterable[Audited]:
        return self._ask("newest", lambda: hook_answers.changes(self._trail.newest(self._node, limit))) or ()

    def steps_after(self, host: Host, number: int) -> Iterable[TrailStep]:
        def read() -> list[TrailStep]:
            return hook_answers.steps(self._trail.steps_after(self._node, number), number, self._kinds)

        return self._ask("steps_after", read) or ()

    def _ask(self, method: str, call: Callable[[], Any]) -> Any:
        if self.machine not in self._node.schemas():  # A `Migration` has not added it yet, or has removed it.
            return None
        return self._hook(f"{method} of the audit trail {self.name}").ask(call)
