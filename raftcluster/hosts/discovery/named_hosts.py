"""Parser for hosts that the operator gives as `HOST`, `HOST:PORT` or `USER@HOST:PORT`. No I/O.

HOST is a name or an address, PORT is the cluster port, and USER is the SSH account. An IPv6 address needs brackets if a
port follows. A file may list any number of hosts per line, separated by spaces, commas or semicolons, and `#` starts a
comment. It may also be a sheet, whose header names the column `host`, and optionally `cluster port` and `user`.
"""

import re
from collections.abc import Iterable
from typing import Final

from raftcluster.errors import Refusal, Rejected
from raftcluster.hosts.addresses import is_address, is_host
from raftcluster.hosts.discovery.candidate import PORT, Found, Sighting
from raftcluster.internal.arguments import spell_address, split_address
from raftcluster.internal.sheets import CLEAR, Sheet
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
_HOST_IN_ROW: Final = re.compile(r"(?i)(?!.*[\t;,])\S*(?:[a-z][-_:]?\d|[a-z]\.\w|\w\.[a-z]|\d(?:\.\d+){3}|::|@)")
"""Matches a cell that begins with a host, as far as that differs from the words and dates of a title."""


class BadHost(Refusal):
    """The string is not a valid host, or the name does not resolve."""

    code = "bad-host"


def host(text: str, origin: str = "command line") -> Sighting:
    """Parse one host. Raises `BadHost` if it is invalid."""

    def invalid(reason: str, remedy: str = "HOST, HOST:PORT or USER@HOST:PORT") -> BadHost:
        return BadHost(f"{text[:80]!r} is not a valid host: {reason}", subject=text[:80], remedy=remedy)

    user, at, name = text.strip().rpartition("@")
    if at and not _USER.fullmatch(user):
        raise invalid(f"{user[:40]!r} is not a valid account name")
    found = split_address(name)
    if found is None:
        raise invalid(f"write {spell_address(name)}")
    name, port = found
    if port in (0, 22):
        raise invalid(f"'{port}' is not a valid port for the cluster", "leave it out; that of SSH is --ssh-port")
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


def hosts_in_file(text: str, origin: str) -> Found:
    """Parse the hosts in `text`, the contents of the file named `origin`. The remarks name the ignored columns.

    Raises `BadHost` if a host is invalid or may be something else (the error names its line), or if there are too many.
    Raises `Rejected` if the file is not text, or is a malformed sheet.
    """
    lines = text.splitlines()
    sheet = Sheet(lines, origin, _TITLES, lambda cell: CLEAR * bool(_HOST_IN_ROW.match(cell)))
    is_sheet = sheet.has_header and sheet.columns and (len(sheet.columns) > 1 or any(sheet.rows(lines)))
    if is_sheet and sheet.first_line and sheet.place not in sheet.columns.values():
        sheet.columns.setdefault("host", sheet.place)
    # A host may be called `server` or `node`. Below the first line, any single word is a host.
    is_first = not _WORD.search(re.sub("#.*|sep=.", "", "\n".join(lines[: sheet.header_line - 1])))
    is_title = is_first and sheet.columns and all(sheet.meanings) and sheet.titles not in (["server"], ["node"])
    above = sheet.header_line if is_title else 0
    rows = sheet.rows(lines) if is_sheet else ((at, [line]) for at, line in enumerate(lines, 1) if at > above)
    found = []
    for number, cells in rows:
        place = f"{origin}, line {number}"
        try:
            words = [_from_row(sheet, cells)] if is_sheet else _from_line(cells[0])
            if REPLACEMENT not in "".join(words):
                found += [host(each, place) for each in words]
                continue
        except (BadHost, Rejected) as error:
            raise BadHost(f"{place}: {error.message}", subject=error.subject, remedy=error.remedy) from error
        raise not_text(origin, number)
    return Found(tuple(_limited(found)), tuple(sheet.ignored(origin) if is_sheet else ()))


def _from_line(line: str) -> list[str]:
    """Return the hosts on a line. Raises `Rejected` for a word that may be something else."""
    words = [] if line.startswith("sep=") else _WORD.findall(line.partition("#")[0])
    if words and re.fullmatch(r"\[[\w-]+(:vars|:children)?\]", words[0]):
        raise Rejected(f"{words[0]:.80} may be a section", remedy="give a file with only the hosts that are to join")
    plain = [word for word in words if not _HOST_IN_ROW.match(word)]
    if 0 < len(plain) < len(words):
        remedy = "write one host per line, or begin the file with a header that has the title host"
        raise Rejected(f"{plain[0]!r:.80} may be a host, or say something about one", remedy=remedy)
    return words


def _from_row(sheet: Sheet, cells: list[str]) -> str:
    """Return the host of a sheet's row as `USER@HOST:PORT`."""
    row = sheet.by_column(cells)
    if "host" not in sheet.columns:
        raise Rejected("the header does not say which column has the hosts", remedy="give it the title host")
    name = row.get("host", "")
    if port := row.get("port"):
        if port != str(PORT) and "cluster" not in sheet.titles[sheet.columns["port"]].lower():
            remedy = "give its column the title 'cluster port', or 'SSH port' and use --ssh-port"
            raise Rejected(f"{port!r:.20} may be the port of the cluster, or another one", remedy=remedy)
        name = f"[{name}]:{port}" if ":" in name and is_address(name) else f"{name}:{port}"
    return f"{row['user']}@{name}" if row.get("user") else name


def _limited(found: list[Sighting]) -> list[Sighting]:
    if len(found) > HOSTS:
        raise BadHost(f"too many hosts: {len(found)}", subject="hosts", remedy=f"name at most {HOSTS}")
    return found
