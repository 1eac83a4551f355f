"""`Node`: one node of a cluster inside the process that embeds it.

    with Node.open("/var/lib/raftcluster", product="mail-gateway/4.2") as node:
        verdict = node.greylist.check(client="192.0.2.7", sender="a@example.net", recipient="b@example.org")

A node is a good guest. Importing it changes nothing, no thread runs before `open`, no signal handler is set, no logger
but "raftcluster.*" is written to, and `close` leaves nothing behind. In a fork, every call raises `Rejected`.
"""

from __future__ import annotations

import os
from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING, Any, Final, TypedDict, Unpack

from raftcluster.assembly import defaults
from raftcluster.calls.without_mail import without_mail
from raftcluster.consensus.ports import Bounds, Timing
from raftcluster.events.system_log import SystemLog
from raftcluster.extension import Extension
from raftcluster.hosts.firewall.nft import Nft
from raftcluster.hosts.installation.paths import FILES as UNIT_FILES_FOLDER
from raftcluster.internal.host import PRODUCT
from raftcluster.internal.waiting.aio import twin
from raftcluster.lifecycle.forming.roster import Roster
from raftcluster.lifecycle.program import GivenExtensions
from raftcluster.machine import StateMachine
from raftcluster.migration import Migration
from raftcluster.node.node import READY_SECONDS, CoreNode
from raftcluster.verification.report import VerificationReport

if TYPE_CHECKING:
    from raftcluster.mail.extensions import MailExtensions
    from raftcluster.mail.files.api import SharedFiles
    from raftcluster.mail.greylist.api import Greylist
    from raftcluster.mail.maillog.api import MailLog
    from raftcluster.mail.maillog.merge import MergedLog
    from raftcluster.mail.quarantine.api import Quarantine

_MAIL_ATTRIBUTES: Final = ("files", "greylist", "maillog", "quarantine")


class NodeSettings(TypedDict, total=False):
    """The keyword arguments that `Node.open` and `Service` pass on to the node, for editors and type checkers."""

    machines: Sequence[StateMachine | Migration]
    """The embedder's state machines: all that the directory was run with before."""
    extensions: GivenExtensions
    """The program's own extensions: see docs/python/extensions.md. Each is an instance, or a class that makes one."""
    features: Sequence[str] | None
    """The features that this version of the embedding product supports."""
    arbiter: bool | None
    """True for a node that only votes: it passes leadership on, and `Service` runs no policy server. It is stored."""
    timing: Timing | None
    bounds: Bounds | None
    allow_other_engine: bool
    """Start with a version of pysyncobj that raftcluster is not tested with; the alarm `engine` then stands."""
    outlet: SystemLog | None
    nft: Nft | None
    alarm_command: str | None
    """A shell command that one member runs when an alarm begins or ends; see docs/cluster/monitoring.md."""
    files: str | os.PathLike[str] | None
    """The folder to which the shared files are written; see docs/mail/shared-tables.md. An arbiter writes none."""
    roster: Roster | None
    """The hosts that the node admits when they prove the secret; see docs/cluster/roster.md.

    A `Service` with an empty directory forms the cluster with them.
    """
    nameservers: str | Sequence[str] | None
    """The name servers for SPF and DNSBLs: `ADDRESS[:PORT]` of each server, `system` or `none`.

    The default is $RAFTCLUSTER_NAMESERVERS, or else `system`.
    """
    quarantine: str | tuple[str, int] | None
    """The loopback address at which the node takes mail for its own quarantine by LMTP; see docs/mail/quarantine.md."""
    release: str | tuple[str, int]
    """The SMTP server that gets released mail."""
    quarantine_size: int
    """The limit of held messages on this host, in bytes."""


class Node(CoreNode):
    """One running node. Make it with `open`. Every method may be called from any thread.

    A call that changes something fails with `Unavailable` if it was not applied, with `OutcomeUnknown` if it may have
    been, and with `Rejected` if it never will be. In a cluster without mail, the node lacks `greylist`, `files`,
    `quarantine` and `maillog`.
    """

    greylist: Greylist
    files: SharedFiles
    quarantine: Quarantine
    maillog: MailLog
    _mail: MailExtensions | None = None

    def __init__(
        self,
        path: str | os.PathLike[str],
        *,
        product: str = PRODUCT,
        machines: Sequence[StateMachine | Migration] = (),
        extensions: GivenExtensions = (),
        features: Sequence[str] | None = None,
        arbiter: bool | None = None,
        timing: Timing | None = None,
        bounds: Bounds | None = None,
        allow_other_engine: bool = False,
        outlet: SystemLog | None = None,
        nft: Nft | None = None,
        alarm_command: str | None = None,
        roster: Roster | None = None,
        nameservers: str | Sequence[str] | None = None,
        quarantine: str | tuple[str, int] | None = None,
        release: str | tuple[str, int] = defaults.RELEASE_ADDRESS,
        quarantine_size: int = defaults.QUARANTINE_BYTES,
        files: str | os.PathLike[str] | None = None,
    ) -> None:
        """Start the node without waiting for a leader. `open` has the arguments and the errors."""

        def load_mail() -> list[Extension]:
            from raftcluster.mail.extensions import MailExtensions
            from raftcluster.mail.quarantine.extension import HoldingSettings

            holding = None if quarantine is None else HoldingSettings(quarantine, release, quarantine_size)
            self._mail = MailExtensions(nameservers=nameservers, holding=holding, files=files)
            return list(self._mail)

        self._needed_features = mail_features_needed({"quarantine": quarantine, "files": files})
        super().__init__(
            path,
            load_mail,
            product=product,
            machines=machines,
            extensions=extensions,
            features=features,
            arbiter=arbiter,
            timing=timing,
            bounds=bounds,
            allow_other_engine=allow_other_engine,
            outlet=outlet,
            nft=nft,
            alarm_command=alarm_command,
            roster=roster,
        )

    def _open_directory(self, path: str | os.PathLike[str]) -> None:
        """Open the directory, and refuse settings for mail in a cluster without it before anything is stored."""
        super()._open_directory(path)
        if self._needed_features and not self.has_mail:
            raise without_mail(self.facts["cluster"], self._needed_features[0])

    def _open_extensions(self) -> None:
        """Open the extensions, and offer the APIs of those for mail as attributes."""
        super()._open_extensions()
        if self._mail is not None:
            self.greylist = self._mail.greylist.greylist
            self.activity = self._mail.greylist.activity
            self.files = self._mail.files.files
            self.quarantine = self._mail.quarantine.quarantine
            self.keeper = self._mail.quarantine.held_mail
            self.maillog = self._mail.maillog.maillog

    @classmethod
    def open(
        cls,
        path: str | os.PathLike[str],
        *,
        product: str = PRODUCT,
        ready_seconds: float = READY_SECONDS,
        **settings: Unpack[NodeSettings],
    ) -> Node:
        """Open the node in a data directory, and return when it can answer.

        A node that has just joined also waits until it votes. If that takes long, it logs a warning and returns as a
        learner.

        Args:
            path: The data directory, made by `init`, `join` or `restore`.
            product: The embedding program, as "name/version". Nodes of different names do not form one cluster.
            ready_seconds: How long to wait for a leader. With 0 it returns at once, also without a quorum.
            settings: The keys of `NodeSettings`, such as `machines` for the program's own state machines.

        Raises:
            Refusal: The environment does not allow the start. Its kind says why.
            Unavailable: There is no leader within `ready_seconds`. Nothing is left running.
        """
        node = cls(path, product=product, **settings)
        node._wait_until_open(ready_seconds)
        return node

    def logs(self, since: float | None = None, *, follow: bool = False) -> MergedLog:
        """Return the mail logs of all members, merged by time. Iterate over the result; its `close` ends that.

        A member that does not answer is named in a batch of the result.

        Args:
            since: The time of the first entry, in seconds since the epoch.
            follow: Go on with new entries as they are written. Without `since`, only these are read.
        """
        return self._mail_extensions("mail log").maillog.cluster_logs.read(since, follow=follow)

    def report_article(self, since: float) -> str:
        """Return the report on all mail logs from the time `since` on, as an HTML `article`.

        A child process makes it, so that checks do not wait. Raises `Unavailable` if that fails.
        """
        return self._mail_extensions("mail report").report.article(since)

    areport_article = twin(report_article)

    def _verification_steps(self, seconds: float) -> Iterator[str | VerificationReport]:
        steps = super()._verification_steps(seconds)
        return steps if self._mail is None else self._mail.quarantine.extend_verification(steps, seconds)

    def _mail_extensions(self, wanted: str) -> MailExtensions:
        if self._mail is None:
            raise without_mail(self.facts["cluster"], wanted)
        return self._mail

    if not TYPE_CHECKING:  # Type checkers would accept any attribute.

        def __getattr__(self, name: str) -> Any:
            if name in _MAIL_ATTRIBUTES and self._mail is None:
                raise AttributeError(f"this node has no {name}: its cluster was created without mail")
            raise AttributeError(f"{type(self).__name__!r} object has no attribute {name!r}", name=name, obj=self)


def mail_features_needed(settings: NodeSettings) -> list[str]:
    """Return the mail features that a node must have to run with these settings.

    The systemd unit names its folder for shared tables on every host, so that folder asks for nothing.
    """
    files = settings.get("files")
    needed = []
    if settings.get("quarantine"):
        needed.append("quarantine")
    if files and files != UNIT_FILES_FOLDER:
        needed.append("shared tables")
    return needed
