"""Makes the directory of a node. It imports nothing else of the benchmarks, so that every release can run it.

As a script, it reads the arguments of `create` as a JSON object from its standard input.
"""

import json
import socket
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Any, Final

import raftcluster
from raftcluster import StateMachine

CREATE_SECONDS: Final = 60.0


def free_address() -> str:
    """Return a loopback address with an unused port."""
    with socket.create_server(("127.0.0.1", 0)) as probe:
        return f"127.0.0.1:{probe.getsockname()[1]}"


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


def create_with(python: Path | None, **arguments: Any) -> None:
    """Call `create` with the Python that will run the node, because an earlier release may lack our features."""
    if python is None:
        create(**arguments)
        return
    command = [str(python), "-P", __file__]
    done = subprocess.run(command, input=json.dumps(arguments), text=True, capture_output=True, timeout=CREATE_SECONDS)
    assert done.returncode == 0, done.stderr


if __name__ == "__main__":
    create(**json.load(sys.stdin))
