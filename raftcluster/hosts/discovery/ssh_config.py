"""Support for the operator's ssh_config, so that we reach a candidate the same way `ssh HOST` does.

ssh_config only determines how to log in. Members still connect to a host by its name if that resolves, because the
`HostName` may be on a management network, or be the local end of a tunnel.
"""

from collections.abc import Sequence
from dataclasses import replace
from ipaddress import ip_address
from typing import Final

from raftcluster.hosts.addresses import canonical, is_address, is_host
from raftcluster.hosts.discovery.candidate import Candidate
from raftcluster.hosts.discovery.merge import NameLookup
from raftcluster.hosts.remote.hostkeys import PORT
from raftcluster.hosts.remote.ssh import Login, Ssh, SshRoute

_ANY_HOST: Final = "any-host.invalid"
"""A dummy host name, used to obtain the ssh_config settings that apply to all hosts."""


def ssh_to(candidate: Candidate, login: Login) -> Ssh:
    """Return an `Ssh` that logs in to `candidate`."""
    return Ssh(candidate.ssh_name or candidate.target, replace(login, user=candidate.user or login.user))


def configured(candidate: Candidate, typed: Sequence[str], login: Login, lookup: NameLookup) -> tuple[Candidate, int]:
    """Return the candidate updated from ssh_config, and the port of its SSH server.

    `typed` contains the names and addresses of all hosts as the operator typed them. ssh_config may know a host by one
    of these rather than by its DNS name.
    """
    known = {candidate.name, *candidate.aliases, *candidate.addresses}
    own = [word for word in typed if (canonical(word) if is_address(word) else word.lower()) in known]
    names = list(dict.fromkeys([candidate.target, *own]))
    with_credentials = _with_own_credentials(candidate, names, login) if len(names) > 1 else []
    is_typed_first = (
        bool(with_credentials) and candidate.target not in with_credentials and not _has_own_route(candidate, login)
    )
    names_to_try = with_credentials if is_typed_first else names
    for name in names_to_try:
        named = replace(candidate, ssh_name=name)
        route = ssh_to(named, login).route()
        if is_typed_first or not route.is_plain(name, login):
            return _with_addresses(named, route, lookup), route.port
    return candidate, login.port or PORT


def _with_own_credentials(candidate: Candidate, names: Sequence[str], login: Login) -> list[str]:
    """Return the subset of `names` that have a host-specific user or key in ssh_config."""

    def credentials(name: str) -> list[tuple[str, str]]:
        return ssh_to(replace(candidate, ssh_name=name), login).credentials()

    usual = credentials(_ANY_HOST)
    return [name for name in names if credentials(name) != usual]


def _has_own_route(candidate: Candidate, login: Login) -> bool:
    """Return whether ssh_config has a host-specific route to the candidate's target, such as a jump host."""
    own = ssh_to(replace(candidate, ssh_name=candidate.target), login).route()
    usual = ssh_to(replace(candidate, ssh_name=_ANY_HOST), login).route()
    return own != replace(usual, host=candidate.target.lower())


def _with_addresses(candidate: Candidate, route: SshRoute, lookup: NameLookup) -> Candidate:
    """Return the candidate with its ssh_config `HostName` as the target, if it has no address of its own.

    The candidate is returned unchanged if the `HostName` does not resolve, or resolves only to loopback addresses.
    """
    if candidate.addresses or not is_host(route.host):
        return candidate
    found = [route.host] if is_address(route.host) else sorted(lookup.addresses(route.host), key=lambda one: ":" in one)
    # A loopback address is the local end of a tunnel, so other members could not reach the host there.
    addresses = tuple(address for address in map(canonical, found) if not ip_address(address).is_loopback)
    return replace(candidate, addresses=addresses, target=route.host) if addresses else candidate
