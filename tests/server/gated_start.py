"""An application whose node cannot start or stop serving while the file in $GATE exists."""

import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

from raftcluster.extension import Extension
from tests.support.helpers import PATIENCE_SECONDS, eventually


def _pass_gate(place: str) -> None:
    gate = Path(os.environ["GATE"])
    if gate.exists():
        gate.write_text(place)
    eventually(lambda: not gate.exists(), PATIENCE_SECONDS)


class GatedStart(Extension):
    name = "gated"

    @contextmanager
    def serving(self, wait_for_quorum: Callable[[], None]) -> Iterator[None]:
        _pass_gate("start")
        yield
        _pass_gate("stop")
