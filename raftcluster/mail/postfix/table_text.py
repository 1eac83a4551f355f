"""Reads the entries of Postfix's lookup tables, as far as that is possible without querying a database server."""

import re
from typing import Final, NamedTuple

from raftcluster.mail.postconf import logical_lines, split_entry, split_list

MAX_TABLE_BYTES: Final = 1024 * 1024
"""Size above which a table's file is treated as unreadable.

Files that large are address lists, and the periodic check would reread them every minute.
"""
FILE_TABLE_TYPES: Final = ("btree", "cdb", "cidr", "dbm", "hash", "lmdb", "pcre", "regexp", "sdbm", "texthash")
"""The table types whose name is the path of a text file with the entries."""


class Entry(NamedTuple):
    """One entry of a lookup table."""

    key: str
    """A key or a pattern. Empty in a static table."""
    action: str

    @property
    def matches_all(self) -> bool:
        """Whether the key is a catch-all: that of a static table, 0.0.0.0/0, or a pattern such as `/./` or `/^.*$/`."""
        return re.fullmatch(r"|0\.0\.0\.0/0|/\^?(?:\.[*+]?)?/|/\^?\.[*+]\$/", self.key) is not None


def is_table(item: str) -> bool:
    """Return True if this item of a list has the form `TYPE:NAME`, and is not the address of a policy service."""
    return re.match(r"(?!inet:|unix:)[a-z_]+:", item) is not None


def read_entries(table: str) -> list[Entry] | None:
    """Return the entries of a static table, an inline table, or one of the `FILE_TABLE_TYPES`.

    Returns None for any other type, such as a database or a pipemap, and for a file that is unreadable or too large.
    """
    kind, _, name = table.removeprefix("proxy:").partition(":")
    if kind == "static":
        return [Entry("", without_braces(name))]  # `static:ACTION` gives the same result for every key.
    if kind == "inline":
        entries = []
        for item in _inline_items(name):
            key, _, action = item.partition("=")
            entries.append(Entry(key.strip(), action.strip()))
        return entries
    if kind not in FILE_TABLE_TYPES:
        return None
    # Since Postfix 3.7, the rules of a cidr, pcre or regexp table may be given inline instead of a file name.
    lines = _inline_items(name) if name.startswith("{") else _read_lines(name)
    if lines is None:
        return None
    return [Entry(*split_entry(kind, line)) for line in lines]


def without_braces(text: str) -> str:
    """Return the text inside the outer braces, or the text itself if it has none."""
    return text[1:-1].strip() if text.startswith("{") and text.endswith("}") else text


def _inline_items(text: str) -> list[str]:
    """Return the items of `{ ITEM, { ITEM WITH SPACES }, ... }`, each without its braces."""
    return [without_braces(item) for item in split_list(without_braces(text))]


def _read_lines(path: str) -> list[str] | None:
    """Return the logical lines of a table's file, or None if it cannot be read or is too large."""
    try:
        with open(path, "rb") as file:
            content = file.read(MAX_TABLE_BYTES + 1)
    except OSError:
        return None
    if len(content) > MAX_TABLE_BYTES:
        return None
    return logical_lines(content.decode(errors="replace"))
