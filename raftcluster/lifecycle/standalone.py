"""`Standalone`: the settings with which a service creates its own node, and moves it into clusters and back."""

from dataclasses import KW_ONLY, dataclass

from raftcluster.internal.arguments import plain_name, to_address


@dataclass(frozen=True, slots=True)
class Standalone:
    """Describes a host that works alone until it forms or joins a cluster. Pass it to a service as `standalone`.

    A standalone host is a cluster of one that listens on loopback. The service creates it if the data directory is
    empty, and returns to it with the data when the host is removed or its cluster is dismantled. `Client.cluster` has
    the steps in between. If the host was a member and its directory is empty, the service refuses to start.

    A host that is alone closes its port once no invitation is open. If a former member was down when it was removed,
    the port stays open for 30 days, so that it can learn of that. After a dismantling, that time is 90 days.
    `Client.cluster.leave` with `confirm` closes the port at once.

    The addresses and `firewall` apply at every start, and `node` at every start at which the host is alone. `cluster`,
    `mail` and `realm` cannot be changed, so the service refuses other values than it has created its cluster with.

    Raises:
        Rejected: An address is malformed.
    """

    _: KW_ONLY
    cluster: str
    """The name of a cluster that this host forms."""
    node: str
    """The name of this host, under which it must be invited. A member changes its name by `members.rename`."""
    listen: tuple[str, int] | str
    """The address to listen on for other hosts. It is open only while one of them needs it."""
    advertise: tuple[str, int] | str | None = None
    """The address at which the other hosts reach this one, as for `init`."""
    mail: bool = True
    """As for `init`."""
    firewall: bool | None = None
    """As for `set_firewall`. None leaves it as it is, which is on for a new node.

    With the firewall, the service needs `CAP_NET_ADMIN` from its first invitation or join.
    """
    realm: str | None = None
    """As for `init`."""

    def __post_init__(self) -> None:
        object.__setattr__(self, "node", plain_name(self.node))
        object.__setattr__(self, "listen", to_address(self.listen, "listen"))
        if self.advertise is not None:
            object.__setattr__(self, "advertise", to_address(self.advertise, "advertise"))
