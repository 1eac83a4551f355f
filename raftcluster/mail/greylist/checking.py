"""The six ways to check mail, which a node and a worker share.

`Greylist` and `WorkerGreylist` each have a `Checker`, whose `submit` starts the checks of a list. The public methods
differ in how they wait for its answers. On a node, a single check is a list of one. A worker sends it as a call of its
own, which is cheaper, and makes blocking calls on the caller's thread.
"""

__lazy_modules__ = ["asyncio"]  # Blocking calls must not use it: a program that does not await never imports it.

import asyncio
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from queue import Empty, SimpleQueue
from typing import Final, Literal

from raftcluster.errors import RaftclusterError
from raftcluster.internal import limits
from raftcluster.internal.waiting.aio import Answers
from raftcluster.internal.waiting.call_threads import in_thread
from raftcluster.internal.waiting.flags import Flag
from raftcluster.mail.greylist.machine.check import Mail
from raftcluster.mail.greylist.stages.answer_sheet import Answer, AnswerSheet, OnAnswers, OnVerdict, to_mails
from raftcluster.mail.greylist.stages.awaited import AwaitedAnswer
from raftcluster.mail.greylist.stages.loop_checks import GroupSteps, LoopChecks
from raftcluster.mail.greylist.stages.sliced_list import LIST_IN_FLIGHT, SlicedList
from raftcluster.mail.greylist.verdict import Verdict

API: Final = "api"
"""The default label for the source of a check in the mail log."""

Form = Literal["single", "all", "each"]
"""What a list stands for, which determines the effect of an invalid mail.

* `single`: one call's only mail. The error does not name a position.
* `all`: mails of which all or none are checked. The error names the mail's position, and is raised.
* `each`: independent mails. The error is the mail's answer.
"""


class Checker(ABC):
    """Runs the checks of `GreylistChecks`, on a node or in a worker."""

    @abstractmethod
    def submit(self, on_answers: OnAnswers, mails: list[Mail], deadline: float, form: Form, source: str | None) -> None:
        """Start checking the mails. Unless this raises, `on_answers` receives exactly one answer for each.

        `source` labels the verdicts in the mail log. It is None if the caller waits. Such a caller may give up before
        an answer arrives, so it passes the answers that it ends up with to `record`.
        """

    @abstractmethod
    def sliced(self, mails: list[Mail], deadline: float) -> SlicedList:
        """Prepare the check of a list that is too long to be submitted at once."""

    @abstractmethod
    def answer_seconds(self, deadline: float) -> float:
        """Return how long a caller waits for the answers of `submit`. Raises `Rejected` for an invalid deadline."""

    def postponed_until(self) -> float:
        """Return the monotonic time until which an answer may come later than that, because the node restarts."""
        return 0.0

    def after_answers(self, work: Callable[[], None]) -> None:
        """Run `work` once the calling thread has given the other answers that it has at hand."""
        work()

    @abstractmethod
    def overdue(self, mail: Mail) -> Verdict:
        """Return the verdict of a mail that has no answer by then. Never blocks."""

    @abstractmethod
    def check_may_wait(self, instead: str) -> None:
        """Raise `Rejected` on a thread that must not wait, and should use the method `instead`."""

    @abstractmethod
    def may_block(self) -> bool:
        """Return True if `submit` may have to wait now, and so must not run in an event loop."""

    @abstractmethod
    def record(self, mails: Sequence[Mail], answers: Sequence[Answer]) -> None:
        """Log and count the answers that waiting callers get."""

    # ---- Waiting for the answers

    def wait_one(self, mail: Mail, deadline: float) -> Verdict:
        """Submit a list of one, and block until it has its verdict. It needs no `AnswerSheet`, which saves time."""
        self.check_may_wait("submit")
        end = time.monotonic() + self.answer_seconds(deadline)
        mails = [mail]
        arrived: SimpleQueue[Sequence[Answer]] = SimpleQueue()
        self.submit(lambda _, answers: arrived.put(answers), mails, deadline, "single", None)
        try:
            answers = arrived.get(timeout=max(end - time.monotonic(), 0.0))
        except Empty:
            answers = (self.overdue(mail),)
        self.record(mails, answers)
        if isinstance(answer := answers[0], Verdict):
            return answer
        raise answer

    def wait_all(self, mails: list[Mail], deadline: float) -> list[Verdict]:
        """Submit the mails, and block until they have their verdicts."""
        end = time.monotonic() + self.answer_seconds(deadline)
        done = Flag()
        sheet = AnswerSheet(mails, done.set)
        self.submit(sheet.put, mails, deadline, "all", None)
        done.wait(end - time.monotonic())
        return self.finish(sheet)

    def finish(self, sheet: AnswerSheet) -> list[Verdict]:
        """Record and return the verdicts of a sheet, without waiting for missing ones. Raises its first error."""
        return sheet.verdicts(self.overdue, self.record)

    def group_steps(self) -> GroupSteps:
        """Return the steps with which `LoopChecks` checks a group of `acheck` calls."""
        return GroupSteps(
            self._submit_group,
            self.may_block,
            self.answer_seconds,
            self.overdue,
            self.record,
            self.postponed_until,
            self.after_answers,
        )

    def _submit_group(self, on_answers: OnAnswers, mails: list[Mail], deadline: float) -> None:
        self.submit(on_answers, mails, deadline, "single" if len(mails) == 1 else "each", None)


class GreylistChecks:
    """The checks of the greylist, on a node and in another process."""

    _checker: Checker
    # The `acheck` calls of the event loop that made the latest one.
    _loop_checks: LoopChecks | None = None

    def check(
        self,
        *,
        client: str,
        sender: str | bytes,
        recipient: str | bytes,
        client_name: str | None = None,
        instance: str | None = None,
        authenticated: bool = False,
        spf_pass: bool = False,
        helo: str = "",
        deadline: float = limits.CALL_SECONDS,
    ) -> Verdict:
        """Decide whether one message to one recipient passes or is deferred, and record the attempt.

        A valid check always gets a verdict. If the cluster does not decide in time, the setting `on_unavailable`
        applies, and the verdict is marked as `degraded`. A node that has not received the cluster's data by then does
        not know that setting, and defers the mail.

        If a worker's node is down or does not answer in time, authenticated mail passes. Other mail gets a `degraded`
        verdict that follows the worker's argument `on_unavailable`, or else the last known value of that setting. With
        `local`, or if the application has never learned the setting, the mail passes. The argument also wins over the
        settings `pass` and `defer` if the node has no quorum.

        Each call waits for a commit, so a loop of calls is slow. For throughput, pass lists of about 500 mails to
        `check_many`, or make concurrent calls with `acheck` or from threads, which share their commits.

        Args:
            client: The IP address of the SMTP client.
            sender: The envelope sender as it was received. The null sender is empty.
            recipient: The envelope recipient as it was received. Angle brackets around either address are ignored.
            client_name: The client's FCrDNS name, or `unknown` if it has none. None means that the caller does not
                know.
            instance: An identifier of the SMTP transaction. A repeated check for the same recipient in the same
                transaction, on the same node, gets the same verdict and counts once.
            authenticated: Whether the client has authenticated. Its mail then passes immediately.
            spf_pass: Whether the caller has verified that SPF passes. The mail then passes immediately, unless the
                setting `skip_spf` is off or the lists enforce a delay.
            helo: The name that the client gave in HELO. It is logged, and stands in for the null sender in SPF.
            deadline: The maximum time to wait for the verdict. If this node itself hangs, a deadline below 2 seconds
                may be exceeded by up to 1.1 seconds, but the total wait stays within 2 seconds.

        Returns:
            The verdict, whose `action` is `pass` or `defer`.

        Raises:
            Rejected: The client is not an IP address, the recipient is empty, an argument has the wrong type, or the
                caller is a callback on the node's tick thread or on a worker's connection thread.
            Unavailable: The worker is closed.
        """
        mail = Mail(
            client=client,
            sender=sender,
            recipient=recipient,
            client_name=client_name,
            instance=instance,
            authenticated=authenticated,
            spf_pass=spf_pass,
            helo=helo,
        )
        return self._checker.wait_one(mail, deadline)

    async def acheck(
        self,
        *,
        client: str,
        sender: str | bytes,
        recipient: str | bytes,
        client_name: str | None = None,
        instance: str | None = None,
        authenticated: bool = False,
        spf_pass: bool = False,
        helo: str = "",
        deadline: float = limits.CALL_SECONDS,
    ) -> Verdict:
        """The asyncio version of `check`. Under overload, it waits for room within its deadline."""
        mail = Mail(
            client=client,
            sender=sender,
            recipient=recipient,
            client_name=client_name,
            instance=instance,
            authenticated=authenticated,
            spf_pass=spf_pass,
            helo=helo,
        )
        checks = self._loop_checks
        if checks is None or checks.loop is not asyncio.get_running_loop():
            checks = self._loop_checks = LoopChecks()
        return await checks.add(mail, deadline, self._checker.group_steps)

    def submit(
        self,
        callback: OnVerdict,
        *,
        client: str,
        sender: str | bytes,
        recipient: str | bytes,
        client_name: str | None = None,
        instance: str | None = None,
        authenticated: bool = False,
        spf_pass: bool = False,
        helo: str = "",
        deadline: float = limits.CALL_SECONDS,
    ) -> None:
        """Start a `check`, and return without waiting for its verdict.

        On a node, the first check after a second of inactivity, or after a change to the lists, may wait briefly for
        the tick thread. Arguments that are not described here are the same as for `check`.

        Args:
            callback: Called once, as `callback(verdict, None)`, or as `callback(None, error)` if the check fails after
                it was accepted. It must not block. It runs on a worker's connection thread, and on a node on any
                thread, possibly before `submit` returns.

        Raises:
            Rejected: An argument is invalid, or the check is too large to be sent. The callback is then not called. A
                worker passes the error for an invalid client or an empty recipient to the callback instead.
            Unavailable: The worker is closed, or too many of its calls are pending. The callback is then not called.
        """
        mail = Mail(
            client=client,
            sender=sender,
            recipient=recipient,
            client_name=client_name,
            instance=instance,
            authenticated=authenticated,
            spf_pass=spf_pass,
            helo=helo,
        )
        self._checker.submit(partial(answer_single, callback), [mail], deadline, "single", API)

    def check_many(self, mails: Iterable[Mail], *, deadline: float = limits.CALL_SECONDS) -> list[Verdict]:
        """Check several mails together, at a fraction of the cost of calling `check` for each.

        Args:
            mails: The mails to check.
            deadline: The maximum time to wait for the cluster to decide all of them. A long list is checked in
                slices, from its start. The mails that do not fit into this time get `degraded` verdicts.

        Returns:
            The verdicts, in the order of the mails.

        Raises:
            Rejected: A mail is invalid, in which case none was checked. The message names its position, such as
                `mails[3]`. A call from a callback on the tick thread or the connection thread is rejected, too.
            Unavailable: The worker is closed.
        """
        self._checker.check_may_wait("submit_many")
        mails = to_mails(mails)
        if len(mails) > LIST_IN_FLIGHT:
            return self._checker.sliced(mails, deadline).run()
        return self._checker.wait_all(mails, deadline)

    async def acheck_many(self, mails: Iterable[Mail], *, deadline: float = limits.CALL_SECONDS) -> list[Verdict]:
        """The asyncio version of `check_many`."""
        mails = to_mails(mails)
        if len(mails) > LIST_IN_FLIGHT:
            return await self._checker.sliced(mails, deadline).arun()
        end = time.monotonic() + self._checker.answer_seconds(deadline)
        answers = Answers(asyncio.get_running_loop())
        future: asyncio.Future[object] = answers.loop.create_future()
        awaited = AwaitedAnswer(partial(answers.put, future))
        sheet = AnswerSheet(mails, awaited.put)
        try:
            if self._checker.may_block():
                await in_thread(self._checker.submit, sheet.put, mails, deadline, "all", None)
            else:
                self._checker.submit(sheet.put, mails, deadline, "all", None)
            while not future.done() and (left := max(end, self._checker.postponed_until()) - time.monotonic()) > 0:
                await asyncio.wait([future], timeout=left)
        except asyncio.CancelledError:
            awaited.abandon(partial(self._checker.finish, sheet))
            raise
        return self._checker.finish(sheet)

    def submit_many(self, callback: OnAnswers, mails: Iterable[Mail], *, deadline: float = limits.CALL_SECONDS) -> None:
        """Submit several mails for checking, without waiting for the verdicts.

        An invalid mail does not keep the others from being checked, and one that waits for DNS does not delay them.

        Args:
            callback: Called as `callback(indexes, answers)` until each mail has had exactly one answer. `indexes` are
                indexes into `mails`. Each answer is a verdict, or the error that `check` would raise. The callback runs
                on any thread, possibly before `submit_many` returns, and must not block.
            mails: The mails to check. In a worker, each counts toward the limit of `limits.WORKER_PENDING` calls.
            deadline: The maximum time to wait for the cluster's decisions.

        Raises:
            Rejected: `mails` is not a collection of mails or exceeds a worker's limit by itself, or `deadline` is not a
                number of seconds.
            Unavailable: The worker is closed, or the mails and its pending calls together exceed the limit.
        """
        self._checker.submit(callback, to_mails(mails), deadline, "each", API)


def answer_single(callback: OnVerdict, indexes: Sequence[int], answers: Sequence[Answer]) -> None:
    """Pass the answer for a list of one to the callback of `submit`."""
    answer = answers[0]
    if isinstance(answer, RaftclusterError):
        callback(None, answer)
    else:
        callback(answer, None)
