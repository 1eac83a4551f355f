"""The in-memory index in which checks look up the list entries in force. An index may be used from any thread."""

from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Sequence
from functools import cached_property, reduce
from itertools import chain, groupby, repeat
from operator import ior, itemgetter, or_
from typing import Any, Final, NamedTuple

from raftcluster import codec
from raftcluster.mail.greylist.lists import rules
from raftcluster.mail.greylist.lists.desk_entries import DeskEntries
from raftcluster.mail.greylist.lists.expressions import ExpressionSet
from raftcluster.mail.greylist.lists.file_tables import ListFile
from raftcluster.mail.greylist.lists.networks import BITS, by_prefix
from raftcluster.mail.greylist.lists.patterns import (
    NUMBERS,
    covering_addresses,
    to_ascii,
    to_key,
    to_number,
    without_quotes,
)
from raftcluster.mail.greylist.lists.rules import ListEntry, ListQuery
from raftcluster.mail.greylist.reasons import ALLOWED, NOT_OPTED_IN, OPTED_OUT

LIST_LOOKUPS: Final = 4_096
"""Capacity of each of the two negative caches, for clients and for recipients that are on no list."""

LISTED: Final = "listed"
"""Ruling: the mail is greylisted, even if SPF or a built-in exemption other than authentication would let it pass."""
SILENT: Final = ""
"""Ruling: the lists neither exempt the mail nor enforce a wait."""

Row = tuple[Any, ...]
"""The fields of a `ListEntry` as a plain tuple.

The garbage collector untracks plain tuples, but would visit named tuples in every full collection.
"""
TableKey = tuple[str, str]
"""A (list, kind) pair."""
BLOCK_SHIFT: Final = 12
_BLOCKS: Final = 1 << 32 - BLOCK_SHIFT
_DIGIT_VALUES: Final = bytes.maketrans(b"01", b"\0\1")


class Ruling(NamedTuple):
    """The result of looking up a mail in the lists."""

    rule: str
    """With `OPTED_OUT`, `NOT_OPTED_IN` or `ALLOWED` the mail passes, and with `LISTED` it is greylisted.

    With `SILENT` it is greylisted unless another reason exempts it.
    """
    entry: ListEntry | None
    """The entry that decided, or None with `SILENT` and `NOT_OPTED_IN`."""


_NO_RULING: Final = Ruling(SILENT, None)


class KeyedEntries:
    """List entries, arranged by their lookup keys.

    A file's entries are arranged once, and reused by every index until the file changes.
    """

    def __init__(self, rows: Iterable[Row]) -> None:
        self.rows = tuple(rows)
        self.literals: dict[TableKey, dict[str, Row]] = {}
        """For each (list, kind), the entries by the `to_key` of their patterns."""
        self.expressions: dict[TableKey, dict[str, Row]] = {}
        self.networks: dict[tuple[int, int], dict[int, Row]] = {}
        """For each (IP version, number of host bits), the entries by their network prefix."""
        for (effect, kind), group in groupby(self.rows, itemgetter(0, 1)):
            key = rules.list_of(effect), kind
            literals = self.literals.setdefault(key, {})
            other_rows: Iterable[Row] = group
            if kind == rules.CLIENT:
                other_rows = self._add_networks(other_rows)
            for row in other_rows:
                pattern = row[2]
                if "/" in pattern and rules.is_expression(pattern):
                    self.expressions.setdefault(key, {})[pattern] = row
                else:
                    literals[pattern if pattern.isascii() else to_key(pattern)] = row
                    if '"' in pattern:
                        literals.setdefault(without_quotes(to_key(pattern)), row)
        self.blocks = _touched_blocks(self.networks)
        """Bitmap with a bit set for each IPv4 /20 that an entry overlaps."""

    def _add_networks(self, rows: Iterable[Row]) -> list[Row]:
        """Index the network entries, and return the entries that match every client."""
        four: defaultdict[str, dict[str, Row]] = defaultdict(dict)
        six: defaultdict[str, dict[str, Row]] = defaultdict(dict)
        for row in rows:
            address, _, length = row[2].partition("/")
            (six if ":" in address else four)[length][address] = row
        for version, by_length in (4, four), (6, six):
            for length, by_address in by_length.items():
                # The patterns of files are not validated by `apply`.
                if length in NUMBERS and (shift := BITS[version] - NUMBERS[length]) >= 0:
                    self.networks.setdefault((version, shift), {}).update(by_prefix(by_address, version, shift))
        return [row for row in four[""].values() if row[2] == rules.EVERYBODY]

    @classmethod
    def from_file(cls, file: ListFile, packed_parts: Iterable[bytes]) -> KeyedEntries:
        name, _, _, _, author, node, time = file
        origin = [repeat(each) for each in (author, node, time, None, name)]
        return cls(
            chain.from_iterable(
                zip(repeat(effect), repeat(kind), patterns, comments, *origin, strict=False)
                for effect, kind, patterns, comments in map(codec.unpack, packed_parts)
            )
        )

    @classmethod
    def merged(cls, layers: Sequence[KeyedEntries]) -> KeyedEntries:
        """Merge the lookup tables of several layers, with later layers taking precedence. The result has no `rows`.

        A table that exists in only one layer is shared, so that a few entries on top of large files are cheap.
        """
        keyed = cls(())
        for name in ("literals", "expressions", "networks"):
            tables = defaultdict(list)
            for layer in layers:
                for key, table in getattr(layer, name).items():
                    tables[key].append(table)
            getattr(keyed, name).update({key: _union(each) for key, each in tables.items()})
        keyed.blocks = reduce(or_, (layer.blocks for layer in layers), 0)
        return keyed


def _touched_blocks(networks: dict[tuple[int, int], dict[int, Row]]) -> int:
    """Return a bitmap in which bit `address >> BLOCK_SHIFT` is set for each IPv4 address in these networks."""
    tables = [(shift, table) for (version, shift), table in networks.items() if version == 4]
    if not tables:
        return 0
    digits = bytearray(b"0") * _BLOCKS
    for shift, table in tables:
        ones = b"1" * (1 << max(0, shift - BLOCK_SHIFT))
        for block in {prefix << shift >> BLOCK_SHIFT for prefix in table}:
            digits[block : block + len(ones)] = ones
    return int(digits[::-1], 2)


def _union(tables: list[dict[Any, Row]]) -> dict[Any, Row]:
    return tables[0] if len(tables) == 1 else reduce(ior, tables[1:], tables[0].copy())


class ListIndex:
    """An index over the entries that are in force at `now`.

    If several entries have the same pattern, the one in `entries` wins, or else the one in the last file.
    """

    def __init__(
        self,
        entries: Iterable[ListEntry],
        now: int,
        files: Iterable[KeyedEntries],
        delimiters: str,
        compile_set: Callable[[TableKey, Collection[str]], ExpressionSet],
    ) -> None:
        """Build the index. Each character in `delimiters` starts a recipient's extension, in addition to `+`.

        `compile_set` must return a set that contains at least the given expressions of one list and kind.
        """
        alive = [entry for entry in entries if entry.alive(now)]
        self.expires = min((entry.expires for entry in alive if entry.expires is not None), default=None)
        """The earliest expiry time of the indexed entries, in milliseconds of cluster time. None if none expires."""
        keyed = KeyedEntries.merged([*files, KeyedEntries(alive)])
        self.empty = not (keyed.literals or keyed.expressions or keyed.networks)
        self._keyed = keyed
        self.expression_sets = sets = {key: compile_set(key, rows) for key, rows in keyed.expressions.items()}
        # Cache of the prefixes for which `has_listed_part` is true, by IP version and number of host bits.
        self._with_listed_parts: dict[tuple[int, int], set[int]] = {}
        networks = _Networks(keyed)
        self.blocks = networks.blocks
        """Prefilter for IPv4 clients, with one byte for each /20.

        No `client` entry matches an address if the byte at `address >> BLOCK_SHIFT` is 0 or missing.
        """
        self._client = networks.find
        self._names = _TextMatcher(keyed, sets, "rule", rules.CLIENT_NAME, rules.CLIENT_NAME)
        self._name = self._names.find_name
        self._senders = _TextMatcher(keyed, sets, "rule", rules.SENDER, rules.SENDER_DOMAIN)
        self.desk_entries = DeskEntries(alive)
        self.has_senders = not self._senders.is_empty
        self._recipients = _TextMatcher(keyed, sets, "rule", rules.RECIPIENT, rules.RECIPIENT_DOMAIN, delimiters)
        self._opts = _TextMatcher(keyed, sets, "opt", rules.RECIPIENT, rules.RECIPIENT_DOMAIN, delimiters)
        # Negative cache: names of recent clients that match no entry, by address. Clients recur, and most are unlisted.
        self._unlisted_clients: dict[str, str | None] = {}
        self._unlisted_recipients: set[bytes] = set()

    @classmethod
    def of(cls, entries: Iterable[ListEntry], now: int) -> ListIndex:
        """Index a few entries, without files, and without reusing an earlier index."""
        return cls(entries, now, (), "", lambda _, patterns: ExpressionSet.of(patterns))

    def rule(self, query: tuple[str, str | None, bytes | None, bytes], opted_in_only: bool) -> Ruling:
        """Look up a mail, which is given as the fields of a `ListQuery`.

        With `opted_in_only`, mail to a recipient without an opt-in is not greylisted. If the sender is None, the
        entries for senders are ignored.
        """
        client, name, sender, recipient = query
        opted = None
        of_client = None
        of_name = None
        of_sender = None
        of_recipient = None
        if recipient not in self._unlisted_recipients:
            opted = self._opts.find_address(recipient)
            of_recipient = self._recipients.find_address(recipient)
            if not (opted or of_recipient):
                if len(self._unlisted_recipients) >= LIST_LOOKUPS:
                    self._unlisted_recipients.clear()
                self._unlisted_recipients.add(recipient)
        if opted is not None and opted[0] == rules.OPT_OUT:
            return Ruling(OPTED_OUT, ListEntry(*opted))
        if opted is None and opted_in_only:
            return Ruling(NOT_OPTED_IN, None)
        if self._unlisted_clients.get(client, 0) != name:
            of_client = self._client(client)
            of_name = self._name(name)
            if not (of_client or of_name):
                if len(self._unlisted_clients) >= LIST_LOOKUPS:
                    self._unlisted_clients.clear()
                self._unlisted_clients[client] = name
        if sender is not None:
            of_sender = self._senders.find_address(sender) or self.desk_entries.find(client, name, sender)
        first = of_client or of_name or of_sender or of_recipient
        if first is None:
            return _NO_RULING
        for row in (of_client, of_name, of_sender, of_recipient):
            if row is not None and row[0] == rules.GREYLIST:
                return Ruling(LISTED, ListEntry(*row))
        return Ruling(ALLOWED, ListEntry(*first))

    def has_client(self, client: str) -> bool:
        """Return True if an entry matches this client address. May raise `Rejected` for an invalid address."""
        return self._client(client) is not None

    def allows_client(self, client: str, name: str | None) -> bool:
        """Return True if the entries for this client's address and name let it pass, whatever mail it sends."""
        return {row[0] for row in (self._client(client), self._name(name)) if row is not None} == {rules.ALLOW}

    def has_listed_names(self) -> bool:
        """Return True if there is any `greylist` entry for a client name."""
        of_names = ("rule", rules.CLIENT_NAME)
        tables = (self._keyed.literals.get(of_names, {}), self._keyed.expressions.get(of_names, {}))
        return any(row[0] == rules.GREYLIST for table in tables for row in table.values())

    def has_listed_part(self, network: str) -> bool:
        """Return True if a `greylist` entry names a smaller network inside `network`.

        Raises `Rejected` if the address of `network` is invalid.
        """
        first, _, length = network.partition("/")
        version, address = to_number(first)
        shift = BITS[version] - NUMBERS.get(length, BITS[version])
        if (version, shift) not in self._with_listed_parts:
            self._with_listed_parts[version, shift] = {
                prefix >> shift - entry_shift
                for (entry_version, entry_shift), table in self._keyed.networks.items()
                if entry_version == version and entry_shift < shift
                for prefix, row in table.items()
                if row[0] == rules.GREYLIST
            }
        return address >> shift in self._with_listed_parts[version, shift]

    def may_have_name(self, ending: str) -> bool:
        """Return False if no entry can match an ASCII client name with this ending.

        The ending is the name from its first dot on, or the whole name if it has no dot.
        """
        if not ending.startswith("."):
            return self._name(ending) is not None
        domain = ending.lower().rstrip(".")[1:]
        return not self._names.is_empty and (not domain or self._names.may_have_name_below(domain))

    def may_have_sender(self, domain: bytes) -> bool:
        """Return False if no entry can match a sender with this domain.

        `domain` is the part of the address after the last @. It need not be in normal form.
        """
        if not (domain.isascii() and rules.is_printable(domain.decode())):
            return True
        domain = domain.lower().rstrip(b".")
        return self._senders.may_have_address_at(domain.decode()) or self.desk_entries.may_have(domain)

    def has_recipient(self, recipient: bytes, opted_in_only: bool) -> bool:
        """Return True if the lists exempt mail to this recipient or enforce a wait. `recipient` is in normal form."""
        opted = self._opts.find_address(recipient)
        is_out = opted_in_only if opted is None else opted[0] == rules.OPT_OUT
        return is_out or self._recipients.find_address(recipient) is not None

    def most_specific(self, query: ListQuery) -> list[ListEntry]:
        """Return the most specific matching entry for each part of a mail."""
        rows = (
            self._opts.find_address(query.recipient),
            self._client(query.client),
            self._name(query.name),
            self._senders.find_address(query.sender),
            self._recipients.find_address(query.recipient),
        )
        return [ListEntry(*row) for row in rows if row is not None]


class _Networks:
    """Longest-prefix match of a client's address against the network entries."""

    def __init__(self, keyed: KeyedEntries) -> None:
        self._everybody = keyed.literals.get(("rule", rules.CLIENT), {}).get(rules.EVERYBODY)
        # For each IP version, (host bits, entries by prefix) pairs, narrowest networks first.
        self._tables: dict[int, list[tuple[int, dict[int, Row]]]] = {}
        for (version, shift), table in sorted(keyed.networks.items()):
            self._tables.setdefault(version, []).append((shift, table))
        # `blocks` has a 1 for each IPv4 /20 that an entry overlaps, so that other clients need no further lookup.
        if self._everybody:
            self.blocks = b"\1" * _BLOCKS
        elif 4 in self._tables:
            self.blocks = f"{keyed.blocks:0{_BLOCKS}b}".encode()[::-1].translate(_DIGIT_VALUES)
        else:
            self.blocks = b""

    def find(self, client: str) -> Row | None:
        if self._tables:
            version, address = to_number(client)
            if version == 4 and self.blocks and not self.blocks[address >> BLOCK_SHIFT]:
                return self._everybody
            for shift, table in self._tables.get(version, ()):
                if address >> shift in table:
                    return table[address >> shift]
        return self._everybody


class _TextMatcher:
    """Finds the most specific entry that matches a host name or a mail address."""

    def __init__(
        self,
        keyed: KeyedEntries,
        sets: dict[TableKey, ExpressionSet],
        which: str,
        kind: str,
        domain_kind: str,
        delimiters: str = "",
    ) -> None:
        self._delimiters = delimiters
        self._literals = keyed.literals.get((which, kind), {})
        self._domains = keyed.literals.get((which, domain_kind), {})
        self._expressions = rows = keyed.expressions.get((which, kind), {})
        self._set = sets.get((which, kind))
        self.is_empty = not (self._literals or self._domains or rows)

    def find_name(self, name: str | None) -> Row | None:
        if self.is_empty:
            return None
        name = name.lower().rstrip(".") if name and name.isascii() else to_ascii(rules.normal_name(name))
        name = name or rules.NO_NAME
        return self._literals.get(name) or self._find_wider(name, name.partition(".")[2])

    def find_address(self, address: bytes) -> Row | None:
        if self.is_empty:
            return None
        text = to_key(address.decode("utf-8", "replace"))
        if self._literals:
            for pattern in covering_addresses(text, self._delimiters):
                if pattern in self._literals:
                    return self._literals[pattern]
        return self._find_wider(text or "<>", text.rpartition("@")[2] if "@" in text else "")

    def may_have_name_below(self, domain: str) -> bool:
        """Return False if no entry can match a host name directly below this domain."""
        return domain in self._parents or self._may_have_wider(f".{domain}", domain)

    def may_have_address_at(self, domain: str) -> bool:
        """Return False if no entry can match an address at this domain."""
        domains = self._address_domains
        return domain in domains or "" in domains or self._may_have_wider(f"@{domain}", domain)

    @cached_property
    def _parents(self) -> set[str]:
        return {name.partition(".")[2] for name in self._literals}

    @cached_property
    def _address_domains(self) -> set[str]:
        """The domains of the literal addresses. An address such as `user@` contributes an empty string."""
        return {address.rpartition("@")[2] for address in self._literals}

    def _may_have_wider(self, ending: str, domain: str) -> bool:
        return (self._set is not None and self._set.may_match(ending)) or self._find_domain(domain) is not None

    def _find_wider(self, text: str, domain: str) -> Row | None:
        if self._set is not None and (matching := self._set.matching(text)):
            if rows := [self._expressions[pattern] for pattern in matching if pattern in self._expressions]:
                # No expression is more specific than another, so those that greylist take precedence.
                return min(rows, key=lambda row: (row[0] in (rules.ALLOW, rules.OPT_OUT), row[2]))
        return self._find_domain(domain)

    def _find_domain(self, domain: str) -> Row | None:
        domains = self._domains
        while domain and domains:
            if domain in domains:
                return domains[domain]
            domain = domain.partition(".")[2]
        return None
