"""A stand-in for your product in compose.yaml. It reaches its node through the worker socket, and prints its settings.

The same `Worker` also has `greylist.check` and the other calls of a node. It reconnects when its node is recreated.
"""

import signal
from collections.abc import Mapping

import raftcluster


def use_settings(values: Mapping[str, object], revision: int) -> None:
    print(f"settings: {dict(values)}", flush=True)


with raftcluster.Worker("/run/raftcluster/workers.sock") as worker:
    worker.config.apply("product/", use_settings)
    signal.pause()
