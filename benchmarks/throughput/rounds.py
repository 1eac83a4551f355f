"""The order of measurements: in each round every case is started, measured and stopped.

Only one system runs at a time, because its background work would be charged to a rival. Every other round is in reverse
order, so that a drift of the machine favours no system.
"""

import os
import shutil
import traceback
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final

from benchmarks.support.load import Peer, Sample, Window

TRIAL_SECONDS: Final = 1.5

Layout = Callable[..., Peer]
"""Makes a system that keeps its data in the directory that is its first argument."""


@dataclass(frozen=True)
class Case:
    """A row of the table. Of several layouts, a trial before the first round chooses the fastest."""

    name: str
    label: str
    in_flight: int
    layouts: Sequence[Layout]
    seconds: float
    """It is measured for this long in each round."""
    stored: str = ""
    """An answer is given when its change is stored there."""
    figure: str = "rate"
    """The table shows this attribute of its samples."""
    warm_up: float = 1
    """The seconds of load before the measured time."""


def measure(cases: Sequence[Case], rounds: int, window: Window, directory: Path) -> Iterator[tuple[Case, Sample]]:
    """Yield the samples as they come.

    Each case puts its own load, warm-up and seconds into `window`. The rounds are the same for all cases.
    `directory` is made for each sample and removed afterwards.
    """
    turns = [(case, _fastest(case, window, directory)) for case in cases]
    for number in range(rounds):
        ordered = turns[::-1] if number % 2 else turns
        for case, layout in ordered:
            yield case, _sample(layout, _window_of(case, window), directory)


def _window_of(case: Case, window: Window) -> Window:
    return replace(window, in_flight=case.in_flight, seconds=case.seconds, warm_up=case.warm_up)


def _fastest(case: Case, window: Window, directory: Path) -> Layout:
    if len(case.layouts) == 1:
        return case.layouts[0]
    trial = replace(_window_of(case, window), seconds=min(case.seconds, TRIAL_SECONDS), profiler="")
    return max(case.layouts, key=lambda layout: _sample(layout, trial, directory).rate)


def _sample(layout: Layout, window: Window, directory: Path) -> Sample:
    peer = layout(directory)
    directory.mkdir()
    try:
        peer.start()
        if any(directory.iterdir()):
            os.sync()  # The kernel would otherwise write the files of the set-up during the window.
        return peer.measure(window)
    except Exception:  # noqa: BLE001
        # A server that ends or hangs fails its round, and the other cases are still measured.
        traceback.print_exc()
        return Sample(seconds=window.seconds, warm_up=window.warm_up, errors=Counter(["the round failed"]))
    finally:
        peer.stop()
        shutil.rmtree(directory)
