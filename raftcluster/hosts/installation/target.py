"""`TargetHost`, the interface to a host during installation. It works by running scripts on the host as root."""

import base64
import io
import json
import tarfile
from collections.abc import Sequence
from dataclasses import dataclass, fields
from typing import Any, Final

from raftcluster.errors import MissingPrivilege, PushFailed, Refusal, Unavailable
from raftcluster.hosts.addresses import canonical, is_address
from raftcluster.hosts.installation import scripts
from raftcluster.hosts.installation.artefact import SUMS, WHEELS, Artefact, can_run, has_python
from raftcluster.hosts.installation.paths import RUN_NODE, HostPaths
from raftcluster.hosts.remote.facts import HostFacts
from raftcluster.hosts.remote.shell import Shell

STEP_SECONDS: Final = 300.0
LOOK_SECONDS: Final = 30.0
COMMAND_SECONDS: Final = 60.0
ENTER_SECONDS: Final = 180.0
ATTEMPTS: Final = 60
"""Maximum number of status polls, 0.3 s apart, while waiting for a node to have a leader."""


@dataclass(frozen=True, slots=True)
class InstalledState:
    """The state of an installation, as `scripts.LOOK` prints it."""

    begun: bool = False
    """Whether an earlier push has touched this host."""
    copied: str = ""
    """The hash of the host's copy of this artefact, or "" if it is missing."""
    installed: bool = False
    arranged: str = ""
    """The digest of the generated files on the host (see `HostPaths.digest`)."""
    current: str = ""
    """The id of the active release."""
    node: bool = False
    running: str = ""
    """The path of the running node's Python interpreter, or "" if no node is running."""
    systemd: bool = False
    foreign: str = ""
    """The path of raftcluster's systemd unit file, if it exists although no push has touched this host."""
    joining: str = ""
    """The node id of an interrupted join, if any.

    The cluster may already have admitted a member with this id, but that member can never start.
    """
    adopted: str = ""
    """The path of the program that the host's service runs, if the Debian package or pip has installed it.

    Such a program is used as it is, and nothing is installed beside it.
    """
    version: str = ""
    """The version of the adopted program, or else of the active release."""
    active_hash: str = ""
    """The hash of the artefact from which that program or release was installed, if any."""
    unused: str = ""
    """The path of a `raftcluster` that no push has installed, and that is not adopted."""
    other_directory: str = ""
    """The data directory of a service that can be neither adopted nor replaced, because it is for another node."""
    noexec: str = ""
    """The mount point of the prefix, if no program may run from it."""

    @classmethod
    def parse(cls, text: str) -> InstalledState:
        values = dict(line.split("=", 1) for line in text.splitlines() if "=" in line)
        known: dict[str, Any] = {each.name: values[each.name] for each in fields(cls) if each.name in values}
        return cls(**{name: value == "yes" or value for name, value in known.items()})


@dataclass(frozen=True, slots=True)
class TargetHost:
    """A host to install on. Not thread-safe.

    Methods raise `PushFailed` if a script fails or is cut off, and propagate other errors from `Shell.run`.
    """

    name: str
    _shell: Shell
    facts: HostFacts
    place: HostPaths

    def check(self, artefact: Artefact, found: InstalledState) -> None:
        """Raise `Refusal` or `MissingPrivilege` unless `artefact` can be installed on the host, and can run there."""
        self._check_root()
        if self.facts.lacks:
            raise Refusal(
                f"{self.name} lacks {', '.join(self.facts.lacks)}, or has only BusyBox's",
                subject=self.name,
                remedy="see `raftcluster preflight` for the command that installs them",
            )
        if not has_python(artefact):
            raise Refusal(
                f"{self.name} cannot install the artefact of version {artefact.version}, which has no Python",
                subject=self.name,
                remedy="build a new one (`raftcluster artefact FOLDER`)",
            )
        self._check_platform(artefact)
        if found.noexec:
            raise Refusal(
                f"{self.name} cannot run the program, because the file system for it is mounted noexec",
                subject=self.name,
                remedy=f"remove noexec from its line in /etc/fstab, and run: mount -o remount,exec {found.noexec}",
            )

    def _check_platform(self, artefact: Artefact) -> None:
        facts = self.facts
        for each in artefact.wheels if facts.architecture else ():
            if not can_run(each, facts.architecture, is_musl=facts.is_musl, glibc=facts.glibc):
                library = " with musl" if facts.is_musl else f" with glibc 2.{facts.glibc}" if facts.glibc else ""
                raise Refusal(
                    f"{self.name} is {facts.architecture}{library}, which cannot run {each.name}",
                    subject=self.name,
                    remedy="install raftcluster with pip on such a machine, build the artefact there "
                    "(raftcluster artefact FOLDER), and give it with --artefact",
                )

    def _check_root(self) -> None:
        if not self.facts.root:
            raise MissingPrivilege(
                f"{self.facts.user} is not root on {self.name}, and sudo asks for a password",
                subject=self.name,
                remedy="give --ask-pass, or use root or an account with sudo",
            )

    def look(self, artefact: Artefact | None) -> InstalledState:
        """Return what the host has, in general and of `artefact`. Raises `MissingPrivilege` without root access."""
        self._check_root()
        return InstalledState.parse(self._run(scripts.LOOK, artefact.id if artefact else "", seconds=LOOK_SECONDS))

    def look_up(self, name: str) -> list[str]:
        """Return the IP addresses that `name` resolves to on the host, if any."""
        words = self._shell.run(["getent", "ahosts", name], "", LOOK_SECONDS).out.split()
        return list(dict.fromkeys(canonical(each) for each in words if is_address(each)))

    def copy(self, artefact: Artefact) -> None:
        self._run(scripts.COPY, artefact.id, [artefact.hash], packed(artefact))

    def install(self, artefact: Artefact) -> None:
        self._run(scripts.INSTALL, artefact.id)

    def arrange(self, artefact: Artefact, options: str) -> None:
        """Create the user, the data directory and the generated files.

        `options` become the host's `serve` options, unless its options file already exists.
        """
        self._run(scripts.ARRANGE, artefact.id, [self.place.digest, *self.place.files().values(), options])

    def configure(self, options: str) -> bool:
        """Give an adopted service these `serve` options. Return False if it has other settings, which it keeps."""
        return not self._run(scripts.CONFIGURE, "", [options]).strip()

    def prepare_release(self, artefact: Artefact) -> str:
        """Give the release the operator's libraries, and check that it can replace the active one.

        Returns what the operator should know about the change, or "".
        """
        return self._run(scripts.PREPARE_RELEASE, artefact.id).strip()

    def switch(self, release: str) -> None:
        self._run(scripts.SWITCH, release)

    def enter(self, artefact: Artefact, words: Sequence[str], token: str = "") -> None:
        """Run `raftcluster` with the arguments `words`: `init`, or `join` with a token."""
        self._run(scripts.ENTER, artefact.id, words, token, seconds=ENTER_SECONDS)

    def start(self, release: str) -> None:
        self._run(scripts.START, release, [RUN_NODE])

    def status(self, release: str) -> dict[str, Any]:
        """Wait until the node is running `release` and has a leader, then return its status."""
        return dict(self._from_json(self._run(scripts.STATUS, release, [str(ATTEMPTS)])))

    def undo(self) -> None:
        """Remove the installation. Fails if the host still has a node."""
        self._run_as_root(["sh", "-c", self.place.files()["uninstall"], "sh"])

    def command(self, *words: str) -> Any:
        """Run `raftcluster WORDS... --json` on the host and return the parsed output.

        Raises `PushFailed` if the command fails or prints no JSON, and propagates errors from `Shell.run`.
        """
        return self._from_json(self._run(scripts.RUN_COMMAND, "", [*words, "--json"], seconds=COMMAND_SECONDS))

    def _from_json(self, text: str) -> Any:
        try:
            return json.loads(text)
        except ValueError as error:
            raise PushFailed(f"{self.name}: raftcluster printed no JSON: {text[:200]!r}", subject=self.name) from error

    def _run(
        self, script: str, release: str, words: Sequence[str] = (), stdin: str = "", seconds: float = STEP_SECONDS
    ) -> str:
        command = ["sh", "-c", scripts.HEAD + script, "sh", self.place.prefix, self.place.directory, release, *words]
        return self._run_as_root(command, stdin, seconds)

    def _run_as_root(self, command: list[str], stdin: str = "", seconds: float = STEP_SECONDS) -> str:
        if self.facts.sudo == "free":
            command = ["sudo", "-n", "--", *command]
        return run_step(self._shell, command, stdin, seconds)


def run_step(shell: Shell, command: Sequence[str], stdin: str, seconds: float) -> str:
    """Run a command of a push, and return its output. Raises `PushFailed` if it fails or is cut off."""
    try:
        result = shell.run(command, stdin, seconds)
    except Unavailable as error:  # That class would promise that neither this step nor an earlier one had an effect.
        raise PushFailed(error.message, subject=shell.host, remedy=error.remedy) from error
    if result.status != 0:
        raise PushFailed(f"{shell.host}: {result.complaint}", subject=shell.host)
    return result.out


def packed(artefact: Artefact) -> str:
    """Return the artefact as a base64-encoded tar file, because `Shell` only carries text."""
    files = {SUMS: artefact.sums.encode()}
    files |= {f"{WHEELS}/{each.name}": artefact.file(each).read_bytes() for each in artefact.wheels}
    memory = io.BytesIO()
    with tarfile.open(fileobj=memory, mode="w") as tar:
        for name, data in files.items():
            info = tarfile.TarInfo(name)
            info.size = len(data)
            info.mode = 0o644
            tar.addfile(info, io.BytesIO(data))
    return base64.encodebytes(memory.getvalue()).decode()
