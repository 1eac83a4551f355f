"""Creates the first revision of the greylist's settings on the founding node, from the options of `init`.

The `lab` option turns on the `lab` setting; applications rely on that. The `two_hosts` option lets each host keep
greylisting while the other is down.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from typing import Any

from raftcluster.codec import Value
from raftcluster.errors import Rejected
from raftcluster.internal import limits
from raftcluster.internal.concurrency.background import Background
from raftcluster.mail.greylist.api import Greylist
from raftcluster.membership.joining.node_record import TWO_HOSTS


class FirstSettings(Background):
    """Background task that creates the first revision of the settings as soon as there is a leader.

    It does nothing if a revision already exists, if this node is not the founder, or if no option of `init` calls for a
    setting. `facts` is the content of node.json.
    """

    def __init__(self, greylist: Greylist, facts: Mapping[str, Any]) -> None:
        self._greylist = greylist
        self._author = facts["name"]
        self._changes: dict[str, Value] = {}
        self._reasons: list[str] = []
        if facts["lab"]:
            self._changes["lab"] = True
            self._reasons.append("init --lab")
        if facts.get(TWO_HOSTS):
            self._changes["on_unavailable"] = "local"
            self._reasons.append("a new cluster of two hosts")
        super().__init__(
            "first-settings",
            is_needed=bool(self._changes) and facts["founder"] == facts["node_id"],
            postpone_seconds=limits.RESEND_SECONDS,
        )

    def _step(self) -> None:
        reason = ", ".join(self._reasons)
        with suppress(Rejected):  # Another revision came first, or the node has stopped.
            # The local read comes first, so that a restarted founder does not wait for a quorum and delay `close`.
            if self._greylist.settings_revision(consistency="local"):
                return
            if not self._greylist.settings_revision(consistency="linearizable"):
                self._greylist.configure(self._changes, reason=reason, author=self._author, expect_revision=0)
