"""Make a release, if CI, every nightly part and the simulator's large samples have passed on its product.

The nightly parts must have passed before. This runs CI and the samples, unless they have passed too, and keeps each
result, so the same command resumes a run that was stopped.

It then sets the version and the date, runs the acceptance test on that commit, records it, and tags it. All that
happens in a temporary work tree, which is merged last. So a failure leaves nothing to undo. Nothing is pushed.
"""

from __future__ import annotations

import argparse
import re
import subprocess
import sys
import tempfile
from collections.abc import Iterable, Iterator
from datetime import UTC, datetime
from pathlib import Path

from tests.nightly import results
from tests.nightly.evidence_run import next_seed, run_check, run_for_evidence
from tests.nightly.results import VERSION_FILE
from tests.released import releases
from tests.simulation import samples
from tests.support.checkout import ROOT, git
from tests.support.nightly_parts import PARTS

CHANGELOG = Path("CHANGELOG.md")
UNRELEASED = re.compile(r"^## \S+ \(not yet released\)$", re.MULTILINE)
CI = "ci"
CI_SEED = 1
SAMPLES = {f"seeds-{profile}": profile for profile in samples.EACH_RELEASE}
"""The profile of each large sample, by the name of its result."""


def refusals(root: Path, version: str) -> Iterator[str]:
    """Yield each reason why this checkout cannot be released under this version, with its remedy."""
    if not (root / ".git").exists():
        yield "A release needs the history. Make it in a git clone."
        return
    *_, last = releases.listed(root)
    if not re.fullmatch(r"(0|[1-9]\d*)(\.(0|[1-9]\d*)){2}", version) or _numbers(version) <= _numbers(last):
        yield f"Choose a version of three numbers that is higher than {last}."
    elif git(root, "tag", "--list", f"v{version}"):
        yield f"The tag v{version} exists. Delete it, or choose another version."
    if results.tested_commit(root).endswith(results.MODIFIED):
        yield "The checkout has uncommitted changes. Commit or remove what `git status` lists."
    if not git(root, "branch", "--show-current"):
        yield "HEAD is detached. Switch to the branch that is to get the release."
    if not UNRELEASED.search((root / CHANGELOG).read_text()):
        yield f"Describe the changes in {CHANGELOG}, under the heading `## {version} (not yet released)`."
    if missing := _unproven(root, PARTS):
        reasons = "".join(f"  {part:12}{reason}\n" for part, reason in missing.items())
        yield f"These nightly parts have not passed on this product:\n{reasons}Run: ./run nightly {' '.join(missing)}"


def _unproven(root: Path, checks: Iterable[str]) -> dict[str, str]:
    """Return the checks that have not passed on the product at HEAD, each with the reason."""
    latest = results.load(root)
    return {check: reason for check in checks if (reason := results.objection(root, latest.get(check)))}


def run_own_checks(root: Path) -> None:
    """Run CI and the large samples, except those that have passed on this product. Stop at the first failure."""
    for check in _unproven(root, [CI, *SAMPLES]):
        if check == CI:
            seed, command = CI_SEED, ["bash", ".ci/run"]
        else:
            seed, profile = next_seed(root, check), SAMPLES[check]
            seeds = f"{seed}:{seed + samples.EACH_RELEASE[profile]}"
            command = ["./run", "simulate", "--profile", profile, "--seeds", seeds]
        print("===", *command, flush=True)
        if not run_check(root, check, seed, command).passed:
            raise subprocess.CalledProcessError(1, command)


def _numbers(version: str) -> list[int]:
    return [int(number) for number in version.split(".")]


def release(root: Path, version: str) -> None:
    """Add the release and its recordings to the current branch, and tag the release."""
    run_own_checks(root)
    # The checks take an hour, in which somebody may have changed the checkout.
    if reasons := [*refusals(root, version), *_unproven(root, [CI, *SAMPLES]).values()]:
        sys.exit("\n".join([f"The checkout has changed during the checks, so {version} is not released.", *reasons]))
    for check, result in results.load(root).items():
        print(f"{check:24}{result}")
    if git(root, "status", "--porcelain"):
        _commit(root, "Keep the results of the checks", f"Release {version} relies on them.")
    with tempfile.TemporaryDirectory(prefix="raftcluster-release-") as folder:
        tree = Path(folder)
        git(root, "worktree", "add", "--detach", folder)
        try:
            released = _set_version_and_date(tree, version)
            options = PARTS["acceptance"].options.split()
            _run(tree, "./run", "test", "--part", "acceptance", *options, "tests/e2e/acceptance")
            recorded = _record(tree, version, released)
        finally:
            git(root, "worktree", "remove", "--force", folder)
    git(root, "tag", "--annotate", "--message", f"Release {version}", f"v{version}", released)
    try:
        git(root, "merge", "--ff-only", recorded)
    except subprocess.CalledProcessError:
        git(root, "tag", "--delete", f"v{version}")
        raise


def _set_version_and_date(tree: Path, version: str) -> str:
    source, changelog = tree / VERSION_FILE, tree / CHANGELOG
    source.write_text(re.sub(r'VERSION = ".*"', f'VERSION = "{version}"', source.read_text()))
    changelog.write_text(UNRELEASED.sub(f"## {version} ({datetime.now(UTC).date()})", changelog.read_text(), count=1))
    return _commit(tree, f"Release {version}", "CI and every nightly part have passed on this product.")


def _record(tree: Path, version: str, commit: str) -> str:
    with (tree / releases.LIST).open("a") as file:
        file.write(f'"{version}" = "{commit[:12]}"\n')
    _run(tree, ".venv/bin/python", "-m", "tests.released.record")
    recorded = _commit(
        tree, f"Record release {version}", "Later versions are tested against what it stores and offers."
    )
    _run(tree, "./run", "test", "-n", "2", "tests/released")
    return recorded


def _commit(tree: Path, subject: str, body: str) -> str:
    git(tree, "add", "--all")
    git(tree, "commit", "--message", subject, "--message", body)
    return git(tree, "rev-parse", "HEAD")


def _run(tree: Path, *command: str) -> None:
    print("===", *command, flush=True)
    if code := run_for_evidence(tree, command):
        raise subprocess.CalledProcessError(code, command)


def main() -> None:
    parser = argparse.ArgumentParser(prog="./run release", description=__doc__)
    parser.add_argument("version", metavar="VERSION", help="such as 1.2.0")
    version = parser.parse_args().version
    try:
        if reasons := list(refusals(ROOT, version)):
            sys.exit("\n".join([f"{version} cannot be released.", *reasons]))
        release(ROOT, version)
    except KeyboardInterrupt:
        sys.exit(f"Stopped. {version} is not released. The same command resumes with the checks that have not passed.")
    except subprocess.CalledProcessError as error:
        sys.exit(f"{version} is not released, because `{' '.join(error.cmd)}` has failed. Fix that, and try again.")
    print(f"{version} is released. Publish it with: git push --follow-tags")


if __name__ == "__main__":
    main()
