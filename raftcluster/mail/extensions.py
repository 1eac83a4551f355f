"""Creates the mail extensions of one node, and wires up their dependencies on each other."""

from __future__ import annotations

import os
from collections.abc import Iterator, Sequence

from raftcluster.extension import Extension
from raftcluster.internal.private import internals
from raftcluster.mail.desk.extension import DeskExtension
from raftcluster.mail.files.extension import FilesExtension
from raftcluster.mail.greylist.extension import GreylistExtension
from raftcluster.mail.maillog.extension import MailLogExtension
from raftcluster.mail.policy.extension import PolicyExtension
from raftcluster.mail.postfix.extension import PostfixExtension
from raftcluster.mail.quarantine.extension import HoldingSettings, QuarantineExtension
from raftcluster.mail.report.extension import ReportExtension


class MailExtensions:
    """The mail extensions of one node. Iteration yields them in the order in which they are opened."""

    def __init__(
        self,
        *,
        nameservers: str | Sequence[str] | None = "none",
        holding: HoldingSettings | None = None,
        files: str | os.PathLike[str] | None = None,
    ) -> None:
        """Create the extensions. The arguments are settings of `Node.open`.

        They can all be omitted when working on the directory of a stopped node.
        """
        self.maillog = MailLogExtension()
        self.greylist = GreylistExtension(nameservers, lambda: internals(self.maillog.maillog))
        self.policy = PolicyExtension(self.greylist)
        self.report = ReportExtension(self.maillog)
        self.quarantine = QuarantineExtension(holding, self.maillog)
        self.files = FilesExtension(files)
        self.desk = DeskExtension(self.greylist, self.quarantine, self.maillog)
        self.postfix = PostfixExtension(self.greylist, self.policy, self.quarantine, self.files)

    def __iter__(self) -> Iterator[Extension]:
        return iter(
            (
                self.maillog,
                self.greylist,
                self.policy,
                self.report,
                self.quarantine,
                self.files,
                self.desk,
                self.postfix,
            )
        )
