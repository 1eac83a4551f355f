"""Selection of the messages and recipients for a bulk discard or release.

A search is lenient, because a person reviews its results. Nobody reviews each message of a selection, so a selection
matches only whole addresses and whole domains in the envelope. It ignores the From header and ORCPT, since the client
can set them freely.
"""

from collections.abc import Sequence
from contextlib import suppress
from typing import Final

from raftcluster.internal.arguments import invalid
from raftcluster.machine import ReadTables
from raftcluster.mail.quarantine.machine import read_message, read_releases
from raftcluster.mail.quarantine.results import FoundMessage, SelectedMessage
from raftcluster.mail.quarantine.rules import UnknownMessage

NULL_SENDER: Final = "<>"


class AddressPattern:
    """A whole address, a whole domain as `@example.org`, or the null sender `<>`. An empty pattern matches all."""

    def __init__(self, given: str, name: str) -> None:
        """Parse `given`. If it is not a valid pattern, raise `Rejected`, naming the parameter `name`."""
        if type(given) is not str:
            raise invalid(name, given, "give the address as a string")
        is_address = "@" in given and not given.endswith("@") and "*" not in given
        if not (is_address or given == "" or (given, name) == (NULL_SENDER, "sender")):
            raise invalid(name, given, "give a whole address, or a whole domain as @example.org; a part is not enough")
        self._text = given.lower()
        self.search_term = "" if given == NULL_SENDER else given
        """A search term that finds a superset of what the pattern matches."""

    def fits(self, address: bytes) -> bool:
        """Return True if the pattern matches this address, ignoring case."""
        text = address.decode("utf-8", "backslashreplace").lower() or NULL_SENDER
        return text.endswith(self._text) if self._text.startswith("@") else self._text in ("", text)


def read_selected(
    found: Sequence[FoundMessage], sender: AddressPattern, recipient: AddressPattern, tables: ReadTables, now: int
) -> list[SelectedMessage]:
    """Return those `found` messages that match both patterns and are still held."""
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
