"""Creates the first revision of the greylist's settings on the founding node, from the options of `init`.

The `two_hosts` option lets each host keep greylisting while the other is down.
"""

from collections.abc import Mapping
from contextlib import suppress
from typing import Any

from raftcluster.errors import Refusal, Rejected
from raftcluster.internal import limits
from raftcluster.internal.concurrency.background import Background
from raftcluster.mail.greylist.api import Greylist
from raftcluster.membership.joining.node_record import TWO_HOSTS


class FirstSettings(Background):
    """Background task that creates the first revision of the settings as soon as there is a leader.

    It does nothing if a revision already exists, if this node is not the founder, or if `init` was called without
    `two_hosts`. `metadata` is the content of node.json.
    """

    def __init__(self, greylist: Greylist, metadata: Mapping[str, Any]) -> None:
        self._greylist = greylist
        self._author = metadata["name"]
        super().__init__(
            "first-settings",
            is_needed=bool(metadata.get(TWO_HOSTS)) and metadata["founder"] == metadata["node_id"],
            postpone_seconds=limits.RESEND_SECONDS,
        )

    def _step(self) -> None:
        with suppress(Rejected, Refusal):  # Another revision came first, or the node has stopped.
            # The local read comes first, so that a restarted founder does not wait for a quorum and delay `close`.
            if self._greylist.settings_revision(consistency="local"):
                return
            if not self._greylist.settings_revision(consistency="linearizable"):
                self._greylist.configure(
                    {"on_unavailable": "local"},
                    reason="a new cluster of two hosts",
                    author=self._author,
                    expect_revision=0,
                )
