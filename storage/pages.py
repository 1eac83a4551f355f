"""Validates the pages of an LMDB file with ordinary reads, before LMDB accesses them through a memory map.

LMDB trusts its file. A page beyond the end of the file kills the process with SIGBUS, and older versions of py-lmdb
also crash or loop on a page with bad offsets. This module therefore walks the few B-trees that determine whether the
file is safe to open. It only understands the LMDB 0.9 format on a 64-bit, little-endian host.
"""

import os
import struct
from collections.abc import Iterator
from pathlib import Path
from typing import BinaryIO, Final, NamedTuple

from raftcluster.storage.directory import open_file

_FORMAT: Final = (0xBEEFC0DE, 1)
"""Magic number and version of LMDB 0.9."""
_META: Final = struct.Struct("<16xII16xI36xQ4xH34xQQQ")
_DATABASE: Final = struct.Struct("<4xH34xQ")
"""Layout of LMDB's record for a named database: its flags and its root page."""
_PAGE_HEAD: Final = struct.Struct("<10xHH2x")
"""Layout of a page header: the page's flags, and the end of the node offsets that follow the header."""
_NODE_HEAD: Final = struct.Struct("<IHH")
"""Layout of a B-tree node's header: the value's length, the flags and the key's length.

In a branch page, the first two fields hold the child's page number instead.
"""
_NUMBER: Final = struct.Struct("<Q")
_PAGE_SIZES: Final = frozenset(1 << bits for bits in range(9, 17))
_NO_PAGE: Final = 2**64 - 1

# Page flags
_BRANCH: Final = 0x01
_LEAF: Final = 0x02
_KIND_MASK: Final = 0x6F
# Leaf node flags
_HAS_OVERFLOW_PAGE: Final = 0x01
_HAS_DUPLICATES: Final = 0x04

_UNREADABLE: Final = (struct.error, ValueError)


class _Meta(NamedTuple):
    """The fields of a meta page.

    The file's first two pages are meta pages, and the one with the higher transaction number is current.
    """

    magic: int
    version: int
    page_bytes: int
    free_root: int
    main_flags: int
    main_root: int
    last_page: int
    transaction: int


def is_truncated(path: Path) -> bool | None:
    """Return True if the file lacks a page that is in use, or None if its format is unknown. Raises `OSError`.

    LMDB does not write pages that a transaction allocates and then frees, so a healthy file may lack its last pages. In
    that case, all of the missing pages are on its free list.
    """
    with open_file(path) as file:
        try:
            meta = _read_meta(file)
            if meta is None:
                return None
            free: set[int] = set()
            for _, value in _rows(file, meta, meta.free_root):
                (count,) = _NUMBER.unpack_from(value)
                free.update(struct.unpack_from(f"<{count}Q", value, _NUMBER.size))
        except _UNREADABLE:  # The free list itself is incomplete.
            return True
    absent = range(path.stat().st_size // meta.page_bytes, meta.last_page + 1)
    return not all(page in free for page in absent)


def find_damage(path: Path, database: str | None) -> str:
    """Describe any damage to the file's list of databases or to the pages of `database`. Raises `OSError`.

    Returns an empty string if both are safe to read, or if the file's format is unknown. Use this only for a small
    `database`, because it reads all of that database's pages.
    """
    with open_file(path) as file:
        try:
            meta = _read_meta(file)
            if meta is None:
                return ""
            records = dict(_rows(file, meta, meta.main_root, meta.main_flags))
            if database is not None and (record := records.get(database.encode())) is not None:
                flags, root = _DATABASE.unpack(record)
                for _ in _rows(file, meta, root, flags):
                    pass
        except struct.error:
            return "a record does not fit into its page"
        except ValueError as error:
            return str(error)
    return ""


def _read_meta(file: BinaryIO) -> _Meta | None:
    """Return the current meta page, or None if the format is unknown."""
    first = _Meta(*_META.unpack(_read(file, 0, _META.size)))
    if (first.magic, first.version) != _FORMAT:
        return None
    second = _Meta(*_META.unpack(_read(file, first.page_bytes, _META.size)))
    meta = max(first, second, key=lambda each: each.transaction)
    if meta.page_bytes != first.page_bytes or meta.page_bytes not in _PAGE_SIZES:
        raise ValueError("its page size is invalid")
    return meta


def _rows(file: BinaryIO, meta: _Meta, root: int, database_flags: int = 0) -> Iterator[tuple[bytes, bytes]]:
    """Yield the keys and values of the B-tree at the page `root`, in any order. Raises one of `_UNREADABLE`."""
    if database_flags:  # Flags select other page layouts and comparisons. This library never sets any.
        raise ValueError("a database has unexpected flags")
    pending = [] if root == _NO_PAGE else [root]
    seen: set[int] = set()
    while pending:
        number = pending.pop()
        if number in seen or number > meta.last_page:
            raise ValueError(f"a reference to page {number} is invalid")
        seen.add(number)
        page = _read(file, number * meta.page_bytes, meta.page_bytes)
        page_flags, offsets_end = _PAGE_HEAD.unpack_from(page)
        kind = page_flags & _KIND_MASK
        if kind not in (_BRANCH, _LEAF) or not _PAGE_HEAD.size <= offsets_end <= len(page):
            raise ValueError(f"the header of page {number} is invalid")
        offsets = [offset for (offset,) in struct.iter_unpack("<H", page[_PAGE_HEAD.size : offsets_end])]
        if kind == _BRANCH and len(offsets) < 2 and root != meta.free_root:  # LMDB asserts this, and aborts.
            raise ValueError(f"page {number} has lost its children")
        for offset in offsets:
            length, flags, key_length = _NODE_HEAD.unpack_from(page, offset)
            (key,) = struct.unpack_from(f"{key_length}s", page, offset + _NODE_HEAD.size)
            value_at = offset + _NODE_HEAD.size + key_length
            if kind == _BRANCH:
                pending.append(flags << 32 | length)
            elif flags & _HAS_DUPLICATES:
                raise ValueError(f"a record in page {number} has unexpected flags")
            elif flags & _HAS_OVERFLOW_PAGE:
                (overflow_page,) = _NUMBER.unpack_from(page, value_at)
                yield key, _read(file, overflow_page * meta.page_bytes + _PAGE_HEAD.size, length)
            else:
                yield key, struct.unpack_from(f"{length}s", page, value_at)[0]


def _read(file: BinaryIO, offset: int, length: int) -> bytes:
    if offset + length > file.seek(0, os.SEEK_END):
        raise ValueError("it is truncated, or refers to data beyond its end")
    file.seek(offset)
    return file.read(length)
