"""Access to the quarantine from another process: the calls for workers and administrators."""

from __future__ import annotations

import builtins
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any, Final, NamedTuple, Protocol

from raftcluster.calls.call_table import ApiPart, CallTable, Returns
from raftcluster.calls.preparation import Preparation
from raftcluster.codec import Value
from raftcluster.errors import MissingPrivilege
from raftcluster.internal.limits import CALL_SECONDS, KIB
from raftcluster.mail.quarantine.api import Quarantine
from raftcluster.mail.quarantine.envelope import Envelope
from raftcluster.mail.quarantine.machine import KINDS
from raftcluster.mail.results import (
    CensusPageDict,
    DiscardedDict,
    FoundMessageDict,
    ListingDict,
    MessageDetailsDict,
    QuarantineSettingsDict,
    QuarantineUsageDict,
    RecipientStateDict,
    ReleaseOutcomeDict,
    SearchPageDict,
    SelectionPageDict,
)

if TYPE_CHECKING:
    from raftcluster.mail.quarantine.copies.census import Census
    from raftcluster.mail.quarantine.held_mail import HeldMail

CALLS: Final = CallTable(KINDS)
_BLOCK_BYTES: Final = 64 * KIB
"""Block size for sending an exported message, which may be larger than a frame."""


class _Owner(Protocol):
    """What the calls use of `QuarantineExtension`, which imports this module."""

    quarantine: Quarantine
    census: Census
    held_mail: HeldMail | None


class _UntrustedReference(NamedTuple):
    """The `reference` in a capture by a user other than root and the node's user."""

    value: Value


def _restrict_capture(arguments: dict[str, Value], author: object) -> dict[str, Value]:
    return {**arguments, "reference": _UntrustedReference(arguments.get("reference"))}


def _captured(extension: _Owner, *, envelope: Value, **about: Any) -> Value:
    if isinstance(reference := about.get("reference"), _UntrustedReference):
        about["reference"] = reference.value
        # A second envelope would let the caller release someone else's message to any address.
        if extension.held_mail is not None and extension.held_mail.owns_reference(reference.value):
            raise MissingPrivilege(
                "only root and the node's user may capture a message that the node stores",
                subject="reference",
                remedy="hand the message to the LMTP port of --quarantine instead",
            )
    return extension.quarantine.capture(Envelope.of(envelope), **about)


def _exported(extension: _Owner, *, id: str, author: str = "", deadline: float = CALL_SECONDS) -> Iterator[bytes]:
    message = extension.quarantine.export(id, author=author, deadline=deadline)
    return (message[begin : begin + _BLOCK_BYTES] for begin in range(0, len(message), _BLOCK_BYTES))


def _census(extension: _Owner, *, after: str = "") -> Value:
    return extension.census.page(after)._asdict()


def _copies(extension: _Owner, *, id: str) -> Value:
    return extension.census.of_message(id)


class RemoteQuarantine(ApiPart):
    """`Node.quarantine` in another process. The node holds the key and seals the envelopes."""

    def _to_capture(self, arguments: dict[str, Any]) -> dict[str, Value]:
        """Prepare the arguments of `capture`. The id is chosen here, so that a retry stores the envelope only once."""
        arguments = {**arguments, "envelope": arguments["envelope"].values()}
        preparation = Preparation(self._client, arguments.get("deadline"))
        if arguments.get("id") is None:
            arguments["id"] = preparation.read("quarantine.new_id")
        return preparation.with_time_left(arguments)

    list, alist = CALLS.call("quarantine.list", Quarantine.list, returns=Returns[ListingDict], right="change")
    search, asearch = CALLS.call(
        "quarantine.search", Quarantine.search, returns=Returns[SearchPageDict], right="change"
    )
    describe, adescribe = CALLS.call(
        "quarantine.describe", Quarantine.describe, returns=Returns[FoundMessageDict], right="change"
    )
    is_malware, ais_malware = CALLS.call("quarantine.is_malware", Quarantine.is_malware, right="change")
    show, ashow = CALLS.call("quarantine.show", Quarantine.show, returns=Returns[MessageDetailsDict], right="change")
    headers, aheaders = CALLS.call(
        "quarantine.headers", Quarantine.headers, returns=Returns[builtins.list[builtins.list[str]]], right="change"
    )
    export, aexport = CALLS.listed(
        "quarantine.export", Quarantine.export, _exported, returns=Returns[bytes], workers=False, to_result=b"".join
    )
    release, arelease = CALLS.call(
        "quarantine.release", Quarantine.release, returns=Returns[RecipientStateDict], repeatable=False, right="change"
    )
    release_alone, arelease_alone = CALLS.call(
        "quarantine.release_alone",
        Quarantine.release_alone,
        returns=Returns[RecipientStateDict],
        repeatable=False,
        workers=False,
    )
    discard, adiscard = CALLS.call("quarantine.discard", Quarantine.discard, right="change")
    select, aselect = CALLS.call(
        "quarantine.select", Quarantine.select, returns=Returns[SelectionPageDict], right="change"
    )
    release_many, arelease_many = CALLS.call(
        "quarantine.release_many",
        Quarantine.release_many,
        returns=Returns[builtins.list[ReleaseOutcomeDict]],
        repeatable=False,
        right="change",
    )
    discard_many, adiscard_many = CALLS.call(
        "quarantine.discard_many", Quarantine.discard_many, returns=Returns[DiscardedDict], right="change"
    )
    settings, asettings = CALLS.call(
        "quarantine.settings", Quarantine.settings, returns=Returns[QuarantineSettingsDict], right="read"
    )
    settings_after, asettings_after = CALLS.call(
        "quarantine.settings_after",
        Quarantine.settings_after,
        is_brief=True,
        returns=Returns[QuarantineSettingsDict],
        right="read",
    )
    configure, aconfigure = CALLS.call("quarantine.configure", Quarantine.configure, right="change")
    usage, ausage = CALLS.call("quarantine.usage", Quarantine.usage, returns=Returns[QuarantineUsageDict], right="read")
    new_id, anew_id = CALLS.call("quarantine.new_id", Quarantine.new_id, is_brief=True)
    capture, acapture = CALLS.call(
        "quarantine.capture", Quarantine.capture, _captured, prepare=_to_capture, restrict=_restrict_capture
    )

    @CALLS.declared("quarantine.census", _census)
    def census(self, after: str = "") -> CensusPageDict:
        """Count the copies of one page of messages, starting after the id `after`. Each host checks its own files."""

    @CALLS.declared("quarantine.copies", _copies, right="change")
    def copies(self, id: str) -> dict[str, str] | None:
        """Return the state of each host's copy of a message, by host name, or None if an application stores it."""
