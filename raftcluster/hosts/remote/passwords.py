"""Passing the account's password to ssh (`Askpass`) and to sudo (`Sudo`).

The password goes through pipes, never through arguments, environment variables or files.
"""

import os
import re
import shlex
import tempfile
import threading
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final, Self

from raftcluster.errors import MissingPrivilege, Refusal
from raftcluster.hosts.remote.shell import SECONDS, CommandResult, RunningCommand, Shell
from raftcluster.hosts.script_files import read_script
from raftcluster.internal.closing import open_descriptor

_ACCESS: Final = read_script("root_access.sh")
_AFTER_EMPTY_LINE: Final = ("sh", "-c", 'while IFS= read -r line && [ -n "$line" ]; do :; done; exec "$@"', "sh")
"""Discards its input up to the first empty line, and then runs its arguments."""


class Askpass:
    """Context manager that answers ssh's password prompt, and no other, for any number of concurrent ssh processes.

    ssh obtains the password from a program that it starts itself (SSH_ASKPASS) and that inherits no file descriptors.
    That program, at `path`, therefore reads a named pipe in a private temporary directory, which is removed on exit.
    """

    def __init__(self, password: str) -> None:
        self._answer = f"{password}\n".encode()
        self._closed = False
        self._folder = tempfile.TemporaryDirectory(
            prefix="raftcluster-ask-", dir=_executable_directory(), ignore_cleanup_errors=True
        )
        self._pipe = Path(self._folder.name) / "pipe"
        self.path = Path(self._folder.name) / "ask"
        self._writer = threading.Thread(target=self._write, name="raftcluster-askpass", daemon=True)

    def __enter__(self) -> Self:
        os.mkfifo(self._pipe, 0o600)
        self.path.write_text(read_script("askpass.sh", PIPE=shlex.quote(str(self._pipe))), encoding="utf-8")
        self.path.chmod(0o700)
        self._writer.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._closed = True
        reader = os.open(self._pipe, os.O_RDONLY | os.O_NONBLOCK)  # unblocks the writer's `open`
        self._writer.join()
        os.close(reader)
        self._folder.cleanup()

    def _write(self) -> None:
        while not self._closed:
            # The reader may close the pipe before the answer is written.
            with open_descriptor(self._pipe, os.O_WRONLY) as writer, suppress(BrokenPipeError):
                if not self._closed:
                    os.write(writer, self._answer)


def _executable_directory() -> str:
    """Return a writable directory from which programs can be run. Raises `Refusal` if there is none.

    /tmp does not always qualify, because hardened hosts mount it noexec.
    """
    folders = [tempfile.gettempdir(), os.environ.get("XDG_RUNTIME_DIR", ""), os.path.expanduser("~")]
    for folder in folders:
        if os.access(folder, os.W_OK) and not os.statvfs(folder).f_flag & os.ST_NOEXEC:
            return folder
    raise Refusal(
        "the password cannot be passed to ssh: no program can be written and run in a temporary folder",
        subject=folders[0],
        remedy="set TMPDIR to a folder that is not mounted noexec, or log in with a key",
    )


class Sudo:
    """A `Shell` wrapper that runs commands as root through sudo. Thread-safe.

    sudo reads the password from standard input, ahead of the command's own input, but only if it wants one. It decides
    that for each command, and its rules may change at any time. So sudo runs a shell that discards a password that was
    left unread, and only that shell runs the command.
    """

    def __init__(self, shell: Shell, password: str) -> None:
        self._shell = shell
        self._password = re.split(r"[\r\n]", password)[0]  # ssh and sudo read no further.
        self._lock = threading.Lock()
        self._access: tuple[list[str], str] | None = None

    @property
    def host(self) -> str:
        return self._shell.host

    def run(self, command: Sequence[str], stdin: str = "", seconds: float = SECONDS) -> CommandResult:
        """Run a command as root. See `Shell.run`.

        Raises `MissingPrivilege` if sudo is not installed or rejects the password.
        """
        prefix, preamble = self.access()
        return self._shell.run([*prefix, *command], preamble + stdin, seconds)

    def start(self, command: Sequence[str]) -> RunningCommand:
        """Start a command like `Shell.start`, without sudo. No command that is started this way needs root."""
        return self._shell.start(command)

    def access(self) -> tuple[list[str], str]:
        """Return the command prefix for running a command as root, and the text to prepend to its standard input."""
        with self._lock:
            if self._access is None:
                self._access = self._find_access()
            return self._access

    def _find_access(self) -> tuple[list[str], str]:
        kind = self._shell.run(["sh", "-s"], _ACCESS).out.strip()
        if kind == "root":
            return [], ""
        if kind == "free":  # The password is not sent, because sudo may be set to record a command's input.
            return ["sudo", "-n", "--", *_AFTER_EMPTY_LINE], "\n"
        reason = "there is no sudo" if kind == "none" else "sudo asks for a password"
        if kind != "none" and self._password:  # An empty password would count as a failed attempt.
            # -k makes sudo neither use nor leave cached credentials.
            prefix = ["sudo", "-k", "-S", "-p", "", "--", *_AFTER_EMPTY_LINE]
            # After a wrong password, sudo would take a further line for another attempt, which can lock the account.
            result = self._shell.run([*prefix, "true"], f"{self._password}\n")
            if result.status == 0:
                return prefix, f"{self._password}\n\n"
            reason = result.complaint
        if kind == "limited":
            return ["sudo", "-n", "--"], ""
        raise MissingPrivilege(
            f"{self.host}: the account cannot become root: {reason}",
            subject=self.host,
            remedy="use an account that may run sh through sudo, and give its own password",
        )
