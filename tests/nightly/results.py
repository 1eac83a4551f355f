"""The latest result of each nightly part. The nightly run writes it, and a release reads it."""

from __future__ import annotations

import json
from pathlib import Path
from typing import NamedTuple

from tests.support.checkout import git

FILE = Path("tests/nightly/results.json")
MODIFIED = "-dirty"
"""The suffix of a commit that was tested with uncommitted changes."""


class Result(NamedTuple):
    passed: bool
    commit: str
    seed: int
    began: str
    """The time in ISO 8601 format."""
    seconds: int

    def __str__(self) -> str:
        outcome = "passed" if self.passed else "FAILED"
        return f"{outcome} in {self.seconds} s, at {self.commit} with SEED={self.seed}, on {self.began[:10]}"


def load(root: Path) -> dict[str, Result]:
    """Return the results in this checkout, by part."""
    try:
        return {part: Result(**fields) for part, fields in json.loads((root / FILE).read_bytes()).items()}
    except FileNotFoundError:
        return {}
    except (ValueError, TypeError, AttributeError) as error:
        raise SystemExit(f"{FILE} cannot be read: {error}. Restore it with git, or delete it.") from None


def save(root: Path, part: str, result: Result) -> None:
    """Replace one part's result. Each has a line of its own, so that a diff shows which parts have run."""
    results = load(root) | {part: result}
    lines = [f'  "{name}": {json.dumps(each._asdict())}' for name, each in sorted(results.items())]
    written = (root / FILE).with_suffix(".new")
    written.write_text("{\n" + ",\n".join(lines) + "\n}\n")
    written.replace(root / FILE)


def tested_commit(root: Path) -> str:
    """Return the commit that a run would test now. Changing or committing the results does not change it."""
    if not (root / ".git").exists():
        return "unknown"
    others = ["--", ".", f":!{FILE}"]
    commit = git(root, "log", "-1", "--format=%H", *others)[:12]
    return commit + MODIFIED if git(root, "status", "--porcelain", *others) else commit
