"""Which messages and recipients a discard or a release of many takes.

A search is generous, because a person looks at what it finds. Here nobody looks at each message, so only whole
addresses and whole domains of the envelope count. The From header and ORCPT do not: the client chooses them freely.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from typing import Final, NamedTuple

from raftcluster.internal.arguments import invalid
from raftcluster.machine import ReadTables
from raftcluster.mail.quarantine.machine import UnknownMessage, read_message, read_releases
from raftcluster.mail.quarantine.search.search import FoundMessage

NULL_SENDER: Final = "<>"


class SelectedMessage(NamedTuple):
    """A message that `Quarantine.select` has found."""

    id: str
    waiting: int
    """The number of selected recipients that do not have it yet."""
    others: int
    """The number of other recipients that do not have it yet. A discard would take it from them, too."""
    malware: bool | None
    """Whether a filter calls it malware, or None if that is not known."""


class SelectionPage(NamedTuple):
    """A page of a selection, with the newest message first."""

    messages: list[SelectedMessage]
    next: str
    """The cursor at which the selection goes on. It is empty at the end; a page may be empty before that."""


class ReleaseOutcome(NamedTuple):
    """What `Quarantine.release_many` has done for one recipient."""

    id: str
    number: int
    """The recipient's number, or 0 if the message is not held."""
    address: bytes
    outcome: str
    """It is `delivered`, `malware` if it was left out for that reason, `failed`, or `unknown`."""
    detail: str
    """The SMTP server's answer, or the error."""


class AddressPattern:
    """A whole address, a whole domain as `@example.org`, or the null sender `<>`. An empty pattern fits all."""

    def __init__(self, given: str, name: str) -> None:
        """Raise `Rejected`, which names the parameter `name`, if `given` is anything else."""
        if type(given) is not str:
            raise invalid(name, given, "give the address as text")
        is_address = "@" in given and not given.endswith("@") and "*" not in given
        if not (is_address or given == "" or (given, name) == (NULL_SENDER, "sender")):
            raise invalid(name, given, "give a whole address, or a whole domain as @example.org; a part is not enough")
        self._text = given.lower()
        self.search_term = "" if given == NULL_SENDER else given
        """A search for this finds at least all that fits."""

    def fits(self, address: bytes) -> bool:
        """Return True if the pattern takes this address. Case does not matter."""
        text = address.decode("utf-8", "backslashreplace").lower() or NULL_SENDER
        return text.endswith(self._text) if self._text.startswith("@") else self._text in ("", text)


def read_selected(
    found: Sequence[FoundMessage], sender: AddressPattern, recipient: AddressPattern, tables: ReadTables, now: int
) -> list[SelectedMessage]:
    """Return those of the found messages that the patterns take, and that are still held."""
    selected = []
    for each in found:
        with suppress(UnknownMessage):
            message = read_message(tables, now, bytes.fromhex(each.id))
            fitting = [recipient.fits(one.address) for one in message.envelope.recipients]
            if sender.fits(each.sender) and any(fitting):
                waiting = [
                    fitting[one.number - 1] for one in read_releases(tables, message) if one.state != "delivered"
                ]
                selected.append(SelectedMessage(each.id, waiting.count(True), waiting.count(False), each.malware))
    return selected
