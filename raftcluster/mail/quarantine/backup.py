"""Backup support for held messages: which ones to include, where to find their copies, and how to restore them."""

__lazy_modules__ = [
    "raftcluster.mail.quarantine.copies.census",
    "raftcluster.mail.quarantine.copies.copies",
    "raftcluster.mail.quarantine.store",
]

import io
import os
import sys
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, BinaryIO

from raftcluster import codec
from raftcluster.errors import Unavailable
from raftcluster.extension import NodeContext, RecordedFiles
from raftcluster.internal.machines.machine_parts import NUMBER
from raftcluster.internal.system.file_status import is_file
from raftcluster.mail.quarantine.copies.copies import fetch_copy
from raftcluster.mail.quarantine.division import MessageDivision
from raftcluster.mail.quarantine.ids import time_of
from raftcluster.mail.quarantine.machine import EXPIRIES, MESSAGES, NAME, Content, HeldMessage, read_message
from raftcluster.mail.quarantine.reasons import is_kept_by_node
from raftcluster.mail.quarantine.rules import UnknownMessage
from raftcluster.mail.quarantine.store import MessageStore
from raftcluster.storage.directory import open_file, refusals

if TYPE_CHECKING:
    from raftcluster.mail.quarantine.held_mail import HeldMail


class MessageFiles(RecordedFiles, MessageDivision):
    """The files of the held messages, stored in `folder` within the data directory."""

    name = "held messages"
    table = f"{NAME}.{MESSAGES}"

    def __init__(self, folder: str) -> None:
        self._folder = folder

    def open(self, context: NodeContext, held_mail: HeldMail | None, count_only_on: Callable[[str], int]) -> None:
        """Bind this object to a node. `restore` also works without one.

        `held_mail` is None if the node runs without the quarantine. `count_only_on` is that of the node's `Census`.
        """
        self._context = context
        self._host = context.host
        self._links = context.links
        self._directory = context.directory
        self._held_mail = held_mail
        self._count_only_on = count_only_on

    def file_of(self, key: bytes, value: bytes) -> tuple[str, bytes] | None:
        *fields, _seal = codec.unpack(value)
        content = Content(key, *fields)
        return (content.reference, content.digest) if is_kept_by_node(content) else None

    def copies(self, name: str) -> Iterator[BinaryIO]:
        # A node that runs without the quarantine may have files too, as after a restore.
        yield from self.stored_copies(self._directory, name)
        with suppress(OSError, Unavailable, UnknownMessage):
            if self._held_mail is not None:
                yield self._held_mail.copies.open(name)
            elif (message := fetch_copy(self._links, self._read(name).content)) is not None:
                yield io.BytesIO(message)

    def stored_copies(self, directory: Path, name: str) -> Iterator[BinaryIO]:
        with suppress(OSError):
            yield open_file(directory / self._folder / name)

    def _read(self, name: str) -> HeldMessage:
        return self._host.query(NAME, lambda tables, now: read_message(tables, now, bytes.fromhex(name)))

    def is_recorded(self, name: str) -> bool:
        try:
            self._read(name)
        except UnknownMessage:
            return False
        return True

    def count_absent(self, directory: Path, names: Iterable[str]) -> int:
        return sum(not is_file(directory / self._folder / name) for name in names)

    def count_only_on(self, node_id: str) -> int:
        return self._count_only_on(node_id)

    def count_expired(self, rows_of: Callable[[str], Iterable[tuple[bytes, bytes]]], time: int) -> int:
        end = NUMBER.pack(time + 1)
        return sum(key < end for key, _ in rows_of(f"{NAME}.{EXPIRIES}"))

    def restore(self, directory: Path, files: Iterable[tuple[str, Iterable[bytes]]]) -> None:
        store = MessageStore(directory / self._folder, sys.maxsize)  # The host's limit is unknown before it starts.
        for name, pieces in files:
            store.put(name, b"".join(pieces))
            # Set the file's mtime to the message's time, or `FormerMail` would mistake it for mail held after the
            # backup.
            received_at = time_of(name) // 1000
            with refusals(store.folder):
                os.utime(store.folder / name, (received_at, received_at))
