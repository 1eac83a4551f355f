"""The one effect of `init --lab`, on which programs rely: the first revision of the greylist's settings has `lab` on."""

from __future__ import annotations

import threading

from raftcluster import limits
from raftcluster.errors import OutcomeUnknown, Rejected, Unavailable
from raftcluster.greylist.api import Greylist


def set_lab(greylist: Greylist, author: str, ending: threading.Event) -> None:
    """Make that revision unless there is one. Waits for a leader until `ending` is set."""
    while not ending.is_set():
        try:
            if not greylist.settings_revision(consistency="linearizable"):
                greylist.configure({"lab": True}, reason="init --lab", author=author, expect_revision=0)
        except (Unavailable, OutcomeUnknown):
            ending.wait(limits.RESEND_SECONDS)
            continue
        except Rejected:
            pass  # Another revision came first, or the node has stopped.
        return
