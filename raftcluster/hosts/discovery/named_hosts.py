"""Parser for hosts that the operator gives as `HOST`, `HOST:PORT` or `USER@HOST:PORT`. No I/O.

HOST is a name or an address, PORT is the cluster port, and USER is the SSH account. An IPv6 address needs brackets if a
port follows. A file may list any number of hosts per line, separated by spaces, commas or semicolons, and `#` starts a
comment.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Final

from raftcluster.errors import Refusal
from raftcluster.hosts.addresses import is_address, is_host
from raftcluster.hosts.discovery.candidate import Sighting
from raftcluster.internal.arguments import spell_address, split_address

NAME: Final = "typed"
HOSTS: Final = 64
"""Maximum number of hosts on a command line or in one file. Well above a cluster's limit of 9 voters."""
_USER: Final = re.compile(r"[A-Za-z0-9_][A-Za-z0-9_.@+\\-]*\$?")
_WORD: Final = re.compile(r'[^\s,;"\u200b\ufeff]+')


class BadHost(Refusal):
    """The string is not a valid host, or the name does not resolve."""

    code = "bad-host"


def host(text: str, origin: str = "command line") -> Sighting:
    """Parse one host. Raises `BadHost` if it is invalid."""

    def invalid(reason: str) -> BadHost:
        return BadHost(
            f"{text[:80]!r} is not a valid host: {reason}",
            subject=text[:80],
            remedy="HOST, HOST:PORT or USER@HOST:PORT",
        )

    user, at, name = text.strip().rpartition("@")
    if at and not _USER.fullmatch(user):
        raise invalid(f"{user[:40]!r} is not a valid account name")
    found = split_address(name)
    if found is None:
        raise invalid(f"write {spell_address(name)}")
    name, port = found
    if port == 0:
        raise invalid("'0' is not a valid port")
    if is_address(name):
        return Sighting(NAME, origin, addresses=(name,), port=port, user=user)
    name = name.removesuffix(".")  # Preserve case, because it matters for ssh_config aliases.
    if not is_host(name):
        raise invalid("it is neither a host name nor an address")
    if name.replace(".", "").isdigit():
        raise invalid("it is not a valid address")
    return Sighting(NAME, origin, name, port=port, user=user)


def hosts(words: Iterable[str]) -> list[Sighting]:
    """Parse the hosts on a command line. Raises `BadHost` if one is invalid, or if there are too many."""
    return _limited([host(each) for each in words])


def hosts_in_file(text: str, origin: str) -> list[Sighting]:
    """Parse the hosts in `text`, the contents of the file named `origin`.

    Raises `BadHost` if a host is invalid (the error names its line), or if there are too many.
    """
    found = []
    for number, line in enumerate(text.splitlines(), 1):
        place = f"{origin}, line {number}"
        try:
            found += [host(each, place) for each in _WORD.findall(line.partition("#")[0])]
        except BadHost as error:
            raise BadHost(f"{place}: {error.message}", subject=error.subject, remedy=error.remedy) from error
    return _limited(found)


def _limited(found: list[Sighting]) -> list[Sighting]:
    if len(found) > HOSTS:
        raise BadHost(f"too many hosts: {len(found)}", subject="hosts", remedy=f"name at most {HOSTS}")
    return found
