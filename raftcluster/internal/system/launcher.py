"""Detects how this host runs its node, so that messages can give the right command to start, stop or restart it."""

from __future__ import annotations

import os
import re
import shlex
import sys
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from raftcluster.internal.reporting.steps import HostCommand
from raftcluster.internal.system.directory_owner import as_caller, as_reader
from raftcluster.internal.system.file_status import exists
from raftcluster.status import StepAction

DIRECTORY: Final = "/var/lib/raftcluster"
"""The data directory of the service, and the default for a command without -C."""
LOG: Final = "/var/log/raftcluster.log"
"""Output file of a node that `raftcluster push` started on a host without systemd."""
UNIT: Final = "raftcluster.service"
SOME_APP: Final = "MODULE:NAME"
"""Placeholder for the value of --app where it is needed but unknown."""
BOOTED_WITH_SYSTEMD: Final = "/run/systemd/system"
"""A folder that exists if systemd is running; see sd_booted(3)."""
UNIT_FOLDERS: Final = (
    "/etc/systemd/system",
    BOOTED_WITH_SYSTEMD,
    "/usr/local/lib/systemd/system",
    "/usr/lib/systemd/system",
    "/lib/systemd/system",
)
"""systemd's unit search path, in order of precedence."""


@dataclass(frozen=True, slots=True)
class Launcher:
    """Builds the commands that control the node on this host, and the nodes on other hosts.

    The default is a host with the systemd service. If this host has that service, other hosts are assumed to have it
    too. Otherwise nothing is known about them, so starting or stopping their nodes is only described in words.
    """

    me: str = ""
    """The name of this host's node."""
    directory: str = DIRECTORY
    has_service: bool = True
    own_start: str = ""
    """Shell command that starts this host's node if there is no service. Empty for a node inside an application."""
    app: str = ""
    """The value of --app for commands that work on the data directory, or empty if none is needed."""

    @classmethod
    def find(cls, directory: str | os.PathLike[str], me: str = "", *, app: str = "") -> Launcher:
        """Find out how the node in `directory` is run."""
        path = os.path.abspath(directory)
        if _has_service(path):
            return cls(me, path, app=app)
        if script := _supervise_script(path):
            start = f"setsid {script} </dev/null >>{LOG} 2>&1 &"
        elif app == SOME_APP:  # The node uses an application's classes, and may be embedded in it.
            start = ""
        else:
            start = shlex.join(["raftcluster", "-C", path, "serve", *_app_option(app)])
        return cls(me, path, has_service=False, own_start=start, app=app)

    def start(self, host: str) -> HostCommand:
        """Return the command that starts the node of a host."""
        if self.has_service or host != self.me:
            return self._control(host, "start")
        if self.own_start:
            text = "with the same options and variables as before"
        else:
            text = "start the program that runs the node"
        return self._control(host, "start")._replace(text=text, line=self.own_start)

    def stop(self, host: str) -> HostCommand:
        """Return the command that stops the node of a host."""
        return self._control(host, "stop")

    def restart(self, host: str) -> HostCommand:
        """Return the command that restarts the node of a host, even if it hangs."""
        return self._control(host, "restart")

    def run(self, host: str, *arguments: str, action: StepAction = "run", text: str = "") -> HostCommand:
        """Return the command that runs `raftcluster` with the given arguments on `host`."""
        usual = shlex.join(["raftcluster", *arguments])
        line = usual
        if self.directory != DIRECTORY:
            if host == self.me:
                line = shlex.join(["raftcluster", "-C", self.directory, *arguments])
            else:  # Only this host's directory is known.
                text = "; ".join(filter(None, [f"specify the data directory of {host} with -C", text]))
        return HostCommand(host, action, text, line, usual)

    def run_offline(self, host: str, *arguments: str, action: StepAction = "run", text: str = "") -> HostCommand:
        """Return a command that opens the data directory directly, and therefore needs the application's classes."""
        return self.run(host, *arguments, *_app_option(self.app), action=action, text=text)

    def while_stopped(self, host: str, *arguments: str) -> list[HostCommand]:
        """Return the commands that stop a node, run `raftcluster` with these arguments, and start the node again."""
        return [self.stop(host), self.run_offline(host, *arguments), self.start(host)]

    def how_to(self, action: StepAction) -> str:
        """Return instructions to "start", "stop" or "restart" this host's node, for the end of a message."""
        command = self.start(self.me) if action == "start" else self._control(self.me, action)
        return f"{action} it with: {command.line}" if command.line else command.text

    def _control(self, host: str, action: StepAction) -> HostCommand:
        usual = f"systemctl {action} raftcluster"
        if self.has_service:
            return HostCommand(host, action, "", usual, usual)
        return HostCommand(host, action, f"{action} the node", "", usual)


def local_command(directory: str | os.PathLike[str], *arguments: str) -> str:
    """Return the shell command that runs `raftcluster` on the node in `directory`, with -C if it needs that."""
    return Launcher(directory=os.path.abspath(directory)).run("", *arguments).line


def this_host_command(directory: str | os.PathLike[str] | None, *, keep_software: bool = False) -> str:
    """Return the shell command that deletes the node in `directory`, and the program if `push` installed it.

    `directory` is None for another host, where it is not known. Advice that continues with another command on the same
    host must use `reuse_command` instead.
    """
    words = ["destroy", "--this-host", *(["--keep-software"] if keep_software else [])]
    return " ".join(["raftcluster", *words]) if directory is None else local_command(directory, *words)


def clearing_advice(command: str) -> str:
    """Return the advice for a host that is out of its cluster. `command` is the one that would delete its node.

    The form that loses nothing comes first.
    """
    return f"run {command} --keep-data to go on alone, or the same without --keep-data to delete the data"


CLEARING_ADVICE: Final = clearing_advice("raftcluster destroy --this-host")
"""The `clearing_advice` for a host whose data directory is not known, such as another one."""


def reuse_command(directory: str | os.PathLike[str]) -> str:
    """Return the shell command that deletes the node in `directory`, and keeps the program for a new node."""
    return this_host_command(directory, keep_software=True)


def lock_holder(directory: Path) -> int | None:
    """Return the pid of the process that holds the lock on this data directory, or None if there is no known holder.

    This reads the kernel's list of locks, because trying to take the lock could make a node that is just starting fail.
    """
    lock = directory / "LOCK"
    try:
        inode = lock.stat().st_ino
        with as_reader(), lock.open("rb") as file:
            last_holder = int(file.read(20))
        locks = Path("/proc/locks").read_text(encoding="utf-8")
    except OSError, ValueError:
        return None
    is_held = re.search(rf"FLOCK +ADVISORY +WRITE +{last_holder} +\w+:\w+:{inode} ", locks)
    return last_holder if is_held else None


def is_installed_for(directory: str | os.PathLike[str]) -> bool:
    """Return True if `directory` is the data directory of this host's installation.

    That is the directory that `raftcluster push` recorded, or else the default.
    """
    own = DIRECTORY
    with suppress(OSError, ValueError):
        own = (_push_prefix() / "directory").read_text(encoding="utf-8").strip()
    return _is_same(own, os.fspath(directory))


def _app_option(app: str) -> list[str]:
    return ["--app", app] if app else []


@as_caller()
def _has_service(directory: str) -> bool:
    """Return True if systemd is running and its unit starts the node in this directory."""
    if not os.path.isdir(BOOTED_WITH_SYSTEMD):
        return False
    units = [Path(folder, UNIT) for folder in UNIT_FOLDERS if os.path.exists(Path(folder, UNIT))]
    drop_ins = [file for folder in UNIT_FOLDERS for file in Path(folder, f"{UNIT}.d").glob("*.conf")]
    starts = []
    for file in [*units[:1], *sorted(drop_ins, key=lambda each: each.name)]:
        with suppress(OSError):
            text = file.read_text(encoding="utf-8", errors="replace").replace("\\\n", " ")
            starts += re.findall(r"^\s*ExecStart\s*=(.*)", text, re.MULTILINE)
    if not starts:
        return False
    # A drop-in file replaces the command of the unit, so the last one counts.
    option = re.search(r"""\s(?:-C|--dir)[\s=]*["']?([^\s"']+)""", starts[-1])
    return _is_same(option[1] if option else DIRECTORY, directory)


@as_caller()
def _supervise_script(directory: str) -> str:
    """Return the shell-quoted path of the script that `raftcluster push` installed to run this node, or "" if none."""
    script = _push_prefix() / "supervise"
    return shlex.quote(str(script)) if is_installed_for(directory) and exists(script) else ""


def _push_prefix() -> Path:
    """Return the installation prefix, assuming that this process runs from PREFIX/releases/ID/venv, as after a push."""
    return Path(sys.prefix).parent.parent.parent


def _is_same(one: str, other: str) -> bool:
    return os.path.realpath(one) == os.path.realpath(other)
