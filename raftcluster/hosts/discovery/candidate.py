"""The types that describe discovered hosts. Nothing here does I/O.

A `Sighting` is one source's record of a host, and a `Candidate` is a host that was merged from its sightings.
"""

from __future__ import annotations

from dataclasses import asdict, dataclass, field
from enum import StrEnum
from typing import Any, Final

PORT: Final = 9777
"""The cluster's port unless a source gives another."""


class State(StrEnum):
    """A host's state according to a source. If sources differ, the first of these counts."""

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
    """Nothing listens at the port, or a firewall rejects."""
    SILENT = "silent"
    """Timed out: the host is down, or a firewall drops."""
    UNREACHABLE = "unreachable"
    UNRESOLVED = "unresolved"
    ANOTHER = "another"
    """Another host answers. Only the port tests of the preflight can find this."""


@dataclass(frozen=True, slots=True)
class Sighting:
    """One source's record of a host, with a name, addresses or both."""

    provider: str
    origin: str
    """The command, file or record."""
    name: str = ""
    addresses: tuple[str, ...] = ()
    """As the source gives them, which may be names as well."""
    port: int | None = None
    state: State = State.LISTED
    user: str = ""


@dataclass(frozen=True, slots=True)
class Candidate:
    """A host that could become a node, with all that the sources say about it."""

    name: str
    """The host's name, or its address if no source has a name for it."""
    addresses: tuple[str, ...]
    """The host's addresses. The tuple is empty if no source gives one and no name resolves.

    Those that the sources give come first. Those of its names follow, IPv4 before IPv6.
    """
    target: str = ""
    """The name or address at which the other hosts reach this one. ssh gets it too, unless there is an `ssh_name`."""
    port: int = PORT
    """The cluster's port on this host."""
    state: State = State.LISTED
    """What the sources say about the host's state, for example that it is down or is a past member."""
    provenance: tuple[str, ...] = ()
    """Where the host was found, with one text of the form `provider: origin` for each sighting."""
    aliases: tuple[str, ...] = ()
    """The other names of the host."""
    here: bool = False
    """Whether this is the host on which the call runs."""
    user: str = ""
    """The account for SSH. If it is empty, the default account is used."""
    conflicts: tuple[str, ...] = ()
    """The contradictions between the sources, each as a string."""
    ssh: Reach = Reach.UNTRIED
    """The result of connecting to the host's SSH port."""
    cluster: Reach = Reach.UNTRIED
    """The result of connecting to the cluster's port. `OPEN` means that something listens there, such as a node."""
    ssh_name: str = ""
    """The name under which ssh_config has a `HostName`, a `Port` or the like for this host, if it has any."""

    @property
    def wanted(self) -> bool:
        """Whether the host is one to add, which means that it is neither this host nor a past member."""
        return not self.here and self.state is not State.PAST

    def as_dict(self) -> dict[str, Any]:
        """Return the fields as plain values that can be written as JSON."""
        return asdict(self)


@dataclass(frozen=True, slots=True)
class Found:
    """A provider's answer."""

    sightings: tuple[Sighting, ...] = ()
    remarks: tuple[str, ...] = ()
    """Explanations for the operator, such as why nothing was found."""


@dataclass(frozen=True, slots=True)
class Survey:
    """The result of `discover`, in which the answers of all providers are merged."""

    candidates: tuple[Candidate, ...]
    """All hosts that were found, each once."""
    remarks: dict[str, tuple[str, ...]] = field(default_factory=dict)
    """The remarks of each provider, by its name. A provider that raised an error has the remark `failed: ...`."""

    @property
    def wanted(self) -> tuple[Candidate, ...]:
        """The candidates without this host and without past members."""
        return tuple(each for each in self.candidates if each.wanted)

    def as_dict(self) -> dict[str, Any]:
        """Return the candidates and the remarks as plain values that can be written as JSON."""
        return {
            "candidates": [each.as_dict() for each in self.candidates],
            "remarks": {name: list(remarks) for name, remarks in self.remarks.items()},
        }
