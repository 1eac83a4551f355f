"""Finishes the operations on a data directory that need no further word from the operator.

An interrupted `rejoin`, `restore` or `recover` is not among them. It is finished by running its command again.
"""

__lazy_modules__ = ["raftcluster.hosts.firewall.nft", "raftcluster.lifecycle"]

from pathlib import Path

from raftcluster.errors import Refusal
from raftcluster.events.system_log import SystemLog
from raftcluster.hosts.firewall.nft import Nft
from raftcluster.lifecycle import destruction, keeping_data, leaving
from raftcluster.lifecycle.program import Application
from raftcluster.storage.host_state import HostState, read_state


def resume(
    path: Path, application: Application, system_log: SystemLog | None = None, nft: Nft | None = None
) -> HostState:
    """Finish the join, the leave or the teardown that has begun in `path`, if any. Return the state that was found.

    The node must be stopped. Any number of processes may call this at once, and again after an error or a crash.
    """
    match state := read_state(path):
        case HostState.DESTROYING:
            destruction.finish(path, system_log=system_log, nft=nft)
        case HostState.LEAVING:
            leaving.finish(path.absolute(), application, system_log, nft)
        case HostState.JOINING:
            keeping_data.finish(path.absolute())
    return state


def resume_node(
    path: Path, application: Application, system_log: SystemLog | None = None, nft: Nft | None = None
) -> HostState:
    """Like `resume`, for a caller that needs the node afterward. Raises `Refusal` if a teardown has removed it."""
    if (state := resume(path, application, system_log, nft)) is HostState.DESTROYING:
        raise Refusal(
            "the node was destroyed; what was left of it has been removed",
            subject=str(path),
            remedy=f"create a new one in {path} with `raftcluster init` or `raftcluster join`",
        )
    return state
