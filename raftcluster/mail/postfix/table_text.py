"""The text of the tables that a parameter names, as far as it can be read without asking a server."""

from __future__ import annotations

import re
from typing import Final

TABLE_BYTES: Final = 1024 * 1024
"""This much of a table's file is read. Larger ones list addresses, and the node reads them again every minute."""

_INLINE: Final = ("inline", "static")
_IN_FILES: Final = ("btree", "cdb", "cidr", "dbm", "hash", "lmdb", "pcre", "regexp", "sdbm", "texthash")


def is_table(item: str) -> bool:
    """Return True if this item of a list has the form `TYPE:NAME`, and is not the address of a policy service."""
    return re.match(r"(?!inet:|unix:)[a-z_]+:", item) is not None


def read_entries(table: str) -> list[str] | None:
    """Return the entries of a table, each on one line. The result is None for a database or an unreadable file."""
    kind, _, name = table.removeprefix("proxy:").partition(":")
    if kind in _INLINE or (kind in _IN_FILES and name.startswith("{")):
        return _inner_entries(name) or [name.strip("{} ")]
    if kind not in _IN_FILES:
        return None
    try:
        with open(name, "rb") as file:
            content = file.read(TABLE_BYTES + 1)
    except OSError:
        return None
    if len(content) > TABLE_BYTES:
        return None
    lines = [each for each in content.decode(errors="replace").splitlines() if each.strip()[:1] not in ("", "#")]
    return re.sub(r"\n[ \t]+", " ", "\n".join(lines)).splitlines()


def _inner_entries(text: str) -> list[str]:
    return [each.strip() for each in re.findall(r"\{((?:[^{}]|\{[^{}]*\})*)\}", text.strip()[1:-1])]
