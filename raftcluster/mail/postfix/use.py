"""Describes what a node offers to Postfix, and at which addresses."""

import ipaddress
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Final, Literal, NamedTuple

from raftcluster.errors import Refusal, Rejected
from raftcluster.internal.arguments import host_of, spell_address
from raftcluster.mail.postconf import Configuration, ip_versions
from raftcluster.transport import sockets

Marker = Literal["milter", "content-filter", "client"]
"""The source of the spam header: a milter, a filter that reinjects mail, or a gateway in front of this Postfix."""

RELEASE: Final = "127.0.0.1:9780"
RUN_LINES: Final = "Run the commands that `raftcluster postfix lines` prints."
"""The remedy for most findings."""
_PORT_BY_SERVICE_NAME: Final = {"smtp": 25, "lmtp": 24, "submission": 587, "submissions": 465, "smtps": 465}


@dataclass(frozen=True, slots=True, kw_only=True)
class PostfixUse:
    """The features that a site uses. A feature whose address or folder is None is not in use.

    Raises:
        Rejected: An address is malformed.
    """

    policy: str | None = None
    """The address of the policy server: `inet:HOST:PORT`, `HOST:PORT` or `unix:PATH`."""
    restriction: str | None = None
    """The restriction that queries the policy server, as the node prints it.

    If it is None, a default restriction is used, which lets mail pass while the policy server is down.
    """
    quarantine: str | None = None
    """The `HOST:PORT` on which the node accepts marked mail."""
    release: str = RELEASE
    """The `HOST:PORT` to which the node hands released mail."""
    files: str | None = None
    """The folder of the shared tables."""
    marked_by: Marker | None = None
    """What marks mail for the quarantine. By default, it is derived from the site's milters and content filter."""
    has_no_quarantine: bool = False
    """True if the node is known to run no quarantine. A rule that sends mail to a quarantine is then reported."""
    has_no_files: bool = False
    """True if the node is known to write no shared tables. A setting that reads a shared table is then reported."""

    def __post_init__(self) -> None:
        policy = self.policy
        if policy is not None and policy.startswith("unix:"):
            policy = None  # Only the addresses of TCP ports are checked.
        for name, address in (("policy", policy), ("quarantine", self.quarantine), ("release", self.release)):
            if address is None:
                continue
            endpoint = to_endpoint(address)
            if not (endpoint.port and host_of(str(endpoint))):
                raise Rejected(f"{address!r} is not HOST:PORT", subject=name, remedy=f"write {spell_address(address)}")

    @classmethod
    def from_status(cls, status: Mapping[str, Any]) -> PostfixUse:
        """Return what the node with this status offers."""
        quarantine = status.get("quarantine", {})
        return cls(
            policy=status.get("policy", {}).get("address"),
            restriction=status.get("postfix_line"),
            quarantine=quarantine.get("address") or None,
            release=quarantine.get("release", RELEASE),
            files=status.get("files", {}).get("folder"),
            has_no_quarantine=not quarantine,
            has_no_files="files" not in status,
        )


class Endpoint(NamedTuple):
    """A TCP address. An empty host means every address of this host, and port 0 means an unknown port."""

    host: str
    port: int

    def __str__(self) -> str:
        return sockets.text(self)

    @property
    def is_wildcard(self) -> bool:
        """Whether a server with this address listens on every address of its host."""
        return self.host in ("", "0.0.0.0", "::")

    @property
    def is_loopback(self) -> bool:
        """Whether the host is a loopback address or `localhost`. Does no DNS lookup."""
        try:
            return ipaddress.ip_address(self.host).is_loopback
        except ValueError:
            return self.host == "localhost"

    def accepts(self, target: Endpoint) -> bool:
        """Return True if a server listening on this endpoint receives the connections to `target`."""
        hosts = {self.host, target.host}
        is_same_host = len(hosts) == 1 or hosts in ({"localhost", "127.0.0.1"}, {"localhost", "::1"})
        return self.port == target.port and (self.is_wildcard or is_same_host)


def ip_version_fault(configuration: Configuration, endpoint: Endpoint) -> str:
    """Return why Postfix cannot use this address if it has turned off the address's IP version, or else ""."""
    try:
        version = ipaddress.ip_address(endpoint.host).version
    except ValueError:
        return ""
    protocols = configuration.value("inet_protocols")
    return (
        "" if version in ip_versions(protocols) else f"Postfix cannot use {endpoint} with inet_protocols = {protocols}"
    )


def require_ip_version(configuration: Configuration, endpoint: Endpoint, option: str) -> None:
    """Raise `Refusal` if Postfix has turned off the IP version of the address that the node's `option` gives."""
    if fault := ip_version_fault(configuration, endpoint):
        raise Refusal(fault, subject="inet_protocols", remedy=f"give {option} an address of the other IP version")


def to_endpoint(address: str) -> Endpoint:
    """Parse `HOST:PORT`, `[HOST]:PORT` or `PORT`, with an optional `inet:` prefix.

    This is the syntax of Postfix's files, in which a port may be a service name. Unlike `to_address`, it rejects
    nothing.
    """
    host, _, port = address.removeprefix("inet:").rpartition(":")
    number = int(port) if port.isascii() and port.isdigit() else _PORT_BY_SERVICE_NAME.get(port, 0)
    return Endpoint(host.strip("[]").lower().removeprefix("ipv6:"), number)
