"""Recovery statements: proof that a member now belongs to another cluster.

After a lost quorum a survivor may be recovered as a new cluster. The other members of the old one cannot link with it
any more, since cluster and certificates differ. So that they need not wait for it, it publishes a statement signed with
its **old** key, which its former peers know. `RecoveryInquiry` fetches it from members that have no link; it also names
a cluster that answers in a member's place without one.

The members that were given up may still be a quorum: after a planned stop, one host is. So that two histories do not
grow unnoticed, the recovered node's firewall admits them, and it raises an alarm while one runs. A node that has seen
the statement accepts no changes until it has left the old cluster, or the recovered member is removed there.

If two members were recovered, each without the other, the earlier recovery gives way for as long as the later one
answers. Both compare the same two signed times, so exactly one of them accepts changes, whatever their clocks say.

A restored cluster has no old key with which to prove anything, and a host that was put back to a snapshot may not know
the key of a recovered one. Then the new cluster gives way, for as long as the original says that it accepts changes.
That is believed only of a host that is on the roster, or has the key of a former member.
"""

from __future__ import annotations

import logging
import time
from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from dataclasses import astuple, dataclass
from pathlib import Path
from typing import Any, Final, NamedTuple, Self

from raftcluster.codec import Value, pack, unpack
from raftcluster.errors import FrameError, RaftclusterError, Rejected
from raftcluster.internal.background import Background
from raftcluster.internal.file_status import exists
from raftcluster.internal.host import Host
from raftcluster.membership.advice import MemberStanding, Outsider
from raftcluster.membership.api import emptied_remedy
from raftcluster.membership.records import Member
from raftcluster.membership.removal import Quorum
from raftcluster.membership.tables import ClusterView
from raftcluster.storage.directory import DataDirectory
from raftcluster.transport import sockets
from raftcluster.transport.certificates import fingerprint, sign, verify
from raftcluster.transport.connect import dial_untrusted
from raftcluster.transport.handshake import NO_CLUSTER, printable
from raftcluster.transport.ports import Address, Links

log = logging.getLogger("raftcluster.cluster")

STATEMENT: Final = "statement"
"""The file's name in the data directory, and its key in the greeting."""
CONTEXT: Final = "raftcluster-recovered-v1"
POLL_INTERVAL: Final = 2.0
"""A member without a link at two looks in a row is asked."""
RETRY_INTERVAL: Final = 5.0
"""A host is asked again after this time, for which two clusters that reach each other may both accept changes."""
GIVEN_UP: Final = "given_up"
"""This field of `recovered_from` in node.json has the addresses of the other members, by their names.

It is empty after a recovery that was forced beside a running majority, which is meant to go on. The greeting's field of
this name says whether it has any.
"""
FORMER_KEYS: Final = "former_keys"
"""This field of `recovered_from` has the id and the hexadecimal pins of each other member, by its name."""
GIVEN_UP_DAYS: Final = 90
"""The members that were given up are expected back for this many days. No certificate is valid for longer."""
ACCEPTS_CHANGES: Final = "accepts_changes"
"""This field of the greeting is True if the node has links to a quorum, and does not give way to another cluster."""
GIVE_WAY_DELAY: Final = 20.0
"""The original cluster has this long to give way by itself."""
_PIN: Final = "pin"
"""The inquiry adds this field to a greeting that it has received: the fingerprint of the key that the host has used."""
RECOVERED_MEMBERS: Final = "recovered_members"
"""This field of node.json keeps what the inquiry has found, so that a restart does not make the node accept changes."""


@dataclass(frozen=True, slots=True)
class RecoveryStatement:
    """Names the cluster that a node was recovered into."""

    former_id: str
    """The cluster that was given up."""
    cluster_id: str
    """The cluster that goes on with its state."""
    cluster: str
    """Name of the new cluster."""
    node_id: str
    """The signing node; it keeps its id."""
    root_hash: bytes
    """SHA-256 of the new cluster's first root certificate."""
    decided_at: int
    """By the node's wall clock, in seconds since the epoch."""

    def signed(self, key: bytes, certificate: bytes) -> bytes:
        """Sign the statement with a node's key (PEM), and pack it with the certificate that the node is known by."""
        return pack([list(astuple(self)), certificate, sign(key, self._message())])

    @classmethod
    def checked(cls, data: Value, former_id: str, node_id: str, pins: Collection[bytes]) -> Self | None:
        """Return the statement in `data`, or None if it is no valid one.

        It is valid if the member `node_id` of the cluster `former_id` has signed it with one of the keys in `pins`.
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
        except (FrameError, Rejected, TypeError, ValueError, AttributeError):
            return None
        return statement

    def _message(self) -> bytes:
        return pack([CONTEXT, *astuple(self)])


def public_statement(path: Path, node: Mapping[str, Any]) -> dict[str, Value]:
    """Return the greeting's fields about a recovery in the data directory `path`, if any. `node` is its node.json."""
    file = path / STATEMENT
    if not exists(file):
        return {}
    return {STATEMENT: file.read_bytes(), GIVEN_UP: bool(node.get("recovered_from", {}).get(GIVEN_UP))}


def given_up_members(node: Mapping[str, Any], view: ClusterView) -> dict[str, Address]:
    """Return the members that this node's recovery has given up, and that have not joined since, by their names."""
    recovery = node.get("recovered_from", {})
    if time.time() > recovery.get("decided_at", 0) + GIVEN_UP_DAYS * 86_400:
        return {}
    joined = {(member.host, member.port) for member in view.members.values()}
    addresses = {name: (host, port) for name, (host, port) in recovery.get(GIVEN_UP, {}).items()}
    return {name: address for name, address in addresses.items() if address not in joined}


def standing_of(greeting: Mapping[str, Value] | None, cluster_id: str, node_id: str) -> MemberStanding:
    """Return what the greeting at the address of a member without a link says about it. None means no answer.

    The signature is not checked, because a host that was put back to a snapshot may not know the key. So the result is
    only good for advice, which has the operator fetch a token from the member's host.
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
    """The id of the cluster that it was recovered as."""
    has_given_up: bool
    """True unless its operator has asked for two clusters."""


class PrevailingHost(NamedTuple):
    """A host that is no member, and to whose cluster this node gives way."""

    standing: MemberStanding
    address: Address


class RecoveryInquiry(Background):
    """Asks members without a link for a recovery statement, over an unauthenticated connection.

    It also asks the hosts that should be members which cluster they run: those that are listed or were given up.

    It has a thread of its own, which may wait for hosts that do not answer.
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
        look_s: float = POLL_INTERVAL,
    ) -> None:
        """`suspend` gets the reason for which the node must accept no changes, or "". `listed` is the roster."""
        super().__init__(f"inquiry-{host.name}", postpone_seconds=look_s)
        self._host = host
        self._links = links
        self._directory = directory
        self._node = directory.read_node()
        self._quorum = quorum
        self._suspend = suspend
        self._listed = listed
        self._look_s = look_s
        self._due: dict[str, float] = {}
        """The monotonic time of the next question, by the id of a member or the name of another host."""
        self._recovered = {
            node_id: _RecoveredMember(*fields) for node_id, fields in self._node.get(RECOVERED_MEMBERS, {}).items()
        }
        """The members that belong to another cluster, by their ids."""
        self.prevailing: dict[str, PrevailingHost] = {}
        """The hosts that run a later recovery, or the original of this cluster. Any thread may read it."""
        self._original_since: dict[str, float] = {}
        """The monotonic time since which each host says that the original of this cluster accepts changes."""
        self._standings: dict[str, MemberStanding] = {}
        self._can_remove = False
        """True if this cluster has the quorum to remove a member."""
        self._other_clusters: dict[str, str] = {}
        """A text for each host at which another cluster answers, by its own word. The keys are those of `_due`."""
        self._outsiders: dict[str, Outsider] = {}
        """The last answer of each host that should be a member. It counts while `_other_clusters` has a text for it."""
        suspend(self._reason_to_suspend())
        self._abort: Callable[[], None] = lambda: None

    def close(self) -> None:
        """Stop, and abort the current request."""
        self._closed.set()
        self._abort()
        super().close()

    def troubles(self) -> dict[str, str]:
        """Return the texts of the present alarms, by their codes. Any thread may call this."""
        alarms = {
            "other-cluster": "; ".join(sorted(filter(None, self._other_clusters.copy().values()))),
            "recovered": self._recovered_alarm(),
        }
        return {code: text for code, text in alarms.items() if text}

    def standings(self) -> dict[str, MemberStanding]:
        """Return the standings of the members that have no link but answer, by their ids. Any thread may call this."""
        return {
            node_id: standing
            for node_id, standing in self._standings.copy().items()
            if standing is not MemberStanding.SILENT
        }

    def outsiders(self) -> list[Outsider]:
        """Return the hosts that should be members, but run another cluster. Any thread may call this."""
        return [outsider for name, outsider in self._outsiders.copy().items() if self._other_clusters.get(name)]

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
            f"{'; '.join(sentences)}. {me} still belongs to the old cluster{effect}. {_way_to_move(me, other)}. "
            f"To keep the data of {me} instead, {keep} there, and let {other} rejoin"
        )

    def _reason_to_suspend(self) -> str:
        """Return the reason for which this node must accept no changes, or "" if there is none."""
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
        if view.facts is not None:
            self._look(view, view.facts.cluster_id)
        return self._look_s

    def _look(self, view: ClusterView, cluster_id: str) -> None:
        """Ask the members without a link, and the hosts that should be members, as far as their questions are due."""
        linked = {*self._links.links(), self._host.id}
        missing = {node_id: member for node_id, member in view.live().items() if node_id not in linked}
        outside = {name: address for name, address in self._listed.items() if view.named(name) is None}
        outside |= given_up_members(self._node, view)

        # What was found out about a host holds only while that host is still missing or outside.
        self._keep({node_id: member for node_id, member in self._recovered.items() if node_id in missing})
        self._give_way_to({name: host for name, host in self.prevailing.items() if name in outside})

        has_quorum = True
        if missing:
            quorum = self._quorum()
            has_quorum = quorum.has_quorum()
            away = view.away(quorum.voters)
            self._can_remove = has_quorum and not away
            for member in away:  # Its partner needs no link to accept changes, so it asks at once.
                self._due.setdefault(member.node_id, 0.0)
        self._links.describe({ACCEPTS_CHANGES: has_quorum and not self._reason_to_suspend()})

        # A host that has just gone missing is first asked at the next look.
        now = time.monotonic()
        self._due = {key: self._due.get(key, now + self._look_s) for key in [*missing, *outside]}
        self._other_clusters = {key: text for key, text in self._other_clusters.items() if key in self._due}
        self._standings = {node_id: standing for node_id, standing in self._standings.items() if node_id in missing}
        for key, due in self._due.items():
            if due <= now and not self._closed.is_set():
                self._due[key] = now + RETRY_INTERVAL
                if key in missing:
                    self._other_clusters[key] = self._ask(missing[key], cluster_id)
                else:
                    self._other_clusters[key] = self._ask_outsider(key, outside[key], cluster_id)

    def _keep(self, recovered: dict[str, _RecoveredMember]) -> None:
        """Store which members belong to another cluster, and suspend or resume this node accordingly."""
        if recovered != self._recovered:
            self._recovered = recovered
            self._suspend(self._reason_to_suspend())
            if recovered:
                log.warning("%s", self._recovered_alarm())
            self._directory.update_node(**{RECOVERED_MEMBERS: recovered})

    def _ask(self, member: Member, cluster_id: str) -> str:
        """Keep a member's statement. Return a text if another cluster answers in its place without one."""
        greeting = self._greeting((member.host, member.port))
        self._standings[member.node_id] = standing_of(greeting, cluster_id, member.node_id)
        if greeting is None or greeting["cluster"] in (cluster_id, NO_CLUSTER):
            return ""
        if statement := RecoveryStatement.checked(greeting.get(STATEMENT), cluster_id, member.node_id, member.pins):
            recovered = _RecoveredMember(member.name, statement.cluster_id, greeting.get(GIVEN_UP) is True)
            self._keep({**self._recovered, member.node_id: recovered})
            return ""
        if self._recovered:  # The member has followed the recovered one, so that cluster is no mistake.
            return ""
        return (
            f"another cluster ({printable(greeting['cluster'])[:64]}) answers at the address of {member.name}. "
            f"If that cluster was made by mistake, run raftcluster destroy on that host; "
            f"{emptied_remedy(member.name)}"
        )

    def _ask_outsider(self, name: str, address: Address, cluster_id: str) -> str:
        """Return a text if a host that should be a member runs another cluster."""
        greeting = self._greeting(address)
        others = {other: host for other, host in self.prevailing.items() if other != name}
        if greeting is not None and self._is_later_recovery(name, greeting):
            self._give_way_to({**others, name: PrevailingHost(MemberStanding.RECOVERED, address)})
            return (
                f"{name} was recovered after {self._host.name}, which accepts no changes while {name} runs. "
                f"{_way_to_move(self._host.name, name)}. To keep this cluster instead, stop {name}, and let it rejoin"
            )
        # The time counts only while the host says so at every question, and restarts after a break.
        since = self._original_since.pop(name, time.monotonic())
        if greeting is not None and self._is_working_original(name, greeting):
            self._original_since[name] = since
        if name in self._original_since and time.monotonic() - since >= GIVE_WAY_DELAY:
            self._give_way_to({**others, name: PrevailingHost(MemberStanding.ORIGINAL, address)})
            return f"{self._reason_to_suspend()}. Stop the side whose data you give up, and let it rejoin"
        self._give_way_to(others)
        if greeting is None or greeting["cluster"] in (cluster_id, NO_CLUSTER):
            return ""
        me = self._host.name
        is_former = greeting["cluster"] == self._node.get("recovered_from", {}).get("cluster_id")
        # The cluster from which this one was recovered or restored is no rival: one of the two stops accepting changes.
        is_rival = greeting.get(ACCEPTS_CHANGES) is True and not is_former and name not in self._original_since
        self._outsiders[name] = Outsider(name, sockets.text(address), is_rival)
        if is_former:
            return f"{name} still runs the cluster from which {me} was recovered. {_way_to_move(name, me)}"
        if name not in self._listed and STATEMENT not in greeting:  # The host was put to another use.
            return ""
        return (
            f"{name} should be a member, but runs another cluster ({printable(greeting['cluster'])[:64]}). "
            "Choose the cluster whose data you keep, invite the other hosts there, and run "
            "raftcluster rejoin --invited ADDRESS on each"
        )

    def _is_later_recovery(self, name: str, greeting: Mapping[str, Value]) -> bool:
        """Return True if this host proves that it was recovered from the same cluster as this node, and later."""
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
        """Return True if this host accepts changes for the cluster from which this one was recovered or restored."""
        recovery = self._node.get("recovered_from", {})
        if recovery and not recovery.get(GIVEN_UP):  # The operator has asked for two clusters.
            return False
        original = (recovery or self._node.get("restored_from", {})).get("cluster_id")
        if greeting["cluster"] != original or original == self._node["cluster_id"]:
            return False
        _, pins = recovery.get(FORMER_KEYS, {}).get(name, ("", []))
        return greeting.get(ACCEPTS_CHANGES) is True and (name in self._listed or greeting[_PIN] in pins)

    def _give_way_to(self, prevailing: dict[str, PrevailingHost]) -> None:
        if prevailing != self.prevailing:
            self.prevailing = prevailing
            self._suspend(self._reason_to_suspend())

    def _greeting(self, address: Address) -> dict[str, Value] | None:
        """Return the greeting at an address, or None if nothing answers."""
        try:
            stream = dial_untrusted(address, origin=self._links.address[0], on_connecting=self._on_opened)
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


def _way_to_move(name: str, recovered: str) -> str:
    return (
        f"To move {name} to the recovered cluster, run raftcluster invite {name} on {recovered}, then stop {name} and "
        "run raftcluster rejoin --invited ADDRESS there, which sets its later changes aside"
    )
