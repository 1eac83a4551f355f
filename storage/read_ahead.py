"""Asks the kernel to prefetch the pages that a long scan is about to need.

The kernel's own read-ahead is disabled for the tables, since a lookup needs only one page and the file may be larger
than memory. It would not serve a scan well either, because key order differs from file order. Instead, this module
finds the upcoming leaves in the branch pages of LMDB's B-tree, and prefetches neighboring ones in a single request.

A leaf without neighbors is left for the scan to read. Prefetching it would not save a request, and a queue of such
requests would delay the tick thread's lookups.

All of this is only a hint to the kernel. The module understands the LMDB 0.9 format on 64-bit hosts, and skips pages
that it does not recognize. The rows always come from LMDB.
"""

import os
import resource
import struct
from bisect import bisect_right
from collections.abc import Iterable, Iterator
from contextlib import suppress
from itertools import chain, islice
from pathlib import Path
from typing import Final, NamedTuple, Protocol

SHORT_SCAN_ROWS: Final = 32
"""Number of rows after which a scan starts to read ahead. Most scans end sooner."""
MIN_LEAVES: Final = 64
"""Minimum number of leaves that a database needs for read-ahead."""
FIRST_WINDOW_LEAVES: Final = 8
"""Number of leaf pages in a scan's first prefetch. The number then doubles, up to `MAX_WINDOW_LEAVES`."""
MAX_WINDOW_LEAVES: Final = 64
"""Maximum number of leaves in one prefetch. A cloud volume delivers them in about 2 ms."""
MAX_GAP_PAGES: Final = 3
"""Maximum number of other pages between two leaf pages that are prefetched in one request."""

_TREE: Final = struct.Struct("=6xH8xQ8xQQ")
"""Layout of LMDB's record for a named database, with the fields of `_Tree`."""
_PAGE_HEAD: Final = struct.Struct("=Q2xHH2x")
"""Page header: the page's number, its kind, and the end of its array of node offsets."""
_NODE_HEAD: Final = struct.Struct("=IHH")
"""Branch node header: the low and high parts of the child's page number, and the length of the key that follows."""
_BRANCH: Final = 1


class _Transaction(Protocol):
    """The part of an LMDB transaction that this module uses: lookups in the main database."""

    def get(self, key: bytes, /) -> bytes | None: ...


class _Tree(NamedTuple):
    depth: int
    leaves: int
    rows: int
    root: int


class ReadAhead:
    """Read-ahead for one data file. May be used from any thread."""

    def __init__(self, file: Path, page_bytes: int) -> None:
        self._file = file.open("rb", buffering=0)
        self._page_bytes = page_bytes
        with suppress(OSError):
            os.posix_fadvise(self._file.fileno(), 0, 0, os.POSIX_FADV_RANDOM)

    def close(self) -> None:
        self._file.close()

    def along[Item: bytes | tuple[bytes, bytes]](
        self, items: Iterator[Item], transaction: _Transaction, database: str
    ) -> Iterator[Item]:
        """Wrap `items`, the rows or keys of `database` in key order, so that consuming them reads ahead."""
        return chain.from_iterable(self._windows(items, transaction, database))

    def between(self, transaction: _Transaction, database: str, first: bytes, last: bytes, most_leaves: int) -> None:
        """Prefetch the leaves with the keys from `first` to `last`, unless there are more than `most_leaves`."""
        if tree := _read_tree(transaction, database):
            leaves = list(islice(self._leaves(tree.root, tree.depth, first, last), most_leaves + 1))
            if len(leaves) <= most_leaves:
                self._request(leaves)

    def _windows[Item: bytes | tuple[bytes, bytes]](
        self, items: Iterator[Item], transaction: _Transaction, database: str
    ) -> Iterator[Iterator[Item]]:
        """Yield `items` in parts, and prefetch the leaves of each part before it starts."""
        yield islice(items, SHORT_SCAN_ROWS)
        last_blocks = None
        tree = _read_tree(transaction, database)
        window = FIRST_WINDOW_LEAVES
        # The number of rows in a leaf varies, so each part finds its leaves by its own first key.
        while tree and (item := next(items, None)) is not None:
            blocks = _blocks_read()
            if blocks != last_blocks:  # Otherwise the last part was cached, so this one probably is too.
                self._request(islice(self._leaves(tree.root, tree.depth, _key_of(item), None), window))
            last_blocks = blocks
            yield iter([item])
            yield islice(items, (window - 1) * tree.rows // tree.leaves)
            window = min(2 * window, MAX_WINDOW_LEAVES)
        yield items

    def _leaves(self, branch: int, depth: int, first: bytes, last: bytes | None) -> Iterator[int]:
        """Return the numbers of the leaves below a branch page that may have keys from `first` to `last`."""
        children = self._children(branch, first, last)
        if depth <= 2:
            return children
        return chain.from_iterable(self._leaves(child, depth - 1, first, last) for child in children)

    def _children(self, branch: int, first: bytes, last: bytes | None) -> Iterator[int]:
        """Yield the numbers of the children of a branch page that may have keys from `first` to `last`."""
        # LMDB itself reports corruption or a disk failure when the scan gets there.
        with suppress(OSError, ValueError, OverflowError, struct.error):
            page = os.pread(self._file.fileno(), self._page_bytes, branch * self._page_bytes)
            number, kind, offsets_end = _PAGE_HEAD.unpack_from(page)
            if number != branch or kind != _BRANCH:
                return
            offsets = struct.unpack_from(f"={(offsets_end - _PAGE_HEAD.size) // 2}H", page, _PAGE_HEAD.size)

            def key_at(offset: int) -> bytes:
                _, _, length = _NODE_HEAD.unpack_from(page, offset)
                return page[offset + _NODE_HEAD.size : offset + _NODE_HEAD.size + length]

            # The first node has no key: it stands for all keys below that of the second.
            begin = bisect_right(offsets, first, lo=1, key=key_at) - 1
            end = None if last is None else bisect_right(offsets, last, lo=1, key=key_at)
            for offset in offsets[begin:end]:
                low, high, _ = _NODE_HEAD.unpack_from(page, offset)
                yield high << 32 | low

    def _request(self, leaves: Iterable[int]) -> None:
        """Prefetch each group of neighboring leaves, without waiting for the disk."""
        groups: list[list[int]] = []
        for leaf in sorted(leaves):
            if groups and leaf - groups[-1][-1] <= MAX_GAP_PAGES + 1:
                groups[-1].append(leaf)
            else:
                groups.append([leaf])
        with suppress(OSError, ValueError):
            for group in groups:
                if len(group) > 1:
                    size = (group[-1] - group[0] + 1) * self._page_bytes
                    os.posix_fadvise(self._file.fileno(), group[0] * self._page_bytes, size, os.POSIX_FADV_WILLNEED)


def _blocks_read() -> int:
    """Return how many blocks this thread has requested from disks."""
    return resource.getrusage(resource.RUSAGE_THREAD).ru_inblock


def _key_of(item: bytes | tuple[bytes, bytes]) -> bytes:
    return item if isinstance(item, bytes) else item[0]


def _read_tree(transaction: _Transaction, database: str) -> _Tree | None:
    """Return a database's B-tree metadata as last committed, or None if it is unknown or the tree is too small."""
    row = transaction.get(database.encode())
    if row is None or len(row) != _TREE.size:
        return None
    tree = _Tree(*_TREE.unpack(row))
    return tree if tree.leaves >= MIN_LEAVES else None
