"""A small process that kills the child of a `supervisor` if that outlives its program for too long.

The child cannot do this for itself, because any of its threads may hold the GIL forever. An alarm that the child keeps
renewing would need no GIL, but it would also kill a node that is only slow, or was suspended, while its program lives.

The process loads this file outside its package, so it imports only from the standard library. Its standard input is
the pipe on which the program holds a lock; see `process_protocol`.
"""

import fcntl
import os
import signal
import sys
import time

PROGRAM = (
    "import os, sys; sys.path.insert(0, os.path.dirname(sys.argv[1])); "
    "import watchdog; watchdog.main(int(sys.argv[2]), float(sys.argv[3]))"
)
"""Python source that takes this file's path and the arguments of `main`. Unlike a script, it works in a zip archive."""
_LOOK_SECONDS = 0.25
_STANDARD_INPUT = 0


def main(node: int, seconds: float) -> None:
    """Kill `node`, the parent of this process, `seconds` after the end of its program. Return once it has exited."""
    while os.getppid() == node:
        if seconds <= 0:
            os.kill(node, signal.SIGKILL)
            print(f"raftcluster: killed the node's process {node}, which has outlived its program", file=sys.stderr)
            return
        time.sleep(_LOOK_SECONDS)
        if not _program_exists():
            seconds -= _LOOK_SECONDS  # Unlike a clock, this does not count the time for which the host was suspended.


def _program_exists() -> bool:
    try:
        fcntl.lockf(_STANDARD_INPUT, fcntl.LOCK_SH | fcntl.LOCK_NB)
    except BlockingIOError, PermissionError:
        return True
    return False
