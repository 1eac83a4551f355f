"""`Node`: one node of a cluster, embedded in the application's process.

    with Node.open("/var/lib/raftcluster", product="mail-gateway/4.2") as node:
        verdict = node.greylist.check(client="192.0.2.7", sender="a@example.net", recipient="b@example.org")

A node does not interfere with its host process. Importing it has no side effects, no thread runs before `open`, no
signal handler is installed, and `close` leaves nothing behind in the process. The library logs to "raftcluster.*"
loggers, but its dependencies use their own, such as aiosmtpd's "mail.log". In a forked child, calls to the cluster
raise `Rejected`, and `close` does nothing.
"""

__lazy_modules__ = [
    "raftcluster.hosts.firewall.nft",
    "raftcluster.lifecycle.forming.roster",
    "raftcluster.verification.report",
]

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
from raftcluster.internal.waiting.aio import to_async
from raftcluster.lifecycle.app import expands_app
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
    """The application's state machines, including all that have previously run in this data directory."""
    extensions: GivenExtensions
    """The application's own extensions, each an instance or a class to instantiate; see docs/python/extensions.md."""
    features: Sequence[str] | None
    """The features that this version of the application supports."""
    arbiter: bool | None
    """True for a node that only votes: it hands off leadership, and `Service` runs no policy server.

    The value is stored in the data directory.
    """
    timing: Timing | None
    """The heartbeat interval and the timeouts of Raft. Only tests change them."""
    bounds: Bounds | None
    """The limits on the size of entries, and on how many may be pending. Only tests change them."""
    allow_other_engine: bool
    """Allow a version of pysyncobj that raftcluster is not tested with. The `engine` alarm then stays active."""
    outlet: SystemLog | None
    """The system log that receives the node's events. The default is the journal, or else syslog."""
    nft: Nft | None
    """The interface to the host's firewall. The default is the `nft` command; only tests replace it."""
    alarm_command: str | None
    """A shell command that one member runs when an alarm is raised or cleared; see docs/cluster/monitoring.md."""
    files: str | os.PathLike[str] | None
    """The folder to which the shared files are written; see docs/mail/shared-tables.md. An arbiter writes none."""
    roster: Roster | None
    """The list of hosts that may join by proving that they know a shared secret; see docs/cluster/forming.md.

    A `Service` with an empty directory forms the cluster with these hosts.
    """
    nameservers: str | Sequence[str] | None
    """The name servers for SPF and DNSBLs: `ADDRESS[:PORT]` of each server, `system` or `none`.

    The default is $RAFTCLUSTER_NAMESERVERS, or else `system`.
    """
    quarantine: str | tuple[str, int] | bool | None
    """The loopback address at which the node accepts mail for its quarantine by LMTP; see docs/mail/quarantine.md.

    With True, the node opens no such port, and stores the messages that the program passes to `quarantine.hold`.
    """
    release: str | tuple[str, int]
    """The SMTP server that receives released mail."""
    quarantine_size: int
    """The maximum total size of the held messages on this host, in bytes."""


class Node(CoreNode):
    """A running node. Create one with `open`. Every method may be called from any thread.

    A call that changes something fails with `Unavailable` if it was not applied, with `OutcomeUnknown` if it may have
    been, and with `Rejected` if it never will be. In a cluster without mail, the node lacks `greylist`, `files`,
    `quarantine` and `maillog`.

    A signal handler may call the node, unless it has interrupted a local read of a single row: then its call raises
    `Unavailable`. To keep the memory use low, start the process with `MALLOC_ARENA_MAX=2` and
    `MALLOC_MMAP_THRESHOLD_=262144`. The node signs certificates in a child process, so a frozen program needs
    `set_interpreter`.

    The node's threads queue up to 10,000 log records, and `close` waits up to 5 s for that queue. Your own loggers are
    not queued. If you log in a command or in a callback of `submit`, use a `logging.handlers.QueueHandler`.
    """

    greylist: "Greylist"
    files: "SharedFiles"
    quarantine: "Quarantine"
    maillog: "MailLog"
    _mail: "MailExtensions | None" = None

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
        quarantine: str | tuple[str, int] | bool | None = None,
        release: str | tuple[str, int] = defaults.RELEASE_ADDRESS,
        quarantine_size: int = defaults.QUARANTINE_BYTES,
        files: str | os.PathLike[str] | None = None,
    ) -> None:
        """Start the node without waiting for a leader. See `open` for the arguments and the errors."""

        def load_mail() -> list[Extension]:
            from raftcluster.mail.extensions import MailExtensions
            from raftcluster.mail.quarantine.extension import HoldingSettings

            lmtp = None if isinstance(quarantine, bool) else quarantine
            holding = None if quarantine in (None, False) else HoldingSettings(lmtp, release, quarantine_size)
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
            system_log=outlet,
            nft=nft,
            alarm_command=alarm_command,
            roster=roster,
        )

    def _open_directory(self, path: str | os.PathLike[str]) -> None:
        """Open the directory. In a cluster without mail, refuse any mail settings before anything is stored."""
        super()._open_directory(path)
        if self._needed_features and not self.has_mail:
            raise without_mail(self._metadata["cluster"], self._needed_features[0])

    def _open_extensions(self) -> None:
        """Open the extensions, and expose the APIs of the mail extensions as attributes."""
        super()._open_extensions()
        if self._mail is not None:
            self.greylist = self._mail.greylist.greylist
            self.files = self._mail.files.files
            self.quarantine = self._mail.quarantine.quarantine
            self.maillog = self._mail.maillog.maillog

    @classmethod
    @expands_app
    def open(
        cls,
        path: str | os.PathLike[str],
        *,
        app: str | None = None,
        product: str = PRODUCT,
        ready_seconds: float = READY_SECONDS,
        **settings: Unpack[NodeSettings],
    ) -> Node:
        """Open the node in a data directory, and return once it is ready to answer.

        For a node that has just joined, the call also waits until the node is a voter. If that takes too long, it logs
        a warning and returns the node as a learner.

        Args:
            path: The data directory, created by `init`, `join` or `restore`.
            app: The application as "MODULE:NAME", where NAME is a list of its classes and extensions, or a dict with
                any of `product`, `features`, `machines` and `extensions`. If you give these arguments too, the first
                two override those of `app`, and the other two are added.
            product: The embedding application, as "name/version". Nodes with different product names cannot form a
                cluster together.
            ready_seconds: How long to wait for a leader. With 0, the call needs no quorum, and waits for no other node.
            settings: The keys of `NodeSettings`, such as `machines` for the application's own state machines.

        Raises:
            Refusal: The environment prevents the node from starting. The subclass indicates why.
            Unavailable: There was no leader within `ready_seconds`. Nothing is left running.
        """
        node = cls(path, product=product, **settings)
        node._wait_until_open(ready_seconds)
        return node

    def logs(self, since: float | None = None, *, follow: bool = False) -> "MergedLog":
        """Return the mail logs of all members, merged by time. Iterate over the result, and `close` it to stop.

        A member that does not answer is reported in a batch of the result.

        Args:
            since: The time of the first entry, in seconds since the epoch.
            follow: Continue with new entries as they are written. Without `since`, only new entries are read.
        """
        return self._mail_extensions("mail log").maillog.cluster_logs.read(since, follow=follow)

    def report_article(self, since: float) -> str:
        """Return a report on all mail logs from time `since` onward, as an HTML `article`.

        The report is generated in a child process, so that it does not delay checks. Raises `Unavailable` if that
        fails.
        """
        return self._mail_extensions("mail report").report.article(since)

    areport_article = to_async(report_article)

    def _verification_steps(self, seconds: float) -> Iterator[str | VerificationReport]:
        steps = super()._verification_steps(seconds)
        return steps if self._mail is None else self._mail.quarantine.extend_verification(steps, seconds)

    def _mail_extensions(self, wanted: str) -> MailExtensions:
        if self._mail is None:
            raise without_mail(self._metadata["cluster"], wanted)
        return self._mail

    if not TYPE_CHECKING:  # With `__getattr__`, type checkers would accept any attribute.

        def __getattr__(self, name: str) -> Any:
            if name in _MAIL_ATTRIBUTES and self._mail is None:
                raise AttributeError(f"this node has no {name}: its cluster was created without mail")
            raise AttributeError(f"{type(self).__name__!r} object has no attribute {name!r}", name=name, obj=self)


def mail_features_needed(settings: NodeSettings) -> list[str]:
    """Return the mail features that a node must have to run with these settings.

    The systemd unit sets `files` to `UNIT_FILES_FOLDER` on every host, so that value does not imply a need for mail.
    """
    files = settings.get("files")
    needed = []
    if settings.get("quarantine"):
        needed.append("quarantine")
    if files and files != UNIT_FILES_FOLDER:
        needed.append("shared tables")
    return needed
