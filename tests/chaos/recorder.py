"""A history on disk. Each event is written at once as a line of JSON, so that it survives a kill of the process.

    {"t": seconds, "e": "call", "id": "mx1.2:17", "session": ..., "op": "set", ...arguments}
    {"t": seconds, "e": "ok" | "never" | "unknown", "id": "mx1.2:17", "result": ...}
    {"t": seconds, "e": "status" | "health" | "leads" | "down" | "tables" | "broken", ...}

Times are CLOCK_MONOTONIC, which all processes of one machine share. A call without an answer has an unknown outcome.
"""

import json
import os
import time
from itertools import count
from pathlib import Path
from typing import Any


class Recorder:
    """Thread-safe: an event is one write to a file that is only appended to."""

    def __init__(self, path: Path, prefix: str) -> None:
        self._file = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600)
        self.prefix = prefix
        self._number = count()

    def event(self, kind: str, **fields: Any) -> None:
        os.write(self._file, json.dumps({"t": time.monotonic(), "e": kind, **fields}).encode() + b"\n")

    def call(self, session: str, op: str, **arguments: Any) -> str:
        """Record the start of an operation, and return the id under which to record its answer."""
        name = f"{self.prefix}:{next(self._number)}"
        self.event("call", id=name, session=session, op=op, **arguments)
        return name


def load(path: Path) -> list[dict[str, Any]]:
    """Read the events of one file, ignoring a last line that a kill has truncated."""
    *lines, _torn = path.read_bytes().split(b"\n")
    return [json.loads(line) for line in lines]
