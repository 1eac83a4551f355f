"""Determines how far each kind of mail gets in a list of restrictions.

Postfix evaluates a list from left to right, until a restriction permits or rejects the mail. A permit ends only that
list, so the mail has to get through the other lists as well.

*Incoming* mail is for this site's domains, and *outgoing* mail is relayed to other sites. A *barrier* is a restriction
that rejects all outgoing mail, such as `reject_unauth_destination`. A client can therefore relay only if, in each list
that has a barrier, an earlier restriction permits the client.
"""

import re
from collections.abc import Iterator, Sequence
from typing import Final

from raftcluster.mail.postconf import Configuration, MasterService, split_list
from raftcluster.mail.postfix.restrictions import LISTS, Restriction, lists_and_classes, restrictions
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
"""Restrictions that permit a client and have no other effect, so repeating one at the end of a list changes nothing."""

_REJECT_ALL_RESTRICTIONS: Final = ("reject", "defer")
_BARRIERS: Final = (
    *_REJECT_ALL_RESTRICTIONS,
    "reject_unauth_destination",
    "defer_unauth_destination",
    "check_relay_domains",
)
_PERMITS_FOR_ALL_INCOMING: Final = ("permit", "permit_auth_destination", "permit_mx_backup", "check_relay_domains")
_PERMITS_THAT_NEVER_RELAY: Final = (
    "permit_auth_destination",
    "permit_mx_backup",
    "permit_dnswl_client",
    "permit_rhswl_client",
)
"""Permits that never let a client relay.

The first two permit only incoming mail. Postfix ignores the two DNS allowlists where they would let a client relay.
"""
_ACCEPT_ACTION: Final = re.compile(r"(?:ok|relay|permit|permit_auth_destination)\b|[0-9]+$", re.IGNORECASE)
"""Matches the access table actions that accept incoming mail. According to access(5), a plain number means OK."""
_NON_ACCEPT_ACTION: Final = re.compile(
    r"$|(?:reject|defer|defer_if_\w+|dunno|bcc|discard|filter|hold|info|prepend|redirect|warn)\b|[45]\d\d\s",
    re.IGNORECASE,
)
"""Matches the access table actions that definitely permit no mail.

An action that matches neither this nor `_ACCEPT_ACTION`, such as a restriction class, may permit mail.
"""
_NON_REFUSING_ACTION: Final = re.compile(r"(?:ok|dunno|bcc|filter|hold|info|prepend|redirect|warn)\b", re.IGNORECASE)
_DOMAIN_PARAMETERS: Final = ("mydestination", "relay_domains", "virtual_mailbox_domains")
_MAILBOX_PARAMETERS: Final = ("virtual_mailbox_maps", "relay_recipient_maps")


def ending(configuration: Configuration, items: Sequence[Restriction]) -> int:
    """Return the position of the first restriction that accepts or rejects all incoming mail, or the list's length."""
    for position, restriction in enumerate(items):
        if rejects_all(restriction) or restriction.name in _PERMITS_FOR_ALL_INCOMING:
            return position
        if _accepts_all_incoming(configuration, restriction):
            return position
    return len(items)


def reachable(items: Sequence[Restriction]) -> Sequence[Restriction]:
    """Return the restrictions that Postfix can reach, ending with the first unconditional permit, reject or defer."""
    for position, restriction in enumerate(items):
        if restriction.name == "permit" or rejects_all(restriction):
            return items[: position + 1]
    return items


def in_force(configuration: Configuration, server: MasterService) -> Iterator[Restriction]:
    """Yield each restriction that mail can reach in the lists and classes of an SMTP server."""
    for list_name in lists_and_classes(configuration, server):
        yield from reachable(restrictions(configuration, server, list_name))


def is_barrier(restriction: Restriction) -> bool:
    """Return True for a restriction that rejects all outgoing mail that reaches it."""
    return restriction.name in _BARRIERS and not restriction.is_trial


def may_refuse_outsiders(restriction: Restriction) -> bool:
    """Return True for an access table that may act as a barrier against relaying.

    That is a table with a catch-all or negated entry that may reject, or a table of clients that cannot be read.
    """
    if not restriction.table or restriction.is_trial:
        return False
    entries = read_entries(restriction.table)
    if entries is None:
        return restriction.name == "check_client_access"
    catch_alls = [entry for entry in entries if entry.matches_all or entry.key.startswith("!")]
    return any(not _NON_REFUSING_ACTION.match(entry.action) for entry in catch_alls)


def relay_permits(configuration: Configuration, items: Sequence[Restriction]) -> list[str] | None:
    """Return the restrictions that may permit outgoing mail before this list rejects it.

    Returns None if the list has no barrier such as `reject_unauth_destination`.
    """
    permits: list[str] = []
    for restriction in reachable(items):
        if is_barrier(restriction):
            return permits
        if may_permit(restriction) and not _never_relays(configuration, restriction):
            permits.append(str(restriction))
    return None


def relaying_past(configuration: Configuration, service: MasterService, before: Sequence[Restriction]) -> list[str]:
    """Return the permits for those clients that may relay at this service, and that get past `before` undecided.

    `before` is the start of a restriction list. `permit_sasl_authenticated` is omitted, because the policy server never
    defers an authenticated client.
    """
    if relay_permits(configuration, before) is not None:
        return []  # No outgoing mail gets past a barrier.
    irrelevant = {str(restriction) for restriction in before}  # The clients of these permits have left the list.
    irrelevant.add(LOGINS)
    if not configuration.value("mynetworks", service):
        irrelevant.add(OWN_NETWORKS)

    # A client that relays is permitted by every list with a barrier. So the permits of any one such list cover all of
    # these clients, and those that are easiest to repeat will do.
    alternatives = []
    for list_name in LISTS:
        permits = relay_permits(configuration, restrictions(configuration, service, list_name))
        if permits is not None:
            alternatives.append([permit for permit in permits if permit not in irrelevant])
    return min(alternatives, key=_cost_of_repeating, default=[])


def may_permit(restriction: Restriction) -> bool:
    """Return True unless it is certain that this restriction permits no mail."""
    if restriction.table:
        entries = read_entries(restriction.table)
        if entries is None:
            return True  # The table is a database, or its file cannot be read.
        return not all(_NON_ACCEPT_ACTION.match(entry.action) for entry in entries)
    if restriction.name == "check_policy_service":
        # A policy service may answer OK. With this attribute, the check only reports outgoing mail to the node.
        return "policy_context=outgoing" not in restriction.argument.replace(" ", "")
    return restriction.name.startswith("permit")


def may_accept_every_mailbox(configuration: Configuration, restriction: Restriction) -> bool:
    """Return True for a recipient access table that is unreadable, or that accepts every known mailbox of the site."""
    if restriction.name != "check_recipient_access":
        return False
    entries = read_entries(restriction.table)
    if entries is None:
        return True
    mailboxes = _listed_mailboxes(configuration)
    if not mailboxes:
        return False
    # Postfix looks a recipient up by its whole address, and then by its domain.
    accepted = _accepted_keys(entries)
    return all(mailbox in accepted or mailbox.rpartition("@")[2] in accepted for mailbox in mailboxes)


def rejects_all(restriction: Restriction) -> bool:
    """Return True for `reject` and `defer`, unless `warn_if_reject` makes them only log a warning."""
    return restriction.name in _REJECT_ALL_RESTRICTIONS and not restriction.is_trial


def _never_relays(configuration: Configuration, restriction: Restriction) -> bool:
    """Return True if it is certain that this restriction permits only incoming mail.

    For a recipient table, that is the case if it can accept only the site's domains, or addresses in them.
    """
    if restriction.name != "check_recipient_access":
        return restriction.name in _PERMITS_THAT_NEVER_RELAY
    entries = read_entries(restriction.table)
    if entries is None:
        return False
    keys = [entry.key.lower() for entry in entries if not _NON_ACCEPT_ACTION.match(entry.action)]
    return {key.rpartition("@")[2] for key in keys} <= _site_domains(configuration)


def _cost_of_repeating(permits: Sequence[str]) -> tuple[bool, int]:
    """Return a sort key that prefers permits without tables and policy services, and then fewer permits."""
    has_lookup = any(permit not in CLIENT_PERMITS for permit in permits)
    return has_lookup, len(permits)


def _accepts_all_incoming(configuration: Configuration, restriction: Restriction) -> bool:
    """Return True for a table that accepts everything, or every domain that main.cf names as the site's."""
    if not re.fullmatch(r"check_(client|helo|sender|recipient)_access", restriction.name):
        return False
    entries = read_entries(restriction.table) or []
    if entries and entries[0].matches_all:
        return bool(_ACCEPT_ACTION.match(entries[0].action))  # The first pattern that matches decides.
    if restriction.name != "check_recipient_access":
        return False
    domains = _site_domains(configuration)
    return bool(domains) and domains <= _accepted_keys(entries)


def _accepted_keys(entries: Sequence[Entry]) -> set[str]:
    """Return the lowercased keys for which an access table accepts mail."""
    return {entry.key.lower() for entry in entries if _ACCEPT_ACTION.match(entry.action)}


def _listed_mailboxes(configuration: Configuration) -> list[str]:
    """Return the lowercased addresses in the readable tables of valid recipients."""
    mailboxes = []
    for parameter in _MAILBOX_PARAMETERS:
        for table in split_list(configuration.value(parameter)):
            entries = read_entries(table) or []
            mailboxes += [entry.key.lower() for entry in entries]
    return mailboxes


def _site_domains(configuration: Configuration) -> set[str]:
    """Return the site's mail domains according to main.cf.

    localhost and the host's own name are left out, because `mydestination` has them by default.
    """
    domains = set()
    for parameter in _DOMAIN_PARAMETERS:
        for domain in split_list(configuration.value(parameter).lower()):
            if not domain.startswith("localhost") and domain != configuration.value("myhostname"):
                domains.add(domain)
    return domains
