"""The deployment artifact: a wheelhouse with this package and all its dependencies, identified by one hash.

    FOLDER/SHA256SUMS       for `sha256sum -c`; its own SHA-256 is the artifact's hash
    FOLDER/wheels/*.whl

Equal hashes mean identical software: a host verifies the artifact's hash and the wheels' checksums before it runs
anything from the artifact, and installs only from these files. A wheel with native code usually supports a single
Python version, so a dependency with native code usually has one wheel for each of `PYTHONS`.

`artefact_build` makes an artifact.
"""

from __future__ import annotations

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
from raftcluster.internal.limits import KIB, MIB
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
EXTENSION_FILE: Final = f"{PACKAGE}/native/extension.abi3.so"
"""The C extension in the wheel of raftcluster, under the only name that all supported Python versions look for."""
NO_EXTENSION: Final = f"the artefact has no C extension: {native.COST}"
PYTHONS: Final = ((3, 11), (3, 12), (3, 13), (3, 14), (3, 15))
"""The Python versions supported on target hosts, regardless of which one builds the artifact."""
GLIBC: Final = 28
"""Minor version of the oldest glibc supported on target hosts (that of Red Hat 8)."""
USE_PREBUILT: Final = (
    "run `raftcluster artefact FOLDER` where pip can reach a package index, and pass --artefact FOLDER"
)
_REBUILD: Final = "build a new one in an empty folder: raftcluster artefact FOLDER"
_NAME: Final = re.compile(
    r"(?P<project>[A-Za-z0-9._]+)-(?P<version>[A-Za-z0-9._+!]+)(-\d[^-]*)?-(?P<tag>[^-]+)-(?P<abi>[^-]+)"
    r"-(?P<platform>[^-]+)\.whl"
)
_LOWER_BOUND: Final = re.compile(rb"^Requires-Python:.*?(?:>=?|~=) *(\d{1,4})\.(\d{1,4})", re.MULTILINE)
_MEMBER_BYTES: Final = 64 * KIB
"""How much is read of a file in a wheel, which is enough for the header of its metadata."""


@dataclass(frozen=True, slots=True)
class Wheel:
    """One wheel file in an artifact."""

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

    def fits(self, python: tuple[int, int]) -> bool:
        """Return whether the wheel's tags allow this CPython version. The platform tag is not checked."""
        parts = _parse(self.name)
        for tag in parts["tag"].split("."):
            if tag in (f"py{python[0]}", f"py{python[0]}{python[1]}", f"cp{python[0]}{python[1]}"):
                return True
            built = re.fullmatch(rf"cp{python[0]}(\d+)", tag)
            if built is not None and "abi3" in parts["abi"].split(".") and int(built[1]) <= python[1]:
                return True
        return False


@dataclass(frozen=True, slots=True)
class Artefact:
    """A verified wheelhouse: a directory with the wheels of raftcluster and all its dependencies."""

    folder: Path
    """The directory that contains `SHA256SUMS` and `wheels`."""
    wheels: tuple[Wheel, ...]
    """The wheels, sorted by their file names."""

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

    def unfit(self, python: tuple[int, int]) -> list[str]:
        """Return the wheel file names of all projects that have no wheel for the given CPython version.

        `python` is a version such as `(3, 11)`. An empty list means that this version can install the wheelhouse.
        """
        tagged = [each for each in self.wheels if each.fits(python)]
        served = {each.project for each in tagged if oldest_python(self.file(each)) <= python}
        return [each.name for each in self.wheels if each.project not in served]

    def file(self, wheel: Wheel) -> Path:
        """Return the path of one of the `wheels`."""
        return self.folder / WHEELS / wheel.name


def oldest_python(wheel: Path) -> tuple[int, int]:
    """Return the lower bound of a wheel's `Requires-Python`, which its tags need not reflect."""
    bound = _LOWER_BOUND.search(_read_member(wheel, "*.dist-info/METADATA"))
    return (int(bound[1]), int(bound[2])) if bound else (3, 0)


def has_extension(artefact: Artefact) -> bool:
    """Return whether hosts that install `artefact` get the C extension."""
    return any(_read_member(artefact.file(each), EXTENSION_FILE) for each in artefact.wheels if each.project == PACKAGE)


def foreign_platform(artefact: Artefact, architecture: str, *, is_musl: bool) -> str:
    """Return the platform tag of a library that has no wheel for such a host, or "" if every library has one."""
    usable = re.compile(rf"any|(linux|{'musllinux' if is_musl else 'manylinux'}\w+)_{re.escape(architecture)}")
    tags = [(each.project, tag) for each in artefact.wheels for tag in _parse(each.name)["platform"].split(".")]
    served = {project for project, tag in tags if usable.fullmatch(tag)}
    return next((tag for project, tag in tags if project not in served), "")


def seal(folder: Path) -> Artefact:
    """Write SHA256SUMS for the wheels in `folder`, and return the artifact. May raise `Refusal` or `OSError`."""
    (folder / SUMS).write_text(Artefact(folder, list_wheels(folder)).sums)
    return read(folder)


def read(folder: Path) -> Artefact:
    """Read and verify the artifact in `folder`. Raises `Refusal` if it is invalid or was modified."""

    def invalid(reason: str) -> Refusal:
        return Refusal(f"{folder} {reason}", subject=str(folder), remedy=_REBUILD)

    try:
        text = _content(folder / SUMS, ARTEFACT_SUMS_BYTES).decode()
        artefact = Artefact(folder, list_wheels(folder))
    except (OSError, UnicodeDecodeError) as error:
        raise invalid(f"is not a wheelhouse: {error}") from error
    if artefact.sums != text:
        differing = {line.rpartition(" ")[2] for line in {*text.splitlines()} ^ {*artefact.sums.splitlines()}}
        raise invalid(f"does not match its checksums: {', '.join(sorted(differing)) or f'the order in {SUMS}'}")
    projects = [each.project for each in artefact.wheels]
    releases = {(each.project, each.version) for each in artefact.wheels}
    if projects.count(PACKAGE) != 1 or len(set(projects)) != len(releases):
        raise invalid(f"must have exactly one wheel of {PACKAGE}, and only one version of each other project")
    return artefact


def installed_from() -> Path | None:
    """Return the artifact directory from which a push or the Debian package installed the running raftcluster.

    Returns None if raftcluster was installed some other way.
    """
    folder = Path(sys.prefix).parent
    return folder if is_file(folder / SUMS) and is_dir(folder / WHEELS) else None


def running() -> str:
    """Return the hash of the artifact that raftcluster is running from, without verifying the wheels.

    Returns "" if raftcluster was not installed from an artifact.
    """
    folder = installed_from()
    return "" if folder is None else hashlib.sha256((folder / SUMS).read_bytes()).hexdigest()


def list_wheels(folder: Path) -> tuple[Wheel, ...]:
    """Return the wheels of the artifact in `folder`, which need not be sealed yet."""
    files = sorted((folder / WHEELS).iterdir())
    if sum(each.stat().st_size for each in files) > ARTEFACT_BYTES:
        raise Refusal(
            f"{folder / WHEELS} has more than {ARTEFACT_BYTES} bytes",
            subject=str(folder),
            remedy=f"remove the wheels that {PACKAGE} does not need",
        )
    found = []
    for file in files:
        _parse(file.name)
        data = _content(file, ARTEFACT_BYTES)
        found.append(Wheel(file.name, hashlib.sha256(data).hexdigest(), len(data)))
    return tuple(found)


def _content(file: Path, most: int) -> bytes:
    """Read an artifact file of at most `most` bytes. May raise `Refusal` or `OSError`."""
    with open_file(file) as opened:
        try:
            return read_limited(opened, most, _REBUILD, str(file))
        except Rejected as error:
            raise Refusal(error.message, subject=str(file), remedy=_REBUILD) from error


def _read_member(wheel: Path, pattern: str) -> bytes:
    """Return the beginning of the wheel's file that matches `pattern`, or nothing if there is none.

    Nothing is also returned for an unreadable wheel, which the installation reports.
    """
    # Each compression method has its own errors, and zipfile raises yet others for an unknown method or for encryption.
    with suppress(Exception), zipfile.ZipFile(wheel) as archive:
        for name in archive.namelist():
            if fnmatch(name, pattern):
                with archive.open(name) as member:
                    return member.read(_MEMBER_BYTES)
    return b""


def _parse(name: str) -> re.Match[str]:
    match = _NAME.fullmatch(name)
    if match is None:
        raise Refusal(f"{name} is not a wheel", subject=name, remedy="remove it from the wheelhouse")
    return match
