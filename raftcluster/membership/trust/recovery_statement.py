"""Recovery statements: proof that a member now belongs to another cluster.

After a lost quorum, a survivor may be recovered as a new cluster. The other members of the old cluster can no longer
link with it, since its cluster id and certificates differ. So that they do not keep waiting for it, the survivor
publishes a statement signed with its **old** key, which its former peers know. `RecoveryInquiry` fetches this statement
from members that have no link. It also reports any cluster that answers at a member's address without a statement.

The members that were given up may still form a quorum: after a planned stop, a single host does. To keep two histories
from growing unnoticed, the recovered node's firewall admits those members, and the node raises an alarm while any of
them is running. A node that has seen the statement accepts no changes until it leaves the old cluster, or the recovered
member is removed from that cluster. This does not apply if the recovery was forced alongside a running majority.

If two members were recovered independently, the earlier recovery yields for as long as the later one answers. Both
compare the same two signed timestamps, so exactly one of them accepts changes, whatever their clocks say.

A restored cluster has no old key with which to prove anything, and a host that was rolled back to a VM snapshot may not
know the key with which a recovered member signed. In those cases the new cluster yields for as long as the original
cluster claims to accept changes. That claim is trusted only from a host that is on the roster or has a former member's
key.

A host that was given up still has its old key, and so does its thief. `members remove` therefore makes the recovered
node forget such a host: the node no longer yields to it, looks for it or admits it through the firewall.
"""

import threading
import time
from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from dataclasses import astuple, dataclass
from pathlib import Path
from typing import Any, Final, NamedTuple, Self

from raftcluster.codec import Value, pack, unpack
from raftcluster.errors import FrameError, RaftclusterError, Rejected
from raftcluster.internal.concurrency.occasional import Occasional
from raftcluster.internal.host import Host
from raftcluster.internal.reporting.loggers import get_queued_logger
from raftcluster.internal.system.file_status import exists
from raftcluster.membership.api import emptied_remedy
from raftcluster.membership.changes.removal import Quorum
from raftcluster.membership.reporting.advice import MemberStanding, Outsider
from raftcluster.membership.state.records import Member
from raftcluster.membership.state.tables import ClusterView
from raftcluster.storage.directory import DataDirectory
from raftcluster.transport import sockets
from raftcluster.transport.certificates import fingerprint, sign, verify
from raftcluster.transport.connect import dial_untrusted
from raftcluster.transport.handshake import NO_CLUSTER, printable
from raftcluster.transport.ports import Address, Links

log = get_queued_logger("raftcluster.cluster")

STATEMENT: Final = "statement"
"""Name of the statement's file in the data directory, and its key in the greeting."""
CONTEXT: Final = "raftcluster-recovered-v1"
POLL_INTERVAL: Final = 2.0
"""Seconds between link checks. A member that has no link at two consecutive checks is queried."""
RETRY_INTERVAL: Final = 5.0
"""Seconds between two queries to the same host.

Two clusters that can reach each other may both accept changes for this long before one of them notices.
"""
GIVEN_UP: Final = "given_up"
"""Field of `recovered_from` in node.json: the addresses of the other members, by name.

It is empty after a recovery that was forced alongside a running majority, which is meant to keep running. The greeting
has a field of the same name that says whether there are any such members.
"""
FORMER_KEYS: Final = "former_keys"
"""Field of `recovered_from` in node.json: the id and hexadecimal pins of every other member, by name."""
FORGOTTEN: Final = "forgotten"
"""Field of `recovered_from` in node.json: the names of the given-up members that the operator has removed since.

They stay in `GIVEN_UP`, because an empty `GIVEN_UP` would tell the old cluster that it may go on.
"""
GIVEN_UP_DAYS: Final = 90
"""Days after a recovery during which an abandoned member may reappear. No certificate is valid for longer."""
ACCEPTS_CHANGES: Final = "accepts_changes"
"""Greeting field that is True if the node is linked with a quorum and is not yielding to another cluster."""
GIVE_WAY_DELAY: Final = 20.0
"""Seconds that a recovered or restored cluster waits for the original cluster to stop accepting changes.

After that, the new cluster stops accepting changes itself.
"""
_PIN: Final = "pin"
"""Field that the inquiry adds to a received greeting: the fingerprint of the key that the host used."""
RECOVERED_MEMBERS: Final = "recovered_members"
"""Field of node.json that stores the members known to have been recovered as a new cluster.

It keeps the node from accepting changes again after a restart.
"""


@dataclass(frozen=True, slots=True)
class RecoveryStatement:
    """A node's declaration that it was recovered as a new cluster."""

    former_id: str
    """Id of the cluster that was given up."""
    cluster_id: str
    """Id of the new cluster, which continues with the old one's state."""
    cluster: str
    """Name of the new cluster."""
    node_id: str
    """Id of the signing node, which it keeps in the new cluster."""
    root_hash: bytes
    """SHA-256 of the new cluster's first root certificate."""
    decided_at: int
    """Time of the recovery by the node's wall clock, in seconds since the epoch."""

    def signed(self, key: bytes, certificate: bytes) -> bytes:
        """Sign the statement with a node's `key` (PEM), and return it packed with the signature and `certificate`.

        `certificate` is the one by which the node's former peers know it.
        """
        return pack([list(astuple(self)), certificate, sign(key, self._message())])

    @classmethod
    def checked(cls, data: Value, former_id: str, node_id: str, pins: Collection[bytes]) -> Self | None:
        """Return the statement in `data`, or None if it is invalid.

        It is valid if the member `node_id` of the cluster `former_id` signed it with one of the keys in `pins`.
        """
        try:
            values, certificate, signature = unpack(data)
            if [type(value) for value in values] != [str, str, str, str, bytes, int]:
                return None
            statement = cls(*values)
            if (statement.former_id, statement.node_id) != (former_id, node_id) or statement.cluster_id == former_id:
                return None
            if fingerprint(certificate) not in pins:
                return None
            verify(certificate, statement._message(), signature)
        except FrameError, Rejected, TypeError, ValueError, AttributeError:
            return None
        return statement

    def _message(self) -> bytes:
        return pack([CONTEXT, *astuple(self)])


def public_statement(path: Path, node: Mapping[str, Any]) -> dict[str, Value]:
    """Return the fields with which this node's greeting announces its recovery, or `{}` if it has no statement.

    `path` is the node's data directory, and `node` is the content of its node.json.
    """
    file = path / STATEMENT
    if not exists(file):
        return {}
    return {STATEMENT: file.read_bytes(), GIVEN_UP: bool(node.get("recovered_from", {}).get(GIVEN_UP))}


def given_up_members(node: Mapping[str, Any], view: ClusterView) -> dict[str, Address]:
    """Return the addresses, by name, of the former members that this node's recovery left behind.

    Those that have joined or been forgotten since are omitted. The result is empty once `GIVEN_UP_DAYS` have passed.
    """
    recovery = node.get("recovered_from", {})
    if time.time() > recovery.get("decided_at", 0) + GIVEN_UP_DAYS * 86_400:
        return {}
    joined = {(member.host, member.port) for member in view.members.values()}
    addresses = {name: (host, port) for name, (host, port) in recovery.get(GIVEN_UP, {}).items()}
    forgotten = _forgotten(node)
    return {name: address for name, address in addresses.items() if address not in joined and name not in forgotten}


def _forgotten(node: Mapping[str, Any]) -> set[str]:
    return set(node.get("recovered_from", {}).get(FORGOTTEN, ()))


def standing_of(greeting: Mapping[str, Value] | None, cluster_id: str, node_id: str) -> MemberStanding:
    """Derive an unlinked member's standing from the `greeting` at its address, which is None if nothing answered.

    The signature of a recovery statement is not checked, because this host may have been rolled back to a VM snapshot
    from before the member's current key. That is acceptable because the result never makes a node trust a host, change
    its data or stop accepting changes. It only selects the advice for the operator, and can make `recover` refuse
    unless it is forced. Following the advice takes a token, which the operator fetches from the real member's host.
    """
    if greeting is None:
        return MemberStanding.SILENT
    if greeting["cluster"] == cluster_id:
        return MemberStanding.OUTSIDE
    if greeting["cluster"] == NO_CLUSTER:
        return MemberStanding.EMPTY
    with suppress(FrameError, KeyError, TypeError, ValueError):
        values, _, _ = unpack(greeting[STATEMENT])
        if RecoveryStatement(*values).node_id == node_id and greeting.get(GIVEN_UP, True):
            return MemberStanding.RECOVERED
    return MemberStanding.FOREIGN


class _RecoveredMember(NamedTuple):
    """A member that has proven that it belongs to another cluster."""

    name: str
    cluster_id: str
    """Id of the new cluster that the member was recovered as."""
    has_given_up: bool
    """True if the new cluster replaces the old one, False if the operator asked for two clusters."""


class PrevailingHost(NamedTuple):
    """A non-member host whose cluster takes precedence, so that this node must not accept changes."""

    standing: MemberStanding
    address: Address


class RecoveryInquiry(Occasional):
    """Detects members that were recovered as a new cluster.

    It asks each member without a link for a `RecoveryStatement`, over an unauthenticated connection. It also checks
    which cluster runs on each host that should be a member, meaning those on the roster and those left behind by this
    node's recovery.

    Runs on its own thread, which may block on hosts that do not answer.
    """

    def __init__(
        self,
        host: Host,
        links: Links,
        directory: DataDirectory,
        quorum: Callable[[], Quorum],
        suspend: Callable[[str], None],
        listed: Mapping[str, Address],
        *,
        resolve: sockets.Resolve | None = None,
        look_s: float = POLL_INTERVAL,
    ) -> None:
        """Set up the inquiry.

        `suspend` is called with the reason why the node must not accept changes, or "" if it may. `listed` is the
        roster. `resolve` must be that of the links: members that can form a quorum without DNS must also notice a
        recovery without it.
        """
        super().__init__(f"inquiry-{host.name}", postpone_seconds=look_s)
        self._host = host
        self._links = links
        self._resolve = resolve
        self._directory = directory
        self._node = directory.read_node()
        self._quorum = quorum
        self._suspend = suspend
        # Orders `forget` and this thread's findings, so that a late answer cannot suspend the node again.
        self._lock = threading.RLock()
        self._listed = listed
        self._poll_interval_s = look_s
        # Monotonic time of the next query, keyed by a member's id or another host's name.
        self._due: dict[str, float] = {}
        # Members that now belong to another cluster, by id.
        self._recovered = {
            node_id: _RecoveredMember(*fields) for node_id, fields in self._node.get(RECOVERED_MEMBERS, {}).items()
        }
        self.prevailing: dict[str, PrevailingHost] = {}
        """The hosts whose clusters take precedence over this one, by name. May be read from any thread.

        Each runs either a later recovery of the same former cluster, or the original from which this cluster was
        recovered or restored.
        """
        # For each host, the monotonic time since which it has claimed that the original cluster accepts changes.
        self._original_since: dict[str, float] = {}
        self._standings: dict[str, MemberStanding] = {}
        # Whether this cluster has the quorum to remove a member.
        self._can_remove = False
        # Alarm text for each host that claims to run another cluster. Same keys as `_due`.
        self._other_clusters: dict[str, str] = {}
        # The last answer from each host that should be a member. Valid while `_other_clusters` has a text for it.
        self._outsiders: dict[str, Outsider] = {}
        suspend(self._reason_to_suspend())
        self._abort: Callable[[], None] = lambda: None

    def close(self) -> None:
        """Stop the inquiry, aborting any request in progress."""
        self._closed.set()
        self._abort()
        super().close()

    def alarms(self) -> dict[str, str]:
        """Return the messages of the active alarms, by code. May be called from any thread."""
        alarms = {
            "other-cluster": "; ".join(sorted(filter(None, self._other_clusters.copy().values()))),
            "recovered": self._recovered_alarm(),
            "yielding": self._reason_to_suspend() if self.prevailing else "",
        }
        return {code: text for code, text in alarms.items() if text}

    def standings(self) -> dict[str, MemberStanding]:
        """Return the standings of the members that answer but have no link, by id. May be called from any thread."""
        return {
            node_id: standing
            for node_id, standing in self._standings.copy().items()
            if standing is not MemberStanding.SILENT
        }

    def outsiders(self) -> list[Outsider]:
        """Return the hosts that should be members but run another cluster. May be called from any thread."""
        return [outsider for name, outsider in self._outsiders.copy().items() if self._other_clusters.get(name)]

    def given_up(self, view: ClusterView) -> dict[str, Address]:
        """Return this node's `given_up_members`. May be called from any thread."""
        return given_up_members(self._node, view)

    def forget(self, name_or_id: str) -> Member | None:
        """Permanently ignore a host that this node's recovery gave up. May be called from any thread.

        Returns what is still known of that member, or None if there is no such host. Nothing is committed, because the
        host may already have suspended this node.
        """
        with self._lock:
            recovery = self._node.get("recovered_from", {})
            for name, (host, port) in recovery.get(GIVEN_UP, {}).items():
                node_id, _ = recovery.get(FORMER_KEYS, {}).get(name, ("", []))
                if name_or_id in (name, node_id):
                    recovery = {**recovery, FORGOTTEN: sorted({*_forgotten(self._node), name})}
                    self._directory.update_node(recovered_from=recovery)
                    self._node = {**self._node, "recovered_from": recovery}
                    self._yield_to(self.prevailing)
                    log.warning("%s was given up by a recovery, and is ignored from now on", name)
                    return Member(node_id, name, host, port, "removed", pins=(), generation=0, product="", joined_at=0)
        return None

    def _recovered_alarm(self) -> str:
        recovered = sorted(self._recovered.values())
        if not recovered:
            return ""
        sentences = [
            f"{member.name} has left this cluster: it was recovered as cluster {member.cluster_id}"
            for member in recovered
        ]
        other = recovered[0].name
        me = self._host.name
        effect = ", and accepts no changes" if self._reason_to_suspend() else ""
        keep = f"run raftcluster members remove {other}" if self._can_remove else "stop it and run raftcluster recover"
        return (
            f"{'; '.join(sentences)}. {me} still belongs to the old cluster{effect}. {_move_advice(me, other)}. "
            f"To keep the data of {me} instead, {keep} there, and let {other} rejoin"
        )

    def _reason_to_suspend(self) -> str:
        """Return the reason why this node must not accept changes, or "" if there is none."""
        standings = {}
        for member in self._recovered.values():
            if member.has_given_up:
                standings[member.name] = MemberStanding.RECOVERED
        for name, host in self.prevailing.items():
            standings[name] = host.standing
        if not standings:
            return ""
        reasons = " and ".join(f"{name} {standings[name].value}" for name in sorted(standings))
        return f"{self._host.name} accepts no changes, because {reasons}"

    def _step(self) -> float:
        view = self._host.query("cluster", ClusterView.read)
        if view.info is not None:
            self._poll(view, view.info.cluster_id)
        return self._poll_interval_s

    def _poll(self, view: ClusterView, cluster_id: str) -> None:
        """Send the queries that are due. They go to members without a link, and to hosts that should be members."""
        linked = {*self._links.links(), self._host.id}
        missing = {node_id: member for node_id, member in view.live().items() if node_id not in linked}
        outside = {name: address for name, address in self._listed.items() if view.named(name) is None}
        outside |= self.given_up(view)

        # Findings about a host are valid only while that host is still missing or outside.
        self._store_recovered({node_id: member for node_id, member in self._recovered.items() if node_id in missing})
        self._yield_to({name: host for name, host in self.prevailing.items() if name in outside})

        has_quorum = True
        if missing:
            quorum = self._quorum()
            has_quorum = quorum.has_quorum()
            away = view.away(quorum.voters)
            self._can_remove = has_quorum and not away
            for member in away:  # The other voter can accept changes without a link, so it asks immediately.
                self._due.setdefault(member.node_id, 0.0)
        self._links.describe({ACCEPTS_CHANGES: has_quorum and not self._reason_to_suspend()})

        # A host that has just gone missing is not queried until the next poll.
        now = time.monotonic()
        self._due = {key: self._due.get(key, now + self._poll_interval_s) for key in [*missing, *outside]}
        self._other_clusters = {key: text for key, text in self._other_clusters.items() if key in self._due}
        self._standings = {node_id: standing for node_id, standing in self._standings.items() if node_id in missing}
        for key, due in self._due.items():
            if due <= now and not self._closed.is_set():
                self._due[key] = now + RETRY_INTERVAL
                if key in missing:
                    self._other_clusters[key] = self._ask(missing[key], cluster_id)
                else:
                    self._other_clusters[key] = self._ask_outsider(key, outside[key], cluster_id)

    def _store_recovered(self, recovered: dict[str, _RecoveredMember]) -> None:
        """Store which members belong to another cluster, and suspend or resume this node accordingly."""
        if recovered != self._recovered:
            with self._lock:
                self._recovered = recovered
                self._suspend(self._reason_to_suspend())
            if recovered:
                log.warning("%s", self._recovered_alarm())
            self._directory.update_node(**{RECOVERED_MEMBERS: recovered})

    def _ask(self, member: Member, cluster_id: str) -> str:
        """Query a member, and record it as recovered if it presents a valid statement.

        Returns an alarm text if another cluster answers without such a statement, unless some member is already known
        to have been recovered. Otherwise returns "".
        """
        greeting = self._greeting((member.host, member.port))
        self._standings[member.node_id] = standing_of(greeting, cluster_id, member.node_id)
        if greeting is None or greeting["cluster"] in (cluster_id, NO_CLUSTER):
            return ""
        if statement := RecoveryStatement.checked(greeting.get(STATEMENT), cluster_id, member.node_id, member.pins):
            recovered = _RecoveredMember(member.name, statement.cluster_id, greeting.get(GIVEN_UP) is True)
            self._store_recovered({**self._recovered, member.node_id: recovered})
            return ""
        if self._recovered:  # The member followed the recovered one, so that cluster is not a mistake.
            return ""
        return (
            f"another cluster ({printable(greeting['cluster'])[:64]}) answers at the address of {member.name}. "
            "If that cluster was created by mistake, run raftcluster destroy --keep-software on that host; "
            f"{emptied_remedy(member.name)}"
        )

    def _ask_outsider(self, name: str, address: Address, cluster_id: str) -> str:
        """Query a host that should be a member, and yield to its cluster if that takes precedence.

        Returns an alarm text if the host runs another cluster, and otherwise "". There is no alarm for a host that is
        not on the roster and has been repurposed for an unrelated cluster.
        """
        greeting = self._greeting(address)
        others = {other: host for other, host in self.prevailing.items() if other != name}
        may_prevail = name not in _forgotten(self._node)
        if greeting is not None and may_prevail and self._is_later_recovery(name, greeting):
            self._yield_to({**others, name: PrevailingHost(MemberStanding.RECOVERED, address)})
            return (
                f"{name} was recovered after {self._host.name}, which accepts no changes while {name} runs. "
                f"{_move_advice(self._host.name, name)}. To keep this cluster instead, stop {name}, and let it rejoin"
                f"{self._theft_advice(name)}"
            )
        # The timer runs only while the host makes the claim in every answer, and restarts after an interruption.
        since = self._original_since.pop(name, time.monotonic())
        if greeting is not None and may_prevail and self._is_working_original(name, greeting):
            self._original_since[name] = since
        if name in self._original_since and time.monotonic() - since >= GIVE_WAY_DELAY:
            self._yield_to({**others, name: PrevailingHost(MemberStanding.ORIGINAL, address)})
            return (
                f"{self._reason_to_suspend()}. Stop the side whose data you give up, and let it rejoin"
                f"{self._theft_advice(name)}"
            )
        self._yield_to(others)
        if greeting is None or greeting["cluster"] in (cluster_id, NO_CLUSTER):
            return ""
        me = self._host.name
        is_former = greeting["cluster"] == self._node.get("recovered_from", {}).get("cluster_id")
        # The cluster that this one was recovered or restored from is not a rival: one of the two will yield.
        is_rival = greeting.get(ACCEPTS_CHANGES) is True and not is_former and name not in self._original_since
        self._outsiders[name] = Outsider(name, sockets.text(address), is_rival)
        if is_former:
            return f"{name} still runs the cluster from which {me} was recovered. {_move_advice(name, me)}"
        if name not in self._listed and STATEMENT not in greeting:  # The host was repurposed.
            return ""
        return (
            f"{name} should be a member, but runs another cluster ({printable(greeting['cluster'])[:64]}). "
            "Choose the cluster whose data you keep, invite the other hosts there, and run "
            "raftcluster rejoin --invited ADDRESS on each"
        )

    def _theft_advice(self, name: str) -> str:
        """Return a further sentence for the alarm about host `name`, or "" if no recovery gave that host up."""
        former = self._node.get("recovered_from", {}).get(FORMER_KEYS, {})
        if name not in former:
            return ""
        node_id, _ = former[name]  # The name may belong to a new member by now.
        return f". If {name} is stolen, run raftcluster members remove {node_id} on {self._host.name}"

    def _is_later_recovery(self, name: str, greeting: Mapping[str, Value]) -> bool:
        """Return True if host `name` proves that it was recovered from the same cluster as this node, but later."""
        own = self._node.get("recovered_from", {})
        if name not in own.get(FORMER_KEYS, {}) or not own[GIVEN_UP] or greeting.get(GIVEN_UP) is not True:
            return False
        node_id, pins = own[FORMER_KEYS][name]
        other = RecoveryStatement.checked(
            greeting.get(STATEMENT), own["cluster_id"], node_id, list(map(bytes.fromhex, pins))
        )
        if other is None or other.cluster_id != greeting["cluster"]:
            return False
        return (other.decided_at, other.cluster_id) > (own["decided_at"], self._node["cluster_id"])

    def _is_working_original(self, name: str, greeting: Mapping[str, Value]) -> bool:
        """Return True if host `name` accepts changes for the cluster that this one was recovered or restored from."""
        recovery = self._node.get("recovered_from", {})
        if recovery and not recovery.get(GIVEN_UP):  # The operator has asked for two clusters.
            return False
        original = (recovery or self._node.get("restored_from", {})).get("cluster_id")
        if greeting["cluster"] != original or original == self._node["cluster_id"]:
            return False
        _, pins = recovery.get(FORMER_KEYS, {}).get(name, ("", []))
        return greeting.get(ACCEPTS_CHANGES) is True and (name in self._listed or greeting[_PIN] in pins)

    def _yield_to(self, prevailing: dict[str, PrevailingHost]) -> None:
        with self._lock:
            prevailing = {name: host for name, host in prevailing.items() if name not in _forgotten(self._node)}
            if prevailing != self.prevailing:
                self.prevailing = prevailing
                self._suspend(self._reason_to_suspend())

    def _greeting(self, address: Address) -> dict[str, Value] | None:
        """Return the greeting at an address, or None if nothing answers."""
        try:
            origin, _ = self._links.address
            stream = dial_untrusted(address, origin=origin, on_connecting=self._on_opened, resolve=self._resolve)
            stream.close()
            pin = fingerprint(stream.peer_certificate or b"").hex()
        except RaftclusterError as error:
            log.debug("%s:%s does not answer: %s", *address, error)
            return None
        return {**stream.greeting, _PIN: pin}

    def _on_opened(self, abort: Callable[[], None]) -> None:
        self._abort = abort
        if self._closed.is_set():
            abort()


def _move_advice(name: str, recovered: str) -> str:
    return (
        f"To move {name} to the recovered cluster, run raftcluster invite {name} on {recovered}, then stop {name} and "
        "run raftcluster rejoin --invited ADDRESS there, which sets its later changes aside"
    )
