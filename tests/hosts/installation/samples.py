"""A sample artefact, sample wheels, and the facts of a sample host."""

import io
import tarfile
import zipfile
from pathlib import Path

from raftcluster.hosts.installation.artefact import Artefact, Wheel
from raftcluster.hosts.remote.facts import HostFacts

PYTHON = "python-3.15.1-cp315-cp315-manylinux_2_17_x86_64.tar.gz"
OURS = "raftcluster-0.1.0-py3-none-any.whl"
ARTEFACT = Artefact(Path("/nowhere"), (Wheel(PYTHON, "1" * 64, 1), Wheel(OURS, "0" * 64, 1)))
FACTS = HostFacts(
    greeting="",
    host="mx1",
    user="keeper",
    root=False,
    sudo="password",
    machine="m",
    boot="b",
    clock_off=None,
    system={},
    systemd=False,
    commands=frozenset(),
    place="/",
    free_bytes=None,
    filesystem="",
    read_only=False,
    node=None,
    directory="",
    version="",
    realm=None,
    unread="",
    ruleset=None,
)


def publish(index, name, version, *fields, tag="py3-none-any"):
    """Add a wheel without code to the folder `index`."""
    with zipfile.ZipFile(index / f"{name}-{version}-{tag}.whl", "w") as wheel:
        info = f"{name}-{version}.dist-info"
        header = ["Metadata-Version: 2.1", f"Name: {name}", f"Version: {version}", *fields]
        wheel.writestr(f"{info}/METADATA", "\n".join(header))
        wheel.writestr(f"{info}/WHEEL", f"Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: {tag}\n")
        wheel.writestr(f"{info}/RECORD", "")


def publish_source(index, name, version):
    """Add a project that exists only as source, and that setuptools has to build, to the folder `index`."""
    files = {
        "pyproject.toml": '[build-system]\nrequires = ["setuptools"]\nbuild-backend = "sample_backend"\n',
        f"{name}-{version}.dist-info/METADATA": f"Metadata-Version: 2.1\nName: {name}\nVersion: {version}\n",
    }
    with tarfile.open(index / f"{name}-{version}.tar.gz", "w:gz") as archive:
        for path, text in files.items():
            entry = tarfile.TarInfo(f"{name}-{version}/{path}")
            entry.size = len(text)
            archive.addfile(entry, io.BytesIO(text.encode()))


_BACKEND = """
import glob, shutil

def prepare_metadata_for_build_wheel(folder, config_settings=None):
    (info,) = glob.glob("*.dist-info")
    shutil.copytree(info, f"{folder}/{info}")
    return info
"""


def publish_setuptools(index, version, *, is_working):
    """Add a stand-in for setuptools, which either gives pip the metadata of a `publish_source` project, or fails."""
    publish(index, "setuptools", version)
    with zipfile.ZipFile(index / f"setuptools-{version}-py3-none-any.whl", "a") as wheel:
        wheel.writestr("sample_backend.py", _BACKEND if is_working else "raise SystemExit('description-file')")
