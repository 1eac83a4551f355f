"""Checks for data that would be lost with a member, before that member is removed or abandoned.

    remove, replace   `hand_over_files` checks for recorded files, such as held messages. The tables need no check,
                      because the remaining members commit the removal after all earlier changes. The same removal
                      is used for a member that rejoins, and for an empty host that replaces its former self.
    recover, preview  `changes_only_on` checks for later changes. `files_only_elsewhere` counts the files that the
                      survivor lacks. They do not block a recovery: they stay on their hosts, and `rejoin` keeps them.
    founding          needs no check, because a cluster is founded only if no listed host is known to have its data.

Only members that respond are checked, so a dead one can always be given up. `check_nothing_lost` turns the results into
a refusal, which the `force` option overrides.
"""

import threading
import time
from collections.abc import Iterable, Mapping, Sequence
from contextlib import ExitStack, closing, suppress
from pathlib import Path
from typing import Final, NamedTuple, Protocol

from raftcluster.codec import Value
from raftcluster.errors import RaftclusterError
from raftcluster.internal.error_classes import try_again
from raftcluster.internal.reporting.loggers import get_logger
from raftcluster.internal.retries.request_ids import outside_once
from raftcluster.membership.changes.removal import being_removed
from raftcluster.membership.state.records import Member
from raftcluster.membership.teardown.division import Divisible
from raftcluster.membership.trust.keystore import Keystore
from raftcluster.status import NodeStatus
from raftcluster.transport.connect import dial_member
from raftcluster.transport.handshake import STATUS
from raftcluster.transport.stream import TlsStream
from raftcluster.transport.trust import Trust

log = get_logger("raftcluster.cluster")

POLL_INTERVAL: Final = 0.5
"""Seconds between recounts while the other members fetch files."""


class DataLoss(NamedTuple):
    """A count of items of one kind that the cluster would lose along with a member."""

    member: str
    """The member's name."""
    kind: str
    """What the items are, as a plural noun."""
    number: int

    def __str__(self) -> str:
        return f"{self.kind} that would be lost with {self.member}: {self.number}"


class StatusAnswer(NamedTuple):
    """A running member's answer to a status query from a stopped node."""

    status: NodeStatus
    receipt: dict[str, int] | None
    """The member's own receipt (see `consensus.receipts`)."""


class CountedFiles(Protocol):
    """The part of `raftcluster.extension.RecordedFiles` that the data loss checks need."""

    name: str

    def count_only_on(self, node_id: str) -> int: ...
    def file_of(self, key: bytes, value: bytes) -> tuple[str, bytes] | None: ...
    def count_absent(self, directory: Path, names: Iterable[str]) -> int: ...


def check_nothing_lost(losses: Sequence[DataLoss], remedy: str) -> None:
    """Raise `TryAgain` if there are any losses. `remedy` says how to avoid them."""
    if losses:
        text = "; ".join(map(str, losses))
        raise try_again("only-there", text, subject=losses[0].member, remedy=f"{remedy}; --force accepts the loss")


def hand_over_files(
    member: Member, kinds: Sequence[CountedFiles], seconds: float, on_failure: ExitStack, *, can_pause: bool
) -> None:
    """Before a running member is removed, wait until the others have its files. Raises `TryAgain` on timeout.

    With `can_pause`, the member adds no `Divisible` files from now on, and the log records whether the others have all
    of them. The member needs to know that if it keeps its data. `on_failure` gets the callbacks that end the pause.

    The removal does not depend on that record, because a node that refuses all other changes still changes the members.
    Without the record, a member that keeps its data keeps all its files.
    """
    divisibles = [kind for kind in kinds if can_pause and isinstance(kind, Divisible)]
    with outside_once():
        pauses = []
        for kind in divisibles:
            try:
                pause = kind.begin_hand_over(member)
            except RaftclusterError as error:
                if error.code == "change-under-way":
                    raise being_removed(error.subject) from error
                break
            pauses.append((kind, pause))
            on_failure.callback(_cancel_hand_over, kind, member, pause)
        losses = files_only_on(member, kinds, seconds)
        check_nothing_lost(losses, f"keep {member.name} running, and try again when another member has fetched them")
        with suppress(RaftclusterError):
            for kind, pause in pauses:
                kind.complete_hand_over(member, pause)


def _cancel_hand_over(kind: Divisible, member: Member, pause: int) -> None:
    with outside_once(), suppress(RaftclusterError):  # The pause also ends by itself.
        kind.cancel_hand_over(member, pause)


def files_only_on(member: Member, kinds: Iterable[CountedFiles], seconds: float) -> list[DataLoss]:
    """Wait up to `seconds` for other members to fetch the files that only `member` has.

    Returns a count for each kind of file of which `member` still has the only copies.
    """
    end = time.monotonic() + seconds
    while True:
        counted = [DataLoss(member.name, kind.name, kind.count_only_on(member.node_id)) for kind in kinds]
        losses = [count for count in counted if count.number]
        if not losses or time.monotonic() >= end:
            return losses
        threading.Event().wait(POLL_INTERVAL)


def files_only_elsewhere(kind: CountedFiles, records: Iterable[tuple[bytes, bytes]], directory: Path) -> str:
    """Return a sentence that counts the recorded files missing from the stopped node in `directory`.

    Returns "" if none is missing.
    """
    files = filter(None, (kind.file_of(key, value) for key, value in records))
    if number := kind.count_absent(directory, (name for name, _ in files)):
        return f"{kind.name} that are lost unless a host that has them rejoins with its data directory: {number}"
    return ""


def dial_as_stopped(
    node_id: str, kind: str, greeting: Mapping[str, Value], keystore: Keystore, origin: str
) -> TlsStream:
    """Open a stream of `kind` to a member on behalf of a stopped node. The rest is as for `ask_for_status`."""
    stored = keystore.trust()
    program = {name: greeting.get(name) for name in ("product", "schema")}
    trust = Trust(keystore.identity(stored.presented), keystore.roots(stored.trusted), program)
    trust.configure(stored.peers)
    return dial_member(trust, node_id, kind, lambda sock: None, origin).stream


def ask_for_status(node_id: str, greeting: Mapping[str, Value], keystore: Keystore, origin: str) -> StatusAnswer | None:
    """Query a running member's status on behalf of a stopped node. Return None if the member is still starting.

    `greeting` is the member's greeting. `keystore` belongs to the stopped node, which connects from the host `origin`.
    Raises `RaftclusterError` or `OSError` if the query fails.
    """
    with closing(dial_as_stopped(node_id, STATUS, greeting, keystore, origin)) as stream:
        stream.send({})
        answer = stream.receive()
    return StatusAnswer(answer["status"], answer.get("receipt")) if answer else None


def changes_only_on(
    member: Member, greeting: Mapping[str, Value], keystore: Keystore, origin: str, last_index: int
) -> DataLoss | None:
    """Ask a member, on behalf of a stopped node, how many entries it has committed after `last_index`.

    The other arguments are as for `ask_for_status`. Returns None if the member has no such entries or does not answer.
    """
    try:
        answer = ask_for_status(member.node_id, greeting, keystore, origin)
    except (RaftclusterError, OSError) as error:
        log.warning("%s is running and may have later changes, but cannot be queried: %s", member.name, error)
        return None
    later = answer.status["commit_index"] - last_index if answer else 0
    return DataLoss(member.name, "committed log entries", later) if later > 0 else None
