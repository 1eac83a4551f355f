"""Access to other hosts through the system's `ssh`, using the user's agent, keys, Kerberos tickets and configuration.

ssh runs without prompts (`BatchMode`) unless `Login.askpass` supplies a password, and refuses hosts with unknown keys
(`StrictHostKeyChecking`, see `hostkeys`). It does not apply these options to a jump host, so we direct the jump host's
prompts to a program that declines them. Failures are classified by matching ssh's English error messages (`LC_ALL=C`,
OpenSSH 9).
"""

import os
import re
import secrets
import shlex
import subprocess
import tempfile
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from enum import StrEnum
from pathlib import Path
from typing import IO, Final

from raftcluster.errors import PushFailed, RaftclusterError, Unavailable
from raftcluster.events.catalogue import printable
from raftcluster.hosts.remote.envelope import OPENER, CommandEnvelope, exec_line
from raftcluster.hosts.remote.hostkeys import KNOWN_HOSTS, OTHER_FILE_REMEDY, PORT, HostKey, known_as, parse_keys, scan
from raftcluster.hosts.remote.shell import SECONDS, CommandResult, RunningCommand, run, start_process

CONNECT_SECONDS: Final = 10
OR_ASK_PASS: Final = " # or use the password: give --ask-pass to setup or push"
"""The end of a remedy that a password makes unnecessary. It is a comment, so that the remedy can be run as printed."""
_SSH_ERROR_STATUS: Final = 255
"""The exit status with which ssh reports its own failures. A remote command may also return it."""
_ENVIRONMENT: Final = (
    *("HOME", "USER", "LOGNAME", "PATH"),
    *("SSH_AUTH_SOCK", "KRB5CCNAME", "KRB5_CONFIG", "XDG_RUNTIME_DIR"),
)
"""The environment variables that ssh, its agent and Kerberos need."""


class Failure(StrEnum):
    """The reason why ssh could not run a command."""

    UNRESOLVED = "unresolved"
    UNREACHABLE = "unreachable"
    KEY_UNKNOWN = "host-key-unknown"
    KEY_CHANGED = "host-key-changed"
    ACCOUNT = "account"
    """The server does not accept the account's credentials."""
    OTHER = "other"


_PATTERNS: Final = {
    r"Could not resolve hostname": Failure.UNRESOLVED,
    r"IDENTIFICATION HAS CHANGED": Failure.KEY_CHANGED,
    r"host key is known|Host key verification failed": Failure.KEY_UNKNOWN,
    r"Permission denied \(|Too many authentication failures|No supported authentication": Failure.ACCOUNT,
    r"Connection (refused|timed out|closed|reset)|No route to host|is unreachable|banner exchange": Failure.UNREACHABLE,
    r"closed by remote host|server \S+ not responding": Failure.UNREACHABLE,
    r"(?m)^(ssh|kex_exchange|Bad |Load key|command-line|Unable to negotiate)": Failure.OTHER,
}
"""Patterns that classify ssh's error output. The first match wins."""
_BEFORE_LOGIN: Final = (
    r"ssh: connect to host|Could not resolve hostname|banner exchange|kex_exchange_identification|Unable to negotiate"
    r"|Host key verification failed|Permission denied \(|Too many authentication failures"
)
"""Matches the errors that ssh can report only before it has sent a command."""
_JUMP: Final = "UNKNOWN port 65535"
"""How ssh's error messages refer to a connection through a jump host."""
_KEY_ALGORITHMS: Final = ("ssh-ed25519", "ecdsa-sha2-nistp???", "rsa-sha2-???")
"""The key types that `hostkeys.scan` fetches, spelled as for ssh's `HostKeyAlgorithms` option."""
_KEY_FETCH_OPTIONS: Final = (
    "StrictHostKeyChecking=accept-new",
    "GlobalKnownHostsFile=/dev/null",
    "PreferredAuthentications=none",
    "ControlPath=none",
)
"""Options that make ssh write the host's key to its known_hosts file without trying to log in."""
_CREDENTIALS: Final = ("user", "identityfile", "certificatefile", "identityagent", "pkcs11provider")


class SshFailed(Unavailable):
    """ssh did not run the command, or lost the connection."""

    code = "ssh"

    def __init__(
        self, message: str, failure: Failure, *, subject: str, remedy: str, is_before_login: bool = False
    ) -> None:
        super().__init__(message, subject=subject, remedy=remedy)
        self.failure = failure
        # Only this proves that the command did not run. Its output may have been lost with the connection.
        self.is_before_login = is_before_login


AcceptKeys = Callable[[str, Sequence[HostKey]], Sequence[HostKey]]


def accept_no_key(host: str, keys: Sequence[HostKey]) -> Sequence[HostKey]:
    """Trust none of the keys of an unknown host."""
    return ()


@dataclass(frozen=True, slots=True)
class Login:
    """How to log in to hosts over SSH, for `ssh`, `examine`, `browse` and `Way`."""

    user: str = ""
    """The account to log in to. If empty, ssh's default is used. A host given as `USER@HOST` overrides it."""
    port: int | None = None
    """The SSH server port. If None, ssh's default is used."""
    identity: Path | None = None
    """The private key file to use, besides any in ssh_config. If None, the agent's and ssh's default keys are used."""
    known_hosts: Path | None = None
    """The only known_hosts file to use. If None, the user's and the system's files are used."""
    askpass: Path | None = None
    """A program that answers ssh's password prompt, if there is no `password`."""
    password: str = field(default="", repr=False, kw_only=True)
    """The account's password, for ssh and for sudo. It travels only through pipes."""
    accept: Callable[[str, Sequence[HostKey]], Sequence[HostKey]] = field(
        default=accept_no_key, repr=False, kw_only=True
    )
    """Callback that receives the name and keys of a host unknown to ssh, and returns the keys to trust.

    The returned keys are added to known_hosts. By default, no key is trusted. A changed key is always refused.
    """


@dataclass(frozen=True, slots=True)
class SshRoute:
    """Where ssh connects for a host, and where it looks for the host's key, with ssh_config applied."""

    host: str
    port: int
    known_hosts: Path
    """The known_hosts file to which ssh would add the host's key."""
    key_alias: str = ""
    has_proxy: bool = False
    """Whether the connection goes through a jump host or a `ProxyCommand`."""

    @property
    def key_name(self) -> str:
        """The name of the host in known_hosts files."""
        return self.key_alias or known_as(self.host, self.port)

    def is_plain(self, name: str, login: Login) -> bool:
        """Return whether this is the route that ssh would take to the host `name` without any ssh_config."""
        return self == SshRoute(name.lower(), login.port or PORT, self.known_hosts)


@dataclass(frozen=True, slots=True)
class Ssh:
    """A `Shell` for a remote host, identified by name, address or ssh_config alias.

    Each command uses its own connection.
    """

    host: str
    login: Login = Login()

    def command_line(self) -> list[str]:
        """Return the local ssh command that executes a `CommandEnvelope` on the host.

        The host name follows `--`, so it can never be mistaken for an option.
        """
        options = {
            "BatchMode": "yes",
            "StrictHostKeyChecking": "yes",
            "UpdateHostKeys": "no",
            "ConnectTimeout": str(CONNECT_SECONDS),
            "ServerAliveInterval": "5",
            "ServerAliveCountMax": "3",
            "ClearAllForwardings": "yes",
            "ForwardAgent": "no",
            "PermitLocalCommand": "no",
            "RemoteCommand": "none",
            "LogLevel": "INFO",  # ERROR hides "Connection closed" and "Unable to negotiate"
        }
        login = self.login
        if login.askpass is not None:
            options |= {"BatchMode": "no", "NumberOfPasswordPrompts": "1"}  # askpass.sh looks for the latter.
        if login.known_hosts is not None:
            options |= {"UserKnownHostsFile": _quoted(login.known_hosts), "GlobalKnownHostsFile": "/dev/null"}
        if login.identity is not None:
            options |= {"IdentityFile": _quoted(login.identity), "IdentitiesOnly": "yes"}
        words = ["ssh", "-T"]
        for name, value in options.items():
            words += ["-o", f"{name}={value}"]
        words += ["-l", login.user] if login.user else []
        words += ["-p", str(login.port)] if login.port is not None else []
        return [*words, "--", self.host, OPENER]

    def run(self, command: Sequence[str], stdin: str = "", seconds: float = SECONDS) -> CommandResult:
        """Run a command on the remote host, like `Shell.run`. Raises `SshFailed` if ssh itself fails."""
        envelope = CommandEnvelope(command, secrets.token_hex(16))
        session = run(self.command_line(), envelope.line + stdin, seconds, self._environment())
        if (result := envelope.result(session)) is not None:
            return result
        if session.status != _SSH_ERROR_STATUS:  # the login shell refused, as nologin does
            return CommandResult(session.status or 1, session.out, session.err)
        if envelope.has_begun(session):
            message = f"ssh to {self.host}: the connection was lost while a command was running"
            raise SshFailed(message, Failure.UNREACHABLE, subject=self.host, remedy="try again")
        raise self._error(session.err)

    def start(self, command: Sequence[str]) -> RunningCommand:
        envelope = CommandEnvelope(command, secrets.token_hex(16))
        return RunningCommand(self.command_line(), self._environment(), stdin=envelope.line, mark=envelope.mark)

    def attach(self, command: Sequence[str], stdin: str, stderr: IO[bytes]) -> subprocess.Popen[bytes]:
        """Start a command whose input and output are the pipes of the returned ssh process, and write `stdin` to it.

        The output of the account's startup files comes first. If the command ends too early, ask `error_of` why.
        """
        process = start_process(self.command_line(), stderr.fileno(), self._environment())
        assert process.stdin is not None
        with suppress(BrokenPipeError):
            process.stdin.write(f"{exec_line(command)}\n{stdin}".encode())
        return process

    def error_of(self, session: CommandResult) -> RaftclusterError:
        """Return the error for a session of `attach` that has failed."""
        if session.status == _SSH_ERROR_STATUS:
            return self._error(session.err)
        return PushFailed(f"{self.host}: {session.complaint}", subject=self.host)

    def route(self) -> SshRoute:
        """Return the route to the host according to `ssh -G`.

        If `ssh -G` fails, the default route is returned. A later login then fails too, and reports the reason.
        """
        settings = dict(self._settings())
        # ssh separates the files with spaces, and does not quote spaces within a path.
        first_file, *_ = re.split(r" (?=[/~])", settings.get("userknownhostsfile", str(KNOWN_HOSTS)))
        return SshRoute(
            host=settings.get("hostname", self.host.lower()),
            port=int(settings.get("port", self.login.port or PORT)),
            known_hosts=self.login.known_hosts or Path(os.devnull if first_file == "none" else first_file),
            key_alias=settings.get("hostkeyalias", ""),
            has_proxy="proxyjump" in settings or "proxycommand" in settings,
        )

    def credentials(self) -> list[tuple[str, str]]:
        """Return the ssh settings that determine the user and the keys for the login."""
        return [(name, value) for name, value in self._settings() if name in _CREDENTIALS]

    def _settings(self) -> list[tuple[str, str]]:
        """Return the (name, value) pairs that `ssh -G` prints, or an empty list if it fails."""
        try:
            printed = run(self._command_line_with("-G"), "", SECONDS, self._environment()).out
        except RaftclusterError:
            return []
        return [(name, value) for name, _, value in (line.partition(" ") for line in printed.splitlines())]

    def presented_keys(self) -> list[HostKey]:
        """Fetch the keys that the host presents, without logging in. The list is empty if it does not answer."""
        route = self.route()
        if not route.has_proxy:
            return scan(route.host, route.port)
        # ssh-keyscan cannot use a proxy, so have ssh record each key in an empty file and offer no credentials.
        lines = ""
        for algorithms in _KEY_ALGORITHMS:
            with (
                tempfile.NamedTemporaryFile("r", encoding="utf-8", prefix="raftcluster-keys-") as file,
                suppress(Unavailable),
            ):
                own = [f"HostKeyAlgorithms={algorithms}", f"UserKnownHostsFile={_quoted(Path(file.name))}"]
                words = [f"-o{option}" for option in (*_KEY_FETCH_OPTIONS, *own)]
                run(self._command_line_with(*words), "", SECONDS, self._environment())
                lines += file.read()
        return parse_keys(lines)

    def remedy(self, failure: Failure) -> str:
        """Return advice on how to fix or diagnose `failure`, usually with a command."""
        login = self.login
        route = self.route()
        file = os.path.expanduser(route.known_hosts)  # `Path.expanduser` would raise for a user without a home.
        options = ["-p", str(route.port)] if route.port != PORT else []
        destination = f"{login.user}@{self.host}" if login.user else self.host
        match failure:
            case Failure.UNRESOLVED:
                look_up = shlex.join(["getent", "hosts", route.host])
                return f"{look_up}; give its address instead, or enter it in DNS or /etc/hosts"
            case Failure.KEY_UNKNOWN if file == os.devnull:
                return f"ssh keeps this host's keys in {file}: {OTHER_FILE_REMEDY}"
            case Failure.KEY_UNKNOWN if route.key_alias or route.has_proxy:
                asking = ["-o", "StrictHostKeyChecking=ask", "-o", f"UserKnownHostsFile={shlex.quote(file)}"]
                log_in = shlex.join(["ssh", *options, *asking, destination, "true"])
                return f"{log_in}, and say yes if the fingerprint is the host's"
            case Failure.KEY_UNKNOWN:
                fetch = shlex.join(["ssh-keyscan", *options, "-t", "ed25519", route.host])
                return f"{fetch} >> {shlex.quote(file)}, after verifying its fingerprint"
            case Failure.KEY_CHANGED:
                forget = shlex.join(["ssh-keygen", "-f", file, "-R", route.key_name])
                return f"{forget}, once it is clear why its key has changed"
            case Failure.ACCOUNT:
                key = ["-i", f"{login.identity}.pub"] if login.identity is not None else []
                copy_key = shlex.join(["ssh-copy-id", *key, *options, destination])
                return copy_key + (OR_ASK_PASS if login.askpass is None else "")
            case Failure.UNREACHABLE:
                return f"on {self.host}: systemctl enable --now ssh; let TCP port {route.port} through its firewall"
            case Failure.OTHER:
                return shlex.join(["ssh", "-v", *options, destination, "true"])

    def _command_line_with(self, *options: str) -> list[str]:
        """Return `command_line` with extra options. They go first, because ssh uses the first value it sees."""
        words = self.command_line()
        start = words.index("ssh") + 1
        return [*words[:start], *options, *words[start:]]

    def _error(self, text: str) -> SshFailed:
        failure = failure_of(text) or Failure.OTHER
        lines = [line for line in text.splitlines() if line.strip()]
        own = [line for line in lines if _JUMP not in line] or lines or ["it exited without an error message"]
        reason = " ".join(next((line for line in reversed(own) if failure_of(line) is failure), own[-1]).split())[:300]
        advice = self.remedy(failure)
        if _JUMP in text and failure is not Failure.UNREACHABLE:
            failure = Failure.OTHER
            reason = f"at its jump host: {reason}"
            advice = f"let `ssh {self.host} true` pass the jump host without a prompt: accept its key, use ssh-add"
        message = f"ssh to {self.host}: {printable(reason)}"
        is_before_login = re.search(_BEFORE_LOGIN, text) is not None
        return SshFailed(message, failure, subject=self.host, remedy=advice, is_before_login=is_before_login)

    def _environment(self) -> dict[str, str]:
        kept = {name: os.environ[name] for name in _ENVIRONMENT if name in os.environ}
        return kept | {"LC_ALL": "C", "SSH_ASKPASS": str(self.login.askpass or "false"), "SSH_ASKPASS_REQUIRE": "force"}


def failure_of(text: str) -> Failure | None:
    """Classify ssh's error output. Return None if it does not look like an ssh error."""
    return next((failure for pattern, failure in _PATTERNS.items() if re.search(pattern, text)), None)


def _quoted(path: Path) -> str:
    """Quote a path for use in an ssh option if it contains spaces."""
    return f'"{path}"' if " " in str(path) else str(path)
