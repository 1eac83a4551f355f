"""Finds the settings that let incoming mail bypass the greylist, or that subject other mail to it."""

from collections.abc import Iterator, Sequence

from raftcluster.mail.postconf import Configuration, Finding, MasterService
from raftcluster.mail.postfix import outgoing_check, paths, policy_services, port_clashes, relaying
from raftcluster.mail.postfix.policy_services import ASK, MOVE_IN, address
from raftcluster.mail.postfix.relaying import OWN_NETWORKS
from raftcluster.mail.postfix.restrictions import (
    BEFORE_RCPT,
    LISTS,
    RECIPIENTS,
    TRIAL,
    Restriction,
    restrictions,
)
from raftcluster.mail.postfix.use import RUN_LINES, ip_version_fault
from raftcluster.mail.restriction_names import is_action


def check(configuration: Configuration, policy: str) -> Iterator[Finding]:
    """Yield findings about how Postfix uses the policy server at `policy`.

    They cover settings that keep Postfix from querying the server, and settings that harm mail when it does.
    """
    for setting in port_clashes.settings_at(configuration, policy):
        problem = f"This needs the policy server's address {policy} for another program, so mail stalls."
        remedy = f"Give the node a free port with --policy, name that port in {ASK}, and restart the other program."
        yield Finding("error", "greylisting", setting, problem, remedy)
    entrances = paths.entrances(configuration)
    for server in paths.servers(configuration):
        yield from _check_server(configuration, server, policy, is_entrance=server in entrances)


def _check_server(
    configuration: Configuration, server: MasterService, policy: str, *, is_entrance: bool
) -> Iterator[Finding]:
    """Yield the findings for one SMTP server. Only an entrance must query the policy server, but any server may."""
    ways = list(policy_services.ways_to_greylist(configuration, server, policy))
    other_greylisters = policy_services.other_greylisters(configuration, server, policy)
    for question in other_greylisters:
        problem = f"Postfix asks {address(question.argument)}, which seems to be another greylister."
        yield _warning(question.setting, problem, f"{MOVE_IN.capitalize()}.")
    if is_entrance and not ways and not other_greylisters:
        yield _why_not_queried(configuration, server, policy)

    for *before, last in ways:
        if last.name == ASK:  # Otherwise a table chooses which mail is greylisted, and that is not judged.
            yield from _check_own_mail(configuration, server, before, last, is_entrance=is_entrance)
    yield from outgoing_check.check(configuration, server, policy)

    for restriction in relaying.in_force(configuration, server):
        if policy_services.asks_server(configuration, restriction, policy):
            yield from _check_connection_settings(configuration, server, restriction)


def _why_not_queried(configuration: Configuration, entrance: MasterService, policy: str) -> Finding:
    """Return the finding that explains why incoming mail at this SMTP server never reaches the policy server."""
    # The entrance may have a policy check in a place where it has no effect.
    for list_name in reversed(LISTS):
        items = restrictions(configuration, entrance, list_name)
        questions = [item for item in items if policy_services.is_greylisting(configuration, item, policy)]
        if not questions:
            continue
        question = questions[0]
        if question.is_trial:
            problem = f"The policy check comes after {TRIAL}, so no mail waits."
            return _warning(question.setting, problem, f"Remove {TRIAL} there.")
        ending = relaying.ending(configuration, items)
        if ending < items.index(question):
            problem = f"The policy check comes after `{items[ending]}`, so nothing is greylisted."
        elif list_name in BEFORE_RCPT:
            problem = "With smtpd_delay_reject = no this list does not know the recipient, so nothing is greylisted."
        else:
            problem = "The policy server decides at RCPT, so in this list it greylists nothing."
        return _warning(configuration.setting(list_name, entrance), problem, RUN_LINES)

    # There is no such check. One of the addresses that it does query may be meant for the node, so list them.
    problem = f"{entrance.key} does not ask the policy server at {policy}, so the node greylists nothing."
    items = restrictions(configuration, entrance, RECIPIENTS)
    other_addresses = [address(restriction.argument) for restriction in items if restriction.name == ASK]
    if other_addresses:
        problem += f" It asks {', '.join(other_addresses)}."
    return _warning(configuration.setting(RECIPIENTS, entrance), problem, RUN_LINES)


def _check_own_mail(
    configuration: Configuration,
    server: MasterService,
    before: Sequence[Restriction],
    question: Restriction,
    *,
    is_entrance: bool,
) -> Iterator[Finding]:
    """Yield a finding if the site's own clients get past the restrictions `before` and reach the policy check."""
    permits = relaying.relaying_past(configuration, server, [*before, question])
    if is_entrance and configuration.value("mynetworks", server) and OWN_NETWORKS not in map(str, before):
        # Even if a barrier has stopped their outgoing mail, their mail to the site's own domains gets here.
        permits.insert(0, OWN_NETWORKS)
    if permits:
        clients = "in mynetworks" if permits[0] == OWN_NETWORKS else f"that may relay by `{permits[0]}`"
        problem = f"Clients {clients} reach the policy server, so your own mail is greylisted."
        yield _warning(question.setting, problem, f"Remove `{question}`. {RUN_LINES}")


def _check_connection_settings(
    configuration: Configuration, server: MasterService, question: Restriction
) -> Iterator[Finding]:
    """Yield a finding if smtpd cannot reach the policy server, or unintentionally defers mail while the node is down.

    The deferral counts as unintentional if `default_action` is left at Postfix's default, or is set to an action that
    Postfix does not know.
    """
    asked = address(question.argument)
    action = policy_services.default_action(configuration, server, question)
    remedy = f"Write it as `{ASK} {{ {asked}, timeout=5s, default_action=DUNNO }}`."
    outcome = "so all mail is deferred while the node is down"
    if cause := ip_version_fault(configuration, policy_services.endpoint(asked)):
        remedy = "Name an address of the other IP version here, on which the node listens."
    elif server.is_chrooted and asked.startswith("unix:/"):
        cause = f"smtpd runs in a chroot, where it cannot reach {asked}"
        queue_directory = configuration.value("queue_directory")
        remedy = f"Put the socket below {queue_directory}, and name it relative to that directory."
    if cause:
        if policy_services.passes_unanswered(configuration, server, question):
            yield _warning(question.setting, f"{cause}, so nothing is greylisted.", remedy)
        else:
            yield Finding("error", "greylisting", question.setting, f"{cause}, so mail is deferred.", remedy)
    elif not is_action(action, configuration.classes(server)):
        yield _warning(question.setting, f"Postfix does not know the default_action `{action}`, {outcome}.", remedy)
    elif "default_action" not in question.argument and action.startswith("451 4.3.5"):
        # This is Postfix's own default. A site that has chosen to defer mail gets no finding.
        yield _warning(question.setting, f"The policy check has no default_action, {outcome}.", remedy)


def _warning(setting: str, problem: str, remedy: str) -> Finding:
    return Finding("warning", "greylisting", setting, problem, remedy)
