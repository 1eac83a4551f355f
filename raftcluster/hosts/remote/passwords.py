"""Passes the account's password to ssh (`Askpass`) and to sudo (`Sudo`).

The password goes through pipes, and never through arguments, environment variables or files.
"""

from __future__ import annotations

import os
import shlex
import tempfile
import threading
from collections.abc import Sequence
from pathlib import Path
from typing import Final, Self

from raftcluster.errors import MissingPrivilege, Refusal
from raftcluster.hosts.remote.shell import SECONDS, CommandResult, RunningCommand, Shell
from raftcluster.hosts.script_files import read_script

_ACCESS: Final = read_script("root_access.sh")


class Askpass:
    """Answers ssh's password prompt, and no other prompt. Any number of ssh processes may ask at once.

    ssh gets the password from a program that it starts itself (SSH_ASKPASS) and to which it passes no descriptors. That
    program, `path`, reads a named pipe in a folder of this user. The folder exists while the context manager is
    entered.
    """

    def __init__(self, password: str) -> None:
        self._answer = f"{password}\n".encode()
        self._ended = False
        self._folder = tempfile.TemporaryDirectory(
            prefix="raftcluster-ask-", dir=_folder_for_programs(), ignore_cleanup_errors=True
        )
        self._pipe = Path(self._folder.name) / "pipe"
        self.path = Path(self._folder.name) / "ask"
        self._writer = threading.Thread(target=self._write, name="raftcluster-askpass", daemon=True)

    def __enter__(self) -> Self:
        os.mkfifo(self._pipe, 0o600)
        self.path.write_text(read_script("askpass.sh", PIPE=shlex.quote(str(self._pipe))))
        self.path.chmod(0o700)
        self._writer.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._ended = True
        reader = os.open(self._pipe, os.O_RDONLY | os.O_NONBLOCK)  # ends the writer's `open`
        self._writer.join()
        os.close(reader)
        self._folder.cleanup()

    def _write(self) -> None:
        while not self._ended:
            writer = os.open(self._pipe, os.O_WRONLY)
            try:
                if not self._ended:
                    os.write(writer, self._answer)
            except BrokenPipeError:  # the reader has closed the pipe
                continue
            finally:
                os.close(writer)


def _folder_for_programs() -> str:
    """Return a writable folder that is not mounted noexec, as /tmp is on hardened hosts. Raises `Refusal`."""
    folders = [tempfile.gettempdir(), os.environ.get("XDG_RUNTIME_DIR", ""), os.path.expanduser("~")]
    for folder in folders:
        if os.access(folder, os.W_OK) and not os.statvfs(folder).f_flag & os.ST_NOEXEC:
            return folder
    raise Refusal(
        "the password cannot be passed to ssh: "
        f"no program can be written and run in {', '.join(filter(None, folders))}",
        subject=folders[0],
        remedy="set TMPDIR to a folder that is not mounted noexec, or log in with a key",
    )


class Sudo:
    """Runs commands as root on the host of `shell`. Several threads may use it at once.

    sudo reads the password from standard input, ahead of the command's own input. If sudo asked for none, the command
    would read the password. So this class first finds out whether sudo asks.
    """

    def __init__(self, shell: Shell, password: str) -> None:
        self._shell = shell
        self._password = password
        self._lock = threading.Lock()
        self._access: tuple[list[str], str] | None = None

    @property
    def host(self) -> str:
        return self._shell.host

    def run(self, command: Sequence[str], stdin: str = "", seconds: float = SECONDS) -> CommandResult:
        """Run a command as `Shell.run` does.

        Raises `MissingPrivilege` if there is no sudo, or it does not accept the password.
        """
        with self._lock:
            if self._access is None:
                self._access = self._find_access()
        prefix, password = self._access
        return self._shell.run([*prefix, *command], password + stdin, seconds)

    def start(self, command: Sequence[str]) -> RunningCommand:
        """Start a command as `Shell.start` does, but not as root. No command that is read while it runs needs root."""
        return self._shell.start(command)

    def _find_access(self) -> tuple[list[str], str]:
        """Return the words that make a command run as root, and what sudo reads before the command's input."""
        kind = self._shell.run(["sh", "-s"], _ACCESS).out.strip()
        if kind == "root":
            return [], ""
        if kind == "free":
            return ["sudo", "-n", "--"], ""
        # With -k sudo always reads the password, also if it remembers an earlier login.
        access = ["sudo", "-k", "-S", "-p", "", "--"], f"{self._password}\n"
        result = CommandResult(1, "", "there is no sudo")
        if kind == "password":
            result = self._shell.run([*access[0], "true"], access[1])
        if result.status != 0:
            raise MissingPrivilege(
                f"{self.host}: the account does not become root: {result.complaint}",
                subject=self.host,
                remedy="give the account's own password, let sudo know the account, or take another account",
            )
        return access
