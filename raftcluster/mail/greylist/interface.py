"""Declares the operations of the greylist that other processes call too.

They are apart from their implementations, because those import all that a node needs to decide about mail, which a
worker must not load.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Mapping, Sequence

from raftcluster.codec import Value
from raftcluster.internal import limits
from raftcluster.internal.host import Consistency
from raftcluster.internal.retries.request_ids import draws_one_id
from raftcluster.mail.greylist.machine.settings import Settings
from raftcluster.mail.setting_names import GreylistSetting

Outgoing = Sequence[tuple[str | bytes, str | bytes]]
"""The envelope sender and recipient of each mail that local users sent."""


class GreylistInterface(ABC):
    """The operations of `Greylist` other than checks."""

    @abstractmethod
    def explain(
        self,
        client: str,
        sender: str | bytes,
        recipient: str | bytes,
        *,
        client_name: str | None = None,
        consistency: Consistency = "local",
    ) -> dict[str, Value]:
        """Return the verdict that a check of this mail would get now, and the reasons. Nothing is changed.

        The mail is treated as not authenticated. DNS is queried wherever a check would query it. While the node has no
        quorum, the verdict follows the setting `on_unavailable`, as that of a check does, and `text` says so.

        Args:
            client, sender, recipient, client_name: The mail, as for `check`.
            consistency: How current the lists and the records must be.

        Returns:
            A dictionary. `action` and `seconds_left` are those of the verdict, `rule` names its reason, and `text`
            explains it in words. `first_seen_ms`, `last_seen_ms`, `expires_ms` and `seen_by` describe the record,
            `client` the passes of the client's network, and `lists` the answer of the lists. `spf` is the SPF result,
            or empty. `degraded_here` counts this node's verdicts for the triplet that the cluster did not decide.
            `alone_first_seen_ms` is the first attempt in a local record of this node that is not merged yet. Keys that
            end in `_ms` are in cluster time. `mail.greylist.explain.explanation` describes the remaining keys.

        Raises:
            Rejected: The client is not an IP address, or the recipient is empty.
            Unavailable: The node cannot provide this consistency in time.
        """

    @abstractmethod
    def stats(self, *, consistency: Consistency = "local") -> dict[str, Value]:
        """Return the cluster's counters since its creation, and this node's counters since startup.

        Args:
            consistency: How current the cluster's counters must be.

        Returns:
            A dictionary. Four keys describe the cluster. `records` counts the stored records, which include forgotten
            ones until they would have expired, and expired ones for a while. `clients` counts the networks whose passes
            are tracked, and `allowed_clients` counts the networks that pass immediately. `nodes` has, for each node,
            its checks that were `deferred`, that `passed`, that passed for the first time (`first_passes`), and that
            passed because the client is allowed (`client_passes`). The other keys describe this node. `alone` counts
            its local records that are not merged yet. `degraded` counts, by action, the verdicts that the cluster
            failed to decide, and `unshared` counts the verdicts that the node gave because `replicate` is off. `exempt`
            counts, by reason, the exempt mails that passed without the cluster recording the pass. The verdicts in
            `degraded`, `unshared` and `exempt` are in no other count. `early` is always 0.

        Raises:
            Unavailable: The node cannot provide this consistency in time.
        """

    @abstractmethod
    def settings(self, *, consistency: Consistency = "local") -> Settings:
        """Return the greylist's settings, as an object with one attribute for each setting.

        Args:
            consistency: How current the settings must be.

        Raises:
            Unavailable: The node cannot provide this consistency in time.
        """

    @abstractmethod
    def settings_revision(self, *, consistency: Consistency = "local") -> int:
        """Return the revision of the settings, which is the number of times that they have been changed.

        Args:
            consistency: How current the revision must be.

        Raises:
            Unavailable: The node cannot provide this consistency in time.
        """

    @abstractmethod
    @draws_one_id
    def configure(
        self,
        changes: Mapping[GreylistSetting, Value],
        *,
        reason: str = "",
        author: str = "",
        expect_revision: int | None = None,
        deadline: float = limits.CALL_SECONDS,
    ) -> int:
        """Change settings on all nodes. Either all of the changes take effect, or none does.

        Args:
            changes: The new values by setting name. None restores a default. A duration is a number of seconds, or a
                string such as "5m".
            reason, author: Why and by whom the change is made. Both are kept in the history of the settings.
            expect_revision: If given, the change is made only if the settings are still at this revision.
            deadline: The maximum time to wait for the cluster to commit the change.

        Returns:
            The new revision of the settings.

        Raises:
            Rejected: A name is unknown, the resulting settings are invalid, or the revision is not the expected one
                (code `revision-mismatch`).
            Unavailable: The cluster could not be reached in time.
            OutcomeUnknown: The change was sent, and may or may not take effect.
        """

    @abstractmethod
    def settings_history(self, limit: int = limits.SCAN_ROWS) -> list[dict[str, Value]]:
        """Return the latest changes to the settings that this node has applied, newest first.

        Args:
            limit: The maximum number of changes to return.

        Returns:
            One dictionary for each change, with `revision`, `changes`, `author`, `reason`, `time_ms` and `node`.
        """

    @abstractmethod
    def exemptions(self) -> str:
        """Return the built-in exemptions and their sources, as a TOML string."""

    @abstractmethod
    @draws_one_id
    def renew_exemptions(self, *, author: str = "", reason: str = "") -> dict[str, Value]:
        """Fetch the address ranges of the large providers from their SPF records, and allow them on all nodes.

        The ranges are kept in the lists, as the imported file `provider-ranges`.

        Args:
            author, reason: By whom and why the change is made. Both are kept with the changes to the lists.

        Returns:
            A dictionary with the total number of `ranges`, and the numbers `added` and `removed`. `problems` has the
            `domain` and the reason (`why`) of each SPF record that could not be read. The previous ranges of such a
            domain are kept.

        Raises:
            Rejected: The setting `exempt_providers` is off, or this node has no name server.
            Unavailable: No SPF record could be read, or the cluster could not be reached in time.
            OutcomeUnknown: The change was sent, and may or may not take effect. The call is safe to retry.
        """


class CorrespondentsInterface(ABC):
    """The operation of `Correspondents` on which the others are built."""

    @abstractmethod
    @draws_one_id
    def add(self, mails: Outgoing) -> int:
        """Store the recipients of outgoing mails as correspondents of their senders, on all nodes.

        Bounces and invalid addresses are skipped. So is mail within one domain, because spam often forges such replies.

        Args:
            mails: The envelope of each mail, as a pair of sender and recipient.

        Returns:
            The number of correspondents that were stored or renewed.

        Raises:
            Rejected: The setting `correspondents` is off, or `mails` is not a list of such pairs.
            Unavailable, OutcomeUnknown: The cluster did not confirm all of them in time. It is safe to retry.
        """
