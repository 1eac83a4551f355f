"""Compares all members' tables, coordinated by the node that received the request.

1. Each member is sent a random *mark* to watch for. The command `["mark"]` is then proposed with the mark as its
   request id, and every member takes an image of its tables at that entry.
2. The members send digests of row ranges, and any damage that they found. Equal digests mean equal tables.
3. If any ranges differ, a second round with a new mark compares their rows. The rows are therefore compared as of the
   second mark's entry.
"""

__lazy_modules__ = ["raftcluster.verification.answer", "raftcluster.verification.report"]

import os
import threading
import time
from collections.abc import Callable, Generator, Iterable, Iterator, Mapping, Sequence
from contextlib import closing
from typing import Final

from raftcluster.codec import Value
from raftcluster.errors import FrameError, OutcomeUnknown, RaftclusterError, Rejected, Unavailable
from raftcluster.internal import limits
from raftcluster.internal.concurrency import fan_out
from raftcluster.storage.ports import TABLE_NAME
from raftcluster.transport.ports import MessageStream
from raftcluster.verification.answer import Answer, KeyRange
from raftcluster.verification.report import (
    NodeFinding,
    RowFinding,
    VerificationReport,
    common_index,
    compare_rows,
    compare_tables,
    differing,
)
from raftcluster.verification.table_checker import MARK_BYTES, MARK_SECONDS, TableChecker

VERIFY_ARM_SECONDS: Final = 10.0
"""Timeout for a member to confirm that it is ready for a verification. A member that misses it is left out."""
VERIFY_RANGES: Final = 32
"""Maximum number of mismatched ranges that are compared row by row."""


STEP_SECONDS: Final = 1.0
PROPOSE_SECONDS: Final = 10.0


class Verifier:
    """Coordinates verifications, and answers those of other members. May be used from any thread."""

    def __init__(
        self,
        node_id: str,
        checker: TableChecker,
        members: Callable[[], Mapping[str, str]],
        open_stream: Callable[[str], MessageStream],
        propose: Callable[[bytes, float], object],
    ) -> None:
        """Prepare the verifier.

        Args:
            members: Returns the id of each member, by member name.
            propose: Called as `propose(mark, seconds)`. Proposes the mark's entry and waits until it is applied.
        """
        self._node_id = node_id
        self._checker = checker
        self._members = members
        self._open_stream = open_stream
        self._propose = propose

    def steps(self, seconds: float) -> Iterator[str | VerificationReport]:
        """Run a verification. Yield progress messages, and then the report.

        While the members check their tables, there is about one message per second. Close the iterator to stop early.
        The report names the members that did not answer, and why. Raises `Unavailable` if there is no quorum.
        """
        members = self._members()
        end = time.monotonic() + seconds
        first = _Round(self, members, None, end)
        yield from first.run()
        index, answers = common_index(first.answers)
        silent = first.silent | dict.fromkeys(
            first.answers.keys() - answers.keys(), f"it skipped entry {index} by installing a snapshot"
        )
        ranges = differing(list(answers.values()))
        wanted = ranges[:VERIFY_RANGES]
        rows: list[RowFinding] = []
        if wanted:
            yield "comparing the rows of the ranges that differ"
            second = _Round(self, {name: members[name] for name in answers}, wanted, end)
            yield from second.run()
            rows = compare_rows(wanted, common_index(second.answers)[1], limits.VERIFY_ROWS)
        nodes = [NodeFinding.of(each, name, answers.get(name), silent.get(name, "")) for name, each in members.items()]
        tables = compare_tables(answers, list(silent))
        yield VerificationReport(index, nodes, tables, rows, len(ranges) - len(wanted))

    def serve(self, stream: MessageStream) -> None:
        """Answer another member's verification request. This blocks the stream's thread."""
        match stream.receive(limits.HANDSHAKE_SECONDS):
            case {"mark": bytes(mark), "wanted": wanted} if len(mark) == MARK_BYTES:
                with closing(self._checker.check(mark, _wanted(wanted))) as frames:
                    try:
                        for frame in frames:
                            stream.send(frame)
                    except RaftclusterError as error:
                        stream.send({"error": str(error)})
            case _:
                raise FrameError("a malformed request", subject="verify")

    def frames(
        self,
        node_id: str,
        mark: bytes,
        wanted: Sequence[KeyRange] | None,
        on_stream: Callable[[MessageStream], None],
    ) -> Generator[Value]:
        """Yield the frames of a member's answer. For a remote member, `on_stream` is called with the connection."""
        if node_id == self._node_id:
            yield from self._checker.check(mark, wanted)
            return
        with closing(self._open_stream(node_id)) as stream:
            on_stream(stream)
            stream.send({"mark": mark, "wanted": None if wanted is None else [list(each) for each in wanted]})
            while True:
                yield stream.receive(MARK_SECONDS + limits.FRAME_SECONDS)

    def propose(self, mark: bytes, end: float) -> None:
        """Commit the log entry at which the tables are compared, and wait until this node has applied it.

        Raises `Unavailable` if the entry is not committed in time. A rejection of its command is ignored, because the
        entry is in the log anyway.
        """
        try:
            self._propose(mark, max(0.0, min(PROPOSE_SECONDS, end - time.monotonic())))
        except Rejected:
            pass  # The cluster is being destroyed and rejects all commands, but the entry is in every log.
        except OutcomeUnknown as error:
            raise Unavailable(
                "no quorum committed the log entry at which the tables are compared",
                subject="cluster",
                remedy="start a majority of the members; `--offline` checks a single node",
            ) from error


class _Round:
    """One round of a verification: a request to each of the given members, and their answers."""

    def __init__(
        self, verifier: Verifier, members: Mapping[str, str], wanted: Sequence[KeyRange] | None, end: float
    ) -> None:
        self._verifier = verifier
        self._members = members
        self._wanted = wanted
        self._end = end
        self._mark = os.urandom(MARK_BYTES)
        self._changed = threading.Condition()
        self._armed: set[str] = set()
        self._streams: list[MessageStream] = []
        self._is_over = False
        self._advanced_at = time.monotonic()
        self._partial = {name: Answer() for name in members}
        self.answers: dict[str, Answer] = {}
        """Complete answers, by member name."""
        self.silent: dict[str, str] = {}
        """The reason why a member did not answer, by member name."""

    def run(self) -> Iterator[str]:
        """Yield progress messages until all members have answered, the deadline passes, or all answers have stalled."""
        try:
            fan_out.start_questions("raftcluster-verify", self._read, self._members)
            arm_end = min(self._end, time.monotonic() + VERIFY_ARM_SECONDS)
            self._wait(lambda: len(self._armed | self.silent.keys()) == len(self._members), arm_end)
            self._give_up(self._members.keys() - self._armed, "it was not ready in time")
            if not self._armed:
                return
            self._verifier.propose(self._mark, self._end)
            while not self._wait(self._is_complete, min(self._end, time.monotonic() + STEP_SECONDS)):
                yield ", ".join(f"{name}: {answer.count} rows" for name, answer in self._partial.items())
                if time.monotonic() >= min(self._end, self._advanced_at + limits.VERIFY_SECONDS):
                    self._give_up(self._members, "its answer was not complete in time")
        finally:
            self._give_up(self._members, "the verification was stopped")
            self._is_over = True
            for stream in list(self._streams):
                stream.abort()

    def _on_stream(self, stream: MessageStream) -> None:
        self._streams.append(stream)
        if self._is_over:
            stream.abort()

    def _read(self, name: str) -> None:
        answer = self._partial[name]
        try:
            frames = self._verifier.frames(self._members[name], self._mark, self._wanted, self._on_stream)
            with closing(frames):
                for frame in frames:
                    answer.add(frame)
                    self._advanced_at = time.monotonic()
                    if self._is_over or answer.is_complete:
                        break
                    with self._changed:
                        self._armed.add(name)
                        self._changed.notify_all()
            self._finish(name, "" if answer.is_complete else "its answer was cut off")
        except RaftclusterError as error:
            self._finish(name, str(error))
        except Exception as error:  # noqa: BLE001 - a member's malformed answer ends only that answer
            self._finish(name, f"its answer is malformed: {error!r}")

    def _finish(self, name: str, reason: str) -> None:
        """Record a member's answer, or the reason why there is none, unless one is already recorded."""
        with self._changed:
            if name not in self.answers and name not in self.silent:
                if reason:
                    self.silent[name] = reason
                else:
                    self.answers[name] = self._partial[name]
            self._changed.notify_all()

    def _give_up(self, names: Iterable[str], reason: str) -> None:
        for name in names:
            self._finish(name, reason)

    def _wait(self, condition: Callable[[], bool], end: float) -> bool:
        with self._changed:
            return self._changed.wait_for(condition, max(0.0, end - time.monotonic()))

    def _is_complete(self) -> bool:
        return len(self.answers) + len(self.silent) == len(self._members)


def _wanted(value: Value) -> list[KeyRange] | None:
    if value is None:
        return None
    if not isinstance(value, list) or len(value) > VERIFY_RANGES:
        raise FrameError("malformed ranges", subject="verify")
    found = []
    for each in value:
        match each:
            case [str(table), bytes(after), bytes() | None as last] if TABLE_NAME.fullmatch(table):
                found.append(KeyRange(table, after, last))
            case _:
                raise FrameError("malformed ranges", subject="verify")
    return found
