"""Detects when the application's threads starve the node.

Python runs one thread at a time. A node thread releases the GIL on every read and write, and gets it back only after
the busy threads have had their turns.
"""

import math
import threading
import time
from contextlib import suppress
from typing import Final

from raftcluster.internal.concurrency.occasional import Occasional
from raftcluster.internal.reporting.loggers import get_queued_logger
from raftcluster.internal.throttling.quiet_log import QuietLog

LOOK_SECONDS: Final = 2.0
BUSY_SHARE: Final = 0.8
"""Share of the process's CPU time at which the application's threads are suspected of starving the node."""
PROBES: Final = 8
LONG_WAIT_SECONDS: Final = 0.01
"""Average wait for the GIL at which the node counts as starved. A single busy thread causes half this wait.

It is also the CPU time that a thread must use between two polls to count as busy.
"""
REMEMBERED_SECONDS: Final = 60.0

log = get_queued_logger("raftcluster.node")


class BusyThreads(Occasional):
    """Measures how long a node thread waits for the GIL, and logs a warning if the application is the cause."""

    def __init__(self) -> None:
        super().__init__("alarms-threads", first_pause=LOOK_SECONDS)
        self._warnings = QuietLog(log)
        self._thread_seconds = _seconds_of_other_threads()
        self._process_seconds = time.process_time()
        self._finding = ""
        self._found_at = -math.inf

    def finding(self) -> str:
        """Return the cause and its remedy if the node was starved recently, or an empty string. Thread-safe."""
        return self._finding if time.monotonic() - self._found_at < REMEMBERED_SECONDS else ""

    def _step(self) -> float:
        if self._is_application_busy() and (wait := _measure_gil_wait()) >= LONG_WAIT_SECONDS:
            self._finding = (
                f"busy application threads make the node wait {1000 * wait:.0f} ms for Python's interpreter lock at "
                "each step: run the node in its own process, as ServiceProcess does, and call it through a Worker"
            )
            self._found_at = time.monotonic()
            self._warnings.warning(self._finding)
        return LOOK_SECONDS

    def _is_application_busy(self) -> bool:
        """Return True if several application threads together used most of the process's CPU time.

        The CPU time is measured since the previous call.
        """
        threads_before = self._thread_seconds
        process_before = self._process_seconds
        self._thread_seconds = _seconds_of_other_threads()
        self._process_seconds = time.process_time()
        used = [seconds - threads_before.get(thread, 0.0) for thread, seconds in self._thread_seconds.items()]
        busy = [seconds for seconds in used if seconds >= LONG_WAIT_SECONDS]
        return len(busy) > 1 and sum(busy) >= BUSY_SHARE * (self._process_seconds - process_before)


def _seconds_of_other_threads() -> dict[int, float]:
    """Return the CPU time of each thread that does not belong to the library, by kernel thread id."""
    seconds = {}
    for thread in threading.enumerate():
        if thread.native_id is not None and not thread.name.startswith("raftcluster-"):
            # Linux's id for the thread's CPU clock. `pthread_getcpuclockid` may crash for a thread that has exited.
            clock = (~thread.native_id << 3) | 6
            with suppress(OSError):
                seconds[thread.native_id] = time.clock_gettime(clock)
    return seconds


def _measure_gil_wait() -> float:
    began = time.monotonic()
    for _ in range(PROBES):
        time.sleep(0.0001)
    return (time.monotonic() - began) / PROBES
