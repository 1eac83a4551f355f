"""The files of this checkout, for the tests of conventions."""

import os
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

ROOT = Path(__file__).parents[2]
LIBRARY = ("raftcluster", "storage", "transport", "cli")


def git(root: Path, *arguments: str) -> str:
    """Run git in this checkout, which may belong to another user, and return its output."""
    return subprocess.check_output(["git", "-c", "safe.directory=*", *arguments], cwd=root, text=True).strip()


def files(root: Path = ROOT) -> list[Path]:
    """Return the relative paths of the tracked files. Outside a clone, return those that git would track."""
    if (root / ".git").exists() and shutil.which("git"):
        found: Iterator[Path] = map(Path, git(root, "ls-files", "-z").split("\0"))
    else:
        found = _not_ignored(root)
    return sorted(path for path in found if _kept(path) and (root / path).is_file() and not (root / path).is_symlink())


def sources(*folders: str) -> dict[str, str]:
    """Text of every Python file below `folders`, by its path relative to `ROOT`."""
    return {str(p): (ROOT / p).read_text() for p in files() if p.parts[0] in folders and p.suffix == ".py"}


def module_name(path: str) -> str:
    """The name that the library's file at `path` is installed under."""
    parts = path.removesuffix(".py").removesuffix("/__init__").split("/")
    return ".".join(parts if parts[0] == "raftcluster" else ["raftcluster", *parts])


def _not_ignored(root: Path) -> Iterator[Path]:
    from pathspec import GitIgnoreSpec  # The benchmarks import this module without the tests' libraries.

    ignored = GitIgnoreSpec.from_lines((root / ".gitignore").read_text().splitlines())
    for parent, folders, names in os.walk(root):
        folder = Path(parent).relative_to(root)
        folders[:] = [name for name in folders if not ignored.match_file(f"{folder / name}/")]
        yield from (folder / name for name in names if not ignored.match_file(folder / name))


def _kept(path: Path) -> bool:
    """Tell the project's own files from hidden ones, such as those of an editor."""
    return not str(path).startswith(".") or str(path).startswith((".ci/", ".dockerignore", ".github/", ".gitignore"))
