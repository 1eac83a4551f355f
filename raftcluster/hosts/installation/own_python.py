"""Packs the running Python into an archive, so that hosts need none of their own. `environment.sh` unpacks it.

    bin/python3       the interpreter, which looks for shared libraries in `lib` first
    lib/              the standard library, and the shared libraries that it needs, except for the C library
    libc/             glibc, if this Python needs a newer one than hosts may have; only a host with an older one uses it
    licenses/         with the file MISSING, if this machine has none for some of the shared libraries

The running Python is the one for which the wheels and the C extension were chosen, and it is at hand without a network.
The same files always give the same bytes.
"""

import gzip
import json
import os
import platform
import re
import shutil
import sys
import tarfile
import zipfile
from collections.abc import Collection, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final

from raftcluster.errors import Refusal
from raftcluster.hosts.installation.artefact import EPOCH, GLIBC, PYTHON, USE_PREBUILT
from raftcluster.hosts.remote.shell import SECONDS, run
from raftcluster.internal.system.file_status import is_file
from raftcluster.transport.memory_file import memory_file
from raftcluster.transport.tls import HOST_ROOTS

_UNLICENSED: Final = "MISSING"
_LEFT_OUT: Final = shutil.ignore_patterns(
    *("__pycache__", "site-packages", "dist-packages", "sitecustomize.py", "EXTERNALLY-MANAGED", "ensurepip"),
    *("config-3*", "test", "_test*", "_ctypes_test*", "xx*", "_xx*"),
    *("idlelib", "tkinter", "_tkinter*", "turtle*", "curses", "_curses*", "readline.*.so", "_dbm*", "_gdbm*"),
)
"""The workstation's own packages and settings, what only developers of Python need, and what no server needs."""
_GLIBC_PARTS: Final = (
    *("libc.so.6", "libdl.so.2", "libm.so.6", "libpthread.so.0"),
    *("libresolv.so.2", "librt.so.1", "libutil.so.1"),
)
_NSS_COMPAT: Final = "libnss_compat.so.2"
_LOADER_BYTES: Final = 1024
"""The room in the interpreter for the path of its dynamic loader, which a host may have to overwrite."""
_SITECUSTOMIZE: Final = f'''"""Makes OpenSSL trust this host's roots. It was built for another machine."""
import os

for _bundle in filter(os.path.isfile, {HOST_ROOTS!r}):
    os.environ.setdefault("SSL_CERT_FILE", _bundle)
    os.environ.setdefault("SSL_CERT_DIR", os.path.dirname(_bundle))
'''


def pack(folder: Path, patchelf_wheel: Path, scratch: Path) -> Path:
    """Write the archive to `folder`, and return its path. `scratch` must not exist yet. May raise `Refusal`."""
    standard_library = Path(os.__file__).parent
    executable = Path(getattr(sys, "_base_executable", sys.executable)).resolve()
    copied_library = scratch / sys.platlibdir / standard_library.name
    shutil.copytree(standard_library, copied_library, ignore=_LEFT_OUT, copy_function=shutil.copyfile)
    for each in (copied_library, *copied_library.rglob("*/")):  # The originals may be read-only.
        each.chmod(0o700)
    (copied_library / "sitecustomize.py").write_text(_SITECUSTOMIZE, "utf-8")
    modules = sorted(copied_library.glob("lib-dynload/*.so"))
    needed = _shared_libraries([executable, *(standard_library / "lib-dynload" / each.name for each in modules)])
    carried = {name: path for name, path in needed.items() if not _is_c_library(name)}
    interpreter = _copy(executable, scratch / "bin/python3")
    libraries = [*modules, *(_copy(path, scratch / "lib" / name) for name, path in carried.items())]

    # A library without a search path of its own uses the interpreter's, if that is an RPATH and not a RUNPATH.
    _patchelf(patchelf_wheel, "--remove-rpath", interpreter, *libraries)
    _patchelf(patchelf_wheel, "--force-rpath", "--set-rpath", "$ORIGIN/../lib", interpreter)
    for file in (interpreter, *libraries, *copied_library.glob("_sysconfig*"), *copied_library.glob("*.json")):
        file.write_bytes(without_prefix(file.read_bytes()))

    system = "musllinux_1_2"
    if "libc.so.6" in needed:
        glibc = max(_needed_glibc(each) for each in (interpreter, *libraries))
        system = f"manylinux_2_{min(glibc, GLIBC)}"
        if glibc > GLIBC:
            _add_glibc(needed["libc.so.6"].parent, interpreter, patchelf_wheel, scratch / "libc")
            carried["libc.so.6"] = needed["libc.so.6"]
    _add_licenses([executable, *carried.values()], scratch / "licenses")

    tag = f"cp{sys.version_info.major}{sys.version_info.minor}"
    archive = folder / f"{PYTHON}-{platform.python_version()}-{tag}-{tag}-{system}_{platform.machine()}.tar.gz"
    _write_archive(scratch, archive)
    return archive


def missing_licenses(archive: Path) -> list[str]:
    """Return the names of the shared libraries in `archive` whose licenses are not in it."""
    with tarfile.open(archive) as tar, suppress(KeyError):
        if listing := tar.extractfile(f"licenses/{_UNLICENSED}"):
            return listing.read().decode().splitlines()
    return []


def without_prefix(content: bytes) -> bytes:
    """Replace the folder of this Python with /usr in `content`, padded with slashes so that nothing moves.

    OpenSSL loads its configuration, and thereby code, from a path below that folder. On a host, the path might belong
    to an ordinary user. If Python was started through a symbolic link, its files have the link's target.
    """
    prefixes = {os.fsencode(sys.base_prefix), os.fsencode(os.path.realpath(sys.base_prefix))}
    for prefix in sorted(prefixes, key=len, reverse=True):  # One may begin with the other.
        if len(prefix) > len(b"/usr"):
            content = content.replace(prefix, b"/usr".rjust(len(prefix), b"/"))
    return content


def _is_c_library(name: str) -> bool:
    return name in _GLIBC_PARTS or name.startswith(("libc.", "ld-", "ld64."))


def _copy(file: Path, target: Path) -> Path:
    target.parent.mkdir(parents=True, exist_ok=True)
    return shutil.copyfile(file, target)


def _shared_libraries(binaries: Collection[Path]) -> dict[str, Path]:
    """Return the paths of all shared libraries that `binaries` load, by the names under which they ask for them."""
    # musl's ldd takes one file at a time.
    listing = "".join(run(["ldd", str(each)], "", SECONDS).out for each in binaries)
    return {name: Path(path) for name, path in re.findall(r"^\s*([^\s/]+) => (/.*) \(0x", listing, re.MULTILINE)}


def _needed_glibc(binary: Path) -> int:
    """Return the minor version of the oldest glibc that has all symbols of `binary`."""
    return max(map(int, re.findall(rb"\0GLIBC_2\.(\d+)", binary.read_bytes())), default=0)


def _patchelf(wheel: Path, *words: str | Path) -> str:
    """Run the patchelf in `wheel` from memory, because the temporary folder may be mounted noexec."""
    with zipfile.ZipFile(wheel) as archive:
        (name,) = (each for each in archive.namelist() if each.endswith("/scripts/patchelf"))
        program = archive.read(name)
    with memory_file("patchelf", program) as descriptor:
        os.fchmod(descriptor, 0o700)
        result = run([f"/proc/{os.getpid()}/fd/{descriptor}", *map(str, words)], "", SECONDS)
    if result.status != 0:
        raise Refusal(f"this Python cannot be packed: {result.complaint}", subject=PYTHON, remedy=USE_PREBUILT)
    return result.out.strip()


def _add_glibc(source: Path, interpreter: Path, patchelf_wheel: Path, target: Path) -> None:
    """Copy glibc from the folder `source` to `target`, and prepare `interpreter` for a host that has to use it.

    Such a host writes the absolute path of `ld.so` into the interpreter, at the position that the file `offset` has.
    """
    loader = _patchelf(patchelf_wheel, "--print-interpreter", interpreter)
    _copy(Path(loader), target / "ld.so")
    padded = loader.rjust(_LOADER_BYTES, "/")
    _patchelf(patchelf_wheel, "--set-interpreter", padded, interpreter)
    for name in _GLIBC_PARTS:
        if is_file(source / name):
            _copy(source / name, target / name)
            # The parts must be of one version, so no library that is loaded later may fetch one from the host.
            _patchelf(patchelf_wheel, "--add-needed", name, interpreter)
    # glibc loads this module for `passwd: compat` in nsswitch.conf, and cannot use the one of an older host.
    if is_file(source / _NSS_COMPAT):
        _copy(source / _NSS_COMPAT, target / _NSS_COMPAT)
    (target / "offset").write_text(str(interpreter.read_bytes().index(padded.encode())), "ascii")


def _add_licenses(binaries: Collection[Path], target: Path) -> None:
    """Copy the licenses that this machine has for `binaries` to `target`, and list the binaries that have none."""
    unlicensed = {each.name for each in binaries}
    for owner, place, covered in _license_places(binaries):
        for file in filter(is_file, (place, *place.rglob("*"))):
            _copy(file, target / owner / (file.name if file == place else file.relative_to(place)))
            unlicensed -= covered
    if unlicensed:
        target.mkdir(exist_ok=True)
        (target / _UNLICENSED).write_text("".join(f"{each}\n" for each in sorted(unlicensed)), "utf-8")


def _license_places(binaries: Collection[Path]) -> Iterator[tuple[str, Path, set[str]]]:
    """Yield each package's name, the file or folder that should have its license, and the names of its `binaries`."""
    prefix = Path(sys.base_prefix)
    names = {each.name for each in binaries}
    yield PYTHON, Path(os.__file__).with_name("LICENSE.txt"), {each for each in names if "python" in each}
    if prefix != Path("/usr"):
        yield from ((each.name, each, set()) for each in prefix.glob("share/licenses/*"))
    for record in prefix.glob("conda-meta/*.json"):
        package = json.loads(record.read_bytes())
        if covered := names.intersection(Path(each).name for each in package["files"]):
            yield package["name"], Path(package.get("extracted_package_dir", prefix), "info/licenses"), covered
    owners = _ask("dpkg-query", "--search", *(f"*/{each}" for each in names))
    for owner, path in re.findall(r"^([\w.+-]+)\S*: (/.*)", owners, re.MULTILINE):
        # A file of the same name need not be the one that this Python uses.
        if covered := {each.name for each in binaries if each.resolve() == Path(path).resolve()}:
            yield owner, Path("/usr/share/doc", owner, "copyright"), covered
    for binary in binaries:
        for line in _ask("rpm", "--query", "--licensefiles", "--file", str(binary)).splitlines():
            if line.startswith("/"):
                yield Path(line).parent.name, Path(line), {binary.name}


def _ask(*command: str) -> str:
    """Return the output of a package manager, or nothing if this system has another one."""
    with suppress(Refusal):
        return run(command, "", SECONDS).out
    return ""


def _write_archive(tree: Path, archive: Path) -> None:
    with (
        gzip.GzipFile(archive, "wb", compresslevel=6, mtime=0) as compressed,
        tarfile.open(fileobj=compressed, mode="w") as tar,
    ):
        for file in sorted(filter(is_file, tree.rglob("*"))):
            entry = tarfile.TarInfo(str(file.relative_to(tree)))
            entry.size, entry.mtime = file.stat().st_size, int(EPOCH)
            entry.mode = 0o755 if file.name in ("python3", "ld.so") else 0o644
            with file.open("rb") as content:
                tar.addfile(entry, content)
