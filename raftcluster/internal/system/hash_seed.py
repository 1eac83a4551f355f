"""The cluster's secret hash seed, with which the application's sets iterate in the same order on all members.

The seed is secret because senders choose keys, and could otherwise make them collide. It is kept beside the node's
private keys, and travels only over TLS to members (see `lifecycle.seed_exchange`).

An interpreter takes its seed from the environment when it starts, and has hashed strings before any of our code runs.
So only a process that the library starts can get the seed. For any other, no substitute is sound: a set display or
`keys() - other` creates a built-in set without looking up a name, in any module that a command calls.

This module imports little, because `serve` uses it before it starts over.
"""

import os
import re
import sys
import time
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final, NoReturn, TypeGuard

FILE: Final = "certificates/hash-seed"
"""The file with a *record*: the time at which the seed was drawn, and the seed. The lowest record is the oldest."""
_VARIABLE: Final = "PYTHONHASHSEED"
_TIME_BYTES: Final = 8
_SEED_BYTES: Final = 4
_FLAGS: Final = re.compile(r"-[bBdEiIOPqRsSuvx]+[cm]?")
_HEEDING_VARIABLE: Final = str.maketrans({"E": None, "R": None, "I": "sP"})

_running: bytes | None = None


def new_record() -> bytes:
    """Return a record for a node that has none. A process that runs with a cluster's seed keeps that seed."""
    seed = os.urandom(_SEED_BYTES) if _running is None else _running[_TIME_BYTES:]
    return time.time_ns().to_bytes(_TIME_BYTES) + seed


def is_record(value: object) -> TypeGuard[bytes]:
    """Return whether `value`, which comes from a file or a peer, is a record."""
    return type(value) is bytes and len(value) == _TIME_BYTES + _SEED_BYTES


def read(directory: str | os.PathLike[str]) -> bytes | None:
    """Return the record of a data directory, or None if it has no readable one."""
    try:
        record = Path(directory, FILE).read_bytes()
    except OSError:
        return None
    return record if is_record(record) else None


def is_open() -> bool:
    """Return whether a new process of this program should get the cluster's seed.

    An operator's own choice is kept, because the other hosts have it too.
    """
    return _running is None and not os.environ.get(_VARIABLE, "").isdecimal()


def note_start(directory: str | os.PathLike[str]) -> None:
    """If this process was started with the seed of `directory`, remember that, and hide the seed from its children."""
    global _running
    record = read(directory)
    if record is not None and os.environ.get(_VARIABLE) == _text(record):
        _running = record
        del os.environ[_VARIABLE]


def is_outdated(record: bytes) -> bool:
    """Return whether this process was started with another seed of the cluster than that of `record`."""
    return _running is not None and _text(_running) != _text(record)


def with_seed(record: bytes, options: Sequence[str], variables: Mapping[str, str]) -> tuple[list[str], dict[str, str]]:
    """Return the interpreter's `options` and the environment `variables`, changed so that the seed takes effect.

    The options -E and -I would hide the seed along with Python's other variables. Those are left out instead.
    """
    heeding = [each.translate(_HEEDING_VARIABLE) if _FLAGS.fullmatch(each) else each for each in options]
    is_ignoring = sys.flags.ignore_environment
    environment = {name: text for name, text in variables.items() if not (is_ignoring and name.startswith("PYTHON"))}
    kept = [new for old, new in zip(options, heeding, strict=True) if new != "-" or old == "-"]
    return kept, {**environment, _VARIABLE: _text(record)}


def start_over(record: bytes, variables: Mapping[str, str]) -> NoReturn:
    """Replace this process by one with the same command line, the environment `variables`, and the seed of `record`."""
    program = len(sys.orig_argv) - len(sys.argv)
    options, environment = with_seed(record, sys.orig_argv[1:program], variables)
    os.execve(sys.executable, [sys.executable, *options, *sys.orig_argv[program:]], environment)


def _text(record: bytes) -> str:
    return str(int.from_bytes(record[_TIME_BYTES:]) or 1)  # With 0, Python would use no secret.
