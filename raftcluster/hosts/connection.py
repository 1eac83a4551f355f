"""`ssh`, the public connection to one host, and the steps of logging in that it shares with `setup`."""

import base64
import os
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from subprocess import CompletedProcess
from typing import Final

from raftcluster.errors import OutcomeUnknown, PushFailed, Refusal, Unavailable
from raftcluster.hosts.discovery import named_hosts
from raftcluster.hosts.discovery.candidate import Candidate
from raftcluster.hosts.discovery.provider import Inquiry
from raftcluster.hosts.discovery.ssh_config import ssh_to
from raftcluster.hosts.discovery.survey import survey
from raftcluster.hosts.remote import hostkeys
from raftcluster.hosts.remote.hostkeys import HostKey
from raftcluster.hosts.remote.passwords import Askpass, Sudo
from raftcluster.hosts.remote.shell import CommandResult, Shell
from raftcluster.hosts.remote.ssh import Failure, Login, SshFailed
from raftcluster.hosts.script_files import read_script
from raftcluster.internal.arguments import check_deadline, check_utf8, invalid, read_limited
from raftcluster.internal.limits import MIB
from raftcluster.storage.directory import open_file

DEADLINE: Final = 300.0
"""The default timeout of a command or a copy, which is enough to install a package."""
FILE_BYTES: Final = 512 * MIB
"""Maximum size of a file for `put`, which holds it in memory."""
_PUT: Final = read_script("put.sh")


class SshConnection:
    """A host that `ssh` has logged in to. Its methods block, and may be called from any thread."""

    def __init__(self, shell: Shell, password: str) -> None:
        self._shell = shell
        self._root_shell = Sudo(shell, password)

    def run(
        self,
        command: str | Sequence[str],
        *,
        root: bool = False,
        stdin: str = "",
        check: bool = True,
        deadline: float = DEADLINE,
    ) -> CompletedProcess[str]:
        """Run a command in the account's home directory, and return its exit status and its output.

        Args:
            command: A program and its arguments, which arrive unchanged. A string is a script for `sh`.
            root: If true, the command runs as root, through `sudo sh` unless the account is root.
            stdin: The command's input. Pass secrets here, because other users of the host can see a command.
            check: If false, a nonzero exit status is returned, and not raised.
            deadline: The timeout in seconds.

        Raises:
            PushFailed: The exit status is not 0. The message has the command's error output.
            MissingPrivilege: The account cannot become root.
            Unavailable: The login failed, so the command did not run.
            OutcomeUnknown: The connection was lost, or the command timed out or printed more than 16 MiB. It may have
                run, and may still be running.
        """
        words = ["sh", "-c", command] if isinstance(command, str) else list(command)
        if not words:
            raise invalid("command", command, "name a program")
        check_utf8(command=words)
        check_deadline(deadline)
        shell = self._root_shell if root else self._shell
        try:
            result = shell.run(words, stdin, deadline)
        except Unavailable as error:
            if isinstance(error, SshFailed) and error.is_before_login:
                raise
            remedy = "the command may have run: check the host before you repeat it"
            raise OutcomeUnknown(error.message, subject=shell.host, remedy=remedy) from error
        if check:
            _check_status(shell, result)
        return CompletedProcess(command, result.status, result.out, result.err)

    def put(
        self,
        file: str | os.PathLike[str],
        target: str | os.PathLike[str] = ".",
        *,
        root: bool = False,
        deadline: float = DEADLINE,
    ) -> str:
        """Copy a local file to the host with its permissions, and return the absolute path of the copy.

        The copy appears whole or not at all. If it replaces a file, it keeps that file's owner, group and ACL, and
        gets only the permissions that both files have. It fails if the account may not give it that owner and group.

        Args:
            file: The local file, of at most 512 MiB.
            target: The path of the copy, or an existing directory for it. It is relative to the account's home.
            root: If true, root writes the copy, and owns it if it is new.
            deadline: The timeout in seconds.

        Raises:
            Refusal: The local file cannot be read.
            Rejected: It is too large.
            RaftclusterError: The copy cannot be written, for one of the reasons listed under `run`.
        """
        path = Path(file)
        try:
            with open_file(path) as opened:
                mode = os.fstat(opened.fileno()).st_mode & 0o777
                content = read_limited(opened, FILE_BYTES, "let the host download it", path.name)
        except OSError as error:
            text = f"{path.name} cannot be read: {error.strerror}"
            raise Refusal(text, subject=str(path), remedy=f"check the file {path}") from error
        command = ["sh", "-c", _PUT, "sh", os.fspath(target), path.name, str(len(content)), f"{mode:o}"]
        done = self.run(command, root=root, stdin=base64.encodebytes(content).decode(), deadline=deadline)
        return done.stdout.removesuffix("\n")


@contextmanager
def ssh(
    host: str,
    login: Login | None = None,
    *,
    password: str = "",
    accept: Callable[[str, Sequence[HostKey]], Sequence[HostKey]] = lambda host, keys: (),
) -> Iterator[SshConnection]:
    """Log in to a host as `setup` does, and provide a connection that copies files and runs commands.

        with raftcluster.ssh("mx2.example.org", raftcluster.Login(user="admin")) as host:
            package = host.put("gateway.deb")
            host.run(["apt-get", "install", "--yes", package], root=True)

    Args:
        host: The host, in the syntax of `Wanted.hosts`.
        login: SSH login options. The default is `Login()`.
        password: The account's password for ssh and for sudo, as in `Way`. It travels only through pipes.
        accept: Chooses the keys to trust if ssh does not know the host, as in `Way`. By default, no key is trusted.

    Raises:
        Unavailable: The login failed, or the host's key is unknown or has changed.
        BadHost: The name is malformed. This is a `Refusal`.
        PushFailed: The account's shell runs no commands.
    """
    with answering_prompts(login or Login(), password) as prepared:
        found = survey(Inquiry(), only=(), typed=named_hosts.hosts([host]), tried=False, login=prepared)
        (candidate,) = found.candidates
        shell = ssh_to(candidate, prepared)
        try:
            result = shell.run(["true"], "", DEADLINE)
        except SshFailed as error:
            if not trust_new_keys(candidate, prepared, error, accept):
                raise
            result = shell.run(["true"], "", DEADLINE)
        _check_status(shell, result)
        yield SshConnection(shell, password)


def _check_status(shell: Shell, result: CommandResult) -> None:
    if result.status != 0:
        raise PushFailed(f"{shell.host}: {result.complaint}", subject=shell.host)


@contextmanager
def answering_prompts(login: Login, password: str) -> Iterator[Login]:
    """Provide a copy of `login` that gives ssh the password, if there is one."""
    if not password:
        yield login
        return
    with Askpass(password) as askpass:
        yield replace(login, askpass=askpass.path)


def trust_new_keys(
    candidate: Candidate,
    login: Login,
    error: Exception | None,
    accept: Callable[[str, Sequence[HostKey]], Sequence[HostKey]],
) -> bool:
    """If `error` says that ssh does not know the host, add the keys that `accept` chooses to known_hosts.

    Returns whether any were added. A key that has changed is never offered.
    """
    if not (isinstance(error, SshFailed) and error.failure is Failure.KEY_UNKNOWN):
        return False
    shell = ssh_to(candidate, login)
    keys = accept(candidate.name, shell.presented_keys())
    if keys:
        route = shell.route()
        hostkeys.pin(route.known_hosts.expanduser(), route.key_name, keys)
    return bool(keys)
