"""Finds hosts that could become nodes.

`discover` queries the providers, `browse` looks at given hosts, and `examine` checks them. None of them changes
anything on a host or needs a running node.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from pathlib import Path

from raftcluster.errors import RaftclusterError
from raftcluster.hosts.discovery import named_hosts
from raftcluster.hosts.discovery.candidate import PORT, Candidate, Survey
from raftcluster.hosts.discovery.host_checks import Checked, check
from raftcluster.hosts.discovery.provider import Inquiry
from raftcluster.hosts.discovery.ssh_config import ssh_to
from raftcluster.hosts.discovery.survey import survey
from raftcluster.hosts.preflight import checks
from raftcluster.hosts.preflight.checks import Report
from raftcluster.hosts.remote.facts import HostFacts, query
from raftcluster.hosts.remote.hostkeys import KNOWN_HOSTS, host_names
from raftcluster.hosts.remote.hostkeys import PORT as SSH_PORT
from raftcluster.hosts.remote.passwords import Sudo
from raftcluster.hosts.remote.shell import LocalShell, Shell
from raftcluster.hosts.remote.ssh import Login
from raftcluster.internal.arguments import to_names
from raftcluster.internal.host import PRODUCT

__all__ = ["Wanted", "browse", "discover", "examine", "known_hosts"]

DIRECTORY = "/var/lib/raftcluster"


def discover(
    *,
    providers: Sequence[str] = (),
    domains: Sequence[str] = (),
    nameservers: Sequence[str] = (),
    port: int = PORT,
    ssh_port: int = SSH_PORT,
    tried: bool = True,
) -> Survey:
    """Find the hosts that this host's cluster software and DNS know.

    Any thread may call this. It can take some seconds.

    Args:
        providers: The sources to ask, by their names in the entry point group `raftcluster.discovery`. `pacemaker`,
            `keepalived`, `mx` and `srv` are built in. By default all installed providers are asked.
        domains: The domains whose MX and SRV records are read. The default is this host's domain.
        nameservers: The name servers to ask for these records, as `ADDRESS` or `ADDRESS:PORT`. By default the system's
            are asked.
        port: The cluster's port on each host for which no source gives one.
        ssh_port: The port at which the hosts are expected to offer SSH.
        tried: If true, the call connects to both ports of each other host to see whether they are open. It sends
            nothing.

    Returns:
        The hosts, and the remarks of the providers. If `providers` is empty, the failure of a provider is only a
        remark.

    Raises:
        Refusal, MissingPrivilege, Unavailable: A provider that is named in `providers` has failed.
    """
    inquiry = Inquiry(domains=tuple(to_names(domains)), nameservers=tuple(to_names(nameservers)))
    return survey(inquiry, only=to_names(providers) or None, port=port, ssh_port=ssh_port, tried=tried)


@dataclass(frozen=True, slots=True)
class Wanted:
    """A selection of hosts. It has the hosts that are named, and with `autodetect` those that `discover` finds."""

    hosts: Sequence[str] = ()
    """The hosts, each as `HOST`, `HOST:PORT` or `USER@HOST:PORT`.

    HOST is a name or an address, PORT is the cluster's port, and USER is the account for SSH.
    """
    files: Sequence[tuple[str, str]] = ()
    """Files with more hosts, each as a pair of its text and its name.

    Blanks, commas or line ends separate the hosts, and `#` begins a comment.
    """
    autodetect: bool = False
    """Whether the hosts that `discover` finds are added."""
    agree: Callable[[Survey], bool] = lambda found: True
    """It is called with all hosts before any login. If it returns false, no host is used."""
    providers: Sequence[str] = ()
    """The sources that `autodetect` asks, as for `discover`."""
    domains: Sequence[str] = ()
    """The domains whose MX and SRV records `autodetect` reads, as for `discover`."""
    nameservers: Sequence[str] = ()
    """The name servers that `autodetect` asks, as for `discover`."""
    port: int = PORT
    """The cluster's port on each host for which neither its entry nor a source gives one."""


def browse(
    wanted: Wanted | Sequence[str],
    *,
    login: Login | None = None,
    realm: str | None = None,
    directory: str | os.PathLike[str] = DIRECTORY,
    product: str = PRODUCT,
) -> Checked:
    """Look at hosts through SSH, and report the problems that keep each from becoming a node.

    This host, past members and the members of this host's cluster are left out. Any thread may call this. It waits for
    name servers and for SSH, and changes nothing.

    Args:
        wanted: The hosts, as a list of names or as a `Wanted`.
        login: The options of ssh. The default is `Login()`.
        realm: The trust realm to assume for hosts that are enrolled in no Kerberos realm.
        directory: The node's data directory, both on the hosts and on this host.
        product: The product that the new nodes would run. It is compared with that of a host's existing node.

    Returns:
        Each host once, even if it was given under several names. A failed login is a problem of that host.

    Raises:
        BadHost: A name is malformed or has no address. This is a `Refusal`.
        MixedRealms: The hosts are in different trust realms. The error names the hosts that differ.
        Refusal, MissingPrivilege, Unavailable: A provider that is named in `Wanted.providers` has failed.
    """
    return look_at(wanted, login or Login(), realm, str(directory), product)[0]


def examine(
    wanted: Wanted | Sequence[str],
    *,
    login: Login | None = None,
    realm: str | None = None,
    directory: str | os.PathLike[str] = DIRECTORY,
    product: str = PRODUCT,
) -> Report:
    """Run the preflight checks, which find what would keep hosts from becoming nodes.

    The arguments are those of `browse`. Each host listens at the cluster's port for a moment, so that the others can
    try to connect. Nothing is changed. Any thread may call this, and it waits for SSH.

    Returns:
        The result of each check on each host, with a remedy for each failed check. A name without an address and a mix
        of realms are failed checks here, and are not raised.

    Raises:
        BadHost: A name is malformed. This is a `Refusal`.
        Refusal, MissingPrivilege, Unavailable: A provider that is named in `Wanted.providers` has failed.
    """
    login = login or Login()
    checked, here = look_at(wanted, login, realm, str(directory), product, strict=False)
    port = wanted.port if isinstance(wanted, Wanted) else PORT
    return checks.examine(
        checked, lambda each: shell_of(each, login), here, login=login, directory=str(directory), port=port
    )


def look_at(
    wanted: Wanted | Sequence[str],
    login: Login,
    realm: str | None,
    directory: str,
    product: str,
    *,
    strict: bool = True,
    include_members: bool = False,
    password: str = "",
) -> tuple[Checked, HostFacts | None]:
    """Return the hosts as `browse` does, together with this host's facts.

    `strict` has the same meaning as for `check`. With `include_members`, this host and the members of the cluster are
    not left out. With a `password`, the hosts are queried as root through sudo.
    """
    search = wanted if isinstance(wanted, Wanted) else Wanted(wanted)
    sightings = named_hosts.hosts(to_names(search.hosts))
    for text, name in search.files:
        sightings += named_hosts.hosts_in_file(text, name)
    inquiry = Inquiry(domains=tuple(to_names(search.domains)), nameservers=tuple(to_names(search.nameservers)))
    only = (to_names(search.providers) or None) if search.autodetect else ()
    found = survey(inquiry, only=only, typed=sightings, port=search.port, login=login)
    usable = [each for each in found.candidates if each.wanted or (include_members and each.here)]
    hosts = usable if search.agree(found) else []
    here = None
    if hosts:
        try:
            here = query(LocalShell(), directory)
        except RaftclusterError:  # a host without a shell has no node either
            pass
    checked = check(
        hosts,
        lambda each: shell_of(each, login, password),
        None if include_members else here,
        directory=directory,
        product=product,
        realm=realm,
        strict=strict,
    )
    others = [
        (each.name, "this host" if each.here else "a past member") for each in found.candidates if each not in usable
    ]
    return replace(checked, remarks=found.remarks, left_out=(*others, *checked.left_out)), here


def shell_of(candidate: Candidate, login: Login, password: str = "") -> Shell:
    """Return the shell of a host, through SSH unless it is this host; as root if there is a `password` for sudo."""
    shell = LocalShell() if candidate.here else ssh_to(candidate, login)
    return Sudo(shell, password) if password else shell


def known_hosts() -> list[str]:
    """Return the sorted host names that this host knows, for completion in a shell.

    They come from the known_hosts files of this user and of the system, and from /etc/hosts. Hashed names are left out,
    and so are files that are too long or cannot be read.
    """
    return host_names([KNOWN_HOSTS.expanduser(), Path("/etc/ssh/ssh_known_hosts"), Path("/etc/hosts")])
