"""The policy server as an extension of the node. It listens only in a `Service`."""

__lazy_modules__ = ["raftcluster.mail.policy", "raftcluster.mail.policy.server"]

import resource
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import closing, contextmanager
from typing import Any, Final, NamedTuple

from raftcluster import native
from raftcluster.extension import Extension, Histogram, Metric, NodeContext
from raftcluster.internal.reporting.loggers import get_queued_logger
from raftcluster.mail.greylist.extension import GreylistExtension
from raftcluster.mail.policy import limits
from raftcluster.mail.policy.server import PolicyServer

RESERVED_FILES: Final = 512
"""Number of file descriptors that Postfix's connections must leave free.

They are needed for storage, members, workers, DNS lookups and the web server. If the limit on open files is low, only
half of that limit is reserved.
"""


log = get_queued_logger("raftcluster.service")

_ERRORS: Final = ("overdue", "malformed", "rejected", "refused", "unended")
"""Names of the server's counters of failed requests and connections."""


class PolicySettings(NamedTuple):
    """The policy server's configuration, as given by a `Service`."""

    address: str | None
    """The address to listen on, or None for no server."""
    deadline: float
    """Time in seconds within which Postfix gets an answer."""


class PolicyExtension(Extension):
    """The extension that answers Postfix with the greylist's verdicts. On an arbiter it does not listen."""

    name = "policy"

    def __init__(self, greylist: GreylistExtension) -> None:
        self._greylist = greylist
        self.settings: PolicySettings | None = None
        """Set by a `Service` before it enters `serving`. Stays None in a plain node."""
        self.server: PolicyServer | None = None

    def open(self, context: NodeContext) -> None:
        self._is_arbiter = context.node.is_arbiter

    @contextmanager
    def serving(self, wait_for_quorum: Callable[[], None]) -> Iterator[None]:
        if self.settings is None or self.settings.address is None or self._is_arbiter:
            yield
            return
        if native.EXTENSION is None and not native.is_turned_off():
            log.warning("no C extension (%s): %s", native.EXTENSION_STATE, native.COST)
        greylist = self._greylist.backend
        greylist.preload()
        wait_for_quorum()
        server = PolicyServer(
            greylist, self.settings.address, deadline=self.settings.deadline, connections=_max_connections()
        )
        server.start()
        with closing(server):
            self.server = server
            self._greylist.probe.deadline = self.settings.deadline
            self._greylist.probe.has_room = server.has_room
            yield

    def status(self) -> Mapping[str, Any]:
        if self.server is None:
            return {} if self.settings is None else {"policy": {}}
        policy = {"address": self.server.address, "asked_ms": int(self.server.asked_at * 1000), **self.server.stats()}
        return {"policy": policy, "postfix_line": self.server.postfix_line()}

    def warnings(self) -> Sequence[str]:
        return () if self.server is None else self.server.warnings()

    def metrics(self) -> Iterator[Metric | Histogram]:
        if self.server is None:
            return
        stats = self.server.stats()
        errors = {kind: stats.get(kind, 0) for kind in _ERRORS}
        yield Metric("policy_connections", "Open connections from Postfix.", stats["connections"])
        yield Metric("policy_errors_total", "Failed requests and connections from Postfix.", errors, ("kind",))
        yield Histogram(
            "policy_duration_seconds",
            "Time from Postfix's request to the answer.",
            *self.server.durations.snapshot(),
        )


def _max_connections() -> int:
    """Return the limit on Postfix's connections: `POLICY_CONNECTIONS`, or less if the limit on open files is low."""
    files, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    connections = min(limits.POLICY_CONNECTIONS, max(files - RESERVED_FILES, files // 2))
    if connections < limits.POLICY_CONNECTIONS:
        log.warning(
            "with %d open files there is room for %d policy connections: raise the limit (ulimit -n, LimitNOFILE=)",
            files,
            connections,
        )
    return connections
