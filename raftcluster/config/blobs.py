"""Content-addressed storage for values too large for a command, keyed by the SHA-256 of their packed bytes.

A large value is uploaded in parts, each by an idempotent command. It becomes visible with the change that sets a key to
it, and is kept as long as any version of a key refers to it, including versions in the history. An upload that is never
assigned to a key is removed `CONFIG_UPLOAD_SECONDS` of cluster time after its last part arrived.

A whole part would saturate a slow link for too long, so a part may itself arrive in pieces, each of which extends its
row.

Tables
    blobs    digest (32) -> the fields of `Blob`
    parts    digest + number (4) -> `limits.CONFIG_PART_BYTES` bytes, or the remainder in the last part
    uploads  expires (8) + digest -> "", for unreferenced values
    state    "uploading" -> the total size of all unreferenced values

This module is pure: it uses no clock and does no input or output.
"""

from hashlib import sha256
from struct import Struct
from typing import Final, NamedTuple

from raftcluster import codec
from raftcluster.codec import Value
from raftcluster.config import limits
from raftcluster.config.rules import BlobMissing, ValueTooLarge, weigh
from raftcluster.errors import Rejected
from raftcluster.internal import limits as core_limits
from raftcluster.internal.limits import MIB
from raftcluster.internal.machines.machine_parts import NUMBER, put_number, read_number
from raftcluster.machine import ReadTables, Tables

CONFIG_UPLOAD_BYTES: Final = 64 * MIB
"""Maximum total size of the uploaded values that no key refers to yet."""
CONFIG_UPLOAD_SECONDS: Final = 600.0
"""How long, in cluster time, an upload that no key refers to is kept after its last part arrived."""

assert limits.TRANSACTION_BYTES < CONFIG_UPLOAD_BYTES, "The values of the largest transaction can be uploaded."


BLOBS: Final = "blobs"
PARTS: Final = "parts"
UPLOADS: Final = "uploads"
UPLOADING: Final = b"uploading"
DIGEST_BYTES: Final = 32
PART_NUMBER: Final = Struct(">I")
SWEEP: Final = 16  # maximum uploads removed per tick, each with several parts


class Blob(NamedTuple):
    """Metadata of a large value."""

    size: int
    present: int
    """The number of parts that have arrived, fully or partially."""
    items: int
    """The number of items in the value; 0 until it is complete."""
    references: int
    expires: int
    """Expiry in milliseconds of cluster time. Meaningless while the value is referenced."""


def parts_of(packed: bytes) -> list[bytes]:
    """Split a packed value into parts."""
    return [
        packed[start : start + limits.CONFIG_PART_BYTES] for start in range(0, len(packed), limits.CONFIG_PART_BYTES)
    ]


def read_blob(tables: ReadTables, digest: bytes) -> Blob | None:
    """Return the metadata of the large value with this digest, complete or not, or None if it is unknown."""
    row = tables.get(BLOBS, digest)
    return None if row is None else Blob(*codec.unpack(row))


def read_complete(tables: ReadTables, digest: bytes) -> Blob:
    """Return the metadata of the large value with this digest. Raise `BlobMissing` unless it is complete."""
    blob = read_blob(tables, digest)
    if blob is None or not blob.items:
        raise BlobMissing(
            f"the large value {digest.hex()[:16]} is not uploaded, or no more",
            subject="value",
            remedy="upload it again, then set it",
        )
    return blob


def read_packed(tables: ReadTables, digest: bytes) -> bytes:
    """Return the concatenation of the parts stored so far for this digest."""
    return b"".join(part for _, part in _parts(tables, digest))


def add_part(tables: Tables, time: int, digest: Value, size: Value, number: Value, part: Value) -> bool:
    """Store one part of an upload, and return whether the value is complete. Idempotent.

    The part that completes the value is rejected if the assembled parts do not match the digest or are not a packed
    value.
    """
    _check_part(digest, size, number, part, is_whole=True)
    return _store_part(tables, time, digest, size, number, part)


def add_piece(tables: Tables, time: int, digest: Value, size: Value, number: Value, start: Value, piece: Value) -> bool:
    """Like `add_part`, but store only a piece of the part, starting at the offset `start`.

    The piece is ignored if the bytes before it are missing, as happens when the upload has expired.
    """
    _check_part(digest, size, number, piece, is_whole=False)
    if type(start) is not int or not 0 <= start < start + len(piece) <= _part_length(size, number):
        raise Rejected(f"malformed piece of part {number} of a value", subject="value")
    stored = tables.get(PARTS, digest + PART_NUMBER.pack(number)) or b""
    if start > len(stored):
        return False
    return _store_part(tables, time, digest, size, number, stored[:start] + piece + stored[start + len(piece) :])


def _store_part(tables: Tables, time: int, digest: bytes, size: int, number: int, part: bytes) -> bool:
    blob = read_blob(tables, digest)
    if blob is None:
        _add_uploading(tables, size)
        blob = Blob(size, 0, 0, 0, 0)
    elif blob.size != size:
        raise Rejected(f"that value has {blob.size} bytes, not {size}", subject="value")
    if not blob.items:
        key = digest + PART_NUMBER.pack(number)
        present = blob.present + (tables.get(PARTS, key) is None)
        tables.put(PARTS, key, part)
        packed = read_packed(tables, digest) if present == _count_parts(size) else b""
        items = _count_items(packed, digest) if len(packed) == size else 0
        blob = blob._replace(present=present, items=items)
    if not blob.references:
        tables.delete(UPLOADS, NUMBER.pack(blob.expires) + digest)
        blob = blob._replace(expires=time + int(CONFIG_UPLOAD_SECONDS * 1000))
        tables.put(UPLOADS, NUMBER.pack(blob.expires) + digest, b"")
    _put(tables, digest, blob)
    return blob.items > 0


def add_reference(tables: Tables, digest: bytes) -> None:
    """Increment the reference count of a large value. Raise `BlobMissing` unless the value is complete."""
    blob = read_complete(tables, digest)
    if not blob.references:
        tables.delete(UPLOADS, NUMBER.pack(blob.expires) + digest)
        _add_uploading(tables, -blob.size)
    _put(tables, digest, blob._replace(references=blob.references + 1))


def remove_reference(tables: Tables, digest: bytes) -> None:
    """Decrement the reference count of a large value, and remove the value when it reaches zero."""
    blob = read_complete(tables, digest)
    if blob.references > 1:
        _put(tables, digest, blob._replace(references=blob.references - 1))
    else:
        _remove(tables, digest)


def sweep(tables: Tables, time: int) -> None:
    """Remove up to `SWEEP` expired uploads."""
    for key, _ in tables.scan(UPLOADS, stop=NUMBER.pack(time + 1), limit=SWEEP):
        digest = key[NUMBER.size :]
        blob = read_blob(tables, digest)
        assert blob is not None, "an upload lives as long as its expiry"
        tables.delete(UPLOADS, key)
        _add_uploading(tables, -blob.size)
        _remove(tables, digest)


def _check_part(digest: Value, size: Value, number: Value, part: Value, *, is_whole: bool) -> None:
    good = type(digest) is bytes and len(digest) == DIGEST_BYTES and type(part) is bytes
    if not good or type(size) is not int or type(number) is not int or size <= 0:
        raise Rejected("malformed part of a value", subject="value")
    if size > limits.CONFIG_VALUE_BYTES:
        raise ValueTooLarge(f"the value has {size} bytes, more than {limits.CONFIG_VALUE_BYTES}", subject="value")
    if not 0 <= number < _count_parts(size) or (is_whole and len(part) != _part_length(size, number)):
        raise Rejected(f"malformed part {number!a:.20} of a value", subject="value")


def _part_length(size: int, number: int) -> int:
    return min(limits.CONFIG_PART_BYTES, size - number * limits.CONFIG_PART_BYTES)


def _count_items(packed: bytes, digest: bytes) -> int:
    if sha256(packed).digest() != digest:
        raise Rejected(
            "the parts of a value are not what was to be uploaded", subject="value", remedy="upload it again"
        )
    again, items = weigh(codec.unpack(packed))
    if again != packed:
        raise Rejected("the value is not packed as every node packs it", subject="value")
    return items


def _count_parts(size: int) -> int:
    return -(-size // limits.CONFIG_PART_BYTES)


def _add_uploading(tables: Tables, size: int) -> None:
    uploading = read_number(tables, UPLOADING) + size
    if size > 0 and uploading > CONFIG_UPLOAD_BYTES:
        raise Rejected(
            f"{CONFIG_UPLOAD_BYTES} bytes are uploaded and not set to any key",
            subject="value",
            remedy=f"what was given up is removed within {CONFIG_UPLOAD_SECONDS:g} s",
        )
    put_number(tables, UPLOADING, uploading)


def _put(tables: Tables, digest: bytes, blob: Blob) -> None:
    tables.put(BLOBS, digest, codec.pack(list(blob)))


def _remove(tables: Tables, digest: bytes) -> None:
    for key, _ in _parts(tables, digest):
        tables.delete(PARTS, key)
    tables.delete(BLOBS, digest)


def _parts(tables: ReadTables, digest: bytes) -> list[tuple[bytes, bytes]]:
    return tables.scan(PARTS, digest, digest + b"\xff" * (PART_NUMBER.size + 1), limit=core_limits.SCAN_ROWS)
