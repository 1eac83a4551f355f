"""The deployment artifact: a wheelhouse with this package and all its dependencies, identified by one hash.

    FOLDER/SHA256SUMS       for `sha256sum -c`; its own SHA-256 is the artifact's hash
    FOLDER/wheels/*.whl

Equal hashes mean identical software: a host verifies the artifact's hash and the wheels' checksums before it runs
anything from the artifact, and installs only from these files. A wheel with native code usually supports a single
Python version, so a dependency with native code usually has one wheel for each of `PYTHONS`.

`build` runs pip, pinned to the locally installed package versions. For a checkout (`pip install --editable`), it builds
from a copy of the sources to keep the checkout clean. Timestamps are fixed, so the same sources and versions produce
the same hash. A build from a checkout includes the C extension in use, unless that extension is stale. The extension
works with every supported Python version.
"""

from __future__ import annotations

import hashlib
import json
import logging
import os
import platform
import re
import shutil
import sys
import tempfile
from contextlib import suppress
from dataclasses import dataclass
from importlib.util import find_spec
from pathlib import Path
from typing import TYPE_CHECKING, Final
from urllib.parse import unquote, urlsplit

from raftcluster import native
from raftcluster.errors import Refusal, Rejected, Unavailable
from raftcluster.hosts.remote.shell import run
from raftcluster.internal.arguments import read_limited
from raftcluster.internal.limits import MIB
from raftcluster.internal.system.file_status import exists, is_dir, is_file, is_symlink
from raftcluster.native.sources import checksum
from raftcluster.storage.directory import open_file

if TYPE_CHECKING:
    from importlib.metadata import Distribution

ARTEFACT_BYTES: Final = 256 * MIB
"""Maximum total size of the wheels. They are held in memory while being sent to a host."""
ARTEFACT_SUMS_BYTES: Final = 1 * MIB
"""Maximum size of the checksum file, enough for about 6,000 wheels."""


log = logging.getLogger("raftcluster.artefact")

SUMS: Final = "SHA256SUMS"
WHEELS: Final = "wheels"
PACKAGE: Final = "raftcluster"
EXTRAS: Final = "cli,quarantine,web"
SECONDS: Final = 600.0
EPOCH: Final = "315532800"
"""The fixed timestamp for files in wheels: the earliest that a zip file can represent."""
PYTHONS: Final = ((3, 11), (3, 12), (3, 13), (3, 14))
"""The Python versions supported on target hosts, regardless of which one builds the artifact."""
GLIBC: Final = 28
"""Minor version of the oldest glibc supported on target hosts (that of Red Hat 8)."""
_BACKPORTS: Final = ("typing-extensions",)
"""Dependencies that only older Python versions need. pip would omit them when it runs on a newer version."""
_USE_PREBUILT: Final = (
    "run `raftcluster artefact FOLDER` where pip can reach a package index, and pass --artefact FOLDER"
)
_REBUILD: Final = "rebuild it: raftcluster artefact FOLDER"
_SOURCES: Final = ("pyproject.toml", "README.md", "LICENSE", "raftcluster", "storage", "transport", "cli")
_NAME: Final = re.compile(
    r"(?P<project>[A-Za-z0-9._]+)-(?P<version>[A-Za-z0-9._+!]+)(-\d[^-]*)?-(?P<tag>[^-]+)-(?P<abi>[^-]+)-[^-]+\.whl"
)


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
        """Return whether this CPython version can install the wheel. The platform tag is not checked."""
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
        served = {each.project for each in self.wheels if each.fits(python)}
        return [each.name for each in self.wheels if each.project not in served]

    def file(self, wheel: Wheel) -> Path:
        return self.folder / WHEELS / wheel.name


def seal(folder: Path) -> Artefact:
    """Write SHA256SUMS for the wheels in `folder`, and return the artifact. May raise `Refusal` or `OSError`."""
    (folder / SUMS).write_text(Artefact(folder, _wheels(folder)).sums)
    return read(folder)


def read(folder: Path) -> Artefact:
    """Read and verify the artifact in `folder`. Raises `Refusal` if it is invalid or was modified."""

    def invalid(reason: str) -> Refusal:
        return Refusal(f"{folder} {reason}", subject=str(folder), remedy=_REBUILD)

    try:
        text = _content(folder / SUMS, ARTEFACT_SUMS_BYTES).decode()
        artefact = Artefact(folder, _wheels(folder))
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


def build(folder: Path) -> Artefact:
    """Build an artifact in `folder`, which must be empty or missing. Blocks on pip. Raises `Refusal` on failure."""
    from importlib.metadata import (
        PackageNotFoundError,
        distribution,
        distributions,
    )  # Slow, and a node does not need it.

    if exists(folder) and any(folder.iterdir()):
        raise Refusal(f"{folder} is not empty", subject=str(folder), remedy="name a folder that does not exist yet")
    try:
        installed = distribution(PACKAGE)
    except PackageNotFoundError as error:
        raise Refusal(
            f"{PACKAGE} is running without being installed: its version is unknown",
            subject=PACKAGE,
            remedy=f"install it, or {_USE_PREBUILT}",
        ) from error
    with tempfile.TemporaryDirectory(prefix="raftcluster-build-") as temporary:
        checkout = _checkout(installed)
        if checkout is not None:
            requirement = f"{_copy(checkout, Path(temporary) / 'source')}[{EXTRAS}]"
        else:
            requirement = f"{PACKAGE}[{EXTRAS}]=={installed.version}"
        versions = {each.metadata["Name"]: each.version for each in distributions()}
        constraints = Path(temporary) / "constraints.txt"
        constraints.write_text(
            "".join(f"{name}=={versions[name]}\n" for name in versions if name not in (None, PACKAGE))
        )
        folder.mkdir(parents=True, exist_ok=True)
        _run_pip(
            "wheel", "--wheel-dir", str(folder / WHEELS), "--constraint", str(constraints), requirement, *_BACKPORTS
        )
    _add_native_wheels(folder)
    return seal(folder)


def given_or_built(given: Path | None, folder: Path) -> Artefact:
    """Return the artifact to install: the one at `given`, or else the one that raftcluster is running from.

    If neither is available, a new artifact is built in `folder`.
    """
    source = given or installed_from()
    return read(source) if source is not None else build(folder)


def _add_native_wheels(folder: Path) -> None:
    """Download published wheels of the native dependencies for each supported Python version.

    Host-specific wheels that the downloads supersede are deleted.
    """
    built = [each for each in _wheels(folder) if not each.name.endswith("-any.whl")]
    systems = [*(f"manylinux_2_{minor}" for minor in range(GLIBC, 16, -1)), "manylinux2014"]
    words = ["--no-deps", "--only-binary=:all:", f"--dest={folder / WHEELS}"]
    words += [f"--platform={each}_{platform.machine()}" for each in systems]
    words += [f"{each.project}=={each.version}" for each in built]
    for major, minor in PYTHONS:
        with suppress(Refusal):  # the other versions still work, and a host with this one gets an error
            _run_pip("download", f"--python-version={major}.{minor}", *words)
    replaced = {each.project for each in _wheels(folder) if each not in built and each.fits(sys.version_info[:2])}
    for each in built:
        if each.project in replaced and "manylinux" in each.name and not any(tag in each.name for tag in systems):
            (folder / WHEELS / each.name).unlink()


def _wheels(folder: Path) -> tuple[Wheel, ...]:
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


def _parse(name: str) -> re.Match[str]:
    match = _NAME.fullmatch(name)
    if match is None:
        raise Refusal(f"{name} is not a wheel", subject=name, remedy="remove it from the wheelhouse")
    return match


def _checkout(installed: Distribution) -> Path | None:
    """Return the source directory that the package was installed from, if any. Raises `Refusal` if it is gone."""
    origin = json.loads(installed.read_text("direct_url.json") or "{}")
    if "dir_info" not in origin:
        return None
    path = Path(unquote(urlsplit(origin["url"]).path))
    if not is_file(path / "pyproject.toml"):  # A package of this name on an index may be a different program.
        text = f"{PACKAGE} was installed from {path}, which is gone"
        raise Refusal(text, subject=str(path), remedy=f"restore the sources there, or {_USE_PREBUILT}")
    return path


def _copy(checkout: Path, target: Path) -> Path:
    """Copy the sources needed to build the wheel to `target`, and return `target`.

    The symlinks that exist for static analysis tools are omitted. The C extension in use is included if it was built
    from these sources.
    """

    def ignored(folder: str, names: list[str]) -> set[str]:
        return {each for each in names if each.endswith(("__pycache__", ".so")) or is_symlink(Path(folder) / each)}

    target.mkdir()
    for name in _SOURCES:
        source = checkout / name
        if is_dir(source):
            shutil.copytree(source, target / name, ignore=ignored)
        elif exists(source):
            shutil.copyfile(source, target / name)
    folder = target / PACKAGE / "native"
    built = native.EXTENSION
    if built is not None and checksum(folder) == built.CHECKSUM:  # The target host cannot detect a stale build.
        shutil.copyfile(built.__file__, folder / Path(built.__file__).name)
    else:
        log.warning("this release has no C extension, since none is in use here: %s", native.COST)
    return target


def _run_pip(verb: str, *words: str) -> None:
    options = ["--quiet", "--no-input", "--disable-pip-version-check"]
    env = {**os.environ, "SOURCE_DATE_EPOCH": EPOCH, "PYTHONHASHSEED": "0"}
    if find_spec("wheel") is None:
        # pysyncobj is published as source. Before 23.1, pip builds it with the package `wheel` even if that is missing.
        env["PIP_USE_PEP517"] = "1"
    try:
        result = run([sys.executable, "-m", "pip", verb, *options, *words], "", SECONDS, env)
    except Unavailable as error:
        raise Refusal(f"pip: {error.message}", subject="pip", remedy=_USE_PREBUILT) from error
    if result.status != 0:
        raise Refusal(f"pip cannot build the wheels: {result.complaint}", subject="pip", remedy=_USE_PREBUILT)
