"""Builds the deployment artefact: the running raftcluster and Python, and the wheels of the dependencies.

`own_wheel` packs raftcluster and its engine, and `own_python` the interpreter. pip fetches the other dependencies in
the versions that are installed here. Timestamps are fixed, so the same program, versions and build tools produce the
same hash.
"""

import os
import platform
import re
import shutil
import sys
import sysconfig
import tempfile
from collections.abc import Iterable
from contextlib import suppress
from importlib.metadata import PackageNotFoundError, distribution
from pathlib import Path
from typing import Final

from raftcluster.errors import Refusal, Unavailable
from raftcluster.hosts.installation import own_python, own_wheel
from raftcluster.hosts.installation.artefact import (
    EPOCH,
    GLIBC,
    USE_PREBUILT,
    WHEELS,
    Artefact,
    can_run,
    installed_from,
    list_wheels,
    read,
    seal,
)
from raftcluster.hosts.remote.shell import run
from raftcluster.internal.system.file_status import exists
from raftcluster.internal.system.install_advice import is_installed

EXTRAS: Final = ("cli", "quarantine", "web")
SECONDS: Final = 600.0
_SYSTEMS: Final = (*(f"manylinux_2_{minor}" for minor in range(GLIBC, 16, -1)), "manylinux2014")


def build(folder: Path) -> Artefact:
    """Build an artefact in `folder`, which must be empty or missing. Blocks on pip. Raises `Refusal` on failure.

    If raftcluster is running from an artefact, the result is a copy of that one.
    """
    if exists(folder) and any(folder.iterdir()):
        raise Refusal(
            "the folder is not empty",
            subject=str(folder),
            remedy=f"in place of {folder}, name a folder that does not exist yet",
        )
    folder.mkdir(parents=True, exist_ok=True)
    try:
        if (source := installed_from()) is not None:
            shutil.copytree(read(source).folder / WHEELS, folder / WHEELS)
        else:
            with tempfile.TemporaryDirectory(prefix="raftcluster-build-") as scratch:
                _collect_wheels(folder, Path(scratch))
                _replace_wheels_for_new_systems(folder)
                _run_pip("wheel", "--only-binary=:all:", f"--wheel-dir={scratch}", "patchelf")
                (patchelf,) = Path(scratch).glob("patchelf-*.whl")
                own_python.pack(folder / WHEELS, patchelf, Path(scratch, "python"))
        return seal(folder)
    except BaseException:
        shutil.rmtree(folder / WHEELS, ignore_errors=True)  # A retry would take the rest for a damaged artefact.
        raise


def given_or_built(given: Path | None, folder: Path) -> Artefact:
    """Return the artefact to install: the one at `given`, or else the one that raftcluster is running from.

    If neither is available, a new artefact is built in `folder`.
    """
    source = given or installed_from()
    return read(source) if source is not None else build(folder)


def _collect_wheels(folder: Path, scratch: Path) -> None:
    """Put the wheels of raftcluster, of its dependencies, and of the pip that will install them into `folder`."""
    wanted = [f"{own_wheel.pack(scratch)}[{','.join(EXTRAS)}]", str(own_wheel.pack_engine(scratch)), "pip"]
    constraints = scratch / "constraints.txt"

    def collect(versions: dict[str, str]) -> None:
        constraints.write_text("".join(f"{name}=={version}\n" for name, version in versions.items()), "utf-8")
        _run_pip("wheel", f"--wheel-dir={folder / WHEELS}", f"--constraint={constraints}", *wanted)

    try:
        collect(_installed_versions(own_wheel.requirements(), EXTRAS))
    except Refusal as error:
        if "ResolutionImpossible" not in error.message:
            raise
        # If raftcluster was installed without an extra, another program may have brought an older version of the
        # extra's library.
        collect(_installed_versions(own_wheel.requirements(), extras=()))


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


def _replace_wheels_for_new_systems(folder: Path) -> None:
    """Replace each wheel that needs a newer glibc than hosts may have, if its project has published another.

    Otherwise the artefact still serves newer hosts. The others are refused before they are changed.
    """
    machine = platform.machine()
    options = ["--no-deps", "--only-binary=:all:", f"--dest={folder / WHEELS}"]
    options += [f"--platform={each}_{machine}" for each in _SYSTEMS]
    for wheel in list_wheels(folder):
        if can_run(wheel, machine) and not can_run(wheel, machine, glibc=GLIBC):
            with suppress(Refusal):
                _run_pip("download", *options, f"{wheel.project}=={wheel.version}")
                (folder / WHEELS / wheel.name).unlink()


def _pip_command() -> list[str]:
    """Return the command that runs pip for this Python. An environment that uv has made has no pip of its own."""
    if is_installed("pip"):
        return [sys.executable, "-P", "-m", "pip"]
    # Linux distributions move the wheel out of the standard library.
    folder = sysconfig.get_config_var("WHEEL_PKG_DIR") or Path(sysconfig.get_path("stdlib"), "ensurepip/_bundled")
    if shipped := sorted(Path(folder).glob("pip-*.whl")):
        return [sys.executable, f"{shipped[-1]}/pip"]
    raise Refusal(
        "pip is needed to fetch the libraries for the hosts, and this Python has none",
        subject="pip",
        remedy=f"install pip for {sys.executable} (on Debian and Ubuntu: apt install python3-venv), or {USE_PREBUILT}",
    )


def _run_pip(verb: str, *words: str) -> None:
    options = ["--progress-bar=off", "--no-input", "--disable-pip-version-check"]
    env = {**os.environ, "SOURCE_DATE_EPOCH": EPOCH, "PYTHONHASHSEED": "0"}
    try:
        result = run([*_pip_command(), verb, *options, *words], "", SECONDS, env)
    except Unavailable as error:
        raise Refusal(f"pip: {error.message}", subject="pip", remedy=USE_PREBUILT) from error
    if result.status != 0:
        # pip reports a pinned version that it cannot find as a conflict, and names it only on its standard output.
        missing = ", ".join(re.findall(r"\(constraint\) (\S+)", result.out))
        problem = f"get {missing}, which is installed here" if missing else "build the wheels"
        raise Refusal(f"pip cannot {problem}: {result.complaint}", subject="pip", remedy=USE_PREBUILT)
