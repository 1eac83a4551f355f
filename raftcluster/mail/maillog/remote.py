"""Writes to the mail log from another process."""

from __future__ import annotations

from typing import Final

from raftcluster.calls.call_table import ApiPart, CallTable
from raftcluster.internal.waiting.aio import twin

CALLS: Final = CallTable()


class RemoteMailLog(ApiPart):
    """`Node.maillog` in another process, for decisions of its own protections."""

    @CALLS.declared("maillog.write", workers=True)
    def write(self, /, category: str, action: str, **about: str | bytes) -> None:
        """See `MailLog.write`, which lists the other arguments."""

    awrite = twin(write)
