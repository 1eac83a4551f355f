"""The latest result of each check that a release needs: the nightly parts, CI, and the simulator's large samples."""

from __future__ import annotations

import fcntl
import json
import os
import subprocess
from pathlib import Path
from typing import NamedTuple

from tests.support.checkout import git

FILE = Path("tests/nightly/results.json")
MODIFIED = "-dirty"
"""The suffix of a commit that was tested with uncommitted changes."""
NO_COMMIT = "unknown"
"""The commit of a copy without git."""
VERSION_FILE = Path("raftcluster/internal/version.py")
NOT_THE_PRODUCT = ("tests", "docs", "*.md", "mkdocs.yml", VERSION_FILE)
"""Changes to these paths leave a result valid. Every other file counts, so that a new kind of file is covered too."""


class Result(NamedTuple):
    passed: bool
    commit: str
    seed: int
    began: str
    """The time in ISO 8601 format."""
    seconds: int | None
    """None while the check runs, and if it was stopped."""

    @property
    def failed(self) -> bool:
        return not self.passed and self.seconds is not None

    def __str__(self) -> str:
        verdict = "passed" if self.passed else "FAILED"
        outcome = "did not finish" if self.seconds is None else f"{verdict} in {self.seconds} s"
        return f"{outcome}, at {self.commit} with SEED={self.seed}, on {self.began[:10]}"


def load(root: Path) -> dict[str, Result]:
    """Return the results in this checkout, by check."""
    try:
        return {part: Result(**fields) for part, fields in json.loads((root / FILE).read_bytes()).items()}
    except FileNotFoundError:
        return {}
    except (ValueError, TypeError, AttributeError) as error:
        raise SystemExit(f"{FILE} cannot be read: {error}. Restore it with git, or delete it.") from None


def save(root: Path, check: str, result: Result) -> None:
    """Replace one check's result, unless that would hide a failure.

    Only the same seed, at a commit, can show that a failure is fixed.
    """
    folder = os.open((root / FILE).parent, os.O_RDONLY)
    try:
        fcntl.flock(folder, fcntl.LOCK_EX)  # Other runs may save their checks at the same time.
        results = load(root)
        if check not in results or _may_replace(results[check], result):
            _write(root, results | {check: result})
    finally:
        os.close(folder)


def _may_replace(former: Result, result: Result) -> bool:
    is_repetition = result.seed == former.seed and result.seconds is not None and not result.commit.endswith(MODIFIED)
    return is_repetition or not former.failed


def _write(root: Path, results: dict[str, Result]) -> None:
    # Each result has a line of its own, so that a diff shows which checks have run.
    lines = [f'  "{name}": {json.dumps(each._asdict())}' for name, each in sorted(results.items())]
    written = (root / FILE).with_suffix(".new")
    written.write_text("{\n" + ",\n".join(lines) + "\n}\n")
    written.replace(root / FILE)


def tested_commit(root: Path) -> str:
    """Return the commit that a run would test now. Changing or committing the results does not change it."""
    if not (root / ".git").exists():
        return NO_COMMIT
    others = ["--", ".", f":!{FILE}"]
    commit = git(root, "log", "-1", "--format=%H", *others)[:12]
    return commit + MODIFIED if git(root, "status", "--porcelain", *others) else commit


def objection(root: Path, result: Result | None) -> str:
    """Return why this result does not show that the product at HEAD passes its check, or "" if it does."""
    if result is None:
        return "has never run"
    if not result.passed:
        return str(result)
    if result.commit.endswith(MODIFIED):
        return "ran with uncommitted changes"
    try:
        changed = product_changes(root, result.commit, "HEAD")
    except subprocess.CalledProcessError:
        return f"ran at {result.commit}, which is not in this clone"
    if changed:
        others = f" and {len(changed) - 1} more" if changed[1:] else ""
        return f"ran at {result.commit}, before a change of {changed[0]}{others}"
    return ""


def product_changes(root: Path, *commits: str) -> list[str]:
    """Return the product's files that differ between two commits, or between one commit and the working tree."""
    excluded = [f":!{path}" for path in NOT_THE_PRODUCT]
    changed = git(root, "diff", "--name-only", *commits, "--", ".", *excluded).splitlines()
    if git(root, "diff", "--no-ext-diff", "--ignore-matching-lines=^VERSION = ", *commits, "--", str(VERSION_FILE)):
        changed.append(str(VERSION_FILE))
    return changed
