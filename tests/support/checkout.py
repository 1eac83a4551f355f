"""The files of this checkout, for the tests of conventions."""

from __future__ import annotations

import shutil
import subprocess
from pathlib import Path

ROOT = Path(__file__).parents[2]
LIBRARY = ("raftcluster", "storage", "transport", "cli")
UNTRACKED = {"__pycache__", "build", "dist", "node_modules"}


def files() -> list[Path]:
    """Return the tracked files, relative to `ROOT`. Without git, or outside a clone, list the directory instead."""
    if (ROOT / ".git").exists() and shutil.which("git"):
        command = ["git", "-c", "safe.directory=*", "ls-files", "-z"]
        listed = subprocess.run(command, cwd=ROOT, check=True, capture_output=True, text=True).stdout
        found = [Path(name) for name in listed.split("\0") if name]
    else:
        found = [path.relative_to(ROOT) for path in ROOT.rglob("*")]
    return sorted(path for path in found if _kept(path) and (ROOT / path).is_file() and not (ROOT / path).is_symlink())


def sources(*folders: str) -> dict[str, str]:
    """Text of every Python file below `folders`, by its path relative to `ROOT`."""
    return {str(p): (ROOT / p).read_text() for p in files() if p.parts[0] in folders and p.suffix == ".py"}


def module_name(path: str) -> str:
    """The name that the library's file at `path` is installed under."""
    parts = path.removesuffix(".py").removesuffix("/__init__").split("/")
    return ".".join(parts if parts[0] == "raftcluster" else ["raftcluster", *parts])


def _kept(path: Path) -> bool:
    generated = any(part in UNTRACKED or part.endswith(".egg-info") for part in path.parts)
    return not generated and (not path.parts[0].startswith(".") or path.parts[0] == ".ci")
