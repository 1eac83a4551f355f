"""Indexes and checks a shared file with this host's `postmap`, which the node runs as its own user."""

import re
import subprocess
from pathlib import Path

from raftcluster.errors import Refusal, Rejected
from raftcluster.mail.files import limits
from raftcluster.mail.files.content import PATTERNS
from raftcluster.mail.files.entries import read_entries
from raftcluster.mail.postconf import find, run_program


def build(folder: Path, name: str, text: str) -> None:
    """Write a file to an empty folder, and run `postmap` to index a `.table` file or to check a pattern file.

    Raises `Rejected` if the file is faulty or `postmap` cannot check it, and `OSError` on an I/O error.
    """
    (folder / name).write_bytes(text.encode())
    kind, source = name.rpartition(".")[2], f"./{name}"
    if kind == "txt":
        return
    done = _run("postmap", *(("-q", "192.0.2.1", f"{kind}:{source}") if kind in PATTERNS else (source,)), folder=folder)
    # postmap skips bad lines with a warning and succeeds.
    # Warnings about main.cf can have the file's name too, but not `./NAME`.
    faults = re.findall(rf"^.*?[ :]\./({re.escape(name)}.*)", done.stderr, re.MULTILINE)
    if faults:
        more = f", and {len(faults) - 1} more" if faults[1:] else ""
        raise Rejected(f"{_with_lines(faults[0], name, text):.200}{more}", subject=name, remedy="correct the file")
    if "unsupported dictionary type" in done.stderr:
        raise Refusal(f"{name}: {_last_line(done)}", subject=name, remedy="install Postfix's package for that type")
    if "fatal:" in done.stderr or done.returncode not in ((0, 1) if kind in PATTERNS else (0,)):  # 1 is "not found".
        raise Refusal(f"{name}: {_last_line(done)}", subject=name)


def _with_lines(fault: str, name: str, text: str) -> str:
    """Add line numbers to postmap's warning about a duplicate, which names only the index and the folded key."""
    found = re.search(r'duplicate entry: "(.*)"', fault)
    if found is None:
        return fault
    numbers = [each.number for each in read_entries(text) if each.split()[0].casefold() == found[1].casefold()]
    if len(numbers) < 2:
        return fault
    return f"{name}, line {numbers[1]}: {found[0]}, as in line {numbers[0]}"


def _run(program: str, *arguments: str, folder: Path | None = None) -> subprocess.CompletedProcess[str]:
    path = find(program)
    if path is None:
        remedy = "install Postfix; only files that end in .txt work without it"
        raise Refusal(f"{program} is not installed", subject=program, remedy=remedy)
    return run_program([path, *arguments], limits.POSTMAP_SECONDS, errors="replace", folder=folder)


def _last_line(done: subprocess.CompletedProcess[str]) -> str:
    return done.stderr.strip().rpartition("\n")[2][:200] or f"{done.args[0]} exited with status {done.returncode}"
