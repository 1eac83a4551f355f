"""Parses a table as Postfix does, and finds the lines that Postfix would not read as their author intended.

`postmap` accepts all of these lines without a warning, except for duplicates.
"""

import re
from collections.abc import Iterator
from typing import Final, NamedTuple

from raftcluster.errors import Rejected
from raftcluster.mail.postconf import split_entry

_LOGICAL_LINE: Final = re.compile(r"^[^\s#].*?(?=\n[^\s#]|\Z)", re.MULTILINE | re.DOTALL | re.ASCII)
"""Matches an unindented line, together with the indented lines, comments and empty lines that follow it."""
_CONTENT: Final = re.compile(r"[ \t]*[^\s#]", re.ASCII)
_ACTION: Final = re.compile(r"OK|REJECT|DUNNO|DEFER\w*|DISCARD|HOLD|FILTER|PREPEND|REDIRECT|PERMIT|[45]\d\d")
_RULES: Final = {
    "cidr": re.compile(r"!?\[?(?:\d+\.\d+\.[\d.]+|[\da-fA-F]*:[\da-fA-F]*:[\da-fA-F:.]*)\]?(?:/\d+)?\s+\S"),
    "pcre": re.compile(r"!?/.+/[a-zA-Z]*\s+\S"),
    "regexp": re.compile(r"!?/.+/[a-zA-Z]*\s+\S"),
}
"""Pattern for the start of a complete rule, by the extension of the pattern file."""
_USELESS_KEYS: Final = (
    (r"""^["'].*[@.].*["'][,;]?$|^"\w+"$|^[\u2018-\u201e]""", "is in quotes", "remove them"),
    (r'^[^"]*[,;]', "has a comma or a semicolon", "put only spaces or tabs between a key and its value"),
    (r"^<.+>$", "is in angle brackets", "remove them"),
    (r"^(?i:smtp|mailto):.*@", "has a prefix before the address", "remove the prefix"),
    (
        r"[\x00-\x08\x7f-\xa0\xad\u2000-\u200b\u200e\u200f\u202a-\u202f\u2060\u3000]",
        "has an invisible character",
        "remove it",
    ),
    (r"^!?/.+/[a-zA-Z]*$", "is a pattern", "put patterns into a file that ends in .pcre or .regexp"),
    (r"^\[?[\da-fA-F]*[.:][\da-fA-F.:]*\]?/\d+$", "is a network", "put networks into a file that ends in .cidr"),
    (r"^\*.|[@.]\*", "has a wildcard", "write the domain alone, or use a file that ends in .pcre or .regexp"),
    (r"^(?:\d+\.){1,3}[xX](?:\.[xX])*$|^(?:\d+\.){2,3}[xX.]+$", "has a wildcard", "write only the numbers before it"),
    (
        r"^\d+(?:\.\d+){3}-[\d.]+$|^(?:[\da-fA-F]*:){2,}[\da-fA-F]*-[\da-fA-F:]+$",
        "is a range",
        "put its networks into a file that ends in .cidr",
    ),
    (r"^(?:\d+\.){1,3}$", "ends with a dot", "remove the dot"),
)
"""Keys that Postfix never looks up, as rows of (pattern, what is wrong, remedy)."""
_USELESS_KEY: Final = re.compile("|".join(f"({pattern})" for pattern, _, _ in _USELESS_KEYS))
_PLAIN_KEY: Final = re.compile(r"(?![\d.]++[xX-])[\w@.+=-]*\w", re.ASCII)
"""Matches an ordinary key. Nearly all keys have this form, which is much quicker to test than `_USELESS_KEY`."""


class Line(NamedTuple):
    """A line of a file, stripped of surrounding whitespace. Lines are numbered from 1."""

    number: int
    text: str


class TableEntry(NamedTuple):
    """A logical line: an unindented line, and the indented lines that continue it."""

    lines: list[Line]

    @property
    def number(self) -> int:
        """The number of the entry's first line."""
        return self.lines[0].number

    def split(self) -> tuple[str, str]:
        """Return the entry's key and value, as in an indexed table."""
        return split_entry("hash", " ".join([each.text for each in self.lines]))


class Doubt(NamedTuple):
    """A line that Postfix accepts without a warning, but probably does not read as its author intended."""

    line: Line
    fault: str
    remedy: str


def read_entries(text: str) -> Iterator[TableEntry]:
    """Yield the logical lines of a table or a pattern file."""
    number = 1
    position = 0
    for found in _LOGICAL_LINE.finditer(text):
        number += text.count("\n", position, found.start())
        position = found.start()
        lines = enumerate(found[0].split("\n"), number)
        yield TableEntry([Line(at, line.strip(" \t")) for at, line in lines if at == number or _CONTENT.match(line)])


def count_entries(name: str, text: str) -> int:
    """Return the number of logical lines. In a `.txt` file, an indented line counts separately."""
    pattern = re.compile(r"^[ \t]*[^\s#]", re.MULTILINE) if name.endswith(".txt") else _LOGICAL_LINE
    return sum(1 for _ in pattern.finditer(text))


def read_keys(text: str) -> dict[str, int]:
    """Return the keys of an indexed table in lowercase, mapped to their line numbers."""
    return {each.split()[0].lower(): each.number for each in read_entries(text)}


def without_duplicates(name: str, text: str, *, force: bool) -> str:
    """Return an indexed table with each entry that repeats a key commented out.

    Postfix would use the first entry anyway, but a host rejects a table that `postmap` warns about.

    Raises:
        Rejected: A repeated key has a different value, and `force` is false.
    """
    firsts: dict[str, tuple[int, str]] = {}
    lines: list[str] = []
    for entry in read_entries(text):
        key, value = entry.split()
        first_number, first_value = firsts.setdefault(key.lower(), (entry.number, value))
        if first_number == entry.number:
            continue
        if not _is_same_value(value, first_value) and not force:
            fault = f"{name}, line {entry.number}: the key {key!r:.80} has a different value in line {first_number}"
            raise Rejected(fault, subject=name, remedy="remove one of them; with --force the first one counts")
        lines = lines or text.split("\n")
        for line in entry.lines:
            lines[line.number - 1] = f"# duplicate: {line.text}"
    return "\n".join(lines) if lines else text


def find_doubts(name: str, text: str) -> Iterator[Doubt]:
    """Yield the lines that Postfix would probably not read as their author intended, in file order."""
    ending = name.rpartition(".")[2]
    if ending == "txt":
        return
    for entry in read_entries(text):
        if ending == "table":
            yield from _key_and_value_doubts(entry)
        head = entry.lines[0]
        for before, line in zip(entry.lines, entry.lines[1:], strict=False):
            if not before.text.endswith(",") and _looks_like_entry(ending, line.text, head.text):
                fault = f"it is indented, so Postfix treats it as part of line {head.number}"
                yield Doubt(line, fault, "remove the indent, or end the line before it with a comma")


def _is_same_value(one: str, other: str) -> bool:
    """Return whether two values are equivalent. Case matters except in actions, since a value can be a path."""
    return one.split() == other.split() or (one.upper() == other.upper() and bool(_ACTION.fullmatch(one.upper())))


def _key_and_value_doubts(entry: TableEntry) -> Iterator[Doubt]:
    key, value = entry.split()
    line = entry.lines[0]
    if not _PLAIN_KEY.fullmatch(key) and (found := _USELESS_KEY.search(key)):
        assert found.lastindex is not None  # Each alternative is a group.
        _, fault, remedy = _USELESS_KEYS[found.lastindex - 1]
        yield Doubt(line, f"the key {key!r:.80} {fault}, so no address or name matches it", remedy)
    elif value.startswith('"') and re.fullmatch(r'"[^"]+"', value):
        yield Doubt(line, f"the value {value!r:.80} is in quotes, which Postfix treats as part of it", "remove them")
    elif "#" in value and re.match(r"[^\s@]*@[^#]*\s#", value):
        yield Doubt(line, "Postfix reads the comment as more addresses", "give the comment a line of its own")


def _looks_like_entry(ending: str, line: str, head: str) -> bool:
    """Return whether an indented line looks like a separate entry rather than a continuation of `head`."""
    if ending in _RULES:
        return bool(_RULES[ending].match(line) and _RULES[ending].match(head))
    words = line.split()
    head_words = head.split()
    if len(words) < 2 or len(head_words) < 2 or words[0].endswith(","):
        return False
    if words[1] == head_words[1] or _ACTION.fullmatch(words[1]):
        return True
    is_address_or_name = "@" in words[0] or ("." in words[0] and "=" not in words[0])
    return len(words) == len(head_words) == 2 and is_address_or_name
