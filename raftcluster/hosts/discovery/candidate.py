"""Discovered hosts: a `Sighting` is one source's record of a host, a `Candidate` a host merged from its sightings. Pure."""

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
    """Another host answers. Found by the port tests of the preflight alone."""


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
    """A host that could become a node, merged from all its sightings."""

    name: str
    """Its address if no source has a name."""
    addresses: tuple[str, ...]
    """Those that sources give first, then those of its names, IPv4 before IPv6; empty if no name resolves."""
    target: str = ""
    port: int = PORT
    state: State = State.LISTED
    provenance: tuple[str, ...] = ()
    """`provider: origin` of each sighting."""
    aliases: tuple[str, ...] = ()
    here: bool = False
    user: str = ""
    """The account for SSH; empty: the default one."""
    conflicts: tuple[str, ...] = ()
    """Contradictions between the sources, as text."""
    ssh: Reach = Reach.UNTRIED
    cluster: Reach = Reach.UNTRIED
    """`OPEN`: something listens at the cluster's port already, such as a node."""

    @property
    def wanted(self) -> bool:
        """Neither this host nor a past member."""
        return not self.here and self.state is not State.PAST

    def as_dict(self) -> dict[str, Any]:
        """For JSON."""
        return asdict(self)


@dataclass(frozen=True, slots=True)
class Found:
    """A provider's answer."""

    sightings: tuple[Sighting, ...] = ()
    remarks: tuple[str, ...] = ()
    """Explanations for the operator, such as why nothing was found."""


@dataclass(frozen=True, slots=True)
class Survey:
    """The merged answers of all providers."""

    candidates: tuple[Candidate, ...]
    remarks: dict[str, tuple[str, ...]] = field(default_factory=dict)
    """By provider; `failed: ...` for a provider that raised an error."""

    @property
    def wanted(self) -> tuple[Candidate, ...]:
        return tuple(each for each in self.candidates if each.wanted)

    def as_dict(self) -> dict[str, Any]:
        """For JSON."""
        return {
            "candidates": [each.as_dict() for each in self.candidates],
            "remarks": {name: list(remarks) for name, remarks in self.remarks.items()},
        }
