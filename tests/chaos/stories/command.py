"""The command `raftcluster` for the fork server. It runs on the host whose first process has the id in `STORY_HOST`."""

from __future__ import annotations

import atexit
import os
import pkgutil
import platform
import signal
import sys
from importlib import import_module

import raftcluster
from raftcluster.cli.main import main as command
from raftcluster.mail.greylist.envelope.client_names import load_suffixes
from raftcluster.node.alarms import sampler
from tests.chaos.stories.hosts import INTERPRETER, enter

for _package in ("assembly", "cli", "lifecycle", "mail", "node", "server"):
    for _module in pkgutil.walk_packages(import_module(f"raftcluster.{_package}").__path__, f"raftcluster.{_package}."):
        if not _module.name.endswith(".__main__"):
            import_module(_module.name)
load_suffixes()
sampler.JOINING_SECONDS = 90.0  # No story waits ten minutes for the alarm about a joiner that has never started.
raftcluster.set_interpreter(os.environ[INTERPRETER])


def main() -> None:
    enter(os.environ["STORY_HOST"], "net", "uts", "mnt")
    signal.signal(signal.SIGINT, signal.default_int_handler)  # A run in the background inherits SIG_IGN.
    platform._uname_cache = None  # It has the name of the machine on which the imports were made.
    try:
        command(prog_name="raftcluster")
    except SystemExit as end:
        atexit.register(_leave, end.code)


def _leave(code: int) -> None:
    """End without taking the modules apart, which would cost more than most commands."""
    sys.stdout.flush()
    sys.stderr.flush()
    os._exit(code)
