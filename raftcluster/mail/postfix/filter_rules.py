"""The site's FILTER rules that lead to the quarantine, and the places at which they act."""

from __future__ import annotations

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
"""rspamd writes `X-Spam: Yes`; amavis and SpamAssassin write `X-Spam-Flag: YES`. Postfix ignores the case."""
TRANSPORT: Final = "quarantine"
CONTENT_CHECKS: Final = ("header_checks", "mime_header_checks", "nested_header_checks", "body_checks")
"""The parameters that `no_header_body_checks` turns off."""

_FILTER: Final = re.compile(r"FILTER\s+([^\s:]+):(.*)", re.IGNORECASE)


class Rule(NamedTuple):
    """An entry of a table whose action is `FILTER transport:next_hop`."""

    parameter: str
    """The parameter that names the table."""
    setting: str
    """The same, with the service before it if that overrides it."""
    table: str
    pattern: str
    transport: str
    next_hop: str
    matches_all: bool

    @property
    def target(self) -> str:
        """What follows the word FILTER."""
        return f"{self.transport}:{self.next_hop}"

    @property
    def is_about_the_mark(self) -> bool:
        """True if it looks for a header that a spam filter adds."""
        return self.parameter.endswith("header_checks") and "x-spam" in self.pattern.lower()


class Hold(NamedTuple):
    """One way in which mail comes to be held."""

    rule: Rule
    passed: tuple[MasterService, ...]
    """The services that have taken the mail by then. The rule acts at the last."""
    missed: tuple[str, ...]
    """The content filters that it would have passed next. The action FILTER takes their place."""


class MailRoute(NamedTuple):
    """The way of the mail that comes in at one entrance."""

    entrance: MasterService
    filters: tuple[str, ...]
    """The content filters to which a parameter or a table sends it."""
    is_all_filtered: bool
    returns: tuple[MasterService, ...]
    """The services at which those may hand it back."""
    marker: Marker
    holds: list[Hold]
    effective_holds: list[Hold]
    """The holds without those whose rule acts before the mark is added."""


def transport_name(configuration: Configuration) -> str:
    """Return the name for the transport to the node, which gives way to a site's other service of that name."""
    taken = configuration.services.get(f"{TRANSPORT}/unix")
    return TRANSPORT if taken is None or taken.command in ("lmtp", "smtp") else f"raftcluster-{TRANSPORT}"


def all_rules(configuration: Configuration, node: Endpoint) -> list[Rule]:
    """Return the rules that name the port of `node` or its transport, whether they act or not."""
    names = (*CONTENT_CHECKS, "milter_header_checks", *LISTS, *configuration.classes())
    # Some parameters inherit the tables of another, as `nested_header_checks` does. The first names the source.
    sources: dict[tuple[str, str], Rule] = {}
    for service in (None, *configuration.services.values()):
        for name in names:
            if service is None or configuration.value(name, service) != configuration.value(name):
                for rule in _rules_in(configuration, service, name):
                    sources.setdefault((rule.table, rule.pattern), rule)
    return [each for each in sources.values() if _is_for_node(configuration, each, node)]


def acting_rules(configuration: Configuration, service: MasterService, node: Endpoint) -> list[Rule]:
    """Return the rules that lead the mail which `service` takes to the node."""
    return [each for each in rules_at(configuration, service) if _is_for_node(configuration, each, node)]


def route(
    configuration: Configuration, entrance: MasterService, node: Endpoint, release: Endpoint, marked_by: Marker | None
) -> MailRoute:
    """Work out which filters the mail from `entrance` passes, and where it is held."""
    own = paths.content_filter(configuration, entrance)
    by_table = [each for each in rules_at(configuration, entrance) if not _is_for_node(configuration, each, node)]
    filters = tuple(dict.fromkeys(filter(None, [own, *(each.target for each in by_table)])))
    # The administrator may know of a filter that an unreadable table calls.
    targets = filters or (("",) if marked_by == "content-filter" else ())
    by_key = {each.key: each for target in targets for each in paths.returns(configuration, target, release)}
    returns = tuple(by_key.values())

    has_spam_milter = any(paths.has_spam_milter(configuration, each) for each in (entrance, *returns))
    marker: Marker = "client"
    if marked_by is not None:
        marker = marked_by
    elif filters and not has_spam_milter:
        marker = "content-filter"
    elif has_spam_milter or paths.marking_milters(configuration, entrance):
        marker = "milter"
    is_marked_later = marker == "content-filter" or (marker == "milter" and (has_spam_milter or bool(marked_by)))

    def is_too_early(hold: Hold) -> bool:
        is_on_arrival = len(hold.passed) == 1 and hold.rule.parameter == "header_checks"
        return is_on_arrival and hold.rule.is_about_the_mark and is_marked_later

    first = acting_rules(configuration, entrance, node)
    holds = [Hold(rule, (entrance,), filters) for rule in first]
    for service in returns:
        for rule in acting_rules(configuration, service, node):
            # A rule that has acted on arrival finds nothing new, unless the mark is added in between.
            if rule not in first or is_too_early(Hold(rule, (entrance,), filters)):
                holds.append(Hold(rule, (entrance, service), ()))
    is_all_filtered = bool(own) or any(each.matches_all for each in by_table)
    effective = [each for each in holds if not is_too_early(each)]
    return MailRoute(entrance, filters, is_all_filtered, returns, marker, holds, effective)


def applied_mappings(configuration: Configuration, services: Sequence[MasterService]) -> set[str]:
    """Return the mappings that are applied to a mail which these services take."""
    return set[str]().union(*(paths.mappings(configuration, each) for each in services))


def rules_at(configuration: Configuration, service: MasterService) -> Iterator[Rule]:
    """Yield the rules that act on the mail which `service` takes, wherever they lead."""
    if service.command == "smtpd":
        if configuration.value("smtpd_proxy_filter", service):
            return
        for name in LISTS:
            yield from _rules_in(configuration, service, name)
    cleanup = paths.cleanup(configuration, service)
    if not paths.has_option(configuration, service, "no_header_body_checks"):
        for name in ("header_checks", "body_checks"):
            yield from _rules_in(configuration, cleanup, name)
    milters = configuration.value("smtpd_milters" if service.command == "smtpd" else "non_smtpd_milters", service)
    if milters and not paths.has_option(configuration, service, "no_milters"):
        yield from _rules_in(configuration, cleanup, "milter_header_checks")


def _is_for_node(configuration: Configuration, rule: Rule, node: Endpoint) -> bool:
    return rule.transport == transport_name(configuration) or to_endpoint(rule.next_hop).port == node.port


def _rules_in(configuration: Configuration, service: MasterService | None, name: str) -> Iterator[Rule]:
    if name in (*CONTENT_CHECKS, "milter_header_checks"):
        tables = split_list(configuration.value(name, service))
    else:
        tables = [each.table for each in reachable(restrictions(configuration, service, name))]
    setting = configuration.setting(name, service)
    for table in filter(is_table, tables):
        for entry in read_entries(table) or ():
            if action := _FILTER.match(entry.action):
                yield Rule(name, setting, table, entry.key, action[1], action[2], entry.matches_all)
