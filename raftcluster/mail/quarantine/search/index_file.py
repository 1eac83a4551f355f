"""Storage for the search index: an SQLite database with the searchable text of each held message."""

import shutil
import sqlite3
import threading
import zlib
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Any, Final, NamedTuple

from raftcluster import codec
from raftcluster.mail.address_matching import fold, fold_name
from raftcluster.mail.quarantine.search.matching import Terms

_NAME: Final = "index.sqlite"
_VERSION: Final = 2
"""Schema version of the index.

Increment it whenever the table layout or the derivation of the indexed text changes. Each host then rebuilds its index.
"""
_SCHEMA: Final = f"""
    BEGIN;
    CREATE TABLE entries (
        id BLOB PRIMARY KEY, captured INTEGER, expires INTEGER, size INTEGER, is_read INTEGER,
        senders BLOB, recipients BLOB, subject BLOB, checksum INTEGER
    ) WITHOUT ROWID;
    CREATE INDEX by_expiry ON entries (expires);
    CREATE INDEX unread ON entries (id) WHERE NOT is_read;
    PRAGMA user_version = {_VERSION};
    COMMIT;
"""
_CONDITIONS: Final = {
    "sender": "(instr(senders, :{text}) OR NOT is_read)",
    "recipient": "instr(recipients, :{text})",
    "address": "(instr(senders, :{text}) OR instr(recipients, :{text}) OR NOT is_read)",
    "subject": "(instr(subject, :{text}) OR NOT is_read)",
}
"""SQL condition for each search term. A message whose header was not read may match any sender and any subject."""


class IndexEntry(NamedTuple):
    """The index entry of one message. The text fields are normalized by `to_lines`, with one spelling per line."""

    id: bytes
    captured: int
    expires: int
    size: int
    """The size of the message's record, as the cluster counts it."""
    is_read: int
    """0 if this host did not have the message or could not read it. 1 if the header was read or is no longer needed."""
    senders: bytes
    recipients: bytes
    subject: bytes


def to_lines(texts: Iterable[str]) -> bytes:
    """Encode strings for an `IndexEntry`: case-folded, one per line, both with and without accents."""
    lines = (line for text in texts for line in (fold(text), fold_name(text)))
    return "\n".join(dict.fromkeys(lines)).encode()


class IndexFile:
    """The database of index entries. Thread-safe. The methods may raise `sqlite3.Error` and `OSError`."""

    def __init__(self, folder: Path) -> None:
        """Open the index in `folder`. A missing folder or file is created, readable only by the node's user."""
        folder.mkdir(mode=0o700, exist_ok=True)
        (folder / _NAME).touch(mode=0o600)  # SQLite gives its journal the same mode.
        self._lock = threading.RLock()
        self._database = sqlite3.connect(folder / _NAME, check_same_thread=False)
        try:
            self._prepare()
            ((count, size),) = self._select("SELECT count(*), total(size) FROM entries")
        except sqlite3.Error:
            self._database.close()
            raise
        self.usage = (count, int(size))
        """The number of entries and the sum of their sizes, to be compared with the cluster's."""

    def close(self) -> None:
        """Close the file. Later calls raise `sqlite3.Error`."""
        with self._lock:
            self._database.close()

    def entries(self, start: bytes, stop: bytes) -> dict[bytes, IndexEntry]:
        """Return the entries in [`start`, `stop`), by id. Raises `sqlite3.Error` if one is damaged."""
        return self._entries("id >= ? AND id < ?", (start, stop))

    def fitting(self, terms: Terms, start: bytes, stop: bytes, limit: int, *, ascending: bool = False) -> list[bytes]:
        """Return up to `limit` ids in [`start`, `stop`) whose messages may match, by default in descending order."""
        texts: dict[str, bytes] = {}
        conditions = ["id >= :start", "id < :stop", "captured >= :since", "captured < :before"]
        for name, condition in _CONDITIONS.items():
            for part in terms.parts(getattr(terms, name)):
                parameter = f"text{len(texts)}"
                texts[parameter] = terms.fold(part).encode()
                conditions.append(condition.format(text=parameter))
        order = "ASC" if ascending else "DESC"
        return self._ids(
            f"SELECT id FROM entries WHERE {' AND '.join(conditions)} ORDER BY id {order} LIMIT :limit",
            {**texts, "start": start, "stop": stop, "since": terms.since, "before": terms.before, "limit": limit},
        )

    def unfitting(self, terms: Terms, start: bytes, stop: bytes) -> set[bytes]:
        """Return the ids in [`start`, `stop`) whose entries are intact and do not match."""
        with self._lock:
            known = self.entries(start, stop)
            return known.keys() - self.fitting(terms, start, stop, len(known))

    def id_before(self, stop: bytes, distance: int) -> bytes:
        """Return the id that is `distance` entries before `stop`, or empty bytes if there are fewer entries."""
        ids = self._ids("SELECT id FROM entries WHERE id < ? ORDER BY id DESC LIMIT 1 OFFSET ?", (stop, distance - 1))
        return ids[0] if ids else b""

    def id_after(self, start: bytes, distance: int) -> bytes | None:
        """Return the id that is `distance` entries after `start`, or None if there are fewer entries."""
        ids = self._ids("SELECT id FROM entries WHERE id > ? ORDER BY id LIMIT 1 OFFSET ?", (start, distance - 1))
        return ids[0] if ids else None

    def unread(self, stop: bytes, limit: int) -> list[bytes]:
        """Return up to `limit` ids before `stop` of messages whose header was not read, in descending order."""
        return self._ids("SELECT id FROM entries WHERE NOT is_read AND id < ? ORDER BY id DESC LIMIT ?", (stop, limit))

    def older(self, message_id: bytes, expiry: tuple[int, bytes], limit: int) -> dict[bytes, IndexEntry]:
        """Return up to `limit` entries before `message_id`, plus as many whose (expiry, id) is before `expiry`."""
        by_id = self._entries("id < ? LIMIT ?", (message_id, limit))
        return by_id | self._entries("(expires, id) < (?, ?) LIMIT ?", (*expiry, limit))

    def change(self, gone: Iterable[bytes], entries: Sequence[IndexEntry] = ()) -> None:
        """Remove the entries with the ids in `gone`, and add or replace `entries`, in one transaction."""
        with self._lock:
            count, size = self.usage
            with self._database:
                for message_id in (*gone, *(entry.id for entry in entries)):
                    for (old,) in self._database.execute(
                        "SELECT size FROM entries WHERE id = ?", (message_id,)
                    ).fetchall():
                        if type(old) is not int:
                            raise sqlite3.DatabaseError("an entry has no size")
                        self._database.execute("DELETE FROM entries WHERE id = ?", (message_id,))
                        count -= 1
                        size -= old
                rows = [(*entry, _checksum(entry)) for entry in sorted(entries)]  # Ascending ids fill the pages better.
                self._database.executemany("INSERT INTO entries VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?)", rows)
            self.usage = (count + len(entries), size + sum(entry.size for entry in entries))

    def _prepare(self) -> None:
        self._database.execute("PRAGMA secure_delete = ON")  # Leave no trace of a discarded message in free pages.
        self._database.execute("PRAGMA temp_store = MEMORY")  # Nothing is written outside the data directory.
        ((version,),) = self._select("PRAGMA user_version")
        if version == 0:
            self._database.executescript(_SCHEMA)
        elif version != _VERSION:
            raise sqlite3.DatabaseError("the file was written by another version of raftcluster")

    def _entries(self, condition: str, parameters: Any) -> dict[bytes, IndexEntry]:
        entries = {}
        for *fields, checksum in self._select(f"SELECT * FROM entries WHERE {condition}", parameters):
            if _checksum(fields) != checksum:
                raise sqlite3.DatabaseError("an entry does not match its checksum")
            entry = IndexEntry(*fields)
            entries[entry.id] = entry
        return entries

    def _ids(self, query: str, parameters: Any) -> list[bytes]:
        ids = [message_id for (message_id,) in self._select(query, parameters)]
        if any(type(message_id) is not bytes for message_id in ids):
            raise sqlite3.DatabaseError("an entry has no id")
        return ids

    def _select(self, query: str, parameters: Any = ()) -> list[Any]:
        with self._lock:
            try:
                return self._database.execute(query, parameters).fetchall()
            except UnicodeDecodeError as error:  # SQLite quoted damaged bytes in its error message.
                raise sqlite3.DatabaseError("the schema is damaged") from error


def remove_index(folder: Path) -> None:
    """Delete the index and its journal, ignoring errors."""
    shutil.rmtree(folder, ignore_errors=True)


def _checksum(fields: Sequence[Any]) -> int:
    return zlib.crc32(codec.pack(list(fields)))
