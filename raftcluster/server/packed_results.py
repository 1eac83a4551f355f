"""Packs the results of calls, on the threads that have made them. This module is pure.

msgpack walks a result many times as fast as `plain` can, so only what msgpack does not know is converted in Python.
Whatever cannot be packed that way, such as a string with surrogates, goes through `plain`. `packed_answer` then wraps
or refuses it. In either form, the answer shares nothing mutable with the result.
"""

from collections.abc import Iterator
from contextlib import suppress
from typing import Any, Final

from raftcluster import codec
from raftcluster.calls.call import SocketCall
from raftcluster.calls.protocol import NOT_PACKABLE, PAGE, TABLE, Packed
from raftcluster.codec import Value
from raftcluster.internal import limits
from raftcluster.internal.records import plain, plain_shell

PAGE_BYTES: Final = 64 * limits.KIB
"""Size at which a PAGE ends. The client unpacks one page while the node packs the next."""

_pack_plain: Final = codec.converting_packer(None)
_pack_records: Final = codec.converting_packer(plain_shell)


def sendable(call: SocketCall, result: Any, *, may_be_table: bool = False) -> Value:
    """Return a result or a stream's item in a form that `packed_answer` takes."""
    if type(result) is Packed:
        return result
    try:
        if call.api is None:  # An application's dict may have a tuple as a key, which no client could unpack.
            # A client unpacks only so many levels, which include the frame, the message and an empty innermost list.
            # The three lists reserve those. Their headers are cut off again.
            return Packed(_pack_plain([[[result]]])[3:])
        if may_be_table and (fields := _shared_fields(result)):
            return Packed(_pack_records([fields, list(map(list, zip(*result, strict=True)))]), TABLE)
        return Packed(_pack_records(result))
    except NOT_PACKABLE:
        return plain(result)


def in_pages(items: list[Any]) -> Iterator[Any]:
    """Yield the items of a listing as pages. An item that needs `plain` is yielded by itself."""
    fields = _shared_fields(items)
    start = 0
    while start < len(items):
        rows: list[bytes] = []
        size = 0
        with suppress(*NOT_PACKABLE):
            for index in range(start, len(items)):
                rows.append(row := _pack_records(list(items[index]) if fields else items[index]))
                size += len(row)
                if size >= PAGE_BYTES:
                    break
        yield Packed(codec.join([codec.pack(fields), codec.join(rows)]), PAGE) if rows else items[start]
        start += len(rows) or 1


def _shared_fields(result: Any) -> tuple[str, ...] | None:
    """Return the names of the fields if `result` is a list of named tuples of one type, and otherwise None."""
    if type(result) is not list or not result or not isinstance(result[0], tuple) or len(set(map(type, result))) > 1:
        return None
    return getattr(result[0], "_fields", None)
