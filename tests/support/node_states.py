"""Describes the Raft state of a test's nodes, for the report of a wait that has timed out.

The nodes are searched for, so that no test has to register them, and a test that passes pays nothing.
"""

import gc
import os
import threading
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any

import psutil

import raftcluster

ANSWER_SECONDS = 5.0
KEYS = ("role", "term", "leader", "last_index", "durable_index", "commit_index", "applied_index")

ReadStatus = Callable[[], Mapping[str, Any]]


def describe_nodes() -> list[str]:
    """Return a line for each open node of this process, and for each one that a descendant serves on a socket."""
    nodes = [*_own_nodes(), *_nodes_of_descendants()]
    lines = [f"{label}: no answer within {ANSWER_SECONDS:g} s" for label, _ in nodes]

    def describe(position: int, label: str, read_status: ReadStatus) -> None:
        try:
            status = read_status()
            state = " ".join(f"{key}={status.get(key)}" for key in KEYS)
            lines[position] = f"{status['name']} in {label}: {state}"
        except Exception as error:  # noqa: BLE001 - The test may have broken the node in any way.
            lines[position] = f"{label}: {error!r}"

    # A node that hangs is a likely cause of the timeout, and must not hold up the report.
    threads = [threading.Thread(target=describe, args=(n, *node), daemon=True) for n, node in enumerate(nodes)]
    end = time.monotonic() + ANSWER_SECONDS
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(max(0.0, end - time.monotonic()))
    return sorted(lines)


def _own_nodes() -> Iterator[tuple[str, ReadStatus]]:
    for candidate in gc.get_objects():
        # Unlike `isinstance`, this reads no attribute, which a proxy would forward.
        if issubclass(type(candidate), raftcluster.Node):
            with suppress(AttributeError):  # Its constructor has failed.
                if not candidate.closed:
                    yield str(candidate._directory.path), candidate.status


def _nodes_of_descendants() -> Iterator[tuple[str, ReadStatus]]:
    """Find the data directories by their open lock files."""
    directories = {}
    for process in psutil.Process().children(recursive=True):
        with suppress(OSError):  # It has ended.
            for descriptor in Path(f"/proc/{process.pid}/fd").iterdir():
                with suppress(OSError):
                    if (file := descriptor.readlink()).name == "LOCK":
                        # The process may have a mount namespace of its own.
                        label = f"{file.parent} of process {process.pid}"
                        directories[label] = f"/proc/{process.pid}/root{file.parent}"
    for label, directory in directories.items():
        yield label, partial(_read_status, directory)


def _read_status(directory: str) -> Mapping[str, Any]:
    descriptor = os.open(directory, os.O_PATH)  # The directory's path may be too long for the address of a socket.
    try:
        return raftcluster.Client(f"/proc/self/fd/{descriptor}/control.sock", timeout=ANSWER_SECONDS).status()
    finally:
        os.close(descriptor)
