"""Run the quick tier, the contracts, and the tests of the packages that differ from a commit."""

import argparse
import subprocess
import sys
from pathlib import Path

import pytest

from tests.changed.selection import tests_of
from tests.support.checkout import ROOT


def listed_by_git(*words):
    done = subprocess.run(["git", words[0], "-z", *words[1:]], cwd=ROOT, capture_output=True, text=True)
    if done.returncode:
        sys.exit(f"git cannot list the changes: {done.stderr.strip()}\n`./run test` needs no git.")
    return [Path(name) for name in done.stdout.split("\0") if name]


def main():
    parser = argparse.ArgumentParser(prog="./run check", description=__doc__)
    parser.add_argument("commit", nargs="?", default="HEAD", help="default: %(default)s")
    commit = parser.parse_args().commit
    # A file that was moved changes two packages, but as a rename it would be listed only in the new one.
    changed = listed_by_git("diff", "--name-only", "--no-renames", "--merge-base", commit, "--")
    changed += listed_by_git("ls-files", "--others", "--exclude-standard")
    files = [file for file in ROOT.glob("tests/**/test_*.py") if not file.is_relative_to(ROOT / "tests/e2e")]
    chosen = tests_of(changed, [file.relative_to(ROOT) for file in files])
    print(
        f"Files that differ from {commit}: {len(changed)}. Files whose slow tests follow the quick tier: {len(chosen)}."
    )
    for arguments in ([], ["-n", "4", "--dist=worksteal", "-m", "slow and not nightly and not root", *chosen]):
        sys.stdout.flush()
        code = subprocess.run(["./run", "test", *arguments], cwd=ROOT).returncode
        if code not in (pytest.ExitCode.OK, pytest.ExitCode.NO_TESTS_COLLECTED):
            sys.exit(code)
    print("Tests marked nightly or root were left out. `./run test FILE` runs all tests of a file.")


if __name__ == "__main__":
    main()
