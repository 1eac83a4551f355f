"""Makes the directory of a node. It imports nothing else of the benchmarks, so that every release can run it.

As a script, it reads the arguments of `create` as a JSON object from its standard input.
"""

from __future__ import annotations

import json
import sys
from collections.abc import Sequence
from pathlib import Path

import raftcluster
from raftcluster import StateMachine


def create(
    directory: str,
    listen: str,
    first: str,
    token: str,
    machines: Sequence[StateMachine] = (),
    advertise: str | None = None,
) -> None:
    """Make a node's directory: that of a new cluster, or with a token that of a member."""
    name = Path(directory).name
    if token:
        raftcluster.join(
            directory, address=first, token=token, node=name, listen=listen, advertise=advertise, machines=machines
        )
    else:
        raftcluster.init(directory, cluster="benchmark", node=name, listen=listen, advertise=advertise)


if __name__ == "__main__":
    create(**json.load(sys.stdin))
