"""A sample artefact, sample wheels, and the facts of a sample host."""

from __future__ import annotations

import zipfile
from pathlib import Path

from raftcluster.hosts.installation.artefact import Artefact, Wheel
from raftcluster.hosts.remote.facts import HostFacts, Python

ARTEFACT = Artefact(Path("/nowhere"), (Wheel("raftcluster-0.1.0-py3-none-any.whl", "0" * 64, 1),))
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
    pythons=(Python("/usr/bin/python3", (3, 11, 2), ()),),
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
