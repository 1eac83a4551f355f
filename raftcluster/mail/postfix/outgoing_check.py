"""Determines whether outsiders can reach the outgoing check: the policy check with `policy_context=outgoing`.

The node trusts that check, and makes each recipient a correspondent of the sender, even if Postfix refuses the mail
afterward. Outsiders who reach the check can therefore exempt their own mail from greylisting, by trying to relay from a
user's address to themselves. To prevent this, a barrier (see `relaying`) must come first, in the same list or in an
earlier one. A barrier does not stop incoming mail, so a permit for incoming mail must also precede the check.
"""

from collections.abc import Iterator
from typing import Final, NamedTuple

from raftcluster.mail.postconf import Configuration, Finding, MasterService
from raftcluster.mail.postfix import paths, policy_services, relaying
from raftcluster.mail.postfix.restrictions import (
    BEFORE_RCPT,
    RECIPIENTS,
    RELAYING,
    Restriction,
    lists_at_rcpt,
    restrictions,
)
from raftcluster.mail.postfix.use import to_endpoint

_ORDER: Final = "smtpd_relay_before_recipient_restrictions"
_CHOOSING_CLIENTS: Final = (*relaying.CLIENT_PERMITS, "check_client_access", "check_ccert_access", "check_sasl_access")


class _Exposure(NamedTuple):
    """A policy check with `policy_context=outgoing` that no earlier restriction protects against relay attempts."""

    question: Restriction
    list_name: str
    filters: list[Restriction]
    """The earlier access tables that may refuse outsiders, and so act as a barrier."""


def check(configuration: Configuration, server: MasterService, policy: str) -> Iterator[Finding]:
    """Yield a finding if outsiders' relay attempts or incoming mail are certain to reach a server's outgoing check."""
    for exposure in _exposures(configuration, server, policy):
        if _is_certain(configuration, server, exposure):
            problem = (
                f"At {server.key}, outsiders reach the check with policy_context=outgoing. "
                "An attempt to relay makes them correspondents, so they skip greylisting."
            )
            remedy = _remedy(configuration, server, exposure)
            yield Finding("warning", "greylisting", exposure.question.setting, problem, remedy)
            return
    if server in paths.entrances(configuration) and not _is_for_own_clients(configuration, server, policy):
        yield from _check_incoming_mail(configuration, server, policy)


def remarks(configuration: Configuration, policy: str) -> Iterator[str]:
    """Yield a remark for each outgoing check that has no barrier before it, but that outsiders may be unable to reach.

    A table, a required client certificate or a firewall may keep them out. Servers on a loopback address are skipped.
    """
    for server in paths.servers(configuration):
        if server.type == "inet" and to_endpoint(server.name).is_loopback:
            continue
        for exposure in _exposures(configuration, server, policy):
            if not _is_certain(configuration, server, exposure):
                yield (
                    f"If outsiders reach the check with policy_context=outgoing at {server.key}, they can skip "
                    f"greylisting. In that case: {_remedy(configuration, server, exposure)}"
                )


def _is_for_own_clients(configuration: Configuration, server: MasterService, policy: str) -> bool:
    """Return True if the server admits only selected clients, and rejects all others before any outgoing check."""
    for list_name in dict.fromkeys((*BEFORE_RCPT, *lists_at_rcpt(configuration, server))):
        admits_outsiders = False
        for restriction in relaying.reachable(restrictions(configuration, server, list_name)):
            if policy_services.is_outgoing_check(configuration, restriction, policy):
                return False
            if relaying.rejects_all(restriction) and not admits_outsiders:
                return True
            if restriction.name not in _CHOOSING_CLIENTS and relaying.may_permit(restriction):
                admits_outsiders = True
    return False


def _check_incoming_mail(configuration: Configuration, entrance: MasterService, policy: str) -> Iterator[Finding]:
    """Yield a finding for each outgoing check that incoming mail reaches because no earlier permit ends the list."""
    for list_name in lists_at_rcpt(configuration, entrance):
        items = restrictions(configuration, entrance, list_name)
        for restriction in items[: relaying.ending(configuration, items)]:
            if policy_services.is_outgoing_check(configuration, restriction, policy):
                problem = (
                    f"At {entrance.key}, incoming mail reaches the check with policy_context=outgoing, "
                    "so outsiders can create correspondents."
                )
                remedy = (
                    f"Begin {RELAYING} with permit_auth_destination and that check, and guard it as "
                    '"Learning correspondents" in the manual shows.'
                )
                yield Finding("warning", "greylisting", restriction.setting, problem, remedy)
            elif relaying.may_permit(restriction) and restriction.name not in relaying.CLIENT_PERMITS:
                if not policy_services.is_greylisting(configuration, restriction, policy):
                    break  # It may accept all incoming mail.


def _exposures(configuration: Configuration, server: MasterService, policy: str) -> Iterator[_Exposure]:
    """Yield the outgoing checks that an outsider's relay attempt reaches before the first barrier."""
    lists_with_recipient = lists_at_rcpt(configuration, server)
    filters = []
    for list_name in dict.fromkeys((*BEFORE_RCPT, *lists_with_recipient)):
        for restriction in relaying.reachable(restrictions(configuration, server, list_name)):
            if relaying.is_barrier(restriction):
                return
            if relaying.may_refuse_outsiders(restriction):
                filters.append(restriction)
            is_check = policy_services.is_outgoing_check(configuration, restriction, policy)
            if is_check and list_name in lists_with_recipient:
                yield _Exposure(restriction, list_name, list(filters))


def _is_certain(configuration: Configuration, server: MasterService, exposure: _Exposure) -> bool:
    """Return True if the server is open to the internet, and nothing before the check could stop outsiders."""
    if exposure.filters or configuration.is_on("smtpd_tls_req_ccert", server):
        return False
    is_public_submission = paths.is_for_submission(server) and not to_endpoint(server.name).is_loopback
    return is_public_submission or server in paths.entrances(configuration)


def _remedy(configuration: Configuration, server: MasterService, exposure: _Exposure) -> str:
    """Return the steps that put a barrier before the check without refusing any client that may currently relay."""
    recipients = configuration.setting(RECIPIENTS, server)
    steps = []
    if exposure.list_name != RELAYING:
        steps.append(f"move that check to the start of {configuration.setting(RELAYING, server)}")
        steps.append("put permit_auth_destination before it")
    if relaying.relay_permits(configuration, restrictions(configuration, server, RECIPIENTS)) is None:
        permits = relaying.relay_permits(configuration, restrictions(configuration, server, RELAYING))
        place = f"after `{', '.join(permits)}`" if permits else "at its start"
        steps.append(f"add reject_unauth_destination to {recipients}, {place}")
    if configuration.is_on(_ORDER, server):
        steps.append(f"set {configuration.setting(_ORDER, server)} to no")
    text = f"{', '.join(steps)}, and reload Postfix."
    return text[0].upper() + text[1:]
