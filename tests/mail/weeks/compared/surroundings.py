"""Makes the nodes of this process repeatable: their clocks stand still, and no wait ends because the host is busy.

This cannot be undone, so only the process of a player does it. It relies on these internals of the product:

* Cluster time comes from `time.time_ns` and `time.clock_gettime_ns`.
* The modules in `STILL_MODULES` read `time.monotonic`, and give the rest of the node durations instead of moments.
* Work that follows a verdict is done by a `Background` with one of the names below.
* The waits in `LONG_WAITS` are constants with these names, in any module of the greylist.
"""

import sys
import threading
import time
from collections import defaultdict
from typing import Any

from raftcluster.internal import limits
from raftcluster.internal.concurrency.background import UNTIL_WOKEN, Background
from tests.support.helpers import PATIENCE_SECONDS

START = 1_798_200_000
"""Each week begins at this Unix time, some hours after the databases of other greylisters were recorded."""
STILL_MODULES = ("raftcluster.mail.greylist.", "raftcluster.mail.policy.")
"""These modules see the week's clock, so the ages of their caches do not depend on the speed of the host."""
LONG_WAITS = ("BRIEF_READ_SECONDS", "DNS_WAIT_SECONDS")
WAIT_ENDINGS = "wait-endings"
LOCAL_DECISIONS = "greylist"
MEMBER_ADDRESSES = "member-addresses"
LOCAL_LEAD_SECONDS = 0.002
"""The thread of local decisions is this far ahead. Otherwise its shortest wait for the cluster would never end."""
OUTAGE_SECONDS = 0.02
"""A node that is cut off notices it after this long."""
_FAR_AHEAD_SECONDS = 2.0**30
"""The week's clock is ahead of the real one, so an outage that a node has noticed has always lasted long."""


class Part:
    """A background thread of a node, whose steps the player takes or awaits."""

    def __init__(self, background: Background) -> None:
        self._background = background
        self._step = background._step
        self._begun = 0
        self._ended = 0
        self._changed = threading.Condition()
        background._step = self._counted_step

    def _counted_step(self) -> float | None:
        self._begun += 1
        try:
            return self._step()
        finally:
            with self._changed:
                self._ended += 1
                self._changed.notify_all()

    def await_step(self) -> None:
        """Wake the thread if it was started, and wait until it has taken a whole step."""
        # Work that has a thread only on demand may still be waiting for its first one.
        if getattr(self._background, "_due_at", None) is not None or self._background._thread is not None:
            begun = self._begun
            self._background.wake()
            with self._changed:
                assert self._changed.wait_for(lambda: self._ended > begun, PATIENCE_SECONDS)

    def work_off(self) -> None:
        """Take steps in place of the thread, until there is nothing left to do."""
        while self._step() != UNTIL_WOKEN:
            pass


class Surroundings:
    """Create it before the greylist is imported, because the default deadlines are fixed by that import."""

    def __init__(self) -> None:
        self.seconds = 0
        """The week has lasted for this long."""
        self._parts: dict[str, list[Part]] = defaultdict(list)
        limits.CALL_SECONDS = PATIENCE_SECONDS
        limits.OUTAGE_SECONDS = OUTAGE_SECONDS
        self._stop_clocks()
        self._watch_parts()

    def lengthen_waits(self) -> None:
        """Call this once the greylist is imported."""
        modules = [module for name, module in sys.modules.items() if name.startswith(STILL_MODULES[0])]
        for name in LONG_WAITS:
            owners = [module for module in modules if name in vars(module)]
            assert owners, f"the greylist has no constant {name} any more: adapt {__file__}"
            for module in owners:
                setattr(module, name, PATIENCE_SECONDS)

    def take_parts(self) -> dict[str, Part]:
        """Return the parts of the node that was opened last, by their names."""
        names = (WAIT_ENDINGS, LOCAL_DECISIONS, MEMBER_ADDRESSES)
        missing = [name for name in names if not self._parts[name]]
        assert not missing, f"the node has no background thread {missing} any more: adapt {__file__}"
        return {name: self._parts.pop(name)[-1] for name in names}

    def _stop_clocks(self) -> None:
        real = time.monotonic

        def monotonic() -> float:
            if not sys._getframe(1).f_globals.get("__name__", "").startswith(STILL_MODULES):
                return real()
            is_ahead = threading.current_thread().name == f"raftcluster-{LOCAL_DECISIONS}"
            return _FAR_AHEAD_SECONDS + self.seconds + is_ahead * LOCAL_LEAD_SECONDS

        time.monotonic = monotonic
        time.time_ns = lambda: START * 10**9
        time.clock_gettime_ns = lambda clock: 10**9

    def _watch_parts(self) -> None:
        prepare = Background.__init__

        def prepare_and_watch(background: Background, name: str, **options: Any) -> None:
            if name == WAIT_ENDINGS:  # The player takes its steps, so that they never overlap with a check.
                options["is_needed"] = False
            prepare(background, name, **options)
            if name in (WAIT_ENDINGS, LOCAL_DECISIONS, MEMBER_ADDRESSES):
                self._parts[name].append(Part(background))

        Background.__init__ = prepare_and_watch
