"""The public API for finding and checking hosts that could become nodes.

`discover` queries the providers, `browse` inspects given hosts, and `examine` runs the preflight checks on them. None
of these modifies a host or needs a running node.
"""

import os
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path

from raftcluster.errors import RaftclusterError
from raftcluster.hosts.discovery import named_hosts
from raftcluster.hosts.discovery.candidate import PORT, Candidate, Survey
from raftcluster.hosts.discovery.host_checks import Checked, check
from raftcluster.hosts.discovery.provider import Inquiry
from raftcluster.hosts.discovery.ssh_config import ssh_to
from raftcluster.hosts.discovery.survey import survey
from raftcluster.hosts.logging_in import answering_prompts, trust_new_keys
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
    """Find the hosts known to the local cluster software and to DNS.

    May be called from any thread, and can take several seconds.

    Args:
        providers: The sources to query, by their names in the entry point group `raftcluster.discovery`. `pacemaker`,
            `keepalived`, `mx` and `srv` are built in. By default, all installed providers are queried.
        domains: The domains whose MX and SRV records are read. The default is this host's domain.
        nameservers: The name servers to query for these records, as `ADDRESS` or `ADDRESS:PORT`. By default, the
            system's are used.
        port: The cluster port for hosts whose sources do not specify one.
        ssh_port: The port on which the hosts are expected to offer SSH.
        tried: If true, connect to both ports on each remote host to see whether they are open. No data is sent.

    Returns:
        The hosts found and the providers' remarks. If `providers` is empty, a provider's failure is reported as a
        remark rather than raised.

    Raises:
        Refusal, MissingPrivilege, Unavailable: A provider named in `providers` failed.
    """
    inquiry = Inquiry(domains=tuple(to_names(domains)), nameservers=tuple(to_names(nameservers)))
    return survey(inquiry, only=to_names(providers) or None, port=port, ssh_port=ssh_port, tried=tried)


@dataclass(frozen=True, slots=True)
class Wanted:
    """A selection of hosts: those named explicitly, plus those that `discover` finds if `autodetect` is set."""

    hosts: Sequence[str] = ()
    """The hosts, each as `HOST`, `HOST:PORT` or `USER@HOST:PORT`.

    HOST is a name or an address, PORT is the cluster port, and USER is the SSH account.
    """
    files: Sequence[tuple[str, str]] = ()
    """Files that list more hosts, as (contents, file name) pairs.

    Hosts are separated by spaces, commas or newlines, and `#` starts a comment. A file may also be a sheet with
    the column `host`, and optionally `cluster port` and `user`. Other columns are named in the remarks under `typed`.
    """
    autodetect: bool = False
    """Whether to include the hosts that `discover` finds."""
    agree: Callable[[Survey], bool] = lambda found: True
    """Confirmation callback, called with the hosts found before logging in to any of them.

    If it returns false, none of the hosts is used.
    """
    providers: Sequence[str] = ()
    """The sources that `autodetect` queries, as for `discover`."""
    domains: Sequence[str] = ()
    """The domains whose MX and SRV records `autodetect` reads, as for `discover`."""
    nameservers: Sequence[str] = ()
    """The name servers that `autodetect` queries, as for `discover`."""
    port: int = PORT
    """The cluster port for hosts whose entry and sources do not specify one."""


def browse(
    wanted: Wanted | Sequence[str],
    *,
    login: Login | None = None,
    realm: str | None = None,
    directory: str | os.PathLike[str] = DIRECTORY,
    product: str = PRODUCT,
) -> Checked:
    """Inspect hosts over SSH, and report the problems that would prevent each from becoming a node.

    The local host, past members and members of the local cluster are skipped. Changes nothing. May be called from any
    thread, and blocks on DNS and SSH.

    Args:
        wanted: The hosts, as a list of names or as a `Wanted`.
        login: SSH login options. The default is `Login()`.
        realm: The trust realm to assume for hosts that are not enrolled in a Kerberos realm.
        directory: The node's data directory, both on the hosts and on this host.
        product: The product that the new nodes would run. It is compared with that of a host's existing node.

    Returns:
        One entry per host, even if a host was given under several names. A failed login is reported as one of that
        host's problems.

    Raises:
        BadHost: A name is malformed or has no address. This is a `Refusal`.
        MixedRealms: The hosts are in different trust realms. The error names the hosts that differ.
        Refusal, MissingPrivilege, Unavailable: A provider named in `Wanted.providers` failed.
    """
    with answering_prompts(login) as prepared:
        return look_at(wanted, prepared, realm, str(directory), product)[0]


def examine(
    wanted: Wanted | Sequence[str],
    *,
    login: Login | None = None,
    realm: str | None = None,
    directory: str | os.PathLike[str] = DIRECTORY,
    product: str = PRODUCT,
) -> Report:
    """Run the preflight checks, which look for problems that would prevent hosts from becoming nodes.

    The arguments are the same as for `browse`. Each host briefly listens on the cluster port, so that the others can
    try to connect. A standalone node in `directory`, which has no other member, is accepted. Changes nothing. May be
    called from any thread, and blocks on SSH.

    Returns:
        The result of each check on each host, with a remedy for each failed check. Unresolvable names and mixed realms
        are reported as failed checks rather than raised.

    Raises:
        BadHost: A name is malformed. This is a `Refusal`.
        Refusal, MissingPrivilege, Unavailable: A provider named in `Wanted.providers` failed.
    """
    port = wanted.port if isinstance(wanted, Wanted) else PORT
    with answering_prompts(login) as prepared:
        checked, here = look_at(wanted, prepared, realm, str(directory), product, strict=False)
        return checks.examine(
            checked, lambda each: shell_of(each, prepared), here, login=prepared, directory=str(directory), port=port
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
) -> tuple[Checked, HostFacts | None]:
    """Inspect hosts like `browse`, and return the result together with the local host's facts.

    If `strict` is false, unresolvable names and mixed realms are reported in the result rather than raised. If
    `include_members` is true, the local host and the cluster's members are not skipped. If `login` has a password,
    the hosts are queried as root through sudo.
    """
    search = wanted if isinstance(wanted, Wanted) else Wanted(wanted)
    sightings = named_hosts.hosts(to_names(search.hosts))
    files = [named_hosts.hosts_in_file(text, name) for text, name in search.files]
    sightings += [each for file in files for each in file.sightings]
    inquiry = Inquiry(domains=tuple(to_names(search.domains)), nameservers=tuple(to_names(search.nameservers)))
    only = (to_names(search.providers) or None) if search.autodetect else ()
    found = survey(inquiry, only=only, typed=sightings, port=search.port, login=login)
    if ignored := tuple(each for file in files for each in file.remarks):
        found.remarks[named_hosts.NAME] = ignored
    usable = [each for each in found.candidates if each.wanted or (include_members and each.here)]
    hosts = usable if search.agree(found) else []
    here = None
    if hosts:
        with suppress(RaftclusterError):  # a host without a shell has no node either
            here = query(LocalShell(), directory)
    check_hosts = partial(
        check,
        hosts,
        lambda each: shell_of(each, login),
        None if include_members else here,
        directory=directory,
        product=product,
        realm=realm,
        strict=strict,
    )
    checked = check_hosts()
    if [each for each in checked.hosts if trust_new_keys(each.candidate, login, each.failure)]:
        checked = check_hosts()
    others = [
        (each.name, "this host" if each.here else "a past member") for each in found.candidates if each not in usable
    ]
    return replace(checked, remarks=found.remarks, left_out=(*others, *checked.left_out)), here


def shell_of(candidate: Candidate, login: Login) -> Shell:
    """Return a `Shell` for `candidate`, over SSH unless it is the local host. With a password, it uses sudo."""
    shell = LocalShell() if candidate.here else ssh_to(candidate, login)
    return Sudo(shell, login.password) if login.password else shell


def known_hosts() -> list[str]:
    """Return the sorted host names known to this host, for shell completion.

    They come from the user's and the system's known_hosts files, and from /etc/hosts. Hashed names are skipped, as are
    files that are too large or unreadable.
    """
    own = Path(os.path.expanduser(KNOWN_HOSTS))  # `Path.expanduser` would raise for a user without a home.
    return host_names([own, Path("/etc/ssh/ssh_known_hosts"), Path("/etc/hosts")])
