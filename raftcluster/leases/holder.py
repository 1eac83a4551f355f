"""The holder's side of a lease: a thread renews it, and the holder gives it up before anyone else can acquire it.

The holder measures time on its own CLOCK_BOOTTIME, which cannot be set and keeps running while the machine is
suspended. It measures from just *before* it sent the request; the TTL starts later, at the time of the log entry.

Cluster time runs at most 5 % fast (`limits.CLOCK_SLEW`), even across a leader change, so a TTL T cannot expire before
T / 1.05 has elapsed locally. The holder considers the lease valid until 0.9 T (`limits.LEASE_BELIEF`). Half of the
remaining tenth covers the slew. The other half, at least 50 ms, is for `on_lost`.

Three cases are not covered:

* A process is paused between checking `held` and acting, as by SIGSTOP or in a frozen virtual machine.
* All nodes that heard from the last leader restart. Cluster time may then jump by one message delay, plus 5 % of the
  time since.
* A majority restarts simultaneously, and takes the time from its wall clocks.

The fencing token covers these cases: the resource that the job writes to rejects any token smaller than the largest one
it has seen.
"""

__lazy_modules__ = ["asyncio"]  # Blocking calls must not use it: a program that does not await never imports it.

import asyncio
import contextlib
import math
import sys
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from functools import partial
from typing import Any, Final, Self

from raftcluster.codec import Value
from raftcluster.errors import RaftclusterError, Rejected, Unavailable
from raftcluster.internal import limits
from raftcluster.internal.concurrency.context_variables import start_without_context
from raftcluster.internal.concurrency.supervision import join_thread
from raftcluster.internal.host import Completion, Host
from raftcluster.internal.machines.confinement import refuse_waiting
from raftcluster.internal.plain_arguments import plain_arguments, refuse_timedelta
from raftcluster.internal.reporting.loggers import get_queued_logger
from raftcluster.internal.retries.cluster_binding import ClusterBinding
from raftcluster.internal.retries.request_ids import exempt_from_once, request_id
from raftcluster.internal.system import forks
from raftcluster.internal.timing.boot_clock import boot_seconds
from raftcluster.internal.waiting.aio import Followers
from raftcluster.internal.waiting.completions import Submit, complete
from raftcluster.internal.waiting.cursors import FellBehind
from raftcluster.internal.waiting.deadlines import Deadline
from raftcluster.internal.waiting.flags import Flag
from raftcluster.internal.waiting.wait_queues import Outlook, WaitQueues
from raftcluster.leases.machine import NAME, LeaseHeld, LeaseLost, read_lease
from raftcluster.machine import ReadTables

log = get_queued_logger("raftcluster.lease")

LONGEST_WAIT: Final = 0.5  # the clock behind `Event.wait` stops while the machine is suspended
RETRY_SECONDS: Final = 0.1

OnLost = Callable[[str], None]
"""A callback that receives the reason why the lease was lost. It should stop the job within a twentieth of the TTL.

It runs on the renewal thread or, if the node or worker is being closed, on the thread that closes it.
"""


@plain_arguments()
class Lease:
    """One holder's claim to a lease, as returned by `node.lease(...)`.

    While the lease is held, a thread renews it until `release` is called, even if the application drops this object.
    After a release or a loss, it may be acquired again. A forked child does not hold the lease: it stays with the
    parent.

    Only one thread at a time may use `acquire`, `release` and `with`. Any thread may use `held`, `check`, `token` and
    `wait_lost`. From asyncio, use `aacquire`, `arelease` and `async with`, which wait in the event loop without a
    thread.
    """

    def __init__(
        self,
        host: Host,
        name: str,
        term: float,
        at_least: float,
        wait: float,
        on_lost: OnLost | None,
        clock: Callable[[], float] = boot_seconds,
        wait_queues: WaitQueues | None = None,
        *,
        strict: bool = True,
        acquired: set[tuple[str, object]] | None = None,
        followers: Followers | None = None,
    ) -> None:
        self._host = host
        self._wait_queues = wait_queues or WaitQueues(is_signalled=False)
        self._complete = partial(complete, postponements=self._wait_queues.postponements)
        self._is_strict = strict
        # (name, acquirer) of each held lease. Shared by all leases of one node or worker.
        self._acquired = set() if acquired is None else acquired
        # The task or thread that acquired the lease, while it is held.
        self._acquirer: object = None
        self.name = name
        self._ttl = term
        self._at_least = at_least
        self._wait = wait
        self._on_lost = on_lost
        self._clock = clock
        self._token = 0
        # Another cluster may have given the same token to someone else.
        self._binding = ClusterBinding()
        # Time on `clock` at which the holder stops considering the lease valid.
        self._until = 0.0
        # When the current acquire request was first sent. A retry may receive the response to that first attempt.
        self._first_sent_at = 0.0
        self._since_request = Deadline(0.0)
        # When the in-flight renewal was requested, or None if there is none.
        self._renewal_sent_at: float | None = None
        self._renew_at = 0.0
        # Whether the lease table has changed since this lease was last looked up.
        self._table_changed = False
        self._loss_reason = "it was never acquired"
        # Resolved as the renewal thread's last step, so that a task can await its exit.
        self._renewer_end: Future[None] = Future()
        self._closed = False
        # True in a child that was forked while its parent held the lease.
        self._is_inherited = False
        self._reset()
        forks.on_fork(self, Lease._on_fork)
        if followers is not None:
            followers.add_with(self, Lease._signal, Lease._close)

    def _reset(self) -> None:
        """Set up the state of a lease that is not held, and that no thread is using."""
        self._lock = threading.RLock()  # Reentrant, because a signal handler may close the node or worker.
        self._wake = Flag()
        self._lost = Flag()
        self._lost.set()
        self._renewer: threading.Thread | None = None
        # True from acquisition until the first call of `release`, even if the lease is lost in between.
        self._awaits_release = False

    def __repr__(self) -> str:
        state = f"held with token {self._token}" if self.held else "not held"
        return f"<Lease {self.name!r}, {state}>"

    # ---- the holder's side

    @property
    def held(self) -> bool:
        """True while the lease is held, as far as this host can tell.

        The process may be paused right after checking this. Use `token` to protect the job's writes against that.
        """
        forks.notice()
        return not self._lost.is_set() and self._clock() < self._until

    @property
    def token(self) -> int:
        """The fencing token: a number greater than that of every earlier holder.

        Pass the token to the resource that the job writes to. The resource should reject a token smaller than one it
        has already seen. Reading this property raises `LeaseLost` if the lease is not held, except in a child that was
        forked while the lease was held.
        """
        if not self._is_inherited:
            self.check()
        return self._token

    @property
    def seconds_left(self) -> float:
        """Seconds for which the lease remains held without another renewal, or 0 if it is not held."""
        return 0.0 if self._lost.is_set() else max(0.0, self._until - self._clock())

    def check(self) -> None:
        """Raise `LeaseLost` unless the lease is held. A job calls this between its steps."""
        if not self.held:
            raise LeaseLost(f"{self.name} is not held: {self._loss_reason}", subject=self.name, remedy="stop the work")

    def wait_lost(self, seconds: float | None = None) -> bool:
        """Wait until the lease is lost or released.

        Args:
            seconds: The timeout. By default there is none.

        Returns:
            True if the lease is no longer held, False if the wait timed out.
        """
        refuse_waiting()
        return self._lost.wait(seconds)

    def acquire(self, *, wait: float | None = None) -> bool:
        """Acquire the lease.

        A waiter is woken when the lease is released or expires. It keeps waiting through an election, a loss of quorum,
        and a restart of a worker's node. A cluster call that is in flight when the wait ends may run until its own
        deadline.

        If a signal handler raises during the call, as on Ctrl-C, any lease that the call obtained is released. Without
        a quorum, that lease expires after its TTL instead.

        Args:
            wait: Seconds to wait while someone else holds the lease. 0 makes a single attempt. Defaults to the `wait`
                passed to `node.lease`.

        Returns:
            True if the lease is now held. False if someone else holds it, if its last holder's `at_least` has not
            elapsed, or if it was granted too late to be useful.

        Raises:
            Unavailable: There is no quorum when the wait ends, the node or worker was closed, or the renewal thread
                could not be started.
            OutcomeUnknown: The lease may have been granted. If so, it stays taken without a holder until its TTL and
                `at_least` have elapsed.
            Rejected: This object already holds the lease, or the cluster has reached its limit of 10,000 leases.
        """
        self._check_not_held()
        self._join()
        seconds = self._seconds_to_wait(wait)
        self._warn_of_self_deadlock(seconds)
        with exempt_from_once():
            try:
                return self._wait_queues.wait(self.name, seconds, self._poll, self._attempt)
            except BaseException:
                if self.held:  # The caller will never learn that it holds the lease, which would be renewed forever.
                    self.release()
                raise

    def release(self) -> bool:
        """Release the lease, so that it can be acquired again once `at_least` has elapsed.

        Without a quorum this does not raise, and the lease expires after its TTL.

        Returns:
            False if the lease was not held, and otherwise True.
        """
        with self._releasing() as was_held:
            self._join()
            if was_held:
                return bool(self._propose(["release", self.name, self._token]))
        return was_held

    def __enter__(self) -> Self:
        """Acquire the lease. Raise `LeaseHeld` if `acquire` returns False, even if this thread is the holder."""
        return self._entered(self.acquire())

    def __exit__(self, kind: object, error: object, trace: object) -> None:
        """Release the lease. Raise `LeaseLost` if a `strict` lease was lost and the block raised no other error."""
        loss = self._loss_to_raise()
        self.release()
        if loss is not None and kind is None:
            raise loss

    async def aacquire(self, *, wait: float | None = None) -> bool:
        """The asyncio version of `acquire`. Waiting tasks of one event loop are served in order of arrival.

        If the call is canceled, any lease that it obtained is released. Without a quorum, that lease expires after its
        TTL instead.
        """
        self._check_not_held()
        await self._ajoin()
        seconds = self._seconds_to_wait(wait)
        self._warn_of_self_deadlock(seconds)
        with exempt_from_once():
            return await self._wait_queues.await_(self.name, seconds, self._apoll, self._aattempt)

    async def arelease(self) -> bool:
        """The asyncio version of `release`. The release is carried out even if the call is canceled."""
        with self._releasing() as was_held:
            try:
                if was_held:
                    return bool(await self._complete(self._sender(["release", self.name, self._token])))
            finally:
                await self._ajoin()
        return was_held

    async def __aenter__(self) -> Self:
        """Acquire the lease. Raise `LeaseHeld` if `aacquire` returns False, even if this task is the holder."""
        return self._entered(await self.aacquire())

    async def __aexit__(self, kind: object, error: object, trace: object) -> None:
        """Release the lease. Raise `LeaseLost` if a `strict` lease was lost and the block raised no other error."""
        loss = self._loss_to_raise()
        await self.arelease()
        if loss is not None and kind is None:
            raise loss

    def _entered(self, acquired: bool) -> Self:
        if acquired:
            return self
        if self._is_held_by_caller():
            caller = "thread" if isinstance(_current_caller(), threading.Thread) else "task"
            text = f"{self.name} is already held by this {caller}"
            raise LeaseHeld(text, subject=self.name, remedy="a lease is not reentrant: pass on the one that you hold")
        text = f"{self.name} is held by another holder, or was released and its at_least has not passed yet"
        raise LeaseHeld(text, subject=self.name, remedy="skip the work, or pass wait= to wait for the lease")

    def _loss_to_raise(self) -> LeaseLost | None:
        """Return the error to raise on leaving a `with` block, if the lease is strict and was lost before release."""
        if not self._is_strict or self.held or not self._awaits_release:
            return None
        text = f"{self.name} was lost before the end of its block: {self._loss_reason}"
        return LeaseLost(text, subject=self.name, remedy="check the block's work, since another holder may have run")

    # ---- the node's side

    def _signal(self) -> None:
        """Record that the lease table has changed. The node calls this on its tick thread."""
        if not self._lost.is_set():
            self._table_changed = True
            self._wake.set()

    def _close(self) -> None:
        """End the lease and notify its holder. The node calls this when it closes. Idempotent.

        The lease is not released, because the job may still be running.
        """
        # Set before `_lose` waits for the lock: an acquisition that holds the lock is ended, and a later one fails.
        self._closed = True
        self._lose("the node was closed")
        self._join()

    def _on_fork(self) -> None:
        """Stop holding the lease in a forked child.

        The child would not notice when the parent releases or loses the lease.
        """
        if not self._lost.is_set():
            self._is_inherited = True
            self._loss_reason = "this process is a fork, and the lease stays with its parent"
        # The parent's threads do not exist in the child, so a lock that one of them held would never be released.
        self._reset()

    # ---- acquiring

    def _check_not_held(self) -> None:
        forks.notice()
        if not self._lost.is_set():
            raise Rejected(f"{self.name} is already held by this lease", subject=self.name)

    def _seconds_to_wait(self, wait: float | None) -> float:
        seconds = self._wait if wait is None else wait
        refuse_timedelta("wait", seconds)
        return max(0.0, seconds)  # Also maps NaN to 0.

    def _is_held_by_caller(self) -> bool:
        """Return whether the current task or thread acquired a lease with this name and still holds it."""
        return (self.name, _current_caller()) in self._acquired

    def _warn_of_self_deadlock(self, seconds: float) -> None:
        # Only warn: the caller may have handed the lease to another thread, which will release it.
        if seconds and self._is_held_by_caller():
            log.warning("a thread or task is waiting for the lease %s, which it already holds", self.name)

    def _poll(self) -> Outlook:
        return self._host.query(NAME, self._read_outlook)

    async def _apoll(self) -> Outlook:
        return await self._host.aquery(NAME, self._read_outlook)

    def _read_outlook(self, tables: ReadTables, now: int) -> Outlook:
        lease = read_lease(tables, self.name)
        return Outlook(free=1) if lease is None or lease.ends <= now else Outlook(0, (lease.ends - now) / 1000)

    def _attempt(self, is_retry: bool, is_prompted: bool) -> bool:
        """Request the lease once, and return whether it is now held. A grant that cannot be used is released again."""
        try:
            token = self._send_acquire(self._request(is_retry))
        except Rejected as error:
            if error.code != LeaseHeld.code:
                raise
            return False
        is_held = False
        try:
            sent_at = self._first_sent_at
            if self._has_waited_for_step():
                sent_at = self._clock()
                self._propose(self._renewal(token))
            is_held = self._start(sent_at, token)
        except Rejected:  # The grant has expired before its renewal.
            return False
        finally:
            if not is_held:
                self._lose("its acquisition was interrupted", notify=False)
                with contextlib.suppress(RaftclusterError):  # The lease then expires after its TTL.
                    self._propose(["release", self.name, token])
        return is_held

    def _send_acquire(self, request: Value) -> int:
        """Send the acquire request, and return the token. If the wait is interrupted, release any grant."""
        send = partial(self._propose, request, id=request_id(None))
        try:
            token, _ = send()
        except RaftclusterError:
            raise
        except BaseException:  # Raised by a signal handler.
            with contextlib.suppress(RaftclusterError):  # Any granted lease then expires after its TTL.
                token, _ = send()  # The same request id gets the same response.
                self._propose(["release", self.name, token])
            raise
        return int(token)

    async def _aattempt(self, is_retry: bool, is_prompted: bool) -> bool:
        """The asyncio version of `_attempt`. A lease that is granted after a cancellation is released."""

        def give_back(grant: Value) -> Submit:
            token, _ = grant
            return self._sender(["release", self.name, token])

        try:
            grant = await self._complete(self._sender(self._request(is_retry)), give_back)
        except Rejected as error:
            if error.code != LeaseHeld.code:
                raise
            return False
        token, _ = grant
        is_held = False
        try:
            sent_at = self._first_sent_at
            if self._has_waited_for_step():
                sent_at = self._clock()
                await self._complete(self._sender(self._renewal(token)))
            is_held = self._start(sent_at, token)
        except Rejected:  # The grant has expired before its renewal.
            return False
        finally:
            if not is_held:
                with contextlib.suppress(RaftclusterError):  # The lease then expires after its TTL.
                    await self._complete(give_back(grant))
        return is_held

    def _request(self, is_retry: bool) -> Value:
        """Return the acquire command and, on the first attempt, record the time from which the TTL is counted."""
        self._binding = ClusterBinding()
        host = self._host
        command = ["acquire", self.name, host.id, host.name, int(self._ttl * 1000), int(self._at_least * 1000)]
        if not is_retry:
            self._first_sent_at = self._clock()
            self._since_request = Deadline(0.0, self._wait_queues.postponements)
        return command

    def _has_waited_for_step(self) -> bool:
        """Return True if the node has postponed the acquire request. The TTL must then be counted from a renewal."""
        return self._since_request.extension() > 0

    def _renewal(self, token: int) -> Value:
        return ["renew", self.name, token, int(self._ttl * 1000)]

    def _sender(self, command: Value) -> Submit:
        """Return the function that sends a command under the next request id."""
        return partial(self._submit, self._binding, command, id=request_id(None))

    def _propose(self, command: Value, *, id: bytes | None = None) -> Value:
        with self._binding.active():
            return self._host.propose(NAME, command, id=id)

    def _submit(self, binding: ClusterBinding, command: Value, callback: Completion, **options: Any) -> None:
        with binding.active():
            self._host.submit(NAME, command, callback, **options)

    def _start(self, sent_at: float, token: int) -> bool:
        """Start holding the granted lease, and start its renewal thread.

        Returns False if the response came too late, or the lease was closed in the meantime. Raises `Unavailable` if
        the thread cannot be started.
        """
        with self._lock:
            self._token = token
            self._extend_validity(sent_at)
            self._renewal_sent_at = None
            self._table_changed = False
            self._loss_reason = "its TTL has expired"
            if self._closed or self._clock() >= self._until:
                return False
            self._lost.clear()
            self._renewer_end = Future()
            try:
                renewer = start_without_context("raftcluster-lease", partial(self._run_renewer, self._renewer_end))
            except RuntimeError as error:  # Out of threads.
                self._lost.set()
                self._loss_reason = "its renewal thread could not be started"
                text = f"{self.name} cannot be renewed: {error}"
                raise Unavailable(text, subject=self.name, remedy="try again") from error
            self._renewer = renewer
            self._awaits_release = True
            self._acquirer = _current_caller()
            self._acquired.add((self.name, self._acquirer))
            return True

    def _extend_validity(self, sent_at: float) -> None:
        self._until = sent_at + self._ttl * limits.LEASE_BELIEF
        self._renew_at = sent_at + self._ttl / 3

    # ---- renewing

    def _run_renewer(self, end: Future[None]) -> None:
        try:
            self._renew_until_lost()
        except Exception as error:
            log.exception("the renewal of the lease %s failed", self.name)
            self._lose(f"its renewal failed with {type(error).__name__}")
        finally:
            end.set_result(None)

    def _renew_until_lost(self) -> None:
        while not self._lost.is_set():
            self._wake.clear()
            now = self._clock()
            if now >= self._until:
                self._lose("it could not be renewed in time")
            elif self._table_changed and self._has_successor():
                self._lose("the cluster has ended it")
            else:
                if self._renewal_sent_at is None and now >= self._renew_at:
                    self._renew(now)
                self._wake.wait(min(LONGEST_WAIT, self._until - now, max(0.001, self._renew_at - now)))

    def _has_successor(self) -> bool:
        self._table_changed = False
        try:
            lease = self._host.query(NAME, lambda tables, _: read_lease(tables, self.name))
        except RaftclusterError:
            return False
        return lease is not None and lease.token > self._token

    def _renew(self, now: float) -> None:
        self._renewal_sent_at = now
        self._renew_at = now + self._ttl  # Send no second request until this one is answered.
        command = self._renewal(self._token)
        left = max(0.05, self._until - now)
        on_renewed = partial(self._on_renewed, self._token)
        try:
            self._submit(self._binding, command, on_renewed, deadline=min(limits.CALL_SECONDS, self._ttl / 3, left))
        except RaftclusterError as error:  # the node has stopped for good: the TTL runs out, and the holder is notified
            on_renewed(None, error)

    def _on_renewed(self, token: int, value: Value | None, error: RaftclusterError | None) -> None:
        """Handle the outcome of a renewal. In a node, this normally runs on the tick thread."""
        if token != self._token:
            return  # the lease was released and reacquired in the meantime
        if self._renewal_sent_at is not None and error is None:
            self._extend_validity(self._renewal_sent_at)
        elif isinstance(error, Rejected) and error.code in (LeaseLost.code, FellBehind.code):
            self._until = 0.0
        else:
            self._renew_at = self._clock() + RETRY_SECONDS
        self._renewal_sent_at = None
        self._wake.set()

    # ---- ending

    @contextlib.contextmanager
    def _releasing(self) -> Iterator[bool]:
        """Stop holding the lease, and yield whether it was held.

        The `with` block sends the release to the cluster. That is best effort: a `RaftclusterError` is only logged.
        """
        refuse_waiting()
        is_first_release = self._awaits_release
        self._awaits_release = False
        was_held = self.held
        if not was_held and not self._lost.is_set():  # The renewal thread has not noticed the loss yet.
            log.warning("the lease %s is lost: %s", self.name, self._loss_reason)
        self._lose("it was released", notify=False)
        with exempt_from_once() if is_first_release else contextlib.nullcontext():
            try:
                yield was_held
            except RaftclusterError as error:
                log.info("the lease %s could not be released, and will expire: %s", self.name, error)

    def _lose(self, why: str, *, notify: bool = True) -> None:
        """Mark the lease as lost if it is held, and call `on_lost` if `notify` is true."""
        with self._lock:
            if self._lost.is_set():
                return
            self._loss_reason = why
            self._acquired.discard((self.name, self._acquirer))
            self._acquirer = None
            self._lost.set()
        self._wake.set()
        if notify:
            log.warning("the lease %s is lost: %s", self.name, why)
        if notify and self._on_lost is not None:
            try:
                self._on_lost(why)
            except Exception:  # a faulty callback must not prevent other holders from being notified
                log.exception("a caller's callback failed")

    def _join(self) -> None:
        renewer = self._renewer
        if renewer is not None and renewer is not threading.current_thread():
            join_thread(renewer)
            self._renewer = None

    async def _ajoin(self) -> None:
        """The asyncio version of `_join`: wait for the renewal thread to exit. It may still be running `on_lost`."""
        if self._renewer not in (None, threading.current_thread()):
            await complete(
                lambda done: self._renewer_end.add_done_callback(lambda _: done(None, None)), deadline=math.inf
            )
            self._join()


def _current_caller() -> asyncio.Task[Any] | threading.Thread:
    """Return the current asyncio task, or the current thread if there is none."""
    try:
        task = asyncio.current_task() if "asyncio" in sys.modules else None
    except RuntimeError:  # No event loop runs on this thread.
        task = None
    return task or threading.current_thread()
