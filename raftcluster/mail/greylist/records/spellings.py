"""Turns a caller's patterns into selections of records, which find a domain in all of its spellings."""

from raftcluster.errors import Rejected
from raftcluster.mail.greylist.envelope.idn import spellings_of
from raftcluster.mail.greylist.lists.rules import CLIENT, network_bits, normal_pattern
from raftcluster.mail.greylist.machine.selection import KINDS, Selection


class _Spellings(Selection):
    """A selection that matches internationalized domains in both their Unicode and ASCII spellings."""

    def __init__(self, named: dict[str, str | None]) -> None:
        self._all = [to_selection(each) for each in all_spellings(named)]
        super().__init__(self._all[0].named)
        hints = dict.fromkeys(each.hint or _network_hint(each) for each in self._all)
        self.hint = b"|".join(hints) if all(hints) else b""

    def matches(self, key: bytes, packed: bytes) -> bool:
        for each in self._all:  # noqa: SIM110 - A generator would cost a third as much as the match.
            if each.matches(key, packed):
                return True
        return False


def _network_hint(selection: Selection) -> bytes:
    """Return the `hint` for a selection's client, which saves parsing the network of each record.

    A network that overlaps the client's begins with the same 16 bits, unless it is wider than that.
    """
    if CLIENT not in selection.named:
        return b""
    version, address, prefix = network_bits(selection.named[CLIENT])
    first = address >> (16 if version == 4 else 112)
    if prefix < 16 or not first:  # IPv6 abbreviates zeros.
        return b""
    beginning = rb"%d\.%d\." % divmod(first, 256) if version == 4 else b"%x:" % first
    return beginning + rb"|/(?:[0-9]|1[0-5])(?![0-9])"


def shown_selection(named: dict[str, str | None]) -> Selection | None:
    """Return the selection for the patterns of `Records.show`, or None if there are none. Raises `Rejected`."""
    return _Spellings(named) if any(named.values()) else None


def all_spellings(named: dict[str, str | None]) -> list[dict[str, str | None]]:
    """Return `named` in every spelling of its domains, because records keep the spelling that the client sent."""
    found = [named]
    for name, pattern in named.items():
        if isinstance(pattern, str):
            found = [{**each, name: spelling} for each in found for spelling in spellings_of(pattern)]
    return found


def to_selection(named: dict[str, str | None]) -> Selection:
    """Return the selection for the patterns `named`, as they are spelled. Raises `Rejected`."""
    patterns = {name.replace("_", "-"): pattern for name, pattern in named.items() if pattern is not None}
    for kind in patterns:
        if kind not in KINDS:
            raise Rejected(
                f"records cannot be selected by {kind:.40}", subject=kind, remedy=f"select by {', '.join(KINDS)}"
            )
    return Selection({kind: normal_pattern(kind, pattern) for kind, pattern in patterns.items()})
