"""The lease API, available to applications as `node.lease`. The `Lease` that it returns is in `holder`."""

from __future__ import annotations

__lazy_modules__ = ["raftcluster.leases.holder"]

from functools import partial
from typing import Final

from raftcluster.internal import limits
from raftcluster.internal.arguments import check_not_async
from raftcluster.internal.host import Consistency, Host
from raftcluster.internal.machines.machine_parts import milliseconds
from raftcluster.internal.offers import offered
from raftcluster.internal.plain_arguments import plain_argument, plain_arguments, refuse_timedelta
from raftcluster.internal.system import forks
from raftcluster.internal.waiting.aio import Followers, to_async
from raftcluster.internal.waiting.wait_queues import WaitQueues
from raftcluster.leases.holder import Lease, OnLost
from raftcluster.leases.machine import NAME, Tenure, check_name, check_times, read_leases
from raftcluster.machine import ReadTables

LEASE_SECONDS: Final = 15.0
"""Default TTL of a lease, long enough to survive a few missed renewals and a leader change."""


class LeasesBackend:
    """The leases that one node or worker holds or waits for."""

    def __init__(self, host: Host, wait_queues: WaitQueues) -> None:
        self.host = host
        self.wait_queues = wait_queues
        self.followers = Followers()
        self.acquired: set[tuple[str, object]] = set()
        host.on_apply(NAME, self.followers.signal)
        host.on_apply(NAME, wait_queues.signal)

    def close(self) -> None:
        """End all leases, abort all waits for one, and notify the holders. Idempotent."""
        self.wait_queues.close()
        self.followers.close()


@plain_arguments()
class Leases:
    """Factory for leases, each of which has at most one holder in the cluster. Available as `node.lease`.

    If several processes schedule the same job, on one host or on several, the process that acquires the lease runs the
    job. The other processes get `LeaseHeld`:

        with node.lease("nightly-scan", seconds=30, at_least=600) as lease:
            for mailbox in mailboxes:
                lease.check()  # This raises LeaseLost if the work must stop.
                scan(mailbox, fence=lease.token)

    The same works from asyncio:

        async with node.lease("nightly-scan", on_lost=lambda why: loop.call_soon_threadsafe(task.cancel)) as lease:
            await scan(fence=lease.token)

    The methods are thread-safe. They block, so do not call them from a callback on the node's tick thread.
    """

    def __init__(self, backend: LeasesBackend) -> None:
        self._backend = backend

    def __call__(
        self,
        name: str,
        *,
        seconds: float = LEASE_SECONDS,
        at_least: float = 0.0,
        wait: float = 0.0,
        on_lost: OnLost | None = None,
        strict: bool = True,
    ) -> Lease:
        """Return a lease that is not yet acquired. Use it in a `with` statement, or call its `acquire`.

        Leases are not reentrant. A thread or task that requests a lease it already holds is treated like any other
        contender.

        Args:
            name: The cluster-wide name of the lease: up to 200 ASCII letters, digits and `_ . / @ -`, starting with a
                letter or digit.
            seconds: The lease's TTL. If its holder dies, the work stops for at most this long, unless `at_least` ends
                later. The lease is renewed after a third of the TTL.
            at_least: Minimum time in seconds for which the lease stays taken once acquired, even if it is released
                earlier. Until then, not even the process that released it can reacquire it. This keeps a process that
                starts slightly late from running a short job a second time.
            wait: How many seconds `acquire` and `with` wait while someone else holds the lease or the cluster does not
                respond.
            on_lost: Called with the reason if the lease is lost while held. This happens no later than 0.9 of the TTL
                after the last renewal, and therefore before another holder can acquire it.
            strict: A `with` block whose lease was lost raises `LeaseLost` on exit, unless it is already raising
                another exception. Pass False if the job may overlap with that of another holder.

        Raises:
            Rejected: The name or a duration is invalid, or `on_lost` is a coroutine function.
        """
        forks.notice()
        # `wait` is only a default, which `acquire` may override. So the lease checks it when it is used.
        name = plain_argument(Leases.__call__, "name", name)
        refuse_timedelta("seconds", seconds)
        refuse_timedelta("at_least", at_least)
        check_name(name)
        check_not_async("on_lost", on_lost)
        check_times(milliseconds(seconds), milliseconds(at_least))
        return Lease(
            self._backend.host,
            name,
            seconds,
            at_least,
            wait,
            on_lost,
            wait_queues=self._backend.wait_queues,
            strict=strict,
            acquired=self._backend.acquired,
            followers=self._backend.followers,
        )

    @offered(right="read", workers=True)  # The groups may list the leases, but not read their table.
    def list(self, *, consistency: Consistency = "linearizable") -> list[Tenure]:
        """Return the leases that are currently held, sorted by name.

        The list includes released and expired leases whose `at_least` has not elapsed yet.

        Raises:
            Unavailable: The node cannot provide this `consistency`.
        """
        found: list[Tenure] = []
        while True:
            read = partial(_read_page, after=found[-1].name if found else "")
            page, time = self._backend.host.query(NAME, read, consistency=consistency)
            found += page
            if len(page) < limits.SCAN_ROWS:
                return [each for each in found if time < each.ends]

    alist = to_async(list)  # noqa: A003


def _read_page(tables: ReadTables, now: int, after: str) -> tuple[list[Tenure], int]:
    return read_leases(tables, after, limits.SCAN_ROWS), now
