"""Helpers that stream a previous greylister's files within size limits, and run external tools such as `redis-cli`."""

import bz2
import gzip
import lzma
import os
import subprocess
import zlib
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from pathlib import Path
from tempfile import TemporaryFile
from typing import IO, Any, Final

from raftcluster.errors import Rejected
from raftcluster.internal import limits
from raftcluster.internal.limits import MIB
from raftcluster.internal.text_files import Errors, decode, to_commented_text
from raftcluster.mail.greylist.limits import LIST_FILES_BYTES

MOVE_IN_BYTES: Final = 1_024 * MIB
"""Maximum size of a source after decompression. Enough for five million triplets in the most verbose format."""
MOVE_IN_LINES: Final = 20_000_000
"""Maximum number of lines in a source.

Parsing takes microseconds per line, so a longer source is rejected before it is parsed.
"""
MOVE_IN_LINE_BYTES: Final = 17 * MIB
"""Maximum length of a line in a source. mysqldump writes lines of up to 16 MiB."""
MOVE_IN_OPTIONS_BYTES: Final = 1 * MIB
"""Maximum size of another greylister's configuration file, which is read into memory whole."""
MOVE_IN_TOOL_SECONDS: Final = 300.0
"""Timeout for a tool that reads another greylister's database. Enough for millions of records."""


BLOCK_BYTES: Final = 64 * limits.KIB
_DATABASES: Final = (b"REDIS", b"VALKEY", b"SQLite")
"""Magic prefixes of binary sources, to which the line length limit does not apply."""
_COMPRESSIONS: Final[dict[bytes, Callable[[IO[bytes]], Any]]] = {
    b"\x1f\x8b": gzip.open,
    b"BZh": bz2.open,
    b"\xfd7zXZ": lzma.open,
}


@contextmanager
def opened(path: Path, limit_bytes: int | None = None) -> Iterator[IO[bytes]]:
    """Open a file or pipe, and yield its content decompressed and seekable. Raises `OSError` or `Rejected`.

    The size is checked first, so that an oversized source is rejected in seconds rather than after minutes of parsing.
    """
    if path.is_char_device() or path.is_block_device():
        raise Rejected(f"{path} is a device", subject=str(path), remedy="specify a file")
    measured = partial(_blocks_within_limits, path, limit_bytes or MOVE_IN_BYTES)
    with ExitStack() as stack:
        file: IO[bytes] = stack.enter_context(path.open("rb"))
        if not file.seekable():
            pipe = file
            file = stack.enter_context(TemporaryFile())
            file.writelines(measured(pipe))
        head = head_of(file)
        for magic, expand in _COMPRESSIONS.items():
            if head.startswith(magic):
                file = stack.enter_context(expand(file))
        try:
            for _ in measured(file):
                pass
        except (OSError, EOFError, ValueError, MemoryError, zlib.error, lzma.LZMAError) as error:
            raise Rejected(f"{path} cannot be read: {error}", subject=str(path), remedy="copy it again") from error
        file.seek(0)
        yield file


def head_of(file: IO[bytes]) -> bytes:
    """Return the first bytes of a file, which identify its format, and rewind the file."""
    file.seek(0)
    head = file.read(256)
    file.seek(0)
    return head


def text_blocks(file: IO[bytes], path: Path, errors: Errors) -> Iterator[str]:
    """Yield a file's text from its start, in blocks of whole lines. Raises `Rejected` for a bad or overlong line."""
    file.seek(0)
    held = ""
    for piece in decode(iter(partial(file.read, BLOCK_BYTES), b""), str(path), errors):
        if end := piece.rfind("\n") + 1:
            yield held + piece[:end]
            held = ""
        held += piece[end:]
        _check_line(path, len(held))
    yield held


def text_lines(file: IO[bytes], path: Path, errors: Errors) -> Iterator[str]:
    """Yield the lines of `text_blocks`, each with its newline if it has one."""
    for block in text_blocks(file, path, errors):
        *lines, rest = block.split("\n")
        yield from (line + "\n" for line in lines)
        if rest:
            yield rest


def check_text(path: Path) -> None:
    """Raise `Rejected` if a list in a regular file is not text. Any other fault is left to the file's reader."""
    if os.path.isfile(path):
        with suppress(OSError), path.open("rb") as file:
            to_commented_text(file.read(LIST_FILES_BYTES), str(path))


def read_options(path: Path) -> str:
    """Return the whole text of a configuration file. Raises `OSError` or `Rejected`."""
    with opened(path, MOVE_IN_OPTIONS_BYTES) as file:
        return to_commented_text(file.read(), str(path))


@contextmanager
def output_of(command: Sequence[str], subject: str, remedy: str, **options: Any) -> Iterator[IO[bytes]]:
    """Run a tool that reads `subject`, and yield its output in a temporary file.

    `options` are those of `subprocess.run`. Raises `Rejected`, with `remedy`, if the tool fails or takes too long.
    """
    with TemporaryFile() as file:
        try:
            done = subprocess.run(
                command,
                stdout=file,
                stderr=subprocess.PIPE,
                timeout=MOVE_IN_TOOL_SECONDS,
                check=False,
                **options,
            )
        except OSError as error:
            problem = str(error.strerror)
        except subprocess.TimeoutExpired:
            problem = f"no answer within {MOVE_IN_TOOL_SECONDS:.0f} s"
        else:
            if done.returncode == 0:
                file.seek(0)
                yield file
                return
            problem = done.stderr.decode(errors="replace").strip()[:200]
    raise Rejected(f"{subject} cannot be read: {command[0]}: {problem}", subject=subject, remedy=remedy)


def _blocks_within_limits(path: Path, limit_bytes: int, file: IO[bytes]) -> Iterator[bytes]:
    """Yield the blocks of `file`. Raises `Rejected` if it exceeds a limit on size, line count or line length."""
    size = 0
    lines = 0
    unended = 0
    is_text = True
    while block := file.read(BLOCK_BYTES):
        is_text = is_text and bool(size or not block.startswith(_DATABASES))
        unended = unended + len(block) if is_text and b"\n" not in block and b"\r" not in block else 0
        _check_line(path, unended)
        size += len(block)
        lines += block.count(b"\n")
        if size > limit_bytes or lines > MOVE_IN_LINES:
            most = f"{limit_bytes // limits.MIB:,} MiB" if size > limit_bytes else f"{MOVE_IN_LINES:,} lines"
            remedy = "is it the right file? Records can be moved in several parts"
            raise Rejected(f"{path} holds more than {most}", subject=str(path), remedy=remedy)
        yield block


def _check_line(path: Path, size: int) -> None:
    if size > MOVE_IN_LINE_BYTES:
        problem = f"{path} has a line of more than {MOVE_IN_LINE_BYTES // limits.MIB} MiB"
        raise Rejected(problem, subject=str(path), remedy="is it the right file?")
