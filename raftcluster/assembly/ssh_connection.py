"""`ssh`, the public connection to one host: its commands, its files and its node."""

import base64
import os
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from subprocess import CompletedProcess
from typing import Final

from raftcluster.assembly.client import Client
from raftcluster.assembly.ssh_client import SshClient
from raftcluster.errors import OutcomeUnknown, PushFailed, Refusal, Rejected, Unavailable
from raftcluster.hosts.discovery import named_hosts
from raftcluster.hosts.discovery.provider import Inquiry
from raftcluster.hosts.discovery.ssh_config import ssh_to
from raftcluster.hosts.discovery.survey import survey
from raftcluster.hosts.logging_in import answering_prompts, trust_new_keys
from raftcluster.hosts.remote import hostkeys
from raftcluster.hosts.remote.hostkeys import HostKey
from raftcluster.hosts.remote.passwords import Sudo
from raftcluster.hosts.remote.shell import CommandResult, Shell
from raftcluster.hosts.remote.ssh import Login, Ssh, SshFailed, accept_no_key
from raftcluster.hosts.remote.tunnel import Tunnel
from raftcluster.hosts.script_files import read_script
from raftcluster.internal import limits
from raftcluster.internal.arguments import check_deadline, check_utf8, invalid, read_limited
from raftcluster.storage.directory import open_file

DEADLINE: Final = 300.0
"""The default timeout of a command or a copy, which is enough to install a package."""
FILE_BYTES: Final = 512 * limits.MIB
"""Maximum size of a file or a folder for `put`, which holds it in memory."""
_PUT: Final = read_script("put.sh")
_PUT_FOLDER: Final = read_script("put_folder.sh")


class SshConnection:
    """A host that `ssh` has logged in to. Its methods block, and may be called from any thread."""

    def __init__(self, shell: Ssh, clients: ExitStack) -> None:
        self._shell = shell
        self._root_shell = Sudo(shell, shell.login.password)
        self._clients = clients

    def client(self, directory: str | os.PathLike[str], *, root: bool = False) -> Client:
        """Return a `Client` of the host's node, which is closed at the end of the `with` block of `ssh`.

            there = host.client("/var/lib/gateway/data", root=True)
            there.cluster.join(client.cluster.invite(there.name))

        Its calls have their usual results and errors, and the rights of the account. They travel in an SSH session,
        for which the host needs `perl` or `python3`. A call that has not been sent waits up to 30 s for a node or a
        host that is starting, and then raises `NotRunning` or `Unavailable`.

        The files of `backup`, `cluster.request_certificate` and `cluster.import_bundle` are on this host. The folder
        of `backups.schedule`, and the paths in results, are on the other one. The client cannot be pickled.

        Args:
            directory: The node's data directory on the host.
            root: If true, the calls have the rights of root, as for `run`.
        """
        directory = os.fspath(directory)
        check_utf8(directory=directory)
        shell = self._shell
        new_tunnel = partial(Tunnel, shell, self._root_shell if root else None, directory, limits.RESTART_SECONDS)
        # Clients with the same name share their undelivered mail log entries, and two ports may lead to two hosts.
        name = hostkeys.known_as(shell.host, shell.login.port or hostkeys.PORT)
        return self._clients.enter_context(SshClient(f"{name}:{directory}", new_tunnel))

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
        """Copy a local file or folder to the host with its permissions, and return the absolute path of the copy.

        Each file appears whole or not at all. If it replaces a file, it keeps that file's owner, group and ACL, and
        gets only the permissions that both files have. It fails if the account may not give it that owner and group.

        Args:
            file: The local file or folder, of at most 512 MiB. Links to files are followed.
            target: The path of the copy, or an existing directory for it. It is relative to the account's home.
            root: If true, root writes the copy, and owns it if it is new.
            deadline: The timeout in seconds.

        Raises:
            Refusal: The local file cannot be read.
            Rejected: It is too large.
            RaftclusterError: The copy cannot be written, for one of the reasons listed under `run`.
        """
        path = Path(file)
        if os.path.isdir(path):
            name = Path(os.path.abspath(path)).name
            command = ["sh", "-c", _PUT_FOLDER, "sh", os.fspath(target), name, _folder_mode(path), _PUT]
            stdin = _pack_folder(path)
        else:
            mode, content = _read_file(path)
            command = ["sh", "-c", _PUT, "sh", os.fspath(target), path.name, str(len(content)), mode]
            stdin = base64.encodebytes(content).decode()
        return self.run(command, root=root, stdin=stdin, deadline=deadline).stdout.removesuffix("\n")


@contextmanager
def ssh(
    host: str,
    login: Login | None = None,
    *,
    password: str = "",
    accept: Callable[[str, Sequence[HostKey]], Sequence[HostKey]] = accept_no_key,
) -> Iterator[SshConnection]:
    """Log in to a host as `setup` does, and provide a connection to its commands, its files and its node.

        with raftcluster.ssh("mx2.example.org", raftcluster.Login(user="admin")) as host:
            package = host.put("gateway.deb")
            host.run(["apt-get", "install", "--yes", package], root=True)

    Args:
        host: The host, in the syntax of `Wanted.hosts`.
        login: SSH login options. The default is `Login()`.
        password, accept: If given, they replace those of `login`.

    Raises:
        Unavailable: The login failed, or the host's key is unknown or has changed.
        BadHost: The name is malformed. This is a `Refusal`.
        PushFailed: The account's shell runs no commands.
    """
    with answering_prompts(login, password, accept) as prepared, ExitStack() as clients:
        found = survey(Inquiry(), only=(), typed=named_hosts.hosts([host]), tried=False, login=prepared)
        (candidate,) = found.candidates
        shell = ssh_to(candidate, prepared)
        try:
            result = shell.run(["true"], "", DEADLINE)
        except SshFailed as error:
            if not trust_new_keys(candidate, prepared, error):
                raise
            result = shell.run(["true"], "", DEADLINE)
        _check_status(shell, result)
        yield SshConnection(shell, clients)


def _pack_folder(top: Path) -> str:
    """Return all that the folder holds as the input of put_folder.sh, so that one login copies it."""
    parts: list[str] = []
    total = 0
    for path, is_folder in _entries(top):
        name = "".join(f"\\0{byte:03o}" for byte in os.fsencode(path.relative_to(top)))
        if is_folder:
            parts.append(f"{_folder_mode(path)} folder 0 {name}\n")
            continue
        mode, content = _read_file(path)
        total += len(content)
        if total > FILE_BYTES:
            raise Rejected(f"the folder has more than {FILE_BYTES} bytes", subject=str(top), remedy="copy it in parts")
        encoded = base64.encodebytes(content).decode()
        parts += [f"{mode} {len(content)} {len(encoded)} {name}\n", encoded]
    return "".join(parts)


def _entries(folder: Path) -> Iterator[tuple[Path, bool]]:
    """Yield each path below `folder`, and whether it is a folder. A folder comes before what it holds."""
    with _reading(folder):
        entries = [(each, each.is_dir(follow_symlinks=False)) for each in sorted(folder.iterdir())]
    for path, is_folder in entries:
        yield path, is_folder
        if is_folder:
            yield from _entries(path)


def _folder_mode(path: Path) -> str:
    with _reading(path):
        return f"{path.stat().st_mode & 0o777 | 0o700:o}"  # The owner must be able to fill the copy.


def _read_file(path: Path) -> tuple[str, bytes]:
    """Return the file's mode in octal, and its content."""
    with _reading(path), open_file(path) as opened:
        mode = os.fstat(opened.fileno()).st_mode & 0o777
        return f"{mode:o}", read_limited(opened, FILE_BYTES, "let the host download it", path.name)


@contextmanager
def _reading(path: Path) -> Iterator[None]:
    try:
        yield
    except OSError as error:
        text = f"{path.name} cannot be read: {error.strerror}"
        raise Refusal(text, subject=str(path), remedy=f"check the file {path}") from error


def _check_status(shell: Shell, result: CommandResult) -> None:
    if result.status != 0:
        raise PushFailed(f"{shell.host}: {result.complaint}", subject=shell.host)
