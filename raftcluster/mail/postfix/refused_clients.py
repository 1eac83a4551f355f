"""Finds clients that the relay restrictions allow to relay, but that the recipient restrictions refuse.

Releases up to 0.5 suggested lines for main.cf with `reject_unauth_destination`, which had that effect. A site may also
refuse such clients on purpose, so `postfix check` warns only if the recipient restrictions resemble that suggestion,
and otherwise adds a remark.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

from raftcluster.mail.postconf import Configuration, Finding, MasterService
from raftcluster.mail.postfix import outgoing_check, paths, policy_services, relaying
from raftcluster.mail.postfix.policy_services import ASK
from raftcluster.mail.postfix.relaying import LOGINS, OWN_NETWORKS
from raftcluster.mail.postfix.restrictions import RECIPIENTS, RELAYING, Restriction, restrictions
from raftcluster.mail.postfix.use import RUN_LINES

_BARRIER: Final = "reject_unauth_destination"
_FORMER_LIST: Final = [OWN_NETWORKS, _BARRIER]
"""The restrictions that the README and the quick start used to put before the policy check.

They stayed in main.cf even if the quick start was undone.
"""


def check(configuration: Configuration, server: MasterService, policy: str) -> list[Finding]:
    """Return findings about clients that cannot relay here because of a line that older releases suggested."""
    findings: list[Finding] = []
    for *before, last in policy_services.ways_to_greylist(configuration, server, policy):
        if last.name == ASK:
            findings += _check_own_relay_list(configuration, server, before, policy)
    return list(_check_former_list(configuration, server, policy)) or findings


def remarks(configuration: Configuration, policy: str) -> Iterator[str]:
    """Yield a remark for each relay permit whose clients the recipient restrictions may refuse.

    The site may intend that, so it is not a finding. Servers for which `check` has a finding are skipped.
    """
    for server in paths.servers(configuration):
        if check(configuration, server, policy):
            continue
        for permit in _overruled_permits(configuration, server):
            yield (
                f"At {server.key}, {_BARRIER} in {RECIPIENTS} may refuse clients that relay by `{permit}`. "
                "If they are meant to relay there, put that permit before it."
            )


def _check_former_list(configuration: Configuration, server: MasterService, policy: str) -> Iterator[Finding]:
    """Yield a finding if the recipient restrictions are the ones that older releases suggested (`_FORMER_LIST`).

    There is a finding only if those restrictions refuse clients that need to relay through this server.
    """
    items = restrictions(configuration, server, RECIPIENTS)
    if [each.name for each in items if not policy_services.is_greylisting(configuration, each, policy)] != _FORMER_LIST:
        return
    permits = _overruled_permits(configuration, server)
    if permits == [LOGINS] and not paths.is_for_submission(server) and _has_port_for_logins(configuration):
        return  # Many sites let their users relay only at the submission port.
    if permits:
        problem = f"{server.key} lets clients relay by `{permits[0]}`, but {_BARRIER} in this list refuses them."
        remedy = f"Put `{', '.join(permits)}` before {_BARRIER}, and reload Postfix."
        yield Finding("warning", "greylisting", RECIPIENTS, problem, remedy)


def _has_port_for_logins(configuration: Configuration) -> bool:
    """Return True if a submission port accepts logins, and overrides the recipient restrictions of main.cf."""
    for server in filter(paths.is_for_submission, paths.servers(configuration)):
        if _has_clients(configuration, server, LOGINS) and RECIPIENTS in server.overrides:
            return True
    return False


def _overruled_permits(configuration: Configuration, server: MasterService) -> list[str]:
    """Return the server's relay permits that main.cf's recipient restrictions lack before their barrier.

    Only permits that may match a client of this server are included; see `_has_clients`.
    """
    items = restrictions(configuration, server, RECIPIENTS)
    present = relaying.relay_permits(configuration, items)
    if present is None or RECIPIENTS in server.overrides or _BARRIER not in map(str, items):
        return []
    permits = relaying.relay_permits(configuration, restrictions(configuration, server, RELAYING)) or []
    return [permit for permit in permits if permit not in present and _has_clients(configuration, server, permit)]


def _has_clients(configuration: Configuration, server: MasterService, permit: str) -> bool:
    """Return True if the server may have clients that match `permit`.

    Only permits for SASL logins, client certificates and client access tables are considered.
    """
    if permit == LOGINS:
        return configuration.is_on("smtpd_sasl_auth_enable", server)
    if permit == "permit_tls_clientcerts" and not configuration.value("relay_clientcerts", server):
        return False
    if permit.startswith(("permit_tls_", "check_ccert_access")):
        return any(configuration.is_on(name, server) for name in ("smtpd_tls_ask_ccert", "smtpd_tls_req_ccert"))
    return permit.startswith("check_client_access")


def _check_own_relay_list(
    configuration: Configuration, server: MasterService, before: Sequence[Restriction], policy: str
) -> Iterator[Finding]:
    """Yield a finding if a barrier before the policy check rejects clients that this port's relay list permits.

    That happens if `reject_unauth_destination` was added to main.cf together with the policy check, for the sake of
    another port. Mail has to pass both lists, so a permit in the relay restrictions does not get it past that barrier.
    """
    if all(entrance == server for entrance in paths.entrances(configuration)):
        return  # There is no other entrance for which the barrier could have been added.
    if RELAYING not in server.overrides or not before:
        return
    barrier = before[-1]
    if barrier.name != _BARRIER or barrier.setting != RECIPIENTS or barrier.is_trial:
        return
    permits = relaying.relay_permits(configuration, restrictions(configuration, server, RELAYING)) or []
    present = {str(restriction) for restriction in before}
    overruled = [permit for permit in permits if permit not in present]
    if not overruled:
        return

    problem = f"{server.key} lets clients relay by `{overruled[0]}`, but {barrier.name} in this list refuses them"
    # A table or policy service before the barrier may name the same clients.
    earlier_permits = relaying.relay_permits(configuration, before) or []
    lookups = [permit for permit in earlier_permits if permit not in relaying.CLIENT_PERMITS]
    if lookups:
        problem += f", unless `{'` or `'.join(lookups)}` permits them, too"
    if outgoing_check.is_in_use(configuration, policy):
        remedy = f"Keep {_BARRIER}, which the outgoing check needs. Put `{', '.join(overruled)}` before it."
    else:
        remedy = f"If it was added for greylisting, remove it together with {ASK}. {RUN_LINES}"
    yield Finding("warning", "greylisting", barrier.setting, f"{problem}.", remedy)
