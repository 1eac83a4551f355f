"""A host without a node: it asks the listed hosts, and answers them, until it can found the cluster or join it."""

from __future__ import annotations

import logging
import math
import os
import secrets
import threading
import time
from collections.abc import Callable, Collection, Iterator
from contextlib import closing, contextmanager, suppress
from functools import partial
from pathlib import Path
from queue import Empty, SimpleQueue
from typing import Any, Final

from raftcluster.errors import AddressInUse, MissingPrivilege, RaftclusterError, Rejected, StorageRefusal, Unavailable
from raftcluster.hosts.firewall.nft import Nft
from raftcluster.hosts.firewall.table import NodeTable, table_name
from raftcluster.internal import limits
from raftcluster.internal.two_hosts import two_hosts_note
from raftcluster.lifecycle import bootstrap
from raftcluster.lifecycle.backup.offline import RECOVER, REJOIN, RESTORE
from raftcluster.lifecycle.forming import protocol
from raftcluster.lifecycle.forming.protocol import EMPTY, INVITED, MEMBER, OTHER_SECRET, WAIT, FormingAnswer, Question
from raftcluster.lifecycle.forming.roster import Roster
from raftcluster.membership.cleanup import MARKER
from raftcluster.membership.joining.join_protocol import NONCE_BYTES, field
from raftcluster.membership.keystore import UNNUMBERED, Keystore
from raftcluster.membership.tombstone import Archive, find_tombstone
from raftcluster.storage.directory import DataDirectory, archive, read_object
from raftcluster.transport import sockets
from raftcluster.transport.certificates import make_request, new_key
from raftcluster.transport.handshake import JOIN, NO_CLUSTER
from raftcluster.transport.mesh import Mesh
from raftcluster.transport.mint import mint
from raftcluster.transport.ports import Identity
from raftcluster.transport.stream import Stream

FORMING_RETRY_SECONDS: Final = 5.0
"""An empty host waits this long before it asks a peer that has refused it, because a member logs each refusal."""
OBSERVERS_ANSWER_SECONDS: Final = 2.0
"""A host that could found the cluster gives the observers this long to say that they are members of one."""
FORMING_LOG_SECONDS: Final = 60.0
"""An unchanged reason to wait is logged again after this time."""


log = logging.getLogger("raftcluster.forming")

REASON: Final = "formed from the list of peers"
_TRACES: Final = ("node.json", "STARTED", MARKER, REJOIN, RESTORE, RECOVER)
"""Files of a node, also of a damaged one, or of an operation that must be completed."""


def is_empty(path: Path) -> bool:
    """Return True if the directory has no more than an interrupted `init` or `join` leaves."""
    return not any(os.path.lexists(path / name) for name in _TRACES)


class EmptyHost:
    """Makes `path` a node's data directory, by founding the cluster or by joining it.

    One thread calls the methods. The questions of other hosts are answered on the threads of their streams.
    """

    def __init__(
        self,
        path: Path,
        roster: Roster,
        product: str,
        join: Callable[..., object],
        is_stopped: Callable[[], bool],
        on_waiting: Callable[[str], None],
    ) -> None:
        """Find this host in the roster, and prepare its directory.

        Args:
            path: The data directory, which has no node yet.
            roster: The settings that all hosts share.
            product: The embedding program, as for `Node.open`.
            join: `raftcluster.join` with the program's own arguments.
            is_stopped: Returns True when `form` is to give up.
            on_waiting: It is called with each new reason for waiting.

        Raises:
            Refusal: This host is not on the list, or its port, directory or firewall cannot be used.
        """
        self._path = path
        self._roster = roster
        self._product = product
        self._join_cluster = join
        self._is_stopped = is_stopped
        self._on_waiting = on_waiting
        self._name, self._listen = roster.own_entry()
        listing = roster.listing if roster.mail else roster.listing + protocol.WITHOUT_MAIL
        self._question = Question(roster.name, listing, self._name)
        self._nft = Nft() if bootstrap.firewall_record(self._listen, roster.firewall, log.warning) else None
        self._table: NodeTable | None = None
        self._pause = limits.FORMING_SECONDS
        self._logged = "", 0.0
        sockets.listen(self._listen).close()  # The firewall of a port that another process has must not change.
        DataDirectory.begin(path, is_empty).close()
        # TLS needs a certificate. This one needs no trust: the proofs name it.
        key = new_key()
        minted = mint(NO_CLUSTER, 1, {NO_CLUSTER: make_request(key, NO_CLUSTER)}, gently=False)
        self._credentials = Identity(NO_CLUSTER, NO_CLUSTER, 1, minted.certificates[NO_CLUSTER], key), [minted.root_pem]

    def form(self) -> bool:
        """Wait until the directory has a node and return True, or return False when stopped.

        Raises:
            Refusal: The disk, the port or the firewall of this host fails. Faults of other hosts are waited out.
        """
        try:
            while is_empty(self._path):
                with self._answering():
                    step = self._wait_for_step()
                if step is None:
                    return False
                step()
            if self._is_one_of_two():
                log.info("two hosts: %s", two_hosts_note(has_mail=self._roster.mail))
            return True
        finally:
            self._remove_table()

    def _wait_for_step(self) -> Callable[[], None] | None:
        """Ask until this host can found or join."""
        first = next(iter(self._roster.hosts))
        while not self._is_stopped():
            self._update_table()
            reasons = {self._name: destroyed} if (destroyed := self._tombstone()) else {}
            self._pause = limits.FORMING_SECONDS
            for name, answer in self._survey():
                if answer.state == MEMBER:
                    answer = self._ask(name, self._request())
                if answer.state == INVITED:
                    return partial(self._join, name, answer)
                if answer.state != EMPTY:
                    reasons[name] = answer.text
                elif answer.text != name:
                    reasons[name] = f"the host at its address takes itself for {answer.text}; see --node"
            if self._is_stopped():  # The survey may be incomplete.
                break
            if not reasons and first == self._name:
                return self._found
            self._wait(reasons or {first: "it is first in the list, and founds the cluster"})
        return None

    def _survey(self) -> Iterator[tuple[str, FormingAnswer]]:
        """Yield the answers of all other voters, and before a founding those of the observers that are members."""
        voters = self._roster.voters
        may_found = voters[0] == self._name
        for name, answer in self._ask_all({*voters} - {self._name}, math.inf):
            may_found &= answer.state == EMPTY
            yield name, answer
        if may_found:
            answers = self._ask_all(self._roster.observers, OBSERVERS_ANSWER_SECONDS)
            yield from ((name, answer) for name, answer in answers if answer.state == MEMBER)

    def _ask_all(self, names: Collection[str], seconds: float) -> Iterator[tuple[str, FormingAnswer]]:
        """Ask these hosts at once, and yield the answers that arrive within about `seconds`."""
        answers: SimpleQueue[tuple[str, FormingAnswer]] = SimpleQueue()
        missing = set(names)
        end = time.monotonic() + seconds

        def ask(name: str) -> None:
            answers.put((name, self._ask(name, self._question)))

        for name in missing:
            threading.Thread(target=ask, args=(name,), name="raftcluster-forming", daemon=True).start()
        while missing and time.monotonic() < end and not self._is_stopped():
            with suppress(Empty):
                name, answer = answers.get(timeout=limits.FORMING_SECONDS)
                missing.remove(name)
                yield name, answer

    def _ask(self, name: str, question: Question) -> FormingAnswer:
        try:
            return protocol.ask(self._roster, self._roster.hosts[name], self._listen[0], question)
        except Unavailable as error:
            return FormingAnswer(WAIT, f"{error.message} (does it run, with this host on its list?)")
        except RaftclusterError as error:
            if error.code == OTHER_SECRET:  # A member records each refusal.
                self._pause = FORMING_RETRY_SECONDS
            return FormingAnswer(WAIT, str(error))

    def _request(self) -> Question:
        attempt = read_object(self._path / "join.json") or {}
        token_id = str(attempt.get("token", ""))
        node_id = str(attempt.get("node_id", ""))
        return self._question._replace(wants_token=True, token_id=token_id, node_id=node_id)

    def _wait(self, reasons: dict[str, str]) -> None:
        text = "; ".join(f"for {name}: {reason}" for name, reason in sorted(reasons.items()))
        now = time.monotonic()
        if text != self._logged[0] or now - self._logged[1] >= FORMING_LOG_SECONDS:
            self._logged = text, now
            log.warning("waiting %s", text)
            self._on_waiting(f"waiting {text}")
        while time.monotonic() < now + self._pause and not self._is_stopped():
            time.sleep(self._pause / 20)

    # ---- founding and joining

    def _own(self) -> dict[str, Any]:
        place = {"node": self._name, "listen": self._listen, "advertise": self._roster.hosts[self._name]}
        return {**place, "product": self._product, "firewall": self._roster.firewall, "reason": REASON}

    def _found(self) -> None:
        self._roster.check_new_secret()
        log.info("all listed hosts are empty: %s founds cluster %s", self._name, self._roster.name)
        self._remove_table()
        if (self._path / "join.json").exists():  # No member is left of the cluster that this host was joining.
            with DataDirectory.open(self._path) as directory:
                Keystore(directory, "", "").forget([UNNUMBERED, *directory.generations()])
                directory.remove("join.json")
        bootstrap.init(
            self._path,
            cluster=self._roster.name,
            mail=self._roster.mail,
            two_hosts=self._is_one_of_two(),
            author=self._name,
            **self._own(),
        )

    def _is_one_of_two(self) -> bool:
        return len(self._roster.voters) == 2 and self._name in self._roster.voters

    def _join(self, name: str, invited: FormingAnswer) -> None:
        def progress(text: str) -> None:
            if self._is_stopped():
                raise Unavailable("this host is stopping")
            log.info("%s", text)
            self._on_waiting(f"joining through {name}: {text}")

        log.info("%s joins cluster %s through %s", self._name, self._roster.name, name)
        token = protocol.token(self._roster, self._name, invited.text, invited.root_hash)
        address = self._roster.hosts[name]
        try:
            self._join_cluster(self._path, address=address, token=token, progress=progress, **self._own())
        except (StorageRefusal, MissingPrivilege, AddressInUse):
            raise
        except RaftclusterError as error:
            self._pause = limits.FORMING_SECONDS if isinstance(error, Unavailable) else FORMING_RETRY_SECONDS
            self._wait({name: f"joining has failed: {error}"})

    # ---- answering

    @contextmanager
    def _answering(self) -> Iterator[None]:
        self._update_table()
        with closing(Mesh(*self._credentials, self._listen, {"product": self._product})) as mesh:
            mesh.start({JOIN: self._serve})
            yield

    def _serve(self, stream: Stream) -> None:
        challenge = secrets.token_bytes(NONCE_BYTES)
        stream.send({"nonce": challenge})
        message = stream.receive(limits.HANDSHAKE_SECONDS)
        try:
            if isinstance(message, dict) and "tombstone" in message:
                stream.send({"answer": find_tombstone(self._path, field(message, "tombstone", str))})
            else:
                protocol.answer(self._roster, stream, challenge, field(message, "form", list), self._decide)
        except Rejected as error:
            stream.close_with({"refused": error.code, "text": error.message, "remedy": error.remedy})

    def _decide(self, question: Question) -> FormingAnswer:
        listing = question.listing.removesuffix(protocol.WITHOUT_MAIL)
        if listing != self._roster.listing:
            lists = f"{self._roster.listing} there, {listing} here"
            return FormingAnswer(WAIT, f"the lists differ: {lists} (give every host the same peers, in the same order)")
        if question.listing != self._question.listing:
            kinds = "with mail there, and without here" if self._roster.mail else "without mail there, and with here"
            return FormingAnswer(WAIT, f"the cluster is to be {kinds} (give --no-mail to every host, or to none)")
        if not is_empty(self._path):
            return FormingAnswer(WAIT, "it has just got a node")
        return FormingAnswer(WAIT, destroyed) if (destroyed := self._tombstone()) else FormingAnswer(EMPTY, self._name)

    def _tombstone(self) -> str:
        """Return the reason not to found a cluster of this name again, or "" if there is none.

        Without this, a restarted container would found a destroyed cluster anew.
        """
        kept = Archive(archive(self._path))
        for each in kept.statements(math.inf):
            if each.cluster == self._roster.name:
                remedy = f"choose another name, or move {kept.tombstone(each.cluster_id)} away"
                return f"cluster {each.cluster} was destroyed ({remedy})"
        return ""

    # ---- the firewall

    def _update_table(self) -> None:
        """Admit the listed hosts alone.

        The table replaces those of former nodes. After a crash, the next node removes it.
        """
        if self._nft is None:
            return
        port = self._listen[1]
        sources = frozenset(each for name in self._roster.hosts for each in self._roster.addresses(name))
        table = NodeTable(table_name(f"{port:012x}"), port, sources)
        if table != self._table:
            former = [] if sockets.listeners(port) else self._nft.node_tables(port)
            self._nft.apply([*(step for each in former for step in NodeTable(each, port).removal()), *table.creation()])
            self._table = table

    def _remove_table(self) -> None:
        if self._nft is not None and self._table is not None:
            self._nft.apply(self._table.removal())
            self._table = None
