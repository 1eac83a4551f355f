"""Detection of other programs' firewall rules that block the cluster port, with commands to open it.

This module does no I/O, and foreign rules are never modified. `obstacles` traces a new TCP connection from another host
through every chain on the input hook. If one path through a chain accepts the connection and another drops it, the
outcome is uncertain.

The suggested remedy is a command for the program that manages the chain. We suggest an nft command only for unmanaged
tables. A managing program rewrites the rules from its own records, and those records lack or misrepresent a rule that
was added with nft. For example, iptables-save 1.8.7 omits nft's port match, so the next restore opens every port.
"""

from collections import defaultdict
from collections.abc import Collection, Iterable
from dataclasses import dataclass, replace
from typing import Final

from raftcluster.hosts.firewall.table import Json, flags, is_node_table
from raftcluster.hosts.firewall.verdicts import ChainVerdicts

ChainKey = tuple[str, str, str]
"""A chain's identity: (family, table, name)."""
_FAMILIES: Final = {"inet": {4, 6}, "ip": {4}, "ip6": {6}}
"""The IP versions that each nftables address family filters."""
_IPTABLES: Final = {"ip": "iptables", "ip6": "ip6tables"}
_IPTABLES_TABLES: Final = frozenset({"filter", "mangle", "nat", "security"})
"""The tables in which iptables-nft manages an INPUT chain."""


@dataclass(frozen=True, slots=True)
class Obstacle:
    """A firewall chain that drops, or may drop, connections from other nodes."""

    family: str
    table: str
    chain: str
    why: str
    remedy: str
    is_certain: bool
    is_command: bool = True
    """True if `remedy` is a command for a root shell, False if it is advice in prose."""

    def __str__(self) -> str:
        purpose = "to let the other nodes in" if self.is_certain else "if other nodes cannot connect"
        return f"table {self.family} {self.table}, chain {self.chain}: {self.why}; {purpose}: {self.remedy}"


def obstacles(
    listing: Iterable[Json], port: int, but: str | None = None, versions: Collection[int] = ()
) -> list[Obstacle]:
    """Return the chains in an nft listing that block or may block `port`, ignoring the table named `but`.

    `versions` are the IP versions that the other nodes use, if known.
    """
    tables: dict[tuple[str, str], Json] = defaultdict(dict)
    chains: dict[ChainKey, Json] = {}
    rules: dict[tuple[str, str], dict[str, list[Json]]] = defaultdict(dict)
    for each in listing:
        for kind, body in each.items():
            if kind == "table":
                tables[body["family"], body["name"]] = body
            elif kind == "chain":
                chains[body["family"], body["table"], body["name"]] = body
            elif kind == "rule":
                rules[body["family"], body["table"]].setdefault(body["chain"], []).append(body.get("expr", []))
    families = [family for family, filtered in _FAMILIES.items() if not versions or filtered & set(versions)]
    found = []
    for key, chain in chains.items():
        family, table, name = key
        if chain.get("hook") != "input" or family not in families or table == but:
            continue
        verdicts = ChainVerdicts(rules[family, table], port).of(name)
        outcomes = {chain.get("policy", "accept") if each == "return" else each for each in verdicts}
        if "drop" not in outcomes or "dormant" in flags(tables[family, table]):
            continue
        # Another node's table admits only that node's cluster.
        is_certain = outcomes == {"drop"} or is_node_table(table)
        if not is_certain:
            why = f"cannot determine whether its rules let the other nodes reach tcp port {port}"
        elif "return" in verdicts:
            why = "its policy is drop and no rule accepts the port"
        else:
            why = f"one of its rules drops tcp port {port}"
        siblings = {other[2] for other in chains if other[:2] == key[:2]}
        command = _opening_command(key, tables[family, table], siblings, port)
        remedy = command or _opening_advice(table, port)
        found.append(Obstacle(family, table, name, why, remedy, is_certain, is_command=bool(command)))
    if not versions and all(each.family == "ip6" for each in found if each.is_certain):
        # Many hosts block IPv6 entirely because they do not use it.
        return [replace(each, is_certain=False) for each in found]
    return found


def _opening_command(key: ChainKey, table: Json, siblings: Collection[str], port: int) -> str:
    """Return the command that opens `port` in a chain, or "" if there is none.

    `siblings` are the names of all chains in the same table.
    """
    family, table_name, name = key
    if is_node_table(table_name):
        return ""
    # firewalld creates INPUT_ZONES when it uses the iptables backend.
    if table_name == "firewalld" or "INPUT_ZONES" in siblings:
        return f"firewall-cmd --permanent --add-port={port}/tcp && firewall-cmd --reload"
    # ufw removes these chains when it is disabled, but leaves its other chains behind.
    if "ufw-user-input" in siblings or "ufw6-user-input" in siblings:
        return f"ufw allow {port}/tcp"
    # nft 1.0.6 garbles flag names. Any flag but `dormant` implies an owner, and dormant tables drop nothing.
    if flags(table):
        return ""
    if family in _IPTABLES and table_name in _IPTABLES_TABLES and name == "INPUT":
        option = "" if table_name == "filter" else f"-t {table_name} "
        return f"{_IPTABLES[family]} {option}-I INPUT -p tcp --dport {port} -j ACCEPT"
    return f"nft insert rule {family} {table_name} {name} tcp dport {port} accept"


def _opening_advice(table_name: str, port: int) -> str:
    """Return advice on opening `port` in a table for which we cannot suggest a command."""
    if is_node_table(table_name):
        return "give each node of this host a port of its own (serve --listen)"
    return f"open TCP port {port} in the program that owns the table; nft is not allowed to change it"
