"""The start of a `raftcluster` process, which gives `serve` its first signal handlers before the slow imports.

The kernel discards a signal for PID 1 unless that process has a handler, so a container would miss an early stop. This
module therefore imports as little as possible. A program that calls `raftcluster.cli.main.main` does not come here.
"""

from __future__ import annotations

import os
import signal
import sys


def run(prog_name: str | None = None) -> None:
    """Run the command in `sys.argv`, and exit. Call it from the main thread of a process that does nothing else."""
    if sys.platform == "linux" and command_name(sys.argv[1:]) == "serve":  # Elsewhere, `main` reports an error.
        # `serve` replaces these handlers before it starts anything that it would have to close or undo.
        for number in (signal.SIGTERM, signal.SIGINT):
            signal.signal(number, lambda *_: os._exit(0))
        signal.signal(signal.SIGHUP, lambda *_: None)  # Child processes would inherit SIG_IGN.

    from raftcluster.cli.main import main

    main(prog_name=prog_name)


def command_name(arguments: list[str]) -> str | None:
    """Return the subcommand that click will find in `arguments`, or None if there is none."""
    words = iter(arguments)
    for word in words:
        if word in ("-C", "--dir"):
            next(words, None)
        elif not word.startswith("-"):
            return word
    return None
