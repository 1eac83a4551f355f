"""Importer for postgrey's databases and whitelists.

    postgrey.db           network/sender/recipient -> first,last    (the times of the first and the last attempt)
    postgrey_clients.db   address -> passes,last                    (the number of passes, and the time of the last)

A triplet has passed if its two times are at least the delay apart. With `--privacy` each key is replaced by its SHA-1.
"""

import os
import re
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Final

from raftcluster.errors import Rejected
from raftcluster.internal.system.file_status import exists, is_dir
from raftcluster.internal.throttling.progress import counted
from raftcluster.mail.greylist.importers import berkeley_db, postgrey_options
from raftcluster.mail.greylist.importers.inventory import ROW_ERRORS, Inventory
from raftcluster.mail.greylist.importers.sources import opened, text_blocks, text_lines
from raftcluster.mail.greylist.inherited.key_schemes import KeyScheme, inherited_key

_TRIPLET: Final = re.compile(rb"([0-9a-f.:]+)(/32|/128)?/(|[^@]*@[^/]*|[^/]*)/(.+)")
_VALUE: Final = re.compile(rb"(\d{1,11}),(\d{1,11})(?:,.*)?")
_HASH: Final = re.compile(rb"[0-9a-f]{40}")
_PASSES_MAX: Final = 10**8
"""Upper bound for a count of passes. If a row's first number is at least this large, it is a timestamp."""


def read(sources: list[str], config: Path | None, progress: Callable[[str], None]) -> Inventory:
    """Read postgrey's database directories, database files or dumps into an inventory."""
    found = Inventory()
    paths = [Path(each) for each in sources]
    options = postgrey_options.find(paths[0] if paths else None, config, found)
    postgrey_options.translate(options, found)
    paths = paths or [postgrey_options.directory_of(options)]
    for path in paths:
        for key, value in counted(berkeley_db.from_dump(_dump(path, found), found.skip_row), progress, "rows read"):
            try:
                _add_row(key, value, found)
            except ROW_ERRORS as error:
                found.skip_row(key, error)
    near = [each if is_dir(each) else each.parent for each in ([config] if config else []) + paths]
    for about in ("client", "recipient"):
        found.lists += [(path, about) for path in _whitelists(options.get(f"whitelist-{about}s", []), about, near)]
    widths = found.setting("network4"), found.setting("network6")
    if found.inherited:
        found.scheme = KeyScheme("postgrey-privacy", *widths)
        found.notes.append(
            "postgrey --privacy stores only hashes: matching mail is recognized, but the records cannot be listed. "
            "Clients that were not exempt yet count their passes from zero."
        )
    elif any(sender.startswith((b"#@", b"srs0", b"srs1")) for _, sender, _, _ in found.triplets):
        found.scheme = KeyScheme("postgrey", *widths)
    if found.clients:
        found.notes.append(
            "postgrey exempts single addresses that have passed often enough; here their networks are exempt."
        )
    return found


def _dump(path: Path, found: Inventory) -> Iterator[str]:
    if is_dir(path):
        path /= "postgrey.db"
    if berkeley_db.is_database(path):
        clients = path.with_name("postgrey_clients.db")
        files = [path, clients] if clients != path and exists(clients) else [path]
        found.sources += map(str, files)
        yield from berkeley_db.to_dump(files)
        return
    with opened(path) as file:
        if not any("HEADER=END" in block for block in text_blocks(file, path, "surrogateescape")):
            remedy = "specify its --dbdir, or a file with the output of db_dump"
            raise Rejected(f"{path} is not a postgrey database", subject=str(path), remedy=remedy)
        found.sources.append(str(path))
        yield from text_lines(file, path, "surrogateescape")


def _add_row(key: bytes, value: bytes, found: Inventory) -> None:
    numbers = _VALUE.fullmatch(value)
    if numbers is None:
        raise ValueError("its value is not two numbers")
    first = int(numbers[1])
    last = int(numbers[2])
    if first < _PASSES_MAX and b"@" not in key:
        _add_client(key, first, last, found)
        return
    seen = (first, last, last - first >= found.setting("delay"))
    if triplet := _TRIPLET.fullmatch(key):
        address, whole, sender, recipient = triplet.groups()
        width = "" if whole else f"/{found.setting('network6' if b':' in address else 'network4')}"
        found.triplets.append((address.decode() + width, sender, recipient, seen))
    elif _HASH.fullmatch(key):
        found.inherited.append((inherited_key(key), seen))
    else:
        raise ValueError("it is not network/sender/recipient")


def _add_client(key: bytes, passes: int, last: int, found: Inventory) -> None:
    is_exempt = 0 < found.setting("auto_allow") <= passes
    if not _HASH.fullmatch(key):
        found.clients.append((key.decode(), passes, is_exempt, last))
    elif is_exempt:
        found.inherited.append((inherited_key(key), (last, last, True)))


def _whitelists(named: list[str], about: str, near: list[Path]) -> list[Path]:
    """Return the whitelist files that postgrey's options specify, or else the default ones.

    If a specified file is missing or inaccessible, as when it is on another host, a file of the same name in one of the
    directories `near` is used instead.
    """
    if named:
        return [
            next(filter(os.path.exists, (path, *(place / path.name for place in near))), path)
            for path in map(Path, named)
        ]
    names = [f"{prefix}whitelist_{about}s{suffix}" for prefix in ("", "postgrey_") for suffix in ("", ".local")]
    for directory in (*near, *(postgrey_options.ETC / name for name in ("postgrey", "postfix"))):
        if files := [directory / name for name in names if exists(directory / name)]:
            return files
    return []
