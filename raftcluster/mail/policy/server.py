"""The policy server: Postfix asks it about every recipient, and it answers with the greylist's verdict.

One thread serves all connections (`poller`). The mails from all requests read in one turn of its loop form a batch,
which is submitted to the greylist's `CheckIntake` without blocking. Their verdicts arrive on another thread as one
list, or in parts if some wait for DNS. A queue hands them to the server's thread with a single wakeup, and that thread
logs them and writes the answers together. The greylist answers within its deadline even without the cluster. If the
node hangs, the server answers according to the setting `on_unavailable`. Checks carry Postfix's `instance`, so a
repeated request gets the same verdict and counts once.

1. Each request is either answered within the deadline, or its connection is closed without an answer, as Postfix
   expects of a server that has a problem. The latter happens after malformed input, an incomplete request or an
   internal error, when the client does not read its answers, and when there are too many connections. It also happens
   while the node does not know the cluster's settings, so that Postfix takes its default action. The greylist
   counts such a request as a failed check, so the alarms see it, unless the client left it unfinished.
2. All checks have the same timeout from their arrival, so the oldest batch is the next to become overdue. A verdict
   that arrives after its deadline is dropped. A request that waited `QUEUED_SECONDS` or more behind another on its
   connection is a batch of its own.
3. The sockets are not on the tick thread's loop. Parsing, logging, and matching and indexing the lists can take
   arbitrarily long, depending on the clients and the lists, and must not delay heartbeats.
4. The server's thread waits for the tick thread only to read changed settings, lists or allowed clients. If the tick
   thread hangs, this costs 0.2 s once, as `greylist.brief_reads` explains. That time is reserved out of the deadline,
   up to `RESERVE_SHARE` of it.
5. For `CALM_SECONDS` after a check was overdue, `admission` limits the number of concurrent checks that need the
   cluster, and each check is a batch of its own.
6. While the service changes its cluster (see `transport.handover`), a request that the node cannot decide gets no
   answer, and no connection is accepted. Connections end only once the next node answers, because Postfix makes two
   attempts, and waits for its whole timeout in each.
"""

import contextlib
import errno
import os
import threading
import time
from collections import Counter, OrderedDict, deque
from collections.abc import Collection, Sequence
from functools import cache, partial
from itertools import takewhile
from operator import attrgetter
from typing import Final

from raftcluster.errors import AddressInUse, MissingPrivilege, RaftclusterError, Refusal, Rejected
from raftcluster.internal import limits as core_limits
from raftcluster.internal.arguments import spell_address, to_address, with_brackets
from raftcluster.internal.concurrency.jobs import Job
from raftcluster.internal.concurrency.supervision import SupervisedPart, Supervision
from raftcluster.internal.reporting.loggers import get_queued_logger
from raftcluster.internal.throttling.quiet_log import QuietLog
from raftcluster.internal.timing.latencies import Latencies
from raftcluster.mail.greylist.backend import GreylistBackend
from raftcluster.mail.greylist.brief_reads import BRIEF_READ_SECONDS
from raftcluster.mail.greylist.machine.check import Mail
from raftcluster.mail.greylist.machine.rules import PASS, Action
from raftcluster.mail.greylist.verdict import WITHOUT_SETTINGS, Verdict
from raftcluster.mail.policy import limits
from raftcluster.mail.policy.admission import CheckAdmission
from raftcluster.mail.policy.connection import PolicyConnection
from raftcluster.mail.policy.listeners import open_listeners
from raftcluster.mail.policy.poller import PolicyPoller
from raftcluster.mail.policy.postfix import postfix_line
from raftcluster.mail.policy.protocol import (
    NO_OPINION,
    RCPT,
    Request,
    is_outgoing,
    to_action,
    unavailable_action,
)
from raftcluster.transport import sockets
from raftcluster.transport.handover import Handover
from raftcluster.transport.socket_file import SocketFile

POLICY_IDLE_SECONDS: Final = 600.0
"""Time after which an idle connection is closed. It is long because Postfix keeps its connections open."""


log = get_queued_logger("raftcluster.policy")
DEADLINE_MAX: Final = 60.0
"""Upper limit of the `deadline` in seconds. Postfix itself gives up after 100 s."""
RESERVE_SHARE: Final = 0.1
"""Maximum fraction of the deadline that is held in reserve for a stalled read.

The server gives its fallback answer when only the reserve is left. The reserve is `BRIEF_READ_SECONDS` or this fraction
of the deadline, whichever is shorter.
"""
GREYLIST_SHARE: Final = 0.95
"""Fraction of the server's timeout that the greylist may use.

It is below 1 so that the greylist's degraded verdict arrives before the server gives its own fallback answer.
"""
QUEUED_SECONDS: Final = 0.05
"""Time that a request may wait behind another on its connection before it needs a batch of its own.

The deadline of that batch counts from the request's arrival.
"""
DURATION_BOUNDS: Final = (0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0)
SOURCE: Final = "policy"
OTHER_STATES: Final = ("CONNECT", "EHLO", "HELO", "MAIL", "DATA", "BDAT", "END-OF-MESSAGE")
NOT_AT_RCPT: Final = (
    "nothing has been greylisted: the policy server decides at RCPT, and so far was asked only at {state}; "
    "put check_policy_service into smtpd_recipient_restrictions"
)
FULL: Final = (
    "the policy server has reached its limit of {limit} connections, and refuses further ones; "
    "allow Postfix fewer smtpd processes, or see with `ss -p` which other program holds connections"
)

_Answers = Sequence[Verdict | RaftclusterError | None]
"""The answers to some checks of a batch. None means that the deadline passed."""


class _Batch:
    """The checks that were submitted together."""

    __slots__ = ("asked_at", "checks", "waiting")

    def __init__(self, checks: dict[PolicyConnection, Mail], asked_at: float) -> None:
        self.asked_at = asked_at
        self.checks = checks
        self.waiting = dict(enumerate(checks.items()))
        """The checks that have no answer yet, by their index in the batch."""


class PolicyServer:
    """A Postfix policy server that listens on `inet:HOST:PORT` or `unix:/PATH`.

    `start` and `close` may be called from any thread, once each.
    """

    def __init__(
        self,
        greylist: GreylistBackend,
        listen: str,
        *,
        deadline: float = core_limits.CALL_SECONDS,
        connections: int = limits.POLICY_CONNECTIONS,
        idle_seconds: float = POLICY_IDLE_SECONDS,
        request_seconds: float = core_limits.FRAME_SECONDS,
    ) -> None:
        """Configure a server for `greylist` at the address `listen`.

        `deadline` is a hard limit in seconds. If there is no verdict shortly before it, the setting `on_unavailable`
        determines the answer.
        """
        if not 0 < deadline <= DEADLINE_MAX:
            raise Rejected(
                f"invalid deadline: {deadline} s", subject="deadline", remedy=f"above 0, at most {DEADLINE_MAX} s"
            )
        self._greylist, self._listen, self._deadline = greylist, listen, deadline
        # Seconds after which a batch is overdue.
        self._batch_timeout = deadline - min(BRIEF_READ_SECONDS, deadline * RESERVE_SHARE)
        self._intake = greylist.intake
        self._admission: CheckAdmission[_Batch] = CheckAdmission(self._batch_timeout / 2)
        self._address = parse_listen(listen)
        self._limit, self._idle_seconds, self._request_seconds = connections, idle_seconds, request_seconds
        self._connections: Collection[PolicyConnection] = ()
        self._postfix_line = cache(postfix_line)  # Cached: it may run postconf and warn on every `status`.
        self._counts: Counter[str] = Counter()
        self.durations = Latencies(DURATION_BOUNDS)
        """The time from Postfix's request to the answer."""
        self.asked_at = 0.0
        """The time of the last request in seconds since the epoch, or 0 if there was none."""
        self._problems = QuietLog(log)
        self._jobs = Supervision.current().jobs
        self._file: SocketFile | None = None
        self._handover = Handover.current()
        self._job = Job(self._jobs, "checks from Postfix are not being decided", probe=self._probe)
        self._has_seen_rcpt = False
        # The SMTP state of the first request that arrived before any request at RCPT.
        self._other_state = ""
        # The next batch.
        self._checks: dict[PolicyConnection, Mail] = {}
        # The connections in `_checks` whose request has already used up some of its time.
        self._queued: list[PolicyConnection] = []
        # The batches with unanswered checks, oldest first.
        self._batches: OrderedDict[_Batch, None] = OrderedDict()
        self._answers: deque[tuple[_Batch, Sequence[int], _Answers]] = deque()
        # The checks that were answered in this turn. They are logged together, before their answers are sent.
        self._answered: list[tuple[PolicyConnection, Mail, Verdict]] = []
        self._is_asleep = self._is_closing = False
        self._thread: threading.Thread | None = None

    def start(self) -> None:
        """Bind the sockets and start the server's thread. Raises `AddressInUse`, `MissingPrivilege` or `Refusal`."""
        thread = SupervisedPart("raftcluster-policy").new_thread(self._serve)
        with contextlib.ExitStack() as opened:
            try:
                listeners = self._open_listeners(opened)
                self._poller = PolicyPoller(
                    listeners, self._limit, self._on_request, self.warn, self._job, self._intake.count_unanswered
                )
            except OSError as error:
                raise _refusal(error, self._listen) from error
            opened.callback(self._poller.close)
            self._connections = self._poller.connections
            if self._address[1] is not None:
                # Of the addresses of a name such as `localhost`, prefer IPv4, which few sites turn off in Postfix.
                named = min(listeners, key=lambda each: each.family)
                self._listen = f"inet:{sockets.text(named.getsockname()[:2])}"
            thread.start()
            opened.pop_all()
        self._thread = thread
        log.info("policy server at %s", self.address)

    def _open_listeners(self, opened: contextlib.ExitStack) -> list[sockets.Socket]:
        """Open the listening sockets, and register their cleanup with `opened`. Raises `OSError`."""
        host, port = self._address
        if port is not None:
            listeners = self._handover.listen(self._listen, partial(open_listeners, host, port, self._limit))
            return [opened.enter_context(each) for each in listeners]
        # Access is controlled by the directory, such as Postfix's `private`.
        self._file = SocketFile(
            host, self._limit, lambda path: os.chmod(path, 0o666), self._jobs, handover=self._handover
        )
        listener = opened.enter_context(self._file.listen())
        opened.callback(self._file.close)
        return [listener]

    @property
    def address(self) -> str:
        """The listening address in Postfix's notation, with the port that was actually bound."""
        return self._listen

    def postfix_line(self) -> str:
        """Return the restriction for Postfix's main.cf."""
        return self._postfix_line(self.address, self._deadline, self._greylist.known_settings.on_unavailable)

    def stats(self) -> dict[str, int]:
        """Return the number of open connections, and the counters since startup.

        The counters include `requests`, `pass`, `defer`, `degraded`, `overdue` and `malformed`.
        """
        return {**self._counts, "connections": len(self._connections)}

    def has_room(self) -> bool:
        """Return True if a new connection would be served."""
        return len(self._connections) < self._limit

    def warnings(self) -> list[str]:
        """Return warnings for the operator.

        There is one while the server is full, and one while it has been queried only at SMTP states other than RCPT.
        """
        warnings = [] if self.has_room() else [FULL.format(limit=self._limit)]
        if self._other_state and not self._has_seen_rcpt:
            warnings.append(NOT_AT_RCPT.format(state=self._other_state))
        return warnings

    def close(self) -> None:
        """Stop listening, answer the current requests, and disconnect all clients.

        A second call does nothing, and neither does a call in a forked process.
        """
        if self._thread is not None and self._thread.is_alive():
            self._is_closing = True
            self._poller.wake()
            self._thread.join()

    def _probe(self) -> None:
        """Raise an error unless the server could accept a connection and start a check. Callable from any thread."""
        os.close(os.eventfd(0, os.EFD_CLOEXEC))  # A connection needs a free descriptor.
        self._intake.probe()

    def _post(self, batch: _Batch, indexes: Sequence[int], answers: _Answers) -> None:
        """Pass the answers of a batch to the server's thread. May be called from any thread."""
        self._answers.append((batch, indexes, answers))
        if self._is_asleep:
            self._is_asleep = False
            self._poller.wake()

    # The methods below run on the server's thread.

    def _serve(self) -> None:
        with contextlib.closing(self._job), contextlib.closing(self._poller), self._job.step():
            next_sweep = 0.0
            while not self._is_closing:
                if (now := time.monotonic()) >= next_sweep:
                    self._job.note_progress()
                    self._sweep()
                    next_sweep = now + min(1.0, self._request_seconds / 4)
                self._step(next_sweep)
            self._shut_down()

    def _step(self, until: float) -> None:
        """Run one turn of the loop: wait for events, at most until `until`, then submit requests and send answers."""
        poller, answers = self._poller, self._answers
        self._is_asleep = True  # Set before checking the queue, so that a later verdict wakes the thread.
        if self._batches:
            until = min(until, next(iter(self._batches)).asked_at + self._batch_timeout)
        readable = poller.wait(0.0 if answers or self._checks else max(0.0, until - time.monotonic()))
        self._is_asleep = False
        if readable:
            poller.read(readable, self._checks)
        if self._checks:
            checks, self._checks = self._checks, {}
            self.asked_at = time.time()
            if self._queued:
                self._submit_queued(checks)
            if checks:
                self._begin(checks, time.monotonic())
        now = time.monotonic()
        while answers:
            batch, indexes, verdicts = answers.popleft()
            self._admission.note_decided(batch, now)
            self._answer(now, batch, indexes, verdicts)
        if now >= until:
            self._answer_overdue(now)
        if self._answered:
            self._log_answered()
        if self._admission.waiting:
            for batch in self._admission.admit(now):
                self._submit(batch)
        if poller.unflushed:
            poller.flush()

    def _answer_overdue(self, now: float) -> None:
        for batch in list(takewhile(lambda each: now >= each.asked_at + self._batch_timeout, self._batches)):
            self._admission.note_overdue(batch, now)
            self._answer(now, batch, list(batch.waiting), [None] * len(batch.waiting))

    def _on_request(self, connection: PolicyConnection, request: Request) -> str | None:
        """Return the action for a request, or None for a mail to check, which joins the next batch."""
        if isinstance(request, Mail):
            self._checks[connection] = request
            if time.monotonic() - connection.arrived_at >= QUEUED_SECONDS:
                self._queued.append(connection)
            return None
        self._counts["requests"] += 1
        self._counts["no_opinion"] += 1
        self.asked_at = time.time()
        if is_outgoing(request):
            self._greylist.correspondents.submit(request.get("sender", ""), request.get("recipient", ""))
        elif not self._has_seen_rcpt:
            self._record_state(request.get("protocol_state", ""))
        return NO_OPINION

    def _submit_queued(self, checks: dict[PolicyConnection, Mail]) -> None:
        """Submit each check that waited behind another request as its own batch, and remove it from `checks`.

        The deadline of each such batch counts from the arrival of its request.
        """
        for connection in self._queued:
            if connection in checks:
                self._begin({connection: checks.pop(connection)}, connection.arrived_at)
        self._queued.clear()
        self._batches = OrderedDict.fromkeys(sorted(self._batches, key=attrgetter("asked_at")))

    def _begin(self, checks: dict[PolicyConnection, Mail], asked_at: float) -> None:
        """Submit the checks as one batch. Under overload, each one that needs the cluster waits for admission."""
        self._counts["requests"] += len(checks)
        self._has_seen_rcpt = True
        if not self._admission.is_overloaded(time.monotonic()):
            self._submit(self._add_batch(checks, asked_at))
            return
        for connection, mail in checks.items():
            batch = self._add_batch({connection: mail}, asked_at)
            if self._needs_cluster(mail):
                self._admission.waiting[batch] = None
            else:
                self._submit(batch)

    def _needs_cluster(self, mail: Mail) -> bool:
        try:
            return self._intake.needs_record(mail)
        except Exception:  # noqa: BLE001 - `_submit` meets the same error, and handles it.
            return False

    def _add_batch(self, checks: dict[PolicyConnection, Mail], asked_at: float) -> _Batch:
        batch = _Batch(checks, asked_at)
        self._batches[batch] = None
        return batch

    def _submit(self, batch: _Batch) -> None:
        checks = batch.checks
        end = batch.asked_at + self._batch_timeout * GREYLIST_SHARE
        try:
            # The server enforces the deadline and logs the answers itself, since they may differ from the verdicts.
            self._intake.submit(partial(self._post, batch), [*checks.values()], end)
        except RaftclusterError as error:
            self._post(batch, range(len(checks)), [error] * len(checks))
        except Exception as error:  # noqa: BLE001 - it is logged
            del self._batches[batch]
            batch.waiting.clear()
            self._admission.note_decided(batch, time.monotonic())
            self._counts["requests"] -= len(checks)
            for connection, mail in checks.items():
                if len(checks) > 1:  # Retry singly: one bad mail must not close the other connections.
                    self._begin({connection: mail}, batch.asked_at)
                elif connection in self._connections:
                    self._poller.fail(connection, error)

    def warn(self, kind: str, message: str) -> None:
        """Count a problem, and log it at most once a minute per kind, so that no client or outage floods the log."""
        self._counts[kind] += 1
        self._problems.warning(f"policy client: {message}", kind)

    def _record_state(self, state: str) -> None:
        self._has_seen_rcpt = state == RCPT
        if state in OTHER_STATES and not self._other_state:
            self._other_state = state
            log.warning(NOT_AT_RCPT.format(state=state))

    def _answer(self, now: float, batch: _Batch, indexes: Sequence[int], answers: _Answers) -> None:
        """Queue the answers to part of a batch on the connections that are still waiting."""
        waiting, counts, connections, answered = batch.waiting, self._counts, self._connections, self._answered
        earlier = len(answered)
        knows_settings = self._intake.knows_settings
        postpones = self._handover.postpones()
        for index, answer in zip(indexes, answers, strict=True):
            if index not in waiting:
                continue
            connection, mail = waiting.pop(index)
            if connection not in connections:
                continue
            if postpones and _is_fallback(answer):
                self._poller.pause_accepting()
                self._handover.keep_waiting(connection.socket)
                self._poller.disconnect(connection, None)
                continue
            if answer is WITHOUT_SETTINGS or not (knows_settings or isinstance(answer, Verdict | Rejected)):
                self.warn("degraded", "the node does not know the settings yet; Postfix takes its default action")
                self._poller.disconnect(connection, WITHOUT_SETTINGS.reason)
                continue
            try:
                if isinstance(answer, Verdict):
                    verdict, action = answer, to_action(answer)
                    counts[verdict.action] += 1
                    if verdict.training:
                        counts["training"] += 1
                    if verdict.degraded:
                        self.warn("degraded", f"{verdict.reason}: answered without the cluster, {verdict.action}")
                else:
                    verdict, action = self._without_verdict(answer)
                connection.answer(action, now)
            except Exception as error:  # noqa: BLE001 - it is logged
                self._poller.fail(connection, error)
            else:
                answered.append((connection, mail, verdict))
        if not waiting:
            self._batches.pop(batch, None)
        self.durations.observe(now - batch.asked_at, len(answered) - earlier)
        self._intake.durations.observe(now - batch.asked_at, len(answered) - earlier)

    def _log_answered(self) -> None:
        """Log this turn's verdicts, and have their answers sent. If that fails, close the connections instead."""
        answered, mails, verdicts = zip(*self._answered, strict=True)
        self._answered.clear()
        self._poller.unflushed.update(answered)
        try:
            self._intake.log_verdicts(mails, verdicts, SOURCE)
        except Exception as error:  # noqa: BLE001 - it is logged
            self._intake.count_unanswered("error", len(answered))
            for connection in answered:
                connection.unsent = b""
                self._poller.fail(connection, error)
        else:
            self._job.note_success()

    def _without_verdict(self, error: RaftclusterError | None) -> tuple[Verdict, str]:
        """Return the server's fallback verdict and its action, after an error or once the deadline has passed."""
        is_invalid = isinstance(error, Rejected)
        chosen: Action = PASS if is_invalid else self._greylist.known_settings.without_cluster()
        if is_invalid:  # An invalid request stays invalid, so deferring would block the mail forever.
            self.warn("rejected", f"{error}; passed without greylisting")
        else:
            self.warn("overdue", f"{error or 'the node does not answer'}: answered without the cluster, {chosen}")
        reason = "overdue" if error is None else error.code
        return Verdict(action=chosen, reason=reason, degraded=True), unavailable_action(chosen)

    def _sweep(self) -> None:
        now = time.monotonic()
        for connection in list(self._connections):
            if reason := connection.overdue(now, self._request_seconds):
                self.warn("unended", f"the client {reason}; it is disconnected")
                self._poller.disconnect(connection)
            elif connection.is_idle(now, self._idle_seconds):
                self._counts["idle"] += 1
                self._poller.disconnect(connection)
        if self._file is not None and (listener := self._file.renew()) is not None:
            self._poller.replace_listeners(listener)
        self._poller.close_silent(now)
        if not self._handover.postpones():
            self._poller.resume_accepting()

    def _shut_down(self) -> None:
        if self._file is not None:
            self._file.close()
        self._poller.stop_listening()
        for connection in list(self._connections):
            if self._handover.is_changing:
                self._handover.keep_waiting(connection.socket)
            if connection.is_checking:
                connection.has_eof = True
                self._poller.update(connection)
            else:
                self._poller.disconnect(connection)
        end = time.monotonic() + self._deadline
        while self._connections and time.monotonic() < end:
            self._step(end)


def _is_fallback(answer: Verdict | RaftclusterError | None) -> bool:
    """Return True if the cluster has not decided a valid request."""
    return answer.degraded if isinstance(answer, Verdict) else not isinstance(answer, Rejected)


def parse_listen(listen: str) -> tuple[str, int | None]:
    """Parse `inet:HOST:PORT` into (host, port), or `unix:/PATH` into (path, None). Raises `Rejected`."""
    kind, _, rest = listen.partition(":")
    if kind == "unix" and rest.startswith("/"):
        return rest, None
    if kind == "inet":
        with contextlib.suppress(Rejected):
            return to_address(with_brackets(rest), "policy")
    spelling = "unix:/PATH, with an absolute path" if kind == "unix" or "/" in kind else spell_address(listen, "inet:")
    raise Rejected(f"{listen!r} is not inet:HOST:PORT or unix:/PATH", subject=listen, remedy=f"write {spelling}")


def _refusal(error: OSError, listen: str) -> Refusal:
    if error.errno in (errno.EADDRINUSE, errno.EADDRNOTAVAIL):
        remedy = "choose another with --policy, and name that in the mail server's configuration"
        if error.errno == errno.EADDRINUSE:
            remedy = f"stop the process that has this address (`ss -lnp` shows it), or {remedy}"
        return AddressInUse(f"cannot listen at {listen}: {error.strerror}", subject=listen, remedy=remedy)
    if error.errno in (errno.EACCES, errno.EPERM):
        folder = "use a folder of the node's user: install -d -o USER -g postfix -m 750 /var/spool/postfix/raftcluster"
        remedy = folder if listen.startswith("unix:") else "choose a port above 1023, or run as root"
        return MissingPrivilege(f"not permitted to listen at {listen}: {error.strerror}", subject=listen, remedy=remedy)
    return Refusal(f"cannot listen at {listen}: {error.strerror or error}", subject=listen)
