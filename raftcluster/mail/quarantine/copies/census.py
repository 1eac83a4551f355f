"""The census: asks every host to read its files of held messages, and counts the intact copies of each message.

Any member can run it, even one without a quarantine. It works page by page to keep its memory use bounded.
"""

__lazy_modules__ = [
    "raftcluster.mail.quarantine.copies.copies",
    "raftcluster.mail.quarantine.held_mail",
    "raftcluster.mail.quarantine.store",
]

import time
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Final, NamedTuple

from raftcluster.errors import RaftclusterError, Rejected
from raftcluster.extension import MemberLinks
from raftcluster.internal.concurrency.threads import ThreadPool
from raftcluster.internal.host import Host
from raftcluster.internal.limits import MIB
from raftcluster.internal.reporting.loggers import get_queued_logger
from raftcluster.machine import ReadTables
from raftcluster.mail.quarantine.api import QUARANTINE_PAGE_BYTES
from raftcluster.mail.quarantine.copies.copies import STREAM, Copies, FileState, ask_for_presence, ask_for_states
from raftcluster.mail.quarantine.held_mail import KEY
from raftcluster.mail.quarantine.lookup import query_message
from raftcluster.mail.quarantine.machine import NAME, STATES, Content, HeldMessage, read_message, read_page
from raftcluster.mail.quarantine.reasons import is_kept_by_node
from raftcluster.mail.quarantine.store import is_file_name

log = get_queued_logger("raftcluster.quarantine")

_PAGE_MESSAGES: Final = 1_000
"""Maximum number of messages per page."""
_PAGE_FILE_BYTES: Final = 256 * MIB
"""Total message size at which a page ends, so that a slow disk can read the page before the call times out."""
_ROWS: Final = 200
"""Number of records per read on the tick thread."""
READING_SECONDS: Final = 15.0
"""Time budget for verifying file contents in the check before a member's removal.

Once it is spent, hosts only report whether each remaining file exists.
"""

type _States = Mapping[str, Sequence[FileState] | None]
"""The state of each message's file, by host name. None for a host that did not answer."""


class CensusPage(NamedTuple):
    """Census results for one page of messages."""

    messages: int
    single: list[str]
    """Ids of the messages with exactly one intact copy found."""
    lost: list[str]
    """Ids of the messages with no intact copy on any member."""
    unknown: list[str]
    """Ids of the messages with no intact copy found, although a member that did not answer may have one."""
    hosts: dict[str, dict[str, int]]
    """Number of files in each `FileState`, by host name, for the hosts that run the quarantine and answered."""
    damaged: dict[str, list[str]]
    """Ids of the damaged files, by host name."""
    silent: list[str]
    """Names of the members that did not answer."""
    next: str
    """The id after which the next page starts. Empty on the last page."""


class Census:
    """Queries the hosts about their message files. May be used from any thread except the tick thread."""

    def __init__(
        self, host: Host, links: MemberLinks, names: Callable[[], Mapping[str, str]], copies: Copies | None
    ) -> None:
        """Create the census of one node.

        `names` returns the name of each member by its id. `copies` is None if this node runs no quarantine.
        """
        self._host = host
        self._links = links
        self._names = names
        self._copies = copies

    def page(self, after: str) -> CensusPage:
        """Count the copies of each message on the page that starts after the id `after`.

        Pass "" for the first page. Raises `Unavailable`.
        """
        contents, last = self._read(_to_key(after) if after else b"")
        states = self._ask_all(contents)
        ids = [each.reference for each in contents]
        held = self._host.query(NAME, partial(_read_recorded, ids), consistency="linearizable")
        found = {
            name: {message_id: state for message_id, state in zip(ids, answer, strict=True) if message_id in held}
            for name, answer in states.items()
            if answer is not None
        }
        silent = sorted(states.keys() - found.keys())
        copies = Counter(
            message_id for each in found.values() for message_id in each if each[message_id] in ("intact", "unchecked")
        )
        nowhere = sorted(held - copies.keys())
        return CensusPage(
            messages=len(held),
            single=sorted(message_id for message_id, number in copies.items() if number == 1),
            lost=[] if silent else nowhere,
            unknown=nowhere if silent else [],
            hosts={name: dict(Counter[str](each.values())) for name, each in found.items()},
            damaged={
                name: [message_id for message_id in each if each[message_id] == "damaged"]
                for name, each in found.items()
            },
            silent=silent,
            next=last.hex(),
        )

    def of_message(self, message_id: str) -> dict[str, str] | None:
        """Return a message's `FileState`, or "no answer", for each host that may have it, by host name.

        Returns None for a message that an embedding application stores. Raises `UnknownMessage`.
        """
        message = query_message(self._host, lambda tables, now: read_message(tables, now, _to_key(message_id)))
        if not self._is_stored_by_hosts(message):
            return None
        states = self._ask_all([message.content])
        return {name: answer[0] if answer else "no answer" for name, answer in sorted(states.items())}

    def count_only_on(self, node_id: str) -> int:
        """Count the messages that member `node_id` has and no other reachable member has.

        Returns 0 if `node_id` is a peer without a link, or runs no quarantine. Raises `Unavailable`.
        """
        hosts = [] if self._copies is None else [self._host.id]
        hosts += [peer for peer, link in self._links.links().items() if STREAM in link.hello.get("streams", ())]
        if node_id not in hosts:
            return 0
        hosts.remove(node_id)
        self._host.query(NAME, lambda tables, now: None, consistency="linearizable")
        end_of_reading = time.monotonic() + READING_SECONDS
        number = 0
        after = b""
        while True:
            contents, after = self._read(after)
            is_reading = time.monotonic() < end_of_reading
            for host in hosts:
                with suppress(RaftclusterError):
                    contents = self._missing_on(host, contents, is_reading)
            number += len(contents)
            with suppress(RaftclusterError):  # If `node_id` does not answer, assume it has all that the others lack.
                number -= len(self._missing_on(node_id, contents, is_reading))
            if not after:
                return number

    def _missing_on(self, host: str, contents: list[Content], is_reading: bool) -> list[Content]:
        """Return the messages for which `host` has no usable file. Propagates stream errors."""
        if not contents:
            return []
        if host != self._host.id or self._copies is None:
            ask = ask_for_states if is_reading else ask_for_presence
            states = ask(self._links, host, contents)
        elif is_reading:
            states = [self._copies.check(each.reference, each.digest) for each in contents]
        else:
            states = [self._copies.presence(each.reference) for each in contents]
        return [each for each, state in zip(contents, states, strict=True) if state in ("absent", "damaged")]

    def _read(self, after: bytes) -> tuple[list[Content], bytes]:
        contents: list[Content] = []
        size = 0
        for _ in range(_PAGE_MESSAGES // _ROWS):
            messages, after = self._host.query(NAME, partial(_read_messages, after))
            for content in (each.content for each in messages if self._is_stored_by_hosts(each)):
                contents.append(content)
                size += content.size
                if size >= _PAGE_FILE_BYTES:
                    return contents, content.id
            if not after:
                break
        return contents, after

    def _is_stored_by_hosts(self, message: HeldMessage) -> bool:
        """Return whether this message is stored by the nodes rather than by an embedding application.

        The nodes use the message's id as its reference. That alone is no proof, because an application may do the same.
        """
        if not is_kept_by_node(message.content):
            return False
        if self._copies is not None:
            return True
        return message.content.is_sealed(message.seal, [KEY])

    def _ask_all(self, contents: Sequence[Content]) -> _States:
        if not contents:
            return {}
        names = self._names()
        links = self._links.links()
        peers = [
            peer
            for peer in names.keys() - {self._host.id}
            if peer not in links or STREAM in links[peer].hello.get("streams", ())
        ]
        with ThreadPool(len(names) + 1, "raftcluster-census") as pool:
            answers = {names[peer]: pool.submit(self._ask, peer, contents) for peer in peers if peer in links}
            states: dict[str, Sequence[FileState] | None] = dict.fromkeys(names[peer] for peer in peers)
            if self._copies is not None:
                states[self._host.name] = [self._copies.check(each.reference, each.digest) for each in contents]
            return states | {name: answer.result() for name, answer in answers.items()}

    def _ask(self, peer: str, contents: Sequence[Content]) -> list[FileState] | None:
        try:
            return ask_for_states(self._links, peer, contents)
        except RaftclusterError as error:
            log.debug("%s did not report which of its messages are intact: %s", self._links.label(peer), error)
            return None


def _to_key(message_id: str) -> bytes:
    if not is_file_name(str(message_id).lower()):
        raise Rejected(
            f"{message_id!r:.80} is not a message id", subject="id", remedy="see `raftcluster quarantine list`"
        )
    return bytes.fromhex(message_id)


def _read_messages(after: bytes, tables: ReadTables, now: int) -> tuple[list[HeldMessage], bytes]:
    return read_page(tables, now, after, _ROWS, QUARANTINE_PAGE_BYTES)


def _read_recorded(ids: Sequence[str], tables: ReadTables, now: int) -> set[str]:
    return {message_id for message_id in ids if tables.get(STATES, bytes.fromhex(message_id)) is not None}
