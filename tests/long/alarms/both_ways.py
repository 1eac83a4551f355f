"""Tests alarms in both directions, with and without traffic. Each case of `faults` has real nodes of its own.

1. The fault begins while mail flows. The alarm must be raised, and must stay.
2. The mail stops. The alarm must stay for longer than any timer of the node runs.
3. The fault ends, still without mail. The node must become OK.
4. The fault begins and ends again while mail flows. The alarm must be raised, and the node must become OK.

The cases mostly wait, so they run side by side.
"""

import os
import resource
import threading
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

from raftcluster.internal.concurrency.jobs import QUIET_SECONDS
from tests.long.alarms.faults import Case
from tests.long.alarms.sites import Site

CHANGE_SECONDS = 120.0
"""The longest wait for an alarm or its end. The slowest jobs retry once a minute."""
BUSY_SECONDS = 10.0
"""How long an alarm is watched with traffic."""
IDLE_SECONDS = QUIET_SECONDS + 15
"""How long it is watched without traffic."""
POLL_SECONDS = 1.0

_starting = threading.Semaphore(os.cpu_count() or 1)  # Starts take the most CPU time, and would slow the others down.


def run(cases: Sequence[Case], folder: Path, code: Path) -> bool:
    """Run the cases against the checkout `code`, print a line for each, and return True if all have passed."""
    _, most_files = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most_files, most_files))
    os.environ |= {"RAFTCLUSTER_NAMESERVERS": "none", "MAIL_CONFIG": str(folder)}  # Leave this host's Postfix out.
    with ThreadPoolExecutor(len(cases)) as threads:
        results = list(threads.map(lambda case: _report(case, folder / case.name, code), cases))
    codes = {case.code for case in cases}
    print(f"{sum(results)} of {len(cases)} faults passed in both directions, with {len(codes)} different alarms")
    return all(results)


def _report(case: Case, folder: Path, code: Path) -> bool:
    folder.mkdir()
    try:
        with ExitStack() as stack:
            times = _Trial(case, Site(folder, code, stack)).run()
    except Exception as error:  # noqa: BLE001 - The other cases go on.
        print(f"FAILED {case.code}, {case.name}: {type(error).__name__}: {error}", flush=True)
        return False
    print(f"ok     {case.code}, {case.name}: {times}", flush=True)
    return True


def _pause() -> None:
    time.sleep(POLL_SECONDS)  # noqa: TID251 - `eventually` polls too often for this many nodes.


class _Trial:
    def __init__(self, case: Case, site: Site) -> None:
        self._case = case
        self._site = site

    def run(self) -> str:
        """Go through the four steps, and return their times as a text."""
        site = self._site
        with _starting:
            fault = self._case.set_up(site)
        self._wait_until(self._is_ok, "the node is not OK before the fault")
        with fault():
            with site.traffic():
                raised = self._wait_until(self._has_alarm, "no alarm is raised")
                self._watch(BUSY_SECONDS, "with traffic")
            self._watch(IDLE_SECONDS, "without traffic")
        ended_idle = self._wait_until(self._is_ok, "the node is not OK after the fault, without traffic")
        with site.traffic():
            with fault():
                self._wait_until(self._has_alarm, "no alarm is raised the second time")
            ended_busy = self._wait_until(self._is_ok, "the node is not OK after the fault, with traffic")
        assert "4.2.0" in (answer := site.check()), f"the node is OK, but a new sender gets {answer}"
        if site.lmtp_port is not None:
            site.hold()
        return (
            f"raised in {raised:.0f} s, ended in {ended_idle:.0f} s without traffic and in {ended_busy:.0f} s with it"
        )

    def _is_ok(self) -> bool:
        return self._site.health().level == "ok"

    def _has_alarm(self) -> bool:
        case = self._case
        return any(each.code == case.code and case.words in each.text for each in self._site.health().alarms)

    def _wait_until(self, condition: Callable[[], bool], failure: str) -> float:
        began = time.monotonic()
        while not condition():
            assert time.monotonic() - began < CHANGE_SECONDS, f"{failure}: {self._site.health()}"
            _pause()
        return time.monotonic() - began

    def _watch(self, seconds: float, how: str) -> None:
        """Assert that the alarm stays. The events show an end that falls between two polls."""
        endings = self._site.endings(self._case.code)
        began = time.monotonic()
        while (passed := time.monotonic() - began) < seconds:
            assert self._has_alarm(), f"the alarm is gone after {passed:.0f} s {how}: {self._site.health()}"
            _pause()
        assert self._site.endings(self._case.code) == endings, f"the alarm has ended for a moment {how}"
