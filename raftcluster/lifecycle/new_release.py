"""Gives a newly installed release the operator's libraries, and refuses it if it cannot replace the active one.

The Debian package and `push` run this as root with the new release's Python, before they switch to it or stop a node:

    RELEASE/venv/bin/python -I -m raftcluster.lifecycle.new_release DIRECTORY

The libraries are in a virtual environment of their own, which `hosts.installation.paths` shows. A release searches it
after its own packages, so the node always runs with the versions that it came with.
"""

import os
import platform
import pwd
import re
import site
import subprocess
import sys
import venv
from collections.abc import Iterable
from contextlib import suppress
from importlib.metadata import Distribution, distributions
from pathlib import Path
from typing import Final

from raftcluster.errors import Refusal
from raftcluster.internal.system.file_status import is_dir
from raftcluster.internal.system.launcher import lock_holder
from raftcluster.lifecycle.service_file import service_setting, service_variables

_LOAD_SECONDS: Final = 240
"""As long as the unit gives a node to start."""
_LOAD_APP: Final = """
import sys
from raftcluster.errors import RaftclusterError
from raftcluster.lifecycle.app import app_arguments
try:
    app_arguments(sys.argv[1])
except RaftclusterError as error:
    sys.exit(error.message)
"""
_DESCRIBE_PYTHON: Final = "import platform, sys; print(platform.python_version(), *sys.path, sep='\\n')"


def prepare(directory: Path) -> None:
    """Prepare the running release for the node in `directory`. Raises `Refusal` if the active release must stay."""
    release = Path(sys.prefix).parent
    prefix = release.parent.parent
    libraries = _connect_libraries(prefix / "libraries" / f"python{sys.version_info.major}.{sys.version_info.minor}")
    active = (prefix / "current").resolve()
    if active == release.resolve():
        return
    if is_dir(active / "python"):
        command = [f"{active}/venv/bin/python", "-I", "-c", _DESCRIBE_PYTHON]
        described = subprocess.run(command, stdout=subprocess.PIPE).stdout
        version, *folders = os.fsdecode(described).splitlines() or [""]  # A broken release must stay replaceable.
        if version and version != platform.python_version():
            sys.stdout.write(f"the new release has Python {platform.python_version()} in place of {version}\n")
        _check_libraries(folders, [*sys.path, *libraries])
    _check_app(directory, prefix)


def _connect_libraries(environment: Path) -> list[str]:
    """Let this release import from `environment`, and let its pip install there. Return the folders to import from."""
    # The environment borrows the interpreter of the newest release, because older ones get deleted.
    for link in filter(os.path.islink, list(environment.glob("bin/*"))):
        link.unlink()
    venv.create(environment, symlinks=True)
    own, theirs = site.getsitepackages([sys.prefix]), site.getsitepackages([str(environment)])
    # pip must see the release's packages, or it would fetch a library's dependency on raftcluster from an index.
    Path(theirs[0], "raftcluster.pth").write_text("".join(f"{each}\n" for each in own), "utf-8")
    # Unlike a plain path, this call also follows the libraries' own .pth files, as of an editable installation.
    lines = [f"import site; site.addsitedir({each!a})\n" for each in theirs]
    Path(own[0], "libraries.pth").write_text("".join(lines), "utf-8")
    Path(sys.prefix, "pip.conf").write_text(f"[global]\npython = {environment}/bin/python\n", "utf-8")
    return theirs


def _check_libraries(old_folders: list[str], new_folders: list[str]) -> None:
    """Raise `Refusal` if the upgrade would lose a library that the operator has installed.

    That happens if it is inside the active release, or was installed for another version of Python. Loading the
    application would not show a library that it imports later, or that another program needs.
    """
    found = _by_name(distributions(path=new_folders))
    needed = _by_name(each for each in distributions(path=old_folders) if not _came_with_release(each))
    if lost := [f"{name} {each.version}" for name, each in sorted(needed.items()) if name not in found]:
        # The remedy has no names, because one from a private source may belong to another project in pip's index.
        raise Refusal(
            f"the new release lacks libraries that were installed for the active one: {', '.join(lost)}",
            subject="libraries",
            remedy=f"install them again with {sys.executable} -m pip, or uninstall those that nothing needs",
        )


def _by_name(libraries: Iterable[Distribution]) -> dict[str, Distribution]:
    return {re.sub(r"[-_.]+", "-", each.name).lower(): each for each in libraries}


def _came_with_release(library: Distribution) -> bool:
    # The wheels themselves cannot tell, because dpkg has deleted those of the active release by now.
    return re.search(r"/releases/\w+/wheels/", library.read_text("direct_url.json") or "") is not None


def _check_app(directory: Path, prefix: Path) -> None:
    """Raise `Refusal` if the node of this installation is running, and this release cannot load its application.

    A stopped node has nothing to lose, and its application may be installed only after the package.
    """
    app = service_setting(directory, "app")
    node = lock_holder(directory)
    if not app or node is None or not _process_file(node, "cmdline").startswith(f"{prefix}/releases/"):
        return
    # The running node has the variables that the unit and its drop-in files set, such as PYTHONPATH.
    inherited = dict(each.split("=", 1) for each in _process_file(node, "environ").split("\0") if "=" in each)
    owner = pwd.getpwuid(directory.stat().st_uid)
    with suppress(subprocess.TimeoutExpired):
        loading = subprocess.run(
            [sys.executable, "-P", "-c", _LOAD_APP, app],
            env=inherited | service_variables(directory),
            cwd="/",
            user=owner.pw_uid,
            group=owner.pw_gid,
            extra_groups=os.getgrouplist(owner.pw_name, owner.pw_gid),
            start_new_session=True,  # The application must not get root's terminal.
            stdin=subprocess.DEVNULL,
            stdout=subprocess.DEVNULL,
            timeout=_LOAD_SECONDS,
        )
        if loading.returncode == 0:
            return
    raise Refusal(
        f"the new release cannot load the application {app}, so the node keeps running on the active one",
        subject="app",
        remedy=f"correct the application, or install what it needs with {sys.executable} -m pip",
    )


def _process_file(pid: int, name: str) -> str:
    """Return a file of the process in /proc, or "" if it has ended, or a container forbids root to read the file."""
    with suppress(OSError):
        return os.fsdecode(Path("/proc", str(pid), name).read_bytes())
    return ""


if __name__ == "__main__":
    try:
        prepare(Path(sys.argv[1]))
    except Refusal as error:
        sys.exit(str(error))
