"""The sources of the C extension, and their checksums, which reveal an outdated build.

setup.py also runs this file, without the package.
"""

import os
import zlib
from pathlib import Path
from typing import Final

MODULES: Final = (
    "raftcluster.mail.greylist.machine.checks",
    "raftcluster.mail.greylist.machine.keys",
    "raftcluster.mail.greylist.machine.standing",
    "raftcluster.mail.greylist.packing",
    "raftcluster.storage.lookup",
)
"""The compiled modules. They share one file, in which Python finds each by the last part of its name."""

_ROOT: Final = Path(__file__).absolute().parents[2]


def source_files() -> dict[str, Path]:
    """Return the sources that exist here, by their names in a wheel.

    An installed package has no `.pxd` files, and a frozen application has no sources at all.
    """
    found: dict[str, Path] = {}
    for module in MODULES:
        for suffix in (".py", ".pxd"):
            name = module.replace(".", "/") + suffix
            # A source distribution has `storage` only beside the package.
            for file in (_ROOT / name, _ROOT / name.partition("/")[2]):
                if os.path.isfile(file):
                    found.setdefault(name, file)
    return found


def checksums() -> dict[str, int]:
    """Return the checksum of each of the `source_files`."""
    return {name: zlib.crc32(file.read_bytes()) for name, file in source_files().items()}
