"""The site's FILTER rules that lead to the quarantine, and the places at which they act."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from raftcluster.mail.postconf import Configuration, MasterService
from raftcluster.mail.postfix import paths
from raftcluster.mail.postfix.restrictions import LISTS, classes, restrictions
from raftcluster.mail.postfix.table_text import is_table, read_entries
from raftcluster.mail.postfix.use import Endpoint, Marker, to_endpoint

TRANSPORT: Final = "quarantine"
CONTENT_CHECKS: Final = ("header_checks", "mime_header_checks", "nested_header_checks", "body_checks")
"""The parameters that `no_header_body_checks` turns off."""

_FILTER: Final = re.compile(r"(?:^|[\s=])FILTER\s+([^\s:]+):([^\s,}]*)", re.IGNORECASE)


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

    @property
    def is_about_the_mark(self) -> bool:
        """True if it looks for a header that a spam filter adds."""
        return self.parameter.endswith("header_checks") and "x-spam" in self.pattern.lower()


class Hold(NamedTuple):
    """One way in which mail comes to be held."""

    rule: Rule
    passed: tuple[MasterService, ...]
    """The services that have taken the mail by then. The rule acts at the last."""
    missed: tuple[MasterService, ...]
    """The services at which a content filter would have handed it back."""


def transport_name(configuration: Configuration) -> str:
    """Return the name for the transport to the node, which gives way to a site's other service of that name."""
    taken = configuration.services.get(f"{TRANSPORT}/unix")
    return TRANSPORT if taken is None or taken.command in ("lmtp", "smtp") else f"raftcluster-{TRANSPORT}"


def all_rules(configuration: Configuration, node: Endpoint) -> list[Rule]:
    """Return the rules that name the port of `node` or its transport, whether they act or not."""
    names = (*CONTENT_CHECKS, "milter_header_checks", *LISTS, *classes(configuration))
    rules = [rule for name in names for rule in _rules_in(configuration, None, name, node)]
    for service in configuration.services.values():
        for name in service.overrides:
            rules += _rules_in(configuration, service, name, node) if name in names else ()
    # Some parameters inherit the tables of another, as `nested_header_checks` does. The first names the source.
    sources: dict[tuple[str, str], Rule] = {}
    for rule in rules:
        sources.setdefault((rule.table, rule.pattern), rule)
    return list(sources.values())


def acting_rules(configuration: Configuration, service: MasterService, node: Endpoint) -> list[Rule]:
    """Return the rules that act on the mail that `service` takes."""
    rules: list[Rule] = []
    if service.command == "smtpd":
        if configuration.value("smtpd_proxy_filter", service):
            return []
        for name in LISTS:
            rules += _rules_in(configuration, service, name, node)
    cleanup = paths.cleanup(configuration, service)
    if not paths.has_option(configuration, service, "no_header_body_checks"):
        for name in ("header_checks", "body_checks"):
            rules += _rules_in(configuration, cleanup, name, node)
    milters = configuration.value("smtpd_milters" if service.command == "smtpd" else "non_smtpd_milters", service)
    if milters and not paths.has_option(configuration, service, "no_milters"):
        rules += _rules_in(configuration, cleanup, "milter_header_checks", node)
    return rules


def holds(configuration: Configuration, node: Endpoint, release: Endpoint) -> list[Hold]:
    """Return each way in which mail from other sites comes to be held."""
    found: list[Hold] = []
    for entrance in paths.entrances(configuration):
        returns = tuple(paths.returns(configuration, entrance, release))
        first = acting_rules(configuration, entrance, node)
        found += [Hold(rule, (entrance,), returns) for rule in first]
        for service in returns:
            for rule in acting_rules(configuration, service, node):
                # A rule that has acted on arrival finds nothing new, unless it looks for the content filter's mark.
                if rule not in first or (rule.parameter == "header_checks" and rule.is_about_the_mark):
                    found.append(Hold(rule, (entrance, service), ()))
    return found


def effective_holds(
    configuration: Configuration, entrance: MasterService, holds: Sequence[Hold], marked_by: Marker | None
) -> list[Hold]:
    """Return the holds of the mail from `entrance`, without those whose rule acts before the mark is added."""
    marker = marked_by or paths.marker(configuration, entrance)
    is_certain = marked_by is not None or marker != "milter" or paths.has_spam_milter(configuration, entrance)

    def is_too_early(hold: Hold) -> bool:
        is_on_arrival = len(hold.passed) == 1 and hold.rule.parameter == "header_checks"
        return is_on_arrival and hold.rule.is_about_the_mark and marker != "client" and is_certain

    return [each for each in holds if each.passed[0] == entrance and not is_too_early(each)]


def applied_mappings(configuration: Configuration, hold: Hold) -> set[str]:
    """Return the mappings that have been applied to a mail when it is held in this way."""
    return set[str]().union(*(paths.mappings(configuration, each) for each in hold.passed))


def missed_mappings(configuration: Configuration, hold: Hold) -> set[str]:
    """Return the mappings that the mail would have got after the content filter, had it not been held."""
    later = set[str]().union(*(paths.mappings(configuration, each) for each in hold.missed))
    return later - applied_mappings(configuration, hold)


def _rules_in(configuration: Configuration, service: MasterService | None, name: str, node: Endpoint) -> Iterator[Rule]:
    for table in filter(is_table, restrictions(configuration, service, name)):
        for entry in read_entries(table) or ():
            action = _FILTER.search(entry)
            if action is None:
                continue
            transport, next_hop = action.groups()
            if transport == transport_name(configuration) or to_endpoint(next_hop).port == node.port:
                yield Rule(
                    name, configuration.setting(name, service), table, entry[: action.start()], transport, next_hop
                )
