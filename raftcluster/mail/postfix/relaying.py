"""Works out which mail gets how far in a list of restrictions.

A list ends for a mail at the first restriction that permits or refuses it. A *barrier* refuses all mail for other
sites. So each list with a barrier must permit a client before that barrier, or the client cannot relay.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Final

from raftcluster.mail.postconf import Configuration, MasterService, split_list
from raftcluster.mail.postfix.restrictions import LISTS, Restriction, restrictions
from raftcluster.mail.postfix.table_text import Entry, read_entries

OWN_NETWORKS: Final = "permit_mynetworks"
LOGINS: Final = "permit_sasl_authenticated"
CLIENT_PERMITS: Final = (
    OWN_NETWORKS,
    LOGINS,
    "permit_inet_interfaces",
    "permit_tls_clientcerts",
    "permit_tls_all_clientcerts",
)
"""These permit a client and have no other effect, so repeating one at the end of a list changes nothing."""

_REFUSING_ALL: Final = ("reject", "defer")
_BARRIERS: Final = (*_REFUSING_ALL, "reject_unauth_destination", "defer_unauth_destination", "check_relay_domains")
_PERMITTING_INCOMING: Final = ("permit", "permit_auth_destination", "permit_mx_backup", "check_relay_domains")
_NOT_FOR_OUTGOING: Final = ("permit_auth_destination", "permit_mx_backup", "permit_dnswl_client", "permit_rhswl_client")
_ACCEPTING: Final = re.compile(r"(?:ok|relay|permit|permit_auth_destination)\b|[0-9]+$", re.IGNORECASE)
_NOT_ACCEPTING: Final = re.compile(
    r"$|(?:reject|defer|defer_if_\w+|dunno|bcc|discard|filter|hold|info|prepend|redirect|warn)\b|[45]\d\d\s",
    re.IGNORECASE,
)
_DOMAIN_LISTS: Final = ("mydestination", "relay_domains", "virtual_mailbox_domains")
_MAILBOX_LISTS: Final = ("virtual_mailbox_maps", "relay_recipient_maps")


def ending(configuration: Configuration, items: Sequence[Restriction]) -> int:
    """Return the position of the first restriction that no mail for this site gets past, or else the list's length."""
    for position, each in enumerate(items):
        refuses_all = each.name in _REFUSING_ALL and not each.is_trial
        if refuses_all or each.name in _PERMITTING_INCOMING or _accepts_all_incoming(configuration, each):
            return position
    return len(items)


def reachable(items: Sequence[Restriction]) -> Sequence[Restriction]:
    """Return a list up to the restriction that ends it for all mail."""
    for position, each in enumerate(items):
        if each.name == "permit" or (each.name in _REFUSING_ALL and not each.is_trial):
            return items[: position + 1]
    return items


def relay_permits(items: Sequence[Restriction]) -> list[str] | None:
    """Return the restrictions that may let outgoing mail past this list's barrier, or None if it has no barrier."""
    permits: list[str] = []
    for each in reachable(items):
        if each.name in _BARRIERS and not each.is_trial:
            return permits
        if may_permit(each) and each.name not in _NOT_FOR_OUTGOING:
            permits.append(str(each))
    return None


def relaying_past(configuration: Configuration, service: MasterService, before: Sequence[Restriction]) -> list[str]:
    """Return the restrictions whose clients may relay at this service, and get past all of `before`.

    Logins are left out, because the policy server never defers them.
    """
    if relay_permits(before) is not None:
        return []
    gone = {LOGINS, *map(str, before)}
    if not configuration.value("mynetworks", service):
        gone.add(OWN_NETWORKS)
    barred = (relay_permits(restrictions(configuration, service, name)) for name in LISTS)
    left = [[each for each in permits if each not in gone] for permits in barred if permits is not None]
    # Each of these lists covers all who may relay, so the one that is easiest to repeat will do.
    return min(left, key=lambda permits: (not set(permits) <= {*CLIENT_PERMITS}, len(permits)), default=[])


def may_permit(restriction: Restriction) -> bool:
    """Return True unless it is certain that this restriction permits no mail."""
    if restriction.table:
        entries = read_entries(restriction.table)
        return entries is None or not all(_NOT_ACCEPTING.match(each.action) for each in entries)
    if restriction.name == "check_policy_service":
        return "policy_context=outgoing" not in restriction.argument.replace(" ", "")
    return restriction.name.startswith("permit")


def may_accept_every_mailbox(configuration: Configuration, restriction: Restriction) -> bool:
    """Return True for a table of recipients that cannot be listed, or that accepts each mailbox which can."""
    if restriction.name != "check_recipient_access":
        return False
    entries = read_entries(restriction.table)
    if entries is None:
        return True
    accepted = {entry.key.lower() for entry in entries if _ACCEPTING.match(entry.action)}
    tables = [table for name in _MAILBOX_LISTS for table in split_list(configuration.value(name))]
    mailboxes = [entry.key.lower() for table in tables for entry in read_entries(table) or ()]
    return bool(mailboxes) and all(accepted & {mailbox, mailbox.rpartition("@")[2]} for mailbox in mailboxes)


def _accepts_all_incoming(configuration: Configuration, restriction: Restriction) -> bool:
    """Return True for a table that accepts everything, or each domain that main.cf names as the site's."""
    if not re.fullmatch(r"check_(client|helo|sender|recipient)_access", restriction.name):
        return False
    entries: list[Entry] = read_entries(restriction.table) or []
    if entries and entries[0].matches_all:
        return bool(_ACCEPTING.match(entries[0].action))
    accepted = {each.key.lower() for each in entries if _ACCEPTING.match(each.action)}
    named = {each for name in _DOMAIN_LISTS for each in split_list(configuration.value(name).lower())}
    domains = {each for each in named if not each.startswith("localhost")} - {configuration.value("myhostname")}
    return restriction.name == "check_recipient_access" and bool(domains) and domains <= accepted
