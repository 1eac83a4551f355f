"""Parser for hosts that the operator gives as `HOST`, `HOST:PORT` or `USER@HOST:PORT`. No I/O.

HOST is a name or an address, PORT is the cluster port, and USER is the SSH account. An IPv6 address needs brackets if a
port follows. A file may list any number of hosts per line, separated by spaces, commas or semicolons, and `#` starts a
comment. It may also be a sheet, whose header names the column `host`, and optionally `port` and `user`.
"""

import re
from collections.abc import Iterable
from typing import Final

from raftcluster.errors import Refusal, Rejected
from raftcluster.hosts.addresses import is_address, is_host
from raftcluster.hosts.discovery.candidate import Sighting
from raftcluster.internal.arguments import spell_address, split_address
from raftcluster.internal.sheets import Sheet
from raftcluster.internal.text_files import REPLACEMENT, not_text

NAME: Final = "typed"
HOSTS: Final = 64
"""Maximum number of hosts on a command line or in one file. Well above a cluster's limit of 9 voters."""
_USER: Final = re.compile(r"[A-Za-z0-9_][A-Za-z0-9_.@+\\-]*\$?")
_WORD: Final = re.compile(r'[^\s,;"\u200b\ufeff]+')
_TITLES: Final = {
    "host": "host hostname hosts fqdn server node ip ipaddress address ipv4 ipv6 name",
    "port": "clusterport port",
    "user": "user sshuser username login",
}
_HOST_IN_ROW: Final = re.compile(r"\S*(?:[a-z]-?\d|[a-z]\.\w|\w\.[a-z]|\d(?:\.\d+){3}|::|@)", re.IGNORECASE)
"""Matches a cell that begins with a host, as far as that differs from the words and dates of a title."""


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

    Raises `BadHost` if a host is invalid (the error names its line), or if there are too many. Raises `Rejected` if the
    file is not text, or is a malformed sheet.
    """
    lines = text.splitlines()
    sheet = Sheet(lines, origin, _TITLES, ["host"], lambda cells: any(map(_HOST_IN_ROW.match, cells)))
    rows = list(sheet.rows()) if sheet.header_line else []
    # A host may be called `server` or `node`. Below the first line, any single word is a host.
    is_name = len(sheet.titles) == 1 and (sheet.titles[0] in ("server", "node") or sheet.header_line > sheet.top[0][0])
    if not sheet.header_line or is_name or (sheet.ignored_titles and not rows):
        rows = [(number, line, []) for number, line in enumerate(lines, 1) if not line.startswith("sep=")]
    found = []
    for number, line, cells in rows:
        place = f"{origin}, line {number}"
        try:
            is_row = cells and len(sheet.columns) > 1
            words = [_from_row(sheet.by_column(cells))] if is_row else _WORD.findall(line.partition("#")[0])
            if REPLACEMENT not in "".join(words):
                found += [host(each, place) for each in words]
                continue
        except (BadHost, Rejected) as error:
            raise BadHost(f"{place}: {error.message}", subject=error.subject, remedy=error.remedy) from error
        raise not_text(origin, number)
    return _limited(found)


def _from_row(row: dict[str, str]) -> str:
    """Return the host of a sheet's row as `USER@HOST:PORT`."""
    name = row.get("host", "")
    if port := row.get("port"):
        name = f"[{name}]:{port}" if ":" in name and is_address(name) else f"{name}:{port}"
    return f"{row['user']}@{name}" if row.get("user") else name


def _limited(found: list[Sighting]) -> list[Sighting]:
    if len(found) > HOSTS:
        raise BadHost(f"too many hosts: {len(found)}", subject="hosts", remedy=f"name at most {HOSTS}")
    return found
