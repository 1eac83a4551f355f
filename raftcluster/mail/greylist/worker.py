"""The greylist in a worker process: the calls of `remote`, plus checks.

Like `Greylist.check`, a valid check returns a verdict even if the node does not decide it. Authenticated mail then
passes. For other mail, the reason is logged, and the worker's argument `on_unavailable` applies. Without that argument,
the last known value of the setting of that name does, and mail passes as long as none is known. The node counts such
verdicts as soon as it is reachable again. A check with an `instance` counts only once, however often it is retried.
"""

from __future__ import annotations

import asyncio
import time
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from functools import partial
from operator import attrgetter
from typing import Any, Final

from raftcluster.calls.call import OnResult
from raftcluster.calls.conversation import OutgoingCall
from raftcluster.calls.node_client import WorkerBacklog
from raftcluster.calls.node_connection import GRACE_SECONDS, NodeConnection
from raftcluster.calls.protocol import LIST_ITEMS, VALUE, ListAnswer, Unsendable
from raftcluster.calls.remote_stream import StreamClient
from raftcluster.codec import Value
from raftcluster.errors import FrameError, MissingPrivilege, OutcomeUnknown, RaftclusterError, Rejected, Unavailable
from raftcluster.internal import limits
from raftcluster.internal.arguments import check_deadline, invalid
from raftcluster.internal.reporting.loggers import get_queued_logger
from raftcluster.internal.throttling.quiet_log import QuietLog
from raftcluster.mail.greylist.machine.check import Mail
from raftcluster.mail.greylist.machine.rules import PASS, Action
from raftcluster.mail.greylist.machine.settings import Settings
from raftcluster.mail.greylist.reasons import AUTHENTICATED
from raftcluster.mail.greylist.remote import (
    CHECK,
    CHECK_MANY,
    COUNT_UNDECIDED,
    RemoteGreylist,
    has_field_types,
    is_check,
)
from raftcluster.mail.greylist.stages.answer_sheet import (
    Answer,
    AnswerSheet,
    OnAnswers,
    answer_one,
    check_client,
    check_mail,
    check_types,
    check_valid,
    to_mails,
)
from raftcluster.mail.greylist.stages.sliced_list import (
    LIST_IN_FLIGHT,
    SLICE_MAILS,
    Release,
    SlicedList,
    SliceSteps,
    slices,
)
from raftcluster.mail.greylist.verdict import CANNOT_DECIDE, Verdict, undecided
from raftcluster.mail.text import cut

_UNSENT: Final = (Unavailable, Unsendable)
"""Errors that prevent a check from being sent: its thread cannot run, or the check is larger than a frame."""
_UNDECIDED: Final = (*CANNOT_DECIDE, MissingPrivilege, FrameError, Unsendable)
"""Errors for which the worker gives a verdict of its own."""
_LIST_WINDOW: Final = 2 * SLICE_MAILS
"""Number of mails of a long list that are in flight. The worker's other calls queue behind them in the socket."""
_RELEASE_MAILS: Final = 256
"""Number of answers for which the caller of a long list is woken once."""
_LEAST_SECONDS: Final = 0.001
"""Deadline of a check whose caller has no time left."""
_AUTHENTICATED: Final = Verdict(action=PASS, reason=AUTHENTICATED)
_DEFAULTS: Final = Settings()
_warnings: Final = QuietLog(get_queued_logger("raftcluster.workers"))
_POOL: Final = attrgetter("pool")

_Columns = list[Sequence[Any]]
"""The mails of a list call: for each argument of a check, the values of all mails."""

assert SLICE_MAILS <= LIST_ITEMS, "A slice fits into a list call."


class WorkerGreylist(RemoteGreylist):
    """`Node.greylist` in another process, with its checks.

    All methods may be called from any thread, but a callback must not call a method that blocks. Times are in seconds.
    """

    def __init__(self, client: StreamClient, on_unavailable: Action | None = None) -> None:
        super().__init__(client)
        self._lasting = client.lasting
        self._on_unavailable = on_unavailable
        # The last answer and its verdict, cached because simultaneous first attempts get identical answers.
        self._last: tuple[Value, Verdict | None] = ([], None)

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
        """Ask the node whether one message to one recipient passes or is deferred.

        Each call waits for a commit, so a loop of calls is slow. For throughput, pass lists of about 500 mails to
        `check_many`, or make concurrent calls with `acheck` or from threads, which share their commits.

        The arguments are the same as for `Greylist.check`.

        Returns:
            The verdict. If the node is down or does not answer in time, for example under overload, authenticated
            mail passes, and other mail gets a `degraded` verdict. That verdict follows the worker's argument
            `on_unavailable`, or else the last known value of that setting. With `local`, or if the application has
            never learned the setting, the mail passes.

        Raises:
            Rejected: The client is not an IP address, the recipient is empty, an argument has the wrong type, or the
                caller is a callback on the connection's thread.
            Unavailable: The worker is closed.
        """
        fields = [client, sender, recipient, client_name, instance, bool(authenticated), bool(spf_pass), helo or ""]
        connection = self._lasting.connection()
        try:
            kind, value = connection.wait(self._outgoing(fields, deadline))
        except _UNSENT as error:
            return self._without_node(connection, _to_mail(fields), error)
        return self._verdict(connection, fields, kind, value)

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
        fields = [client, sender, recipient, client_name, instance, bool(authenticated), bool(spf_pass), helo or ""]
        connection = self._lasting.connection()
        try:
            kind, value = await connection.await_(self._outgoing(fields, deadline))
        except _UNSENT as error:
            return self._without_node(connection, _to_mail(fields), error)
        return self._verdict(connection, fields, kind, value)

    def submit(
        self,
        callback: Callable[[Verdict | None, RaftclusterError | None], None],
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

        The arguments not described here are the same as for `Greylist.check`.

        Args:
            callback: Called once, as `callback(verdict, None)`, or as `callback(None, error)` where `check` would
                raise. It runs on the connection's thread, and must not block.

        Raises:
            Rejected: An argument has the wrong type. The callback is then not called.
            Unavailable: The worker is closed, or too many of its calls are pending. The callback is then not called.
            Rejected: The check is too large to be sent. The callback is then not called.
        """
        fields = [client, sender, recipient, client_name, instance, bool(authenticated), bool(spf_pass), helo or ""]
        connection = self._lasting.connection()
        outgoing = self._outgoing(fields, deadline)
        connection.check_room(1)
        connection.send(outgoing, partial(self._call_back, callback, connection, fields))

    def check_many(self, mails: Iterable[Mail], *, deadline: float = limits.CALL_SECONDS) -> list[Verdict]:
        """Run `check` for several mails.

        Args:
            mails: The mails to check. A long list is checked in slices, from its start.
            deadline: The maximum time to wait for the verdicts. The mails that do not fit into it get `degraded` ones.

        Returns:
            The verdicts, in the order of the mails.

        Raises:
            Rejected: A mail is invalid, or the caller is a callback on the connection's thread. No mail was checked.
            Unavailable: The worker is closed.
        """
        connection = self._lasting.connection()
        connection.check_may_wait()
        mails = to_mails(mails)
        check_deadline(deadline)
        if len(mails) > LIST_IN_FLIGHT:
            return self._sliced(connection, mails, deadline).run()
        parts = _valid_parts(mails)
        verdicts = []
        answers_of_parts = connection.wait_lists([self._outgoing_list(columns, deadline) for _, columns in parts])
        for (part, _), answers in zip(parts, answers_of_parts, strict=True):
            sheet = AnswerSheet(part, lambda: None)
            for answer in answers:
                self._call_back_list(sheet.put, connection, part, answer)
            verdicts += sheet.verdicts()
        return verdicts

    async def acheck_many(self, mails: Iterable[Mail], *, deadline: float = limits.CALL_SECONDS) -> list[Verdict]:
        """The asyncio version of `check_many`."""
        mails = to_mails(mails)
        check_deadline(deadline)
        if len(mails) > LIST_IN_FLIGHT:
            return await self._sliced(self._lasting.connection(), mails, deadline).arun()
        parts = _valid_parts(mails)
        connection = self._lasting.connection()
        loop = asyncio.get_running_loop()
        done = asyncio.Event()

        def on_done() -> None:
            with suppress(RuntimeError):  # The loop is closed.
                loop.call_soon_threadsafe(done.set)

        sheets = [AnswerSheet(part, on_done) for part, _ in parts]
        calls = [self._outgoing_list(columns, deadline) for _, columns in parts]
        callbacks = [partial(self._call_back_list, sheet.put, connection, sheet.mails) for sheet in sheets]
        connection.send_lists(list(zip(calls, callbacks, strict=True)))
        verdicts = []
        for sheet in sheets:
            while not sheet.is_complete:
                await done.wait()
                done.clear()
            verdicts += sheet.verdicts()
        return verdicts

    def submit_many(self, callback: OnAnswers, mails: Iterable[Mail], *, deadline: float = limits.CALL_SECONDS) -> None:
        """Start checks for several mails, and return without waiting for the verdicts.

        Args:
            callback: Called as `callback(places, answers)` until each mail has had exactly one answer. `places` are
                indexes into `mails`. Each answer is a verdict, or the error that `check` would raise. The callback runs
                on the connection's thread, or on the caller's before this method returns, and must not block.
            mails: The mails to check. Each counts toward the limit of `limits.WORKER_PENDING` pending calls.
            deadline: The maximum time to wait for the verdicts.

        Raises:
            Rejected: `mails` is not a collection of mails or exceeds the limit on pending calls by itself, or
                `deadline` is not a number of seconds.
            Unavailable: The worker is closed, or the mails and its pending calls together exceed the limit.
        """
        mails = to_mails(mails)
        _check_limits(mails, deadline)
        connection = self._lasting.connection()
        connection.check_room(len(mails))
        for place, mail in enumerate(mails):
            try:
                check_types(mail)
                fields = _to_fields(mail)
                on_answer = partial(self._call_back, partial(answer_one, callback, place), connection, fields)
                connection.send(self._outgoing(fields, deadline), on_answer)
            except _UNSENT as error:
                callback((place,), self._undecided(connection, [mail], error))
            except RaftclusterError as error:
                callback((place,), (error,))

    def _sliced(self, connection: NodeConnection, mails: list[Mail], deadline: float) -> SlicedList:
        """Prepare the check of a list that is too long to be sent at once."""
        end = time.monotonic() + deadline

        def validate(part: list[Mail], offset: int) -> None:
            _valid_columns(part, offset)

        def start(sheet: AnswerSheet, release: Release) -> None:
            answered = released = 0

            def on_answers(places: Sequence[int], answers: Sequence[Answer]) -> None:
                nonlocal answered, released
                answered += len(places)
                if answered - released >= _RELEASE_MAILS or answered == len(sheet.mails):
                    release(answered - released)
                    released = answered
                sheet.put(places, answers)

            outgoing = self._outgoing_list(_to_columns(sheet.mails), end - time.monotonic())
            connection.send_lists([(outgoing, partial(self._call_back_list, on_answers, connection, sheet.mails))])

        def finish(sheet: AnswerSheet) -> list[Verdict]:
            # An answer is missing only while the connection's thread is blocked, which counts the check later.
            error = OutcomeUnknown("check: timed out waiting for an answer", subject=connection.path)
            return sheet.verdicts(lambda mail: self._decide_alone(connection, [mail], error)[0])

        def skip(part: list[Mail]) -> list[Verdict]:
            remedy = "give a longer deadline, or a shorter list"
            error = Unavailable("no time is left for the rest of the list", subject="mails", remedy=remedy)
            return self._undecided(connection, part, error)

        steps = SliceSteps(validate, start, finish, skip)
        return SlicedList(mails, steps, decide_by=end, answer_by=end + GRACE_SECONDS, window=_LIST_WINDOW)

    def _outgoing_list(self, columns: _Columns, deadline: float) -> OutgoingCall:
        """Return the call for a slice of valid mails."""
        deadline = max(float(deadline), _LEAST_SECONDS)
        patience = self._lasting.patience(deadline)
        return OutgoingCall(CHECK_MANY, [*columns, deadline], None, deadline, patience, with_timeout=_with_deadline)

    def _call_back_list(
        self, callback: OnAnswers, connection: NodeConnection, mails: list[Mail], answer: ListAnswer
    ) -> None:
        """Pass on what `_verdict` would return or raise for each of the valid mails that share this answer."""
        places, kind, value = answer
        if kind == VALUE:
            callback(places, [self._to_verdict(value)] * len(places))
        elif isinstance(value, _UNDECIDED) and not _lacks_greylist(connection):
            callback(places, self._undecided(connection, [mails[place] for place in places], value))
        else:
            callback(places, [self._lasting.error(connection, CHECK.name, value)] * len(places))

    def _outgoing(self, fields: list[Value], deadline: float) -> OutgoingCall:
        """Return the call for a check.

        A malformed check raises `Rejected` here. If it were sent, the node would close the connection, which all calls
        share.
        """
        try:
            deadline = max(float(deadline), _LEAST_SECONDS)
        except (TypeError, ValueError):
            raise invalid("deadline", deadline, "give seconds") from None
        fields.append(deadline)
        if not is_check(fields):
            check_deadline(deadline)
            mail = _to_mail(fields)
            check_types(mail)
            fields = [*_to_fields(mail._replace(helo=cut(mail.helo))), deadline]  # HELO may be bytes.
        return OutgoingCall(
            CHECK, fields, None, deadline, self._lasting.patience(deadline), with_timeout=_with_deadline
        )

    def _call_back(
        self, callback: OnResult, connection: NodeConnection, fields: list[Value], kind: int, value: Value
    ) -> None:
        try:
            verdict = self._verdict(connection, fields, kind, value)
        except RaftclusterError as error:
            callback(None, error)
        else:
            callback(verdict, None)

    def _verdict(self, connection: NodeConnection, fields: list[Value], kind: int, value: Value) -> Verdict:
        if kind == VALUE:
            return self._to_verdict(value)
        if not isinstance(value, _UNDECIDED):
            raise self._lasting.error(connection, CHECK.name, value)
        return self._without_node(connection, _to_mail(fields), value)

    def _to_verdict(self, value: Value) -> Verdict:
        known, verdict = self._last
        if verdict is None or known != value:
            verdict = Verdict(*value)
            self._last = value, verdict
        return verdict

    def _without_node(self, connection: NodeConnection, mail: Mail, error: RaftclusterError) -> Verdict:
        """Return the fallback verdict for a check that the node did not decide.

        Raises `error` if the cluster has no greylist, and `Rejected` if the mail is invalid.
        """
        if _lacks_greylist(connection):
            raise error
        check_valid(mail)
        return self._undecided(connection, [mail], error)[0]

    def _undecided(self, connection: NodeConnection, mails: list[Mail], error: RaftclusterError) -> list[Verdict]:
        verdicts = self._decide_alone(connection, mails, error)
        for labels, amount in Counter((each.action, each.reason, each.degraded) for each in verdicts).items():
            WorkerBacklog.of(connection).count(COUNT_UNDECIDED, *labels, amount=amount)
        return verdicts

    def _decide_alone(self, connection: NodeConnection, mails: list[Mail], error: RaftclusterError) -> list[Verdict]:
        if all(mail.authenticated for mail in mails):
            return [_AUTHENTICATED] * len(mails)
        about = connection.last_facts
        if "without" in about:
            action, delay, text = about["without"]
            cause = "the node did not decide"
            kind = type(error).__name__
        else:
            action = PASS
            delay = _DEFAULTS.delay
            text = _DEFAULTS.text
            cause = "this worker has never reached its node" if connection.about is None else "the node did not decide"
            kind = ""
        action = self._on_unavailable or action
        effect = "passes without greylisting" if action == PASS else "is deferred"
        _warnings.warning(f"mail {effect}, because {cause}: {error}", kind=kind)
        text = about.get("text", text)  # In `without`, a node of 1.0 sends it as a format string.
        return [
            _AUTHENTICATED if mail.authenticated else undecided(action, error.code, delay, text, mail.recipient)
            for mail in mails
        ]


def _lacks_greylist(connection: NodeConnection) -> bool:
    about = connection.about
    return about is not None and "without" not in about and "without" not in connection.last_facts


def _valid_parts(mails: list[Mail]) -> list[tuple[list[Mail], _Columns]]:
    """Return each slice of the mails with its columns. Raises `Rejected` for the first invalid mail."""
    return [(part, _valid_columns(part, offset)) for offset, part in slices(mails)]


def _valid_columns(mails: list[Mail], offset: int) -> _Columns:
    """Return the columns of the slice at `offset` in the caller's list. Raises `Rejected` for its first invalid mail.

    Testing whole columns is several times cheaper than `check_mail`, which has the last word on all that fail.
    """
    if {Mail}.issuperset(map(type, mails)) and not any(map(_POOL, mails)):
        columns = clients, _, recipients, *_ = _to_columns(mails)
        if has_field_types(columns) and all(recipients):
            with suppress(Rejected):
                for client in set(clients):
                    check_client(client)
                return columns
    for place, mail in enumerate(mails, offset):
        check_mail(mail, place)
    return _to_columns(mails)


def _to_columns(mails: list[Mail]) -> _Columns:
    """Return what `_to_fields` does, as a column for each field. A HELO name in bytes becomes a string."""
    clients, client_names, senders, recipients, instances, authenticated, spf_pass, helos, _ = zip(*mails, strict=True)
    if not {str}.issuperset(map(type, helos)):
        helos = tuple(cut(each) if each is None or isinstance(each, bytes) else each for each in helos)
    flags = list(map(bool, authenticated)), list(map(bool, spf_pass))
    return [clients, senders, recipients, client_names, instances, *flags, helos]


def _with_deadline(fields: Value, deadline: float) -> Value:
    return [*fields[:-1], max(deadline, _LEAST_SECONDS)]


def _check_limits(mails: list[Mail], deadline: float) -> None:
    check_deadline(deadline)
    if len(mails) > limits.WORKER_PENDING:
        remedy = f"send at most {limits.WORKER_PENDING} at a time, or use check_many"
        raise Rejected(f"{len(mails)} checks are too many for a worker", subject="mails", remedy=remedy)


def _to_fields(mail: Mail) -> list[Value]:
    client, client_name, sender, recipient, instance, authenticated, spf_pass, helo, _ = mail
    return [client, sender, recipient, client_name, instance, bool(authenticated), bool(spf_pass), helo or ""]


def _to_mail(fields: list[Value]) -> Mail:
    client, sender, recipient, client_name, instance, authenticated, spf_pass, helo, *_ = fields
    return Mail(client, client_name, sender, recipient, instance, authenticated, spf_pass, helo)
