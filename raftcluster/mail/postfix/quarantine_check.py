"""Finds the settings that keep marked mail from reaching the node, or released mail from reaching its recipient."""

import re
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final, Literal

from raftcluster.mail.files.usage import CHANGED
from raftcluster.mail.postconf import REQUEUE, Configuration, Finding, MasterService, split_list
from raftcluster.mail.postfix import filter_rules, paths
from raftcluster.mail.postfix.filter_rules import RULE, Hold, MailRoute, Rule
from raftcluster.mail.postfix.instances import other_listener
from raftcluster.mail.postfix.restrictions import LISTS, Restriction, restrictions
from raftcluster.mail.postfix.syntax import entry_mistakes
from raftcluster.mail.postfix.table_text import read_entries
from raftcluster.mail.postfix.use import RUN_LINES, Endpoint, Marker, to_endpoint

USUAL_NODE: Final = Endpoint("127.0.0.1", 9779)
"""The quarantine's address as given in the manual."""
FEW_RECIPIENTS: Final = 50
"""Postfix's default number of recipients per delivery. A lower limit splits ordinary mail."""

_OPTIONAL_TLS_LEVELS: Final = ("none", "may", "dane")
"""The security levels at which Postfix does not require TLS."""


def check(
    configuration: Configuration, node: Endpoint, release: Endpoint, marked_by: Marker | None
) -> Iterator[Finding]:
    """Yield the findings for the quarantine of a node that accepts mail at `node` and hands it back at `release`."""
    rules = filter_rules.all_rules(configuration, node)
    if other_instance := other_listener(configuration, release):
        yield _shared_port(configuration, release, other_instance, has_rules=bool(rules))
        return
    for rule in rules:
        yield from _check_rule(configuration, rule, node)
    holds: list[Hold] = []
    for entrance in paths.entrances(configuration):
        route = filter_rules.route(configuration, entrance, node, release, marked_by)
        holds += route.holds  # A rule that runs before the site's filter still holds mail that arrives marked.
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
    """Check Postfix on behalf of a node that runs no quarantine.

    Yields a finding for each rule that still sends mail to the quarantine's usual address.
    """
    for rule in filter_rules.all_rules(configuration, USUAL_NODE):
        if USUAL_NODE.accepts(to_endpoint(rule.next_hop)):
            yield no_quarantine_at(configuration, USUAL_NODE, rule)


def no_quarantine_at(configuration: Configuration, target: Endpoint, rule: Rule) -> Finding:
    """Return the finding about a rule that leads to an address at which the node runs no quarantine."""
    problem = f"Marked mail goes to {target}, where the node runs no quarantine, so it waits and bounces."
    removal = f"empty {RULE} in main.cf" if rule.table == configuration.value(RULE) else "remove the FILTER rule"
    remedy = f"Give the node --quarantine {target}. Or {removal}, {REQUEUE}."
    return _finding("error", rule.setting, problem, remedy)


def _shared_port(configuration: Configuration, release: Endpoint, other: Path, *, has_rules: bool) -> Finding:
    """Return the finding for another Postfix instance that occupies the port for released mail."""
    problem = f"The instance in {other} listens at {release}, and a node releases mail through one instance."
    if has_rules or paths.listener(configuration, release):
        remedy = "Keep that port and the FILTER rule at only one of them."
        return _finding("error", f"{release}/inet", f"{problem} Released mail may take the wrong one's routes.", remedy)
    return _finding("warning", f"{release}/inet", f"{problem} This one holds no mail.", "Give --quarantine none here.")


def _check_submission(configuration: Configuration, node: Endpoint) -> Iterator[Finding]:
    """Yield a finding if the rule from `postfix lines` applies to a submission port.

    A rule with a different pattern is the site's own, and may be meant for its users' mail.
    """
    for server in filter(paths.is_for_submission, paths.servers(configuration)):
        for rule in filter_rules.acting_rules(configuration, server, node):
            if rule.pattern == filter_rules.MARK:
                problem = f"The FILTER rule also applies at {server.key}, so your users' marked mail is silently held."
                yield _finding("warning", rule.setting, problem, f"Remove the rule. {RUN_LINES}")


def _check_attached_messages(configuration: Configuration) -> Iterator[Finding]:
    """Yield a finding if a table that was added to `header_checks` does not apply to attached messages.

    `postfix lines` copies the site's tables into `nested_header_checks` of the cleanup service that applies the rule.
    That copy does not follow later changes of main.cf.
    """
    name = "nested_header_checks"
    for cleanup in configuration.services.values():
        if "raftcluster_header_checks" not in cleanup.overrides or "header_checks" in cleanup.overrides:
            continue  # This service does not apply the rule, or does not take its header checks from main.cf.
        copied_tables = split_list(configuration.value(name, cleanup))
        missing_tables = [table for table in split_list(configuration.value(name)) if table not in copied_tables]
        if missing_tables:
            problem = f"{missing_tables[0]} does not see the headers of messages that are attached to incoming mail."
            yield _finding("warning", configuration.setting(name, cleanup), problem, "Add that table there.")


def _check_rule(configuration: Configuration, rule: Rule, node: Endpoint) -> Iterator[Finding]:
    """Yield findings about the next hop or the transport that a rule names."""
    action = f"FILTER {rule.transport}:{rule.next_hop}"
    right_action = f"FILTER {filter_rules.transport_name(configuration)}:inet:{node}"
    is_inline = "{" in rule.table
    place = "the rule" if is_inline else rule.table
    remedy = f"Write `{right_action}` in {place}. {RUN_LINES} Finally, {REQUEUE}."
    transport = configuration.services.get(f"{rule.transport}/unix")
    if not node.accepts(to_endpoint(rule.next_hop)):
        problem = f"`{action}` does not lead to the node at {node}, so marked mail waits and then bounces."
        yield _finding("error", rule.setting, problem, remedy)
    if transport is None:
        problem = f"`{action}` names a transport that master.cf lacks, so marked mail waits and then bounces."
        yield _finding("error", rule.setting, problem)
    elif transport.command != "lmtp":
        problem = f"`{action}` names a transport that does not speak LMTP, so the node cannot receive marked mail."
        yield _finding("error", rule.setting, problem, remedy)
    else:
        yield from _check_transport(configuration, transport)


def _check_transport(configuration: Configuration, transport: MasterService) -> Iterator[Finding]:
    """Yield findings for settings that keep the LMTP client from delivering to the node, or make it alter the mail."""

    def finding(level: Literal["error", "warning"], name: str, problem: str) -> Finding:
        return _finding(level, configuration.setting(name, transport), problem)

    for mistake in entry_mistakes(transport):
        problem = f"Marked mail waits and then bounces, because {mistake.fault}."
        yield _finding("error", mistake.setting, problem, "Correct it, and reload Postfix.")
    if _demands_tls(configuration, "lmtp", transport):
        problem = "Postfix requires TLS, which the node does not offer, so marked mail waits and then bounces."
        yield finding("error", "lmtp_tls_security_level", problem)
    if configuration.value("lmtp_line_length_limit", transport) != "0":
        problem = "Postfix breaks long lines on the way to the node, and with them links and signatures."
        yield finding("warning", "lmtp_line_length_limit", problem)
    if configuration.value("lmtp_generic_maps", transport):
        yield finding("warning", "lmtp_generic_maps", "Postfix rewrites addresses on the way to the node.")
    limit_parameter = f"{transport.name}_destination_recipient_limit"
    recipient_limit = _number(configuration, limit_parameter)
    if not re.fullmatch("[0-9]*", configuration.value(limit_parameter)):
        problem = "This is not a number, so Postfix's queue manager exits at the first marked mail."
        yield _finding("error", limit_parameter, problem)
    elif paths.has_flags_for_one(transport) and recipient_limit != 1:
        problem = f"The service {transport.name} has single-recipient flags, so it defers multi-recipient marked mail."
        yield _finding("error", transport.key, problem)
    elif 0 < recipient_limit < FEW_RECIPIENTS:
        problem = f"A marked mail with more than {recipient_limit} recipients is held as several messages."
        yield _finding("warning", limit_parameter, problem)


def _why_nothing_is_held(configuration: Configuration, route: MailRoute, rules: Sequence[Rule]) -> Finding:
    """Return the finding that explains why no FILTER rule on `route` sees the spam header.

    `rules` lists all rules that lead to the node.
    """
    marker = route.marker
    outcome = f"so marked mail from {route.entrance.key} is delivered"
    if not rules:
        parameter = "milter_header_checks" if marker == "milter" else "header_checks"
        if configuration.value(RULE) and not _may_have_unreadable_rule(configuration, route, parameter):
            problem = f"The quarantine's rule is defined in {RULE}, but nothing uses it, {outcome}."
            return _finding("error", parameter, problem, f"{RUN_LINES} If you do not want that rule, empty {RULE}.")
        problem = f"No FILTER rule in a readable table leads to the node, {outcome}."
        return _finding("warning", parameter, problem)
    if marker == "content-filter":
        for service in route.returns:
            if paths.has_option(configuration, service, "no_header_body_checks"):
                problem = f"The content filter hands mail back at a service with no_header_body_checks, {outcome}."
                return _finding("warning", configuration.setting("receive_override_options", service), problem)
    problem = f"The FILTER rule does not see the header that the {marker.replace('-', ' ')} adds, {outcome}."
    remedy = f"{RUN_LINES} If something else marks mail, use --marked-by."
    return _finding("warning", rules[0].setting, problem, remedy)


def _may_have_unreadable_rule(configuration: Configuration, route: MailRoute, parameter: str) -> bool:
    """Return True if `parameter` names a table on `route` that cannot be read, and so may have the site's own rule."""
    for service in (route.entrance, *route.returns):
        for table in split_list(configuration.value(parameter, paths.cleanup(configuration, service))):
            is_always_empty = table.endswith(f"/{CHANGED}")
            if not is_always_empty and read_entries(table) is None:
                return True
    return False


def _check_refusals(configuration: Configuration, port: MasterService) -> Iterator[Finding]:
    """Yield findings for settings that make the port refuse or alter released mail."""

    def finding(level: Literal["error", "warning"], name: str, problem: str) -> Finding:
        return _finding(level, configuration.setting(name, port), f"The port for released mail {problem}.")

    if _demands_tls(configuration, "smtpd", port):
        yield finding("error", "smtpd_tls_security_level", "requires TLS, so no mail can be released")
    if configuration.value("smtpd_upstream_proxy_protocol", port):
        yield finding("error", "smtpd_upstream_proxy_protocol", "waits for a proxy, so no mail can be released")
    for name in LISTS:
        if _admits_only_logins(restrictions(configuration, port, name)):
            yield finding("error", name, "does not admit the node, so no mail can be released")
    cleanup = paths.cleanup(configuration, port)
    if cleanup is None:
        return  # The module `syntax` reports the missing cleanup service.
    if _has_tight_size_limit(configuration, port) or _has_tight_size_limit(configuration, cleanup):
        problem = "or its cleanup service has no room for added headers, so the largest mails cannot be released"
        yield finding("warning", "message_size_limit", problem)
    if configuration.value("local_header_rewrite_clients", port):
        problem = "completes addresses and adds headers, which breaks DKIM and gives forged senders your domain"
        yield finding("warning", "local_header_rewrite_clients", problem)


def _admits_only_logins(items: Sequence[Restriction]) -> bool:
    """Return True if a list starts by refusing all unauthenticated clients. The node never authenticates."""
    for restriction in items:
        if restriction.name != "permit_sasl_authenticated":
            return restriction.name in ("reject", "defer")
    return False


def _has_tight_size_limit(configuration: Configuration, service: MasterService) -> bool:
    """Return True if added headers could push a mail that an entrance accepted over the size limit of `service`."""
    limit = _number(configuration, "message_size_limit", service)
    if limit == 0:
        return False  # Zero means that there is no limit.
    for entrance in paths.entrances(configuration):
        entrance_limit = _number(configuration, "message_size_limit", entrance)
        if entrance_limit == 0 or limit <= entrance_limit:
            return True
    return False


def _check_filters(
    configuration: Configuration, port: MasterService, node: Endpoint, holds: Sequence[Hold]
) -> Iterator[Finding]:
    """Yield findings for filters and rules at the port that would hold a released mail again."""
    problem = "Released mail passes the filter again, which marks it, so it is held again."
    milters = set(paths.marking_milters(configuration, port))
    for hold in holds:
        is_by_milter = hold.rule.parameter == "milter_header_checks"
        if is_by_milter and milters.intersection(paths.marking_milters(configuration, hold.passed[-1])):
            yield _finding("error", configuration.setting("smtpd_milters", port), problem)
        is_held_after_filter = len(hold.passed) > 1
        if is_held_after_filter and paths.content_filter(configuration, port):
            name = "smtpd_proxy_filter" if configuration.value("smtpd_proxy_filter", port) else "content_filter"
            yield _finding("error", configuration.setting(name, port), problem)
    for rule in filter_rules.acting_rules(configuration, port, node):
        if rule.parameter in filter_rules.CONTENT_CHECKS and not rule.is_about_the_mark:
            yield _finding("error", rule.setting, "The FILTER rule also applies to released mail, so it is held again.")


def _check_missed_filters(
    configuration: Configuration, port: MasterService, holds: Sequence[Hold], node: Endpoint, release: Endpoint
) -> Iterator[Finding]:
    """Yield findings if held mail skips a content filter, or is held again after the release port's filter."""
    port_filter = paths.content_filter(configuration, port)
    for hold in holds:
        skipped = [target for target in hold.missed if target != port_filter]
        if skipped:
            problem = f"Mail is held before the filter {skipped[0]} and released without it, so it is never scanned."
            # The port can make up for a filter only if all held mail has missed the same one.
            is_uniform = all(other_hold.missed == hold.missed for other_hold in holds)
            remedy = RUN_LINES if is_uniform else f"Remove the FILTER rule there. {RUN_LINES}"
            yield _finding("warning", hold.rule.setting, problem, remedy)
    if not port_filter:
        return
    for service in paths.returns(configuration, port_filter, release):
        for rule in filter_rules.acting_rules(configuration, service, node):
            # A release renames the mark, so a rule that looks for it among the arriving headers lets the mail pass.
            if not (rule.parameter == "header_checks" and rule.is_about_the_mark):
                problem = f"The FILTER rule also applies at {service.key}, so released mail is held again."
                yield _finding("error", rule.setting, problem)


def _check_mappings(
    configuration: Configuration, port: MasterService, holds: Sequence[Hold], release: Endpoint
) -> Iterator[Finding]:
    """Yield findings for address mappings that a released mail misses, or gets twice."""
    setting = configuration.setting("receive_override_options", port)

    def mappings_after(filters: Sequence[str]) -> set[str]:
        """Return the mappings that are applied where these content filters reinject mail."""
        services = []
        for target in filters:
            if target:
                services += paths.returns(configuration, target, release)
        return filter_rules.applied_mappings(configuration, services)

    at_port = paths.mappings(configuration, port)
    after_port = mappings_after([paths.content_filter(configuration, port)])
    on_release = at_port | after_port
    for hold in holds:
        before_hold = filter_rules.applied_mappings(configuration, hold.passed)
        missed = mappings_after(hold.missed) - before_hold - on_release
        if "virtual_alias_maps" in missed:
            problem = "Aliases are expanded neither before mail is held nor on release, so mail to an alias bounces."
            yield _finding("error", setting, problem)
        elif missed:
            problem = f"Mail is held before {', '.join(sorted(missed))} can apply, and the release skips that too."
            yield _finding("warning", setting, problem)
        if "always_bcc" in before_hold - on_release:
            problem = "The archive is one more held recipient, so it lacks the mail that is released to a user."
            yield _finding("warning", "always_bcc", problem)
        # A release is meant to copy to the archive again, and to expand the archive's own alias for that.
        repeated = ((before_hold | after_port) & at_port) - {"always_bcc"}
        port_aliases = split_list(configuration.value("virtual_alias_maps", paths.cleanup(configuration, port)))
        site_aliases = split_list(configuration.value("virtual_alias_maps"))
        if port_aliases == paths.aliases_of_archive(configuration, site_aliases):
            repeated.discard("virtual_alias_maps")
        if repeated:
            problem = f"A release applies {', '.join(sorted(repeated))} again, so a forwarded copy may be sent twice."
            yield _finding("warning", setting, problem)


def _demands_tls(configuration: Configuration, daemon: str, service: MasterService) -> bool:
    """Return True if the service requires TLS. `daemon` is the prefix of its parameters: `lmtp` or `smtpd`."""
    if configuration.is_on(f"{daemon}_tls_wrappermode", service):
        return True
    if level := configuration.value(f"{daemon}_tls_security_level", service):
        return level.lower() not in _OPTIONAL_TLS_LEVELS
    # This obsolete parameter counts only if no security level is set.
    return configuration.is_on(f"{daemon}_enforce_tls", service)


def _number(configuration: Configuration, name: str, service: MasterService | None = None) -> int:
    """Return a parameter as a number, or 0 if it is not numeric."""
    value = configuration.value(name, service)
    return int(value) if value.isascii() and value.isdigit() else 0


def _finding(level: Literal["error", "warning"], setting: str, problem: str, remedy: str = RUN_LINES) -> Finding:
    return Finding(level, "quarantine", setting, problem, remedy)
