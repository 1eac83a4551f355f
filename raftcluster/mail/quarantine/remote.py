"""Access to the quarantine from another process: the calls for workers and administrators."""

# Only the node uses `matching`, and only clients use the others.
__lazy_modules__ = [
    "raftcluster.calls.preparation",
    "raftcluster.mail.quarantine.search.matching",
    "raftcluster.mail.quarantine.sending",
]

from collections.abc import Iterator
from contextlib import nullcontext
from typing import TYPE_CHECKING, Any, ClassVar, Final, Protocol

from raftcluster.calls.call import SocketCall
from raftcluster.calls.call_table import ApiPart, CallTable, Conversion, NodeOnly, declared_by
from raftcluster.calls.preparation import Preparation
from raftcluster.codec import Value
from raftcluster.errors import TryAgain
from raftcluster.internal.arguments import check_deadline
from raftcluster.internal.incomplete import report_of
from raftcluster.internal.limits import CALL_SECONDS, KIB
from raftcluster.internal.waiting.aio import to_async
from raftcluster.mail.quarantine.api import Quarantine
from raftcluster.mail.quarantine.envelope import Envelope
from raftcluster.mail.quarantine.limits import QUARANTINE_HOLD_SECONDS
from raftcluster.mail.quarantine.results import SearchPage, check_discarded, check_released
from raftcluster.mail.quarantine.rules import stores_no_messages
from raftcluster.mail.quarantine.search.matching import to_terms
from raftcluster.mail.quarantine.sending import send_to_hold

if TYPE_CHECKING:
    from raftcluster.mail.quarantine.backend import QuarantineBackend
    from raftcluster.mail.quarantine.copies.census import Census
    from raftcluster.mail.quarantine.held_mail import HeldMail
    from raftcluster.mail.quarantine.uploads import Uploads
    from raftcluster.transport.handover import Handover

CALLS: Final = CallTable()
_BLOCK_BYTES: Final = 64 * KIB
"""Block size for sending an exported message, which may be larger than a frame."""


class _Owner(Protocol):
    """What the calls use of `QuarantineExtension`, which imports this module."""

    quarantine: Quarantine
    backend: QuarantineBackend
    census: Census
    held_mail: HeldMail | None
    handover: Handover


def _captured(extension: _Owner, *, envelope: Value, **about: Any) -> Value:
    return extension.quarantine.capture(Envelope.of(envelope), **about)


def _uploads(extension: _Owner) -> Uploads:
    if extension.held_mail is None:
        raise stores_no_messages()
    return extension.held_mail.uploads


def _uploaded(extension: _Owner, *, name: bytes, offset: int, part: bytes) -> int:
    return _uploads(extension).add(name, offset, part)


def _held(
    extension: _Owner,
    *,
    envelope: Value,
    message: bytes = b"",
    upload: bytes | None = None,
    size: int = 0,
    reason: str = "",
    malware: bool = False,
    client: str = "",
    deadline: float = QUARANTINE_HOLD_SECONDS,
) -> str | None:
    """Hold `message`, or the `size` bytes of `upload`, and return its id. Return None if the upload is gone."""
    check_deadline(deadline)
    with nullcontext(message) if upload is None else _uploads(extension).take(upload, size, deadline) as whole:
        if whole is None:
            return None
        return extension.quarantine.hold(
            Envelope.of(envelope), whole, reason=reason, malware=malware, client=client, deadline=deadline
        )


def _exported(extension: _Owner, *, id: str, author: str = "", deadline: float = CALL_SECONDS) -> Iterator[bytes]:
    message = extension.quarantine.export(id, author=author, deadline=deadline)
    return (message[begin : begin + _BLOCK_BYTES] for begin in range(0, len(message), _BLOCK_BYTES))


def _released(extension: _Owner, *, author: str = "", **arguments: Any) -> Value:
    outcomes = report_of(extension.quarantine.release_many, author=author, **arguments)
    # The socket leaves a call to the next node only if it raises, and this one reports its errors as outcomes.
    if {each.outcome for each in outcomes} == {"failed"} and extension.handover.postpones():
        raise TryAgain("this host is changing its cluster", subject="release", remedy="try again later")
    return outcomes


def _discarded(extension: _Owner, *, author: str = "", **arguments: Any) -> Value:
    return report_of(extension.quarantine.discard_many, author=author, **arguments)


def _census(extension: _Owner, *, after: str = "") -> Value:
    """Count the copies of one page of messages, starting after the id `after`. Each host checks its own files."""
    return extension.census.page(after)._asdict()


def _copies(extension: _Owner, id: str) -> dict[str, str] | None:
    """Return the state of each host's copy of a message, by host name, or None if an application stores it."""
    return extension.census.of_message(id)


def _search_forward(
    extension: _Owner,
    cursor: str = "",
    *,
    sender: str = "",
    recipient: str = "",
    address: str = "",
    subject: str = "",
    since: float = 0.0,
    before: float | None = None,
    exact: bool = False,
) -> SearchPage:
    """Return a page as `Quarantine.search` does, but oldest first, and from this node's copy of the data."""
    terms = to_terms(sender, recipient, address, subject, since, before, exact)
    return extension.backend.search_forward(terms, cursor)


CALLS.add(SocketCall("quarantine.upload", api=_uploaded, run=_uploaded))


@CALLS.proxy("quarantine")
class RemoteQuarantine(ApiPart, Quarantine):
    """`Node.quarantine` in another process. The node holds the key and seals the envelopes."""

    def _to_capture(self, arguments: dict[str, Any]) -> dict[str, Value]:
        """Prepare the arguments of `capture`. The id is chosen here, so that a retry stores the envelope only once."""
        arguments = {**arguments, "envelope": arguments["envelope"].values()}
        preparation = Preparation(self._client, arguments.get("deadline"))
        if arguments.get("id") is None:
            arguments["id"] = preparation.read("quarantine.new_id")
        return preparation.with_time_left(arguments)

    @declared_by(Quarantine.hold)
    def hold(self, arguments: dict[str, Any]) -> str:
        return send_to_hold(self._client, **{**(Quarantine.hold.__kwdefaults__ or {}), **arguments})

    ahold = to_async(hold)
    attach: NodeOnly = NodeOnly()  # type: ignore[assignment]
    index: NodeOnly = NodeOnly()  # type: ignore[assignment]

    _conversions: ClassVar = {
        "hold": Conversion(run=_held),
        "export": Conversion(run=_exported, to_result=b"".join),
        "release_many": Conversion(
            run=_released, check=lambda result: check_released(result, [each.outcome for each in result])
        ),
        "discard_many": Conversion(run=_discarded, check=lambda result: check_discarded(result, result.claimed)),
        "capture": Conversion(run=_captured, prepare=_to_capture),
    }


class QuarantineListings(ApiPart):
    """The calls of the quarantine that only the command line makes."""

    census = CALLS.function("quarantine.census", _census, workers=False)
    copies = CALLS.function("quarantine.copies", _copies, workers=False, right="change")
    search_forward = CALLS.function("quarantine.search_forward", _search_forward, workers=False, right="change")
