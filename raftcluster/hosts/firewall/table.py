"""A node's own nftables table: building it as nft JSON (libnftables-json(5)) and parsing the kernel's listing.

    table inet raftcluster_<id>
        sets      members4 members6                 addresses of members
                  invited4 invited6 (with timeouts) addresses of invited hosts, and of members that were just removed
        counters  admitted dropped
        chain     input: drops packets to the cluster's port unless they come from these addresses or from this host

An `accept` here ends only this chain, and does not override a drop in another table. Nothing can override a drop. The
chain is stateless, so a removed address is cut off immediately.

This module is pure: no clock, no I/O.
"""

import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from ipaddress import ip_address
from typing import Any, Final, Self

from raftcluster.hosts.addresses import canonical

Json = Any
PREFIX: Final = "raftcluster_"
PRIORITY: Final = -10
"""Hook priority of our chain. It runs before the usual filter chains (0), so they never count packets that we drop."""
SLACK_SECONDS: Final = 5
"""Tolerance when comparing the timeouts of set elements. It is needed because the kernel counts them down."""
_SETS: Final = ("members4", "invited4", "members6", "invited6")
_VOLATILE: Final = ("handle", "elem", "packets", "bytes", "index")


@dataclass(frozen=True, slots=True)
class NodeTable:
    """The desired contents of a node's nftables table."""

    name: str
    port: int
    members: frozenset[str] = frozenset()
    """The members' addresses, normalized by `nft_address`."""
    invited: Mapping[str, int] = field(default_factory=dict)
    """Seconds until its admission ends, for each address that is admitted only for a while."""

    @property
    def sources(self) -> frozenset[str]:
        """All admitted addresses."""
        return self.members | frozenset(self.invited)

    def creation(self) -> list[Json]:
        """Return the commands that create the table, replacing any existing one in the same transaction."""
        return [*self.removal(), _add("table", name=self.name), *self._frame(), *self._elements()]

    def update(self) -> list[Json]:
        """Return the commands that replace the elements of the existing sets in one transaction."""
        return [*({"flush": {"set": self._named(name)}} for name in _SETS), *self._elements()]

    def removal(self) -> list[Json]:
        """Return the commands that remove the table if it exists.

        nft fails to delete a missing table, so the commands add it first.
        """
        return [_add("table", name=self.name), {"delete": {"table": {"family": "inet", "name": self.name}}}]

    def rules(self) -> list[Json]:
        """Return the expressions of the chain's rules."""
        port = _is({"payload": {"protocol": "tcp", "field": "dport"}}, self.port)
        rules: list[Json] = [[_is({"meta": {"key": "iifname"}}, "lo"), {"accept": None}]]
        for name in _SETS:
            source = {"payload": {"protocol": "ip" if name.endswith("4") else "ip6", "field": "saddr"}}
            rules.append([_is(source, f"@{name}"), port, {"counter": "admitted"}, {"accept": None}])
        return [*rules, [port, {"counter": "dropped"}, {"drop": None}]]

    def _frame(self) -> list[Json]:
        """Return the commands that add the sets (without elements), counters, chain and rules."""
        sets = [
            _add(
                "set",
                **self._named(name),
                type="ipv4_addr" if name.endswith("4") else "ipv6_addr",
                **({"flags": ["timeout"]} if "invited" in name else {}),
            )
            for name in _SETS
        ]
        counters = [_add("counter", **self._named(name)) for name in ("admitted", "dropped")]
        hook = {"type": "filter", "hook": "input", "prio": PRIORITY, "policy": "accept"}
        rules = [_add("rule", table=self.name, chain="input", expr=each) for each in self.rules()]
        return [*sets, *counters, _add("chain", **self._named("input"), **hook), *rules]

    def _elements(self) -> list[Json]:
        elements: dict[str, list[Json]] = {name: [] for name in _SETS}
        for address in sorted(self.members):
            elements[f"members{ip_address(address).version}"].append(address)
        for address, seconds in sorted(self.invited.items()):
            element = {"elem": {"val": address, "timeout": max(1, seconds)}}
            elements[f"invited{ip_address(address).version}"].append(element)
        return [_add("element", **self._named(name), elem=each) for name, each in elements.items() if each]

    def _named(self, name: str) -> dict[str, str]:
        return {"family": "inet", "table": self.name, "name": name}


@dataclass(frozen=True, slots=True)
class KernelTable:
    """The actual contents of an nftables table, as listed by the kernel."""

    frame: Json
    """The table's structure: everything except set elements and counter values."""
    members: frozenset[str]
    invited: dict[str, int]
    admitted: int
    """Number of packets admitted."""
    dropped: int

    @classmethod
    def read(cls, listing: Iterable[Json], name: str) -> Self | None:
        """Return the table `name` in nft's listing, or None if it is missing."""
        frame: list[Json] = []
        members: set[str] = set()
        invited: dict[str, int] = {}
        packets = {"admitted": 0, "dropped": 0}
        for each in listing:
            ((kind, body),) = each.items()
            if body.get("family") != "inet" or (body.get("name") if kind == "table" else body.get("table")) != name:
                continue
            if kind == "set" and body["name"] in _SETS:
                for element in body.get("elem", ()):
                    held = element.get("elem", element) if isinstance(element, dict) else {"val": element}
                    text = str(held.get("val", held))
                    try:
                        address = nft_address(text)
                    except ValueError:  # added by another program
                        address = text
                    if "timeout" in held:
                        invited[address] = int(held.get("expires", held["timeout"]))
                    else:
                        members.add(address)
            if kind == "counter" and body["name"] in packets:
                packets[body["name"]] = int(body.get("packets", 0))
            frame.append({kind: {key: value for key, value in body.items() if key not in _VOLATILE}})
        return cls(frame, frozenset(members), invited, **packets) if frame else None

    def has_frame_of(self, table: NodeTable) -> bool:
        """Return whether the structure matches `table`, ignoring set elements."""
        wanted = [each["add"] for each in table.creation()[2:] if "element" not in each["add"]]
        return _comparable(wanted) == _comparable(self.frame)

    def has_elements_of(self, table: NodeTable) -> bool:
        return (
            self.members == table.members
            and set(self.invited) == set(table.invited)
            and all(abs(self.invited[each] - table.invited[each]) <= SLACK_SECONDS for each in self.invited)
        )


def table_name(node_id: str) -> str:
    """Return the name of a node's table. It is derived from the node id, so that nodes on one host do not collide."""
    return PREFIX + node_id.replace("-", "")[:12]


def is_node_table(name: str) -> bool:
    """Return whether `name` has the format that `table_name` produces."""
    return re.fullmatch(PREFIX + "[0-9a-f]{12}", name) is not None


def flags(body: Json) -> list[str]:
    """Return the flags of a table or set. nft may write a single one as a string."""
    found = body.get("flags", [])
    return found if isinstance(found, list) else [found]


def nft_address(address: str) -> str:
    """Normalize an IP address for comparison with the kernel's: canonical form, without a zone.

    Raises `ValueError` if `address` is not an IP address.
    """
    return canonical(address.partition("%")[0])


def lasting_rules(listing: Iterable[Json], but: str | None = None) -> list[Json]:
    """Return the stable part of an nft listing, which changes only when an operator or a program changes the rules.

    Handles, counter values, dynamic elements and the table named `but` are omitted.
    """
    return [
        {kind: _stable_part(kind, body)}
        for each in listing
        for kind, body in each.items()
        if kind != "metainfo" and (body.get("name") if kind == "table" else body.get("table")) != but
    ]


def _stable_part(kind: str, body: Json) -> Json:
    dynamic = kind in ("set", "map") and {"timeout", "dynamic"} & set(flags(body))
    return _without_counters(
        {key: value for key, value in body.items() if key != "handle" and not (key == "elem" and dynamic)}
    )


def _without_counters(value: Json) -> Json:
    """Recursively strip packet counts, byte counts and remaining times from part of an nft listing."""
    if isinstance(value, dict):
        counts = ("packets", "bytes", "expires", "used")
        return {key: _without_counters(each) for key, each in value.items() if key not in counts}
    return [_without_counters(each) for each in value] if isinstance(value, list) else value


def _add(kind: str, **body: Json) -> Json:
    return {"add": {kind: {"family": "inet", **body}}}


def _is(left: Json, right: Json) -> Json:
    return {"match": {"op": "==", "left": left, "right": right}}


def _comparable(objects: list[Json]) -> list[str]:
    """Normalize nft objects for comparison. Order is significant only for rules."""
    texts = [
        repr([(kind, sorted({**body, "flags": flags(body)}.items())) for kind, body in each.items()])
        for each in objects
    ]
    return [*(text for text in texts if text.startswith("[('rule'")), *sorted(texts)]
