"""Packs the running raftcluster, and its Raft engine, into wheels.

A wheel is made from the files that this process imports, however they were installed. That needs no build tools, and
the same files always give the same bytes.

raftcluster never comes from a package index, where the name may belong to another project, nor from the place of the
original installation, which may have changed since. The engine is published only as source, whose setup.cfg has a key
that setuptools is about to reject.
"""

import base64
import csv
import hashlib
import io
import sys
import tomllib
import zipfile
from importlib.metadata import Distribution, distributions
from importlib.util import find_spec
from pathlib import Path
from typing import Final

from raftcluster import native
from raftcluster.errors import Refusal
from raftcluster.hosts.installation.artefact import PACKAGE, USE_PREBUILT
from raftcluster.hosts.installation.own_python import without_prefix
from raftcluster.internal.system.file_status import is_dir, is_file
from raftcluster.internal.version import VERSION

_ENGINE: Final = "pysyncobj"
_ROOT: Final = Path(__file__).parents[2]
_ROOT_FOLDERS: Final = ("cli", "storage", "transport")
"""The subpackages that a checkout keeps beside the package."""
_SUFFIXES: Final = (".py", ".pyi", ".typed", ".toml", ".yml", ".sh", ".html", ".css", ".js", ".svg")
"""The kinds of files that the program consists of. A checkout also has design notes, C types and editors' backups."""
_TAG: Final = "py3-none-any"
"""The C extension does not restrict the tag, because a host that cannot load it runs without it."""


def pack(folder: Path) -> Path:
    """Write the wheel of raftcluster to `folder`, and return its path. Raises `Refusal` if its files are missing."""
    if getattr(sys, "frozen", False) or not is_file(_ROOT / "__init__.py"):
        raise Refusal(f"{PACKAGE} is running from a bundle, without its files", subject=PACKAGE, remedy=USE_PREBUILT)
    return _write_wheel(folder, f"{PACKAGE}-{VERSION}", _program_files(), _metadata_files())


def pack_engine(folder: Path) -> Path:
    """Write the wheel of the installed engine to `folder`, and return its path. Raises `Refusal` if there is none."""
    spec = find_spec(_ENGINE)
    installed = next(iter(distributions(name=_ENGINE)), None)
    if spec is None or spec.origin is None or installed is None:
        raise Refusal(f"{_ENGINE} is not installed", subject=_ENGINE, remedy=f"install it, or {USE_PREBUILT}")
    package = Path(spec.origin).parent
    modules = {str(path.relative_to(package.parent)): path for path in package.rglob("*.py")}
    if f"{_ENGINE}/__init__.py" not in modules:
        remedy = f"install it with pip, or {USE_PREBUILT}"
        raise Refusal(f"{_ENGINE} is installed without its source files", subject=_ENGINE, remedy=remedy)
    # Older build tools keep the license beside the metadata, and the oldest ones install an egg-info with a PKG-INFO.
    sources = {
        "METADATA": ("METADATA", "PKG-INFO"),
        "licenses/LICENSE.txt": ("licenses/LICENSE.txt", "LICENSE.txt"),
        "entry_points.txt": ("entry_points.txt",),
    }
    metadata = {name: text for name, places in sources.items() for text in map(installed.read_text, places) if text}
    return _write_wheel(folder, f"{_ENGINE}-{installed.version}", modules, metadata)


def _write_wheel(folder: Path, release: str, code: dict[str, Path], metadata: dict[str, str]) -> Path:
    """Write the wheel of `release`, which is PROJECT-VERSION. `metadata` has the texts for its dist-info, by name."""
    info = f"{release}.dist-info"
    files = {name: path.read_bytes() for name, path in sorted(code.items())}
    # The linker may have written the folder of this Python into the C extension, as a place to search for libraries.
    files |= {name: without_prefix(content) for name, content in files.items() if name.endswith(".so")}
    files |= {f"{info}/{name}": text.encode() for name, text in metadata.items()}
    files[f"{info}/WHEEL"] = f"Wheel-Version: 1.0\nGenerator: {PACKAGE}\nRoot-Is-Purelib: true\nTag: {_TAG}\n".encode()
    files[f"{info}/RECORD"] = _record(files, f"{info}/RECORD")
    wheel = folder / f"{release}-{_TAG}.whl"
    with zipfile.ZipFile(wheel, "w") as archive:
        for name, content in files.items():
            entry = zipfile.ZipInfo(name)  # Its default timestamp is fixed.
            entry.external_attr = 0o100644 << 16
            archive.writestr(entry, content, zipfile.ZIP_DEFLATED)
    return wheel


def _program_files() -> dict[str, Path]:
    """Return the files of the running program by their names in a wheel."""
    folders = {PACKAGE: _ROOT}
    for name in _ROOT_FOLDERS:
        folders[f"{PACKAGE}/{name}"] = _ROOT / name if is_dir(_ROOT / name) else _ROOT.parent / name
    files = {
        f"{prefix}/{path.relative_to(folder)}": path
        for prefix, folder in folders.items()
        for path in folder.rglob("*")
        if path.suffix in _SUFFIXES and not any(part.startswith(".") for part in path.relative_to(folder).parts)
    }
    # The sources may have changed since the import, and the target host gets no `.pxd` files to compare.
    if native.EXTENSION is not None and native.is_up_to_date(native.EXTENSION):
        extension = Path(native.EXTENSION.__file__)
        files[f"{PACKAGE}/native/{extension.name}"] = extension
    return files


def _metadata_files() -> dict[str, str]:
    """Return the wheel's metadata by file name, without the files that an installer has added."""
    installed = _distribution()
    files = {name: text for name in ("licenses/LICENSE", "entry_points.txt") if (text := installed.read_text(name))}
    head, _, description = (installed.read_text("METADATA") or "").partition("\n\n")
    # The metadata of an editable installation dates from the installation, and the checkout may be newer.
    fields = [line for line in head.splitlines() if not line.startswith(("Version:", "Requires-Dist:"))]
    fields.append(f"Version: {VERSION}")
    fields += [f"Requires-Dist: {each}" for each in requirements()]
    files["METADATA"] = "\n".join([*fields, "", description])
    return files


def requirements() -> list[str]:
    """Return the requirements of the running program and its extras, in the syntax of `Requires-Dist`."""
    file = _ROOT.parent / "pyproject.toml"
    project = tomllib.loads(file.read_text("utf-8")).get("project", {}) if is_file(file) else {}
    if project.get("name") != PACKAGE:
        return _distribution().requires or []
    found: list[str] = project["dependencies"]
    for extra, texts in project["optional-dependencies"].items():
        for text in texts:
            requirement, _, marker = text.partition(";")
            condition = f"({marker.strip()}) and " if marker else ""
            found.append(f'{requirement}; {condition}extra == "{extra}"')
    return found


def _distribution() -> Distribution:
    for each in distributions(name=PACKAGE):
        if each.read_text("METADATA"):  # The egg-info that a build leaves in a checkout has no such file.
            return each
    raise Refusal(
        f"{PACKAGE} is running without being installed, so it has no metadata",
        subject=PACKAGE,
        remedy=f"install it from its sources, or {USE_PREBUILT}",
    )


def _record(files: dict[str, bytes], own_name: str) -> bytes:
    text = io.StringIO()
    rows = csv.writer(text, lineterminator="\n")
    for name, content in files.items():
        digest = base64.urlsafe_b64encode(hashlib.sha256(content).digest()).rstrip(b"=").decode()
        rows.writerow([name, f"sha256={digest}", len(content)])
    rows.writerow([own_name, "", ""])
    return text.getvalue().encode()
