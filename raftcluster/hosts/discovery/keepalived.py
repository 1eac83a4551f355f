"""The `keepalived` discovery provider, which reads the unicast VRRP peers from the local keepalived configuration.

keepalived does not publish which peers are up, so their state is `LISTED`. An instance that uses multicast lists no
peers. The configuration id is assumed to be keepalived's default, the first label of the host name.
"""

from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Final

from raftcluster.errors import Refusal
from raftcluster.hosts.discovery.candidate import Found, Sighting
from raftcluster.hosts.discovery.keepalived_lines import KeepalivedLines, Read
from raftcluster.hosts.discovery.provider import Inquiry
from raftcluster.transport import sockets

NAME: Final = "keepalived"
CONF: Final = "/etc/keepalived/keepalived.conf"


@dataclass(slots=True)
class VrrpInstance:
    """A `vrrp_instance` block."""

    name: str
    origin: str
    source: str = ""
    """The value of `unicast_src_ip`, which is the local host's address. The setting is optional."""
    peers: list[str] = field(default_factory=list)
    """The addresses in `unicast_peer`. Empty if the instance uses multicast."""


class Keepalived:
    """Discovery provider for keepalived. Evaluates includes and conditionals as keepalived would on this host."""

    def find(self, inquiry: Inquiry) -> Found:
        """Return this host and its unicast peers.

        Raises `Refusal` or `MissingPrivilege` if the configuration is malformed or unreadable.
        """
        site = inquiry.site
        if site.read(CONF) is None:
            return Found(remarks=(f"there is no {CONF}",))

        def read(pattern: str) -> Iterator[tuple[str, str]]:
            return ((path, text) for path in site.matching(pattern) if (text := site.read(path)) is not None)

        instances = vrrp_instances(CONF, read, site.host_name.split(".")[0])
        sightings: list[Sighting] = []
        remarks = [] if instances else [f"{CONF} has no vrrp_instance"]
        for each in instances:
            if not each.peers:
                remarks.append(f"vrrp_instance {each.name} has no unicast_peer: with multicast no peers are configured")
                continue
            own = _own_address(each)
            if not own:
                remarks.append(f"vrrp_instance {each.name} has no route to its peers, so this host is not listed")
            for word, address in [*own, *(("unicast_peer", peer) for peer in each.peers)]:
                sightings.append(Sighting(NAME, f"{each.origin}, {word} of {each.name}", addresses=(address,)))
        return Found(tuple(sightings), tuple(remarks))


def _own_address(instance: VrrpInstance) -> list[tuple[str, str]]:
    """Return the address from which this host reaches its peers, if any, after a label that says how it is known."""
    if instance.source:
        return [("unicast_src_ip", instance.source)]
    return [("local address", source) for source in map(sockets.source, instance.peers) if source][:1]


def vrrp_instances(path: str, read: Read, id: str) -> list[VrrpInstance]:
    """Parse the VRRP instances in `path` and its includes, using configuration id `id`. May raise `Refusal`."""
    found: list[VrrpInstance] = []
    blocks: list[list[str]] = []
    instance: VrrpInstance | None = None
    words: list[str] = []  # the last statement, whose `{` may be on the next line

    def end_statement() -> None:
        block = blocks[-1][:1] if blocks else []
        if instance is None or not words:
            return
        if block == ["unicast_peer"]:
            instance.peers.append(words[0])  # any further words are TTL limits
        elif block == ["vrrp_instance"] and words[0] == "unicast_src_ip" and len(words) > 1:
            instance.source = words[1]

    for file, line in KeepalivedLines(read, id).of(path):
        pending = words
        words = []
        for word in line:
            if word == "{":
                blocks.append(words or pending)
                if blocks[-1][:1] == ["vrrp_instance"]:
                    instance = VrrpInstance(" ".join(blocks[-1][1:2]), file)
                    found.append(instance)
                words = []
                pending = []
            elif word == "}":
                end_statement()
                if not blocks:
                    raise Refusal(f"{file}: unmatched }}", subject=file, remedy=f"keepalived -t -f {path}")
                if blocks.pop()[:1] == ["vrrp_instance"]:
                    instance = None
                words = []
            else:
                words.append(word.strip('"'))
        end_statement()
    if blocks:
        name = " ".join(blocks[-1])
        raise Refusal(f"{path}: block {name!r} is not closed", subject=path, remedy=f"keepalived -t -f {path}")
    return found
