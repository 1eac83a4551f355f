"""Tells an LMDB file that was cut short from a healthy one that ends early.

LMDB does not write pages that a transaction takes and frees again, so a healthy file may lack its last pages. All of
these are then in its list of free pages. LMDB itself cannot be asked, because it reads through a memory map, where a
page beyond the end of the file kills the process with SIGBUS. So this module reads that list, which is a B-tree.
"""

from __future__ import annotations

import struct
from collections.abc import Iterator
from pathlib import Path
from typing import BinaryIO, Final, NamedTuple

from raftcluster.storage.directory import open_file

_FORMAT: Final = (0xBEEFC0DE, 1)
"""These are the magic number and the version of LMDB 0.9. The layouts below are those of a 64-bit host."""
_META: Final = struct.Struct("<16xII16xI2xH32xQ48xQQ")
_PAGE_HEAD: Final = struct.Struct("<12xH2x")
"""The field says where the offsets of the page's nodes end. They follow the head."""
_NODE_HEAD: Final = struct.Struct("<IHH")
"""The fields are the value's length, the flags and the key's length. In a branch, the first two name the child."""
_NUMBER: Final = struct.Struct("<Q")
_HAS_OVERFLOW_PAGE: Final = 1


class _Meta(NamedTuple):
    """Holds the fields of one of the first two pages. The page with the later transaction is in force."""

    magic: int
    version: int
    page_bytes: int
    free_depth: int
    free_root: int
    last_page: int
    transaction: int


def is_truncated(path: Path) -> bool | None:
    """Return True if the file lacks a page that is in use, or None if its format is unknown. Raises `OSError`."""
    with open_file(path) as file:
        try:
            first = _Meta(*_META.unpack(_read(file, 0, _META.size)))
            if (first.magic, first.version) != _FORMAT:
                return None
            second = _Meta(*_META.unpack(_read(file, first.page_bytes, _META.size)))
            meta = max(first, second, key=lambda each: each.transaction)
            absent = range(path.stat().st_size // meta.page_bytes, meta.last_page + 1)
            free = set(_free_pages(file, meta.page_bytes, meta.free_root, meta.free_depth))
        except (struct.error, ValueError, ArithmeticError):  # The list itself is incomplete.
            return True
    return not all(page in free for page in absent)


def _free_pages(file: BinaryIO, page_bytes: int, root: int, depth: int) -> Iterator[int]:
    """Yield the page numbers that are listed in the tree below the page `root`, which has `depth` levels."""
    if depth == 0:
        return
    page = _read(file, root * page_bytes, page_bytes)
    (offsets_end,) = _PAGE_HEAD.unpack_from(page)
    for (offset,) in struct.iter_unpack("<H", page[_PAGE_HEAD.size : offsets_end]):
        length, flags, key_length = _NODE_HEAD.unpack_from(page, offset)
        if depth > 1:
            yield from _free_pages(file, page_bytes, flags << 32 | length, depth - 1)
            continue
        value = page[offset + _NODE_HEAD.size + key_length :]
        if flags & _HAS_OVERFLOW_PAGE:
            (overflow_page,) = _NUMBER.unpack_from(value)
            value = _read(file, overflow_page * page_bytes + _PAGE_HEAD.size, length)
        (count,) = _NUMBER.unpack_from(value)
        yield from struct.unpack_from(f"<{count}Q", value, _NUMBER.size)


def _read(file: BinaryIO, offset: int, length: int) -> bytes:
    file.seek(offset)
    return file.read(length)
