"""Reading a predecessor's files, and running its tools."""

from __future__ import annotations

import bz2
import gzip
import lzma
import subprocess
import zlib
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any, Final

from raftcluster import limits
from raftcluster.arguments import to_text
from raftcluster.errors import Rejected

_COMPRESSIONS: Final[dict[bytes, Callable[[bytes], bytes]]] = {
    b"\x1f\x8b": gzip.decompress,
    b"BZh": bz2.decompress,
    b"\xfd7zXZ": lzma.decompress,
}


def read_bytes(path: Path) -> bytes:
    """The content of a file or pipe, decompressed. Raises `OSError`, `Rejected`."""
    if path.is_char_device():
        raise Rejected(f"{path} is a device", subject=str(path), remedy="name a file")
    content = path.read_bytes()
    try:
        return next((expand(content) for magic, expand in _COMPRESSIONS.items() if content.startswith(magic)), content)
    except (OSError, EOFError, ValueError, zlib.error, lzma.LZMAError) as error:
        raise Rejected(f"{path} cannot be decompressed: {error}", subject=str(path), remedy="copy it again") from error


def read_text(path: Path) -> str:
    return to_text(read_bytes(path))


def output_of(command: Sequence[str], subject: str, remedy: str, **options: Any) -> bytes:
    """The output of a tool that reads `subject`; `options` are those of `subprocess.run`. Raises `Rejected`."""
    try:
        done = subprocess.run(command, capture_output=True, timeout=limits.MOVE_IN_TOOL_SECONDS, check=False, **options)
    except OSError as error:
        problem = str(error.strerror)
    except subprocess.TimeoutExpired:
        problem = f"no answer within {limits.MOVE_IN_TOOL_SECONDS:.0f} s"
    else:
        if done.returncode == 0:
            return bytes(done.stdout)
        problem = to_text(done.stderr).strip()[:200]
    raise Rejected(f"{subject} cannot be read: {command[0]}: {problem}", subject=subject, remedy=remedy)
