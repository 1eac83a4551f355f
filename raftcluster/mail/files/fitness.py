"""Finds the lines of a shared file that Postfix cannot use in the setting that refers to the file.

`postmap` accepts such a line, because it does not know what the file is for. Postfix then defers any mail whose lookup
reaches the line.
"""

import ipaddress
import re
from collections.abc import Iterator
from itertools import chain, takewhile
from typing import Final

from raftcluster.mail.files.entries import read_entries
from raftcluster.mail.postconf import Configuration, is_missing, split_entry, split_list
from raftcluster.mail.restriction_names import (
    FINAL_RESTRICTIONS,
    MAYBE_FINAL,
    NEWEST_POSTFIX,
    action_fault,
    is_restriction,
)

_OF_NETWORKS: Final = ("networks", "_hosts", "_clients", "_exceptions", "_exclusions", "debug_peer_list")
_OF_DOMAINS: Final = ("_domains", "mydestination")


def unusable_lines(
    configuration: Configuration, parameter: str, kind: str, text: str, *, with_doubtful: bool = True
) -> Iterator[str]:
    """Yield a message with the line number and the fault for each line that `parameter` cannot use.

    `kind` is the table type, or "" for a plain list. A fault is *doubtful* if it follows a restriction that may accept
    or reject all mail, so that Postfix may never reach it. Such faults are omitted unless `with_doubtful` is true.
    """
    if not kind and parameter.endswith((*_OF_NETWORKS, *_OF_DOMAINS)):
        yield from _in_list(configuration, text, has_networks=parameter.endswith(_OF_NETWORKS))
    elif kind and (re.fullmatch(r"smtpd_\w+_restrictions", parameter) or parameter in configuration.classes()):
        yield from _in_access_table(configuration, kind, text, with_doubtful=with_doubtful)


def _in_list(configuration: Configuration, text: str, *, has_networks: bool) -> Iterator[str]:
    for number, line in enumerate(text.split("\n"), 1):
        for item in takewhile(lambda each: not each.startswith("#"), split_list(line)):
            pattern = item.lstrip("!")
            if fault := _pattern_fault(configuration, pattern) or (has_networks and _network_fault(pattern)):
                yield f"line {number}: {item!r:.80} {fault}"


def _pattern_fault(configuration: Configuration, pattern: str) -> str:
    if not pattern:
        return "must be followed by what it excludes, without a space"
    if pattern.startswith("/"):
        return "begins with a slash, but is not the name of a file" if is_missing(pattern) else ""
    if ":" in pattern and not pattern.startswith("[") and pattern.partition(":")[0] not in configuration.table_types:
        return "has a colon, but is not a table; an IPv6 address needs brackets, as in [2001:db8::]/32"
    return ""


def _network_fault(pattern: str) -> str:
    """Return what is wrong with a network, or "".

    Postfix treats anything that does not look like a network as a host name, which may match nothing but does no harm.
    """
    if pattern.startswith("/") or not re.fullmatch(r"(?=.*[:/])[][0-9a-fA-F:./]+", pattern):
        return ""
    network = re.sub(r"^\[([^]]*)\](?=/|$)", r"\1", pattern)
    try:
        meant = ipaddress.ip_network(network, strict=False)
    except ValueError:
        return "is not a network"
    address, _, length = network.partition("/")
    if "." in length:
        return f"has a netmask; write /{meant.prefixlen}"
    if ipaddress.ip_address(address) != meant.network_address:
        return f"has bits beyond its prefix; the network's address is {meant.network_address}"
    return ""


def _in_access_table(configuration: Configuration, kind: str, text: str, *, with_doubtful: bool) -> Iterator[str]:
    if configuration.version > NEWEST_POSTFIX:
        return
    classes = {
        name: split_list(configuration.value(name, service))
        for service in (*configuration.services.values(), None)
        for name in configuration.classes(service)
    }
    final_words: set[str] = set()
    if not with_doubtful:
        words = MAYBE_FINAL.findall(" ".join([text, *chain(*classes.values())]))
        final_words.update(filter(is_restriction, words))
    final_words = _with_final_classes(final_words, classes)
    for entry in read_entries(text):
        _, action = split_entry(kind, " ".join(each.text for each in entry.lines))
        if action and (fault := action_fault(action, classes, final_words)):
            yield f"line {entry.number}: {fault}"


def _with_final_classes(final_words: set[str], classes: dict[str, list[str]]) -> set[str]:
    """Return `final_words` plus the restriction classes that decide every mail, directly or through another class."""
    final = set(final_words)
    for _ in classes:  # Each round finds those that are nested one level deeper.
        for name, items in classes.items():
            if any(item.lower() in FINAL_RESTRICTIONS or item in final for item in items):
                final.add(name)
    return final
