"""Converts a file supplied by an administrator into the text that is stored.

Hosts that run version 0.2 must also be able to write the stored text to their folders. They accept only UTF-8 without
U+FFFD and without duplicate keys, so everything accepted here is first normalized to that form.
"""

from __future__ import annotations

import codecs
import re
from typing import Final

from raftcluster.errors import Rejected
from raftcluster.internal.arguments import to_text, wide_encoding
from raftcluster.internal.limits import MIB
from raftcluster.mail.files import limits
from raftcluster.mail.files.content import clean
from raftcluster.mail.files.entries import count_entries, find_doubts, read_keys, without_duplicates

VANISHING_KEYS: Final = 3
"""Minimum number of lost keys that makes a change suspicious.

Replacing fewer keys is an ordinary edit, even if they are all the keys that the table has.
"""

_REPLACEMENT: Final = "\ufffd"
_PCRE_PATTERN: Final = re.compile(r"(?:if\s+)?!?([^\w\s])(?:\\.|(?!\1)[^\\])*\1")
_CHANGED_BYTES: Final = re.compile(r"[\udc80-\udcff]|(?<=.)\ufeff|\r(?=[^\r])")
"""Matches the characters that would change when a file is decoded.

They are bytes that are not UTF-8, and any byte order mark or CR in the middle of a line.
"""


def prepare(name: str, content: bytes, *, force: bool = False) -> str:
    """Return the text that `put` stores for a file's content.

    Args:
        name: The name of the shared file. Its extension determines how Postfix reads it.
        content: The file as it was saved.
        force: Re-encode patterns that are not UTF-8, and keep the first of two entries that contradict each other.

    Raises:
        Rejected: The content is not text, is too large, or needs `force`.
    """
    text = to_text(content)
    if _REPLACEMENT in text and "\0" not in text:
        is_literal = name.endswith(".pcre") and content.count(_REPLACEMENT.encode()) == text.count(_REPLACEMENT)
        text = re.sub(r"(?m)^.*\ufffd.*", lambda line: _without_replacement(line[0], is_literal=is_literal), text)
    if name.endswith((".pcre", ".regexp")) and not force and "\0" not in text and not wide_encoding(content):
        _check_bytes(name, content)
    text = clean(name, text.encode())
    if name.endswith(".table"):
        text = without_duplicates(name, text, force=force)
    if (size := len(text.encode())) > limits.FILE_BYTES:
        fault = f"{name} has {size} bytes as UTF-8, more than {limits.FILE_BYTES // MIB} MiB"
        raise Rejected(fault, subject=name, remedy="split it: Postfix accepts a list of tables")
    return text


def check_change(name: str, before: str, text: str) -> None:
    """Raise `Rejected` if replacing `before` with `text` looks like a mistake. `put` skips this check with `force`.

    A doubtful line that is already stored passes, so that using `force` once does not make it necessary forever.
    """
    doubts = list(find_doubts(name, text))
    known = {each.line.text for each in find_doubts(name, before)} if doubts else set()
    if new := [each for each in doubts if each.line.text not in known]:
        more = f"; {len(new) - 1} more lines are doubtful" if new[1:] else ""
        fault = f"{name}, line {new[0].line.number}: {new[0].fault}{more}"
        raise Rejected(fault, subject=name, remedy=f"{new[0].remedy}; if the line is correct as it is, use --force")

    remedy = "mail may bounce; if that is intended, use --force"
    count = count_entries(name, text)
    former_count = count_entries(name, before)
    if 2 * count <= former_count:
        fault = f"{name} would shrink from {former_count} to {count} lines" if former_count else f"{name} is empty"
        raise Rejected(fault, subject=name, remedy=remedy)

    # A key can only vanish with its line, and comparing lines is much quicker than reading keys.
    if name.endswith(".table") and 2 * len(set(before.split("\n")).difference(text.split("\n"))) >= former_count:
        keys = read_keys(text)
        former_keys = read_keys(before)
        lost = [key for key in former_keys if key not in keys]
        if len(lost) >= VANISHING_KEYS and 2 * len(lost) >= len(former_keys):
            example = f"such as {lost[0]!r:.80} in line {former_keys[lost[0]]} of the stored text"
            fault = f"{name} would lose {len(lost)} of its {len(former_keys)} keys, {example}"
            raise Rejected(fault, subject=name, remedy=remedy)


def describe_doubts(name: str, text: str) -> list[str]:
    """Return a message for each line that Postfix would probably not read as intended."""
    return [f"{name}, line {each.line.number}: {each.fault} ({each.remedy})" for each in find_doubts(name, text)]


def _check_bytes(name: str, content: bytes) -> None:
    """Raise `Rejected` if storing a pattern file as UTF-8 would change the bytes of a line other than a comment.

    Postfix compares bytes, so a changed pattern would match different mail.
    """
    if b"\n" not in content:
        content = content.replace(b"\r", b"\n")
    lines = content.removeprefix(codecs.BOM_UTF8).decode(errors="surrogateescape").split("\n")
    for number, line in enumerate(lines, 1):
        if not line.lstrip("\ufeff \t").startswith("#") and (found := _CHANGED_BYTES.search(line)):
            escaped = _escape(found[0])
            fault = f"{name}, line {number}: hosts get plain UTF-8, so {escaped} would change, and match other mail"
            where = "" if name.endswith(".pcre") else " in a file that ends in .pcre"
            remedy = (
                f"to match these bytes, write {escaped}{where}; to match letters, save the file as UTF-8, "
                "or let --force read it as Windows-1252"
            )
            raise Rejected(fault, subject=name, remedy=remedy)


def _without_replacement(line: str, *, is_literal: bool) -> str:
    """Return the line without U+FFFD, if that is possible without changing its meaning.

    `is_literal` means that this is a `.pcre` file in which each U+FFFD was really saved as that character, and does not
    stand for an undecodable byte.
    """
    if line.lstrip().startswith("#"):
        return line.replace(_REPLACEMENT, "?")
    found = _PCRE_PATTERN.match(line)
    if not is_literal or found is None or "\\Q" in found[0]:
        return line
    escaped = _escape(_REPLACEMENT)
    pattern = re.sub(
        r"\\.|\ufffd", lambda character: escaped if _REPLACEMENT in character[0] else character[0], found[0]
    )
    return pattern + line[found.end() :].replace(_REPLACEMENT, "?")


def _escape(character: str) -> str:
    """Return the bytes of a character as PCRE escapes."""
    return "".join(f"\\x{byte:02X}" for byte in character.encode(errors="surrogateescape"))
