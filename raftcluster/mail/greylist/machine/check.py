"""One check on its way to the state machine and back.

    Mail  ->  CheckRequest.command  ->  GreylistMachine.apply  ->  CheckOutcome  ->  Verdict

    command   settings revision (8), triplet key (16), node (8), flags (1), then the packed triplet;
              under `privacy` (flag `HASHED`) the key of the client's network instead;
              with the flag `ALIASED` then the aliases, and their length (1)
    outcome   pass (1), passed before (1), first seen (8), milliseconds left (8), milliseconds delayed (8)

Both are big endian and packed by hand, because every node reads and writes them once per check.
"""

from __future__ import annotations

from struct import Struct
from typing import Any, Final, NamedTuple

from raftcluster.mail.greylist import limits
from raftcluster.mail.greylist.machine.record import NODE_BYTES
from raftcluster.mail.greylist.machine.rules import KEY_BYTES

NULL_SENDER: Final = 1
HASHED: Final = 2
"""The command has no address."""
CLIENT: Final = 4
"""The node believes that the client is allowed: see `allowed_clients`."""
ANSWERED: Final = 8
"""Earlier versions set this flag when they had already deferred the client, whatever the cluster would decide."""
FLAGS: Final = NULL_SENDER | HASHED | CLIENT | ANSWERED
ALIASED: Final = 16
"""The command ends with aliases. This flag is valid only once their feature is enabled."""
REPEATED: Final = 32
"""The mail has just been deferred, and is checked again with the result of SPF.

The first deferral is then not counted. This flag is valid only together with `ALIASED`.
"""
ACCESS_LINE: Final = 64
"""The client has to wait for `access_line_delay`. This flag is valid only together with `ALIASED`."""
HEAD: Final = Struct(f">Q{KEY_BYTES}s{NODE_BYTES}sB")
KEY_AT: Final = slice(8, 8 + KEY_BYTES)
FLAGS_AT: Final = HEAD.size - 1
RESULT: Final = Struct(">B?QQQ")
CHECK_BYTES: Final = HEAD.size + 2 * limits.ADDRESS_BYTES + 64
"""A check is at most this long, not counting its aliases."""

DEFERRED: Final = 0
PASSED: Final = 1
SERVED: Final = 2
"""The mail has passed because its client is allowed. The triplet was not looked up."""
KNOWN_SENDER: Final = 3
"""The mail has passed because other mail of its sender has passed before."""
ANSWER: Final = 4
"""The mail has passed because the recipient has written to the sender."""

_MISSING: Final[Any] = None
"""Required fields of `Mail` need this default, because they follow an optional one. A check rejects it."""


class Mail(NamedTuple):
    """One message to one recipient, as `Greylist.check_many` and `Greylist.submit_many` take it.

    Write `Mail(client=..., sender=..., recipient=...)`; these three fields are required. Except for `pool`, the fields
    mean the same as the arguments of `Greylist.check`.
    """

    client: str
    """The IP address of the SMTP client."""
    client_name: str | None = None
    """The client's FCrDNS name, or `unknown` if it has none. None means that the caller does not know."""
    sender: str | bytes = _MISSING
    """The envelope sender as it was received. The null sender is empty."""
    recipient: str | bytes = _MISSING
    """The envelope recipient as it was received."""
    instance: str | None = None
    """A name for the SMTP transaction, so that a repeated check counts once."""
    authenticated: bool = False
    """True if the client has logged in."""
    spf_pass: bool = False
    """True if the caller has found that SPF passes."""
    helo: str = ""
    """The name that the client gave in HELO."""
    pool: str = ""
    """This field must stay empty. The node finds a mail's SPF pool by itself, and rejects a mail that names one."""


def command(
    revision: int, key: bytes, node: bytes, null_sender: bool, rest: bytes, hashed: bool = False, client: bool = False
) -> bytes:
    """Pack a check as a command.

    `rest` is the packed triplet, or with `hashed` the key of its network. `client` sets the flag `CLIENT`.
    """
    flags = null_sender * NULL_SENDER | hashed * HASHED | client * CLIENT
    return HEAD.pack(revision, key, node, flags) + rest


class CheckOutcome(NamedTuple):
    """The result of a check. Times are in milliseconds."""

    passes: int
    """The decision, which is `DEFERRED`, `PASSED`, `SERVED`, `KNOWN_SENDER` or `ANSWER`."""
    before: bool
    """The triplet had passed before."""
    first: int
    """The cluster time of the first attempt. It is 0 with `SERVED` and `ANSWER`."""
    left: int
    """The rest of the wait."""
    delayed: int
    """The time since the first attempt, when the triplet passes for the first time."""

    @classmethod
    def unpack(cls, result: bytes) -> CheckOutcome:
        """Return the outcome in the bytes that `apply` returns."""
        return cls._make(RESULT.unpack(result))
