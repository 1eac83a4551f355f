"""Translation of iptables-nft rules, including ufw's, into nft statements. No I/O.

nft's JSON shows only the name of an iptables extension (`xt`), so "accept established connections" and "accept new
connections" look the same. `iptables-nft-save` prints the same rules in the same order, but with their options.
"""

import re
from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator
from typing import Final

from raftcluster.hosts.firewall.table import Json

SAVE: Final = {"ip": "iptables-nft-save", "ip6": "ip6tables-nft-save"}
"""The command that dumps the iptables rules of each address family."""
_OPTION: Final = re.compile(r' (! )?(--?[a-z][\w-]*)((?: (?:"(?:\\.|[^"\\])*"|[^\s!-]\S*))*)')
_LISTS: Final = {
    "-p": {"meta": {"key": "l4proto"}},
    "--dport": {"payload": {"protocol": "tcp", "field": "dport"}},
    "--dports": {"payload": {"protocol": "tcp", "field": "dport"}},
    "--state": {"ct": {"key": "state"}},
    "--ctstate": {"ct": {"key": "state"}},
    "--dst-type": {"fib": {"result": "type", "flags": ["daddr"]}},
    "--rt-type": {"exthdr": {"name": "rt", "field": "type"}},
}
_MODULES: Final = frozenset({"tcp", "multiport", "state", "conntrack", "addrtype", "comment"})
"""iptables extensions whose matching is determined entirely by their options."""


def families_with_extensions(listing: Iterable[Json]) -> set[str]:
    """Return the address families whose rules use iptables extensions, and therefore need `fill_in`."""
    return {each["rule"]["family"] for each in listing if _has_extension(each.get("rule", {}))} & set(SAVE)


def fill_in(listing: Iterable[Json], family: str, saved: str) -> None:
    """Replace, in place, the statements of each rule of `family` in `listing` that uses an iptables extension.

    The new statements are parsed from `saved`, the output of the command `SAVE[family]`. A chain is skipped if
    `listing` and `saved` disagree on its number of rules.
    """
    listed: dict[tuple[str, str], list[Json]] = defaultdict(list)
    for each in listing:
        if (rule := each.get("rule")) and rule["family"] == family:
            listed[rule["table"], rule["chain"]].append(rule)
    for table, text in re.findall(r"(?ms)^\*(\S+)$(.*?)^COMMIT$", saved):
        chains: dict[str, list[str]] = {name: [] for name in re.findall(r"(?m)^:(\S+)", text)}
        for chain, options in re.findall(r"(?m)^-A (\S+)(.*)", text):
            chains.setdefault(chain, []).append(options)
        for chain, lines in chains.items():
            if len(lines) != len(listed[table, chain]):  # The chain changed between the two listings.
                continue
            for rule, options in zip(listed[table, chain], lines, strict=True):
                if _has_extension(rule):
                    rule["expr"] = list(_statements(options, chains))


def _has_extension(rule: Json) -> bool:
    return any(isinstance(each, str) or "xt" in each for each in rule.get("expr", []))


def _statements(options: str, chains: Collection[str]) -> Iterator[Json]:
    for negation, option, words in _OPTION.findall(options):
        op = "!=" if negation else "=="
        value = words.strip()
        if option in ("-j", "-g"):
            yield _verdict(option, value, chains)
            return
        if option in _LISTS:
            yield {"match": {"op": op, "left": _LISTS[option], "right": [_item(each) for each in value.split(",")]}}
        elif option == "-i":
            yield {"match": {"op": op, "left": {"meta": {"key": "iifname"}}, "right": value}}
        elif option != "--comment" and not (option == "-m" and value in _MODULES):
            yield {"xt": {"type": "match", "name": option}}


def _item(text: str) -> Json:
    """Parse a name, a number, or a range FIRST:LAST."""
    numbers = re.fullmatch(r"(\d{1,5})(?::(\d{1,5}))?", text)
    return {"range": [int(numbers[1]), int(numbers[2] or numbers[1])]} if numbers else text.lower()


def _verdict(option: str, target: str, chains: Collection[str]) -> Json:
    if target in chains:
        return {"jump" if option == "-j" else "goto": {"target": target}}
    if target in ("ACCEPT", "DROP", "RETURN"):
        return {target.lower(): None}
    return {"xt": {"type": "target", "name": target}}
