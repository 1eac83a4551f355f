"""The steps of logging in that `ssh`, `examine` and `setup` share: giving the password, and accepting host keys."""

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace

from raftcluster.hosts.discovery.candidate import Candidate
from raftcluster.hosts.discovery.ssh_config import ssh_to
from raftcluster.hosts.remote import hostkeys
from raftcluster.hosts.remote.passwords import Askpass
from raftcluster.hosts.remote.ssh import AcceptKeys, Failure, Login, SshFailed, accept_no_key


@contextmanager
def answering_prompts(login: Login | None, password: str = "", accept: AcceptKeys = accept_no_key) -> Iterator[Login]:
    """Provide a copy of `login` that gives ssh its password. `password` and `accept`, if given, replace its own."""
    login = login or Login()
    accept = login.accept if accept is accept_no_key else accept
    login = replace(login, password=password or login.password, accept=accept)
    if not login.password:
        yield login
        return
    with Askpass(login.password) as askpass:
        yield replace(login, askpass=askpass.path)


def trust_new_keys(candidate: Candidate, login: Login, error: Exception | None) -> bool:
    """If `error` says that ssh does not know the host, add the keys that `login.accept` chooses to known_hosts.

    Returns whether any were added. A key that has changed is never offered.
    """
    if login.accept is accept_no_key or not (isinstance(error, SshFailed) and error.failure is Failure.KEY_UNKNOWN):
        return False
    shell = ssh_to(candidate, login)
    keys = login.accept(candidate.name, shell.presented_keys())
    if keys:
        route = shell.route()
        hostkeys.pin(route.known_hosts.expanduser(), route.key_name, keys)
    return bool(keys)
