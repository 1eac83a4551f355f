"""Run the tests for the files which differ from a commit: `./run check [COMMIT]`."""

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
    changed = listed_by_git("diff", "--name-only", "--merge-base", commit, "--")
    changed += listed_by_git("ls-files", "--others", "--exclude-standard")
    files = [file for file in ROOT.glob("tests/**/test_*.py") if not file.is_relative_to(ROOT / "tests/e2e")]
    chosen = tests_of(changed, {file.relative_to(ROOT): file.read_text() for file in files})
    print(f"Files that differ from {commit}: {len(changed)}. Test files for them: {len(chosen)} of {len(files)}.")
    if not chosen:
        print("No test was run. Try `./run check COMMIT` to compare with an earlier commit, or `./run test`.")
        return
    print(*chosen, sep="\n", flush=True)
    # The selection has imported the library. That is a plugin of pytest, which must be the first to import it.
    options = ["--quiet", f"--numprocesses={min(len(chosen), 4)}", "--dist=worksteal", "-m", "not nightly and not root"]
    code = subprocess.run([sys.executable, "-m", "pytest", *options, *chosen], cwd=ROOT).returncode
    print("Tests marked nightly or root were left out. `./run test FILE` runs all tests of a file.")
    sys.exit(0 if code == pytest.ExitCode.NO_TESTS_COLLECTED else code)


if __name__ == "__main__":
    main()
