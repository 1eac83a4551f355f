"""The Postfix policy delegation protocol, and the conversion of its requests to greylist checks.

The protocol is described in Postfix's SMTPD_POLICY_README. This module is pure.

A request is a sequence of `name=value` lines and an empty line; a connection carries any number of requests. The answer
to each is an `action=...` line and an empty line. Lines of a request may end in CR LF, as telnet's do.

1. Attributes come in any order. Unknown ones are ignored, and if a name is repeated, the last value wins.
2. A value may be empty and may contain any byte but a line feed. Bytes that are not UTF-8 become `\\xNN`, so the string
   can be encoded again.
3. Malformed input (a line without `=` or without a name, a line or request beyond the limits, an empty request) closes
   the connection without an answer, because the protocol has no error responses.
"""

import re
from collections.abc import Mapping
from functools import lru_cache
from typing import Final

from raftcluster.errors import FrameError
from raftcluster.mail.greylist import limits as greylist_limits
from raftcluster.mail.greylist.machine.check import Mail
from raftcluster.mail.greylist.machine.rules import DEFER, PASS
from raftcluster.mail.greylist.machine.settings import Unavailable
from raftcluster.mail.greylist.verdict import Verdict

POLICY_LINE_BYTES: Final = 8_192
"""Maximum length of one attribute line in a policy request."""
POLICY_ATTRIBUTES: Final = 100
"""Maximum number of attributes in a policy request."""


REQUEST_BYTES: Final = 8 * POLICY_LINE_BYTES
NO_OPINION: Final = "DUNNO"
"""The action that makes Postfix continue with its other restrictions."""
UNKNOWN: Final = "unknown"
"""Postfix's placeholder for a client without a verified name, and for an address that a proxy withheld.

For a client without a verified name, Exim sends no name instead of this placeholder.
"""
NO_ADDRESS: Final = "0.0.0.0"
ACCESS_POLICY: Final = "smtpd_access_policy"
RCPT: Final = "RCPT"
OUTGOING: Final = "outgoing"
_MAIL_ATTRIBUTES: Final = frozenset(
    {"request", "protocol_state", "sasl_username", "policy_context"}
    | {"client_address", "client_name", "helo_name", "sender", "recipient", "instance"}
)
"""The attributes that `to_mail` reads."""
_LAYOUTS_KEPT: Final = 4
"""Maximum number of layouts that are compiled. None is ever replaced, so no client can keep the server compiling."""
Attributes = Mapping[str, str]
Request = Mail | Attributes
"""A parsed request: the mail to check, or the raw attributes if the request has no mail to check."""

assert 2 * greylist_limits.ADDRESS_BYTES < REQUEST_BYTES, (
    "a sender and a recipient of the greatest length fit one request"
)


class Parser:
    """An incremental parser for the requests on one connection.

    Call `feed` with the received bytes, and then `next` until it returns None. Not thread-safe.
    """

    def __init__(self) -> None:
        self._buffer = bytearray()
        # Length of the buffer's prefix that is known to contain no line feed.
        self._scanned = 0
        self._attributes: dict[str, str] = {}
        # Lines and bytes of the current request that have been parsed so far.
        self._lines = self._bytes = 0
        self._error: FrameError | None = None

    @property
    def is_unfinished(self) -> bool:
        """Whether part of a request has arrived. Meaningful only after `next` has returned None."""
        return bool(self._buffer) or self._lines > 0

    @property
    def has_policy_request(self) -> bool:
        """Whether the incomplete or malformed input declares itself a policy request. A port scan's input does not."""
        return self._attributes.get("request") == ACCESS_POLICY

    def feed(self, data: bytes | bytearray | memoryview) -> None:
        """Add received bytes."""
        self._buffer += data

    def next(self) -> Attributes | None:
        """Return the next complete request, or None.

        Raises `FrameError` for malformed input, and on every call after that.
        """
        if self._error is not None:
            raise self._error
        try:
            return self._next()
        except FrameError as error:
            self._error = error
            self._buffer.clear()
            raise

    def _next(self) -> Attributes | None:
        buffer, start = self._buffer, 0
        while (end := buffer.find(b"\n", max(start, self._scanned))) >= 0:
            line = bytes(buffer[start:end])
            start = end + 1
            if line in (b"", b"\r"):
                del buffer[:start]
                self._scanned = 0
                return self._finish()
            self._parse_line(line)
        del buffer[:start]
        self._scanned = len(buffer)
        self._bound(0 if buffer == b"\r" else self._scanned)
        return None

    def _parse_line(self, line: bytes) -> None:
        self._bound(len(line))
        self._bytes += len(line) + 1
        self._lines += 1
        if self._lines > POLICY_ATTRIBUTES:
            raise _malformed(f"more than {POLICY_ATTRIBUTES} attributes")
        if not _add_attributes(self._attributes, _to_text(line.removesuffix(b"\r"))):
            raise _malformed(f"not a name=value line: {line[:80]!r}")

    def _bound(self, line_bytes: int) -> None:
        if line_bytes > POLICY_LINE_BYTES:
            raise _malformed(f"a line longer than {POLICY_LINE_BYTES} bytes")
        if self._bytes + line_bytes > REQUEST_BYTES:
            raise _malformed(f"a request longer than {REQUEST_BYTES} bytes")

    def _finish(self) -> Attributes:
        if not self._attributes:
            raise _malformed("an empty request")
        attributes, self._attributes, self._lines, self._bytes = self._attributes, {}, 0, 0
        return attributes


class WholeRequestParser:
    """Parses the reads that hold exactly one small, well-formed request without carriage returns. Not thread-safe.

    Such a read needs no `Parser`. A mail server sends the same attributes in the same order each time, so this class
    remembers such a *layout* as a regular expression. That parses the next mail in half the time.
    """

    def __init__(self) -> None:
        self._layouts: dict[tuple[str, ...], re.Pattern[str]] = {}

    def parse(self, data: bytes) -> Request | None:
        """Return the request in `data`, or None if this read needs a `Parser`."""
        if len(data) > POLICY_LINE_BYTES or data.find(b"\r") >= 0:
            return None
        text = _to_text(data)
        for layout in self._layouts.values():
            if (found := layout.fullmatch(text)) and (mail := to_mail(found.groupdict())):
                return mail
        attributes: dict[str, str] = {}
        if not text.endswith("\n\n") or not 0 < _add_attributes(attributes, text[:-2]) <= POLICY_ATTRIBUTES:
            return None
        if (mail := to_mail(attributes)) is None:
            return attributes
        if len(self._layouts) < _LAYOUTS_KEPT and (names := tuple(attributes)) not in self._layouts:
            self._layouts[names] = _compile_layout(names)
        return mail


def _compile_layout(names: tuple[str, ...]) -> re.Pattern[str]:
    """Return a pattern for a request with these attributes, which captures those that `to_mail` reads."""
    lines = (f"{name}=(?P<{name}>.*+)\n" if name in _MAIL_ATTRIBUTES else f"{re.escape(name)}=.*+\n" for name in names)
    return re.compile("".join(lines) + "\n")


def _to_text(data: bytes) -> str:
    return data.decode("utf-8", "backslashreplace")


def _add_attributes(attributes: dict[str, str], lines: str) -> int:
    """Add the attributes in these lines. Return the number of lines, or 0 if one is malformed."""
    texts = lines.split("\n")
    for text in texts:
        name, equals, value = text.partition("=")
        if not (name and equals):
            return 0
        attributes[name] = value
    return len(texts)


@lru_cache(maxsize=512)  # Most answers differ only in the seconds remaining.
def response(action: str) -> bytes:
    """Return the bytes that answer a request with this action.

    Raises `ValueError` for an empty action, or one with a control character, which would end the answer early.
    """
    if not action or not action.isprintable():
        raise ValueError(f"{action!r} is not a valid action")
    return b"action=" + action.encode("utf-8") + b"\n\n"


def to_mail(attributes: Attributes) -> Mail | None:
    """Return the mail to be checked if the request is about a recipient (RCPT TO) of incoming mail.

    Returns None for any other request, and for one that lacks the client's address or the recipient.
    """
    get = attributes.get
    if get("request") != ACCESS_POLICY or get("protocol_state") != RCPT or is_outgoing(attributes):
        return None
    client, recipient = get("client_address"), get("recipient")
    if not client or not recipient:
        return None
    name, sender, instance = get("client_name"), get("sender", ""), get("instance") or None
    client, name = NO_ADDRESS if client == UNKNOWN else client, UNKNOWN if name == "" else name or ""
    return Mail(client, name, sender, recipient, instance, False, False, get("helo_name", ""))


def is_outgoing(attributes: Attributes) -> bool:
    """Return whether the request is about mail from a local user.

    That is the case if the client has authenticated, or if main.cf sets `policy_context=outgoing`.
    """
    return bool(attributes.get("sasl_username")) or attributes.get("policy_context") == OUTGOING


def has_policy_request(data: bytes) -> bool:
    """Return True if a connection's first bytes declare it a policy request. Those of a port scan do not."""
    return f"request={ACCESS_POLICY}".encode() in data


def to_action(verdict: Verdict) -> str:
    """Return Postfix's action for a verdict."""
    if verdict.action == PASS:
        return f"PREPEND {verdict.header}" if verdict.header else NO_OPINION
    return f"DEFER_IF_PERMIT {'4.3.0' if verdict.degraded else '4.2.0'} {verdict.text}"


def unavailable_action(on_unavailable: Unavailable) -> str:
    """Return Postfix's action for when there is no verdict, according to the setting `on_unavailable`."""
    if on_unavailable != DEFER:
        return NO_OPINION
    return "DEFER_IF_PERMIT 4.3.0 Greylisting is temporarily unavailable, please try again later"


def _malformed(reason: str) -> FrameError:
    return FrameError(reason, subject="policy request")
