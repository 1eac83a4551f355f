"""Discovery providers: their interface, their input, and the installed ones, which are found by entry point."""

from __future__ import annotations

import glob
import os
import platform
import shutil
from dataclasses import dataclass, field
from importlib.metadata import EntryPoint, entry_points
from pathlib import Path
from typing import Final, Protocol

from raftcluster.errors import MissingPrivilege, Refusal, Rejected
from raftcluster.hosts.discovery.candidate import Found
from raftcluster.hosts.remote.shell import run
from raftcluster.internal.arguments import read_limited, to_text
from raftcluster.internal.limits import MIB
from raftcluster.storage.directory import open_file

DISCOVERY_FILE_BYTES: Final = 4 * MIB
"""A configuration file of keepalived or corosync may be this large."""


GROUP: Final = "raftcluster.discovery"
COMMAND_SECONDS: Final = 10.0
PATH: Final = "/usr/sbin:/usr/bin:/sbin:/bin"


@dataclass(frozen=True, slots=True)
class Site:
    """This host's files, below `root`, and commands, in `path`. Any thread may use it."""

    root: Path = Path("/")
    path: str = PATH

    @property
    def host_name(self) -> str:
        """The kernel's host name, short or fully qualified."""
        return platform.node()

    @property
    def domain(self) -> str:
        """The domain of this host's name; empty if it has none."""
        if "." not in self.host_name and self.has("hostname"):
            try:
                return self.run("hostname", "--fqdn").strip().partition(".")[2]
            except Refusal:  # the name does not resolve
                return ""
        return self.host_name.partition(".")[2]

    def has(self, command: str) -> bool:
        return shutil.which(command, path=self.path) is not None

    def run(self, *words: str) -> str:
        """Run a command and return its standard output. Raises `Refusal` if it fails, `Unavailable` on a timeout."""
        command = shutil.which(words[0], path=self.path)
        if command is None:
            raise Refusal(f"there is no {words[0]} here", subject=words[0])
        result = run([command, *words[1:]], "", COMMAND_SECONDS, {"PATH": PATH, "LC_ALL": "C"})
        if result.status != 0:
            raise Refusal(f"{' '.join(words)}: {result.complaint}", subject=words[0])
        return result.out

    def read(self, path: str) -> str | None:
        """Return the file's text, or None if there is no such file. Raises `MissingPrivilege`, `Refusal`."""
        try:
            with open_file(self.root / path.lstrip("/")) as file:
                return to_text(read_limited(file, DISCOVERY_FILE_BYTES, "name the hosts yourself", path))
        except FileNotFoundError:
            return None
        except PermissionError as error:
            raise MissingPrivilege(f"{path} cannot be read by this user", subject=path, remedy="run as root") from error
        except OSError as error:
            raise Refusal(f"{path} cannot be read: {error.strerror}", subject=path) from error
        except Rejected as error:
            raise Refusal(error.message, subject=path, remedy=error.remedy) from error

    def matching(self, pattern: str) -> list[str]:
        """Return the files that match a shell pattern, sorted."""
        found = glob.glob(str(self.root / pattern.lstrip("/")))
        return sorted("/" + os.path.relpath(each, self.root) for each in found if os.path.isfile(each))


@dataclass(frozen=True, slots=True)
class Inquiry:
    """The input of all providers."""

    site: Site = field(default_factory=Site)
    domains: tuple[str, ...] = ()
    """These domains are searched in DNS. Without any, this host's domain is searched."""
    nameservers: tuple[str, ...] = ()
    """`ADDRESS` or `ADDRESS:PORT`; empty: those of resolv.conf."""


class Provider(Protocol):
    """A class that an entry point of the group `raftcluster.discovery` names, constructed without arguments.

    Other packages add providers in their metadata:

        [project.entry-points."raftcluster.discovery"]
        inventory = "gateway.inventory:Inventory"
    """

    def find(self, inquiry: Inquiry) -> Found:
        """Return the known hosts, with a remark if there are none.

        Changes nothing and returns within seconds. Raises `RaftclusterError` if the source cannot be read.
        Any thread may call this, but only one at a time.
        """
        ...


def names() -> list[str]:
    """Return the names of the installed providers, sorted."""
    return sorted(_installed())


def load(name: str) -> Provider:
    """Construct the provider `name`. Raises `Refusal` if it is not installed or cannot be imported."""
    installed = _installed()
    if name not in installed:
        raise Refusal(
            f"there is no provider {name!r:.80}", subject=name[:80], remedy=f"there are {', '.join(sorted(installed))}"
        )
    entry = installed[name]
    try:
        provider: Provider = entry.load()()
    except (ImportError, AttributeError, TypeError) as error:  # a defect of another package must not end discovery
        raise Refusal(
            f"the provider {name} ({entry.value}) cannot be used: {error}",
            subject=name,
            remedy="reinstall the package that brings it, or name other providers with --provider",
        ) from error
    return provider


def _installed() -> dict[str, EntryPoint]:
    return {entry.name: entry for entry in entry_points(group=GROUP)}
