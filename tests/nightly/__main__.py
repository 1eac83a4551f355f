"""Run pytest for each part of the nightly tests, and keep the results in tests/nightly/results.json.

A part that has failed or was stopped keeps its seed until it passes. Any other part gets a fresh seed. SEED overrides
both, but only a failure's own seed clears it.
Without arguments, the parts that have passed on this product within the last 12 hours are left out, so the same command
resumes a run that was stopped.
"""

from __future__ import annotations

import argparse
import os
import sys
from datetime import UTC, datetime, timedelta
from pathlib import Path

from tests.nightly import results
from tests.nightly.evidence_run import next_seed, run_check
from tests.nightly.results import Result
from tests.support.checkout import ROOT
from tests.support.nightly_parts import PARTS, SAMPLE_SIZES

ONE_NIGHT = timedelta(hours=12)


def remaining(root: Path, now: datetime) -> list[str]:
    """Return the parts that have not passed on this product tonight."""
    commit = results.tested_commit(root)

    def is_done(result: Result) -> bool:
        if now - datetime.fromisoformat(result.began) >= ONE_NIGHT:
            return False
        if commit == results.NO_COMMIT or commit.endswith(results.MODIFIED):  # Git cannot compare such a product.
            return result.passed and result.commit == commit
        return not results.objection(root, result)

    done = {part for part, result in results.load(root).items() if is_done(result)}
    return [part for part in PARTS if part not in done]


def run_part(root: Path, part: str) -> Result:
    """Run the tests of one part, and save the result."""
    seed = int(os.environ.get("SEED") or next_seed(root, part))
    variables = dict(SAMPLE_SIZES)
    if not PARTS[part].needs_disk and "FAST_TMPDIR" in os.environ:
        variables["TMPDIR"] = os.environ["FAST_TMPDIR"]
    print(f"=== SEED={seed} ./run nightly {part}", flush=True)
    command = ["./run", "test", "--part", part, "--durations=10", *PARTS[part].options.split()]
    return run_check(root, part, seed, command, **variables)


def main() -> int:
    parser = argparse.ArgumentParser(prog="./run nightly", description=__doc__)
    parser.add_argument("parts", nargs="*", metavar="PART", help=f"run only these: {', '.join(PARTS)}")
    named = parser.parse_args().parts
    if unknown := [part for part in named if part not in PARTS]:
        parser.error(f"there is no part {unknown[0]}; choose from {', '.join(PARTS)}")
    if not named and os.geteuid() != 0:
        parser.error("most parts need root; run it as root, or name a part such as library")
    pending = remaining(ROOT, datetime.now(UTC))
    if results.tested_commit(ROOT).endswith(results.MODIFIED):
        print("The checkout has uncommitted changes or untracked files, so these results will not count for a release.")
    try:
        passed = [run_part(ROOT, part).passed for part in named or pending]
    except KeyboardInterrupt:
        print("Stopped. `./run nightly` resumes with the parts that have not passed.")
        return 130
    latest = results.load(ROOT)
    for part in named or PARTS:
        print(f"{part:12}{latest[part]}")
    return 0 if all(passed) else 1


if __name__ == "__main__":
    sys.exit(main())
