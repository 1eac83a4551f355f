"""Export files of greylist records: JSON Lines or CSV, with a header, and a trailer that proves the file complete.

In JSON Lines, a file has these lines:

    header       {"raftcluster-greylist": 1, "node": ..., "time_ms": ..., "network4": 24, "network6": 64}
    each record  {"key": ..., "network": ..., "sender": ..., "recipient": ..., "first_ms": ..., "last_ms": ...,
                  "expires_ms": ..., "passed": ..., "counters": [[node, deferred, passed], ...]}
    trailer      {"records": ..., "sha256": ...}

In CSV, the header is `raftcluster-greylist,1,NODE,TIME_MS,NETWORK4,NETWORK6`. It is followed by a line with the names
of the columns, one line per record, and the trailer `end,RECORDS,SHA256`. In both formats, the trailer gives the number
of records and the hash of all bytes before it.

Times are in milliseconds of cluster time. Address bytes that are not valid UTF-8 are escaped as by Python's
`surrogateescape`. For a record that was stored under `privacy`, the network, sender and recipient are empty. In CSV,
text that a spreadsheet would interpret as a formula is prefixed with an apostrophe.
"""

from __future__ import annotations

import csv
import json
import os
import re
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from functools import lru_cache, partial
from hashlib import sha256
from itertools import chain
from json.encoder import encode_basestring_ascii
from struct import error
from types import SimpleNamespace
from typing import Any, BinaryIO, Final, Literal

from raftcluster.codec import Value
from raftcluster.errors import Refusal, Rejected
from raftcluster.internal import limits as core_limits
from raftcluster.internal.incomplete import incomplete
from raftcluster.internal.retries.commitment import Parts
from raftcluster.internal.text_files import decode, not_text
from raftcluster.mail.greylist import limits
from raftcluster.mail.greylist.machine.keys import pack_triplet
from raftcluster.mail.greylist.machine.record import HEAD, NODE, NODE_BYTES, inspect_record
from raftcluster.mail.greylist.machine.rules import key_of, triplet_of
from raftcluster.mail.greylist.records.batch_spool import BatchSpool

Format = Literal["jsonl", "csv"]
MAGIC: Final = "raftcluster-greylist"
VERSION: Final = 1
LINE_CHARACTERS: Final = 16 * limits.ADDRESS_BYTES
"""Maximum length of a line in an export. Enough for any record, even if every character of it is escaped."""
FAULTS_NAMED: Final = 100
"""Maximum number of invalid lines that an import reports individually. Further ones are only counted."""
BATCH_ROWS: Final = 500
"""Maximum number of records in one import command. Matches `machine.record_merge.ROWS_MAX`."""
BATCH_BYTES: Final = 96 * core_limits.KIB
"""Target size of an import command. No further record is added once the packed records reach it."""

_BLOCK_BYTES: Final = 64 * core_limits.KIB
_HEADER: Final = (MAGIC, *"node time_ms network4 network6".split())
_COLUMNS: Final = tuple("key network sender recipient first_ms last_ms expires_ms passed counters".split())
_NO_TRIPLET: Final = ("", "", "")
_JSON_SPACE: Final = " \t\r\n"
_decode_json: Final = json.JSONDecoder().raw_decode
_TRAILER: Final = ("records", "sha256")
_FROM_CSV: Final[dict[str, Callable[[str], Any]]] = {
    **dict.fromkeys((MAGIC, "time_ms", "network4", "network6", "first_ms", "last_ms", "expires_ms", "records"), int),
    "passed": {"yes": True, "no": False}.__getitem__,
    "counters": json.loads,
}
"""Parsers for the CSV columns that are not strings."""
_FORMULA: Final = re.compile(r"""(?:^|(?<=;))(?=['" ]*+[=+@-])""")
"""Matches the start of a formula, including in spreadsheets that split cells at semicolons.

Leading apostrophes count as part of the formula, so that the guarding apostrophe can be removed again on import.
"""
_GUARD: Final = re.compile(r"""(?:^|(?<=;))'(?=['" ]*+[=+@-])""")

Row = tuple[bytes, bytes]
"""A key and a packed record."""
Put = Callable[[list[list[Value]], list[Value] | None], list[int]]
"""The signature of `RecordRows.put`, which merges a batch of records into the cluster's."""


class _KnownFault(ValueError):
    """A fault that says more about a file's first line than that it is not the header of an export."""


def exported(header: dict[str, Value], page: Callable[..., dict[str, Value]], form: Format) -> Iterator[str]:
    """Return the lines of a file with all records that `page(after=...)` returns."""
    if form not in ("jsonl", "csv"):
        raise Rejected(f"unknown format {form!r:.20}", subject="format", remedy="use jsonl or csv")
    return _export_lines(header, page, form)


def _export_lines(header: dict[str, Value], page: Callable[..., dict[str, Value]], form: Format) -> Iterator[str]:
    digest = sha256()
    count = 0
    after = ""
    values = [VERSION, *(header[name] for name in ("node", "time", "network4", "network6"))]
    first = [_line(form, _HEADER, values, MAGIC)]
    if form == "csv":
        first.append(_line(form, _COLUMNS, _COLUMNS))
    for line in first:
        digest.update(_raw(line))
        yield line
    to_line = _json_line if form == "jsonl" else partial(_csv_line, _csv_formatter())
    while True:
        found = page(after=after)
        for key, row in found["rows"]:
            line = to_line(key, row)
            digest.update(_raw(line))
            count += 1
            yield line
        after = found["next"]
        if not after:
            break
    yield _line(form, _TRAILER, [count, digest.hexdigest()], "end")


def loaded(
    path: str | os.PathLike[str],
    here: dict[str, Value],
    put: Put,
    author: str,
    reason: str,
    strict: bool = False,
    progress: Callable[[str], None] | None = None,
) -> dict[str, Value]:
    """Import a file written by `exported`. See `Records.load` for the result, the errors and the other arguments.

    `here` holds this cluster's prefix lengths, and `put` merges a batch of records into the cluster's.
    """
    warnings: list[str] = []
    faults = 0

    def on_fault(fault: Rejected) -> None:
        nonlocal faults
        if strict:
            raise fault
        faults += 1
        if faults <= FAULTS_NAMED:
            warnings.append(fault.message)

    report = progress or (lambda text: None)
    # Nothing is merged before the whole file is checked. Keeping its batches is much cheaper than parsing it again.
    with _opened(path) as file, BatchSpool() as spool:
        for batch in _batches(_read(file, here, on_fault)):
            spool.add(batch)
            report(f"{spool.records} records read")
        records = spool.records
        if warnings and not records:
            raise Rejected(warnings[0], subject=warnings[0].partition(":")[0], remedy="nothing was imported")
        why = [f"{records} records of {os.path.basename(path)}"[:200], author, reason]
        batches = spool.batches() if spool.has_all else _read_again(file, here)
        counts = _put_batches(batches, put, why, lambda done: report(f"{done} of {records} records imported"))
    if faults > FAULTS_NAMED:
        warnings.append(f"and {faults - FAULTS_NAMED} more lines")
    if not warnings:
        return {"records": records, **counts}
    raise incomplete(
        {"records": records, **counts, "warnings": warnings},
        f"{path} was edited or truncated, so only its {records} intact records were imported: {'; '.join(warnings)}",
        subject=os.fspath(path),
        remedy="import an intact export; importing a record twice is harmless",
    )


def import_command(rows: list[list[Value]], why: Sequence[Value] | None, node: str) -> list[Value]:
    """Return the command by which `node` merges rows. `why` is (description, author, reason) for the audit trail."""
    origin = None if why is None else [why[0], why[1], node, why[2]]
    return ["import", rows, origin]


def put_all(rows: Iterable[Row], put: Put, why: list[Value] | None, on_batch: Callable[[int], None]) -> dict[str, int]:
    """Merge rows in commands of bounded size. Return the counts of `joined`, `expired` and `forgotten` rows.

    After each command, `on_batch` is called with the number of rows so far.
    """
    return _put_batches(_batches(rows), put, why, on_batch)


def _put_batches(
    batches: Iterable[list[list[Value]]], put: Put, why: list[Value] | None, on_batch: Callable[[int], None]
) -> dict[str, int]:
    total = [0, 0, 0]
    with Parts("the import") as parts:
        for batch in batches:
            total = [before + more for before, more in zip(total, put(batch, why), strict=True)]
            parts.has_begun = True
            why = None
            on_batch(sum(total))
    return dict(zip(("joined", "expired", "forgotten"), total, strict=True))


def shown(key: bytes, row: bytes) -> dict[str, Value]:
    """Return a record as a dictionary, with the keys that it has in JSON Lines."""
    first, last, expires, passed, nodes = HEAD.unpack_from(row)
    end = HEAD.size + nodes * NODE.size
    network, sender, recipient = _triplet_texts(row[end:])
    return {
        "key": key.hex(),
        "network": network,
        "sender": sender,
        "recipient": recipient,
        "first_ms": first,
        "last_ms": last,
        "expires_ms": expires,
        "passed": passed,
        "counters": [*map(list, _counters(row[HEAD.size : end]))],
    }


def _triplet_texts(packed: bytes) -> tuple[str, str, str]:
    network, sender, recipient = triplet_of(packed) or (b"", b"", b"")
    return _text(network), _text(sender), _text(recipient)


@lru_cache(maxsize=1_024)  # Most records have one of a few sets of counters.
def _counters(packed: bytes) -> tuple[tuple[str, int, int], ...]:
    return tuple((_text(node.rstrip(b"\0")), deferred, passed) for node, deferred, passed in NODE.iter_unpack(packed))


@lru_cache(maxsize=1_024)
def _json_counters(packed: bytes) -> str:
    return json.dumps(_counters(packed))


def _json_line(key: bytes, row: bytes) -> str:
    """Return the same data as `shown`, as a JSON line. Skipping the dictionary makes this about twice as fast."""
    first, last, expires, passed, nodes = HEAD.unpack_from(row)
    end = HEAD.size + nodes * NODE.size
    network, sender, recipient = map(encode_basestring_ascii, _triplet_texts(row[end:]))
    return (
        f'{{"key": "{key.hex()}", "network": {network}, "sender": {sender}, "recipient": {recipient}, '
        f'"first_ms": {first}, "last_ms": {last}, "expires_ms": {expires}, "passed": {"true" if passed else "false"}, '
        f'"counters": {_json_counters(row[HEAD.size : end])}}}\n'
    )


def _csv_line(to_csv: Callable[[Iterable[object]], str], key: bytes, row: bytes) -> str:
    """Return the same data as `shown`, as a line of CSV."""
    first, last, expires, passed, nodes = HEAD.unpack_from(row)
    end = HEAD.size + nodes * NODE.size
    texts = map(_guarded, _triplet_texts(row[end:]))
    counters = _csv_counters(row[HEAD.size : end])
    return to_csv((key.hex(), *texts, first, last, expires, "yes" if passed else "no", counters))


@lru_cache(maxsize=1_024)
def _csv_counters(packed: bytes) -> str:
    return _guarded(_json_counters(packed))


def _csv_formatter() -> Callable[[Iterable[object]], str]:
    """Return a function that formats cells as a line of CSV. `writerow` returns the result of its file's `write`."""
    echo: Any = SimpleNamespace(write=str)
    return csv.writer(echo, lineterminator="\n").writerow


def _lines(file: BinaryIO) -> Iterator[tuple[int, str]]:
    """Yield each line, including its line feed, with its number. Skip blank lines and comments.

    An overlong line is truncated, and has no line feed. Bytes that are not valid UTF-8 belong to addresses.
    """
    blocks = iter(partial(file.read, _BLOCK_BYTES), b"")
    number = 1
    rest = ""
    is_reported = False
    for piece in chain(decode(blocks, file.name, "surrogateescape"), ["\n"]):
        *lines, rest = (rest + piece).split("\n")
        for line in lines:
            if is_reported:
                is_reported = False
            elif len(line) >= LINE_CHARACTERS:
                yield number, line[:LINE_CHARACTERS]
            elif (text := line.strip().rstrip(",;")) and not text.startswith("#"):  # Spreadsheets pad short rows.
                yield number, text + "\n"
            number += 1
        if len(rest) >= LINE_CHARACTERS:  # The line may never end, so it is reported now.
            if not is_reported:
                yield number, rest[:LINE_CHARACTERS]
            is_reported = True
            rest = ""


@contextmanager
def _opened(path: str | os.PathLike[str]) -> Iterator[BinaryIO]:
    try:
        with open(path, "rb") as file:
            yield file
    except OSError as error:
        text = f"{path}: {error.strerror or error}"
        raise Refusal(text, subject=os.fspath(path), remedy="specify a readable file") from error


def _read_again(file: BinaryIO, here: dict[str, Value]) -> Iterator[list[list[Value]]]:
    """Return the batches of a file whose faults have already been reported."""
    if not file.seekable():
        remedy = "import a file, or set TMPDIR to a folder with room for half the export"
        raise Refusal("the temporary folder cannot hold the records of this pipe", subject="TMPDIR", remedy=remedy)
    file.seek(0)
    return _batches(_read(file, here, lambda _: None))


def _read(file: BinaryIO, here: dict[str, Value], on_fault: Callable[[Rejected], None]) -> Iterator[Row]:
    """Yield the intact records, and call `on_fault` for each invalid line.

    `here` holds this cluster's prefix lengths. Raises `Rejected` if the header is invalid.
    """
    digest = sha256()
    count = 0
    number = 0
    form: Format = "jsonl"
    ended = False
    for place, (number, line) in enumerate(_lines(file)):
        if place == 0 and "\0" in line:
            raise not_text(file.name, number)
        if ended:
            on_fault(_line_error(number, "there is more data after the last line"))
        try:
            if not line.endswith("\n"):
                raise _KnownFault("is cut, or longer than any record")
            if place == 0:
                form = "jsonl" if line.startswith("{") else "csv"
                _check_header(_values(form, _HEADER, line, MAGIC), here)
            elif form == "csv" and line.startswith(("key", '"key"')):
                if _cells(line) != list(_COLUMNS):
                    raise _line_error(number, "the columns differ from those of an export")
            elif line.startswith(('{"records"', "end", '"end"')):
                ended = True
                written, checksum = _values(form, _TRAILER, line, "end")
                if [written, checksum] != [count, digest.hexdigest()]:
                    raise ValueError(
                        "the checksum differs, so the file was changed: "
                        f"it had {written!r:.20} records, and has {count}"
                    )
            else:
                yield _record(*_values(form, _COLUMNS, line))
                count += 1
        except (ValueError, TypeError, LookupError, error, RecursionError) as wrong:
            reason = str(wrong) if type(wrong) in (ValueError, _KnownFault) else "is not a record"
            if place > 0:
                on_fault(_line_error(number, reason))
            elif isinstance(wrong, _KnownFault):
                raise _line_error(number, reason) from wrong
            else:
                remedy = "nothing was imported; `greylist move-in` reads plain CSV and the files of other greylisters"
                raise _line_error(number, "is not the header of a greylist export", remedy) from wrong
        digest.update(_raw(line))
    if not ended:
        on_fault(_line_error(number + 1, "the last line is missing: the file is truncated"))


def _check_header(values: list[Any], here: dict[str, Value]) -> None:
    version, _, _, *networks = values
    if version != VERSION:
        raise _KnownFault(f"is of version {version!r:.20}, not {VERSION}")
    for name, there in zip(("network4", "network6"), networks, strict=True):
        if there != here[name]:
            raise Rejected(
                f"line 1: the records use /{there} networks, but this cluster uses /{here[name]}",
                subject=name,
                remedy=f"set the greylist's {name} to {there} first; nothing was imported",
            )


def _record(
    key: str,
    network: str,
    sender: str,
    recipient: str,
    first: int,
    last: int,
    expires: int,
    passed: bool,
    counters: Any,
) -> Row:
    if not (type(first) is type(last) is type(expires) is int and type(passed) is bool):
        raise ValueError("has times that are not numbers, or `passed` is neither true nor false")
    packed = (
        pack_triplet(_raw(network), _raw(sender), _raw(recipient))
        if (network, sender, recipient) != _NO_TRIPLET
        else b""
    )
    if ("'" in sender or "'" in recipient) and key_of(packed).hex() != key:  # Older versions did not guard formulas.
        packed = pack_triplet(*(_raw(_GUARD.sub("", each)) for each in (network, sender, recipient)))
    nodes = [_packed_counter(*each) for each in counters]
    row = b"".join((HEAD.pack(first, last, expires, passed, len(nodes)), *nodes, packed))
    packed_key = bytes.fromhex(key)
    inspect_record(packed_key, row)
    return packed_key, row


@lru_cache(maxsize=1_024, typed=True)
def _packed_counter(node: str, deferred: int, passed: int) -> bytes:
    label = _raw(node)
    if not (type(deferred) is type(passed) is int and len(label) <= NODE_BYTES and label.strip(b"\0")):
        raise ValueError("has a counter without a valid node, or one that is not a number")
    return NODE.pack(label, deferred, passed)


def _batches(rows: Iterable[Row]) -> Iterator[list[list[Value]]]:
    batch: list[list[Value]] = []
    size = 0
    for key, row in rows:
        batch.append([key, 0, row])
        size += len(row)
        if len(batch) == BATCH_ROWS or size >= BATCH_BYTES:
            yield batch
            batch = []
            size = 0
    if batch:
        yield batch


def _line(form: Format, names: Sequence[str], values: Sequence[Any], tag: str = "") -> str:
    """Format a line that is not a record. In CSV, a header or trailer begins with its `tag`."""
    if form == "jsonl":
        return json.dumps(dict(zip(names, values, strict=True))) + "\n"
    cells = [_guarded(each) if type(each) is str else each for each in values]
    return _csv_formatter()([tag, *cells] if tag else cells)


def _guarded(cell: str) -> str:
    """Put an apostrophe before each formula in the cell."""
    is_harmless = cell[:1].isalnum() and ";" not in cell  # This is much faster than the regular expression.
    return cell if is_harmless else _FORMULA.sub("'", cell)


def _values(form: Format, names: Sequence[str], line: str, tag: str = "") -> list[Any]:
    """Parse a line of an export, and return its values.

    Raises `ValueError`, `TypeError` or `LookupError` for any other line.
    """
    if form == "jsonl":
        found, end = _decode_json(line)  # This takes half as long as `json.loads`.
        if line[end:].strip(_JSON_SPACE) or type(found) is not dict:
            raise ValueError("is not a record")
        if len(found) != len(names):
            raise ValueError("does not have the fields of a record")
        return [*map(found.__getitem__, names)]
    cells = _cells(line)
    if tag and cells.pop(0) != tag:
        raise ValueError(f"does not begin with {tag}")
    if len(cells) != len(names):
        raise ValueError(f"has {len(cells)} columns, not {len(names)}")
    return [_from_cell(name, cell) for name, cell in zip(names, cells, strict=True)]


def _from_cell(name: str, cell: str) -> Any:
    try:
        return _FROM_CSV.get(name, str)(cell)
    except ValueError, KeyError:
        problem = f"has {cell!r:.40} in the column {name}, which an export never has; a spreadsheet may have changed it"
        raise ValueError(problem) from None


def _cells(line: str) -> list[str]:
    """Return the cells of a line of CSV, which a spreadsheet may have saved with semicolons or tabs."""
    first = line.partition(",")[0]
    try:
        (cells,) = csv.reader([line], delimiter="\t" if "\t" in first else ";" if ";" in first else ",", strict=True)
    except csv.Error as wrong:
        raise ValueError(f"is not valid CSV: {wrong}") from wrong
    return cells


def _text(part: bytes) -> str:
    return part.decode("utf-8", "surrogateescape")


def _raw(text: Any) -> bytes:
    if type(text) is not str:
        raise ValueError("has an address or a node that is not a string")
    return text.encode("utf-8", "surrogateescape")


def _line_error(number: int, problem: str, remedy: str = "nothing was imported") -> Rejected:
    return Rejected(f"line {number}: {problem}", subject=f"line {number}", remedy=remedy)
