"""Explains why each entry does or does not match a mail. Independent of the index, so tests can compare the two."""

from typing import NamedTuple

from raftcluster.mail.greylist.lists import rules
from raftcluster.mail.greylist.lists.desk_entries import desk_networks
from raftcluster.mail.greylist.lists.expressions import is_match
from raftcluster.mail.greylist.lists.index import Ruling
from raftcluster.mail.greylist.lists.patterns import covering_addresses, to_ascii, to_key, without_quotes
from raftcluster.mail.greylist.lists.rules import ListEntry, ListQuery
from raftcluster.mail.greylist.reasons import NOT_OPTED_IN

_PARTS = {
    rules.CLIENT: rules.CLIENT,
    rules.CLIENT_NAME: rules.CLIENT_NAME,
    rules.SENDER: rules.SENDER,
    rules.SENDER_DOMAIN: rules.SENDER,
}


class EntryMatch(NamedTuple):
    """The result of comparing one entry with a mail."""

    entry: ListEntry
    matches: bool
    decides: bool
    why: str
    """A phrase for the operator that says whether the entry decides the outcome, and if not, why."""


def match_entry(entry: ListEntry, query: ListQuery, ruling: Ruling, now: int, delimiters: str = "") -> EntryMatch:
    """Compare an entry with a mail for which the lists returned `ruling`."""
    # A help desk entry also covers other identifiers in the address.
    if entry == ruling.entry and desk_networks(entry):
        return EntryMatch(entry, True, True, "it decides")
    mismatch = _mismatch(entry, query, delimiters) or ("" if entry.alive(now) else "it has expired")
    if mismatch:
        return EntryMatch(entry, False, False, mismatch)
    if entry == ruling.entry:
        return EntryMatch(entry, True, True, "it decides")
    return EntryMatch(entry, True, False, _precedence(entry, ruling))


def _precedence(entry: ListEntry, ruling: Ruling) -> str:
    """Return the reason why a matching entry does not decide."""
    first = ruling.entry
    if ruling.rule == NOT_OPTED_IN:
        return "the recipient has not opted in, which takes precedence"
    if first is None or first.list != entry.list:
        if entry.effect == rules.OPT_IN:
            return "it lets the other rules decide"
        if first is None or entry.list == "opt":
            return "a more specific entry lets the other rules decide"
        return f"{_named(first)} takes precedence over allow and greylist"
    if (first.kind, to_key(first.pattern)) == (entry.kind, to_key(entry.pattern)):
        return f"{_named(first)} {f'of {first.file}' if first.file else 'was added individually, and'} takes its place"
    if _part(first) == _part(entry) and not (rules.is_expression(first.pattern) and rules.is_expression(entry.pattern)):
        return f"{_named(first)} is more specific"
    if first.effect == rules.GREYLIST and entry.effect != rules.GREYLIST:
        return f"{_named(first)} takes precedence over allow entries"
    if first.effect == entry.effect:
        return f"{_named(first)} has the same effect and is checked first"
    return f"a more specific entry for the same {_part(entry)} takes precedence"


def _part(entry: ListEntry) -> str:
    """Return the part of a mail that an entry applies to: client, client-name, sender or recipient."""
    return _PARTS.get(entry.kind, rules.RECIPIENT)


def _mismatch(entry: ListEntry, query: ListQuery, delimiters: str) -> str:
    """Return why an entry does not match, or an empty string if it does. Ignores the entry's expiry."""
    if entry.kind == rules.CLIENT:
        return _client_mismatch(entry.pattern, query.client)
    part = _part(entry)
    pattern = to_key(entry.pattern)
    if part == rules.CLIENT_NAME:
        name = to_ascii(query.name)
        if rules.is_expression(pattern):
            name = name or rules.NO_NAME
            return "" if is_match(pattern, name) else f"the client's name is {name}"
        return _domain_mismatch(pattern, name, "" if pattern == rules.NO_NAME else "the client has no verified name")
    address = query.sender if part == rules.SENDER else query.recipient
    if entry.kind != part:
        return _domain_mismatch(pattern, to_ascii(rules.domain_of(address)), f"the {part} has no domain")
    text = to_key(address.decode("utf-8", "replace"))
    covering = covering_addresses(text, delimiters if part == rules.RECIPIENT else "")
    is_covered = pattern in covering or without_quotes(pattern) in covering
    matches = is_match(pattern, text or "<>") if rules.is_expression(pattern) else is_covered
    return "" if matches else f"the {part} is {text or '<>'}"


def _client_mismatch(pattern: str, client: str) -> str:
    if pattern == rules.EVERYBODY:
        return ""
    version, network, prefix = rules.network_bits(pattern)
    mine, address = rules.client_bits(client)
    if version != mine:
        return f"the client's address is IPv{mine}"
    shift = (32 if version == 4 else 128) - prefix
    return "" if address >> shift == network >> shift else f"{client} is not within {pattern}"


def _domain_mismatch(pattern: str, domain: str, without: str) -> str:
    if not domain:
        return without
    if f".{domain}".endswith(f".{pattern}"):
        return ""
    if pattern.endswith(f".{domain}"):
        return f"{domain} is above {pattern}, not below it"
    return f"{domain} is neither {pattern} nor below it"


def _named(entry: ListEntry) -> str:
    return f"{entry.effect} {entry.kind} {entry.pattern}"
