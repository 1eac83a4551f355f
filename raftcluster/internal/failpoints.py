"""Failpoints: places at which a test kills the process, as a crash or a power failure would.

Nothing is armed in production, where a failpoint only costs a check of one variable. Tests arm one with `arm`, or from
outside with `RAFTCLUSTER_FAILPOINT=name` or `=name:count` (the count-th time that it is reached), which is read at
import time. The process then sends itself SIGKILL, so no handler runs, no buffer is flushed and no lock is released.
"""

import os
import signal
from collections.abc import Iterator
from typing import Final

VARIABLE: Final = "RAFTCLUSTER_FAILPOINT"

NAMES: Final = {
    # the log
    "log.append.before": "new entries are in memory, and not submitted",
    "log.append.after": "they are submitted to the writer thread",
    "log.commit.before": "they are in a frame, which is not written",
    "log.commit.after": "the frame is durable, and the tick thread does not know",
    "log.durable": "the tick thread knows, and has not sent what waited for it",
    "log.segment.before": "the next segment is durable under a temporary name",
    "log.segment.after": "it has its name, which is not durable",
    "log.cut": "the log is durably cut behind a checkpoint, and unused segments remain",
    "log.reset": "the log is durably replaced after the install of a snapshot, and its old segments remain",
    "vote.persist.before": "a term or a vote is decided, and not recorded",
    "vote.persist.after": "it is durable; the vote, or the request for votes, is not sent",
    "append_entries.send.before": "the message is ready",
    "append_entries.send.after": "the link has the message",
    # the tables
    "entry.apply.before": "an entry is committed, and not applied",
    "entry.apply.after": "it is applied in memory, and no caller has its result",
    "tables.commit.before": "a checkpoint is in LMDB's transaction",
    "tables.commit.after": "it is durable, and the tick thread does not know",
    "snapshot.send": "a snapshot is on its way to a peer",
    "snapshot.write": "a part of it is in the receiver's spool file",
    "snapshot.received": "all of it is verified, and not passed to the tables",
    "snapshot.install.before": "it is in LMDB's transaction",
    "snapshot.install.after": "it is durable, and memory and the log do not follow yet",
    # members, certificates, files
    "membership.append": "a change of the voters is in the leader's log, in memory",
    "membership.apply.before": "the engine is about to follow a change of the voters",
    "membership.apply.after": "the engine has followed it",
    "members.keep": "the list of peers is durable, and the links do not follow yet",
    "file.rename.before": "a file's new content is durable under a temporary name",
    "file.rename.after": "it has its name, which is not durable",
    "mint.before": "the process that issues certificates is about to start",
    "mint.key": "it holds the root's key, and has signed nothing",
    "mint.signed": "it has signed everything, and still holds the key",
    "mint.answered": "it has answered, and still holds the key",
    "mint.after": "the certificates are issued, and not proposed",
    "rejoin.move": "a part of the old data is aside, or of the new data in its place (the count says which)",
    "merge.part": "a part of the data that the host has brought is committed, and its file is not deleted",
    # destruction of the cluster
    "destroy.record.before": "the destruction is decided, and its event not recorded",
    "destroy.record.after": "the event is recorded, and the peers do not know",
    "destroy.mark.before": "all members have recorded it, and the directory is not marked",
    "destroy.mark.after": "the directory is marked, and the node runs",
    "destroy.wipe": "a part of the directory is about to be removed (the count says which)",
    "destroy.wipe.marker": "only the marker is left",
    "destroy.wipe.directory": "the empty directory is left",
    "destroy.wipe.after": "it is removed, which is not durable",
    # turning into a cluster of one
    "recover.decided": "the decision is durable, and nothing has changed",
    "recover.tables.before": "the new certificates exist, and the tables are those of the former cluster",
    "recover.tables.after": "the tables are those of the new cluster, and the log is not",
    "recover.identity": "node.json names the new cluster, and the former keys still exist",
    "restore.emptied": "a joiner that returns to its backup has neither a log nor tables",
    "leave.marker": "the node is a cluster of one, and its directory is still marked",
}
"""Each failpoint's name, and the state of the node when it is reached."""


_armed: str | None = None
_passes: Iterator[int] = iter(())
"""Countdown to 0, at which the process is killed. `next` is atomic, so any thread may reach a failpoint."""


def reach(name: str) -> None:
    """Kill the process if the failpoint `name` is armed and has now been reached the requested number of times.

    May be called from any thread.
    """
    if _armed is not None and _armed == name and next(_passes, None) == 0:
        os.kill(os.getpid(), signal.SIGKILL)


def arm(name: str | None, count: int = 1) -> None:
    """Kill this process when the failpoint `name` is reached for the `count`-th time after this call.

    A `name` of None disarms the current failpoint. Raises `ValueError` for an invalid argument.
    """
    global _armed, _passes
    if name is not None and (name not in NAMES or count < 1):
        raise ValueError(f"unknown failpoint {name!r}, or invalid count {count}")
    _armed = None  # Disarm first, since other threads may reach the previous failpoint in the meantime.
    if name is not None:
        _passes = iter(range(count - 1, -1, -1))
        _armed = name


def environment() -> dict[str, str]:
    """Return the environment variables that arm the same failpoint in a child process, with a count of 1."""
    return {} if _armed is None else {VARIABLE: _armed}


if VARIABLE in os.environ:
    _name, _, _count = os.environ[VARIABLE].partition(":")
    arm(_name, int(_count or 1))
