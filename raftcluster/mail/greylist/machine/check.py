"""Encoding of a check on its way to the state machine and back.

    Mail  ->  CheckPacker.command  ->  GreylistMachine.apply  ->  CheckOutcome  ->  Verdict

A command has these fields, in order:

    8 bytes    the revision of the settings
    16 bytes   the triplet's key
    8 bytes    the label of the node that submits the check
    1 byte     the flags
    variable   the packed triplet, or with the flag `HASHED` (under `privacy`) the 16-byte key of the client's network
    variable   the packed aliases, only with the flag `ALIASED`
    1 byte     the length of the aliases in bytes, only with the flag `ALIASED`

An outcome has the fields of `CheckOutcome`:

    1 byte     the decision code: `DEFERRED`, `PASSED`, `SERVED`, `KNOWN_SENDER` or `ANSWER`
    1 byte     1 if the mail was already entitled to pass, and otherwise 0
    8 bytes    the cluster time of the first attempt, in milliseconds
    8 bytes    the remaining wait, in milliseconds
    8 bytes    the milliseconds since the first attempt, if this check ends the wait

Both are big-endian and packed by hand, because every node reads and writes them once per check.
"""

import typing
from struct import Struct
from typing import Any, Final, NamedTuple, Self, overload

from raftcluster.mail.greylist import limits
from raftcluster.mail.greylist.machine.record import NODE_BYTES
from raftcluster.mail.greylist.machine.rules import KEY_BYTES

NULL_SENDER: Final = 1
HASHED: Final = 2
"""Flag: the command contains no addresses."""
CLIENT: Final = 4
"""Flag: the node believes that the client is auto-allowed. See `stages.allowed_clients`."""
ANSWERED: Final = 8
"""Flag only in stored logs: the node has already deferred the client, no matter what the cluster decides."""
FLAGS: Final = NULL_SENDER | HASHED | CLIENT | ANSWERED
ALIASED: Final = 16
"""Flag: the command ends with aliases. Valid only once the alias feature is enabled."""
REPEATED: Final = 32
"""Flag: the mail was just deferred, and is being checked again with the SPF result.

The first deferral is then not counted. Valid only together with `ALIASED`.
"""
ACCESS_LINE: Final = 64
"""Flag: the client has to wait for `access_line_delay`. Valid only together with `ALIASED`."""
HEAD: Final = Struct(f">Q{KEY_BYTES}s{NODE_BYTES}sB")
KEY_AT: Final = slice(8, 8 + KEY_BYTES)
FLAGS_AT: Final = HEAD.size - 1
RESULT: Final = Struct(">B?QQQ")
CHECK_BYTES: Final = HEAD.size + 2 * limits.ADDRESS_BYTES + 64
"""Maximum size of a check command, excluding its aliases."""

DEFERRED: Final = 0
PASSED: Final = 1
SERVED: Final = 2
"""Outcome: the mail passed because its client is auto-allowed. The triplet was not looked up."""
KNOWN_SENDER: Final = 3
"""Outcome: the mail passed because other mail from its sender passed earlier."""
ANSWER: Final = 4
"""Outcome: the mail passed because the recipient has written to the sender."""

_MISSING: Final[Any] = None
"""Placeholder default for the required fields of `Mail` that follow an optional one. A check rejects it."""


class _MailFields(NamedTuple):
    """The fields of `Mail`. They have a class of their own because a `NamedTuple` cannot declare `__new__`."""

    client: str
    """The IP address of the SMTP client."""
    client_name: str | None = None
    """The client's FCrDNS name, or `unknown` if it has none. None means that the caller does not know."""
    sender: str | bytes = _MISSING
    """The envelope sender as it was received. The null sender is empty."""
    recipient: str | bytes = _MISSING
    """The envelope recipient as it was received."""
    instance: str | None = None
    """An identifier of the SMTP transaction, so that a repeated check counts only once."""
    authenticated: bool = False
    """Whether the client has authenticated."""
    spf_pass: bool = False
    """Whether the caller found that the mail passes SPF."""
    helo: str = ""
    """The name that the client gave in HELO."""
    pool: str = ""
    """Must be left empty. The node determines a mail's SPF pool itself, and rejects a mail that specifies one."""


class Mail(_MailFields):
    """One message to one recipient, as passed to `Greylist.check_many` and `Greylist.submit_many`.

    Write `Mail(client=..., sender=..., recipient=...)`; these three fields are required. Except for `pool`, the fields
    have the same meaning as the arguments of `Greylist.check`.
    """

    __slots__ = ()

    if typing.TYPE_CHECKING:  # The placeholder defaults would make `sender` and `recipient` look optional.

        @overload
        def __new__(
            cls,
            client: str,
            client_name: str | None = None,
            *,
            sender: str | bytes,
            recipient: str | bytes,
            instance: str | None = None,
            authenticated: bool = False,
            spf_pass: bool = False,
            helo: str = "",
            pool: str = "",
        ) -> Self: ...
        @overload
        def __new__(
            cls,
            client: str,
            client_name: str | None,
            sender: str | bytes,
            recipient: str | bytes,
            instance: str | None = None,
            authenticated: bool = False,
            spf_pass: bool = False,
            helo: str = "",
            pool: str = "",
        ) -> Self: ...
        def __new__(cls, *fields: Any, **named: Any) -> Self: ...


# Annotations are not inherited, and serializers find the field types of a named tuple in them.
Mail.__annotations__ = _MailFields.__annotations__


def command(
    revision: int, key: bytes, node: bytes, null_sender: bool, rest: bytes, hashed: bool = False, client: bool = False
) -> bytes:
    """Pack a check as a command.

    `rest` is the packed triplet, or with `hashed` the key of its network. `client` sets the flag `CLIENT`.
    """
    flags = null_sender * NULL_SENDER | hashed * HASHED | client * CLIENT
    return HEAD.pack(revision, key, node, flags) + rest


def aliases_in(command: bytes) -> bytes:
    """Return the packed aliases of a well-formed command."""
    return command[-1 - command[-1] : -1] if command[FLAGS_AT] & ALIASED else b""


class CheckOutcome(NamedTuple):
    """The result of a check. Times are in milliseconds."""

    passes: int
    """The decision: `DEFERRED`, `PASSED`, `SERVED`, `KNOWN_SENDER` or `ANSWER`."""
    before: bool
    """Whether the mail was already entitled to pass, because its triplet had passed or an alias lets it pass.

    It is also True with `SERVED`.
    """
    first: int
    """The cluster time of the first attempt. It is 0 with `SERVED` and `ANSWER`."""
    left: int
    """The remaining wait."""
    delayed: int
    """The time since the first attempt if this check ends the triplet's wait, and otherwise 0."""

    @classmethod
    def unpack(cls, result: bytes) -> CheckOutcome:
        """Decode the bytes that `apply` returns for a check."""
        return cls._make(RESULT.unpack(result))
