"""Declares the operations of the members, the invitations and the certificates that other processes call too."""

from __future__ import annotations

# A client loads the type of a result only when it decodes one.
__lazy_modules__ = [
    "raftcluster.membership.results",
    "raftcluster.membership.state.audit_trail",
    "raftcluster.membership.state.features",
    "raftcluster.membership.state.records",
    "raftcluster.transport.certificates",
]

from abc import ABC, abstractmethod
from collections.abc import Sequence
from typing import Final, Literal

from raftcluster.codec import Value
from raftcluster.internal.retries.request_ids import draws_one_id
from raftcluster.membership.results import CertificateReport, Hierarchy
from raftcluster.membership.state.audit_trail import MembershipChange
from raftcluster.membership.state.features import Feature
from raftcluster.membership.state.records import ClusterFacts, Invitation, Member
from raftcluster.transport.certificates import Token

DEFAULT_TOKEN_LIFETIME = 3600.0
"""Default lifetime of a token, in seconds."""
FEATURE_TIMEOUT = 1.0
"""Default seconds to wait for a feature to be enabled. Running members report it within tens of milliseconds."""
MEMBER_CHANGE_TIMEOUT = 15.0
"""Default seconds to wait for a membership change.

A removal takes a second or two. If the member first has to endorse a generation, the removal also waits for that.
"""
list_ = list
"""Alias of the built-in `list`, which the method `Members.list` shadows inside its class."""

GENERATION_TIMEOUT: Final = 60.0
"""Default seconds to wait for a generation. Longer than all of a generation's deadlines combined."""


class MembersInterface(ABC):
    """The operations of `Members` that the node executes for other processes."""

    @abstractmethod
    def facts(self) -> ClusterFacts:
        """Return the cluster's id, name, product and trust realm.

        Raises:
            Unavailable: The cluster is new, and has not committed its first entry yet.
        """

    @abstractmethod
    def list(self, *, removed: bool = False) -> list[Member]:
        """Return the members that this node knows, sorted by name. If `removed` is true, include removed members.

        This needs no quorum, so the list may be out of date. To find out whether a host is a member, use `get`.
        """

    @abstractmethod
    def get(self, name: str) -> Member:
        """Return the member that has this name or node id.

        Raises:
            Rejected: There is no such member (code `no-member`).
            Unavailable: This node knows no such member, and no quorum confirms that there is none.
        """

    @abstractmethod
    def features(self) -> list_[Feature]:
        """Return the features that are enabled or that any member has reported, sorted by name.

        See `membership.state.features` for how features work.
        """

    @abstractmethod
    def enable_feature(self, name: str, *, deadline: float = FEATURE_TIMEOUT) -> None:
        """Wait until a feature is enabled, which it is as soon as all members have reported that they support it.

        Members report their features when they start, so this only waits during an upgrade. See
        `membership.state.features`.

        Args:
            name: The name of the feature.
            deadline: How long to wait for the members, in seconds.

        Raises:
            Rejected: This node does not support the feature (code `feature-missing`).
            TryAgain: Another member did not report it in time (also `feature-missing`). The feature is enabled as soon
                as the last member reports it.
        """

    @abstractmethod
    @draws_one_id
    def rename(self, old: str, new: str, *, reason: str = "", author: str = "") -> Member:
        """Rename the member `old` to `new`, and return the renamed member. The member may be down.

        It keeps its id, address and data, and its configuration overrides are copied to the new name. The node itself
        uses the new name from its first start after it learns of the change. If `old` has already been renamed to
        `new`, nothing changes.

        Raises:
            Rejected: Another member has the name (code `name-taken`), or the name is invalid (`bad-name`).
        """

    @abstractmethod
    @draws_one_id
    def rename_product(self, product: str, *, reason: str = "", author: str = "") -> None:
        """Rename the cluster's product. `product` has the form `"name"` or `"name/version"`.

        Afterward, restart the nodes one by one with the new `product`. Both names are valid until the last node has
        been restarted (see `membership.state.product`). The call is idempotent.

        Raises:
            Rejected: `product` is malformed (code `bad-product`).
            TryAgain: Some members still run under the name from before an earlier rename (code `renaming`).
        """

    @abstractmethod
    @draws_one_id
    def confirm_clock(self, today: str) -> None:
        """Confirm that the leader's clock is correct, so that a cluster time that lags by days jumps forward to it.

        Call this on the leader. Everything that has expired according to that clock is deleted, and leases end earlier
        than their holders expect. Does nothing if cluster time is less than twelve hours behind the clock.

        Args:
            today: Today's date as YYYY-MM-DD. Get it from a source other than this host's clock.

        Raises:
            Rejected: The clock shows a different date, or cluster time is days ahead.
            Refusal: This node is not the leader.
        """

    @abstractmethod
    @draws_one_id
    def prefer(self, names: Sequence[str], *, reason: str = "", author: str = "") -> list_[str]:
        """Set the preferred leaders, replacing any earlier preference.

        Does not wait for leadership to move. Leadership goes to a preferred voter that has been healthy and caught up
        for ten seconds, never to a non-voting member or an arbiter. The call also overrides an earlier `Node.transfer`,
        and resets the backoff of any member that recently lost leadership.

        Args:
            names: The preferred members, in any order. An empty list clears the preference.

        Returns:
            The sorted names of the preferred members.

        Raises:
            Rejected: A name does not belong to a member (code `no-member`) or belongs to an observer (`observer`).
        """

    @abstractmethod
    def preferred(self) -> list_[str]:
        """Return the sorted names of the preferred leaders."""

    @abstractmethod
    def log(self, limit: int = 100) -> list_[MembershipChange]:
        """Return the last `limit` changes to members and certificates from the audit trail, newest first."""

    @abstractmethod
    @draws_one_id
    def invite(
        self,
        name: str,
        ttl_s: float = DEFAULT_TOKEN_LIFETIME,
        *,
        addresses: Sequence[str] = (),
        observer: bool = False,
        reason: str = "",
        author: str = "",
    ) -> Token:
        """Create a single-use token that lets one host join the cluster.

        Args:
            name: The name under which the host will join.
            ttl_s: The token's lifetime in seconds.
            addresses: The IP addresses that the members' firewall rules admit while the token is valid. Defaults to the
                addresses that `name` resolves to. There may be at most 16.
            observer: If true, the host joins as an observer, which has all data and never votes.

        Returns:
            The token. Pass `str(token)` to the host. The secret exists only in the token, and the cluster stores just
            the public half. The token stays valid when the cluster's root certificate is replaced.

        Raises:
            Rejected: A member already has this name (code `name-taken`), one of `addresses` is not an IP address
                or there are too many (`bad-address`), or there are firewall rules and neither `addresses` nor the name
                yields an address (`no-address`).
        """

    @abstractmethod
    @draws_one_id
    def set_role(
        self,
        name: str,
        role: Literal["voter", "observer"],
        *,
        deadline: float = MEMBER_CHANGE_TIMEOUT,
        reason: str = "",
        author: str = "",
    ) -> Member:
        """Make a member a voter or an observer, and wait for the change to complete (see `membership.changes.roles`).

        The member keeps its data and keeps running. A voter that becomes an observer may be down, or be the leader.

        Args:
            name: The member.
            role: Its new role. Nothing changes if it already has that role.
            deadline: How long to wait for the change, in seconds.

        Returns:
            The member with its new role.

        Raises:
            Rejected: The member is the last voter (code `last-voter`), or the cluster already has the maximum number of
                members in that role (`full`).
            TryAgain: Too few of the other voters are up (code `would-lose-quorum` or `no-quorum`), too few are left to
                endorse the change (`endorsement-needed`), the observer to be promoted is down (`member-down`), another
                member is being removed or is changing its role (`change-under-way`), or a certificate renewal lasted
                for the whole wait (`generation-under-way`).
            InProgress: The change did not complete within `deadline`. It is already committed, and the leader
                continues with it. To cancel it, request the previous role.
        """

    @abstractmethod
    @draws_one_id
    def remove(
        self,
        name: str,
        *,
        wait_s: float = MEMBER_CHANGE_TIMEOUT,
        force: bool = False,
        reason: str = "",
        author: str = "",
    ) -> Member:
        """Remove a member from the cluster, and wait for the removal to complete (see `membership.changes.removal`).

        The member may be down, or be the leader. Its node stops when it learns of the removal, and must then join again
        or go on alone. When the call returns, the cluster survives the loss of any minority of its voters. If that
        takes new certificates, as when four voters become three, the call waits up to 40 s more for them.

        A member that is down may have the only copy of held mail. The alarm `quarantine-copies` in `status()` counts
        such messages, so keep that host's data while the alarm lasts.

        On a recovered node, `name` may also be a host that the recovery gave up. The node then ignores that host, which
        could otherwise keep it from accepting changes. This needs no quorum, and is not in the audit trail. The result
        has the `role` "removed" and a `joined_at` of 0.

        Args:
            name: The member to remove.
            wait_s: How long to wait for the removal, in seconds. Beforehand, the call waits up to the same time for the
                other members to fetch files that only this member has, such as held messages.
            force: If true, remove a running member even if the cluster loses such files.

        Returns:
            The member as it was before the call. Its `role` is "removed" if it had already been removed.

        Raises:
            Rejected: The member is the last voter (code `would-lose-quorum` or `last-voter`).
            TryAgain: Too few other members are up to commit the removal or endorse the next certificates (code
                `would-lose-quorum`), the member itself must endorse them but is down (`endorsement-needed`), there is
                no quorum (`no-quorum`), another member is being removed or made an observer (`change-under-way`), or
                the member is running and has the only copy of some files (`only-there`).
            InProgress: The member was not removed within `wait_s` seconds, or the new certificates did not follow in
                time, or this node was removed before it saw them. The removal is already committed, and the leader
                continues with it.
        """

    @abstractmethod
    @draws_one_id
    def replace(
        self,
        old: str,
        new: str,
        ttl_s: float = DEFAULT_TOKEN_LIFETIME,
        *,
        addresses: Sequence[str] = (),
        wait_s: float = MEMBER_CHANGE_TIMEOUT,
        force: bool = False,
        reason: str = "",
        author: str = "",
    ) -> Token:
        """Remove a member and invite a host in its place. If the member is an observer, the host becomes one too.

        If `old` has already been removed, as by an interrupted call, only the invitation is created.

        Args:
            old: The member to remove. It may be down, but must not be this node.
            new: The name under which the host will join. It may be the same as `old`.
            ttl_s, addresses: As for `invite`.
            wait_s: How long to wait for the removal, in seconds. The call then waits up to the same time again for new
                certificates without `old`, so that the token refers to their root.
            force: As for `remove`.

        Returns:
            The token for the new host, as returned by `invite`.

        Raises:
            Rejected: `old` is this node (code `itself`), `new` has already joined in its place (`already-replaced`), or
                `remove` or `invite` refused.
            InProgress: The removal is committed, but no token was created. Call again to get one.
        """

    @abstractmethod
    @draws_one_id
    def move(
        self,
        name: str,
        host: str,
        port: int,
        *,
        wait_s: float = MEMBER_CHANGE_TIMEOUT,
        reason: str = "",
        author: str = "",
    ) -> None:
        """Record that the member `name` is now reachable at `host` and `port`.

        This node immediately links with the member at that address and admits it through its firewall rules, because
        there may be no quorum without that member.

        Raises:
            Rejected: The address is invalid (code `bad-address`), or another member has it (`address-taken`).
            Unavailable, OutcomeUnknown: No quorum confirmed the address within `wait_s` seconds. This node keeps using
                the address until it is restarted.
        """


class TokensInterface(ABC):
    """The operations of `Tokens` that the node executes for other processes."""

    @abstractmethod
    def list(self) -> list[Invitation]:
        """Return the invitations that this node knows, whether open, used, revoked or expired.

        An invitation is kept for a day after it expires. After that, it is deleted when the next one is created.
        """

    @abstractmethod
    @draws_one_id
    def revoke(self, token_id: str, *, reason: str = "", author: str = "") -> None:
        """Revoke the token with the id `token_id`, so that no host can join with it.

        `author` and `reason` are recorded in the audit trail.

        Raises:
            Rejected: There is no such token (code `token-unknown`), or a host has joined with it (`token-used`).
        """


class CertsInterface(ABC):
    """The operations of `Certs` that the node executes for other processes."""

    @abstractmethod
    def show(self) -> Hierarchy:
        """Return the generation in force with its certificates, the pending one, and a summary of each known one.

        Raises:
            Unavailable: The cluster is new, and has not committed its first entry yet.
        """

    @abstractmethod
    @draws_one_id
    def rotate(self, *, exclude: Sequence[str] = (), reason: str = "", author: str = "") -> int:
        """Start a new certificate generation and return its number immediately. Use `wait` to wait for completion.

        The generation is aborted if a participating member does not send its certificate request in time. In that case,
        try again with that member excluded.

        Args:
            exclude: The names or ids of members to leave out.

        Raises:
            Rejected: Too few voters would participate (code `no-quorum-left`), or a name in `exclude` is not a member
                (`no-member`).
            TryAgain: Another generation is pending (code `generation-under-way`), or too few voters would be left to
                endorse this one (`endorsement-needed`).
        """

    @abstractmethod
    @draws_one_id
    def abort(self, *, reason: str = "", author: str = "") -> int:
        """Abort the pending generation, and return its number.

        Raises:
            Rejected: No generation is pending (code `not-under-way`), or its certificates have already been issued
                (`minted-already`).
        """

    @abstractmethod
    def progress(self, number: int) -> str:
        """Return a one-line progress report for generation `number`, naming the members that it is waiting for."""

    @abstractmethod
    def wait(self, number: int, *, seconds: float = GENERATION_TIMEOUT) -> None:
        """Wait until generation `number`, or a later one, is in force.

        Raises:
            TryAgain: The generation was aborted (code `aborted`). The message has the reason.
            InProgress: It is not in force after `seconds`.
            Unavailable: It has not begun after `seconds`.
        """

    @abstractmethod
    def verify(self) -> CertificateReport:
        """Check the keys and certificates in this node's data directory, and return a report.

        This is `verify_certificates` for the running node. Defects are listed in the report's `problems`.
        """

    @abstractmethod
    @draws_one_id
    def export(self, request: Value, *, observer: bool = False, reason: str = "", author: str = "") -> dict[str, Value]:
        """Admit a host that has written a request with `request_certificate`.

        No token is needed, because the caller is allowed to invite hosts anyway. It is safe to submit a request again.

        Args:
            request: The content of the request file, as bytes.
            observer: If true, the host joins as an observer, which has all data and never votes.

        Returns:
            The bundle for `write_bundle`. It is useful only to the host that holds the request's private key.

        Raises:
            Rejected: The request is malformed (code `malformed`), the host's application or realm does not match the
                cluster's (`incompatible`), or the cluster refuses the host for any other reason that applies to `join`.
        """
