"""Joining, rejoining and readmission: the member's side. The messages are in `join_protocol`."""

from __future__ import annotations

import logging
import secrets
import threading
import time
import uuid
from collections.abc import Callable, Collection
from contextlib import suppress
from typing import Any, Final

from raftcluster.codec import Value, pack
from raftcluster.errors import FrameError, OutcomeUnknown, Rejected, Removed, Unavailable
from raftcluster.internal import limits
from raftcluster.internal.arguments import host_of, to_address
from raftcluster.internal.host import Host
from raftcluster.membership.api import INVITE_SECONDS, Members, emptied_remedy, facts_of
from raftcluster.membership.audit_trail import attributed
from raftcluster.membership.features import lacking
from raftcluster.membership.generations import COLLECT_MS, busy, check_key_accepted
from raftcluster.membership.joining import address_trial
from raftcluster.membership.joining import join_protocol as protocol
from raftcluster.membership.joining.join_protocol import Bundle
from raftcluster.membership.manifests import ManifestLink, is_endorsed
from raftcluster.membership.records import Invitation, Member, differences, rejected
from raftcluster.membership.roles import invitation_verb
from raftcluster.membership.tables import ClusterTables, ClusterView, expect
from raftcluster.transport.certificates import (
    certificate_hash,
    fingerprint,
    key_fingerprint,
    request_fingerprint,
    request_hash,
    verify_key,
    verify_token_signature,
)
from raftcluster.transport.ports import Address
from raftcluster.transport.stream import Stream

log = logging.getLogger("raftcluster.cluster")

Progress = Callable[[str], None]
REJOIN_REASON: Final = "it rejoins without its data"
MOVE_REASON: Final = "the host that joins cannot look up its name"
ABSENT_REASON: Final = "a host joins while another one that has joined is not running"
READMISSION_REASON: Final = "it has slept through a generation"

KEY_REFUSAL_SECONDS: Final = 60.0
"""A refused key is remembered for this long. Its node asks again every few seconds."""


class Admission:
    """Lets hosts into the cluster. Thread: any number of stream threads."""

    def __init__(
        self,
        host: Host,
        *,
        clock: Callable[[], float] = time.time,
        on_refused: Callable[[str, str, str], None] = lambda code, address, reason: None,
        answer: Callable[[Stream, dict[Any, Value]], Value] | None = None,
        members: Callable[[], Members] | None = None,
        linked: Callable[[], Collection[str]] | None = None,
        catching_up: Callable[[], Collection[str]] = tuple,
        form: Callable[[Stream, bytes, Value], None] | None = None,
    ) -> None:
        """`on_refused(code, address, reason)` is called for each refusal; `answer(stream, question)` answers requests
        for a tombstone; `members()` removes those that rejoin; `linked()` has the members that are up, and
        `catching_up()` those of them that still get the cluster's data;
        `form(stream, nonce, question)` answers an empty host."""
        self._linked = linked
        self._catching_up = catching_up
        self._form = form
        self._host = host
        self._clock = clock
        self._on_refused = on_refused
        self._answer = answer
        self._members = members or (lambda: Members(host))
        self._replacing = threading.Lock()
        """Held from a removal to its invitation, so that a repeated request finds both or neither."""
        self._changed = threading.Condition()
        self._changes = 0
        self._key_refusals: dict[str, float] = {}
        """Maps a member's id to the monotonic time at which it has last asked for readmission with an unknown key."""
        host.on_apply("cluster", self._applied)

    def with_unknown_key(self) -> set[str]:
        """Return the ids of the members that have lately asked for readmission with a key that is not theirs any more.

        Any host can ask in a member's name. So this is only good for advice about a member that runs without a link.
        """
        since = time.monotonic() - KEY_REFUSAL_SECONDS
        return {member for member, refused in self._key_refusals.copy().items() if refused > since}

    def join(self, stream: Stream) -> None:
        """Serve one unauthenticated connection until its request is answered or refused. The transport closes the
        stream."""
        try:
            nonce = secrets.token_bytes(protocol.NONCE_BYTES)
            stream.send({"nonce": nonce, "trial": True})
            message = stream.receive()
            if isinstance(message, dict) and set(message) == {"chain"}:
                self._send_chain(message["chain"], stream)
            elif isinstance(message, dict) and set(message) == {"member"}:
                stream.send({"member": self._is_member(message["member"])})
            elif isinstance(message, dict) and set(message) == {"form"} and self._form is not None:
                self._form(stream, nonce, message["form"])
            elif isinstance(message, dict) and len(message) == 1 and self._answer is not None:
                stream.send({"answer": self._answer(stream, message)})
            elif isinstance(message, dict) and "returning" in message:
                self._readmit(protocol.parse(message, protocol.READMISSION), nonce, stream)
            else:
                self._join(protocol.parse(message, protocol.JOIN, protocol.JOIN_OPTIONAL), nonce, stream)
        except FrameError as error:
            self._refuse(stream, rejected("malformed", error.message))
        except Rejected as error:
            self._refuse(stream, error)
        except Unavailable as error:  # the connection was lost, or the cluster has not decided within the time limit
            log.info("the join request of %s has failed: %s", stream.address, error)
            stream.close_with({"refused": error.code, "text": error.message, "remedy": "try again"})

    def bundle(
        self,
        node_id: str,
        number: int,
        pins: Collection[bytes],
        progress: Progress = lambda text: None,
        *,
        seconds: float = limits.JOIN_SECONDS,
    ) -> Bundle:
        """Wait until the node has a certificate for one of these keys, and make its bundle. `number`: the generation
        that admits it.

        Raises `Rejected` when the node was removed meanwhile or the generation was aborted, `Unavailable` after
        `seconds`.
        """
        last = ""
        end = time.monotonic() + seconds
        while time.monotonic() < end:
            seen = self._changes
            view, record, chain = self._host.query(
                "cluster",
                lambda tables, now: (
                    ClusterView.read(tables, now),
                    ClusterTables(tables).generation(number),
                    ClusterTables(tables).links(),
                ),
            )
            if view.facts is None or node_id not in view.live():
                if record is not None and record.phase == "aborted":
                    raise rejected(
                        "aborted",
                        f"generation {number} was given up: {record.reason}",
                        remedy="take the step that raftcluster status shows on a member; "
                        "then join again with the same token and directory",
                    )
                raise rejected(Removed.code, "this node was removed again before it had its certificate")
            minted = [each for each in (view.active, view.pending) if each is not None and each.root]
            for each in reversed(minted):
                certificate = each.certificates.get(node_id)
                if certificate is not None and fingerprint(certificate) in pins:
                    log.debug("bundle of generation %d for %s", each.number, node_id)
                    roots = {each.number: each.root for each in minted}
                    live = list(view.live().values())
                    return Bundle(view.facts, each.number, certificate, roots, live, view.revision, chain)
            if record is not None and record.phase == "aborted":
                raise Unavailable(f"generation {number} was given up: {record.reason}", remedy="try again")
            text = generation_progress(view, view.pending.number if view.pending else number)
            if text != last or not self._wait(seen):
                progress(text)
                last = text
        raise Unavailable(f"generation {number} is not minted after {seconds:g} s", remedy="try again")

    def begin(
        self, command: Value, progress: Progress = lambda text: None, prepare: Callable[[], None] = lambda: None
    ) -> int:
        """Propose a command that admits a host, once no other generation is pending. Returns the generation's
        number. `prepare` is called before each attempt."""
        while True:
            seen = self._changes
            try:
                prepare()
                return int(self._host.propose("cluster", command))
            except Rejected as error:
                if error.code != "generation-under-way":
                    raise
                text = f"waiting: {error.message}"
                pause = protocol.PROGRESS_SECONDS
            except (Unavailable, OutcomeUnknown) as error:  # these commands may be repeated
                text = f"waiting: {error.message}"
                pause = limits.RESEND_SECONDS
            progress(text)
            self._wait(seen, pause)

    def _send_chain(self, since: Value, stream: Stream) -> None:
        found = self._host.query("cluster", lambda tables, now: ClusterTables(tables).links())
        for position, link in enumerate(found):
            if link.content().sequence == since if isinstance(since, int) else _has_root(link, since):
                stream.send({"chain": [each.values() for each in found[position:]]})
                return
        if isinstance(since, int) and all(link.content().sequence < since for link in found):
            raise rejected(protocol.CHAIN_BEHIND, f"{self._host.name} has not seen the latest certificates")
        raise rejected(protocol.CHAIN_UNKNOWN, "the chain of manifests here does not hold that root or number")

    def _is_member(self, node_id: Value) -> bool:
        members = self._host.query("cluster", ClusterView.read).members
        member = members.get(node_id) if isinstance(node_id, str) else None
        if member is not None:
            _check_not_removed(member)
        return member is not None

    def _join(self, asked: dict[str, Any], nonce: bytes, stream: Stream) -> None:
        if "former" in asked:
            with self._replacing:
                self._replace(asked, nonce, stream)
        self._check_joiner(asked, nonce, stream)
        moved = self._try_addresses(asked, stream)
        fields = ("node", "name", "host", "port", "product", "schema", "realm", "token")
        joiner = [*(asked[name] for name in fields), request_hash(asked["request"]), asked["request"]]
        command = ["begin", str(uuid.uuid4()), joiner]
        command = attributed(command, asked["name"], peer_host(stream), asked.get("reason", ""))
        try:
            number = self.begin(command, _progress(stream), lambda: self._prepare_generation(asked))
        except Rejected as error:
            known = self._host.query("cluster", ClusterView.read).named(asked["name"])
            if known is not None and known.node_id != asked["node"]:
                error.remedy = "; ".join(filter(None, [emptied_remedy(known.name), error.remedy]))
            raise
        if moved is not None:
            self._members().move(self._host.id, *moved, reason=MOVE_REASON, author=asked["name"])
        self._send_bundle(stream, asked["node"], number, [request_fingerprint(asked["request"])])
        log.info("%s (%s) has joined from %s, generation %d", asked["name"], asked["node"], stream.address, number)

    def _try_addresses(self, asked: dict[str, Any], stream: Stream) -> Address | None:
        """Put an address that works into the joiner's request. Returns a new one for this node, if it needs one."""
        view = self._host.query("cluster", ClusterView.read)
        token = self._invitation(asked["token"])
        if "reached" not in asked or token is None or token.revoked or token.expires <= view.time:
            return None
        if token.name != asked["name"] or token.used_by not in (None, request_hash(asked["request"])):
            return None  # `begin` refuses it. Nothing is dialled for such a host.
        members = [each for each in view.live().values() if each.node_id != asked["node"]]
        advertised = (asked["host"], asked["port"])
        reached = to_address(asked["reached"], "reached")
        tried = address_trial.as_member(stream, members, asked["name"], advertised, reached)
        if tried.obstacle is not None:
            if "former" not in asked:
                raise tried.obstacle
            stream.send({"progress": f"warning: {tried.obstacle.message}"})  # It is removed already, and must get in.
        asked["host"], asked["port"] = tried.joiner
        return tried.member

    def _replace(self, asked: dict[str, Any], nonce: bytes, stream: Stream) -> None:
        """Remove the member that rejoins and store its token, unless that is done already.

        Everything that could keep the new member out is checked first.
        """
        node_id, token_key, proofs = expect(asked["former"], (str, bytes, list))
        if self._invitation(asked["token"]) is not None:
            return
        view = self._host.query("cluster", ClusterView.read)
        facts = facts_of(view)
        message = _join_message(facts.cluster_id, asked, nonce, stream)
        proven = _proven(proofs, pack([protocol.REJOIN_CONTEXT, node_id, token_key, message]))
        member = _proven_member(view, node_id, proven)
        verify_token_signature(token_key, message, asked["proof"])
        self._check_compatible(view, asked)
        if differing := differences(facts, asked["product"], asked["schema"], asked["realm"]):
            raise rejected("incompatible", f"{member.name} cannot join: {'; '.join(differing)}", subject=member.name)
        if asked["name"] != member.name:
            raise rejected("token-name", f"that key is of {member.name}", subject=member.name)
        reason = asked.get("reason", REJOIN_REASON)
        origin = peer_host(stream)
        self._remove(member, proven, reason)
        verb = invitation_verb(member.role == "observer" or member.node_id == view.demoting)
        invite = [verb, asked["token"], token_key, member.name, int(INVITE_SECONDS), [origin]]
        end = time.monotonic() + limits.JOIN_SECONDS
        while self._invitation(asked["token"]) is None and time.monotonic() < end:  # also if the host is gone
            try:
                self._host.propose("cluster", attributed(invite, member.name, origin, reason))
            except (Unavailable, OutcomeUnknown):
                self._wait(self._changes, limits.RESEND_SECONDS)
        stream.send({"progress": f"{member.name} is removed and invited again"})

    def _remove(self, member: Member, proven: Collection[bytes], reason: str) -> None:
        """Remove a member at its own request, after any other removal has ended.

        Its key is checked against all that is committed, so that a member which an operator has removed cannot turn
        that removal into an invitation.
        """
        end = time.monotonic() + limits.JOIN_SECONDS
        view = self._current_view()
        while view.removing and time.monotonic() < end:
            self._wait(self._changes, limits.RESEND_SECONDS)
            view = self._current_view()
        check_key_accepted(_proven_member(view, member.node_id, proven), view.time)
        while time.monotonic() < end:
            try:
                self._members().remove(member.node_id, wait_s=limits.JOIN_SECONDS, reason=reason, author=member.name)
                return
            except OutcomeUnknown:  # it may be repeated
                if member.node_id not in self._current_view().live():
                    return
        raise Unavailable("a removal is under way and does not end", subject=member.name)

    def _current_view(self) -> ClusterView:
        """The tables with all that is committed. Raises `Rejected` when no leader is elected in time."""
        end = time.monotonic() + protocol.PROGRESS_SECONDS
        while time.monotonic() < end:
            with suppress(Unavailable):
                return self._host.query("cluster", ClusterView.read, consistency="linearizable", deadline=1.0)
            self._wait(self._changes, limits.RESEND_SECONDS)
        raise rejected("no-quorum", f"{self._host.name} has no quorum", subject=self._host.name)

    def _prepare_generation(self, asked: dict[str, Any]) -> None:
        """Begin the joiner's generation here, if the one that `begin` starts would be aborted for absent members.

        Learners that are down are left out, and are readmitted when they start. If the joiner is a member that rejoins,
        all members that are down are left out, because they may have to rejoin as well.
        """
        view = self._host.query("cluster", ClusterView.read)
        token = self._invitation(asked["token"])
        if token is None or token.used_by is not None or token.revoked or token.expires <= view.time:
            return
        is_rejoining = "former" in asked
        absent = self._absent_learners(view)
        if not is_rejoining and not absent:
            return
        if view.pending is not None:
            if view.pending.phase == "collect":
                return
            raise busy(view.pending)  # It might end just before `begin` is applied.
        if not is_rejoining and (new := [each.name for each in absent if view.time - each.joined_at < COLLECT_MS]):
            raise rejected("generation-under-way", f"{', '.join(new)} has just joined, and may be starting")
        excluded = [] if is_rejoining else [each.node_id for each in absent]
        rotate = ["rotate", str(uuid.uuid4()), excluded, not is_rejoining]
        reason = REJOIN_REASON if is_rejoining else ABSENT_REASON
        self._host.propose("cluster", attributed(rotate, asked["name"], self._host.name, reason))

    def _absent_learners(self, view: ClusterView) -> list[Member]:
        """The learners that a generation would wait for, and that have no link with this node."""
        up = view.live() if self._linked is None else self._linked()
        awake = [each for each in view.live().values() if each.generation and not each.asleep_since]
        return [each for each in awake if each.role == "learner" and each.node_id not in up]

    def _invitation(self, token_id: str) -> Invitation | None:
        if not token_id.isalnum():
            raise rejected("malformed", "that is no request to join")
        return self._host.query("cluster", lambda tables, now: ClusterTables(tables).invitation(token_id))

    def _check_joiner(self, asked: dict[str, Any], nonce: bytes, stream: Stream) -> None:
        """Checks the proof first: a host without one learns nothing more."""
        view = self._host.query("cluster", ClusterView.read)
        token = self._invitation(asked["token"])
        if view.facts is None or token is None:
            raise rejected("token-unknown", "this cluster has no such token", remedy="ask for a new invitation")
        message = _join_message(view.facts.cluster_id, asked, nonce, stream)
        try:
            verify_token_signature(token.public_key, message, asked["proof"])
        except Rejected as error:
            raise rejected("token-proof", "the proof is not the token's", remedy=error.remedy) from error
        name = asked["name"]
        if token.name != name:
            text = f"token {token.token_id} invites {token.name}, not {name}"
            raise rejected("token-name", text, subject=name, remedy=f"join with --node {token.name}")
        self._check_compatible(view, asked)

    def _check_compatible(self, view: ClusterView, asked: dict[str, Any]) -> None:
        self._check_clock(asked["time"])
        if missing := lacking(view.enabled, asked.get("features", [])):
            name = asked["name"]
            raise rejected(
                "incompatible",
                f"{name} cannot join: {missing}",
                subject=name,
                remedy="install the version that the members run",
            )
        pin = request_fingerprint(asked["request"])
        if any(pin in each.pins for each in view.members.values() if each.node_id != asked["node"]):
            raise rejected("key-known", "a member has that key already", remedy="start with an empty data directory")

    def _check_clock(self, theirs_ms: int) -> None:
        skew_s = theirs_ms / 1000 - self._clock()
        if abs(skew_s) > limits.CLOCK_ALARM_SECONDS:
            raise rejected(
                "clock",
                (
                    f"the joiner's clock is {skew_s:+.1f} s off this member's; "
                    f"{limits.CLOCK_ALARM_SECONDS:.0f} s are allowed"
                ),
                remedy="synchronise both clocks (chrony, systemd-timesyncd)",
            )

    def _check_turn(self, returning: Member) -> None:
        """Raise `Rejected` if a generation for this member would fail, or cut off another one that is catching up.

        That one cannot take part in a generation, so it would lose its links and its unfinished copy of the tables.
        Its own readmission would do the same to this member, and so on for ever. A voter waits only for voters, and a
        learner for no observer.
        """
        view = self._host.query("cluster", ClusterView.read)
        if view.pending is not None:
            if view.pending.phase == "collect" or returning.node_id in view.pending.joiners:
                return
            raise busy(view.pending)  # It might end just before `return` is applied, which would then begin another.
        self._check_endorsers(view, returning)
        rank = ("observer", "learner", "voter").index
        behind = {*self._catching_up()} - {returning.node_id}
        for each in view.live().values():
            if each.node_id in behind and rank(each.role) >= rank(returning.role):
                raise rejected(
                    "catching-up",
                    f"{returning.name} needs a new certificate, which has to wait until {each.name} has caught up",
                    subject=each.name,
                    remedy=f"it asks again by itself; to let it go first, stop {each.name}",
                )

    def _check_endorsers(self, view: ClusterView, returning: Member) -> None:
        """Raise `Rejected` if too few voters are up to endorse a generation for this member."""
        if self._linked is None or view.head is None:
            return
        endorsers = view.head.content().voters
        up = [*self._linked(), returning.node_id]
        if not is_endorsed(endorsers, up):
            missing = " and ".join(sorted(view.members[each].name for each in endorsers if each not in up))
            raise rejected(
                "endorsement-needed",
                f"{returning.name} runs, and waits for {missing} to endorse its new certificate",
                subject=missing,
                remedy=f"it asks again by itself; raftcluster status on {self._host.name} shows the next step",
            )

    def _readmit(self, asked: dict[str, Any], nonce: bytes, stream: Stream) -> None:
        """Renew the certificate of a member that has missed a generation and proves one of its former keys."""
        node_id = asked["returning"]
        request = asked["request"]
        view = self._host.query("cluster", ClusterView.read)
        assert stream.certificate is not None, "the transport sets it on served streams"
        about: list[Value] = [facts_of(view).cluster_id, node_id]
        message = protocol.proof_message(
            protocol.READMISSION_CONTEXT, about, (nonce, asked["nonce"]), stream.certificate, request
        )
        proven = _proven(asked["proofs"], message)
        if node_id in view.live() and not any(pin in view.members[node_id].pins for pin in proven):
            self._key_refusals[node_id] = time.monotonic()
        member = _proven_member(view, node_id, proven)
        known = [pin for pin in proven if pin in member.pins]
        self._check_clock(asked["time"])
        held = [each for each in (view.active, view.pending) if each is not None and node_id in each.certificates]
        if any(fingerprint(each.certificates[node_id]) in proven for each in held):
            number = held[-1].number
        else:
            command = ["return", str(uuid.uuid4()), node_id, known[-1], request]
            command = attributed(command, member.name, peer_host(stream), READMISSION_REASON)
            number = self.begin(command, _progress(stream), lambda: self._check_turn(member))
        self._send_bundle(stream, node_id, number, {*proven, request_fingerprint(request)})
        log.info("%s (%s) was readmitted from %s, generation %d", member.name, node_id, stream.address, number)

    def _send_bundle(self, stream: Stream, node_id: str, number: int, pins: Collection[bytes]) -> None:
        stream.send({"bundle": self.bundle(node_id, number, pins, _progress(stream)).message()})
        stream.receive()

    def _wait(self, seen: int, seconds: float = protocol.PROGRESS_SECONDS) -> bool:
        """Wait for a change of the tables after `seen`. False when none came within `seconds`."""
        with self._changed:
            return self._changed.wait_for(lambda: self._changes != seen, seconds)

    def _applied(self, index: int) -> None:
        with self._changed:
            self._changes += 1
            self._changed.notify_all()

    def _refuse(self, stream: Stream, error: Rejected) -> None:
        log.warning("refused %s: %s: %s", stream.address, error.code, error.message)
        self._on_refused(error.code, peer_host(stream), error.message)
        stream.close_with({"refused": error.code, "text": error.message, "remedy": error.remedy})


def generation_progress(view: ClusterView, number: int) -> str:
    """One line about the progress of generation `number`, with the names of the members that it waits for."""
    pending = view.pending
    if pending is None or pending.number != number:
        active = view.active is not None and view.active.number >= number
        return f"generation {number}: {'in force' if active else 'not under way'}"
    if pending.phase == "collect":
        step = "requests"
        done = {*pending.requests}
        of = pending.holders()
    elif pending.phase == "trust":
        step = "minted, trusted"
        done = {*pending.trusted}
        of = sorted(view.awaited())
    else:
        step = "minted, switched"
        done = {*pending.switched}
        of = sorted(view.awaited())
    missing = sorted(view.members[each].name for each in of if each not in done)
    waiting = f", waiting for {', '.join(missing)}" if missing else ""
    return f"generation {number}: {step} {len(of) - len(missing)}/{len(of)}{waiting}"


def peer_host(stream: Stream) -> str:
    """The peer's address without the port, for the audit trail."""
    return host_of(stream.address)


def _join_message(cluster_id: str, asked: dict[str, Any], nonce: bytes, stream: Stream) -> bytes:
    """The bytes that the joiner's token has to sign."""
    assert stream.certificate is not None, "the transport sets it on served streams"
    about = [cluster_id, asked["token"], asked["name"]]
    nonces = (nonce, asked["nonce"])
    return protocol.proof_message(protocol.JOIN_CONTEXT, about, nonces, stream.certificate, asked["request"])


def _proven_member(view: ClusterView, node_id: str, proven: Collection[bytes]) -> Member:
    """The live member with this id. Raises `Rejected` unless one of the `proven` keys is pinned for it."""
    member = view.members.get(node_id)
    if member is None:
        raise rejected("no-member", f"{node_id} is no member", subject=node_id, remedy="join again")
    _check_not_removed(member)
    if not any(pin in member.pins for pin in proven):
        raise rejected(
            "pin", f"{member.name} is not known by such a key", subject=member.name, remedy="raftcluster rejoin"
        )
    return member


def _check_not_removed(member: Member) -> None:
    if member.role == "removed":
        raise rejected(
            Removed.code,
            f"{member.name} was removed from the cluster",
            subject=member.name,
            remedy="to come back it needs an invitation, and raftcluster rejoin --invited",
        )


def _progress(stream: Stream) -> Progress:
    return lambda text: stream.send({"progress": text})


def _has_root(link: ManifestLink, root_hash: Value) -> bool:
    return bool(link.root) and certificate_hash(link.root) == root_hash


def _proven(proofs: list[Value], message: bytes) -> list[bytes]:
    """The fingerprints of the keys that have signed."""
    found = []
    for proof in proofs[-protocol.KEYS :]:
        if isinstance(proof, list) and len(proof) == 2 and all(isinstance(part, bytes) for part in proof):
            try:
                verify_key(proof[0], message, proof[1])
            except Rejected:
                continue
            found.append(key_fingerprint(proof[0]))
    return found
