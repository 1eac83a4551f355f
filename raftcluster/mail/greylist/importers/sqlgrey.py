"""Importer for sqlgrey's tables, configuration and whitelists.

The table `connect` holds the waiting triplets. For mail that has passed, sqlgrey stores no recipient: `from_awl` has
the client and sender, and `domain_awl` has the client and domain. The rows of these two tables become inherited
records.
"""

import os
import re
import sqlite3
from collections.abc import Callable, Iterator
from contextlib import closing, suppress
from functools import partial
from pathlib import Path
from typing import Final

from raftcluster.errors import Rejected
from raftcluster.internal.system.file_status import exists
from raftcluster.internal.throttling.progress import counted
from raftcluster.mail.greylist.importers import sql_dump
from raftcluster.mail.greylist.importers.inventory import (
    ROW_ERRORS,
    Inventory,
    to_client,
    to_time,
)
from raftcluster.mail.greylist.importers.sources import head_of, opened, read_options, text_blocks
from raftcluster.mail.greylist.inherited.key_schemes import SQLGREY_NONE, KeyScheme, inherited_key
from raftcluster.mail.greylist.machine.rules import network_of
from raftcluster.mail.greylist.machine.settings import DAY, HOUR, MINUTE

CONFIG: Final = Path("/etc/sqlgrey/sqlgrey.conf")
_HOME: Final = Path("/var/lib/sqlgrey")
_REMEDY: Final = (
    "specify its SQLite file, or a file with the output of `mysqldump sqlgrey` or `pg_dump --format=plain sqlgrey`"
)
_OWN_TABLE: Final = re.compile(r"(?:TABLE|EXISTS|INTO|COPY) \S*(?:_awl|connect)\b", re.IGNORECASE)
_ZONE: Final = re.compile(r"SET TIME_ZONE='([-+][\d:]+)'")
_TIMES: Final = {"reconnect_delay": ("delay", MINUTE), "max_connect_age": ("window", HOUR), "awl_age": ("life", DAY)}
_TABLES: Final = {
    "connect": "sender_name sender_domain src rcpt first_seen",
    "from_awl": "sender_name sender_domain src first_seen last_seen",
    "domain_awl": "sender_domain src first_seen last_seen",
    "optin_domain": "domain",
    "optin_email": "email",
    "optout_domain": "domain",
    "optout_email": "email",
}


def read(sources: list[str], config: Path | None, progress: Callable[[str], None]) -> Inventory:
    """Read sqlgrey's SQLite files or SQL dumps into an inventory."""
    found = Inventory(defaults={"delay": 5 * MINUTE, "window": DAY, "life": 60 * DAY, "network4": 24, "network6": 64})
    options = _configure(config or CONFIG, found) if config or exists(CONFIG) else {}
    found.port = re.split("[:/]", options.get("unix") or options.get("inet", "2501"))[-1]
    if not sources and options.get("db_type") != "SQLite":
        raise Rejected("sqlgrey's database was not specified", subject="source", remedy=_REMEDY)
    for source in sources or [str(_HOME / options.get("db_name", "sqlgrey"))]:
        found.sources.append(source)
        for table, row in counted(_rows(Path(source), found), progress, "rows read"):
            try:
                if table.startswith("opt"):
                    _add_opt_entry(table, row, options.get("optmethod", "none"), found)
                else:
                    _add_row(table, row, found)
            except ROW_ERRORS as error:
                found.skip_row(f"{table} {' '.join(row.values())}", error)
    if found.inherited:
        found.scheme = KeyScheme("sqlgrey", found.setting("network4"), found.setting("network6"))
        found.notes.append(
            "sqlgrey does not store the recipients of mail that has passed: "
            "its senders and domains pass for all recipients, and are listed after their next mail."
        )
    return found


def _configure(config: Path, found: Inventory) -> dict[str, str]:
    found.sources.append(str(config))
    options = {
        name: value.strip()
        for name, value in re.findall(r"^[ \t]*(\w+)[ \t]*=([^#\n]*)", read_options(config), re.MULTILINE)
    }
    for name, value in options.items():
        match name, value:
            case _ if name in _TIMES and value.isdecimal():
                setting, unit = _TIMES[name]
                found.settings[setting] = int(value) * unit
            case "greymethod", "full":
                found.settings |= {"network4": 32, "network6": 128}
            case "optmethod", "optin":
                found.settings["recipients"] = "opted-in"
            case "prepend", "0":
                found.settings["header"] = ""
            case _ if name in _TIMES:
                found.skip(f"{name} = {value}", "it is not an integer")
            case ("discrimination" | "connect_src_throttle" | "group_domain_level" | "reject_code", _) if value not in (
                "0",
                "off",
            ):
                found.skip(f"{name} = {value}", "there is no such setting")
    names = [f"clients_{kind}_whitelist{suffix}" for kind in ("ip", "fqdn") for suffix in ("", ".local")]
    directory = Path(options.get("conf_dir", config.parent))
    if not os.path.exists(directory) and any(exists(config.parent / name) for name in names):
        directory = config.parent  # It has copies of files that are on another host, or that this user cannot access.
    found.lists = [(directory / name, "client") for name in names if exists(directory / name)]
    return options


def _rows(path: Path, found: Inventory) -> Iterator[tuple[str, dict[str, str]]]:
    with opened(path) as file:
        head = head_of(file)
        if head.startswith(b"SQLite format 3"):
            yield from _sqlite_rows(path)
            return
        blocks = partial(text_blocks, file, path, "surrogateescape")
        if head.startswith(b"PGDMP") or not any(map(_OWN_TABLE.search, blocks())):
            raise Rejected(f"{path} contains no sqlgrey tables in SQL format", subject=str(path), remedy=_REMEDY)
        zone = next((each[1] for each in map(_ZONE.search, blocks()) if each), "")
        for table, values in sql_dump.rows(blocks(), found.skip_row):
            if table in _TABLES:
                row = dict(zip(_TABLES[table].split(), values.values(), strict=False)) if "0" in values else values
                yield table, {name: value + zone if name.endswith("_seen") else value for name, value in row.items()}


def _sqlite_rows(path: Path) -> Iterator[tuple[str, dict[str, str]]]:
    try:
        with closing(sqlite3.connect(f"{path.resolve().as_uri()}?mode=ro", uri=True)) as database:
            database.text_factory = lambda raw: raw.decode("utf-8", "surrogateescape")
            present = {name for (name,) in database.execute("SELECT name FROM sqlite_master")}
            for table in sorted(present & _TABLES.keys()) or _TABLES:
                names = _TABLES[table].split()
                for values in database.execute(f"SELECT {', '.join(names)} FROM {table}"):
                    yield table, dict(zip(names, map(str, values), strict=True))
    except sqlite3.Error as error:
        raise Rejected(f"{path}: {error}", subject=str(path), remedy=_REMEDY) from error


def _add_row(table: str, row: dict[str, str], found: Inventory) -> None:
    client = to_client(row["src"])
    domain = _raw(row["sender_domain"])
    if table == "connect":
        first = to_time(row["first_seen"])
        sender = b"@".join(part for part in (_raw(row["sender_name"]), domain) if part != SQLGREY_NONE)
        found.triplets.append((client, sender, _raw(row["rcpt"]), (first, first, False)))
        return
    network = network_of(client.partition("/")[0], found.setting("network4"), found.setting("network6"))
    key = inherited_key(network, domain, *([_raw(row["sender_name"])] if table == "from_awl" else []))
    last = to_time(row["last_seen"])  # MySQL overwrites or zeroes `first_seen`.
    found.inherited.append((key, (last, last, True)))


def _add_opt_entry(table: str, row: dict[str, str], method: str, found: Inventory) -> None:
    choice, _, column = table.partition("_")
    if method not in ("optin", "optout") or (column == "domain" and choice != method):
        raise ValueError(f"sqlgrey ignores it with optmethod = {method}; specify its configuration with --config")
    kind = "recipient" if column == "email" else "recipient-domain"
    found.entries.append(
        {"effect": choice.replace("opt", "opt-"), "kind": kind, "pattern": row[column], "comment": "from sqlgrey"}
    )


def _raw(text: str) -> bytes:
    """Return the original bytes of an address.

    sqlgrey's database drivers mistake UTF-8 for Latin-1, and encode it a second time.
    """
    with suppress(UnicodeError):
        text = text.encode("latin-1").decode()
    return text.encode("utf-8", "surrogateescape")
