"""Turns the bytes of a file or a pipe into text.

A file is UTF-8, or UTF-16 if it begins with a byte order mark. No other encoding is guessed, because a wrong guess
would silently change letters.
"""

from __future__ import annotations

import io
import re
from collections.abc import Iterable, Iterator
from itertools import chain
from typing import Final, Literal

import webencodings

from raftcluster.errors import Rejected

Errors = Literal["strict", "replace", "surrogateescape"]
"""`replace` is for a file whose comments may have any bytes. Its reader refuses an entry that has `REPLACEMENT`.

`surrogateescape` is for data that nobody can save again, such as a database with the bytes that senders chose.
"""
REPLACEMENT: Final = "\ufffd"


def to_text(content: bytes, name: str, errors: Errors = "strict", *, is_verbatim: bool = False) -> str:
    """Return the text of a whole file. See `decode`."""
    return "".join(decode([content], name, errors, is_verbatim=is_verbatim))


def decode(
    blocks: Iterable[bytes], name: str, errors: Errors = "strict", *, is_verbatim: bool = False
) -> Iterator[str]:
    """Yield the text of a file in pieces, which may end in the middle of a line.

    Args:
        blocks: The content of the file.
        name: The name of the file, for the error.
        errors: What becomes of invalid bytes. Only `surrogateescape` keeps NUL, which UTF-16 without a mark is full of.
        is_verbatim: Keep the line endings. Otherwise, lines end with LF, and only `surrogateescape` keeps marks.

    Raises:
        Rejected: The file is not text. All text before the fault has been yielded, so read to the end before storing.
    """
    decoder = webencodings.IncrementalDecoder("utf-8", errors)
    newlines = io.IncrementalNewlineDecoder(None, translate=True)
    line = 1
    for block in chain(filter(None, blocks), [b""]):
        is_valid = True
        try:
            text = decoder.decode(block, final=not block)
        except UnicodeDecodeError as error:
            text = error.object[: error.start].decode(error.encoding, errors)
            is_valid = False
        if errors != "surrogateescape" and not is_verbatim:
            text = text.replace("\ufeff", "")  # Each of several concatenated files may begin with a mark.
        if errors != "surrogateescape" and "\0" in text:
            text = text.partition("\0")[0]
            is_valid = False
        normal = newlines.decode(text, final=not (block and is_valid))
        yield text if is_verbatim else normal
        line += normal.count("\n")
        if not is_valid:
            raise not_text(name, line)


def to_commented_text(content: bytes, name: str) -> str:
    """Return the text of a file in which `#` begins a comment. Only comments may have invalid bytes."""
    text = to_text(content, name, "replace")
    if found := re.search(f"^[^#\n]*{REPLACEMENT}", text, re.MULTILINE):
        raise not_text(name, text.count("\n", 0, found.start()) + 1)
    return text


def not_text(name: str, line: int) -> Rejected:
    """Return the error for a file that cannot be decoded."""
    remedy = "save it as UTF-8; if it is compressed or a database, give the text that it was made from"
    return Rejected(f"{name}, line {line}: it is not UTF-8 text", subject=name, remedy=remedy)
