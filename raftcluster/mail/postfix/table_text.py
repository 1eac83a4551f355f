"""The text of the tables that a parameter names, as far as it can be read without asking a server."""

from __future__ import annotations

import re
from typing import Final, NamedTuple

from raftcluster.mail.postconf import logical_lines, split_entry, split_list

TABLE_BYTES: Final = 1024 * 1024
"""This much of a table's file is read. Larger ones list addresses, and the node reads them again every minute."""
IN_FILES: Final = ("btree", "cdb", "cidr", "dbm", "hash", "lmdb", "pcre", "regexp", "sdbm", "texthash")


class Entry(NamedTuple):
    """One entry of a table."""

    key: str
    """A key or a pattern. It is empty in a static table."""
    action: str

    @property
    def matches_all(self) -> bool:
        """True if the key is one of the usual ways to write "everything"."""
        return re.fullmatch(r"|0\.0\.0\.0/0|/\^?(?:\.[*+]?)?/|/\^?\.[*+]\$/", self.key) is not None


def is_table(item: str) -> bool:
    """Return True if this item of a list has the form `TYPE:NAME`, and is not the address of a policy service."""
    return re.match(r"(?!inet:|unix:)[a-z_]+:", item) is not None


def read_entries(table: str) -> list[Entry] | None:
    """Return the entries of a table. The result is None for a database or an unreadable file."""
    kind, _, name = table.removeprefix("proxy:").partition(":")
    if kind == "static":
        return [Entry("", without_braces(name))]
    if kind == "inline":
        pairs = (without_braces(each).partition("=") for each in split_list(without_braces(name)))
        return [Entry(key.strip(), action.strip()) for key, _, action in pairs]
    if kind not in IN_FILES:
        return None
    lines = [*map(without_braces, split_list(without_braces(name)))] if name.startswith("{") else _read_lines(name)
    return None if lines is None else [Entry(*split_entry(kind, each)) for each in lines]


def without_braces(text: str) -> str:
    """Return what stands within the outer braces, or the text itself if it has none."""
    return text[1:-1].strip() if text.startswith("{") and text.endswith("}") else text


def _read_lines(path: str) -> list[str] | None:
    try:
        with open(path, "rb") as file:
            content = file.read(TABLE_BYTES + 1)
    except OSError:
        return None
    if len(content) > TABLE_BYTES:
        return None
    return logical_lines(content.decode(errors="replace"))
