"""The command `raftcluster` for the fork server. Its first two arguments are its network namespace and its folder."""

import ctypes
import os
import sys
from pathlib import Path

from tests.e2e.preloaded import run_command

CLONE_NEWNS = 0x20000
MS_BIND = 0x1000
MS_REC = 0x4000
MS_SLAVE = 0x80000

_libc = ctypes.CDLL(None)


def main() -> None:
    _enter(sys.argv.pop(1))
    os.chdir(sys.argv.pop(1))
    run_command()


def _enter(namespace: str) -> None:
    """Like `ip netns exec`, join the network and mount the host's own files over those in /etc."""
    with Path("/run/netns", namespace).open() as network:
        assert _libc.setns(network.fileno(), 0) == 0
    assert _libc.unshare(CLONE_NEWNS) == 0
    _mount(Path("none"), Path("/"), MS_SLAVE | MS_REC)
    for own in Path("/etc/netns", namespace).glob("*"):
        _mount(own, Path("/etc", own.name), MS_BIND)


def _mount(source: Path, target: Path, flags: int) -> None:
    assert _libc.mount(bytes(source), bytes(target), None, ctypes.c_ulong(flags), None) == 0, f"cannot mount {target}"
