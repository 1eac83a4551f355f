"""The discovery provider interface, and loading of installed providers by entry point."""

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
from raftcluster.internal.arguments import read_limited
from raftcluster.internal.limits import MIB
from raftcluster.internal.text_files import to_text
from raftcluster.storage.directory import open_file

DISCOVERY_FILE_BYTES: Final = 4 * MIB
"""Maximum size of a keepalived or corosync configuration file."""


GROUP: Final = "raftcluster.discovery"
COMMAND_SECONDS: Final = 10.0
PATH: Final = "/usr/sbin:/usr/bin:/sbin:/bin"


@dataclass(frozen=True, slots=True)
class Site:
    """Access to the local host's files (under `root`) and commands (on `path`). Thread-safe."""

    root: Path = Path("/")
    path: str = PATH

    @property
    def host_name(self) -> str:
        """The kernel's host name, short or fully qualified."""
        return platform.node()

    @property
    def domain(self) -> str:
        """The domain part of the local host name, or "" if it has none."""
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
            raise Refusal(f"{words[0]} is not installed", subject=words[0])
        result = run([command, *words[1:]], "", COMMAND_SECONDS, {"PATH": PATH, "LC_ALL": "C"})
        if result.status != 0:
            raise Refusal(f"{' '.join(words)}: {result.complaint}", subject=words[0])
        return result.out

    def read(self, path: str) -> str | None:
        """Return the file's text, or None if there is no such file.

        Raises:
            MissingPrivilege: This user may not read the file.
            Refusal: The file is too large, or cannot be read for another reason.
        """
        try:
            with open_file(self.root / path.lstrip("/")) as file:
                content = read_limited(file, DISCOVERY_FILE_BYTES, "name the hosts yourself", path)
            return to_text(content, path, "surrogateescape")  # The file's own program accepts any bytes in comments.
        except FileNotFoundError:
            return None
        except PermissionError as error:
            raise MissingPrivilege(
                f"{Path(path).name} cannot be read by this user", subject=path, remedy=f"run as root to read {path}"
            ) from error
        except OSError as error:
            raise Refusal(
                f"{Path(path).name} cannot be read: {error.strerror}", subject=path, remedy=f"check {path}"
            ) from error
        except Rejected as error:
            raise Refusal(error.message, subject=path, remedy=error.remedy) from error

    def matching(self, pattern: str) -> list[str]:
        """Return the files that match a shell pattern, sorted."""
        found = glob.glob(str(self.root / pattern.lstrip("/")))
        return sorted("/" + os.path.relpath(each, self.root) for each in found if os.path.isfile(each))


@dataclass(frozen=True, slots=True)
class Inquiry:
    """The query that is passed to every discovery provider."""

    site: Site = field(default_factory=Site)
    domains: tuple[str, ...] = ()
    """Domains to search in DNS. If empty, the local host's domain is searched."""
    nameservers: tuple[str, ...] = ()
    """Name servers as `ADDRESS` or `ADDRESS:PORT`. If empty, those in resolv.conf are used."""


class Provider(Protocol):
    """A discovery provider: a class registered in the entry point group `raftcluster.discovery`.

    It is constructed without arguments. Other packages can add providers in their metadata:

        [project.entry-points."raftcluster.discovery"]
        inventory = "gateway.inventory:Inventory"
    """

    def find(self, inquiry: Inquiry) -> Found:
        """Return the hosts that this provider knows, with a remark if there are none.

        Must have no side effects and return within seconds. Raises `RaftclusterError` if the source cannot be read. May
        be called from any thread, but not concurrently.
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
            f"there is no provider {name!r:.80}",
            subject=name[:80],
            remedy=f"choose from {', '.join(sorted(installed))}",
        )
    entry = installed[name]
    try:
        provider: Provider = entry.load()()
    except (ImportError, AttributeError, TypeError) as error:  # a bug in another package must not abort discovery
        raise Refusal(
            f"the provider {name} ({entry.value}) cannot be used: {error}",
            subject=name,
            remedy="reinstall the package that provides it, or name other providers with --provider",
        ) from error
    return provider


def _installed() -> dict[str, EntryPoint]:
    return {entry.name: entry for entry in entry_points(group=GROUP)}
