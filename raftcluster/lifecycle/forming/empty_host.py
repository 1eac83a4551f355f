"""The empty host's side of forming: it polls and answers the listed hosts until it can found or join the cluster."""

import math
import random
import secrets
import time
from collections.abc import Callable, Collection, Iterator
from contextlib import closing, contextmanager
from functools import partial
from pathlib import Path
from typing import Any, Final, NamedTuple

from raftcluster.errors import (
    AddressInUse,
    MissingPrivilege,
    OutcomeUnknown,
    RaftclusterError,
    Refusal,
    Rejected,
    StorageRefusal,
    TryAgain,
    Unavailable,
)
from raftcluster.hosts.addresses import is_address
from raftcluster.hosts.firewall.nft import Nft
from raftcluster.hosts.firewall.table import NodeTable, table_name
from raftcluster.internal import limits
from raftcluster.internal.concurrency import fan_out
from raftcluster.internal.reporting.loggers import get_logger
from raftcluster.internal.system.file_status import exists
from raftcluster.lifecycle import bootstrap
from raftcluster.lifecycle.forming import protocol
from raftcluster.lifecycle.forming.mark import Mark
from raftcluster.lifecycle.forming.protocol import EMPTY, INVITED, MEMBER, OTHER_SECRET, WAIT, FormingAnswer, Question
from raftcluster.lifecycle.forming.roster import Roster, check_secret_is_private
from raftcluster.lifecycle.own_name import named_like_this_host
from raftcluster.membership.joining.join_protocol import NONCE_BYTES, field
from raftcluster.membership.reporting.two_hosts import two_hosts_note
from raftcluster.membership.teardown.tombstone import Archive, find_tombstone
from raftcluster.membership.trust.keystore import UNNUMBERED, Keystore
from raftcluster.storage.directory import DataDirectory, archive, read_object
from raftcluster.storage.host_state import HostState, read_state
from raftcluster.transport import sockets
from raftcluster.transport.certificates import make_request, new_key
from raftcluster.transport.handshake import JOIN, NO_CLUSTER
from raftcluster.transport.mesh import Mesh
from raftcluster.transport.mint import mint
from raftcluster.transport.ports import Address, Identity
from raftcluster.transport.stream import TlsStream

FORMING_RETRY_SECONDS: Final = 5.0
"""Delay before an empty host asks again after a peer refused its secret. A member logs every such refusal.

Also the minimum backoff after a join that failed with an error other than `Unavailable`.
"""
OBSERVERS_ANSWER_SECONDS: Final = 3.0
"""Timeout for the observers' answers. A listed voter asks the observers only if no other voter is a member."""
FORMING_BACKOFF_SECONDS: Final = 60.0
"""Maximum backoff after a failed join. The backoff doubles with each failure."""
FORMING_LOG_SECONDS: Final = 60.0
"""Interval at which an unchanged reason for waiting is logged again."""


log = get_logger("raftcluster.forming")

REASON: Final = "formed from the list of peers"
_FOR_HOSTS: Final = "waiting for other hosts"
_FOR_NAME: Final = "waiting until its name and its address agree"


class Waiting(NamedTuple):
    """What a host without a node is waiting for."""

    text: str
    """The full reason, with host names and remedies."""
    public: str = _FOR_HOSTS
    """A summary of the reason without names, for users who have not signed in."""


class EmptyHost:
    """Turns `path` into a node's data directory, by founding or joining the cluster.

    Call the methods from a single thread. Questions from other hosts are answered on their streams' threads.
    """

    def __init__(
        self,
        path: Path,
        roster: Roster,
        mark: Mark,
        product: str,
        join: Callable[..., object],
        is_stopped: Callable[[], bool],
        on_waiting: Callable[[Waiting], None],
    ) -> None:
        """Find this host in the roster, and prepare its directory.

        Args:
            path: The data directory, which has no node yet.
            roster: The settings that all hosts share.
            mark: The directory's marker file, which records whether this host was a member.
            product: The application, as for `Node.open`.
            join: `raftcluster.join`, with the application's own arguments already bound.
            is_stopped: Returns True when `form` should give up.
            on_waiting: Called with each new reason for waiting, and again every `FORMING_LOG_SECONDS` while it lasts.

        Raises:
            Refusal: This host is not on the list, or its port, directory, firewall or secret cannot be used.
        """
        self._path = path
        self._roster = roster
        self._mark = mark
        self._product = product
        self._join_cluster = join
        self._is_stopped = is_stopped
        self._on_waiting = on_waiting
        listing = roster.listing if roster.mail else roster.listing + protocol.WITHOUT_MAIL
        self._question = Question(roster.name, listing, "")
        self._nft: Nft | None = None
        self._table: NodeTable | None = None
        self._pause = limits.FORMING_SECONDS
        self._logged = "", 0.0
        # Why this host can neither found nor join, regardless of what the others answer.
        self._blocker: Waiting | None = Waiting("it is starting")
        self._backoff = 0.0
        self._join_at = 0.0
        # Why the last join failed. The next attempt waits until `_join_at`.
        self._failure = ""
        self._firewall_remedies: list[str] = []
        name, listen = roster.own_entry()
        bootstrap.check_volume(path, listen)
        check_secret_is_private(roster)
        self._adopt_entry(name, listen)
        DataDirectory.begin(path, _is_empty).close()
        if not self._destroyed_reason():
            mark.note_roster()
        # TLS needs a certificate. This one need not be trusted, because the forming protocol's HMACs cover it.
        key = new_key()
        minted = mint(NO_CLUSTER, 1, {NO_CLUSTER: make_request(key, NO_CLUSTER)}, gently=False)
        self._credentials = Identity(NO_CLUSTER, NO_CLUSTER, 1, minted.certificates[NO_CLUSTER], key), [minted.root_pem]

    def form(self) -> bool:
        """Block until the directory has a node and return True, or return False if stopped first.

        Raises:
            Refusal: This host's disk, port or firewall failed. Faults on other hosts are waited out.
        """
        try:
            while _is_empty(self._path):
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

    def _adopt_entry(self, name: str, listen: Address) -> None:
        """Take on the identity of the listed host `name`. Must not be called while this host is answering."""
        self._remove_table()
        self._name = name
        self._listen = listen
        self._question = self._question._replace(name=name)
        self._firewall_remedies.clear()

        def on_remedy(text: str) -> None:
            log.warning("%s", text)
            self._firewall_remedies.append(text)

        self._nft = Nft() if bootstrap.firewall_record(listen, self._roster.firewall, on_remedy) else None
        sockets.listen(listen).close()  # Fail early rather than change the firewall for another process's port.

    def _wait_for_step(self) -> Callable[[], None] | None:
        """Poll the other hosts until this host can act, for example by founding or joining, and return that action.

        The caller must stop answering on the node's port before it runs the action. Returns None if this host is
        stopped first.
        """
        first = next(iter(self._roster.hosts))
        while not self._is_stopped():
            if not _is_empty(self._path):  # Its volume was mounted, or a backup was restored.
                return lambda: None
            self._pause = limits.FORMING_SECONDS
            try:
                entry = self._roster.own_entry()
            except Refusal as error:
                self._blocker = Waiting(str(error), _FOR_NAME)
            else:
                if entry != (self._name, self._listen):
                    self._blocker = Waiting("its entry in the list has just changed")
                    return partial(self._adopt_entry, *entry)
                self._blocker = self._find_blocker()
            self._update_table()
            if self._blocker is not None:
                self._wait({"this host": self._blocker.text}, self._blocker.public)
                continue
            reasons: dict[str, str] = {}
            members: list[str] = []
            for name, answer in self._survey():
                if answer.state == MEMBER:
                    members.append(name)
                    is_due = time.monotonic() >= self._join_at
                    answer = self._ask(name, self._request()) if is_due else FormingAnswer(WAIT, self._failure)
                if answer.state == INVITED:
                    return partial(self._join, name, answer)
                if answer.state != EMPTY:
                    reasons[name] = answer.text
                elif answer.text != name:
                    reasons[name] = f"the host at its address identifies itself as {answer.text}; see --node"
            if self._is_stopped():  # The survey may be incomplete.
                break
            if members:
                self._wait(reasons, "waiting to be admitted", members)
            elif own := self._reason_not_to_found():
                self._wait({**reasons, self._name: own}, "waiting for a member of its former cluster")
            elif not reasons and first == self._name:
                return self._found
            else:
                self._wait(reasons or {first: "it is first in the list, and founds the cluster"})
        return None

    def _find_blocker(self) -> Waiting | None:
        if reason := self._mark.reason_not_to_join():
            return Waiting(reason, "waiting for its volume")
        named = [] if self._roster.node else named_like_this_host(self._roster.hosts)
        if len(named) != 1 or named[0] == self._name:
            return None
        if all(is_address(self._roster.hosts[each][0]) for each in (self._name, *named)):
            return None  # No DNS lookup is involved that could be stale.
        remedy = "wait until DNS is up to date, or select its entry with --node"
        return Waiting(
            f"its host name matches {named[0]}, but it has the address of {self._name} ({remedy})", _FOR_NAME
        )

    def _reason_not_to_found(self) -> str:
        return self._destroyed_reason() or self._mark.reason_not_to_found(self._roster.name)

    def _survey(self) -> Iterator[tuple[str, FormingAnswer]]:
        """Ask the other listed voters for their state, and yield each name with its answer.

        If none of them is a member and this host is a voter too, also ask the observers, and yield those that are
        members.
        """
        voters = self._roster.voters
        has_member = False
        for name, answer in self._ask_all({*voters} - {self._name}, math.inf):
            has_member |= answer.state == MEMBER
            yield name, answer
        if has_member or self._name not in voters:
            return
        for name, answer in self._ask_all(self._roster.observers, OBSERVERS_ANSWER_SECONDS):
            if answer.state == MEMBER:
                self._mark.note_observer(self._roster.name, name)
                yield name, answer

    def _ask_all(self, names: Collection[str], seconds: float) -> Iterator[tuple[str, FormingAnswer]]:
        """Ask the given hosts concurrently, and yield their answers as they arrive.

        A `WAIT` answer is yielded for each host that has not answered within `seconds`.
        """
        questions = fan_out.start_questions("raftcluster-forming", lambda name: self._ask(name, self._question), names)
        missing = set(names)
        for name, answer in fan_out.answers_within(questions, seconds, self._is_stopped):
            missing.remove(name)
            yield name, answer
        for name in missing:  # This host must not found a cluster without knowing that the others are empty.
            yield name, FormingAnswer(WAIT, "it has not answered")

    def _ask(self, name: str, question: Question) -> FormingAnswer:
        try:
            return protocol.ask(self._roster, self._roster.hosts[name], self._listen[0], question)
        except Unavailable as error:
            remedy = "is it running, with this host on its list?"
            if isinstance(error.__cause__, TimeoutError):
                address, port = self._roster.hosts[name]
                origin = self._listen[0]
                sources = sockets.sources(origin, address) or "this host"
                remedy += f" Every firewall on the way must admit {sources} to TCP port {port}"
            return FormingAnswer(WAIT, f"{error.message} ({remedy})")
        except RaftclusterError as error:
            if error.code == OTHER_SECRET:  # A member records each refusal.
                self._pause = FORMING_RETRY_SECONDS
            return FormingAnswer(WAIT, str(error))

    def _request(self) -> Question:
        attempt = read_object(self._path / "join.json") or {}
        token_id = str(attempt.get("token", ""))
        node_id = str(attempt.get("node_id", ""))
        return self._question._replace(wants_token=True, token_id=token_id, node_id=node_id)

    def _wait(self, reasons: dict[str, str], public: str = _FOR_HOSTS, members: Collection[str] = ()) -> None:
        """Report the reasons for waiting, which are given by host name, and then sleep.

        The reasons from `members` are listed first, since only those hosts can admit this one.
        """
        names = sorted(reasons, key=lambda name: (name not in members, name))
        text = "; ".join(f"for {name}: {reasons[name]}" for name in names)
        text += "".join(f"; at startup, this host found: {each}" for each in self._firewall_remedies)
        now = time.monotonic()
        if text != self._logged[0] or now - self._logged[1] >= FORMING_LOG_SECONDS:
            self._logged = text, now
            log.warning("waiting %s", text)
            self._on_waiting(Waiting(f"waiting {text}", public))
        end = now + max(self._pause, self._observers_pause())
        while time.monotonic() < end and not self._is_stopped():
            time.sleep(self._pause / 20)

    def _observers_pause(self) -> float:
        """Return a randomized pause in seconds if this host is an observer, or else 0.

        A host serves only `JOIN_STREAMS` others concurrently, and dozens of observers must not crowd out the hosts that
        are joining.
        """
        if self._name not in self._roster.observers:
            return 0.0
        return random.uniform(0.5, 1.5) * limits.FORMING_SECONDS * len(self._roster.observers) / limits.JOIN_STREAMS

    # ---- founding and joining

    def _node_arguments(self) -> dict[str, Any]:
        place = {"node": self._name, "listen": self._listen, "advertise": self._roster.hosts[self._name]}
        return {**place, "product": self._product, "firewall": self._roster.firewall, "reason": REASON}

    def _found(self) -> None:
        self._roster.check_new_secret()
        log.info("all listed hosts are empty: %s founds cluster %s", self._name, self._roster.name)
        self._remove_table()
        if exists(self._path / "join.json"):  # The cluster that this host was joining has no members left.
            with DataDirectory.open(self._path) as directory:
                Keystore(directory, "", "").forget([UNNUMBERED, *directory.generations()])
                directory.remove("join.json")
        bootstrap.init(
            self._path,
            cluster=self._roster.name,
            mail=self._roster.mail,
            two_hosts=self._is_one_of_two(),
            author=self._name,
            **self._node_arguments(),
        )

    def _is_one_of_two(self) -> bool:
        return len(self._roster.voters) == 2 and self._name in self._roster.voters

    def _join(self, name: str, invited: FormingAnswer) -> None:
        def progress(text: str) -> None:
            if self._is_stopped():
                raise Unavailable("this host is stopping")
            log.info("%s", text)
            self._on_waiting(Waiting(f"joining through {name}: {text}", "joining"))

        log.info("%s joins cluster %s through %s", self._name, self._roster.name, name)
        token = protocol.token(self._roster, self._name, invited.text, invited.root_hash)
        address = self._roster.hosts[name]
        try:
            self._join_cluster(self._path, address=address, token=token, progress=progress, **self._node_arguments())
        except StorageRefusal, MissingPrivilege, AddressInUse:
            raise
        except RaftclusterError as error:
            is_transient = isinstance(error, Unavailable | OutcomeUnknown) and not isinstance(error, TryAgain)
            least = limits.FORMING_SECONDS if is_transient else FORMING_RETRY_SECONDS
            self._backoff = min(max(least, 2 * self._backoff), FORMING_BACKOFF_SECONDS)
            self._join_at = time.monotonic() + self._backoff
            self._failure = f"joining failed; retrying in {self._backoff:g} s: {error}"
            self._wait({name: self._failure}, "waiting to be admitted")

    # ---- answering

    @contextmanager
    def _answering(self) -> Iterator[None]:
        self._update_table()
        # This host has no peers to link with yet. It only serves join streams.
        mesh = Mesh(*self._credentials, self._listen, {"product": self._product}, can_reach=lambda peer: False)
        with closing(mesh):
            mesh.start({JOIN: self._serve})
            yield

    def _serve(self, stream: TlsStream) -> None:
        challenge = secrets.token_bytes(NONCE_BYTES)
        stream.send({"nonce": challenge})
        message = stream.receive(limits.HANDSHAKE_SECONDS)
        try:
            if isinstance(message, dict) and "tombstone" in message:
                stream.send({"answer": find_tombstone(self._path, field(message, "tombstone", str))})
            else:
                protocol.answer(self._roster, stream, challenge, field(message, "form", list), self._decide)
        except (Rejected, Refusal) as error:
            stream.close_with({"refused": error.code, "text": error.message, "remedy": error.remedy})

    def _decide(self, question: Question) -> FormingAnswer:
        listing = question.listing.removesuffix(protocol.WITHOUT_MAIL)
        if listing != self._roster.listing:
            lists = f"{self._roster.listing} there, {listing} here"
            return FormingAnswer(WAIT, f"the lists differ: {lists} (give every host the same peers, in the same order)")
        if question.listing != self._question.listing:
            kinds = "with mail there, and without here" if self._roster.mail else "without mail there, and with here"
            return FormingAnswer(WAIT, f"the cluster is configured {kinds} (give --no-mail to every host, or to none)")
        if not _is_empty(self._path):
            return FormingAnswer(WAIT, "its data directory has just been initialized")
        blocker = self._blocker
        reason = self._reason_not_to_found() if blocker is None else blocker.text
        return FormingAnswer(WAIT, reason) if reason else FormingAnswer(EMPTY, self._name)

    def _destroyed_reason(self) -> str:
        """Return a reason not to found the cluster if one of the same name was destroyed, or else "".

        Without this check, a restarted container would found a destroyed cluster again.
        """
        kept = Archive(archive(self._path))
        for each in kept.statements(math.inf):
            if each.cluster == self._roster.name:
                remedy = f"choose another name, or move {kept.tombstone(each.cluster_id)} away"
                return f"cluster {each.cluster} was destroyed ({remedy})"
        return ""

    # ---- the firewall

    def _update_table(self) -> None:
        """Update the firewall table to admit only the listed hosts.

        This table replaces any tables that former nodes left for the same port. If a crash leaves this table behind,
        the next node removes it.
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


def _is_empty(path: Path) -> bool:
    return read_state(path) is HostState.EMPTY
