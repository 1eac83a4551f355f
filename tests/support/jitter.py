"""`JITTER=SEED ./run test ...`: the threads of the test's process fall behind at random, as on a busy host.

A test that asserts what another thread or node has yet to do almost always passes without jitter, and seldom with it.
The seed fixes the sequence of pauses, but not which thread gets which. A pause of the tick thread stays far below the
election timeout.
"""

import select
import threading
from collections.abc import Callable
from functools import wraps
from random import Random
from typing import Any

from raftcluster.transport.mesh import Mesh


def install(seed: int) -> None:
    random = Random(seed)

    def pause(chance: float, longest: float) -> None:
        if random.random() < chance:
            select.select([], [], [], random.uniform(0, longest))

    def pause_before(function: Callable[..., Any], chance: float, longest: float) -> Callable[..., Any]:
        @wraps(function)
        def call(*arguments: Any, **keywords: Any) -> Any:
            pause(chance, longest)
            return function(*arguments, **keywords)

        return call

    def pause_after(function: Callable[..., Any], chance: float, longest: float) -> Callable[..., Any]:
        @wraps(function)
        def call(*arguments: Any, **keywords: Any) -> Any:
            result = function(*arguments, **keywords)
            if result:
                pause(chance, longest)
            return result

        return call

    threading.Thread.run = pause_before(threading.Thread.run, 0.2, 0.05)
    threading.Event.wait = pause_after(threading.Event.wait, 0.2, 0.05)
    Mesh.poll = pause_after(Mesh.poll, 0.1, 0.03)
    Mesh._on_link = pause_before(Mesh._on_link, 0.4, 0.4)
