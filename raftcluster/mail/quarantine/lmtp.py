"""One LMTP connection (RFC 2033) from Postfix. Only a node that listens for LMTP imports this module, and aiosmtpd.

The server announces DSN, SMTPUTF8 and 8BITMIME, because Postfix would otherwise send notices and bounces to sender
addresses, which are often forged. For the same reason, only mail that can never be held gets a 5xx reply. aiosmtpd
rejects the DSN parameters and rewrites addresses, so we implement MAIL and RCPT ourselves. We also implement DATA,
because aiosmtpd would keep an object per line.

The server announces PIPELINING because LMTP requires that extension, and amavis insists on it.
"""

from __future__ import annotations

import asyncio
import re
import sys
import warnings
from collections import defaultdict
from collections.abc import Callable
from contextlib import suppress
from typing import Any, Final

from raftcluster import codec
from raftcluster.errors import RaftclusterError, Rejected, TryAgain
from raftcluster.internal import limits as core_limits
from raftcluster.internal.concurrency.jobs import Job
from raftcluster.internal.concurrency.threads import ThreadPool
from raftcluster.internal.reporting.loggers import get_logger, queue_foreign_loggers
from raftcluster.internal.system import forks
from raftcluster.internal.throttling.quiet_log import QuietLog
from raftcluster.internal.waiting.call_progress import reporting_progress
from raftcluster.mail.quarantine import limits
from raftcluster.mail.quarantine.envelope import Envelope
from raftcluster.mail.quarantine.incoming import BUSY, DataDecoder, Hold, IncomingMessage, Intake
from raftcluster.mail.quarantine.rules import QuarantineFull

with warnings.catch_warnings():
    # aiosmtpd imports `typing.ByteString`, which is deprecated. That must not stop a node under `-W error`.
    warnings.filterwarnings("ignore", ".*ByteString", DeprecationWarning)
    from aiosmtpd.lmtp import LMTP

log = get_logger("raftcluster.quarantine")

_ARGUMENT: Final = re.compile(r'(FROM|TO): ?<((?:"(?:[^"\\]|\\.)*"|[^">])*)>((?: .*)?)', re.IGNORECASE)
LMTP_CONNECTIONS: Final = 128
"""Maximum number of open LMTP connections. By default, Postfix opens up to 20."""
_LINE_BYTES: Final = 4 * core_limits.KIB
"""Maximum length of a command: enough for the longest address with all parameters."""

queue_foreign_loggers("mail.log")  # aiosmtpd's logger


class LmtpConnection(LMTP):
    """One connection from Postfix. aiosmtpd's `envelope` is only used to track the order of commands."""

    line_length_limit = 2 * _LINE_BYTES
    """Maximum size of a command line and of the read-ahead buffer. The lines of a message may have any length."""

    def __init__(
        self,
        hold: Hold,
        intake: Intake,
        deferrals: QuietLog,
        threads: ThreadPool,
        job: Job,
        loop: asyncio.AbstractEventLoop,
        connections: dict[LmtpConnection, None],
    ) -> None:
        """Set up the state of a new connection.

        `connections` holds all open connections, ordered by the start of their last transaction, oldest first.
        """
        super().__init__(
            _Handler(deferrals, job),
            data_size_limit=limits.QUARANTINE_MESSAGE_BYTES,
            enable_SMTPUTF8=True,
            hostname="localhost",
            ident="LMTP",
            loop=loop,
        )
        self.command_size_limits = defaultdict(lambda: _LINE_BYTES)
        self._hold = hold
        self._intake = intake
        self._threads = threads
        self._job = job
        self._deferrals = deferrals
        self.held = Envelope("")
        self._bytes = 0
        self._connections = connections
        self.has_message = False
        """True while a message is being read or stored."""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Register the connection, and close the oldest idle one if there are too many.

        This keeps idle clients from exhausting the file descriptors or locking Postfix out.
        """
        forks.release(transport.get_extra_info("socket").fileno())
        super().connection_made(transport)
        self._connections[self] = None
        if len(self._connections) > LMTP_CONNECTIONS:
            next(each for each in self._connections if not each.has_message).evict()

    def connection_lost(self, error: Exception | None) -> None:
        self._connections.pop(self, None)
        super().connection_lost(error)

    def evict(self) -> None:
        """Close the connection with a temporary failure, even if its client does not read."""
        del self._connections[self]
        self._deferrals.warning(f"more than {LMTP_CONNECTIONS} LMTP connections; the oldest idle one is closed", "421")
        assert isinstance(self.transport, asyncio.Transport)
        self.transport.write(b"421 4.3.2 too many connections, try again later\r\n")
        self.transport.abort()

    async def smtp_MAIL(self, arg: str | None) -> None:  # noqa: N802
        if self in self._connections:
            self._connections[self] = self._connections.pop(self)
        if not await self.check_helo_needed("LHLO"):
            await self.push(self._answer(self._mail, "FROM", arg, "5.1.7"))

    async def smtp_RCPT(self, arg: str | None) -> None:  # noqa: N802
        await self.push(self._answer(self._rcpt, "TO", arg, "5.1.3"))

    async def smtp_VRFY(self, arg: str | None) -> None:  # noqa: N802
        """Answer VRFY without parsing the address.

        aiosmtpd's address parser can raise errors, which would be counted as failures of the node.
        """
        await self.push("252 2.0.0 the address is not verified")

    async def smtp_DATA(self, arg: str | None) -> None:  # noqa: N802
        assert self.envelope is not None
        if not self.envelope.rcpt_tos:
            await self.push("503 5.5.1 RCPT comes first")
        elif arg:
            await self.push("501 5.5.4 the syntax is DATA")
        elif self._intake.is_busy():
            self._job.note_failure(BUSY)
            await self.push(_deferral(self._deferrals, "451 4.3.2", BUSY))
        else:
            self.has_message = True
            try:
                with self._intake.message() as message:
                    await self.push("354 End data with <CR><LF>.<CR><LF>")
                    await self._read(message)
                    assert self._timeout_handle is not None
                    self._timeout_handle.cancel()  # It is meant for an idle client, but the client now waits for us.
                    reply = await self._store(message)
                    self._reset_timeout()
            finally:
                self.has_message = False
            self._set_post_data_state()  # type: ignore[no-untyped-call]
            await self.push("\r\n".join([reply] * len(self.held.recipients)))  # LMTP answers for each recipient.

    async def _read(self, message: IncomingMessage) -> None:
        """Read up to the terminating dot. aiosmtpd cancels this task if the connection closes first."""
        decoder = DataDecoder()
        while decoder.rest is None:
            # Drain the reader completely, so that the bytes fed back below stay in order.
            block = await self._reader.read(sys.maxsize)
            if not block:
                raise ConnectionResetError("the connection was closed in the middle of a message")
            message.append(decoder.decode(block))
        self._reader.feed_data(decoder.rest)

    async def _store(self, message: IncomingMessage) -> str:
        """Hold a completely received message, and return the LMTP reply."""
        if message.is_too_large:
            text = f"the message has {message.size} bytes, but the limit is {limits.QUARANTINE_MESSAGE_BYTES}"
            return _refusal("552 5.3.4", text)
        if message.is_dropped:
            return _deferral(self._deferrals, "452 4.3.1", "the messages that are arriving at once are too large")
        try:
            async with self._intake.memory_for(message):
                message_id = await self.loop.run_in_executor(self._threads, self._load_and_hold, message)
            self._job.note_success()
            return f"250 2.0.0 held as {message_id}"
        except Exception as error:  # noqa: BLE001 - aiosmtpd would leave the transaction open, and refuse the next one.
            return await self.handle_exception(error)

    def _load_and_hold(self, message: IncomingMessage) -> str:
        with self._job.step(), reporting_progress(self._job.note_progress), message.content() as content:
            return self._hold(self.held, content)

    def _answer(self, command: Callable[[str, dict[str, str]], str], word: str, arg: str | None, status: str) -> str:
        found = _ARGUMENT.fullmatch(arg or "")
        if found is None or found[1].upper() != word:
            return f"501 5.5.4 the syntax is {word}:<address>"
        pairs = (each.partition("=") for each in found[3].split(" "))
        try:
            return command(found[2], {name.upper(): value for name, _, value in pairs})
        except Rejected as error:
            return _refusal(f"553 {status}", error.message)

    def _mail(self, sender: str, given: dict[str, str]) -> str:
        assert self.envelope is not None
        if self.envelope.mail_from:
            return "503 5.5.1 MAIL was given before"
        ret, envid = (_valid(lambda **one: Envelope("", **one), name, given) for name in ("ret", "envid"))
        self.held = Envelope(sender, ret=ret, envid=envid, smtputf8="SMTPUTF8" in given)
        self.envelope.mail_from, self._bytes = sender or "<>", 0
        return "250 2.1.0 Ok"

    def _rcpt(self, address: str, given: dict[str, str]) -> str:
        assert self.envelope is not None
        if not self.envelope.mail_from:
            return "503 5.5.1 MAIL comes first"
        is_large = self._bytes > limits.QUARANTINE_ENVELOPE_BYTES - 2 * _LINE_BYTES
        if is_large or len(self.envelope.rcpt_tos) >= limits.QUARANTINE_RECIPIENTS:
            return "452 4.5.3 too many recipients for one transaction"
        orcpt, notify = (
            _valid(lambda **one: Envelope("").rcpt("a", **one), name, given) for name in ("orcpt", "notify")
        )
        self.held.rcpt(address, orcpt=orcpt, notify=notify)
        self._bytes += len(codec.pack(list(self.held.recipients[-1])))
        self.envelope.rcpt_tos.append(address)
        return "250 2.1.5 Ok"


class _Handler:
    """The hooks that aiosmtpd calls."""

    def __init__(self, deferrals: QuietLog, job: Job) -> None:
        self._job = job
        self._deferrals = deferrals

    async def handle_EHLO(  # noqa: N802
        self, connection: LmtpConnection, session: Any, envelope: Any, name: str, replies: list[str]
    ) -> list[str]:
        session.host_name = name
        return [*replies[:-1], "250-PIPELINING", "250-ENHANCEDSTATUSCODES", "250 DSN"]

    async def handle_exception(self, error: Exception) -> str:
        if not isinstance(error, RaftclusterError):
            log.error("a message was not held", exc_info=error)
        # A client may hang up at any time, and a full quarantine has its own alarm. `TryAgain` is a pause that the
        # cluster has decided on, as during a removal, and an alarm would outlast it.
        if not isinstance(error, ConnectionError | QuarantineFull | TryAgain):
            self._job.note_failure(error)
        return _deferral(self._deferrals, "451 4.3.0", str(error), cause=getattr(error, "code", ""))


def _valid(check: Callable[..., object], name: str, given: dict[str, str]) -> str:
    """Return the value of the DSN parameter `name`, or "" if it is missing or malformed.

    A malformed parameter is no reason to bounce a message.
    """
    with suppress(Rejected):
        check(**{name: (value := given.get(name.upper(), ""))})
        return value
    return ""


def _refusal(code: str, text: str) -> str:
    """Log why a message is permanently rejected, and return the LMTP reply.

    The reply omits the details, because a bounce would quote the reply.
    """
    log.warning("%s", _not_held(code, text))
    return f"{code} {'message too large' if code.startswith('552') else 'invalid address'}"


def _deferral(deferrals: QuietLog, code: str, text: str, cause: str = "") -> str:
    """Log why a message is temporarily rejected, and return a generic reply, after which Postfix will retry.

    Each cause is logged at most once a minute.
    """
    deferrals.warning(_not_held(code, text), kind=f"{code} {cause}")
    return f"{code} temporary failure, try again later"


def _not_held(code: str, text: str) -> str:
    return f"not held: {code} {text.encode('unicode_escape').decode():.600}"
