"""The greylist in a worker process: the calls of `remote`, plus checks.

Like `Greylist.check`, a valid check returns a verdict even if the node does not decide it. Authenticated mail then
passes. For other mail, the reason is logged, and the worker's argument `on_unavailable` applies. Without that argument,
the last known value of the setting of that name does, and mail passes as long as none is known. The node counts such
verdicts as soon as it is reachable again. A check with an `instance` counts only once, however often it is retried.

The argument is sent with each check, and replaces the node's own fallback, as when the node has no quorum. A verdict
from the node's own table is a decision, and stands: otherwise one of two hosts would defer even known senders while the
other one is down.
"""

import math
import time
from collections import Counter
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from operator import attrgetter
from typing import Any, Final, cast

from raftcluster.calls.conversation import OutgoingCall
from raftcluster.calls.node_client import WorkerBacklog
from raftcluster.calls.node_connection import GRACE_SECONDS, NodeConnection
from raftcluster.calls.protocol import ERROR, LIST_ITEMS, VALUE, ListAnswer, Unsendable
from raftcluster.calls.remote_stream import StreamClient
from raftcluster.codec import Value
from raftcluster.errors import FrameError, MissingPrivilege, OutcomeUnknown, RaftclusterError, Rejected, Unavailable
from raftcluster.internal import limits
from raftcluster.internal.arguments import check_deadline, invalid
from raftcluster.internal.machines.confinement import refuse_waiting
from raftcluster.internal.reporting.loggers import get_queued_logger
from raftcluster.internal.throttling.quiet_log import QuietLog
from raftcluster.mail.greylist.checking import Checker, Form, GreylistChecks
from raftcluster.mail.greylist.machine.check import Mail
from raftcluster.mail.greylist.machine.rules import PASS, Action
from raftcluster.mail.greylist.machine.settings import Settings
from raftcluster.mail.greylist.reasons import AUTHENTICATED
from raftcluster.mail.greylist.remote import CALLS as CALLS
from raftcluster.mail.greylist.remote import (
    CHECK,
    CHECK_MANY,
    COUNT_UNDECIDED,
    RemoteGreylist,
    has_field_types,
    is_check,
)
from raftcluster.mail.greylist.stages.answer_sheet import (
    ONLY,
    Answer,
    AnswerSheet,
    OnAnswers,
    answer_part,
    check_client,
    check_mail,
    check_types,
    check_valid,
)
from raftcluster.mail.greylist.stages.sliced_list import (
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


class WorkerChecker(Checker):
    """Sends checks to the node, and gives the verdicts that the node does not."""

    # Overdue checks need it for their verdicts, even after the worker was closed.
    _latest_connection: NodeConnection

    def __init__(self, client: StreamClient, on_unavailable: Action | None) -> None:
        self._lasting = client.lasting
        self._on_unavailable: Action | None = on_unavailable
        # The last answer and its verdict, cached because simultaneous first attempts get identical answers.
        self._last: tuple[Value, Verdict | None] = ([], None)

    def submit(self, on_answers: OnAnswers, mails: list[Mail], deadline: float, form: Form, source: str | None) -> None:
        connection = self._latest_connection = self._lasting.connection()
        is_awaited = source is None
        if is_awaited:
            refuse_waiting()
        if form == "single":  # It has a call of its own, which costs both sides much less than a list call.
            outgoing = self._outgoing(mails[0], deadline)
            on_answer = partial(self._call_back, on_answers, connection, mails[0])
            if not is_awaited:
                connection.check_room(1)
            try:
                connection.send(outgoing, on_answer)
            except _UNSENT as error:
                if not is_awaited:
                    raise
                on_answer(ERROR, error)
            return
        if form == "all":
            check_deadline(deadline)
        if not is_awaited:
            _check_limits(mails, deadline)
            connection.check_room(len(mails))
        lists = [
            (self._outgoing_list(columns, deadline), partial(self._call_back_list, on_part, connection, part))
            for part, columns, on_part in _valid_parts(mails, form, on_answers)
        ]
        connection.send_lists(lists, keeps_order=not is_awaited)

    def wait_one(self, mail: Mail, deadline: float) -> Verdict:
        """Make the call on the caller's thread, which spares it two switches to the connection's thread."""
        connection = self._lasting.connection()
        try:
            kind, value = connection.wait(self._outgoing(mail, deadline))
        except _UNSENT as error:
            return self._without_node(connection, mail, error)
        if kind == VALUE:
            return self._from_node(value)
        return self._without_node(connection, mail, value)

    def wait_all(self, mails: list[Mail], deadline: float) -> list[Verdict]:
        """Make the calls on the caller's thread, as `wait_one` does."""
        connection = self._lasting.connection()
        check_deadline(deadline)
        sheet = AnswerSheet(mails, lambda: None)
        parts = _valid_parts(mails, "all", sheet.put)
        answers_of_parts = connection.wait_lists([self._outgoing_list(columns, deadline) for _, columns, _ in parts])
        for (part, _, on_part), answers in zip(parts, answers_of_parts, strict=True):
            for answer in answers:
                self._call_back_list(on_part, connection, part, answer)
        return self.finish(sheet)

    def answer_seconds(self, deadline: float) -> float:
        if deadline != math.inf:  # As for `check`, the node shortens it.
            check_deadline(deadline)
        return max(deadline, 0.0) + GRACE_SECONDS

    def postponed_until(self) -> float:
        return self._latest_connection.postponed_until + GRACE_SECONDS

    def overdue(self, mail: Mail) -> Verdict:
        # An answer is missing only while the connection's thread is blocked, which counts the check later.
        connection = self._latest_connection
        error = OutcomeUnknown("check: timed out waiting for an answer", subject=connection.path)
        return self._decide_alone(connection, [mail], error)[0]

    def check_may_wait(self, instead: str) -> None:
        self._lasting.connection().check_may_wait()

    def may_block(self) -> bool:
        return False

    def record(self, mails: Sequence[Mail], answers: Sequence[Answer]) -> None:
        """Do nothing: the node logs its verdicts, and `_undecided` counts the others."""

    def sliced(self, mails: list[Mail], deadline: float) -> SlicedList:
        check_deadline(deadline)
        connection = self._latest_connection = self._lasting.connection()
        limit = self._lasting.deadline(deadline)
        end = time.monotonic() + deadline

        def validate(part: list[Mail], offset: int) -> None:
            _valid_columns(part, offset)

        def start(sheet: AnswerSheet, release: Release) -> None:
            answered = released = 0

            def on_answers(indexes: Sequence[int], answers: Sequence[Answer]) -> None:
                nonlocal answered, released
                answered += len(indexes)
                if answered - released >= _RELEASE_MAILS or answered == len(sheet.mails):
                    release(answered - released)
                    released = answered
                sheet.put(indexes, answers)

            outgoing = self._outgoing_list(_to_columns(sheet.mails), limit.left())
            connection.send_lists([(outgoing, partial(self._call_back_list, on_answers, connection, sheet.mails))])

        def skip(part: list[Mail]) -> list[Verdict]:
            remedy = "give a longer deadline, or a shorter list"
            error = Unavailable("no time is left for the rest of the list", subject="mails", remedy=remedy)
            return self._undecided(connection, part, error)

        steps = SliceSteps(
            validate,
            start,
            self.finish,
            skip,
            can_decide_locally=lambda: False,
            before_step=None,
            extra_seconds=limit.extension,
        )
        return SlicedList(mails, steps, decide_by=end, answer_by=end + GRACE_SECONDS, window=_LIST_WINDOW)

    def _outgoing_list(self, columns: _Columns, deadline: float) -> OutgoingCall:
        """Return the call for a slice of valid mails."""
        deadline = max(float(deadline), _LEAST_SECONDS)
        patience = self._lasting.patience(deadline)
        if self._on_unavailable is not None:
            columns = [*columns, [self._on_unavailable] * len(columns[0])]
        return OutgoingCall(CHECK_MANY, [*columns, deadline], None, deadline, patience, with_timeout=_with_deadline)

    def _call_back_list(
        self, callback: OnAnswers, connection: NodeConnection, mails: list[Mail], answer: ListAnswer
    ) -> None:
        """Pass on what a single check would return or raise for each of the valid mails that share this answer."""
        indexes, kind, value = answer
        if kind == VALUE:
            callback(indexes, [self._from_node(value)] * len(indexes))
        elif isinstance(value, _UNDECIDED) and not _lacks_greylist(connection):
            callback(indexes, self._undecided(connection, [mails[index] for index in indexes], value))
        else:
            callback(indexes, [value] * len(indexes))

    def _outgoing(self, mail: Mail, deadline: float) -> OutgoingCall:
        """Return the call for a check.

        A malformed check raises `Rejected` here. If it were sent, the node would close the connection, which all calls
        share.
        """
        try:
            deadline = max(float(deadline), _LEAST_SECONDS)
        except TypeError, ValueError:
            raise invalid("deadline", deadline, "give seconds") from None
        client, client_name, sender, recipient, instance, authenticated, spf_pass, helo, _ = mail
        flags = bool(authenticated), bool(spf_pass)
        fields = [client, sender, recipient, client_name, instance, *flags, helo or "", deadline]
        if not is_check(fields):
            check_deadline(deadline)
            check_types(mail)
            fields[-2] = cut(helo or "")  # HELO may be bytes.
        if self._on_unavailable is not None:
            fields.insert(-1, self._on_unavailable)
        return OutgoingCall(
            CHECK, fields, None, deadline, self._lasting.patience(deadline), with_timeout=_with_deadline
        )

    def _call_back(self, callback: OnAnswers, connection: NodeConnection, mail: Mail, kind: int, value: Value) -> None:
        answer: Answer
        try:
            answer = self._from_node(value) if kind == VALUE else self._without_node(connection, mail, value)
        except RaftclusterError as error:
            answer = error
        callback(ONLY, (answer,))

    def _from_node(self, value: Value) -> Verdict:
        """Return the verdict in the node's answer `value`."""
        known, verdict = self._last
        if verdict is None or known != value:
            verdict = Verdict(*value)
            self._last = value, verdict
        return verdict

    def _without_node(self, connection: NodeConnection, mail: Mail, error: RaftclusterError) -> Verdict:
        """Return the fallback verdict for a check that the node did not decide.

        Raises `error` if it calls for no verdict or the cluster has no greylist, and `Rejected` if the mail is invalid.
        """
        if not isinstance(error, _UNDECIDED):
            raise error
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
        """Return the verdicts for mails that nobody has decided. Each kind of `error` is logged once a minute."""
        if all(mail.authenticated for mail in mails):
            return [_AUTHENTICATED] * len(mails)
        about = connection.last_info
        action, delay, text = about.get("without", (PASS, _DEFAULTS.delay, _DEFAULTS.text))
        action = self._on_unavailable or cast("Action", action)
        effect = "passes without greylisting" if action == PASS else "is deferred"
        knows_settings = "without" in about
        has_met_node = knows_settings or connection.about is not None
        cause = "the node did not decide" if has_met_node else "this worker has never reached its node"
        kind = type(error).__name__ if knows_settings else ""
        _warnings.warning(f"mail {effect}, because {cause}: {error}", kind=kind)
        return [
            _AUTHENTICATED if mail.authenticated else undecided(action, error.code, delay, text, mail.recipient)
            for mail in mails
        ]


class WorkerGreylist(RemoteGreylist):
    """`Node.greylist` in another process, with its checks.

    All methods may be called from any thread, but a callback must not call a method that blocks. Times are in seconds.
    """

    def __init__(self, client: StreamClient, on_unavailable: Action | None = None) -> None:
        super().__init__(client)
        self._checker = WorkerChecker(client, on_unavailable)

    # Unlike the node's methods, these take no `source`: the node logs every check of another process as `worker`.
    submit = GreylistChecks.submit  # type: ignore[assignment]
    submit_many = GreylistChecks.submit_many  # type: ignore[assignment]


def _lacks_greylist(connection: NodeConnection) -> bool:
    about = connection.about
    return about is not None and "without" not in about and "without" not in connection.last_info


def _valid_parts(mails: list[Mail], form: Form, on_answers: OnAnswers) -> list[tuple[list[Mail], _Columns, OnAnswers]]:
    """Return the valid mails of each slice, with their columns and the callback for their answers.

    An invalid mail raises `Rejected` or is answered with it, as `form` says.
    """
    parts: list[tuple[list[Mail], _Columns, OnAnswers]] = []
    for offset, part in slices(mails):
        indexes: Sequence[int] = range(offset, offset + len(part))
        try:
            columns = _valid_columns(part, offset)
        except Rejected:
            if form == "all":
                raise
            indexes = [index for index in indexes if _is_valid(mails[index], partial(on_answers, (index,)))]
            if not indexes:
                continue
            part = [mails[index] for index in indexes]
            columns = _to_columns(part)
        parts.append(
            (part, columns, on_answers if len(part) == len(mails) else partial(answer_part, on_answers, indexes))
        )
    return parts


def _is_valid(mail: Mail, on_invalid: Callable[[Sequence[Answer]], None]) -> bool:
    try:
        check_valid(mail)
    except Rejected as error:
        on_invalid((error,))
        return False
    return True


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
    for index, mail in enumerate(mails, offset):
        check_mail(mail, index)
    return _to_columns(mails)


def _to_columns(mails: list[Mail]) -> _Columns:
    """Return a column for each argument of a check, in the socket's order. A HELO name in bytes becomes a string."""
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
