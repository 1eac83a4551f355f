"""The Debian package: `./run deb [FOLDER]` writes raftcluster_VERSION-TIME_ARCH.deb there (by default to dist/).

The package holds the wheelhouse, from which `postinst` unpacks Python and makes the virtual environment without a
network. The build fills the installation's paths into the maintainer scripts beside this file. The package also holds a
man page for each command, and the manual as Markdown.

TIME is that of the build, or `SOURCE_DATE_EPOCH`. `DEBFULLNAME` and `DEBEMAIL` name the package's maintainer.
"""

import gzip
import hashlib
import math
import os
import subprocess
import sys
import tarfile
import tempfile
import time
import zipfile
from datetime import UTC, datetime
from email.utils import formatdate
from pathlib import Path

# The checkout comes last: its raftcluster.egg-info must not hide the installed metadata, which `artefact` reads.
sys.path.append(str(Path(__file__).parents[1]))

from docs.generators import man_pages, reference
from docs.site import contents
from raftcluster import native
from raftcluster.cli.main import main
from raftcluster.errors import Refusal
from raftcluster.hosts.deployment import artefact
from raftcluster.hosts.installation import own_python, scripts
from raftcluster.hosts.installation.artefact import GLIBC, PYTHON, SUMS, WHEELS, Artefact
from raftcluster.hosts.installation.paths import (
    DIRECTORY,
    KEEP_FILES,
    MARKS,
    OPTIONS,
    PREFIX,
    REMOVE_USER,
    RUNTIME,
    UNIT,
    USER,
    unit,
)
from raftcluster.internal.system.volumes import SYSTEM_NAMES

HERE = Path(__file__).parent
ROOT = HERE.parent
HOME = "/usr/lib/raftcluster"
PROGRAM = "/usr/bin/raftcluster"
SCRIPTS = ("postinst", "prerm", "postrm")
COMPLETIONS = {
    "bash": "usr/share/bash-completion/completions/raftcluster",
    "zsh": "usr/share/zsh/vendor-completions/_raftcluster",
    "fish": "usr/share/fish/vendor_completions.d/raftcluster.fish",
}
MAINTAINER = f"{os.environ.get('DEBFULLNAME', 'raftcluster')} <{os.environ.get('DEBEMAIL', 'raftcluster@example.org')}>"
EPOCH = os.environ.get("SOURCE_DATE_EPOCH") or str(int(time.time()))
BLOCK_BYTES = 4096
BYTECODE_RATIO = 1.3
"""The usual size of a module's bytecode, relative to its source."""
COPYRIGHT = f"""Copyright (c) the authors of raftcluster.
Licensed under the Apache License 2.0, see /usr/share/common-licenses/Apache-2.0.

Each wheel in {HOME}/releases holds the copyright and licence of its project.
Those of Python and its shared libraries are in the archive beside the wheels, and after
the installation in {HOME}/current/python/licenses.
"""


def build(target: Path) -> Path:
    """The package, in the folder `target`."""
    with tempfile.TemporaryDirectory(prefix="raftcluster-deb-") as place:
        if native.EXTENSION is None:
            sys.exit(f"the package needs the C extension, which is here: {native.EXTENSION_STATE}")
        pushed = artefact(Path(place) / "artefact")
        _warn_of_missing_licenses(pushed)
        tree = Path(place) / "tree"
        _fill(tree, pushed)
        control = _control(pushed, tree)
        _write(tree / "DEBIAN" / "md5sums", _sums(tree))
        _write(tree / "DEBIAN" / "control", control)
        _write(tree / "DEBIAN" / "conffiles", f"{OPTIONS}\n")
        for name in SCRIPTS:
            _write(tree / "DEBIAN" / name, _filled((HERE / name).read_text(), pushed), 0o755)
        target.mkdir(parents=True, exist_ok=True)
        file = target / f"raftcluster_{_version(pushed)}_{_architecture()}.deb"
        words = ["dpkg-deb", "--root-owner-group", "-Zgzip", "--build", str(tree), str(file)]
        subprocess.run(words, check=True, stdout=sys.stderr, env={**os.environ, "SOURCE_DATE_EPOCH": EPOCH})
    return file


def _warn_of_missing_licenses(pushed: Artefact) -> None:
    (python,) = (each for each in pushed.wheels if each.project == PYTHON)
    if missing := own_python.missing_licenses(pushed.file(python)):
        print(
            f"warning: the package lacks the licenses of {', '.join(missing)}, which this machine does not have. To "
            "pass it on to others, build it with a distribution's Python, or one that micromamba has just installed.",
            file=sys.stderr,
        )


def _fill(tree: Path, pushed: Artefact) -> None:
    release = tree / HOME[1:] / "releases" / pushed.id
    for each in pushed.wheels:
        _write(release / WHEELS / each.name, pushed.file(each).read_bytes())
    _write(release / SUMS, pushed.sums)
    command = tree / PROGRAM[1:]
    command.parent.mkdir(parents=True)
    command.symlink_to(f"{HOME.replace('/usr', '..')}/current/venv/bin/raftcluster")
    _write(
        tree / "usr/lib/systemd/system/raftcluster.service", unit(PROGRAM, DIRECTORY, "# Of the package raftcluster.")
    )
    _write(tree / OPTIONS[1:], "# Options of `raftcluster serve`, see raftcluster serve --help\nRAFTCLUSTER_OPTIONS=\n")
    for shell, path in COMPLETIONS.items():
        _write(tree / path, _completion(shell))
    _add_documents(tree, pushed)
    (tree / "DEBIAN").mkdir()
    for folder in (tree, *(each for each in tree.rglob("*") if each.is_dir())):
        folder.chmod(0o755)


def _add_documents(tree: Path, pushed: Artefact) -> None:
    """Add the manual and the man pages.

    The manual keeps its paths and is not compressed, so its links work, and so do the paths that messages name.
    """
    docs = tree / man_pages.MANUAL[1:]
    _write(docs / "copyright", COPYRIGHT)
    _write(docs / "changelog.gz", (ROOT / "CHANGELOG.md").read_text())
    _write(docs / "changelog.Debian.gz", _changelog(pushed))
    reference.write()
    for path in [*contents.own_files(), *contents.linked_paths()]:
        if (ROOT / path).is_dir():
            (docs / path).mkdir(parents=True, exist_ok=True)
        elif path.suffix == ".md":
            _write(docs / path, contents.markdown(path))
        else:
            _write(docs / path, (ROOT / path).read_bytes())
    for name, text in man_pages.pages(main, datetime.fromtimestamp(int(EPOCH), UTC).date()).items():
        _write(tree / "usr/share/man/man1" / f"{name}.gz", text)


def _installed_kib(pushed: Artefact, tree: Path) -> int:
    """Estimate the space on a host, including what `postinst` unpacks and compiles."""
    unpacked: list[tuple[str, int]] = []
    for each in pushed.wheels:
        if each.project == PYTHON:
            with tarfile.open(pushed.file(each)) as archive:
                unpacked += [(member.name, member.size) for member in archive]
        else:
            with zipfile.ZipFile(pushed.file(each)) as wheel:
                unpacked += [(member.filename, member.file_size) for member in wheel.infolist()]
    sizes: list[float] = [each.lstat().st_size for each in tree.rglob("*")]
    sizes += [size for _, size in unpacked]
    sizes += [size * BYTECODE_RATIO for name, size in unpacked if name.endswith(".py")]
    return sum(math.ceil(size / BLOCK_BYTES) for size in sizes) * BLOCK_BYTES // 1024


def _control(pushed: Artefact, tree: Path) -> str:
    return f"""Package: raftcluster
Version: {_version(pushed)}
Architecture: {_architecture()}
Maintainer: {MAINTAINER}
Section: mail
Priority: optional
Depends: passwd, libc6 (>= 2.{GLIBC}), libstdc++6
Recommends: nftables
Suggests: postfix
Installed-Size: {_installed_kib(pushed, tree)}
Description: shared greylist for mail servers, replicated objects for Python
 raftcluster keeps the same data on several hosts, without a database server.
 .
 Mail servers share one greylist, one quarantine and their lookup tables.
 Postfix asks the node on its own host through the policy protocol.
 .
 Python programs use the library raftcluster to replicate objects of their own.
 The library is installed in {HOME}/current/venv.
 .
 The package holds the program as wheels, and its own Python. The installation
 makes a virtual environment from these, and needs no network.
"""


def _sums(tree: Path) -> str:
    files = sorted(each for each in (tree / "usr").rglob("*") if each.is_file() and not each.is_symlink())
    return "".join(f"{hashlib.md5(each.read_bytes()).hexdigest()}  {each.relative_to(tree)}\n" for each in files)


def _changelog(pushed: Artefact) -> str:
    return f"""raftcluster ({_version(pushed)}) unstable; urgency=medium

  * Built from artefact {pushed.id}; the changes are in changelog.gz.

 -- {MAINTAINER}  {formatdate(int(EPOCH))}
"""


def _filled(text: str, pushed: Artefact) -> str:
    steps = {"ENVIRONMENT": scripts.ENVIRONMENT, "ACCOUNT": scripts.ACCOUNT, "SENDMAIL": scripts.SENDMAIL}
    steps |= {"KEEP_FILES": KEEP_FILES, "RUNTIME": RUNTIME}
    steps |= {"MARKS": MARKS, "OPTIONS": OPTIONS, "PREFIX": PREFIX, "REMOVE_USER": REMOVE_USER, "UNIT": UNIT}
    steps["NO_SYSTEM_NAME"] = " ".join(f"! -name {name}" for name in SYSTEM_NAMES)
    steps["IS_OVERRIDDEN"] = f"grep -qs '^ExecStart={PREFIX}/' {UNIT}"
    for name, value in {"HOME": HOME, "ID": pushed.id, "USER": USER, "DIRECTORY": DIRECTORY, **steps}.items():
        text = text.replace(f"@{name}@", value)
    return text


def _completion(shell: str) -> str:
    words = [str(Path(sys.executable).parent / "raftcluster")]
    given = {**os.environ, "_RAFTCLUSTER_COMPLETE": f"{shell}_source"}
    return subprocess.run(words, check=True, capture_output=True, text=True, env=given).stdout


def _version(pushed: Artefact) -> str:
    """The revision is the time of the build, so that apt takes a rebuild with a newer Python for an upgrade."""
    return f"{pushed.version}-{datetime.fromtimestamp(int(EPOCH), UTC):%Y%m%d%H%M%S}"


def _architecture() -> str:
    words = ["dpkg", "--print-architecture"]
    return subprocess.run(words, check=True, capture_output=True, text=True).stdout.strip()


def _write(file: Path, content: str | bytes, mode: int = 0o644) -> None:
    file.parent.mkdir(parents=True, exist_ok=True)
    if isinstance(content, str):
        content = gzip.compress(content.encode(), 9, mtime=0) if file.suffix == ".gz" else content.encode()
    file.write_bytes(content)
    file.chmod(mode)


if __name__ == "__main__":
    try:
        print(build(Path(sys.argv[1] if len(sys.argv) > 1 else ROOT / "dist")))
    except Refusal as error:  # Its remedy is an option of `setup`, which this program does not have.
        sys.exit(f"the package was not built: {error.message}")
