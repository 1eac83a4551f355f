"""Static evaluation of nftables chains: their possible verdicts on a new TCP connection from another host. No I/O.

A match on something unknown (an address, a mark, a named set, an extension) may or may not succeed, so both branches
are followed. The rules are in nft's JSON format, described in libnftables-json(5).
"""

import operator
from collections.abc import Iterable, Mapping
from typing import Final

from raftcluster.hosts.firewall.table import Json

_PASSIVE: Final = frozenset({"counter", "log", "mangle", "set", "notrack", "ct helper"})
"""Statements that neither match packets nor issue a verdict."""
_PASSIVE_TARGETS: Final = frozenset({"LOG", "NFLOG", "MARK", "CONNMARK", "TCPMSS", "SET", "AUDIT", "TRACE"})
_OTHER_PROTOCOLS: Final = frozenset({"udp", "udplite", "icmp", "icmpv6", "igmp", "sctp", "dccp", "esp", "ah"})
_ORDER: Final = {"<": operator.lt, "<=": operator.le, ">": operator.gt, ">=": operator.ge}
_ANY: Final = frozenset({"accept", "drop", "continue"})

Match = bool | None
"""Whether a packet matches, or None if unknown."""


class ChainVerdicts:
    """Evaluator for the chains of one table. Results are memoized, so each chain is evaluated at most once."""

    def __init__(self, chains: Mapping[str, list[Json]], port: int) -> None:
        """Create an evaluator for connections to `port`.

        `chains` maps each chain name to its rules, each of which is a list of statements.
        """
        self._chains = chains
        self._port = port
        self._known: dict[str, set[str]] = {}

    def of(self, chain: str) -> set[str]:
        """Return a chain's possible verdicts, out of "accept", "drop" and "return".

        Reaching the end of the chain counts as "return".
        """
        if chain not in self._known:
            self._known[chain] = {"return"}  # Guards against jump loops, although no kernel would list one.
            found = {"continue"}
            for rule in [*self._chains.get(chain, []), [{"return": None}]]:
                found = found - {"continue"} | self._of_rule(rule)
                if "continue" not in found:
                    break
            self._known[chain] = found
        return self._known[chain]

    def _of_rule(self, statements: Iterable[Json]) -> set[str]:
        """Return a rule's possible verdicts, as for `of`, plus "continue" if evaluation may reach the next rule."""
        unmatched: set[str] = set()
        for statement in statements:
            if verdicts := self._of_statement(statement):
                return unmatched | verdicts
            holds = self._holds(statement)
            if holds is False:
                break
            if holds is None:
                unmatched = {"continue"}
        return {"continue"}

    def _of_statement(self, statement: Json) -> set[str]:
        """Return a statement's possible verdicts, or an empty set if it does not terminate its rule."""
        match statement:
            case {"accept": _} | {"drop": _} | {"return": _} | {"continue": _}:
                return set(statement)
            case {"reject": _} | {"xt": {"type": "target", "name": "REJECT"}}:
                return {"drop"}
            case {"goto": {"target": chain}}:
                return self.of(chain)
            case {"jump": {"target": chain}}:
                return {"continue" if each == "return" else each for each in self.of(chain)}
            case {"vmap": {"key": key, "data": {"set": list(pairs)}}}:
                found: set[str] = set()
                for value, verdict in pairs:
                    holds = self._matches(key, "==", value)
                    if holds:
                        return self._of_statement(verdict)
                    if holds is None:
                        found |= self._of_statement(verdict)
                return found | {"continue"}
            case {"xt": {"type": "target", "name": name}} if name in _PASSIVE_TARGETS:
                return {"continue"}
            # Before 1.0.6, nft does not even say whether an extension is a match or a target.
            case {"vmap": _} | {"queue": _} | {"synproxy": _} | {"xt": {"type": "target"} | None} | str():
                return set(_ANY)
            case _:
                return set()

    def _holds(self, statement: Json) -> Match:
        match statement:
            case {"match": {"left": left, "right": right} as body}:
                return self._matches(left, body.get("op", "=="), right)
            case {"xt": {"name": "comment"}}:
                return True
            case _:
                return _PASSIVE.issuperset(statement) or None

    def _matches(self, left: Json, op: str, right: Json) -> Match:
        match left:
            case {"payload": {"protocol": protocol}} if protocol in _OTHER_PROTOCOLS:
                return False
            case {"exthdr": {"field": _}}:
                return False
            case {"payload": {"protocol": "tcp" | "th", "field": "dport"}}:
                if op in _ORDER:
                    return bool(_ORDER[op](self._port, right))
                contained = _contains(right, self._port)
            case {"meta": {"key": "l4proto"}} | {"payload": {"field": "protocol" | "nexthdr"}}:
                contained = _contains(right, "tcp", 6)
            case {"ct": {"key": "state"}}:
                contained = _contains(right, "new")
            case {"ct": {"key": "status"}} if right == "dnat":
                contained = False
            case {"fib": {"result": "type", "flags": ["daddr"] | "daddr"}}:
                contained = _contains(right, "local")
            case {"meta": {"key": "iifname" | "iif"}} if right == "lo":
                contained = False
            case _:
                return None
        return None if contained is None or op in _ORDER else contained == (op in ("==", "in"))


def _contains(right: Json, *spellings: str | int) -> Match:
    """Return whether a value, range, list or anonymous set contains any of `spellings`, or None if unknown."""
    match right:
        case {"range": [int(low), int(high)]}:
            return any(isinstance(each, int) and low <= each <= high for each in spellings)
        case {"set": inner} | {"|": inner} | {"elem": {"val": inner}}:
            return _contains(inner, *spellings)
        case list():
            found = {_contains(each, *spellings) for each in right}
            return True if True in found else None if None in found else False
        case int() | str() if not str(right).startswith("@"):
            return right in spellings
        case _:
            return None
