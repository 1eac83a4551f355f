"""The `pacemaker` discovery provider, which finds the hosts of a failover cluster.

It runs the pacemaker and corosync commands, and falls back to reading corosync.conf. The formats are described in
crm_node(8), corosync-cmapctl(8), cmap_keys(7), cibadmin(8) and corosync.conf(5).

`crm_node --list` includes past members. A node belongs to the cluster if it is in corosync's nodelist or in the current
membership, or if it is a pacemaker remote node. Any other node is a past member. There may be no nodelist, because
corosync can find nodes by multicast. In that case an absent node could be either down or a past member, and we treat it
as down.
"""

import re
from collections.abc import Callable, Collection, Mapping
from typing import Final, NamedTuple
from xml.etree import ElementTree

from raftcluster.errors import Refusal, Unavailable
from raftcluster.hosts.discovery.candidate import Found, Sighting, State
from raftcluster.hosts.discovery.provider import Inquiry, Site

NAME: Final = "pacemaker"
CONF: Final = "/etc/corosync/corosync.conf"
_CMAP: Final = re.compile(r"^(\S+) \(([a-z0-9]+)\) = (.*)$")
_ADDRESS: Final = re.compile(r"ip\(([^)]+)\)")
_MEMBERS: Final = ("runtime.members", "runtime.totem.pg.mrp.srp.members")  # corosync 3, and 2


class ClusterNode(NamedTuple):
    """A failover cluster node, merged from the output of all commands."""

    id: str
    name: str
    addresses: tuple[str, ...]
    state: State


class Pacemaker:
    """Discovery provider that combines pacemaker and corosync output. A failed command is reported as a remark."""

    def find(self, inquiry: Inquiry) -> Found:
        """Return the hosts of the failover cluster.

        Raises `Refusal` or `MissingPrivilege` if corosync.conf is needed as a fallback, but is malformed or unreadable.
        """
        site = inquiry.site
        remarks: list[str] = []

        def query[T](command: str, parse: Callable[[str], T]) -> T | None:
            try:
                return parse(site.run(*command.split()))
            except (Refusal, Unavailable) as error:
                remarks.append(str(error))
                return None

        if not site.has("crm_node") and not site.has("corosync-cmapctl"):
            return _from_file(site, remarks)
        known = query("crm_node --list", known_nodes) or []
        active = query("crm_node --partition", str.split) or []
        remote = query("cibadmin --query --scope nodes", remote_nodes) or []
        cmap = query("corosync-cmapctl", cmap_keys) or {}
        nodes = cluster_nodes(known, active, cmap, remote)
        if not nodes:
            return _from_file(site, remarks)
        source = (
            ", ".join(name for name, found in (("crm_node", known), ("corosync-cmapctl", cmap)) if found) or "cibadmin"
        )
        sightings = []
        for each in nodes:
            origin = f"{source}, {f'node {each.id}' if each.id else 'remote node'}"
            origin += ", past member" if each.state is State.PAST else ""
            sightings.append(Sighting(NAME, origin, each.name, each.addresses, state=each.state))
        return Found(tuple(sightings), tuple(remarks))


def _from_file(site: Site, remarks: list[str]) -> Found:
    text = site.read(CONF)
    if text is None:
        return Found(remarks=(*remarks, f"neither pacemaker nor corosync is running here, and there is no {CONF}"))
    nodes = conf_nodes(text)
    sightings = (
        Sighting(NAME, f"{CONF}, node {each.get('nodeid') or number}", each.get("name", ""), _ring_addresses(each))
        for number, each in enumerate(nodes, 1)
    )
    return Found(tuple(sightings), (*remarks, *([] if nodes else [f"{CONF} lists no nodes"])))


def conf_nodes(text: str) -> list[dict[str, str]]:
    """Return the keys and values of each node in corosync.conf.

    Without a nodelist, the nodes are the udpu members of the first interface that has any. Other interfaces list the
    same hosts again, with no way to tell which addresses belong to the same host.

    Raises:
        Refusal: The text is malformed. The error names the line.
    """
    sections: list[str] = []
    nodes: list[dict[str, str]] = []
    interfaces: list[list[dict[str, str]]] = []
    lines = text.removesuffix("\n").split("\n")

    def malformed(number: int, reason: str) -> Refusal:
        return Refusal(
            f"corosync.conf, line {number}: {reason}",
            subject="corosync.conf",
            remedy="check it with corosync -t",
        )

    for number, line in enumerate(map(str.strip, lines), 1):
        if not line or line.startswith("#"):
            continue
        key, _, value = map(str.strip, line.partition(":"))
        if line.endswith("{"):
            sections.append(line.rstrip("{: \t\xa0"))
            if sections == ["nodelist", "node"]:
                nodes.append({})
            elif sections == ["totem", "interface"]:
                interfaces.append([])
        elif line == "}":
            if not sections:
                raise malformed(number, "unmatched }")
            sections.pop()
        elif ":" not in line:
            raise malformed(number, f"{line[:40]!r} is neither a section nor a value")
        elif sections == ["nodelist", "node"]:
            nodes[-1][key] = value
        elif [*sections, key] == ["totem", "interface", "member", "memberaddr"]:
            interfaces[-1].append({"ring0_addr": value})
    if sections:
        raise malformed(len(lines), f"section {sections[-1]!r} is not closed")
    return nodes or next((members for members in interfaces if members), [])


def known_nodes(text: str) -> list[tuple[str, str]]:
    """Parse the output of `crm_node --list` into (id, name) pairs."""
    return [(words[0], words[1]) for line in text.splitlines() if len(words := line.split()) >= 2]


def cmap_keys(text: str) -> dict[str, str]:
    """Parse the output of `corosync-cmapctl` into values by key name. Each line has the form `name (type) = value`."""
    return {found[1]: found[3].strip() for line in text.splitlines() if (found := _CMAP.match(line))}


def remote_nodes(text: str) -> list[str]:
    """Return the names of the remote nodes, which do not run corosync, from the XML output of `cibadmin`.

    Raises `Refusal` if the XML is malformed.
    """
    try:
        root = ElementTree.fromstring(text)
    except ElementTree.ParseError as error:
        raise Refusal(f"cibadmin returned invalid XML: {error}", subject="cibadmin") from error
    return [name for each in root.iter("node") if each.get("type") == "remote" and (name := each.get("uname"))]


def cluster_nodes(
    known: list[tuple[str, str]], active: Collection[str], cmap: Mapping[str, str], remote: list[str]
) -> list[ClusterNode]:
    """Return corosync's nodes in configured order, followed by those known only to pacemaker.

    `active` contains the names of the nodes in the current partition.
    """
    configured: dict[int, dict[str, str]] = {}
    for key, value in cmap.items():  # nodelist.node.NUMBER.KEY
        parts = key.split(".")
        if parts[:2] == ["nodelist", "node"] and len(parts) == 4 and parts[2].isdigit():
            configured.setdefault(int(parts[2]), {})[parts[3]] = value

    def node(node_id: str, name: str, addresses: tuple[str, ...], absent: State) -> ClusterNode:
        joined = any(cmap.get(f"{members}.{node_id}.status") == "joined" for members in _MEMBERS)
        state = State.MEMBER if joined or name in active else absent
        return ClusterNode(node_id, name, addresses or runtime_addresses(cmap, node_id), state)

    names = dict(known)
    found = []
    for _, values in sorted(configured.items()):
        node_id = values.get("nodeid", "")
        found.append(node(node_id, values.get("name") or names.get(node_id, ""), _ring_addresses(values), State.DOWN))
    listed = {each.id for each in found} | {each.name for each in found if each.name}
    for node_id, name in known:
        if node_id not in listed and name not in listed:
            one = node(node_id, name, (), State.PAST if configured else State.DOWN)
            found.append(one._replace(state=State.LISTED) if name in remote else one)
    seen = {each.name for each in found}
    return found + [ClusterNode("", name, (), State.LISTED) for name in remote if name not in seen]


def runtime_addresses(cmap: Mapping[str, str], node: str) -> tuple[str, ...]:
    """Return the addresses at which corosync last saw a node.

    They come from the key `runtime.members.ID.ip`, whose value looks like `r(0) ip(10.77.0.1) r(1) ...`.
    """
    return tuple(each for members in _MEMBERS for each in _ADDRESS.findall(cmap.get(f"{members}.{node}.ip", "")))


def _ring_addresses(values: Mapping[str, str]) -> tuple[str, ...]:
    """Return the values of ring0_addr to ring7_addr; corosync has at most 8 links."""
    return tuple(address for number in range(8) if (address := values.get(f"ring{number}_addr")))
