"""Builds the deployment artifact: the running raftcluster, and the wheels of its dependencies.

`own_wheel` packs raftcluster and its engine. pip fetches the other dependencies in the versions that are installed
here, or in older ones if those have dropped a Python version that hosts may have. Timestamps are fixed, so the same
program, versions and build tools produce the same hash.
"""

from __future__ import annotations

import os
import platform
import re
import shutil
import sys
import tempfile
from collections.abc import Iterable
from contextlib import suppress
from importlib.metadata import PackageNotFoundError, distribution
from pathlib import Path
from typing import Final

from raftcluster.errors import Refusal, Unavailable
from raftcluster.hosts.installation import own_wheel
from raftcluster.hosts.installation.artefact import (
    EPOCH,
    GLIBC,
    PYTHONS,
    USE_PREBUILT,
    WHEELS,
    Artefact,
    installed_from,
    list_wheels,
    oldest_python,
    read,
    seal,
)
from raftcluster.hosts.remote.facts import PIP_WHEELS, PYTHON
from raftcluster.hosts.remote.shell import run
from raftcluster.internal.reporting.loggers import get_logger
from raftcluster.internal.system.file_status import exists
from raftcluster.internal.system.install_advice import is_installed

log = get_logger("raftcluster.artefact")

EXTRAS: Final = ("cli", "quarantine", "web")
SECONDS: Final = 600.0
_BACKPORTS: Final = ("typing-extensions",)
"""Dependencies that only older Python versions need. pip would omit them when it runs on a newer version."""
_SYSTEMS: Final = (*(f"manylinux_2_{minor}" for minor in range(GLIBC, 16, -1)), "manylinux2014")
_UNFIT: Final = (
    "hosts with Python %d.%d cannot install this artefact (%s); if you have such hosts, install a version of that "
    "library here that has a wheel for them"
)


def build(folder: Path) -> Artefact:
    """Build an artifact in `folder`, which must be empty or missing. Blocks on pip. Raises `Refusal` on failure.

    If raftcluster is running from an artifact, the result is a copy of that one.
    """
    if exists(folder) and any(folder.iterdir()):
        raise Refusal(f"{folder} is not empty", subject=str(folder), remedy="name a folder that does not exist yet")
    folder.mkdir(parents=True, exist_ok=True)
    try:
        if (source := installed_from()) is not None:
            shutil.copytree(read(source).folder / WHEELS, folder / WHEELS)
        else:
            _collect_wheels(folder)
            _add_native_wheels(folder)
        return seal(folder)
    except BaseException:
        shutil.rmtree(folder / WHEELS, ignore_errors=True)  # A retry would take the rest for a damaged artifact.
        raise


def given_or_built(given: Path | None, folder: Path) -> Artefact:
    """Return the artifact to install: the one at `given`, or else the one that raftcluster is running from.

    If neither is available, a new artifact is built in `folder`.
    """
    source = given or installed_from()
    return read(source) if source is not None else build(folder)


def _collect_wheels(folder: Path) -> None:
    """Put the wheels of raftcluster and of its dependencies for this Python into `folder`."""
    with tempfile.TemporaryDirectory(prefix="raftcluster-build-") as temporary:
        program = f"{own_wheel.pack(Path(temporary))}[{','.join(EXTRAS)}]"
        wanted = [program, str(own_wheel.pack_engine(Path(temporary))), *_BACKPORTS]
        constraints = Path(temporary) / "constraints.txt"

        def collect(versions: dict[str, str]) -> None:
            constraints.write_text("".join(f"{name}=={version}\n" for name, version in versions.items()))
            _run_pip("wheel", f"--wheel-dir={folder / WHEELS}", f"--constraint={constraints}", *wanted)

        try:
            collect(_installed_versions([*own_wheel.requirements(), *_BACKPORTS], EXTRAS))
        except Refusal as error:
            if "ResolutionImpossible" not in error.message:
                raise
            # If raftcluster was installed without an extra, another program may have brought an older version of the
            # extra's library.
            collect(_installed_versions(own_wheel.requirements(), extras=()))
        if older := _versions_for_oldest_python(folder, program, Path(temporary)):
            shutil.rmtree(folder / WHEELS)
            collect(older)


def _versions_for_oldest_python(folder: Path, program: str, scratch: Path) -> dict[str, str]:
    """Return versions of all libraries that support the oldest Python, and are no newer than those in `folder`.

    The result is empty if the wheels in `folder` support it already, or if the index has no such versions.
    """
    if all(oldest_python(each) <= PYTHON for each in (folder / WHEELS).iterdir()):
        return {}
    ceilings = scratch / "ceilings.txt"
    ceilings.write_text("".join(f"{each.project}<={each.version}\n" for each in list_wheels(folder)))
    try:
        # A library that is published as source has a wheel only in `folder`.
        _download(PYTHON, scratch, f"--find-links={folder / WHEELS}", f"--constraint={ceilings}", program, *_BACKPORTS)
    except Refusal:
        return {}  # The artifact still serves newer hosts, and `_add_native_wheels` warns about the others.
    return {each.project: each.version for each in list_wheels(scratch)}


def _installed_versions(requirements: Iterable[str], extras: Iterable[str]) -> dict[str, str]:
    """Return the versions that this process would import of the `requirements`, and of all that those require.

    Unrelated packages are left out, because those of a Linux distribution may have versions that pip rejects.
    """
    versions: dict[str, str] = {}
    pending = [(text, extras) for text in requirements]
    while pending:
        text, wanted = pending.pop()
        name = re.split(r"[^\w.-]", text)[0]
        extra = re.search(r"""extra *== *["'](.+?)["']""", text)
        if name in versions or (extra is not None and extra[1] not in wanted):
            continue
        with suppress(PackageNotFoundError):
            installed = distribution(name)
            versions[name] = installed.version
            pending += [(each, ()) for each in installed.requires or []]
    return versions


def _add_native_wheels(folder: Path) -> None:
    """Download published wheels of the native dependencies for each supported Python version.

    Host-specific wheels that the downloads supersede are deleted. A version that cannot be served gets only a warning,
    because the hosts may all have other versions. A host that has this one is refused before it is changed.
    """
    built = [each for each in list_wheels(folder) if not each.name.endswith("-any.whl")]
    for python in PYTHONS:
        complaint = ""
        try:
            _download(python, folder, "--no-deps", *(f"{each.project}=={each.version}" for each in built))
        except Refusal as error:
            # With constraints, pip ends with a line that names no library.
            errors = error.message.partition(" ERROR: ResolutionImpossible")[0]
            complaint = errors.rpartition("ERROR: ")[2]
        if unfit := Artefact(folder, list_wheels(folder)).unfit(python):
            log.warning(_UNFIT, *python, complaint or f"{unfit[0]} needs a newer Python")
    replaced = {each.project for each in list_wheels(folder) if each not in built and each.fits(sys.version_info[:2])}
    for each in built:
        if each.project in replaced and "manylinux" in each.name and not any(tag in each.name for tag in _SYSTEMS):
            (folder / WHEELS / each.name).unlink()


def _download(python: tuple[int, int], folder: Path, *words: str) -> None:
    """Download published wheels for hosts with this Python version into the artifact in `folder`."""
    target = [f"--python-version={python[0]}.{python[1]}"]
    target += [f"--platform={each}_{platform.machine()}" for each in _SYSTEMS]
    _run_pip("download", "--only-binary=:all:", f"--dest={folder / WHEELS}", *target, *words)


def _pip_command() -> list[str]:
    """Return the command that runs pip for this Python. An environment that uv has made has no pip of its own."""
    if is_installed("pip"):
        return [sys.executable, "-P", "-m", "pip"]
    if shipped := run([sys.executable, "-I", "-c", f"{PIP_WHEELS}print(*wheels[-1:])"], "", SECONDS).out.strip():
        return [sys.executable, f"{shipped}/pip"]
    raise Refusal(
        f"pip is needed to fetch the libraries for the hosts, and {sys.executable} has none",
        subject="pip",
        remedy=f"install pip (on Debian and Ubuntu: apt install python3-venv), or {USE_PREBUILT}",
    )


def _run_pip(verb: str, *words: str) -> None:
    options = ["--progress-bar=off", "--no-input", "--disable-pip-version-check"]
    env = {**os.environ, "SOURCE_DATE_EPOCH": EPOCH, "PYTHONHASHSEED": "0"}
    if not is_installed("wheel"):
        # A library may have no wheel for this platform. Before 23.1, pip then uses `wheel` even if that is missing.
        env["PIP_USE_PEP517"] = "1"
    try:
        result = run([*_pip_command(), verb, *options, *words], "", SECONDS, env)
    except Unavailable as error:
        raise Refusal(f"pip: {error.message}", subject="pip", remedy=USE_PREBUILT) from error
    if result.status != 0:
        # pip reports a pinned version that it cannot find as a conflict, and names it only on its standard output.
        missing = ", ".join(re.findall(r"\(constraint\) (\S+)", result.out))
        problem = f"get {missing}, which is installed here" if missing else "build the wheels"
        raise Refusal(f"pip cannot {problem}: {result.complaint}", subject="pip", remedy=USE_PREBUILT)
