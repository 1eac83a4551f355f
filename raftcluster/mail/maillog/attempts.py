"""Groups the SMTP sessions of one deferred mail into delivery attempts, and finds the cause of its delay.

A mail server that gets a 450 tries the next MX address at once, and queues the mail only after that. Each session has
its own log entry, but this walk over the MX hosts is one attempt. A walk ends with a long pause, or when the sender
returns to a host that it has already tried over the same IP version. This module is pure.
"""

from dataclasses import dataclass
from functools import lru_cache
from itertools import starmap
from struct import Struct
from typing import Final, NamedTuple

from raftcluster.mail.maillog.entry import NOT_VERIFIED, REJECTED, MailLogEntry

WALK_PAUSE_SECONDS: Final = 50
"""Maximum pause within a walk.

It covers Postfix's timeout for a dead address (30 s) plus a slow greeting, but not a retry after one minute.
"""
SAME_HOST_SECONDS: Final = 10
"""Time in which a walk may reach a host again, because it has several addresses or serves several MX hosts."""
SKEW_SECONDS: Final = 900
"""Maximum difference between two hosts' clocks that is corrected."""
REPORT_SESSIONS: Final = 24
"""Maximum number of sessions kept per mail. Older ones are reduced to a summary."""

_SAME_END_SECONDS: Final = 5
_PACKED: Final = Struct("<dBfIII?")

# The greylist's answers. They are plain integers, because looking up an enum's member is slower.
_NEW: Final = 1
_EARLY: Final = 2
_UNAVAILABLE: Final = 3
_WAITED: Final = 4
_EXEMPT: Final = 5
_PASSES: Final = (_WAITED, _EXEMPT)


@dataclass(slots=True)
class _Session:
    """What is needed of a log entry. Names are only compared, so they are stored as hashes."""

    time: float
    answer: int
    seconds: float
    """The time left at a deferral, or the time waited at a pass, in cluster time. 0 if the log does not have it."""
    node: int
    origin: int
    network: int
    is_ipv6: bool

    def pack(self) -> bytes:
        return _PACKED.pack(self.time, self.answer, self.seconds, self.node, self.origin, self.network, self.is_ipv6)


class AttemptSummary(NamedTuple):
    """The attempts of a mail so far. Its times are corrected for clock skew."""

    attempts: int = 0
    why: str = "retry"
    began: float = 0.0
    last: float = 0.0


class Sessions:
    """The sessions of one mail, packed because a report tracks tens of thousands of mails at a time.

    They are grouped on demand: with clock skew, the merged logs do not have them in their true order.
    """

    __slots__ = ("_older", "_packed")

    def __init__(self) -> None:
        self._packed = b""
        self._older: AttemptSummary | None = None

    def add(self, node: str, entry: MailLogEntry, origins: list[str]) -> None:
        """Add a session. `origins` holds the client's pool, if it has one, followed by its network."""
        if len(self._packed) >= REPORT_SESSIONS * _PACKED.size:
            self._compact()
        answer = _answer(entry)
        seconds = entry.delayed_seconds if answer in _PASSES else entry.seconds_left
        self._packed += _PACKED.pack(
            entry.time,
            answer,
            _usable_seconds(seconds),
            hash(node) % 2**32,
            hash(origins[0]) % 2**32,
            hash(origins[-1]) % 2**32,
            ":" in origins[-1],
        )

    def lacks_beginning(self) -> bool:
        """Return True if all sessions so far refer to an earlier one."""
        return not self._older and all(each.answer in (_EARLY, _WAITED) for each in _unpack(self._packed))

    def may_share_record(self, entry: MailLogEntry) -> bool:
        """Return False if the entry's delay ends at another time than that of each session."""
        seconds_left = _usable_seconds(entry.seconds_left)
        if not seconds_left:
            return True
        end = entry.time + seconds_left
        return any(abs(each.time + each.seconds - end) <= _SAME_END_SECONDS for each in _unpack(self._packed))

    def count_attempts(self) -> int:
        """Return `summary().attempts` at less cost. It is all that a report needs of mail that never came back."""
        earlier = self._older.attempts if self._older else 0
        if len(self._packed) == _PACKED.size:  # Fast path for most spam.
            return earlier + 1
        sessions = _unpack(self._packed)
        return earlier + len(_walks(sessions, _clock_offsets(sessions)))

    def seconds(self) -> int:
        """Return the seconds from the first attempt to the last."""
        if len(self._packed) == _PACKED.size and not self._older:  # Fast path for most waiting mail.
            return 0
        summary = self.summary()
        return round(summary.last - summary.began)

    def summary(self) -> AttemptSummary:
        return _summary_of(self._packed, self._older)

    def _compact(self) -> None:
        """Summarize all attempts but the last, which may still go on."""
        sessions = _unpack(self._packed)
        offsets = _clock_offsets(sessions)
        *finished, current = _walks(sessions, offsets)
        self._older = _summarize(self._older or AttemptSummary(), finished)
        kept = current[: REPORT_SESSIONS // 2]
        for session in kept:  # Back to the node's own clock, which later sessions will have too.
            session.time += offsets.get(session.node, 0.0)
        self._packed = b"".join(map(_Session.pack, kept))


def _usable_seconds(seconds: object) -> float:
    """Return a duration from a log entry, or 0 if it is not a positive number.

    A program can pass records of its own, in which a database or a CSV file has left None, NaN or text.
    """
    return min(seconds, 2**32) if isinstance(seconds, (int, float)) and seconds > 0 else 0


def _unpack(packed: bytes) -> list[_Session]:
    return list(starmap(_Session, _PACKED.iter_unpack(packed)))


@lru_cache(maxsize=1)  # The report asks for several figures of the same mail in a row.
def _summary_of(packed: bytes, older: AttemptSummary | None) -> AttemptSummary:
    sessions = _unpack(packed)
    return _summarize(older or AttemptSummary(), _walks(sessions, _clock_offsets(sessions)))


def _answer(entry: MailLogEntry) -> int:
    if entry.action not in (REJECTED, NOT_VERIFIED):
        return _WAITED if entry.reason == "waited" else _EXEMPT
    if entry.degraded and entry.reason not in ("new", "early"):
        return _UNAVAILABLE
    return _EARLY if entry.action == NOT_VERIFIED else _NEW


def _clock_offsets(sessions: list[_Session]) -> dict[int, float]:
    """Return by how many seconds each node's clock is ahead, as far as the greylist's answers reveal it.

    An answer says how much cluster time has passed since the session that created the greylist record.
    """
    offsets: dict[int, float] = {}
    if len({each.node for each in sessions}) == 1:
        return offsets
    beginnings = [each for each in sessions if each.answer == _NEW]
    for session in reversed(sessions):  # The pass comes first, because a change of `delay` does not distort it.
        if session.answer not in (_EARLY, _WAITED) or not session.seconds:
            continue
        candidates = []
        for first in [each for each in beginnings if each.origin == session.origin] or beginnings:
            elapsed = session.seconds if session.answer == _WAITED else first.seconds - session.seconds
            # `elapsed` is rounded down. The fraction keeps the session after the one that created its record.
            offset = session.time - first.time - elapsed - 0.25
            if elapsed >= 0 and abs(offset) < SKEW_SECONDS:
                candidates.append((first.node, offset))
        if len(candidates) == 1:  # With `replicate=false`, each node has a record of its own.
            node, offset = candidates[0]
            if node != session.node:
                offsets.setdefault(node, offsets.get(session.node, offset) - offset)
                offsets.setdefault(session.node, offsets[node] + offset)
    return offsets


def _walks(sessions: list[_Session], offsets: dict[int, float]) -> list[list[_Session]]:
    """Correct the times of the sessions in place, and return the sessions of each attempt."""
    if offsets:
        for session in sessions:
            session.time -= offsets.get(session.node, 0.0)
    walks: list[list[_Session]] = []
    for session in sorted(sessions, key=lambda each: (each.answer in _PASSES, each.time)):
        if walks and _continues(walks[-1], session):
            walks[-1].append(session)
        else:
            walks.append([session])
    return walks


def _continues(walk: list[_Session], session: _Session) -> bool:
    if session.time - walk[-1].time > WALK_PAUSE_SECONDS:
        return False
    visit = None  # The walk's first session with this node over the same IP version.
    for each in walk:
        if each.is_ipv6 == session.is_ipv6:
            if each.origin != session.origin and each.network != session.network:
                return False
            if visit is None and each.node == session.node:
                visit = each
    if session.answer == _WAITED and walk[0].answer == _NEW and walk[0].network == session.network:
        # A session that has waited out a short `delay` is a retry, unless it has waited since an earlier attempt.
        return session.seconds > session.time - walk[0].time + SAME_HOST_SECONDS
    return visit is None or (session.answer not in _PASSES and session.time - visit.time <= SAME_HOST_SECONDS)


def _summarize(older: AttemptSummary, walks: list[list[_Session]]) -> AttemptSummary:
    attempts, why, began, last = older
    networks: set[int] = set()
    for walk in walks:
        decided = [each for each in walk if each.answer != _UNAVAILABLE]
        if not decided:
            why = "unavailable"
        elif attempts and why in ("retry", "early") and walk[-1].answer not in _PASSES:
            why = _cause_of_failed_retry(decided, networks)
        if not attempts:
            began = walk[0].time
        attempts += 1
        for session in walk:
            if session.time > last:
                last = session.time
            networks.add(session.network)
    return AttemptSummary(attempts, why, began, last)


def _cause_of_failed_retry(walk: list[_Session], earlier_networks: set[int]) -> str:
    # Once a walk has created a record, its next sessions are early, but a shorter delay would not help them.
    if walk[0].answer == _EARLY:
        return "early"
    restarted = {each.origin for each in walk if each.answer == _NEW}
    if any(each.origin not in restarted and each.network in earlier_networks for each in walk):
        return "early"
    return "forgotten" if any(each.network in earlier_networks for each in walk) else "restarted"
