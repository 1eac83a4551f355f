"""The deployment artefact: a wheelhouse with this package, its dependencies and Python, identified by one hash.

    FOLDER/SHA256SUMS               for `sha256sum -c`; its own SHA-256 is the artefact's hash
    FOLDER/wheels/*.whl
    FOLDER/wheels/python-*.tar.gz   the interpreter, with the tags of a wheel in its name

Equal hashes mean identical software: a host verifies the artefact's hash and the files' checksums before it runs
anything from the artefact, and installs only from these files.

`artefact_build` makes an artefact.
"""

import hashlib
import re
import sys
import zipfile
from contextlib import suppress
from dataclasses import dataclass
from fnmatch import fnmatch
from pathlib import Path
from typing import Final

from raftcluster import native
from raftcluster.errors import Refusal, Rejected
from raftcluster.internal.arguments import read_limited
from raftcluster.internal.limits import MIB
from raftcluster.internal.system.file_status import is_dir, is_file
from raftcluster.storage.directory import open_file

ARTEFACT_BYTES: Final = 256 * MIB
"""Maximum total size of the wheels. They are held in memory while being sent to a host."""
ARTEFACT_SUMS_BYTES: Final = 1 * MIB
"""Maximum size of the checksum file, enough for about 6,000 wheels."""

EPOCH: Final = "315532800"
"""The fixed timestamp for files in wheels: the earliest that a zip file can represent."""
SUMS: Final = "SHA256SUMS"
WHEELS: Final = "wheels"
PACKAGE: Final = "raftcluster"
PYTHON: Final = "python"
"""The project name of the interpreter's archive."""
NO_EXTENSION: Final = f"the artefact has no C extension: {native.COST}"
GLIBC: Final = 28
"""Minor version of the oldest glibc supported on target hosts (that of Red Hat 8)."""
USE_PREBUILT: Final = (
    "run `raftcluster artefact FOLDER` where pip can reach a package index, and pass --artefact FOLDER"
)
_REBUILD: Final = "build a new one in an empty folder: `raftcluster artefact FOLDER`"
_NAME: Final = re.compile(
    r"(?P<project>[A-Za-z0-9._]+)-(?P<version>[A-Za-z0-9._+!]+)(-\d[^-]*)?-(?P<tag>[^-]+)-(?P<abi>[^-]+)"
    r"-(?P<platform>[^-]+)\.(whl|tar\.gz)"
)


@dataclass(frozen=True, slots=True)
class Wheel:
    """One file in an artefact: a wheel, or the archive of the interpreter, whose project is `python`."""

    name: str
    sha256: str
    size: int

    @property
    def project(self) -> str:
        """The wheel's normalized project name."""
        return _parse(self.name)["project"].lower().replace("_", "-")

    @property
    def version(self) -> str:
        return _parse(self.name)["version"]


@dataclass(frozen=True, slots=True)
class Artefact:
    """A verified wheelhouse: a directory with the wheels of raftcluster and all its dependencies, and Python."""

    folder: Path
    """The directory that contains `SHA256SUMS` and `wheels`."""
    wheels: tuple[Wheel, ...]
    """The wheels and the archive of the interpreter, sorted by their file names."""

    @property
    def sums(self) -> str:
        """The content of the file `SHA256SUMS`."""
        return "".join(f"{each.sha256}  {each.name}\n" for each in self.wheels)

    @property
    def hash(self) -> str:
        """The SHA-256 of `sums` in hexadecimal. Wheelhouses with the same hash contain the same software."""
        return hashlib.sha256(self.sums.encode()).hexdigest()

    @property
    def id(self) -> str:
        """The first 16 digits of the hash, used as the name of the release directory on a host."""
        return self.hash[:16]

    @property
    def version(self) -> str:
        """The version of raftcluster in this wheelhouse."""
        return next(each.version for each in self.wheels if each.project == PACKAGE)

    @property
    def size(self) -> int:
        """The total size of the wheels, in bytes."""
        return sum(each.size for each in self.wheels)

    def file(self, wheel: Wheel) -> Path:
        """Return the path of one of the `wheels`."""
        return self.folder / WHEELS / wheel.name


def has_python(artefact: Artefact) -> bool:
    """Return whether `artefact` carries its interpreter. Those of release 2.0 do not."""
    return any(each.project == PYTHON for each in artefact.wheels)


def has_extension(artefact: Artefact) -> bool:
    """Return whether hosts that install `artefact` get the C extension."""
    (wheel,) = (each for each in artefact.wheels if each.project == PACKAGE)
    with suppress(OSError, zipfile.BadZipFile), zipfile.ZipFile(artefact.file(wheel)) as archive:
        return any(fnmatch(name, f"{PACKAGE}/native/extension.*.so") for name in archive.namelist())
    return False  # The installation reports an unreadable wheel.


def can_run(wheel: Wheel, architecture: str, *, is_musl: bool = False, glibc: int | None = None) -> bool:
    """Return whether `wheel` is for such a host. `glibc` is the minor version of the host's glibc, if that is known."""
    systems = r"musllinux\w+" if is_musl else r"manylinux(?:\d+|_2_(?P<glibc>\d+))"
    usable = re.compile(rf"any|(?:linux|{systems})_{re.escape(architecture)}")
    matches = filter(None, map(usable.fullmatch, _parse(wheel.name)["platform"].split(".")))
    return any(glibc is None or int(each.groupdict().get("glibc") or 0) <= glibc for each in matches)


def seal(folder: Path) -> Artefact:
    """Write SHA256SUMS for the wheels in `folder`, and return the artefact. May raise `Refusal` or `OSError`."""
    (folder / SUMS).write_text(Artefact(folder, list_wheels(folder)).sums, encoding="utf-8")
    return read(folder)


def read(folder: Path) -> Artefact:
    """Read and verify the artefact in `folder`. Raises `Refusal` if it is invalid or was modified."""

    def invalid(reason: str) -> Refusal:
        return Refusal(f"the artefact {reason}", subject=str(folder), remedy=f"in place of {folder}, {_REBUILD}")

    try:
        text = _content(folder / SUMS, ARTEFACT_SUMS_BYTES).decode()
        artefact = Artefact(folder, list_wheels(folder))
    except OSError as error:
        raise invalid(f"is not a wheelhouse: {Path(error.filename or SUMS).name}: {error.strerror}") from error
    except UnicodeDecodeError as error:
        raise invalid(f"is not a wheelhouse: {SUMS}: {error}") from error
    if artefact.sums != text:
        differing = {line.rpartition(" ")[2] for line in {*text.splitlines()} ^ {*artefact.sums.splitlines()}}
        raise invalid(f"does not match its checksums: {', '.join(sorted(differing)) or f'the order in {SUMS}'}")
    projects = [each.project for each in artefact.wheels]
    releases = {(each.project, each.version) for each in artefact.wheels}
    if projects.count(PACKAGE) != 1 or len(set(projects)) != len(releases):
        raise invalid(f"must have exactly one wheel of {PACKAGE}, and only one version of each other project")
    return artefact


def installed_from() -> Path | None:
    """Return the artefact directory from which a push or the Debian package installed the running raftcluster.

    Returns None if raftcluster was installed some other way.
    """
    folder = Path(sys.prefix).parent
    return folder if is_file(folder / SUMS) and is_dir(folder / WHEELS) else None


def running() -> str:
    """Return the hash of the artefact that raftcluster is running from, without verifying the wheels.

    Returns "" if raftcluster was not installed from an artefact.
    """
    folder = installed_from()
    return "" if folder is None else hashlib.sha256((folder / SUMS).read_bytes()).hexdigest()


def list_wheels(folder: Path) -> tuple[Wheel, ...]:
    """Return the wheels of the artefact in `folder`, which need not be sealed yet."""
    files = sorted((folder / WHEELS).iterdir())
    if sum(each.stat().st_size for each in files) > ARTEFACT_BYTES:
        raise Refusal(
            f"the artefact has more than {ARTEFACT_BYTES} bytes",
            subject=str(folder),
            remedy=f"remove the wheels that {PACKAGE} does not need from {folder / WHEELS}",
        )
    found = []
    for file in files:
        _parse(file.name)
        data = _content(file, ARTEFACT_BYTES)
        found.append(Wheel(file.name, hashlib.sha256(data).hexdigest(), len(data)))
    return tuple(found)


def _content(file: Path, most: int) -> bytes:
    """Read an artefact file of at most `most` bytes. May raise `Refusal` or `OSError`."""
    with open_file(file) as opened:
        try:
            return read_limited(opened, most, _REBUILD, str(file))
        except Rejected as error:
            raise Refusal(error.message, subject=str(file), remedy=error.remedy) from error


def _parse(name: str) -> re.Match[str]:
    match = _NAME.fullmatch(name)
    if match is None or name.endswith(".whl") == (match["project"] == PYTHON):
        raise Refusal(f"{name} is not a wheel", subject=name, remedy="remove it from the wheelhouse")
    return match
