"""Converts a file supplied by an administrator into the text that is stored."""

import re
from typing import Final

from raftcluster.errors import Rejected
from raftcluster.internal.limits import MIB
from raftcluster.internal.text_files import REPLACEMENT, not_text, to_text
from raftcluster.mail.files import limits
from raftcluster.mail.files.content import clean, with_line_feeds
from raftcluster.mail.files.entries import count_entries, find_doubts, read_keys, without_duplicates

VANISHING_KEYS: Final = 3
"""Minimum number of lost keys that makes a change suspicious.

Replacing fewer keys is an ordinary edit, even if they are all the keys that the table has.
"""

_INSIDE_LINE: Final = re.compile(r"(?<=[^\r\n])\ufeff|\r(?=[^\r\n])")
"""Matches a byte order mark or a CR in the middle of a line. The stored text has neither."""
_COMMENT: Final = re.compile(r"(?<![^\r\n])[\ufeff \t]*#[^\r\n]*")


def prepare(name: str, content: bytes, *, force: bool = False, saved_as: str = "") -> str:
    """Return the text that `put` stores for a file's content.

    Args:
        name: The name of the shared file. Its extension determines how Postfix reads it.
        content: The file as it was saved.
        force: Accept a pattern that storing changes, and keep the first of two entries that contradict each other.
        saved_as: The name of the administrator's file, for the error if it is not text. The default is `name`.

    Raises:
        Rejected: The content is not text, is too large, or needs `force`.
    """
    text = to_text(content, saved_as or name, "replace", is_verbatim=True)
    if REPLACEMENT in text:  # Postfix accepts any bytes in a comment, but hosts write only UTF-8.
        text = _COMMENT.sub(lambda comment: comment[0].replace(REPLACEMENT, "?"), text)
        if REPLACEMENT in text and REPLACEMENT.encode() not in content:  # `clean` refuses one that was saved.
            raise not_text(saved_as or name, with_line_feeds(text.partition(REPLACEMENT)[0]).count("\n") + 1)
    if name.endswith((".pcre", ".regexp")) and not force:
        _check_patterns(name, text)
    text = clean(name, with_line_feeds(text))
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


def _check_patterns(name: str, text: str) -> None:
    """Raise `Rejected` if storing a pattern file would change a line other than a comment.

    Postfix compares bytes, so a changed pattern would match different mail.
    """
    for number, line in enumerate(text.split("\n" if "\n" in text else "\r"), 1):
        if not line.lstrip("\ufeff \t").startswith("#") and (found := _INSIDE_LINE.search(line)):
            escaped = "".join(f"\\x{byte:02X}" for byte in found[0].encode())
            fault = f"{name}, line {number}: hosts get plain UTF-8, so {escaped} would change, and match other mail"
            where = "" if name.endswith(".pcre") else " in a file that ends in .pcre"
            raise Rejected(fault, subject=name, remedy=f"remove these bytes, or write {escaped}{where} to match them")
