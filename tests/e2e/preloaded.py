"""The command `raftcluster` for a fork server, with all its modules imported in advance."""

import pkgutil
import platform
import signal
from importlib import import_module

from raftcluster.cli.main import main

for _package in ("assembly", "cli", "lifecycle", "mail", "node", "server"):
    for _module in pkgutil.walk_packages(import_module(f"raftcluster.{_package}").__path__, f"raftcluster.{_package}."):
        if not _module.name.endswith(".__main__"):
            import_module(_module.name)


def run_command() -> None:
    """Run the command in a forked process."""
    signal.signal(signal.SIGINT, signal.default_int_handler)  # A run in the background inherits SIG_IGN.
    platform._uname_cache = None  # It has the name of the machine on which the imports were made.
    main(prog_name="raftcluster")
