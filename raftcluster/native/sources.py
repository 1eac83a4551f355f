"""A checksum of the C extension's sources, used to detect an outdated build in a source checkout.

setup.py also runs this file, to compile the checksum into the extension.
"""

from __future__ import annotations

import re
import zlib
from pathlib import Path

FOLDER = Path(__file__).resolve().parent


def checksum(folder: Path = FOLDER) -> int:
    """Return the checksum of the extension's sources, or 0 in an installed package, which has no sources."""
    main = folder / "extension.pyx"
    if not main.exists():
        return 0
    package = folder.parent  # A vendored copy has `storage` and `transport` inside it.
    names = re.findall(r'^include "(?:raftcluster/)?(.+)"', main.read_text(), re.MULTILINE)
    included = [package / name if (package / name).exists() else package.parent / name for name in names]
    return zlib.crc32(b"".join(each.read_bytes() for each in (main, folder / "blake2b.h", *included)))
