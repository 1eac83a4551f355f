"""Run pytest for each part of the nightly tests, with the seed in SEED, or else with a fresh one."""

import argparse
import os
import random
import subprocess
import sys
from collections.abc import Collection
from pathlib import Path

from tests.support.checkout import ROOT
from tests.support.nightly_parts import PARTS, SAMPLE_SIZES


def run_part(root: Path, part: str, seed: int) -> bool:
    """Run the tests of one part, and return whether they have passed."""
    environment = {**SAMPLE_SIZES, **os.environ, "SEED": str(seed)}
    if not PARTS[part].needs_disk and "FAST_TMPDIR" in os.environ:
        environment["TMPDIR"] = os.environ["FAST_TMPDIR"]
    print(f"=== SEED={seed} ./run nightly {part}", flush=True)
    command = ["./run", "test", "--part", part, "--durations=10", *PARTS[part].options.split()]
    process = subprocess.Popen(command, cwd=root, env=environment)
    try:
        return process.wait() == 0
    finally:
        process.wait()  # Ctrl-C reaches pytest too, which then removes its nodes and mounts.


def run_parts(root: Path, parts: Collection[str], seed: int) -> int:
    """Run all these parts, even if one fails, and return the exit code."""
    if failed := [part for part in parts if not run_part(root, part, seed)]:
        print(f"Failed. To repeat these parts: SEED={seed} ./run nightly {' '.join(failed)}")
        return 1
    print(f"Passed with SEED={seed}: {' '.join(parts)}")
    return 0


def main() -> int:
    parser = argparse.ArgumentParser(prog="./run nightly", description=__doc__)
    parser.add_argument("parts", nargs="*", choices=PARTS, metavar="PART", help="run only these: %(choices)s")
    named = parser.parse_args().parts
    if not named and os.geteuid() != 0:
        parser.error("most parts need root; run it as root, or name a part such as library")
    try:
        return run_parts(ROOT, named or PARTS, int(os.environ.get("SEED") or random.randrange(1, 10**9)))
    except KeyboardInterrupt:
        return 130


if __name__ == "__main__":
    sys.exit(main())
