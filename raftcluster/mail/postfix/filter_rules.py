"""The site's FILTER rules that lead to the quarantine, and the places at which they act."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Final, NamedTuple

from raftcluster.mail.postconf import Configuration, MasterService, split_list
from raftcluster.mail.postfix import paths
from raftcluster.mail.postfix.restrictions import LISTS, classes
from raftcluster.mail.postfix.table_text import is_table, read_entries
from raftcluster.mail.postfix.use import Endpoint, to_endpoint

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
    return rules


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
        found += [Hold(rule, (entrance,), returns) for rule in acting_rules(configuration, entrance, node)]
        for service in returns:
            found += [Hold(rule, (entrance, service), ()) for rule in acting_rules(configuration, service, node)]
    return found


def _rules_in(configuration: Configuration, service: MasterService | None, name: str, node: Endpoint) -> Iterator[Rule]:
    for table in filter(is_table, split_list(configuration.value(name, service))):
        for entry in read_entries(table) or ():
            action = _FILTER.search(entry)
            if action is None:
                continue
            transport, next_hop = action.groups()
            if transport == transport_name(configuration) or to_endpoint(next_hop).port == node.port:
                yield Rule(
                    name, configuration.setting(name, service), table, entry[: action.start()], transport, next_hop
                )
