"""The settings that keep marked mail from the node, or released mail from its recipient."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final, Literal

from raftcluster.mail.postconf import Configuration, Finding, MasterService, split_list
from raftcluster.mail.postfix import filter_rules, paths
from raftcluster.mail.postfix.filter_rules import Hold, MailRoute, Rule
from raftcluster.mail.postfix.instances import other_listener
from raftcluster.mail.postfix.restrictions import LISTS, restrictions
from raftcluster.mail.postfix.syntax import entry_mistakes
from raftcluster.mail.postfix.use import RUN_LINES, Endpoint, Marker, to_endpoint

USUAL_NODE: Final = Endpoint("127.0.0.1", 9779)
"""The manual gives the quarantine this address."""
FEW_RECIPIENTS: Final = 50
"""Postfix's default for the recipients of one delivery. A lower limit splits ordinary mail."""

_TLS_OPTIONAL: Final = ("none", "may", "dane")


def check(
    configuration: Configuration, node: Endpoint, release: Endpoint, marked_by: Marker | None
) -> Iterator[Finding]:
    """Yield what defeats the quarantine of a node that takes mail at `node` and hands it back at `release`."""
    rules = filter_rules.all_rules(configuration, node)
    if other := other_listener(configuration, release):
        yield _shared_port(configuration, release, other, has_rules=bool(rules))
        return
    for rule in rules:
        yield from _check_rule(configuration, rule, node)
    if paths.defers_mail_to_several(configuration):
        problem = "The service lmtp has flags for one recipient at a time, so it defers all mail to several."
        yield _finding("error", "lmtp_destination_recipient_limit", problem)
    holds: list[Hold] = []
    for entrance in paths.entrances(configuration):
        route = filter_rules.route(configuration, entrance, node, release, marked_by)
        holds += route.holds  # A rule that is too early for the site's filter holds the mail that arrives with a mark.
        if not route.effective_holds:
            yield _why_nothing_is_held(configuration, route, rules)
    yield from _check_submission(configuration, node)
    yield from _check_attached_messages(configuration)
    port = paths.listener(configuration, release) if release.is_loopback else None
    if port is not None and port.command == "smtpd":
        yield from _check_refusals(configuration, port)
        yield from _check_filters(configuration, port, node, holds)
        yield from _check_missed_filters(configuration, port, holds, node, release)
        yield from _check_mappings(configuration, port, holds, release)
    elif release.is_loopback and rules:
        problem = f"No SMTP server of Postfix listens at {release}, so held mail cannot be released."
        yield _finding("error", f"{release}/inet", problem)


def check_without_quarantine(configuration: Configuration) -> Iterator[Finding]:
    """Yield the rules that lead to the quarantine of a node that has none."""
    for rule in filter_rules.all_rules(configuration, USUAL_NODE):
        if USUAL_NODE.accepts(to_endpoint(rule.next_hop)):
            yield no_quarantine_at(USUAL_NODE, rule)


def no_quarantine_at(target: Endpoint, rule: Rule) -> Finding:
    """Return the finding about a rule that leads to an address at which the node runs no quarantine."""
    problem = f"Marked mail goes to {target}, where the node runs no quarantine, so it waits and bounces."
    return _finding(
        "error", rule.setting, problem, f"Give the node --quarantine {target}, or take the FILTER rule out."
    )


def _shared_port(configuration: Configuration, release: Endpoint, other: Path, *, has_rules: bool) -> Finding:
    problem = f"The instance in {other} listens at {release}, and a node releases mail through one instance."
    if has_rules or paths.listener(configuration, release):
        remedy = "Keep that port and the FILTER rule at only one of them."
        return _finding("error", f"{release}/inet", f"{problem} Released mail may take the wrong one's routes.", remedy)
    return _finding("warning", f"{release}/inet", f"{problem} This one holds no mail.", "Give --quarantine none here.")


def _check_submission(configuration: Configuration, node: Endpoint) -> Iterator[Finding]:
    """Yield the printed rule where it acts on a submission port. A rule of the site's own may be meant for that."""
    for server in filter(paths.is_for_submission, paths.servers(configuration)):
        for rule in filter_rules.acting_rules(configuration, server, node):
            if rule.pattern == filter_rules.MARK:
                problem = f"The FILTER rule also acts at {server.key}, so marked mail of your users is held unnoticed."
                yield _finding("warning", rule.setting, problem, f"Take the rule out. {RUN_LINES}")


def _check_attached_messages(configuration: Configuration) -> Iterator[Finding]:
    """Yield the header checks that main.cf has got since the lines have made a copy of them for attached messages."""
    name = "nested_header_checks"
    for cleanup in configuration.services.values():
        if "raftcluster_header_checks" in cleanup.overrides and "header_checks" not in cleanup.overrides:
            own = split_list(configuration.value(name, cleanup))
            if missing := [each for each in split_list(configuration.value(name)) if each not in own]:
                problem = f"{missing[0]} does not see the headers of messages that are attached to incoming mail."
                yield _finding("warning", configuration.setting(name, cleanup), problem, "Add that table there.")


def _check_rule(configuration: Configuration, rule: Rule, node: Endpoint) -> Iterator[Finding]:
    action = f"FILTER {rule.transport}:{rule.next_hop}"
    right = f"FILTER {filter_rules.transport_name(configuration)}:inet:{node}"
    remedy = f"Write `{right}` in {'the rule' if '{' in rule.table else rule.table}. {RUN_LINES}"
    transport = configuration.services.get(f"{rule.transport}/unix")
    if not node.accepts(to_endpoint(rule.next_hop)):
        problem = f"`{action}` does not lead to the node at {node}, so marked mail waits and then bounces."
        yield _finding("error", rule.setting, problem, remedy)
    if transport is None:
        problem = f"`{action}` names a transport that master.cf lacks, so marked mail waits and then bounces."
        yield _finding("error", rule.setting, problem)
    elif transport.command != "lmtp":
        problem = f"`{action}` names a transport that does not speak LMTP, so the node cannot take marked mail."
        yield _finding("error", rule.setting, problem, remedy)
    else:
        yield from _check_transport(configuration, transport)


def _check_transport(configuration: Configuration, transport: MasterService) -> Iterator[Finding]:
    def finding(level: Literal["error", "warning"], name: str, problem: str) -> Finding:
        return _finding(level, configuration.setting(name, transport), problem)

    for mistake in entry_mistakes(transport):
        problem = f"Marked mail waits and then bounces, because {mistake.fault}."
        yield _finding("error", mistake.setting, problem, "Correct it, and reload Postfix.")
    if _demands_tls(configuration, "lmtp", transport):
        problem = "Postfix demands TLS of the node, which speaks none, so marked mail waits and then bounces."
        yield finding("error", "lmtp_tls_security_level", problem)
    if configuration.value("lmtp_line_length_limit", transport) != "0":
        problem = "Postfix breaks long lines on the way to the node, and with them links and signatures."
        yield finding("warning", "lmtp_line_length_limit", problem)
    if configuration.value("lmtp_generic_maps", transport):
        yield finding("warning", "lmtp_generic_maps", "Postfix rewrites addresses on the way to the node.")
    limit = f"{transport.name}_destination_recipient_limit"
    recipients = _number(configuration, limit)
    if not re.fullmatch("[0-9]*", configuration.value(limit)):
        yield _finding(
            "error", limit, "This is not a number, so Postfix's queue manager ends at the first marked mail."
        )
    elif paths.has_flags_for_one(transport) and recipients != 1:
        problem = f"The service {transport.name} has flags for one recipient, so it defers marked mail to several."
        yield _finding("error", transport.key, problem)
    elif 0 < recipients < FEW_RECIPIENTS:
        problem = f"A marked mail to more recipients than {recipients} is held as several messages."
        yield _finding("warning", limit, problem)


def _why_nothing_is_held(configuration: Configuration, route: MailRoute, rules: Sequence[Rule]) -> Finding:
    marker = route.marker
    outcome = f"so marked mail from {route.entrance.key} is delivered"
    if not rules:
        problem = f"No FILTER rule in a readable table leads to the node, {outcome}."
        return _finding("warning", "milter_header_checks" if marker == "milter" else "header_checks", problem)
    setting = rules[0].setting
    for service in route.returns if marker == "content-filter" else ():
        if paths.has_option(configuration, service, "no_header_body_checks"):
            problem = f"The content filter hands mail back at a service with no_header_body_checks, {outcome}."
            return _finding("warning", configuration.setting("receive_override_options", service), problem)
    problem = f"The FILTER rule does not see the header that the {marker.replace('-', ' ')} adds, {outcome}."
    return _finding("warning", setting, problem, f"{RUN_LINES} If something else marks mail, use --marked-by.")


def _check_refusals(configuration: Configuration, port: MasterService) -> Iterator[Finding]:
    """Yield the reasons for which the port refuses released mail, or changes it."""

    def finding(level: Literal["error", "warning"], name: str, problem: str) -> Finding:
        return _finding(level, configuration.setting(name, port), f"The port for released mail {problem}.")

    if _demands_tls(configuration, "smtpd", port):
        yield finding("error", "smtpd_tls_security_level", "demands TLS, so no mail can be released")
    if configuration.value("smtpd_upstream_proxy_protocol", port):
        yield finding("error", "smtpd_upstream_proxy_protocol", "waits for a proxy, so no mail can be released")
    for name in LISTS:
        items = [each.name for each in restrictions(configuration, port, name)]
        if next((each for each in items if each != "permit_sasl_authenticated"), "") in ("reject", "defer"):
            yield finding("error", name, "does not admit the node, so no mail can be released")
    cleanup = paths.cleanup(configuration, port)
    if cleanup is None:
        return  # That is a finding of `syntax`.
    limits = [_number(configuration, "message_size_limit", each) for each in (port, cleanup)]
    accepted = [_number(configuration, "message_size_limit", each) for each in paths.entrances(configuration)]
    if any(limit and (size == 0 or limit <= size) for limit in limits for size in accepted):
        problem = "or its cleanup service has no room for added headers, so the largest mails cannot be released"
        yield finding("warning", "message_size_limit", problem)
    if configuration.value("local_header_rewrite_clients", port):
        problem = "completes addresses and adds headers, which breaks DKIM and gives forged senders your domain"
        yield finding("warning", "local_header_rewrite_clients", problem)


def _check_filters(
    configuration: Configuration, port: MasterService, node: Endpoint, holds: Sequence[Hold]
) -> Iterator[Finding]:
    """Yield the filters and rules at the port that would hold a released mail again."""
    problem = "Released mail passes the filter again, which marks it, so it is held again."
    milters = set(paths.marking_milters(configuration, port))
    for hold in holds:
        is_by_milter = hold.rule.parameter == "milter_header_checks"
        if is_by_milter and milters.intersection(paths.marking_milters(configuration, hold.passed[-1])):
            yield _finding("error", configuration.setting("smtpd_milters", port), problem)
        if len(hold.passed) > 1 and paths.content_filter(configuration, port):
            name = "smtpd_proxy_filter" if configuration.value("smtpd_proxy_filter", port) else "content_filter"
            yield _finding("error", configuration.setting(name, port), problem)
    for rule in filter_rules.acting_rules(configuration, port, node):
        if rule.parameter in filter_rules.CONTENT_CHECKS and not rule.is_about_the_mark:
            yield _finding("error", rule.setting, "The FILTER rule also acts on released mail, so it is held again.")


def _check_missed_filters(
    configuration: Configuration, port: MasterService, holds: Sequence[Hold], node: Endpoint, release: Endpoint
) -> Iterator[Finding]:
    """Yield the content filters that held mail never passes, or after which it is held again."""
    own = paths.content_filter(configuration, port)
    for hold in holds:
        if skipped := [each for each in hold.missed if each != own]:
            problem = f"Mail is held before the filter {skipped[0]} and released without it, so it is never scanned."
            is_uniform = all(each.missed == hold.missed for each in holds)
            remedy = RUN_LINES if is_uniform else f"Take the FILTER rule out there. {RUN_LINES}"
            yield _finding("warning", hold.rule.setting, problem, remedy)
    for service in paths.returns(configuration, own, release) if own else ():
        for rule in filter_rules.acting_rules(configuration, service, node):
            if not (rule.parameter == "header_checks" and rule.is_about_the_mark):
                problem = f"The FILTER rule also acts at {service.key}, so released mail is held again."
                yield _finding("error", rule.setting, problem)


def _check_mappings(
    configuration: Configuration, port: MasterService, holds: Sequence[Hold], release: Endpoint
) -> Iterator[Finding]:
    """Yield the mappings that a released mail misses, or gets twice."""
    setting = configuration.setting("receive_override_options", port)

    def mappings_after(filters: Sequence[str]) -> set[str]:
        services = [each for target in filters if target for each in paths.returns(configuration, target, release)]
        return filter_rules.applied_mappings(configuration, services)

    at_port = paths.mappings(configuration, port)
    after_port = mappings_after([paths.content_filter(configuration, port)])
    on_release = at_port | after_port
    for hold in holds:
        applied = filter_rules.applied_mappings(configuration, hold.passed)
        missed = mappings_after(hold.missed) - applied - on_release
        if "virtual_alias_maps" in missed:
            problem = "Mail is held before aliases are expanded and released without, so mail to an alias bounces."
            yield _finding("error", setting, problem)
        elif missed:
            problem = f"Mail is held before {', '.join(sorted(missed))} can act, and is released without."
            yield _finding("warning", setting, problem)
        if "always_bcc" in applied - on_release:
            problem = "The archive is one more held recipient, so it lacks the mail that is released to a user."
            yield _finding("warning", "always_bcc", problem)
        twice = ((applied | after_port) & at_port) - {"always_bcc"}
        aliases = split_list(configuration.value("virtual_alias_maps", paths.cleanup(configuration, port)))
        if aliases == paths.aliases_of_archive(configuration, split_list(configuration.value("virtual_alias_maps"))):
            twice.discard("virtual_alias_maps")
        if twice:
            problem = f"A release applies {', '.join(sorted(twice))} again, so a forwarded copy may be sent twice."
            yield _finding("warning", setting, problem)


def _demands_tls(configuration: Configuration, daemon: str, service: MasterService) -> bool:
    if configuration.value(f"{daemon}_tls_wrappermode", service) == "yes":
        return True
    if level := configuration.value(f"{daemon}_tls_security_level", service):
        return level not in _TLS_OPTIONAL
    return configuration.value(f"{daemon}_enforce_tls", service) == "yes"


def _number(configuration: Configuration, name: str, service: MasterService | None = None) -> int:
    value = configuration.value(name, service)
    return int(value) if value.isascii() and value.isdigit() else 0


def _finding(level: Literal["error", "warning"], setting: str, problem: str, remedy: str = RUN_LINES) -> Finding:
    return Finding(level, "quarantine", setting, problem, remedy)
