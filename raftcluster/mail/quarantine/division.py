"""Divides the held messages among the clusters that result when hosts leave with their data.

When a cluster is dismantled, each member claims the messages of which it has an intact file, and the first claim in the
log wins. A member leaves a message to the host that received it, if that host is up and has the file. The mail server
there may send the message again, and only that host would recognize it. That host may have fetched the file after
making its own claims, so the member also claims the message in its name, provided that the file was verified.

When a running member is removed, the remaining cluster keeps all messages. The member accepts no new ones from the time
at which the others start to check that they have its files.

A host drops a message only if its own log proves that another host has it, or if it has no file to release. So a host
that was down keeps all that it has. What it keeps without proof that it is its own share is marked as `SHARED`, so
at most one copy of a message can be released without a confirmation. In a dismantling, a member writes a checkpoint
between its claims and its report, so it knows its share even after a crash.
"""

__lazy_modules__ = [
    "raftcluster.mail.quarantine.copies.copies",
    "raftcluster.mail.quarantine.held_mail",
    "raftcluster.mail.quarantine.merging",
]

import hashlib
import os
import time
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import partial
from itertools import batched, chain
from pathlib import Path
from typing import TYPE_CHECKING, Final

from raftcluster.errors import RaftclusterError
from raftcluster.extension import NodeContext
from raftcluster.internal.merging import all_rows
from raftcluster.machine import ReadTables, StateMachine, Tables
from raftcluster.mail.quarantine import machine
from raftcluster.mail.quarantine.copies.copies import STREAM, ask_for_presence, ask_for_states
from raftcluster.mail.quarantine.held_mail import KEY
from raftcluster.mail.quarantine.machine import (
    ID_BYTES,
    NAME,
    RELEASES,
    STATES,
    Content,
    HeldMessage,
    MessageState,
    QuarantineMachine,
)
from raftcluster.mail.quarantine.merging import dropped_batches
from raftcluster.mail.quarantine.proposals import propose
from raftcluster.mail.quarantine.reasons import is_kept_by_node
from raftcluster.mail.quarantine.results import SHARED
from raftcluster.membership.state.audit_trail import ITSELF
from raftcluster.membership.state.records import Member
from raftcluster.membership.state.tables import ClusterView
from raftcluster.membership.teardown.division import Divisible
from raftcluster.storage.directory import MERGE, DataDirectory, open_file, refusals
from raftcluster.storage.unmerged import write_parts

if TYPE_CHECKING:
    from raftcluster.mail.quarantine.held_mail import HeldMail

READING_SECONDS: Final = 8.0
"""Time budget for verifying files. After that, a file counts as intact, because no mail can be held meanwhile."""
RELEASE_SECONDS: Final = 8.0
"""How long a member waits for the outcome of releases under way, and for the claims that it left to others."""
PROPOSAL_SECONDS: Final = 10.0
"""Timeout for a claim. Long enough to outlast an election."""
_POLL_SECONDS: Final = 0.05


class MessageDivision(Divisible):
    """The `Divisible` of the held messages, whose files are in `folder` within the data directory."""

    _folder: str
    _context: NodeContext
    _held_mail: HeldMail | None

    def count(self) -> int:
        number, _ = self._context.host.query(NAME, lambda tables, now: machine.read_usage(tables))
        return number

    # ---- Dismantling

    def claim_share(self, on_progress: Callable[[], None]) -> None:
        host = self._context.host
        end_of_reading = time.monotonic() + READING_SECONDS
        releasing: list[bytes] = []
        awaited: list[bytes] = []

        def unclaimed() -> Iterator[HeldMessage]:
            after = b""
            while ids := host.query(NAME, partial(_read_ids, after)):
                after = ids[-1]
                releasing.extend(host.query(NAME, partial(_read_claimed, ids)))
                yield from host.query(NAME, partial(_read_without_keeper, ids))
                on_progress()

        # The members claim their own messages first and side by side, so that few are left to ask each other about.
        own = (each for each in unclaimed() if each.content.node == host.name)
        for messages in chain(*(batched(each, machine.BATCH_MESSAGES, strict=False) for each in (own, unclaimed()))):
            usable = []
            for message in messages:
                if self._can_release(message, is_reading=time.monotonic() < end_of_reading):
                    usable.append(message)
                on_progress()
            left = self._leave_to_receivers(usable, time.monotonic() < end_of_reading, on_progress)
            awaited += left
            if ids := sorted({each.content.id for each in usable} - left):
                propose(host, ["keep", host.id, [*ids]], deadline=PROPOSAL_SECONDS)
        # Without the outcome of a release, the host that keeps the message would deliver it again. Without the claim of
        # another host, this one would keep the message too, if it crashed after its report.
        end = time.monotonic() + RELEASE_SECONDS
        while (releasing or awaited) and time.monotonic() < end and not self._context.closing.wait(_POLL_SECONDS):
            releasing = host.query(NAME, partial(_read_claimed, releasing))
            while awaited and not host.query(NAME, partial(_read_without_keeper, awaited[-machine.BATCH_MESSAGES :])):
                del awaited[-machine.BATCH_MESSAGES :]

    def _can_release(self, message: HeldMessage, is_reading: bool) -> bool:
        folder = f"{self._context.directory}/{self._folder}"
        if (not is_reading and os.access(f"{folder}/{message.content.id.hex()}", os.R_OK)) or not _needs_file(message):
            return True
        with suppress(OSError), open_file(f"{folder}/{message.content.reference}") as file:
            digest: bytes = hashlib.file_digest(file, "sha256").digest()  # type: ignore[call-overload]
            return digest == message.content.digest
        return False

    def _leave_to_receivers(
        self, messages: Sequence[HeldMessage], is_reading: bool, on_progress: Callable[[], None]
    ) -> set[bytes]:
        """Leave messages to the members that have received them and are able to keep them. Return their ids."""
        links = self._context.links.links()
        peers = {each.name: each.node_id for each in self._context.node.members.list() if each.node_id in links}
        left: set[bytes] = set()
        questions = defaultdict[str, list[Content]](list)
        for message in messages:
            if (peer := peers.get(message.content.node)) is None:
                continue
            if not _needs_file(message):
                left.add(message.content.id)
            elif STREAM in links[peer].hello.get("streams", ()):
                questions[peer].append(message.content)
        ask = ask_for_states if is_reading else ask_for_presence
        for peer, contents in questions.items():
            try:
                states = list(zip(contents, ask(self._context.links, peer, contents, on_progress), strict=True))
            except RaftclusterError:  # This node then claims them.
                continue
            left.update(each.id for each, state in states if state in ("intact", "unchecked"))
            if verified := [each.id for each, state in states if state == "intact"]:
                propose(self._context.host, ["keep", peer, [*verified]], deadline=PROPOSAL_SECONDS)
        return left

    # ---- Removal of a member

    def begin_hand_over(self, member: Member) -> int:
        return int(propose(self._context.host, ["hand-over", member.node_id, member.name]))

    def complete_hand_over(self, member: Member, pause: int) -> None:
        # A member that is not linked, or runs no quarantine, was not asked which files it has.
        link = self._context.links.links().get(member.node_id)
        is_me = member.node_id == self._context.host.id
        was_asked = (
            self._held_mail is not None if is_me else link is not None and STREAM in link.hello.get("streams", ())
        )
        if was_asked:
            propose(self._context.host, ["end-hand-over", member.node_id, pause, True])

    def cancel_hand_over(self, member: Member, pause: int) -> None:
        propose(self._context.host, ["end-hand-over", member.node_id, pause, False])

    # ---- On the stopped node

    def keep_share(
        self,
        directory: Path,
        tables_of: Callable[[StateMachine], Tables],
        committed_of: Callable[[StateMachine], ReadTables] | None,
        view: ClusterView,
        node_id: str,
    ) -> None:
        # Mail waits for this, so it decodes few records, and leaves the files to the next node.
        tables = tables_of(QuarantineMachine())
        keepers = machine.read_keepers(tables)
        keeper_of = partial(_proven_keeper, keepers, committed_of and committed_of(QuarantineMachine()), view)
        is_handed_over = _handed_over(tables, view, node_id)
        has_others = node_id in view.members and view.live().keys() != {node_id}
        files: set[str] = set()
        with refusals(directory / self._folder), suppress(FileNotFoundError):
            files = set(os.listdir(directory / self._folder))
        dropped = {}
        for message_id, state in all_rows(tables, STATES):
            keeper = keeper_of(message_id)
            if (
                keeper not in ("", node_id)
                or is_handed_over(message_id, state)
                or (message_id.hex() not in files and _needs_file(machine.decode_message(tables, message_id, state)))
            ):
                dropped[message_id] = state
            elif has_others and not keeper:
                message = machine.decode_message(tables, message_id, state)
                machine.mark_as_attempted(tables, message, view.time, ITSELF, SHARED)
        releases = [key for key, _ in all_rows(tables, RELEASES) if key[:ID_BYTES] in dropped]
        machine.end_division(tables, dropped, releases, keepers)
        if names := files.intersection(map(bytes.hex, dropped)):
            DataDirectory.look(directory).make_folder(parts := directory / MERGE / node_id)
            write_parts(parts, NAME, dropped_batches(names, time.time()))


def _proven_keeper(
    keepers: Mapping[bytes, str], committed: ReadTables | None, view: ClusterView, message_id: bytes
) -> str:
    """Return the id of the host that is proven to keep a message after the dismantling, or ""."""
    if view.destruction is None:
        return ""
    # The end of this node's log may be uncommitted. But a member reports only after its claims were committed.
    # One made in a receiver's name may not be, but that host has the file, and yields only to committed claims.
    if (keeper := keepers.get(message_id, "")) in view.destruction.recorded:
        return keeper
    return "" if committed is None else machine.read_keeper(committed, message_id)


def _handed_over(tables: ReadTables, view: ClusterView, node_id: str) -> Callable[[bytes, bytes], bool]:
    """Return a function that tells from a message's id and state whether a removed node has handed it over."""
    pause = machine.read_hand_over(tables)
    is_removed = view.removing == node_id or node_id not in view.live()
    if pause is None or pause.node_id != node_id or not is_removed or view.destruction is not None:
        return lambda message_id, state: False
    other_names = {each.name for each in view.live().values() if each.node_id != node_id}

    def is_handed_over(message_id: bytes, state: bytes) -> bool:
        is_earlier = MessageState.of(state).captured <= pause.since
        if is_earlier and pause.is_complete:
            return True
        message = machine.decode_message(tables, message_id, state)
        if _needs_file(message) and not pause.is_complete:
            return False
        return is_earlier or message.content.node in other_names

    return is_handed_over


def _needs_file(message: HeldMessage) -> bool:
    """Return False if an application stores the message. It may use the same references, but has its own key."""
    return is_kept_by_node(message.content) and message.content.is_sealed(message.seal, [KEY])


def _read_ids(after: bytes, tables: ReadTables, now: int) -> list[bytes]:
    rows = tables.scan(STATES, after + b"\0" if after else b"", limit=machine.BATCH_MESSAGES)
    return [message_id for message_id, _ in rows]


def _read_without_keeper(ids: Sequence[bytes], tables: ReadTables, now: int) -> list[HeldMessage]:
    """Return the messages that no host has claimed yet, including expired ones that are not removed yet."""
    states = ((each, tables.get(STATES, each)) for each in ids if not machine.read_keeper(tables, each))
    return [machine.decode_message(tables, message_id, state) for message_id, state in states if state is not None]


def _read_claimed(ids: Sequence[bytes], tables: ReadTables, now: int) -> list[bytes]:
    return [message_id for message_id in ids if machine.is_being_released(tables, now, message_id)]
