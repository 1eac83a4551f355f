"""Creates the mail extensions of one node, and wires up their dependencies on each other."""

import os
from collections.abc import Iterator, Sequence

from raftcluster.extension import Extension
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
        self._in_order: list[Extension] = []
        # Every node needs the mail log, the greylist and the quarantine, which depend on no other extension. Each of
        # the rest is an addition that can be left out, and only the Postfix check depends on other additions.
        self.maillog = self._add(MailLogExtension())
        self.greylist = self._add(GreylistExtension(nameservers, self.maillog))
        self.policy = self._add(PolicyExtension(self.greylist))
        self.report = self._add(ReportExtension(self.maillog))
        self.quarantine = self._add(QuarantineExtension(holding, self.maillog))
        self.files = self._add(FilesExtension(files))
        self.desk = self._add(DeskExtension(self.greylist, self.quarantine, self.maillog))
        self.postfix = self._add(PostfixExtension(self.greylist, self.policy, self.quarantine, self.files))

    def __iter__(self) -> Iterator[Extension]:
        return iter(self._in_order)

    def _add[E: Extension](self, extension: E) -> E:
        self._in_order.append(extension)
        return extension
