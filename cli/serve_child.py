"""`serve` for the child process of a supervisor, which gets its settings from its parent instead of options."""

from raftcluster.assembly.service_child import ServiceChild
from raftcluster.cli.log_writer import LogWriter
from raftcluster.cli.serve import prepare_process


def main() -> None:
    """Run the node until the parent closes it, or ends."""
    ServiceChild(prepare_process, LogWriter()).run()
