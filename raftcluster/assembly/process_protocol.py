"""What a `supervisor` and its child say to each other. Each message is one line of JSON: [kind, value].

    parent, to the child's standard input
        start     the directory, the application, the arguments of `Service`, and the levels of the loggers
        stop      `stop` was called during the start
        close     the program leaves its `with` block
    child, to a pipe of its own
        log       a log record
        notify    a state for systemd, which accepts one only from the program's own process
        started   the node answers; the value is the line for Postfix
        again     the node has to go on in a new process; after this, only the child's log records count
        ended     `Service.wait` is over: its error or None, and the `end_reason`
        closed    the last word: the error of the start or of closing or None, and the `end_reason`

The arguments do not go on the command line, because a roster contains the cluster's secret.

The parent also holds a POSIX lock on the first pipe, and the child waits for that lock. Such a lock belongs to the
process. So the kernel releases it when the program exits, is killed or calls `exec`, and at no other time. The usual
ways are not as exact: the end of a pipe stays open in the program's forks, and PR_SET_PDEATHSIG fires as soon as the
thread that started the child exits.
"""

import dataclasses
import json
import os
import traceback
from collections.abc import Mapping
from typing import Any, Literal

from raftcluster.calls import protocol
from raftcluster.errors import RaftclusterError
from raftcluster.internal.arguments import invalid
from raftcluster.internal.reporting.exception_texts import described, text_of

Kind = Literal["start", "stop", "close", "log", "notify", "again", "started", "ended", "closed"]


def send(descriptor: int, kind: Kind, value: object = None) -> None:
    """Write a message to a pipe. Only one thread at a time may call this for each pipe."""
    unsent = memoryview(f"{json.dumps([kind, value])}\n".encode())
    while unsent:
        unsent = unsent[os.write(descriptor, unsent) :]


def parse(line: bytes) -> tuple[Kind, Any]:
    """Return the kind and the value of a message."""
    kind, value = json.loads(line)
    return kind, value


def describe_arguments(arguments: Mapping[str, object]) -> dict[str, Any]:
    """Return arguments of `Service` as JSON values. Raises `Rejected` for one that cannot leave this process."""
    plain = {}
    for name, value in arguments.items():
        try:
            plain[name] = json.loads(json.dumps(value, default=_plain))
        except TypeError, ValueError:
            raise invalid(name, value, "give the value as `Service` documents it") from None
    return plain


def _plain(value: object) -> object:
    if isinstance(value, os.PathLike):
        return os.fsdecode(value)
    if isinstance(value, bytes):
        return {"hex": value.hex()}
    if isinstance(value, set | frozenset):
        return sorted(value)
    if dataclasses.is_dataclass(value) and not isinstance(value, type):
        return dataclasses.asdict(value)
    raise TypeError(value)


def revive_arguments(plain: Mapping[str, Any]) -> dict[str, Any]:
    """Undo `describe_arguments`."""
    # Only the child loads the parts of a node.
    from raftcluster.consensus.ports import Bounds, Timing
    from raftcluster.lifecycle.forming.roster import Roster
    from raftcluster.lifecycle.standalone import Standalone

    arguments = dict(plain)
    for name, kind in (("timing", Timing), ("bounds", Bounds), ("standalone", Standalone)):
        if isinstance(fields := plain.get(name), dict):
            arguments[name] = kind(**fields)
    if fields := plain.get("roster"):
        typed = {
            "hosts": {name: tuple(address) for name, address in fields["hosts"].items()},
            "secret": bytes.fromhex(fields["secret"]["hex"]),
            "listen": fields["listen"] and tuple(fields["listen"]),
            "observers": frozenset(fields["observers"]),
        }
        arguments["roster"] = Roster(**fields | typed)
    return arguments


def describe_error(error: Exception | None) -> dict[str, Any] | None:
    """Return an error as JSON values. One that is not the library's becomes a `RaftclusterError` with its traceback."""
    if error is None:
        return None
    if isinstance(error, RaftclusterError):
        return {"error": protocol.describe(error), "notes": getattr(error, "__notes__", [])}
    text = f"the node has failed with {described(type(error).__name__, text_of(error))}"
    trace = "".join(traceback.format_exception(error)).rstrip()
    return {"error": protocol.describe(RaftclusterError(text)), "notes": [f"In the node's process:\n{trace}"]}


def revive_error(plain: Mapping[str, Any] | None) -> RaftclusterError | None:
    """Undo `describe_error`."""
    if plain is None:
        return None
    error = protocol.revive(plain["error"])
    for note in plain["notes"]:
        error.add_note(note)
    return error
