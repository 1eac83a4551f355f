"""Holds checks, between stages 1 and 2, while the node has not received the cluster's data for the first time.

Such a node knows neither the settings nor the lists. If they arrive in time, as after the first election of a new
cluster, the checks are screened again. Otherwise they get the verdict `WITHOUT_SETTINGS`.
"""

import time
from collections.abc import Callable
from typing import NamedTuple

from raftcluster.mail.greylist.machine.settings import SettingsRevision
from raftcluster.mail.greylist.settings.known import UNKNOWN, KnownSettings
from raftcluster.mail.greylist.stages.overdue import OverdueWatch, seconds_until


class _Held(NamedTuple):
    resume: Callable[[SettingsRevision], None]
    give_up: Callable[[], None]
    until: float


class FirstDataWait:
    """The checks that wait for the node's first data, polled on the thread of the `OverdueWatch`. Thread-safe."""

    def __init__(self, settings: KnownSettings, watch: OverdueWatch, seconds_to_wait: Callable[[float], float]) -> None:
        """Create the wait. `seconds_to_wait` returns how much of a check's remaining time is worth waiting."""
        self._settings = settings
        self._watch = watch
        self._seconds_to_wait = seconds_to_wait
        self._held: set[_Held] = set()
        self._is_closed = False

    def hold(self, resume: Callable[[SettingsRevision], None], give_up: Callable[[], None], end: float) -> None:
        """Call `resume` with the settings once they are known, or else `give_up` by about the monotonic time `end`."""
        self._held.add(_Held(resume, give_up, time.monotonic() + self._seconds_to_wait(seconds_until(end))))
        if self._is_closed or self._settings.has_data():
            self._poll()
        else:
            self._watch.add(self._poll, 0.0)

    def close(self) -> None:
        """Give up on the held checks, and on all later ones."""
        self._is_closed = True
        self._poll()

    def _poll(self) -> None:
        is_over = self._is_closed or self._settings.has_data()
        current = UNKNOWN if self._is_closed else self._settings.refresh(is_brief=True)
        for held in self._held.copy():
            if not is_over and time.monotonic() < held.until:
                continue
            try:
                self._held.remove(held)
            except KeyError:  # Another thread has taken it.
                continue
            if current is UNKNOWN:
                held.give_up()
            else:
                held.resume(current)
        if self._held:
            self._watch.add(self._poll, 0.0)
