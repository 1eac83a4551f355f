"""Finds the site's FILTER rules that lead to the quarantine, and the services at which they apply.

The table action `FILTER transport:nexthop` sends a mail to that destination after it is queued, and overrides
`content_filter`. The quarantine receives its mail from such a rule, which looks for the *mark*: the header that a spam
filter adds. The rule must therefore apply after the mark is added. Otherwise, it holds only mail that already had the
mark when it arrived.
"""

import re
from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from raftcluster.mail.postconf import Configuration, MasterService, split_list
from raftcluster.mail.postfix import paths
from raftcluster.mail.postfix.relaying import reachable
from raftcluster.mail.postfix.restrictions import LISTS, restrictions
from raftcluster.mail.postfix.table_text import is_table, read_entries
from raftcluster.mail.postfix.use import Endpoint, Marker, to_endpoint

MARK: Final = "/^X-Spam(-Flag)?:[[:space:]]*Yes/"
"""Pattern for the header that marks spam.

rspamd writes `X-Spam: Yes`, while amavis and SpamAssassin write `X-Spam-Flag: YES`. Postfix ignores case.
"""
RULE: Final = "raftcluster_hold_marked"
"""The main.cf parameter that holds the table with the rule of `postfix lines`."""
TRANSPORT: Final = "quarantine"
CONTENT_CHECKS: Final = ("header_checks", "mime_header_checks", "nested_header_checks", "body_checks")
"""The parameters that the option `no_header_body_checks` disables."""

_FILTER_ACTION: Final = re.compile(r"FILTER\s+([^\s:]+):(.*)", re.IGNORECASE)


class Rule(NamedTuple):
    """A table entry whose action is `FILTER transport:next_hop`."""

    parameter: str
    """The parameter that names the table."""
    setting: str
    """The parameter, prefixed with the service if one overrides it, as in `cleanup/unix/header_checks`."""
    table: str
    pattern: str
    transport: str
    next_hop: str
    matches_all: bool

    @property
    def target(self) -> str:
        """The `transport:next_hop` that follows the word FILTER."""
        return f"{self.transport}:{self.next_hop}"

    @property
    def is_about_the_mark(self) -> bool:
        """Whether the rule looks for a header that a spam filter adds."""
        return self.parameter.endswith("header_checks") and "x-spam" in self.pattern.lower()


class Hold(NamedTuple):
    """A path by which mail reaches the quarantine: a FILTER rule, and the services and filters around it."""

    rule: Rule
    passed: tuple[MasterService, ...]
    """The services that the mail passes through, up to and including the one where the rule applies."""
    missed: tuple[str, ...]
    """The content filters that the mail would have passed next. The FILTER action replaces them."""


class MailRoute(NamedTuple):
    """The path of incoming mail from one SMTP server (the entrance) through the site's filters."""

    entrance: MasterService
    filters: tuple[str, ...]
    """The content filters to which a parameter or a table sends the mail."""
    is_all_filtered: bool
    """False if there is no filter, or if a table sends only some mail to one."""
    returns: tuple[MasterService, ...]
    """The services at which the filters may reinject the mail."""
    marker: Marker
    holds: list[Hold]
    effective_holds: list[Hold]
    """The `holds`, except those whose rule looks for the spam header before it has been added."""


def transport_name(configuration: Configuration) -> str:
    """Return the name of the transport to the node.

    It is `quarantine`, or `raftcluster-quarantine` if a service other than an LMTP or SMTP client has that name.
    """
    namesake = configuration.services.get(f"{TRANSPORT}/unix")
    if namesake is None or namesake.command in ("lmtp", "smtp"):
        return TRANSPORT
    return f"raftcluster-{TRANSPORT}"


def all_rules(configuration: Configuration, node: Endpoint) -> list[Rule]:
    """Return the rules that name the port of `node` or its transport, whether or not they take effect."""
    names = (*CONTENT_CHECKS, "milter_header_checks", *LISTS, *configuration.classes())
    # Some parameters inherit the tables of another, as `nested_header_checks` does. The first names the source.
    sources: dict[tuple[str, str], Rule] = {}
    for service in (None, *configuration.services.values()):
        for name in names:
            if service is not None and configuration.value(name, service) == configuration.value(name):
                continue  # The service has the value of main.cf, whose rules were read first.
            for rule in _rules_in(configuration, service, name):
                sources.setdefault((rule.table, rule.pattern), rule)
    return [rule for rule in sources.values() if _is_for_node(configuration, rule, node)]


def acting_rules(configuration: Configuration, service: MasterService, node: Endpoint) -> list[Rule]:
    """Return the rules that send mail accepted by `service` to the node."""
    return [rule for rule in rules_at(configuration, service) if _is_for_node(configuration, rule, node)]


def route(
    configuration: Configuration, entrance: MasterService, node: Endpoint, release: Endpoint, marked_by: Marker | None
) -> MailRoute:
    """Determine which filters the mail from `entrance` passes, and where it is held."""
    default_filter = paths.content_filter(configuration, entrance)
    other_rules = [rule for rule in rules_at(configuration, entrance) if not _is_for_node(configuration, rule, node)]
    targets = [default_filter] if default_filter else []
    targets += [rule.target for rule in other_rules]
    filters = tuple(dict.fromkeys(targets))
    is_all_filtered = bool(default_filter) or any(rule.matches_all for rule in other_rules)
    returns = _return_services(configuration, filters, release, marked_by)

    has_spam_milter = any(paths.has_spam_milter(configuration, service) for service in (entrance, *returns))
    marker = marked_by
    if marker is None:
        marker = _guess_marker(configuration, entrance, has_filter=bool(filters), has_spam_milter=has_spam_milter)
    if marker == "milter":
        # A milter that is not known as a spam filter is only a guess, which is no reason to doubt the site's rule.
        is_marked_after_arrival = has_spam_milter or bool(marked_by)
    else:
        is_marked_after_arrival = marker == "content-filter"

    def is_too_early(hold: Hold) -> bool:
        """Return True if the rule looks for the spam header on arrival, before the site's filter has added it."""
        is_on_arrival = len(hold.passed) == 1 and hold.rule.parameter == "header_checks"
        return is_on_arrival and hold.rule.is_about_the_mark and is_marked_after_arrival

    entrance_rules = acting_rules(configuration, entrance, node)
    holds = [Hold(rule, passed=(entrance,), missed=filters) for rule in entrance_rules]
    for service in returns:
        for rule in acting_rules(configuration, service, node):
            # A rule that already ran on arrival finds nothing new, unless the mark is added in between.
            if rule not in entrance_rules or is_too_early(Hold(rule, passed=(entrance,), missed=filters)):
                holds.append(Hold(rule, passed=(entrance, service), missed=()))
    effective_holds = [hold for hold in holds if not is_too_early(hold)]
    return MailRoute(entrance, filters, is_all_filtered, returns, marker, holds, effective_holds)


def _return_services(
    configuration: Configuration, filters: Sequence[str], release: Endpoint, marked_by: Marker | None
) -> tuple[MasterService, ...]:
    """Return the services at which any of these content filters may reinject mail, without duplicates."""
    if not filters and marked_by == "content-filter":
        # The administrator may know of a filter that an unreadable table calls. The empty target stands for it.
        filters = [""]
    services_by_key = {}
    for target in filters:
        for service in paths.returns(configuration, target, release):
            services_by_key[service.key] = service
    return tuple(services_by_key.values())


def _guess_marker(
    configuration: Configuration, entrance: MasterService, *, has_filter: bool, has_spam_milter: bool
) -> Marker:
    """Guess what marks spam at a site whose administrator has not specified it."""
    if has_spam_milter:
        return "milter"
    if has_filter:
        return "content-filter"
    if paths.marking_milters(configuration, entrance):
        return "milter"
    return "client"  # Nothing here can mark mail, so a gateway in front of this Postfix must.


def applied_mappings(configuration: Configuration, services: Sequence[MasterService]) -> set[str]:
    """Return the address mappings that Postfix applies to mail passing through these services."""
    mappings: set[str] = set()
    for service in services:
        mappings |= paths.mappings(configuration, service)
    return mappings


def rules_at(configuration: Configuration, service: MasterService) -> Iterator[Rule]:
    """Yield the FILTER rules that apply to mail accepted by `service`, regardless of their destination."""
    if service.command == "smtpd":
        if configuration.value("smtpd_proxy_filter", service):
            return  # The mail goes to a before-queue filter, and is queued only at the port where it comes back.
        for name in LISTS:
            yield from _rules_in(configuration, service, name)
    cleanup = paths.cleanup(configuration, service)
    if not paths.has_option(configuration, service, "no_header_body_checks"):
        for name in ("header_checks", "body_checks"):
            yield from _rules_in(configuration, cleanup, name)
    # milter_header_checks sees only the headers that milters add.
    milter_parameter = "smtpd_milters" if service.command == "smtpd" else "non_smtpd_milters"
    if configuration.value(milter_parameter, service) and not paths.has_option(configuration, service, "no_milters"):
        yield from _rules_in(configuration, cleanup, "milter_header_checks")


def _is_for_node(configuration: Configuration, rule: Rule, node: Endpoint) -> bool:
    """Return True if the rule is meant for the node. A match of only the transport or only the port is enough."""
    return rule.transport == transport_name(configuration) or to_endpoint(rule.next_hop).port == node.port


def _rules_in(configuration: Configuration, service: MasterService | None, name: str) -> Iterator[Rule]:
    """Yield the FILTER rules in the tables that the parameter `name` refers to. Unreadable tables are skipped.

    The parameter is a list of either tables or restrictions.
    """
    if name in (*CONTENT_CHECKS, "milter_header_checks"):
        tables = split_list(configuration.value(name, service))
    else:
        tables = [restriction.table for restriction in reachable(restrictions(configuration, service, name))]
    setting = configuration.setting(name, service)
    for table in filter(is_table, tables):
        for entry in read_entries(table) or ():
            if action := _FILTER_ACTION.match(entry.action):
                transport, next_hop = action.groups()
                yield Rule(name, setting, table, entry.key, transport, next_hop, entry.matches_all)
