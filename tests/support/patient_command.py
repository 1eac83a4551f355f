"""The command `raftcluster` for the fork server, with the deadlines of `real_nodes.long_call_deadlines`.

Importing this module changes the deadlines for the whole process.
"""

from importlib import import_module

from raftcluster.internal import limits
from tests.support.helpers import PATIENCE_SECONDS

limits.CALL_SECONDS = PATIENCE_SECONDS  # before the functions that have it as a default are defined
import_module("raftcluster.server.service")
_command = import_module("raftcluster.cli.main").main
_commands = dict(_command.commands)  # Import them all, and the client, once instead of in each fork.
import_module("raftcluster.assembly.client")


def main() -> None:
    _command(prog_name="raftcluster")
