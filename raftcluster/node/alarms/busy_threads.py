"""Notices when the program's own threads keep the node from running.

Python runs one thread at a time. A thread of the node gives up its turn at each read and write, and gets it back only
after the busy threads have had theirs.
"""

from __future__ import annotations

import logging
import math
import threading
import time
from contextlib import suppress
from typing import Final

from raftcluster.internal.background import Background
from raftcluster.internal.quiet_log import QuietLog

LOOK_SECONDS: Final = 2.0
BUSY_SHARE: Final = 0.8
"""The program's threads are suspected if they have used this share of the process's time on the processors."""
PROBES: Final = 8
LONG_WAIT_SECONDS: Final = 0.01
"""The node is starved if it waits this long for its turn on average. One busy thread makes it wait half as long."""
REMEMBERED_SECONDS: Final = 60.0

log = logging.getLogger("raftcluster.node")


class BusyThreads(Background):
    """Measures how long a thread of the node waits for its turn, and logs a warning if the program is the cause."""

    def __init__(self) -> None:
        super().__init__("alarms-threads", first_pause=LOOK_SECONDS)
        self._warnings = QuietLog(log)
        self._thread_seconds = _seconds_of_other_threads()
        self._process_seconds = time.process_time()
        self._finding = ""
        self._found_at = -math.inf

    def finding(self) -> str:
        """Return the cause and its remedy if the node was starved lately, or an empty text. Any thread may call it."""
        return self._finding if time.monotonic() - self._found_at < REMEMBERED_SECONDS else ""

    def _step(self) -> float:
        if self._is_program_busy() and (wait := _wait_for_turn()) >= LONG_WAIT_SECONDS:
            self._finding = (
                f"busy threads of the program make its node wait {1000 * wait:.0f} ms for Python's interpreter lock at "
                "each step: run the node in a process of its own, and call it through a Worker"
            )
            self._found_at = time.monotonic()
            self._warnings.warning(self._finding)
        return LOOK_SECONDS

    def _is_program_busy(self) -> bool:
        """Return True if several threads of the program have done most of the process's work since the last look."""
        threads_before = self._thread_seconds
        process_before = self._process_seconds
        self._thread_seconds = _seconds_of_other_threads()
        self._process_seconds = time.process_time()
        used = [seconds - threads_before.get(thread, 0.0) for thread, seconds in self._thread_seconds.items()]
        busy = [seconds for seconds in used if seconds >= LONG_WAIT_SECONDS]
        return len(busy) > 1 and sum(busy) >= BUSY_SHARE * (self._process_seconds - process_before)


def _seconds_of_other_threads() -> dict[int, float]:
    """Return the processor time of each thread that is not the library's, by its id in the kernel."""
    seconds = {}
    for thread in threading.enumerate():
        if thread.native_id is not None and not thread.name.startswith("raftcluster-"):
            # This is Linux's id of the thread's clock. `pthread_getcpuclockid` may crash for a thread that has ended.
            clock = (~thread.native_id << 3) | 6
            with suppress(OSError):
                seconds[thread.native_id] = time.clock_gettime(clock)
    return seconds


def _wait_for_turn() -> float:
    began = time.monotonic()
    for _ in range(PROBES):
        time.sleep(0.0001)
    return (time.monotonic() - began) / PROBES
