"""Finds the typing errors with which an SMTP server of Postfix does not start, or defers mail."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Final, NamedTuple

from raftcluster.errors import Refusal
from raftcluster.mail.postconf import Configuration, MasterService, split_list
from raftcluster.mail.postfix import paths, policy_services
from raftcluster.mail.postfix.filter_rules import CONTENT_CHECKS
from raftcluster.mail.postfix.relaying import reachable
from raftcluster.mail.postfix.restrictions import LISTS, Restriction, restrictions
from raftcluster.mail.restriction_names import NEWEST_POSTFIX, REMOVED_IN_3_9, WITH_ARGUMENT, WITH_TABLE, is_restriction

_TIME: Final = r"0*[1-9][0-9]*[smhdw]?"
_ATTRIBUTES: Final = {
    "timeout": _TIME,
    "max_idle": _TIME,
    "max_ttl": _TIME,
    "retry_delay": _TIME,
    "request_limit": r"[0-9]+",
    "try_limit": r"0*[1-9][0-9]*",
    "default_action": r".+",
    "policy_context": r".*",
}
"""The attributes of a policy service, each with the pattern of its values."""


class Mistake(NamedTuple):
    """A typing error."""

    setting: str
    fault: str
    """What is wrong, as a clause."""
    is_certain: bool = True
    """False if Postfix may understand it, as a version that is newer than these rules may know a word."""

    def to_refusal(self) -> Refusal:
        """Return the error with which a site is declined for this mistake."""
        return Refusal(f"in {self.setting}, {self.fault}", subject=self.setting, remedy="correct that first")


def all_mistakes(configuration: Configuration) -> Iterator[Mistake]:
    """Yield the typing errors that concern any service which takes mail."""
    for server in paths.servers(configuration):
        yield from mistakes(configuration, server)
    for pickup in (each for each in configuration.services.values() if each.command == "pickup"):
        yield from entry_mistakes(pickup)
        yield from _cleanup_mistakes(configuration, pickup)


def mistakes(configuration: Configuration, server: MasterService) -> Iterator[Mistake]:
    """Yield the typing errors in the restrictions of an SMTP server, and in the checks of its cleanup service."""
    for name in (*LISTS, *configuration.classes(server)):
        items = restrictions(configuration, server, name)
        if name not in LISTS and not configuration.value(name, server):
            yield Mistake("smtpd_restriction_classes", f"the class `{name}` has no definition")
        for each in items:
            if fault := _argument_fault(configuration, each):
                yield Mistake(each.setting, fault)
        for each in reachable(items):
            if each.name in REMOVED_IN_3_9 and configuration.version >= (3, 9) and not each.is_trial:
                fault = f"Postfix 3.9 has removed `{each.name}` in favour of `{REMOVED_IN_3_9[each.name]}`"
                yield Mistake(each.setting, fault)
        unknown = next((each for each in reachable(items) if not is_restriction(each.name)), None)
        if unknown is not None and unknown.name.startswith("#"):
            yield Mistake(unknown.setting, "a comment stands after a restriction, and not on a line of its own")
        elif unknown is not None:
            fault = f"`{unknown.name}` is neither a known restriction nor a class"
            yield Mistake(unknown.setting, fault, configuration.version <= NEWEST_POSTFIX)
    yield from entry_mistakes(server)
    yield from _cleanup_mistakes(configuration, server)


def entry_mistakes(service: MasterService) -> Iterator[Mistake]:
    """Yield the first word in the entry of an smtpd, pickup, cleanup or lmtp service that is not an option."""
    words = iter(split_list(service.arguments.replace(",", ";")))  # Commas separate nothing in master.cf.
    for word in words:
        if word == "-o" and "=" in next(words, ""):
            continue
        if word == "-o":  # The daemon understands -oNAME=VALUE, but `postconf` cuts it apart when it edits the entry.
            yield Mistake(service.key, "an option lacks the space after -o, or has one around =", is_certain=False)
            return
        if not re.fullmatch(r"-[vDd]+|flags=.*", word):
            yield Mistake(service.key, f"`{word}` in master.cf is not an option such as -o NAME=VALUE")
            return


def _cleanup_mistakes(configuration: Configuration, server: MasterService) -> Iterator[Mistake]:
    cleanup = paths.cleanup(configuration, server)
    if cleanup is None or cleanup.command != "cleanup":
        fault = f"master.cf has no cleanup service `{configuration.value('cleanup_service_name', server)}`"
        yield Mistake(configuration.setting("cleanup_service_name", server), fault)
        return
    yield from entry_mistakes(cleanup)
    sources: dict[str, str] = {}
    for name in (*CONTENT_CHECKS, "milter_header_checks"):
        for table in split_list(configuration.value(name, cleanup)):
            sources.setdefault(table, configuration.setting(name, cleanup))
    for table, setting in sources.items():
        if fault := _table_fault(configuration, table):
            yield Mistake(setting, fault)


def _argument_fault(configuration: Configuration, restriction: Restriction) -> str:
    if WITH_ARGUMENT.fullmatch(restriction.name) and not restriction.argument:
        return f"`{restriction.name}` lacks its argument"
    if restriction.name == policy_services.ASK:
        return _brace_fault(restriction.argument) or _policy_fault(restriction.argument)
    return _table_fault(configuration, restriction.table) if WITH_TABLE.fullmatch(restriction.name) else ""


def _policy_fault(argument: str) -> str:
    address = policy_services.address(argument)
    if not re.fullmatch(r"inet:.*:[\w-]+|inet:[0-9]+|(?:unix|local):.+", address):
        return f"`{address}` is neither inet:HOST:PORT nor unix:PATH"
    for name, value in policy_services.attributes(argument).items():
        if value is None:
            return f"`{name}` is not NAME=VALUE (an attribute with spaces needs braces of its own)"
        if name not in _ATTRIBUTES or not re.fullmatch(_ATTRIBUTES[name], value):
            return f"`{name}={value}` is not a valid attribute of a policy service"
    return ""


def _table_fault(configuration: Configuration, table: str) -> str:
    kind, _, name = table.removeprefix("proxy:").partition(":")
    if not name:
        return f"`{table}` is not a table of the form TYPE:NAME"
    if configuration.opened_type(kind) not in configuration.table_types:
        return f"this Postfix has no tables of the type `{kind}`"
    return _brace_fault(name)


def _brace_fault(text: str) -> str:
    if text.count("{") != text.count("}") or (text.startswith("{") and not text.endswith("}")):
        return f"the braces in `{text}` do not match"
    return ""
