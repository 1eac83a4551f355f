"""The member's side of joining: serves hosts that ask to enter the cluster. `join_protocol` defines the messages.

* A new host *joins*. It proves that it has a token.
* A member that has set its data aside *rejoins*. It proves that it holds its former key, is removed, and then joins
  with a token of its own.
* A member that missed a generation is *readmitted*. It proves that it holds one of its former keys.

The proofs are verified here, because `apply` does no cryptography. A command from `trust.generations` then admits the
host, which receives its `Bundle` as soon as a generation has a certificate for it.
"""

__lazy_modules__ = [
    "raftcluster.membership.joining",
    "raftcluster.membership.joining.absent_members",
    "raftcluster.membership.joining.join_protocol",
]

import secrets
import threading
import time
import uuid
from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager, suppress
from typing import Any, Final

from raftcluster.codec import Value, pack
from raftcluster.errors import FrameError, OutcomeUnknown, RaftclusterError, Rejected, Removed, TryAgain, Unavailable
from raftcluster.internal import limits
from raftcluster.internal.arguments import host_of, to_address
from raftcluster.internal.error_classes import REFUSALS, try_again
from raftcluster.internal.host import Host
from raftcluster.internal.machines.feature_gate import SAFE_DEFAULTS
from raftcluster.internal.old_releases import OLDEST, is_too_old_product
from raftcluster.internal.reporting.loggers import get_logger
from raftcluster.internal.retries.request_ids import outside_once
from raftcluster.membership.api import (
    DEFAULT_TOKEN_LIFETIME,
    Members,
    cluster_info,
    emptied_remedy,
    read_with,
    remove_for_rejoin,
)
from raftcluster.membership.changes.roles import invitation_verb
from raftcluster.membership.joining import address_trial, comparison
from raftcluster.membership.joining import join_protocol as protocol
from raftcluster.membership.joining.absent_members import is_anyone_absent, left_out_warning, rotation_for_join
from raftcluster.membership.joining.join_protocol import Bundle
from raftcluster.membership.ports import AdmittingNode, Voters
from raftcluster.membership.state.audit_trail import attributed
from raftcluster.membership.state.features import lacking
from raftcluster.membership.state.records import Invitation, Member, differences, rejected
from raftcluster.membership.state.tables import ClusterTables, ClusterView, expect
from raftcluster.membership.trust.generations import busy, check_joiner, check_key_accepted
from raftcluster.membership.trust.manifests import ManifestLink, is_endorsed
from raftcluster.transport.certificates import (
    certificate_hash,
    fingerprint,
    key_fingerprint,
    request_fingerprint,
    request_hash,
    verify_key,
    verify_token_signature,
)
from raftcluster.transport.handshake import HASH_SEED, VERSION_FIELD, printable
from raftcluster.transport.ports import Address
from raftcluster.transport.stream import TlsStream

log = get_logger("raftcluster.cluster")

Progress = Callable[[str], None]
REJOIN_REASON: Final = "it rejoins without its data"
MOVE_REASON: Final = "the host that joins cannot look up its name"
ABSENT_REASON: Final = "a host joins while a member is down"
READMISSION_REASON: Final = "it has slept through a generation"

KEY_REFUSAL_RETENTION: Final = 60.0
"""Seconds for which `with_unknown_key` lists a member after a refusal. A refused node retries every few seconds."""


class Admission:
    """Admits hosts to the cluster. May be used by several stream threads concurrently."""

    def __init__(
        self,
        host: Host,
        members: Members,
        voters: Voters,
        node: AdmittingNode,
        *,
        clock: Callable[[], float] = time.time,
    ) -> None:
        """Connect to the node. `members` is used to remove a member that rejoins."""
        self._host = host
        self._members = members
        self._voters = voters
        self._node = node
        self._clock = clock
        # Held from a removal until the matching invitation, so that a retried request finds both or neither.
        self._replacing = threading.Lock()
        # Held while an admission is proposed, so that none is under way when a pause begins.
        self._proposing = threading.Lock()
        self._is_paused = False
        self._changed = threading.Condition()
        # Count of table changes. A thread samples it before reading the tables, so that `_wait` misses no change.
        self._changes = 0
        # By member id: the monotonic time of the member's last readmission request with an unknown key.
        self._key_refusals: dict[str, float] = {}
        host.on_apply("cluster", self._applied)

    def with_unknown_key(self) -> set[str]:
        """Return the ids of members that recently requested readmission with a key that is no longer theirs.

        Any host can claim to be a member, so the result is only a hint. Use it only to explain to the operator why a
        running member is not connected.
        """
        since = time.monotonic() - KEY_REFUSAL_RETENTION
        return {member for member, refused in self._key_refusals.copy().items() if refused > since}

    @contextmanager
    def paused(self) -> Iterator[None]:
        """Admit no host within the `with` block, in which this one joins another cluster."""
        with self._proposing:
            self._is_paused = True
        try:
            yield
        finally:
            self._is_paused = False

    def join(self, stream: TlsStream) -> None:
        """Serve one unauthenticated connection until its request is answered or refused.

        The transport closes the stream afterwards.
        """
        try:
            nonce = secrets.token_bytes(protocol.NONCE_BYTES)
            stream.send({"nonce": nonce, "trial": True, "compares": True})
            message = stream.receive()
            # The fields identify the kind of request. Anything that matches no other kind is treated as a join request.
            fields = set(message) if isinstance(message, dict) else set()
            if fields == {"chain"}:
                self._send_chain(message["chain"], stream)
            elif fields == {"member"}:
                stream.send({"member": self._is_member(message["member"])})
            elif fields == {"compare"}:
                comparison.answer(stream, nonce, message["compare"], self._host, self._node.inventory)
            elif len(fields) == 1:
                self._node.answer_question(stream, nonce, message)
            elif "returning" in fields:
                self._readmit(protocol.parse(message, protocol.READMISSION), nonce, stream)
            else:
                self._join(protocol.parse(message, protocol.JOIN, protocol.JOIN_OPTIONAL), nonce, stream)
        except FrameError as error:
            self._refuse(stream, rejected("malformed", error.message))
        except REFUSALS as error:
            self._refuse(stream, error)
        except Unavailable as error:  # The connection was lost, or the cluster did not decide in time.
            log.info("the join request from %s failed: %s", stream.address, printable(str(error)))
            stream.close_with({"refused": Unavailable.code, "text": error.message, "remedy": "try again"})

    def bundle(
        self,
        node_id: str,
        number: int,
        pins: Collection[bytes],
        progress: Progress = lambda text: None,
        *,
        seconds: float = limits.JOIN_SECONDS,
    ) -> Bundle:
        """Wait until the node has a certificate for one of the keys in `pins`, and return its bundle.

        `number` is the generation that admits the node. Raises `Rejected` if the node was removed in the meantime, or
        if it was new and its generation was aborted. Raises `Unavailable` after `seconds`, or if the generation for an
        existing member was aborted.
        """
        last_text = ""
        end = time.monotonic() + seconds
        while time.monotonic() < end:
            seen = self._changes
            view, (admitting, chain) = read_with(self._host, lambda tables: (tables.generation(number), tables.links()))
            if view.info is None or node_id not in view.live():
                if admitting is not None and admitting.phase == "aborted":
                    text = f"generation {number} was aborted: {admitting.reason}"
                    raise try_again("aborted", text, remedy="try again with the same token or request")
                raise rejected(Removed.code, "this node was removed before it received its certificate")
            # The newest certificate is preferred. The node needs both roots, since members may still present either.
            minted = view.minted_generations()
            roots = {generation.number: generation.root for generation in minted}
            for generation in reversed(minted):
                certificate = generation.certificates.get(node_id)
                if certificate is not None and fingerprint(certificate) in pins:
                    log.debug("bundle of generation %d for %s", generation.number, node_id)
                    live = list(view.live().values())
                    is_safe = SAFE_DEFAULTS in view.enabled
                    return Bundle(view.info, generation.number, certificate, roots, live, view.revision, chain, is_safe)
            if admitting is not None and admitting.phase == "aborted":
                raise Unavailable(f"generation {number} was aborted: {admitting.reason}", remedy="try again")
            text = generation_progress(view, view.pending.number if view.pending else number)
            # Resend the same text after a quiet wait, as a keepalive for the host.
            if text != last_text or not self._wait(seen, protocol.PROGRESS_INTERVAL):
                progress(text)
                last_text = text
        raise Unavailable(f"generation {number} was not issued within {seconds:g} s", remedy="try again")

    def admit(
        self,
        joiner: list[Value],
        author: str,
        origin: str,
        reason: str,
        progress: Progress = lambda text: None,
        *,
        is_rejoining: bool = False,
    ) -> int:
        """Admit a host that has a token, and return the number of its generation.

        `joiner` is the argument of the command `begin`. `author`, `origin` and `reason` go into the audit trail.
        """
        command = attributed(["begin", str(uuid.uuid4()), joiner], author, origin, reason)
        return self._begin(command, progress, lambda: self._prepare_generation(joiner, author, is_rejoining))

    def despite_a_failure(self, admit: Callable[[], Bundle]) -> Bundle:
        """Return the result of `admit`, and call it once more if a member that has just failed aborts its generation.

        A link outlasts a silent host, so the first generation waits for that member. The second one does without it.
        """
        try:
            return admit()
        except TryAgain as error:
            view = self._host.query("cluster", ClusterView.read)
            if error.code != "aborted" or not is_anyone_absent(view, self._voters.steady_quorum()):
                raise
        with outside_once():  # The first attempt has used the caller's request id.
            return admit()

    def renew(
        self, member: Member, pin: bytes, request: bytes, origin: str, progress: Progress = lambda text: None
    ) -> int:
        """Readmit the member whose outdated key has the fingerprint `pin`, and return the number of its generation."""
        command = ["return", str(uuid.uuid4()), member.node_id, pin, request]
        command = attributed(command, member.name, origin, READMISSION_REASON)
        return self._begin(command, progress, lambda: self._check_can_readmit(member))

    def _begin(self, command: Value, progress: Progress, prepare: Callable[[], None]) -> int:
        """Propose a command that admits a host, and return the number of its generation.

        Retries while another generation is in progress or there is no leader. `prepare` is called before each attempt.
        """
        while True:
            seen = self._changes
            try:
                prepare()
                return self._propose_admission(command)
            except (Rejected, TryAgain) as error:
                if error.code != "generation-under-way":
                    raise
                text = f"waiting: {error.message}"
                pause = protocol.PROGRESS_INTERVAL
            except (Unavailable, OutcomeUnknown) as error:  # These commands are idempotent.
                text = f"waiting: {error.message}; if this lasts, follow raftcluster status on {self._host.name}"
                pause = limits.RESEND_SECONDS
            progress(text)
            self._wait(seen, pause)

    def _propose_admission(self, command: Value) -> int:
        with self._proposing:
            if self._is_paused:
                name = self._host.name
                text = f"{name} is joining another cluster"
                raise try_again("change-under-way", text, subject=name, remedy="ask for a new invitation after that")
            return int(self._host.propose("cluster", command))

    def _send_chain(self, since: Value, stream: TlsStream) -> None:
        """Send the manifest chain, starting at the link whose sequence number or root hash is `since`."""
        links = self._host.query("cluster", lambda tables, now: ClusterTables(tables).links())
        for position, link in enumerate(links):
            if _is_named(link, since):
                stream.send({"chain": [later.values() for later in links[position:]]})
                return
        if isinstance(since, int) and all(link.content().sequence < since for link in links):
            raise try_again(protocol.CHAIN_BEHIND, f"{self._host.name} has not seen the latest certificates")
        raise rejected(protocol.CHAIN_UNKNOWN, "this member's chain of manifests does not contain that root or number")

    def _is_member(self, node_id: Value) -> bool:
        """Return True for a member, and False for an unknown id. Raises `Rejected` for a removed member."""
        members = self._host.query("cluster", ClusterView.read).members
        member = members.get(node_id) if isinstance(node_id, str) else None
        if member is not None:
            _check_not_removed(member)
        return member is not None

    def _join(self, asked: dict[str, Any], nonce: bytes, stream: TlsStream) -> None:
        """Admit a host that joins or rejoins, and send it its bundle. `asked` is its request."""
        skew_s = self._skew(asked)  # Later, the time that a removal has taken would count as an error of the clock.
        # A member that rejoins is first removed and invited. After that it joins like any other host.
        if "former" in asked:
            with self._replacing:
                self._replace(asked, nonce, stream, skew_s)
        self._check_joiner(asked, nonce, stream, skew_s)
        own_address = self._try_addresses(asked, stream)
        bundle = self.despite_a_failure(lambda: self._admit_joiner(asked, stream, own_address))
        if warning := left_out_warning(bundle):
            stream.send({"progress": warning})
        self._send_bundle(stream, bundle)
        log.info(
            "%s (%s) has joined from %s, generation %d", asked["name"], asked["node"], stream.address, bundle.generation
        )

    def _admit_joiner(self, asked: dict[str, Any], stream: TlsStream, own_address: Address | None) -> Bundle:
        """Admit the host of the checked request `asked`, and wait for its bundle."""
        fields = ("node", "name", "host", "port", "product", "schema", "realm", "token")
        joiner = [*(asked[name] for name in fields), request_hash(asked["request"]), asked["request"]]
        origin, reason = peer_host(stream), asked.get("reason", "")
        try:
            number = self.admit(
                joiner, asked["name"], origin, reason, _progress(stream), is_rejoining="former" in asked
            )
        except (Rejected, TryAgain) as error:
            # The name belongs to another node id, so this host may be that member without its data.
            namesake = self._host.query("cluster", ClusterView.read).named(asked["name"])
            if namesake is not None and namesake.node_id != asked["node"]:
                error.remedy = emptied_remedy(namesake.name)
            raise
        if own_address is not None:
            self._members.move(self._host.id, *own_address, reason=MOVE_REASON, author=asked["name"])
        return self.bundle(asked["node"], number, [request_fingerprint(asked["request"])], _progress(stream))

    def _try_addresses(self, asked: dict[str, Any], stream: TlsStream) -> Address | None:
        """Run the address trial, and update the request `asked` with the address to record for the joiner.

        Returns a new address for this node if it needs one, or else None.
        """
        view = self._host.query("cluster", ClusterView.read)
        token = self._invitation(asked["token"])
        # Older joiners do not support the trial. Also, dial nothing for a token that `begin` will refuse.
        if "reached" not in asked or token is None or token.revoked or token.expires <= view.time:
            return None
        if token.name != asked["name"] or token.used_by not in (None, request_hash(asked["request"])):
            return None
        members = [member for member in view.live().values() if member.node_id != asked["node"]]
        advertised = (asked["host"], asked["port"])
        reached = to_address(asked["reached"], "reached")
        tried = address_trial.as_member(
            stream, members, self._voters.steady_quorum().up, asked["name"], advertised, reached
        )
        if tried.obstacle is not None:
            if "former" not in asked:
                raise tried.obstacle
            # The rejoining member has already been removed, so it must be admitted anyway.
            stream.send({"progress": f"warning: {tried.obstacle.message}"})
        asked["host"], asked["port"] = tried.joiner
        return tried.member

    def _replace(self, asked: dict[str, Any], nonce: bytes, stream: TlsStream, skew_s: float) -> None:
        """Remove the rejoining member and store its token, unless that has already been done.

        The joiner's proofs, name, clock and compatibility are checked first, so that a member is not removed and then
        refused by one of these checks.
        """
        node_id, token_key, proofs = expect(asked["former"], (str, bytes, list))
        if self._invitation(asked["token"]) is not None:
            return
        view = self._host.query("cluster", ClusterView.read)
        info = cluster_info(view)
        message = _join_message(info.cluster_id, asked, nonce, stream)
        proven = _proven(proofs, pack([protocol.REJOIN_CONTEXT, node_id, token_key, message]))
        member = _proven_member(view, node_id, proven)
        verify_token_signature(token_key, message, asked["proof"])
        self._check_compatible(view, asked, skew_s)
        if differing := differences(info, asked["product"], asked["schema"], asked["realm"]):
            raise rejected("incompatible", f"{member.name} cannot join: {'; '.join(differing)}", subject=member.name)
        if asked["name"] != member.name:
            raise rejected("token-name", f"that key belongs to {member.name}", subject=member.name)
        reason = asked.get("reason", REJOIN_REASON)
        origin = peer_host(stream)
        self._remove(member, proven, reason)
        verb = invitation_verb(member.role == "observer" or member.node_id == view.demoting)
        invite = [verb, asked["token"], token_key, member.name, int(DEFAULT_TOKEN_LIFETIME), [origin]]
        end = time.monotonic() + limits.JOIN_SECONDS
        # The member has been removed, so store the token even if the host has disconnected in the meantime.
        while self._invitation(asked["token"]) is None and time.monotonic() < end:
            try:
                self._host.propose("cluster", attributed(invite, member.name, origin, reason))
            except TryAgain:  # The cluster's answer, such as too many tokens, which no short wait changes.
                raise
            except Unavailable, OutcomeUnknown:
                self._wait(self._changes, limits.RESEND_SECONDS)
        stream.send({"progress": f"{member.name} was removed and invited again"})

    def _remove(self, member: Member, proven: Collection[bytes], reason: str) -> None:
        """Remove a member at its own request, once any other removal has finished.

        The member's key is checked against the latest committed state. Otherwise a member that an operator has removed
        could turn that removal into an invitation.
        """
        end = time.monotonic() + limits.JOIN_SECONDS
        view = self._current_view()
        while view.removing and time.monotonic() < end:
            self._wait(self._changes, limits.RESEND_SECONDS)
            view = self._current_view()
        check_key_accepted(_proven_member(view, member.node_id, proven), view.time)
        while time.monotonic() < end:
            try:
                found = remove_for_rejoin(self._members, member.node_id, limits.JOIN_SECONDS, member.name, reason)
                _check_not_removed(found)  # An operator may have removed it since the check above.
                return
            except OutcomeUnknown:  # The removal is safe to retry.
                if member.node_id not in self._current_view().live():
                    return
        raise Unavailable("timed out waiting for a removal to finish", subject=member.name)

    def _current_view(self) -> ClusterView:
        """Return a linearizable view of the tables. Raises `TryAgain` if no leader is elected in time."""
        end = time.monotonic() + protocol.PROGRESS_INTERVAL
        while time.monotonic() < end:
            with suppress(Unavailable):
                return self._host.query("cluster", ClusterView.read, consistency="linearizable", deadline=1.0)
            self._wait(self._changes, limits.RESEND_SECONDS)
        raise try_again("no-quorum", f"{self._host.name} has no quorum", subject=self._host.name)

    def _prepare_generation(self, joiner: list[Value], author: str, is_rejoining: bool) -> None:
        """Start the joiner's generation ahead of `begin`, if it has to do without members (see `absent_members`)."""
        try:
            token = self._host.query("cluster", lambda tables, now: check_joiner(ClusterTables(tables), now, joiner))
        except REFUSALS:  # `begin` will refuse the host, so no member must be left out for its sake.
            return
        if token.used_by is not None:
            return
        quorum = self._voters.steady_quorum()
        view = self._host.query("cluster", ClusterView.read)
        if rotation := rotation_for_join(view, quorum, self._node.catching_up, is_rejoining=is_rejoining):
            reason = REJOIN_REASON if is_rejoining else ABSENT_REASON
            command = attributed(["rotate", str(uuid.uuid4()), *rotation], author, self._host.name, reason)
            # A retry may not need this command, so it must not use up a request id of the caller's `once` block.
            self._host.propose("cluster", command, id=uuid.uuid4().bytes)

    def _invitation(self, token_id: str) -> Invitation | None:
        if not token_id.isalnum():
            raise rejected("malformed", "not a valid join request")
        return self._host.query("cluster", lambda tables, now: ClusterTables(tables).invitation(token_id))

    def _check_joiner(self, asked: dict[str, Any], nonce: bytes, stream: TlsStream, skew_s: float) -> None:
        """Raise `Rejected` if the joiner's token, proof or name is wrong, or if `_check_compatible` refuses it.

        The proof is checked right after the token's id, so that a host without the token's secret learns nothing
        further.
        """
        view = self._host.query("cluster", ClusterView.read)
        token = self._invitation(asked["token"])
        if view.info is None or token is None:
            raise rejected("token-unknown", "this cluster has no such token", remedy="ask for a new invitation")
        message = _join_message(view.info.cluster_id, asked, nonce, stream)
        try:
            verify_token_signature(token.public_key, message, asked["proof"])
        except Rejected as error:
            raise rejected("token-proof", "the proof does not match the token", remedy=error.remedy) from error
        name = asked["name"]
        if token.name != name:
            text = f"token {token.token_id} invites {token.name}, not {name}"
            raise rejected("token-name", text, subject=name, remedy=f"join with --node {token.name}")
        # A host that rejoins repeats the product with which it first joined, whatever it runs now.
        may_be_rejoining = "former" in asked or len(view.members) > len(view.live())
        if VERSION_FIELD in stream.greeting:
            check_release(name, f"raftcluster/{stream.greeting[VERSION_FIELD]!s:.40}")
        elif not may_be_rejoining:
            check_release(name, asked["product"])
        self._check_compatible(view, asked, skew_s)

    def _check_compatible(self, view: ClusterView, asked: dict[str, Any], skew_s: float) -> None:
        """Raise `Rejected` if the joiner's clock is off, it lacks a feature, or another member has its key."""
        self._check_clock(skew_s)
        if missing := lacking(view.enabled, asked.get("features", [])):
            name = asked["name"]
            raise rejected(
                "incompatible",
                f"{name} cannot join: {missing}",
                subject=name,
                remedy="install the version that the members run",
            )
        pin = request_fingerprint(asked["request"])
        if any(pin in member.pins for member in view.members.values() if member.node_id != asked["node"]):
            raise rejected("key-known", "a member already has that key", remedy="start with an empty data directory")

    def _skew(self, asked: dict[str, Any]) -> float:
        """Return by how many seconds the clock in the request `asked`, which has just arrived, is ahead of ours."""
        return float(asked["time"]) / 1000 - self._clock()

    def _check_clock(self, skew_s: float) -> None:
        if abs(skew_s) > limits.CLOCK_ALARM_SECONDS:
            raise rejected(
                "clock",
                (
                    f"the joiner's clock is {skew_s:+.1f} s off this member's; "
                    f"the limit is {limits.CLOCK_ALARM_SECONDS:.0f} s"
                ),
                remedy="synchronize both clocks (chrony, systemd-timesyncd)",
            )

    def _check_can_readmit(self, returning: Member) -> None:
        """Raise `Rejected` if a generation for `returning` would fail, or would cut off a member that is catching up.

        A member that is catching up cannot take part in a generation, so it would lose its links and its partial copy
        of the tables. Its own readmission would then do the same to `returning`, and so on forever. Not every such
        member delays the readmission, however: a returning voter waits only for voters, and a returning learner does
        not wait for observers.
        """
        view = self._host.query("cluster", ClusterView.read)
        if view.pending is not None:
            if view.pending.phase == "collect" or returning.node_id in view.pending.joiners:
                return
            raise busy(view.pending)  # It might end just before `return` is applied, which would then start another.
        self._check_endorsers(view, returning)
        ranks = {"observer": 0, "learner": 1, "voter": 2}
        behind = {*self._node.catching_up()} - {returning.node_id}
        for member in view.live().values():
            if member.node_id in behind and ranks[member.role] >= ranks[returning.role]:
                raise try_again(
                    "catching-up",
                    f"{returning.name} needs a new certificate, which has to wait until {member.name} has caught up",
                    subject=member.name,
                    remedy=f"it retries automatically, and goes first if you stop {member.name}",
                )

    def _check_endorsers(self, view: ClusterView, returning: Member) -> None:
        """Raise `TryAgain` if too few voters are up to endorse a generation for `returning`."""
        if view.head is None:
            return
        endorsers = view.chain_voters()
        up = [*self._voters.steady_quorum().up, returning.node_id]
        if not is_endorsed(endorsers, up):
            missing = " and ".join(sorted(view.members[node_id].name for node_id in endorsers if node_id not in up))
            raise try_again(
                "endorsement-needed",
                f"{returning.name} is running and is waiting for {missing} to endorse its new certificate",
                subject=missing,
                remedy=f"it retries automatically; raftcluster status on {self._host.name} shows the next step",
            )

    def _readmit(self, asked: dict[str, Any], nonce: bytes, stream: TlsStream) -> None:
        """Renew the certificate of a member that missed a generation and proves that it holds a former key."""
        node_id = asked["returning"]
        request = asked["request"]
        view = self._host.query("cluster", ClusterView.read)
        assert stream.certificate is not None, "the transport sets it on served streams"
        about: list[Value] = [cluster_info(view).cluster_id, node_id]
        message = protocol.proof_message(
            protocol.READMISSION_CONTEXT, about, (nonce, asked["nonce"]), stream.certificate, request
        )
        proven = _proven(asked["proofs"], message)
        if node_id in view.live() and not any(pin in view.members[node_id].pins for pin in proven):
            self._key_refusals[node_id] = time.monotonic()
        member = _proven_member(view, node_id, proven)
        accepted_pins = [pin for pin in proven if pin in member.pins]
        self._check_clock(self._skew(asked))
        certifying = [generation for generation in view.minted_generations() if node_id in generation.certificates]
        if any(fingerprint(generation.certificates[node_id]) in proven for generation in certifying):
            # One of the member's keys already has a certificate, so the member only has to fetch it.
            number = certifying[-1].number
        else:
            number = self.renew(member, accepted_pins[-1], request, peer_host(stream), _progress(stream))
        pins = {*proven, request_fingerprint(request)}
        self._send_bundle(stream, self.bundle(node_id, number, pins, _progress(stream)))
        log.info("%s (%s) was readmitted from %s, generation %d", member.name, node_id, stream.address, number)

    def _send_bundle(self, stream: TlsStream, bundle: Bundle) -> None:
        """Send the host its bundle, and wait for it to confirm that it has stored it."""
        stream.send({"bundle": bundle.message(), HASH_SEED: self._node.hash_seed()})
        stream.receive()

    def _wait(self, seen: int, seconds: float) -> bool:
        """Wait until the table change count differs from `seen`. Return False if `seconds` pass first."""
        with self._changed:
            return self._changed.wait_for(lambda: self._changes != seen, seconds)

    def _applied(self, index: int) -> None:
        with self._changed:
            self._changes += 1
            self._changed.notify_all()

    def _refuse(self, stream: TlsStream, error: RaftclusterError) -> None:
        text = printable(error.message)  # It may quote the request, which anyone can send.
        log.warning("refused %s: %s: %s", stream.address, error.code, text)
        self._node.on_refused(error.code, peer_host(stream), text)
        stream.close_with({"refused": error.code, "text": error.message, "remedy": error.remedy})


def generation_progress(view: ClusterView, number: int) -> str:
    """Return a one-line progress report for generation `number`, naming the members that it is waiting for."""
    pending = view.pending
    if pending is None or pending.number != number:
        is_in_force = view.active is not None and view.active.number >= number
        return f"generation {number}: {'in force' if is_in_force else 'not under way'}"
    if pending.phase == "collect":
        step = "requests"
        done = set(pending.requests)
        awaited = pending.holders()
    elif pending.phase == "trust":
        step = "minted, trusted"
        done = set(pending.trusted)
        awaited = sorted(view.awaited())
    else:
        step = "minted, switched"
        done = set(pending.switched)
        awaited = sorted(view.awaited())
    missing = sorted(view.members[node_id].name for node_id in awaited if node_id not in done)
    waiting = f", waiting for {', '.join(missing)}" if missing else ""
    return f"generation {number}: {step} {len(awaited) - len(missing)}/{len(awaited)}{waiting}"


def check_release(name: str, product: str) -> None:
    """Raise `Rejected` if the product of the joiner `name` shows a release that is too old to link with this one.

    Joiners up to 1.0.0, and requests in files, do not state their version in any other way. Under an application's own
    product, an old one is then refused only because it lacks a feature that the cluster has enabled.
    """
    if is_too_old_product(product):
        raise rejected(
            "incompatible",
            f"{name} cannot join: it runs {product}, which is older than {OLDEST}",
            subject=name,
            remedy="install the version that the members run",
        )


def peer_host(stream: TlsStream) -> str:
    """Return the peer's address without the port, for the audit trail."""
    return host_of(stream.address)


def _join_message(cluster_id: str, asked: dict[str, Any], nonce: bytes, stream: TlsStream) -> bytes:
    """Return the bytes that the joiner's token has to sign."""
    assert stream.certificate is not None, "the transport sets it on served streams"
    about = [cluster_id, asked["token"], asked["name"]]
    nonces = (nonce, asked["nonce"])
    return protocol.proof_message(protocol.JOIN_CONTEXT, about, nonces, stream.certificate, asked["request"])


def _proven_member(view: ClusterView, node_id: str, proven: Collection[bytes]) -> Member:
    """Return the live member with this id. Raises `Rejected` unless one of the `proven` keys is pinned for it."""
    member = view.members.get(node_id)
    if member is None:
        raise rejected("no-member", f"{node_id} is not a member", subject=node_id, remedy="join again")
    _check_not_removed(member)
    if not any(pin in member.pins for pin in proven):
        raise rejected(
            "pin",
            f"that key is not registered for {member.name}",
            subject=member.name,
            remedy="run `raftcluster rejoin`",
        )
    return member


def _check_not_removed(member: Member) -> None:
    if member.role == "removed":
        raise rejected(
            Removed.code,
            f"{member.name} was removed from the cluster",
            subject=member.name,
            remedy="to come back it needs an invitation, and `raftcluster rejoin --invited`",
        )


def _progress(stream: TlsStream) -> Progress:
    return lambda text: stream.send({"progress": text})


def _is_named(link: ManifestLink, since: Value) -> bool:
    """Return True if `since` is the sequence number of `link`, or the hash of its root."""
    if isinstance(since, int):
        return link.content().sequence == since
    return bool(link.root) and certificate_hash(link.root) == since


def _proven(proofs: list[Value], message: bytes) -> list[bytes]:
    """Return the fingerprints of the keys that signed `message`.

    Only the last `MAX_PROVEN_KEYS` proofs are checked. Malformed or invalid ones are skipped.
    """
    pins = []
    for proof in proofs[-protocol.MAX_PROVEN_KEYS :]:
        if not isinstance(proof, list) or len(proof) != 2 or not all(isinstance(part, bytes) for part in proof):
            continue
        public_key, signature = proof
        try:
            verify_key(public_key, message, signature)
        except Rejected:
            continue
        pins.append(key_fingerprint(public_key))
    return pins
