"""The question before a member is given up: what exists only there?

    remove, replace   `files_only_on` asks for recorded files, such as held messages. The tables need no question,
                      because the members that stay commit the removal after all earlier changes. The same removal
                      serves a member that rejoins, and an empty host that replaces its former self.
    recover, preview  `changes_only_on` asks for later changes. `files_only_elsewhere` counts the files that the
                      survivor lacks. They are no reason to refuse: they stay on their hosts, and `rejoin` keeps them.
    founding          needs no count, because an empty host founds nothing once it has heard of any member.

Only a member that answers is asked, so a dead one can always be given up. `check_nothing_lost` turns the answers into
a refusal, which the option `force` overrides.
"""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Iterable, Mapping, Sequence
from contextlib import closing
from pathlib import Path
from typing import Final, NamedTuple, Protocol

from raftcluster.codec import Value
from raftcluster.errors import RaftclusterError
from raftcluster.membership.keystore import Keystore
from raftcluster.membership.records import Member, rejected
from raftcluster.status import NodeStatus
from raftcluster.transport.connect import dial_member
from raftcluster.transport.handshake import STATUS
from raftcluster.transport.trust import Trust

log = logging.getLogger("raftcluster.cluster")

POLL_INTERVAL: Final = 0.5
"""While the other members fetch files, these are counted again at this interval."""


class DataLoss(NamedTuple):
    """Things of one kind that the cluster would lose with a member."""

    member: str
    """The member's name."""
    kind: str
    """What the things are, in the plural."""
    number: int

    def __str__(self) -> str:
        return f"{self.kind} that would be lost with {self.member}: {self.number}"


class StatusAnswer(NamedTuple):
    """What a running member tells a stopped node about itself."""

    status: NodeStatus
    receipt: dict[str, int] | None
    """This is the member's own receipt (see `consensus.receipts`). Release 0.5.0 and earlier ones give none."""


class CountedFiles(Protocol):
    """The part of `raftcluster.extension.RecordedFiles` that the question needs."""

    name: str

    def count_only_on(self, node_id: str) -> int: ...
    def file_of(self, key: bytes, value: bytes) -> tuple[str, bytes] | None: ...
    def count_absent(self, directory: Path, names: Iterable[str]) -> int: ...


def check_nothing_lost(losses: Sequence[DataLoss], remedy: str) -> None:
    """Raise `Rejected` if there are any losses. `remedy` says how to avoid them."""
    if losses:
        text = "; ".join(map(str, losses))
        raise rejected("only-there", text, subject=losses[0].member, remedy=f"{remedy}; --force accepts the loss")


def files_only_on(member: Member, kinds: Iterable[CountedFiles], seconds: float) -> list[DataLoss]:
    """Wait at most `seconds` for the others to fetch the files that only `member` has, and return what is left."""
    end = time.monotonic() + seconds
    while True:
        counted = [DataLoss(member.name, kind.name, kind.count_only_on(member.node_id)) for kind in kinds]
        losses = [count for count in counted if count.number]
        if not losses or time.monotonic() >= end:
            return losses
        threading.Event().wait(POLL_INTERVAL)


def files_only_elsewhere(kind: CountedFiles, records: Iterable[tuple[bytes, bytes]], directory: Path) -> str:
    """Return a sentence about the recorded files that the stopped node in `directory` lacks, or an empty text."""
    files = filter(None, (kind.file_of(key, value) for key, value in records))
    if number := kind.count_absent(directory, (name for name, _ in files)):
        return f"{kind.name} that are lost unless a host that has them rejoins with its data directory: {number}"
    return ""


def ask_for_status(node_id: str, greeting: Mapping[str, Value], keystore: Keystore, origin: str) -> StatusAnswer | None:
    """Return the status of a running member, or None if it is still starting. The question comes from a stopped node.

    `greeting` is the member's own, and `keystore` that of the stopped node, which connects from the host `origin`.
    Raises `RaftclusterError` or `OSError` if the member cannot be asked.
    """
    stored = keystore.trust()
    program = {name: greeting.get(name) for name in ("product", "schema")}
    trust = Trust(keystore.identity(stored.presented), keystore.roots(stored.trusted), program)
    trust.configure(stored.peers)
    with closing(dial_member(trust, node_id, STATUS, lambda sock: None, origin).stream) as stream:
        stream.send({})
        answer = stream.receive()
    return StatusAnswer(answer["status"], answer.get("receipt")) if answer else None


def changes_only_on(
    member: Member, greeting: Mapping[str, Value], keystore: Keystore, origin: str, last_index: int
) -> DataLoss | None:
    """Ask a member for the entries that it has committed after `last_index`, in the name of a stopped node.

    The other arguments are those of `ask_for_status`. The result is None if the member has no such entries, or does
    not say so.
    """
    try:
        answer = ask_for_status(member.node_id, greeting, keystore, origin)
    except (RaftclusterError, OSError) as error:
        log.warning("%s runs, and may have later changes, but cannot be asked: %s", member.name, error)
        return None
    later = answer.status["commit_index"] - last_index if answer else 0
    return DataLoss(member.name, "committed log entries", later) if later > 0 else None
