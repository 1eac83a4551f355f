"""Runs a command line as `terminal_program` does, in a process whose wall clock libfaketime has shifted."""

import os

from raftcluster.internal import failpoints
from tests.support import terminal_program


def clock_variables() -> dict[str, str]:
    return {name: value for name, value in os.environ.items() if "FAKE" in name or name == "LD_PRELOAD"}


if __name__ == "__main__":
    # The child that signs certificates gets no other environment than this, and needs the same clock.
    failpoints.environment = clock_variables
    terminal_program.main()
