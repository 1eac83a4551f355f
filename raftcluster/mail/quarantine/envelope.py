"""The envelope of an SMTP transaction: sender, recipients and their DSN parameters.

Addresses are kept verbatim, as the bytes between the angle brackets, and are sent in the same way when the message is
released. A character that cannot occur there, such as a line feed or closing bracket, is rejected here.

RFC 5321 (4.1.2 addresses, 4.5.3.1 sizes), RFC 3461 (RET, ENVID, NOTIFY, ORCPT), RFC 6531 (SMTPUTF8), RFC 6533 (ORCPT in
UTF-8).

This module is pure: it uses no clock and does no input or output.
"""

import re
from typing import Final, NamedTuple, Self

from raftcluster.codec import Value
from raftcluster.errors import Rejected
from raftcluster.mail.quarantine import limits

QUARANTINE_ADDRESS_BYTES: Final = 1_024
"""Maximum length of an address.

RFC 5321 (4.5.3.1.3) requires support for 256 bytes. An address longer than our limit would not fit in an SMTP command.
"""
QUARANTINE_ORCPT: Final = 500
"""Maximum length of the ORCPT parameter, in characters (RFC 3461, 4.2)."""
QUARANTINE_ENVID: Final = 100
"""Maximum length of the ENVID parameter, in characters (RFC 3461, 4.4)."""


_PATH: Final = re.compile(rb'(?:"(?:[ !#-\[\]-~\x80-\xff]|\\[ -~\x80-\xff])*"|[!#-;=?-\[\]-~\x80-\xff])*')
"""A valid address: no control characters; spaces, angle brackets and backslashes only in a quoted string."""
_XTEXT: Final = re.compile(r"(?:[!-*,-<>-~]|\+[0-9A-F]{2})+", re.ASCII)
_UTF8_TEXT: Final = re.compile(r"(?:[!-*,-<>-~\u00a1-\U0010ffff]|\+[0-9A-F]{2})+")
_ESCAPE: Final = re.compile(r"\+[0-9A-Fa-f]{2}")
_TYPE: Final = re.compile(r"[A-Za-z0-9-]+", re.ASCII)
_NOTIFY: Final = frozenset({"SUCCESS", "FAILURE", "DELAY"})


class Recipient(NamedTuple):
    """A recipient that the server accepted."""

    address: bytes
    orcpt: str
    """The original recipient as `TYPE;ADDRESS`, such as `rfc822;b@example.org`. Empty if the client gave none."""
    notify: str
    """NEVER, or a comma-separated subset of SUCCESS, FAILURE and DELAY; empty when the client gave none."""


class Envelope:
    """The sender and the recipients of an SMTP transaction.

    Create it at MAIL, and call `rcpt` for each RCPT that is accepted. Addresses are kept byte for byte. Only one thread
    at a time may use an envelope.
    """

    def __init__(self, sender: str | bytes, *, ret: str = "", envid: str = "", smtputf8: bool = False) -> None:
        """Create an envelope from the values of the MAIL command.

        Args:
            sender: The address without its angle brackets. Empty for the null sender.
            ret: The RET parameter, `FULL` or `HDRS`, if the client gave it.
            envid: The ENVID parameter as the client wrote it, if it gave one.
            smtputf8: Whether the client gave the SMTPUTF8 parameter.

        Raises:
            Rejected: A value is not valid in MAIL.
        """
        self.sender = _path("sender", sender, empty=True)
        if ret.upper() not in ("", "FULL", "HDRS"):
            raise Rejected(f"{ret!a:.80} is no value of RET", subject="ret", remedy="FULL or HDRS")
        self.ret = ret.upper()
        self.envid = _envid(_to_xtext(envid))
        self.smtputf8 = bool(smtputf8)
        self._recipients: list[Recipient] = []

    @property
    def recipients(self) -> tuple[Recipient, ...]:
        """The recipients in the order of RCPT. `Quarantine.release` counts them from 1."""
        return tuple(self._recipients)

    def rcpt(self, address: str | bytes, *, orcpt: str = "", notify: str = "") -> int:
        """Add a recipient from the values of the RCPT command.

        Args:
            address: The address without its angle brackets.
            orcpt: The ORCPT parameter, such as `rfc822;b@example.org`, if the client gave it.
            notify: The NOTIFY parameter, such as `NEVER` or `FAILURE,DELAY`, if the client gave it.

        Returns:
            The number of the recipient, counted from 1.

        Raises:
            Rejected: A value is not valid in RCPT, or there are already 1,000 recipients. The envelope is unchanged.
        """
        kind, semicolon, text = orcpt.partition(";")
        return self._add(address, kind + semicolon + _to_xtext(text), notify)

    def _add(self, address: str | bytes, orcpt: str, notify: str) -> int:
        if len(self._recipients) >= limits.QUARANTINE_RECIPIENTS:
            raise Rejected(
                f"{limits.QUARANTINE_RECIPIENTS} recipients are all that one message may have", subject="rcpt"
            )
        self._recipients.append(Recipient(_path("recipient", address), _orcpt(orcpt), _notify(notify)))
        return len(self._recipients)

    @property
    def needs_utf8(self) -> bool:
        """Whether the client has declared SMTPUTF8, or an address is not ASCII."""
        return self.smtputf8 or not all(map(bytes.isascii, (self.sender, *(each.address for each in self._recipients))))

    def values(self) -> list[Value]:
        """Return the fields as plain values."""
        recipients = [list(each) for each in self._recipients]
        return [self.sender, self.ret, self.envid, self.smtputf8, recipients]

    @classmethod
    def of(cls, values: Value) -> Self:
        """Build an envelope from the result of `values`. Raises `Rejected` if it is malformed."""
        match values:
            case [bytes(sender), str(ret), str(envid), bool(smtputf8), list(recipients)]:
                made = cls(sender, ret=ret, smtputf8=smtputf8)
                made.envid = _envid(envid)
                for each in recipients:
                    match each:
                        case [bytes(address), str(orcpt), str(notify)]:
                            made._add(address, orcpt, notify)
                        case _:
                            raise Rejected("malformed recipient of an envelope", subject="envelope")
                if made.values() == values:
                    return made
        raise Rejected("malformed envelope", subject="envelope")


def _path(what: str, address: str | bytes, *, empty: bool = False) -> bytes:
    """Return an address as the bytes between the brackets of MAIL or RCPT."""
    try:
        verbatim = address.encode("utf-8", "surrogateescape") if isinstance(address, str) else address
    except UnicodeEncodeError:
        verbatim = b"\0"
    if type(verbatim) is not bytes or (not verbatim and not empty):
        raise Rejected(f"a {what} is an address, not {address!a:.80}", subject=what)
    if len(verbatim) > QUARANTINE_ADDRESS_BYTES:
        most = QUARANTINE_ADDRESS_BYTES
        raise Rejected(f"a {what} of {len(verbatim)} bytes, at most {most} can be said", subject=what)
    if not _PATH.fullmatch(verbatim):
        raise Rejected(
            f"{verbatim!a:.80} cannot stand in MAIL or RCPT",
            subject=what,
            remedy="give what stood between the angle brackets, without them",
        )
    return verbatim


def _to_xtext(text: str) -> str:
    """Return the standard spelling of a parameter. Postfix also accepts `=` and lowercase hex, so clients send them."""
    return _ESCAPE.sub(lambda found: found[0].upper(), text).replace("=", "+3D")


def _envid(envid: str) -> str:
    if envid and (len(envid) > QUARANTINE_ENVID or not _XTEXT.fullmatch(envid)):
        raise Rejected(f"{envid!a:.80} is no value of ENVID", subject="envid", remedy="xtext, RFC 3461")
    return envid


def _orcpt(orcpt: str) -> str:
    kind, _, text = orcpt.partition(";")
    allowed = _UTF8_TEXT if kind.lower() == "utf-8" else _XTEXT
    good = _TYPE.fullmatch(kind) and allowed.fullmatch(text) and not any("\ud800" <= each <= "\udfff" for each in text)
    if orcpt and (len(orcpt) > QUARANTINE_ORCPT or not good):
        raise Rejected(f"{orcpt!a:.80} is no value of ORCPT", subject="orcpt", remedy="type;xtext, RFC 3461")
    return orcpt


def _notify(notify: str) -> str:
    named = notify.upper()
    words = named.split(",")
    if named and named != "NEVER" and (not _NOTIFY.issuperset(words) or len(set(words)) != len(words)):
        raise Rejected(
            f"{notify!a:.80} is no value of NOTIFY", subject="notify", remedy="NEVER, or of SUCCESS,FAILURE,DELAY"
        )
    return named
