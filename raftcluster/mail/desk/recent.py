"""Finds the records of recent mail quickly, by asking all members to search their mail logs.

Records are in the order of their hashes, so a scan of a large table takes minutes to reach a certain sender. The logs
are in the order of time. They only tell which records to read first: all that the desk shows comes from the records,
and the scan that follows finds whatever the logs lack.

On a stream of the kind `desk`, the request {"text", "before"} is answered with {"keys", "next"}, or with None by a
member that has no log. Only members whose hello lists that kind are asked.
"""

from __future__ import annotations

import threading
import time
from contextlib import closing
from functools import partial
from operator import index
from typing import Final, NamedTuple

from raftcluster import codec
from raftcluster.errors import FrameError, RaftclusterError, Rejected, Unavailable
from raftcluster.extension import NodeContext
from raftcluster.internal import round_trips
from raftcluster.machine import ReadTables
from raftcluster.mail.desk.address_search import AddressSearch
from raftcluster.mail.desk.log_search import LogSearch, LogStep
from raftcluster.mail.greylist.machine.machine import NAME
from raftcluster.mail.greylist.machine.record import RECORDS, Record
from raftcluster.mail.greylist.machine.rules import KEY_BYTES, to_bytes
from raftcluster.mail.maillog.backwards import END, LogPosition
from raftcluster.transport.stream import Stream

STREAM: Final = "desk"
DESK_MEMBER_SECONDS: Final = 1.5
"""On a LAN, a round waits this long for the members. One that is late is asked the same again in the next round."""
DESK_LOG_ROUNDS: Final = 30
"""One search asks the members this often at most, so that long logs do not put off the scan of the table."""

TABLE_START: Final = bytes(KEY_BYTES - 1).hex()
"""This cursor lies before all records.

A cursor into the logs begins with it. If a load balancer gives that to a node of an older release, it scans the table.
"""
_READ_KEYS: Final = 8
"""One read looks up this many records. Checks wait meanwhile, and the records may have to come from the disk."""


class RecentPage(NamedTuple):
    """What one round of questions to the members has found."""

    records: list[tuple[bytes, bytes]]
    """The keys and the packed records, without those that have expired."""
    next: str
    """The cursor at which the search goes on. It is `TABLE_START` when the logs are done with."""
    without_log: list[str]
    """The names of the members whose logs could not be searched. They are not asked again."""


def is_log_cursor(cursor: str) -> bool:
    """Say whether a search goes on in the mail logs at this cursor, and not in the table."""
    return cursor.startswith(TABLE_START) and cursor != TABLE_START


class RecentMail:
    """Asks the members about their mail logs, and answers them. Any thread but the tick thread may use it."""

    def __init__(self, context: NodeContext, own_log: LogSearch) -> None:
        self._node = context.node
        self._links = context.links
        self._own_log = own_log

    def page(self, search: AddressSearch, cursor: str) -> RecentPage:
        """Return the records of the next mails that the logs have. An empty cursor begins with the newest mail."""
        ids = {member.name: member.node_id for member in self._node.members.list()}
        rounds, stops = _read_cursor(cursor) if cursor else (0, dict.fromkeys(ids, END))
        steps = self._ask_all(search, {ids[name]: stop for name, stop in stops.items() if name in ids})
        keys = sorted({key for step in steps.values() for key in step.keys})
        records = []
        for start in range(0, len(keys), _READ_KEYS):
            records += self._node.query(NAME, partial(_read_records, keys[start : start + _READ_KEYS]))
        answers = {name: steps[member] for name, member in ids.items() if member in steps}
        unfinished = {name: list(step.next) for name, step in answers.items() if step.next}
        following = TABLE_START
        if unfinished and rounds + 1 < DESK_LOG_ROUNDS:
            following += codec.pack([rounds + 1, unfinished]).hex()
        return RecentPage(records, following, [name for name in ids if name in stops and name not in answers])

    def serve(self, stream: Stream) -> None:
        """Answer a member's question. This runs on the thread of the stream."""
        match stream.receive():
            case {"text": bytes(text), "before": [int(file), int(offset)]}:
                search = AddressSearch(text.decode("utf-8", "surrogateescape"))
            case _:
                raise FrameError("a malformed request", subject=STREAM)
        try:
            step = self._own_log.step(search, LogPosition(file, offset))
        except Unavailable:
            stream.send(None)
        else:
            stream.send({"keys": step.keys, "next": step.next and list(step.next)})

    def _ask_all(self, search: AddressSearch, stops: dict[str, LogPosition]) -> dict[str, LogStep]:
        """Ask the members with these ids at the same time, and return the steps of those that can search."""
        steps = {member: LogStep([], stop) for member, stop in stops.items()}  # This stands for a late answer.

        def ask(member: str) -> None:
            try:
                steps[member] = self._ask(member, search, stops[member])
            except RaftclusterError:
                del steps[member]

        lines = [link.line_round_trip for member, link in self._links.links().items() if member in stops]
        end = time.monotonic() + round_trips.for_new_streams(DESK_MEMBER_SECONDS, lines)
        threads = [threading.Thread(target=ask, args=(each,), name="raftcluster-desk", daemon=True) for each in stops]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join(max(0.0, end - time.monotonic()))
        return steps.copy()  # A late answer must not change the result.

    def _ask(self, member: str, search: AddressSearch, stop: LogPosition) -> LogStep:
        if member == self._node.id:
            return self._own_log.step(search, stop)
        link = self._links.links().get(member)
        if link is not None and STREAM in link.hello.get("streams", ()):
            with closing(self._links.open_stream(member, STREAM)) as stream:
                stream.send({"text": to_bytes(search.text), "before": list(stop)})
                match stream.receive():
                    case {"keys": [*keys], "next": None | [int(), int()] as following} if all(map(_is_key, keys)):
                        return LogStep(keys, LogPosition(*following) if following else None)
        raise Unavailable("the member cannot search its mail log", subject=member)


def _is_key(key: object) -> bool:
    return isinstance(key, bytes) and len(key) == KEY_BYTES


def _read_cursor(cursor: str) -> tuple[int, dict[str, LogPosition]]:
    """Return the number of rounds so far, and the position in each unfinished log by the name of its member."""
    try:
        rounds, stops = codec.unpack(bytes.fromhex(cursor.removeprefix(TABLE_START)))
        return index(rounds), {name: LogPosition(*map(index, stop)) for name, stop in dict(stops).items()}
    except (RaftclusterError, TypeError, ValueError):
        raise Rejected(f"{cursor!r:.80} is no place in the mail logs", subject="after") from None


def _read_records(keys: list[bytes], tables: ReadTables, now: int) -> list[tuple[bytes, bytes]]:
    return [(key, row) for key in keys if (row := tables.get(RECORDS, key)) and now < Record.unpack(row).expires]
