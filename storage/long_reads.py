"""Reads all tables on any thread while the store goes on: for a backup, a peer, or a verification."""

from __future__ import annotations

import threading
from collections.abc import Callable, Generator, Iterator
from pathlib import Path

from raftcluster.errors import Unavailable
from raftcluster.storage.environment import LmdbError
from raftcluster.storage.ports import Chunk, Row, Snapshot
from raftcluster.storage.view import View, take_rows


class LongReads:
    """Makes the snapshots of one store. `ports.TableStore` documents the methods that it has, too."""

    def __init__(self, path: Path, begin_view: Callable[[], View]) -> None:
        self.lock = threading.Lock()
        """This lock is held while a snapshot is read, so that its environment is not closed meanwhile."""
        self._path = path
        self._begin_view = begin_view
        self._is_closed = False

    def snapshot(self, chunk_bytes: int) -> Snapshot | None:
        with self.lock:
            self._check_open()
            view = self._begin_view()
            if view.reached is None:
                view.abort()
                return None
            counts = view.counts()
        return Snapshot(*view.reached, counts, self._chunks(view, chunk_bytes))

    def estimate_snapshot_bytes(self) -> int:
        with self.lock:
            self._check_open()
            view = self._begin_view()
            try:
                return sum(map(view.estimate_bytes, view.tables()))
            except LmdbError as error:
                raise view.env.refusal(error) from error
            finally:
                view.abort()

    def close(self) -> None:
        """Let all further reads raise `Unavailable`."""
        with self.lock:
            self._is_closed = True

    def _chunks(self, view: View, chunk_bytes: int) -> Generator[Chunk, None, None]:
        try:
            for table in view.tables():
                with self.lock:
                    self._check_readable(view)
                    rows = view.rows(table)
                while chunk := self._chunk(view, rows, chunk_bytes):
                    yield table, chunk
        except LmdbError as error:
            raise view.env.refusal(error) from error
        finally:
            view.abort()

    def _chunk(self, view: View, rows: Iterator[Row], chunk_bytes: int) -> list[Row]:
        with self.lock:
            self._check_readable(view)
            return take_rows(rows, chunk_bytes)

    def _check_open(self) -> None:
        if self._is_closed:
            raise Unavailable("the tables are closed", subject=str(self._path))

    def _check_readable(self, view: View) -> None:
        self._check_open()
        if view.env.is_closed:
            raise Unavailable("a snapshot has replaced the tables", subject=str(self._path), remedy="ask again")
