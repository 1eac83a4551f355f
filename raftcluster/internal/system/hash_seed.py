"""The cluster's secret hash seed, with which the application's sets iterate in the same order on all members.

The seed is secret because senders choose keys, and could otherwise make them collide. It is kept beside the node's
private keys, and travels only over TLS to members (see `lifecycle.seed_exchange`).

An interpreter takes its seed from the environment when it starts, and has hashed strings before any of our code runs.
So only a process that `assembly.supervisor` starts can get the seed. For any other, no substitute is sound: a set
display or `keys() - other` creates a built-in set without looking up a name, in any module that a command calls.
"""

import os
import sys
from pathlib import Path
from typing import Final, TypeGuard

from raftcluster.errors import Refusal

FILE: Final = "certificates/hash-seed"
"""The file with a *record*: the time at which the seed was drawn, and the seed. The lowest record is the oldest."""
VARIABLE: Final = "PYTHONHASHSEED"
TIME_BYTES: Final = 8
SEED_BYTES: Final = 4

# The seed of this process, if it has to be that of the cluster.
_running: int | None = None


def is_record(value: object) -> TypeGuard[bytes]:
    """Return whether `value`, which comes from a file or a peer, is a record."""
    return type(value) is bytes and len(value) == TIME_BYTES + SEED_BYTES


def read(directory: str | os.PathLike[str]) -> bytes | None:
    """Return the record of a data directory, or None if it has no readable one."""
    try:
        record = Path(directory, FILE).read_bytes()
    except OSError:
        return None
    return record if is_record(record) else None


def of_operator() -> str | None:
    """Return the number that the operator has chosen, if any. It is kept, because the other hosts have it too."""
    text = os.environ.get(VARIABLE, "")
    return text if text.isdecimal() else None


def for_new_process(directory: str | os.PathLike[str]) -> str:
    """Return the value of `VARIABLE` for the node in `directory`. It is random if the node has no seed yet."""
    return str(_number(read(directory) or os.urandom(SEED_BYTES)))


def follow_cluster() -> None:
    """Note that this process was started `for_new_process`, and hide the seed from its children.

    Raises `Refusal` if the seed has not reached the interpreter.
    """
    global _running
    text = os.environ.pop(VARIABLE, "")
    if sys.flags.ignore_environment or not text.isdecimal():
        remedy = f"let the script that starts {sys.executable} pass that variable on, and leave out -E and -I"
        raise Refusal(f"the node's process has not got its {VARIABLE}", subject="interpreter", remedy=remedy)
    _running = int(text)


def draw() -> bytes:
    """Return a new secret seed. It is that of this process if possible, which then needs no restart."""
    return os.urandom(SEED_BYTES) if _running is None else _running.to_bytes(SEED_BYTES)


def is_outdated(record: bytes | None) -> bool:
    """Return whether this process follows the cluster's seed, and has another one than that of `record`."""
    return _running is not None and record is not None and _running != _number(record)


def _number(record: bytes) -> int:
    return int.from_bytes(record[-SEED_BYTES:]) or 1  # With 0, Python would use no secret.
