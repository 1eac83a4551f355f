"""Storage of imported list files in the replicated tables.

A file may be larger than a log entry, but must take effect atomically. Each *version* of it is therefore uploaded in
parts, and one small command then swaps it in for the previous version. A part is one row, so 100,000 entries take only
a few dozen writes.

Tables
    files     name -> [version, number of entries, size in bytes, author, node, time]
    uploads   version -> [number of parts, number of entries, size in bytes, time of the last part]
              The row is deleted when the version is imported, or after the upload has been abandoned.
    parts     version + part number (8 bytes) -> `FilePart`
"""

from __future__ import annotations

import re
from typing import Final, NamedTuple

from raftcluster import codec
from raftcluster.codec import Value
from raftcluster.errors import Rejected, TryAgain
from raftcluster.internal import limits as core_limits
from raftcluster.internal.error_classes import rejected_for_now
from raftcluster.internal.machines.machine_parts import NUMBER, check_row
from raftcluster.machine import ReadTables, Tables
from raftcluster.mail.greylist import limits
from raftcluster.mail.greylist.lists import rules

LIST_FILES: Final = 100
"""Maximum number of imported list files. The same limit applies separately to uploads in progress."""
LIST_FILE_PARTS: Final = 256
"""Maximum number of parts in a list file. Enough for the largest file."""
LIST_UPLOAD_SECONDS: Final = 600.0
"""An upload is considered abandoned if no new part arrives for this long, in cluster time."""


FILES: Final = "files"
UPLOADS: Final = "uploads"
PARTS: Final = "parts"
TABLES: Final = (FILES, UPLOADS, PARTS)

_VERSION: Final = re.compile(r"[0-9a-f]{32}")


class ListFile(NamedTuple):
    """An imported file."""

    name: str
    version: str
    """The id of this upload of the file: 32 random hexadecimal digits."""
    entries: int
    size: int
    author: str
    node: str
    time: int
    """The time of the file's last change, in milliseconds of cluster time."""


class FilePart(NamedTuple):
    """One uploaded part of a file, whose entries all have the same effect and kind."""

    effect: str
    kind: str
    patterns: list[str]
    """The patterns in normal form, with their domains in ASCII."""
    comments: list[str]


class _Upload(NamedTuple):
    parts: int
    entries: int
    size: int
    time: int


def read_files(tables: ReadTables) -> list[ListFile]:
    """Return the imported files in the order of their names."""
    return [ListFile(key.decode(), *codec.unpack(row)) for key, row in tables.scan(FILES, limit=LIST_FILES)]


def can_name_part(version: str, number: int) -> bool:
    """Return True if `version` and `number` are well-formed as the key of a part."""
    return _VERSION.fullmatch(version) is not None and 0 <= number < 256**NUMBER.size


def read_part(tables: ReadTables, version: str, number: int) -> bytes | None:
    return tables.get(PARTS, version.encode() + NUMBER.pack(number))


def read_parts(tables: ReadTables, version: str) -> list[bytes]:
    """Return all parts of a version. They stay packed, so that the tick thread only has to copy them."""
    rows: list[bytes] = []
    while (row := read_part(tables, version, len(rows))) is not None:
        rows.append(row)
    return rows


def upload(tables: Tables, time: int, version: str, number: int, part: Value) -> None:
    """Store the next part of an upload. Raises `Rejected` if it is malformed, out of order or over a limit."""
    entries = len(to_part(part).patterns)
    row = codec.pack(part)
    uploads = _sweep_uploads(tables, time)
    before = uploads.get(version, _Upload(0, 0, 0, time))
    if not _VERSION.fullmatch(version) or number != before.parts or read_part(tables, version, number) is not None:
        raise interrupted_upload()
    uploads[version] = _Upload(number + 1, before.entries + entries, before.size + len(row), time)
    size = sum(each.size for each in uploads.values())
    if len(uploads) > LIST_FILES or number >= LIST_FILE_PARTS or size > limits.LIST_FILES_BYTES:
        raise Rejected(
            "the files that are being imported are too large",
            subject="greylist lists",
            remedy=f"shorten the file, or try again in {LIST_UPLOAD_SECONDS:.0f} s",
        )
    tables.put(PARTS, version.encode() + NUMBER.pack(number), row)
    tables.put(UPLOADS, version.encode(), codec.pack(uploads[version]))


def replace(tables: Tables, time: int, name: str, previous: str, version: str, author: str, node: str) -> None:
    """Replace version `previous` of a file with the uploaded `version`.

    An empty `previous` means that the file is new, and an empty `version` removes the file.
    """
    check_name(name)
    files = {each.name: each for each in read_files(tables)}
    if (files.pop(name).version if name in files else "") != previous:
        error = Rejected(f"the file {name} was changed meanwhile", subject=name, remedy="try again")
        error.code = "revision-mismatch"
        raise error
    if previous:
        _delete_parts(tables, previous)
        tables.delete(FILES, name.encode())
    if not version:
        return
    uploaded = _sweep_uploads(tables, time).get(version)
    if uploaded is None:
        raise interrupted_upload()
    files[name] = ListFile(name, version, uploaded.entries, uploaded.size, author, node, time)
    for what, total, most in (
        ("files", len(files), LIST_FILES),
        ("entries in files", sum(each.entries for each in files.values()), limits.LIST_FILES_ENTRIES),
        ("bytes in files", sum(each.size for each in files.values()), limits.LIST_FILES_BYTES),
    ):
        if total > most:
            raise Rejected(f"the lists take {most} {what}, not {total}", subject=name, remedy="shorten or drop a file")
    tables.delete(UPLOADS, version.encode())
    tables.put(FILES, name.encode(), codec.pack(files[name][1:]))


def check_name(name: str) -> None:
    """Raise `Rejected` unless `name` is a valid name for a list file."""
    if not (rules.is_printable(name) and 0 < len(name.encode()) <= core_limits.NAME_BYTES):
        raise Rejected(
            f"a file's name has 1 to {core_limits.NAME_BYTES} printable bytes, not {name!a:.80}", subject="name"
        )


def to_part(value: Value) -> FilePart:
    """Decode the file part in a command. Raises `Rejected` if it is malformed.

    Pattern syntax is not validated, because that would stall the log. A malformed pattern matches nothing.
    """
    match value:
        case [effect, kind, list(patterns), list(comments)] if len(patterns) == len(comments):
            rules.check_effect(effect, kind)
            if (
                set(map(type, patterns + comments)) == {str}
                and max(map(len, patterns)) <= rules.PATTERN_BYTES
                and max(map(len, comments)) <= rules.COMMENT_CHARACTERS
            ):
                return FilePart(effect, kind, patterns, comments)
    raise Rejected("malformed part of a file", subject="greylist lists")


def inspect(table: str, key: bytes, value: bytes) -> None:
    """Raise an exception if a row of the `files`, `uploads` or `parts` table is corrupt."""
    row = codec.unpack(value)
    if table == FILES:
        check_name(key.decode())
        check_row(row, str, int, int, str, str, int)
    elif table == UPLOADS:
        check_row(row, int, int, int, int)
    else:
        to_part(row)


def _sweep_uploads(tables: Tables, time: int) -> dict[str, _Upload]:
    """Delete abandoned uploads, and return the remaining ones by version."""
    uploads = {}
    for key, row in tables.scan(UPLOADS, limit=LIST_FILES):
        found = _Upload(*codec.unpack(row))
        if time < found.time + 1000 * LIST_UPLOAD_SECONDS:
            uploads[key.decode()] = found
        else:
            _delete_parts(tables, key.decode())
            tables.delete(UPLOADS, key)
    return uploads


def _delete_parts(tables: Tables, version: str) -> None:
    for number in range(len(read_parts(tables, version))):
        tables.delete(PARTS, version.encode() + NUMBER.pack(number))


def interrupted_upload() -> TryAgain:
    """Return the error for an upload whose earlier parts are gone."""
    text = "the upload of the file was interrupted"
    return rejected_for_now(Rejected.code, text, subject="greylist lists", remedy="import it again")
