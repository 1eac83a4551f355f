"""Finds typos that keep a Postfix SMTP server from starting, or make it defer mail."""

import re
from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from raftcluster.errors import Refusal
from raftcluster.mail.postconf import Configuration, MasterService, split_list
from raftcluster.mail.postfix import paths, policy_services
from raftcluster.mail.postfix.filter_rules import CONTENT_CHECKS
from raftcluster.mail.postfix.relaying import reachable
from raftcluster.mail.postfix.restrictions import LISTS, Restriction, lists_and_classes, restrictions
from raftcluster.mail.restriction_names import NEWEST_POSTFIX, REMOVED_IN_3_9, WITH_ARGUMENT, WITH_TABLE, is_restriction

_TIME_PATTERN: Final = r"0*[1-9][0-9]*[smhdw]?"
"""Pattern of a time value: a positive number, with an optional unit from seconds to weeks."""
_POLICY_ATTRIBUTE_PATTERNS: Final = {
    "timeout": _TIME_PATTERN,
    "max_idle": _TIME_PATTERN,
    "max_ttl": _TIME_PATTERN,
    "retry_delay": _TIME_PATTERN,
    "request_limit": r"[0-9]+",
    "try_limit": r"0*[1-9][0-9]*",
    "default_action": r".+",
    "policy_context": r".*",
}
"""The attributes of a policy service, each with the pattern of its valid values."""


class Mistake(NamedTuple):
    """A typo in one setting."""

    setting: str
    fault: str
    """A clause that describes what is wrong."""
    is_certain: bool = True
    """False if Postfix may understand the setting after all. Versions newer than these rules may know more keywords."""

    def to_refusal(self) -> Refusal:
        """Return the `Refusal` that asks the administrator to correct this mistake first."""
        return Refusal(f"in {self.setting}, {self.fault}", subject=self.setting, remedy="correct that first")


def all_mistakes(configuration: Configuration) -> Iterator[Mistake]:
    """Yield the typos that affect any service that accepts mail."""
    for server in paths.servers(configuration):
        yield from mistakes(configuration, server)
    for pickup in paths.services_running(configuration, "pickup"):
        yield from entry_mistakes(pickup)
        yield from _cleanup_mistakes(configuration, pickup)


def mistakes(configuration: Configuration, server: MasterService) -> Iterator[Mistake]:
    """Yield the typos in an SMTP server's restrictions, its master.cf entry, and its cleanup service."""
    for name in lists_and_classes(configuration, server):
        if name not in LISTS and not configuration.value(name, server):
            yield Mistake("smtpd_restriction_classes", f"the class `{name}` has no definition")
        yield from _list_mistakes(configuration, restrictions(configuration, server, name))
    yield from entry_mistakes(server)
    yield from _cleanup_mistakes(configuration, server)


def _list_mistakes(configuration: Configuration, items: Sequence[Restriction]) -> Iterator[Mistake]:
    """Yield the typos in one list. A wrong name counts only if mail can reach it; a wrong argument always counts."""
    for restriction in items:
        if fault := _argument_fault(configuration, restriction):
            yield Mistake(restriction.setting, fault)

    for restriction in reachable(items):
        if restriction.name in REMOVED_IN_3_9 and configuration.version >= (3, 9) and not restriction.is_trial:
            fault = f"Postfix 3.9 removed `{restriction.name}` in favor of `{REMOVED_IN_3_9[restriction.name]}`"
            yield Mistake(restriction.setting, fault)

    for restriction in reachable(items):
        if is_restriction(restriction.name):
            continue
        if restriction.name.startswith("#"):
            yield Mistake(restriction.setting, "a comment follows a restriction instead of having a line of its own")
        else:
            fault = f"`{restriction.name}` is neither a known restriction nor a class"
            yield Mistake(restriction.setting, fault, is_certain=configuration.version <= NEWEST_POSTFIX)
        return  # The words after an unknown one may be its argument, or the rest of the comment.


def entry_mistakes(service: MasterService) -> Iterator[Mistake]:
    """Yield a mistake for the first malformed option in the entry of an smtpd, pickup, cleanup or lmtp service."""
    words = iter(split_list(service.arguments.replace(",", ";")))  # Commas separate nothing in master.cf.
    for word in words:
        if word == "-o" and "=" in next(words, ""):
            continue
        if word == "-o":  # The daemon understands -oNAME=VALUE, but `postconf` cuts it apart when it edits the entry.
            yield Mistake(service.key, "an option lacks the space after -o, or has one around =", is_certain=False)
            return
        # -v, -D and -d are for debugging, and the LMTP client takes `flags=`.
        if not re.fullmatch(r"-[vDd]+|flags=.*", word):
            yield Mistake(service.key, f"`{word}` in master.cf is not an option such as -o NAME=VALUE")
            return


def _cleanup_mistakes(configuration: Configuration, server: MasterService) -> Iterator[Mistake]:
    """Yield the typos in the cleanup service that `server` uses, and in its header and body checks."""
    cleanup = paths.cleanup(configuration, server)
    if cleanup is None or cleanup.command != "cleanup":
        fault = f"master.cf has no cleanup service `{configuration.value('cleanup_service_name', server)}`"
        yield Mistake(configuration.setting("cleanup_service_name", server), fault)
        return
    yield from entry_mistakes(cleanup)
    # Some parameters inherit the tables of `header_checks`. A table is reported once, for the first that names it.
    setting_by_table: dict[str, str] = {}
    for name in (*CONTENT_CHECKS, "milter_header_checks"):
        for table in split_list(configuration.value(name, cleanup)):
            setting_by_table.setdefault(table, configuration.setting(name, cleanup))
    for table, setting in setting_by_table.items():
        if fault := _table_fault(configuration, table):
            yield Mistake(setting, fault)


def _argument_fault(configuration: Configuration, restriction: Restriction) -> str:
    """Return what is wrong with the argument of a restriction, or an empty string."""
    if WITH_ARGUMENT.fullmatch(restriction.name) and not restriction.argument:
        return f"`{restriction.name}` lacks its argument"
    if restriction.name == policy_services.ASK:
        return _brace_fault(restriction.argument) or _policy_fault(restriction.argument)
    if WITH_TABLE.fullmatch(restriction.name):
        return _table_fault(configuration, restriction.table)
    return ""


def _policy_fault(argument: str) -> str:
    """Return what is wrong with the address or the attributes of a policy service, or an empty string."""
    address = policy_services.address(argument)
    if not re.fullmatch(r"inet:.*:[\w-]+|inet:[0-9]+|(?:unix|local):.+", address):
        return f"`{address}` is neither inet:HOST:PORT nor unix:PATH"
    for name, value in policy_services.attributes(argument).items():
        if value is None:
            return f"`{name}` is not NAME=VALUE (an attribute with spaces needs braces of its own)"
        if name not in _POLICY_ATTRIBUTE_PATTERNS or not re.fullmatch(_POLICY_ATTRIBUTE_PATTERNS[name], value):
            return f"`{name}={value}` is not a valid attribute of a policy service"
    return ""


def _table_fault(configuration: Configuration, table: str) -> str:
    """Return what is wrong with the `TYPE:NAME` of a table, or an empty string. The table is not opened."""
    kind, _, name = table.removeprefix("proxy:").partition(":")
    if not name:
        return f"`{table}` is not a table of the form TYPE:NAME"
    if configuration.opened_type(kind) not in configuration.table_types:
        return f"this Postfix has no tables of the type `{kind}`"
    return _brace_fault(name)


def _brace_fault(text: str) -> str:
    """Return what is wrong with the braces in a text, or an empty string."""
    if text.count("{") != text.count("}") or (text.startswith("{") and not text.endswith("}")):
        return f"the braces in `{text}` do not match"
    return ""
