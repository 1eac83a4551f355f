"""Fact gathering: `query` runs one shell script on a host and returns what the host reports about itself.

The script needs only a POSIX shell, writes nothing and prints no secrets. From a keytab, it extracts only the realm. In
its output, a line `= name` starts a value, whose lines follow, each indented by a tab. Values that the host cannot
determine are empty or omitted.

A host's trust realm is the Kerberos realm in which it is enrolled: the realm shown by `realm list`, or else that of the
first keytab entry. A host that is not enrolled is `standalone`. The domain in a host name proves nothing.
"""

import json
import re
import shlex
import time
from contextlib import suppress
from dataclasses import dataclass
from math import isfinite
from typing import Any, Final

from raftcluster.errors import MissingPrivilege, Refusal
from raftcluster.hosts.firewall import iptables
from raftcluster.hosts.remote.shell import SECONDS, Shell
from raftcluster.hosts.script_files import read_script

STANDALONE: Final = "standalone"
UNREADABLE: Final = "unreadable"
"""The value that the script prints if the keytab is empty, in an unknown format, or not readable by the account."""
GREETING: Final = "raftcluster-probe 1"
_BEGIN: Final = read_script("facts_head.sh")
_HOST: Final = read_script("facts_host.sh")
_REALM: Final = read_script("facts_realm.sh")
SCRIPT: Final = _BEGIN + _HOST + _REALM


@dataclass(frozen=True, slots=True)
class HostFacts:
    """The facts that a host reports about itself. Unknown values are None or empty."""

    greeting: str
    host: str
    user: str
    root: bool
    """Whether the account is root or has passwordless sudo."""
    sudo: str
    """The account's sudo access: "free" (passwordless), or "password" (sudo asks for one or refuses).

    Empty if the account is root, or if sudo is not installed.
    """
    machine: str
    boot: str
    clock_off: tuple[float, float] | None
    """Lower and upper bounds on how far the host's clock is ahead of ours, in seconds."""
    system: dict[str, str]
    """The fields of /etc/os-release."""
    systemd: bool
    commands: frozenset[str]
    place: str
    """The data directory if it exists, otherwise its nearest existing ancestor."""
    free_bytes: int | None
    filesystem: str
    read_only: bool
    node: dict[str, Any] | None
    """The contents of node.json in the data directory."""
    directory: str
    """The data directory's state.

    It is "yes" if the directory has a VERSION file, "unknown" if it exists but the account would need root access to
    tell, and "" otherwise.
    """
    version: str
    """The installed version of raftcluster."""
    realm: str | None
    unread: str
    """The reason why the realm is unknown."""
    ruleset: list[Any] | None
    """The host's firewall ruleset, as listed by nft."""
    lacks: tuple[str, ...] = ()
    """Commands needed for installation that are missing or provided only by BusyBox."""
    missing_target: str = ""
    """The target of the data directory, if that is a symbolic link that leads to no directory."""
    architecture: str = ""
    """The processor architecture, as `uname -m` prints it."""
    is_musl: bool = False
    """Whether the C library is musl, which cannot load the wheels for glibc."""
    mount_options: tuple[str, ...] = ()
    """The options with which the file system of `place` is mounted."""
    glibc: int | None = None
    """The minor version of glibc, such as 36 for 2.36."""
    is_standalone: bool = False
    """Whether the host has a node whose cluster has no other member. Such a node can join with its data."""

    @property
    def identity(self) -> tuple[str, str, str]:
        """A key that identifies the host and distinguishes it from its clones, which share its /etc/machine-id."""
        return self.machine, self.boot, self.host


def query(shell: Shell, directory: str) -> HostFacts:
    """Gather the facts of the host behind `shell`, whose data directory is `directory`. Blocks until done.

    Raises `Refusal` if the host does not run POSIX shell commands, and propagates errors from `Shell.run`.
    """
    return _query(shell, f"DIR={shlex.quote(directory)}\n{SCRIPT}")


def realm_of(shell: Shell) -> str:
    """Return the host's trust realm.

    Raises the errors of `query`, and `MissingPrivilege` if the realm depends on a keytab that is `UNREADABLE`.
    """
    facts = _query(shell, _BEGIN + _REALM)
    if facts.realm is None:
        raise MissingPrivilege(
            f"the trust realm of {shell.host} is unknown: {facts.unread}",
            subject="realm",
            remedy="run as root, or declare it with --realm (in Python realm=)",
        )
    return facts.realm


def _query(shell: Shell, script: str) -> HostFacts:
    began = time.time()
    result = shell.run(["sh", "-s"], script, SECONDS)
    facts = parse(result.out, began, time.time())
    if facts is None:
        raise Refusal(
            f"{shell.host} does not run commands in a POSIX shell: {result.complaint}",
            subject=shell.host,
            remedy="give the account there a shell: chsh -s /bin/sh",
        )
    return facts


def parse(text: str, began: float, ended: float) -> HostFacts | None:
    """Parse the script's output into facts, or return None if the output is incomplete.

    `began` and `ended` are the local clock times between which the script ran.
    """
    values = _values(text)
    if values.get("hello") != GREETING or "end" not in values:
        return None

    def value(name: str) -> str:
        return values.get(name, "")

    mount_options = tuple(filter(None, value("mount").split(",")))
    return HostFacts(
        greeting=value("hello"),
        host=value("host"),
        user=value("user"),
        root=value("uid") == "0" or value("sudo") == "free",
        sudo=value("sudo"),
        machine=value("machine"),
        boot=value("boot"),
        clock_off=_clock_off(value("now"), began, ended),
        system=_assignments(value("os")),
        systemd=value("systemd") == "yes",
        commands=frozenset(value("commands").split()),
        lacks=tuple(value("lacks").split()),
        architecture=value("architecture"),
        is_musl="musl" in value("libc"),
        glibc=int(match[1]) if (match := re.match(r"glibc 2\.(\d{1,4})", value("glibc"))) else None,
        place=value("place"),
        missing_target=value("missing_target"),
        free_bytes=_free_bytes(value("disk")),
        filesystem=value("filesystem"),
        read_only="ro" in mount_options,
        mount_options=mount_options,
        node=_object(value("node")),
        is_standalone=bool(value("node")) and (_object(value("trust")) or {}).get("peers") == {},
        directory=value("directory"),
        version=value("version"),
        realm=_realm(value("realmd"), value("keytab")),
        unread="its keytab cannot be read without root" if value("keytab") == UNREADABLE else "",
        ruleset=_ruleset(values),
    )


def _values(text: str) -> dict[str, str]:
    """Return the script's values by name. A login shell may print text before the first one."""
    found: dict[str, list[str]] = {}
    name = ""
    for line in text.splitlines():
        if line.startswith("= "):
            name = line[2:].strip()
            found[name] = []
        elif line.startswith("\t") and name:
            found[name].append(line[1:])
    return {name: "\n".join(lines).strip() for name, lines in found.items()}


def enrolled_realm(listing: str) -> str | None:
    """Return the first configured realm in the output of `realm list`, in upper case."""
    configured = False
    realm = None
    for line in listing.splitlines():
        key, _, value = line.strip().partition(": ")
        if not line.startswith((" ", "\t")):
            configured = False
            realm = None
        elif key == "realm-name":
            realm = value.strip().upper()
        elif key == "configured":
            configured = value.strip() not in ("no", "")
        if configured and realm:
            return realm
    return None


def _realm(listing: str, keytab: str) -> str | None:
    return enrolled_realm(listing) or (None if keytab == UNREADABLE else keytab.upper() or STANDALONE)


def _clock_off(now: str, began: float, ended: float) -> tuple[float, float] | None:
    try:
        theirs = float(now.removesuffix(".%N").removesuffix(".N"))  # some versions of `date` lack %N
    except ValueError:
        return None
    return (theirs - ended, theirs - began) if isfinite(theirs) else None


def _free_bytes(line: str) -> int | None:
    """Return the free bytes in a line of `df -Pk`.

    Its columns are file system, blocks, used, available, capacity and mount point.
    """
    match = re.match(r"^.*\s(\d+)\s+(\d+)\s+(\d{1,18})\s+\d+%\s", line)
    return int(match[3]) * 1024 if match else None


def _assignments(text: str) -> dict[str, str]:
    pairs = (line.partition("=") for line in text.splitlines() if "=" in line)
    return {name: value.strip().strip("\"'") for name, _, value in pairs}


def _object(text: str) -> dict[str, Any] | None:
    try:
        found = json.loads(text)
    except ValueError, RecursionError:
        return None
    return found if isinstance(found, dict) else None


def _ruleset(values: dict[str, str]) -> list[Any] | None:
    listing = (_object(values.get("nft", "")) or {}).get("nftables")
    if not isinstance(listing, list):
        return None
    for family, command in iptables.SAVE.items():
        with suppress(LookupError, TypeError, AttributeError):  # The firewall check reports unknown formats.
            iptables.fill_in(listing, family, values.get(command, ""))
    return [each for each in listing if isinstance(each, dict) and "metainfo" not in each]
