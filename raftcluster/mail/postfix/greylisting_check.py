"""The settings that keep incoming mail from the greylist, or that lead other mail to it."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from raftcluster.mail.postconf import Configuration, Finding, MasterService
from raftcluster.mail.postfix import paths, policy_services, port_clashes, relaying
from raftcluster.mail.postfix.policy_services import ASK, MOVE_IN, address
from raftcluster.mail.postfix.relaying import OWN_NETWORKS
from raftcluster.mail.postfix.restrictions import (
    BEFORE_RCPT,
    LISTS,
    RECIPIENTS,
    RELAYING,
    TRIAL,
    Restriction,
    restrictions,
)
from raftcluster.mail.postfix.use import RUN_LINES
from raftcluster.mail.restriction_names import is_action


def check(configuration: Configuration, policy: str) -> Iterator[Finding]:
    """Yield what keeps Postfix from asking the policy server at `policy`, or harms mail when it asks."""
    for setting in port_clashes.settings_at(configuration, policy):
        problem = f"This needs the policy server's address {policy} for another program, so mail stalls."
        remedy = f"Give the node a free port with --policy, name that port in {ASK}, and restart the other program."
        yield Finding("error", "greylisting", setting, problem, remedy)
    entrances = paths.entrances(configuration)
    for server in paths.servers(configuration):
        ways = list(policy_services.ways_to_greylist(configuration, server, policy))
        others = policy_services.other_greylisters(configuration, server, policy)
        for each in others:
            problem = f"Postfix asks {address(each.argument)}, which seems to be another greylister."
            yield _warning(each.setting, problem, f"{MOVE_IN.capitalize()}.")
        if server in entrances and not ways and not others:
            yield _why_not_asked(configuration, server, policy)
        for *before, last in ways:
            if last.name == ASK:
                yield from _check_own_mail(configuration, server, before, last, is_entrance=server in entrances)
                yield from _check_relay_clients(configuration, server, before)
        for name in (*LISTS, *configuration.classes(server)):
            for each in relaying.reachable(restrictions(configuration, server, name)):
                if each.name == ASK and policy_services.is_server(configuration, address(each.argument), policy):
                    yield from _check_question(configuration, server, each)


def _why_not_asked(configuration: Configuration, entrance: MasterService, policy: str) -> Finding:
    for name in reversed(LISTS):
        items = restrictions(configuration, entrance, name)
        question = next((each for each in items if policy_services.is_greylisting(configuration, each, policy)), None)
        if question is None:
            continue
        if question.is_trial:
            problem = f"The policy server stands after {TRIAL}, so no mail waits."
            return _warning(question.setting, problem, f"Remove {TRIAL} there.")
        if (ending := relaying.ending(configuration, items)) < items.index(question):
            problem = f"The policy server stands after `{items[ending]}`, so nothing is greylisted."
        elif name in BEFORE_RCPT:
            problem = "With smtpd_delay_reject = no this list does not know the recipient, so nothing is greylisted."
        else:
            problem = "The policy server decides at RCPT, so in this list it greylists nothing."
        return _warning(configuration.setting(name, entrance), problem, RUN_LINES)
    problem = f"{entrance.key} does not ask the policy server at {policy}, so the node greylists nothing."
    if others := [
        address(each.argument) for each in restrictions(configuration, entrance, RECIPIENTS) if each.name == ASK
    ]:
        problem += f" It asks {', '.join(others)}."
    return _warning(configuration.setting(RECIPIENTS, entrance), problem, RUN_LINES)


def _check_own_mail(
    configuration: Configuration,
    server: MasterService,
    before: Sequence[Restriction],
    question: Restriction,
    *,
    is_entrance: bool,
) -> Iterator[Finding]:
    permits = relaying.relaying_past(configuration, server, [*before, question])
    if is_entrance and configuration.value("mynetworks", server) and OWN_NETWORKS not in map(str, before):
        permits.insert(0, OWN_NETWORKS)
    if permits:
        clients = "in mynetworks" if permits[0] == OWN_NETWORKS else f"that may relay by `{permits[0]}`"
        problem = f"Clients {clients} reach the policy server, so your own mail is greylisted."
        yield _warning(question.setting, problem, f"Take `{question}` out. {RUN_LINES}")


def _check_relay_clients(
    configuration: Configuration, server: MasterService, before: Sequence[Restriction]
) -> Iterator[Finding]:
    """Find a barrier that came with the question for another port, and that overrules this one's relay restrictions."""
    if all(each == server for each in paths.entrances(configuration)):
        return
    if RELAYING not in server.overrides or not before or before[-1].name != "reject_unauth_destination":
        return
    barrier = before[-1]
    permits = relaying.relay_permits(restrictions(configuration, server, RELAYING)) or []
    overruled = [each for each in permits if each not in map(str, before)]
    if overruled and barrier.setting == RECIPIENTS and not barrier.is_trial:
        problem = f"{server.key} lets clients relay by `{overruled[0]}`, but {barrier.name} in this list refuses them"
        # Two tables may name the same clients.
        others = [each for each in relaying.relay_permits(before) or [] if each not in relaying.CLIENT_PERMITS]
        problem += f", unless `{'` or `'.join(others)}` permits them, too." if others else "."
        remedy = f"If it was added for greylisting, take it out together with {ASK}. {RUN_LINES}"
        yield _warning(barrier.setting, problem, remedy)


def _check_question(configuration: Configuration, server: MasterService, question: Restriction) -> Iterator[Finding]:
    asked = address(question.argument)
    action = policy_services.default_action(configuration, server, question)
    remedy = f"Write it as `{ASK} {{ {asked}, timeout=5s, default_action=DUNNO }}`."
    outcome = "so all mail is deferred while the node is down"
    if server.is_chrooted and asked.startswith("unix:/"):
        is_passing = policy_services.passes_unanswered(configuration, server, question)
        outcome = "nothing is greylisted" if is_passing else "mail is deferred"
        yield Finding(
            "warning" if is_passing else "error",
            "greylisting",
            question.setting,
            f"smtpd runs in a chroot, where it cannot reach {asked}, so {outcome}.",
            f"Put the socket below {configuration.value('queue_directory')}, and name it relative to that directory.",
        )
    elif not is_action(action, configuration.classes(server)):
        yield _warning(question.setting, f"Postfix does not know the default_action `{action}`, {outcome}.", remedy)
    elif "default_action" not in question.argument and action.startswith("451 4.3.5"):
        yield _warning(question.setting, f"The question to the policy server has no default_action, {outcome}.", remedy)


def _warning(setting: str, problem: str, remedy: str) -> Finding:
    return Finding("warning", "greylisting", setting, problem, remedy)
