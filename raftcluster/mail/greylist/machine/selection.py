"""Selection of records by client, sender, recipient or their domains, or of a single record by its key.

A selection uses the kinds and patterns of list entries, with two exceptions: client names, which records do not store,
and wide patterns such as regular expressions. A record must match all of the patterns. In commands and rows, a
selection is a mapping from kind to normalized pattern.
"""

import re
from collections.abc import Mapping
from itertools import compress
from operator import itemgetter
from typing import Final

from raftcluster.codec import Value
from raftcluster.errors import Rejected
from raftcluster.internal.machines.feature_gate import OPEN, FeatureGate
from raftcluster.mail.greylist.lists import rules
from raftcluster.mail.greylist.machine.rules import KEY_BYTES, triplet_of

KINDS: Final = (rules.CLIENT, rules.SENDER, rules.SENDER_DOMAIN, rules.RECIPIENT, rules.RECIPIENT_DOMAIN)
TRIPLET: Final = "triplet"
"""The kind that selects a single triplet by its key. It cannot be combined with other kinds."""


class Selection:
    """A validated selection of records. The constructor raises `Rejected` for an invalid one.

    `stored` means that the patterns come from a row, and may be in the normal form of the version that wrote it.
    """

    hint = b""
    """Prefilter: a regular expression that matches within the row of every selected record. Empty if none is known."""

    def __init__(self, named: Value, *, stored: bool = False, gate: FeatureGate = OPEN) -> None:
        kinds = gate.visible("greylist selection", KINDS)
        if not isinstance(named, Mapping) or not named:
            raise Rejected("nothing was named", subject="selection", remedy=f"name {', '.join(kinds)}")
        self.named: dict[str, Value] = {str(kind): named[kind] for kind in sorted(named, key=str)}
        self.key: bytes | None = None
        """The triplet's key, if the selection is a single triplet."""
        if TRIPLET in self.named:
            key = self.named[TRIPLET]
            if len(self.named) > 1 or type(key) is not bytes or len(key) != KEY_BYTES:
                raise Rejected("a triplet is named by its key alone", subject="selection")
            self.key = key
            return
        for kind, pattern in self.named.items():
            if kind not in kinds:
                raise Rejected(f"records are not selected by {kind:.40}", subject=kind, remedy=f"by {', '.join(kinds)}")
            if not stored and rules.normal_pattern(kind, pattern) != pattern:
                raise Rejected(f"{kind} {pattern} is not in its normal form", subject=kind)
        self._network = rules.network_bits(self.named[rules.CLIENT]) if rules.CLIENT in self.named else None
        self._sender = self._bytes(rules.SENDER)
        self._recipient = self._bytes(rules.RECIPIENT)
        self._domains = (self.named.get(rules.SENDER_DOMAIN), self.named.get(rules.RECIPIENT_DOMAIN))
        self.hint = self._find_hint()

    def candidates(self, rows: list[tuple[bytes, bytes]]) -> list[tuple[bytes, bytes]]:
        """Return the rows that might be selected, by searching their raw bytes. Much faster than `matches`."""
        if not self.hint:
            return rows
        return list(compress(rows, map(re.compile(self.hint).search, map(itemgetter(1), rows))))

    @property
    def clients_only(self) -> bool:
        """Whether the only pattern is a client, in which case the client's own record is selected too."""
        return list(self.named) == [rules.CLIENT]

    def matches(self, key: bytes, packed: bytes) -> bool:
        """Return True if the record with this key and packed triplet is selected.

        A record without a triplet can only be selected by its key.
        """
        if self.key is not None:
            return key == self.key
        triplet = triplet_of(packed)
        if triplet is None:
            return False
        network, sender, recipient = triplet
        if self._network is not None and not self.matches_network(network):
            return False
        if self._sender is not None and sender != self._sender:
            return False
        if self._recipient is not None and self._recipient not in (recipient, rules.without_extension(recipient)):
            return False
        sender_domain, recipient_domain = self._domains
        return (sender_domain is None or _is_within(sender, sender_domain)) and (
            recipient_domain is None or _is_within(recipient, recipient_domain)
        )

    def matches_network(self, network: bytes) -> bool:
        """Return True if a client network overlaps the selected one."""
        if self._network is None or not network:
            return False
        version, wanted, prefix = self._network
        try:
            found_version, found, found_prefix = rules.network_bits(network.decode())
        except ValueError:  # Sent by a faulty member.
            return False
        if version != found_version:
            return False
        shift = (32 if version == 4 else 128) - min(prefix, found_prefix)
        return wanted >> shift == found >> shift

    def __str__(self) -> str:
        """Describe the selection for the audit trail."""
        return " ".join(
            f"{kind} {each.hex() if isinstance(each, bytes) else each}" for kind, each in self.named.items()
        )

    def _find_hint(self) -> bytes:
        if self._sender:
            return re.escape(self._sender)
        if self._recipient and b"@" in self._recipient:
            return re.escape(self._recipient.rpartition(b"@")[0]) + b"[+@]"
        # Only an ASCII domain can be a hint, because other characters may represent bytes that are not UTF-8.
        return next((re.escape(each.encode()) for each in self._domains if type(each) is str and each.isascii()), b"")

    def _bytes(self, kind: str) -> bytes | None:
        pattern = self.named.get(kind)
        return None if pattern is None else b"" if pattern == "<>" else str(pattern).encode()


def _is_within(address: bytes, domain: Value) -> bool:
    return f".{rules.domain_of(address)}".endswith(f".{domain}")
