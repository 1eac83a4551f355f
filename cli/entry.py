"""The start of a `raftcluster` process, which gives `serve` its first signal handlers before the slow imports.

The kernel discards a signal for PID 1 unless that process has a handler, so a container would miss an early stop. This
module therefore imports as little as possible. A program that calls `raftcluster.cli.main.main` does not come here.
"""

import atexit
import gc
import os
import signal
import sys
from typing import Any

_OBJECTS_PER_COLLECTION = 100_000
"""New objects after which a command collects garbage. Its imports create fewer, and hardly any of those is garbage."""

runs_only_serve = False
"""True if the process runs only `serve`, which may therefore move the application to a child process."""


def run(args: list[str] | None = None, *options: Any, **named_options: Any) -> Any:
    """Run the command in `sys.argv`, and exit. Call it from the main thread of a process that does nothing else.

    A program that loads this entry point may pass the arguments of a click command. With `args`, it keeps its handlers.
    """
    global runs_only_serve
    # On other systems, `main` reports an error.
    if args is None and sys.platform == "linux":
        # If the parent ignores SIGCHLD, this process does too, and every program that it runs would seem to succeed.
        signal.signal(signal.SIGCHLD, signal.SIG_DFL)
        if command_name(sys.argv[1:]) == "serve":
            runs_only_serve = _has_own_command_line()
            # `serve` replaces these handlers before it starts anything that it would have to close or undo.
            for number in (signal.SIGTERM, signal.SIGINT):
                signal.signal(number, lambda *_: os._exit(0))
            signal.signal(signal.SIGHUP, lambda *_: None)  # Child processes would inherit SIG_IGN.
            signal.pthread_sigmask(signal.SIG_SETMASK, ())  # The parent may have blocked the signals that stop it.
        else:
            gc.set_threshold(_OBJECTS_PER_COLLECTION)
            atexit.register(gc.freeze)  # The last collections would only free memory that the exit frees anyway.

    from raftcluster.cli.main import main

    return main(args, *options, **named_options)


def _has_own_command_line() -> bool:
    """Return whether an interpreter was started with the arguments in `sys.argv`, which a wrapper may have replaced."""
    program = len(sys.orig_argv) - len(sys.argv)
    return program > 0 and sys.orig_argv[program + 1 :] == sys.argv[1:] and not getattr(sys, "frozen", False)


def command_name(arguments: list[str]) -> str | None:
    """Return the subcommand that click will find in `arguments`, or None if there is none."""
    words = iter(arguments)
    for word in words:
        if word in ("-C", "--dir"):
            next(words, None)
        elif not word.startswith("-"):
            return word
    return None
