"""Data types for discovered hosts. No I/O.

A `Sighting` is one source's record of a host. A `Candidate` is the result of merging all sightings of one host.
"""

from dataclasses import asdict, dataclass, field
from enum import StrEnum
from typing import Any, Final

PORT: Final = 9777
"""The default cluster port, used unless a source specifies another."""


class State(StrEnum):
    """A host's state according to a discovery source. If sources disagree, the state defined first here wins."""

    MEMBER = "member"
    """Active in the failover cluster."""
    DOWN = "down"
    """Belongs to the failover cluster, but is not active."""
    LISTED = "listed"
    """Named in a configuration file, in DNS or by the operator."""
    PAST = "past"
    """A former member that is no longer configured."""


class Reach(StrEnum):
    """The result of a TCP connection attempt."""

    UNTRIED = "untried"
    OPEN = "open"
    REFUSED = "refused"
    """Nothing is listening on the port, or a firewall rejects the connection."""
    SILENT = "silent"
    """Timed out: the host is down, or a firewall drops the packets."""
    UNREACHABLE = "unreachable"
    UNRESOLVED = "unresolved"
    ANOTHER = "another"
    """A host other than the intended one answered. Only the preflight port tests can detect this."""


@dataclass(frozen=True, slots=True)
class Sighting:
    """One source's record of a host, with a name, addresses or both."""

    provider: str
    origin: str
    """The command, file or DNS record in which the host was found."""
    name: str = ""
    addresses: tuple[str, ...] = ()
    """The addresses as given by the source. They may also be host names."""
    port: int | None = None
    state: State = State.LISTED
    user: str = ""


@dataclass(frozen=True, slots=True)
class Candidate:
    """A host that could become a node, with the merged information from all sources."""

    name: str
    """The host's name, or its address if no source has a name for it."""
    addresses: tuple[str, ...]
    """The host's addresses. Empty if no source provides one and none of its names resolves.

    They are in the order of the sightings. Within a sighting, the addresses that the source gives come first, followed
    by those resolved from its names, IPv4 before IPv6. Loopback addresses are omitted unless the host has no others.
    """
    target: str = ""
    """The name or address that other hosts use to reach this host. Also passed to ssh, unless `ssh_name` is set."""
    port: int = PORT
    """The cluster's port on this host."""
    state: State = State.LISTED
    """The host's state according to the sources, for example down or past member."""
    provenance: tuple[str, ...] = ()
    """Where the host was found, as `provider: origin` strings. The origin is a command, file or DNS record."""
    aliases: tuple[str, ...] = ()
    """The other names of the host."""
    here: bool = False
    """Whether this is the local host."""
    user: str = ""
    """The SSH account. If empty, the default account is used."""
    conflicts: tuple[str, ...] = ()
    """Descriptions of any contradictions between the sources."""
    ssh: Reach = Reach.UNTRIED
    """The result of connecting to the host's SSH port."""
    cluster: Reach = Reach.UNTRIED
    """The result of connecting to the cluster port. `OPEN` means that something, such as a node, is listening."""
    ssh_name: str = ""
    """The name that selects this host's ssh_config settings, such as `HostName` or `Port`.

    Empty if `target` is passed to ssh instead.
    """

    @property
    def wanted(self) -> bool:
        """Whether the host should be added, meaning that it is neither the local host nor a past member."""
        return not self.here and self.state is not State.PAST

    def as_dict(self) -> dict[str, Any]:
        """Return the fields as a JSON-serializable dict."""
        return asdict(self)


@dataclass(frozen=True, slots=True)
class Found:
    """The result of querying one discovery provider."""

    sightings: tuple[Sighting, ...] = ()
    remarks: tuple[str, ...] = ()
    """Explanations for the operator, such as why nothing was found."""


@dataclass(frozen=True, slots=True)
class Survey:
    """The result of `discover`: the merged results of all providers."""

    candidates: tuple[Candidate, ...]
    """All hosts found, without duplicates."""
    remarks: dict[str, tuple[str, ...]] = field(default_factory=dict)
    """Remarks by provider name. A provider that raised an error has the remark `failed: ...`."""

    @property
    def wanted(self) -> tuple[Candidate, ...]:
        """The candidates, excluding the local host and past members."""
        return tuple(each for each in self.candidates if each.wanted)

    def as_dict(self) -> dict[str, Any]:
        """Return the candidates and remarks as a JSON-serializable dict."""
        return {
            "candidates": [each.as_dict() for each in self.candidates],
            "remarks": {name: list(remarks) for name, remarks in self.remarks.items()},
        }
