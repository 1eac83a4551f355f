"""Has a release and this checkout play the same weeks, and reports the first step of each week in which they differ."""

import argparse
import gzip
import hashlib
import json
import shutil
import subprocess
import sys
import tempfile
from collections import Counter
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

from tests.mail.weeks.compared.wording import in_current_words
from tests.released.releases import PREDECESSOR, environment, install
from tests.support.checkout import ROOT
from tests.support.helpers import SEED

RELEASE = PREDECESSOR
"""The release whose verdicts the checkout must match. An older one would differ in each result corrected since."""
CACHE = ROOT / "build" / "weeks"
PLAYER_FILES = ("tests/mail/weeks", "tests/mail/greylist/importers")
"""The player needs these folders, besides `tests/support`."""
WEEKS_OF_A_PLAYER = 50
"""A player is then replaced, so that the processes share the work evenly."""
SHOWN_DIFFERENCES = 8
"""A report has this many of the values that differ in a step."""
_NOT_PLAYED = ("judge.py", "wording.py", "__main__.py", "__init__.py")

Steps = list[dict[str, Any]]


class Side(NamedTuple):
    """One version of the product, and the folder for its transcripts."""

    name: str
    product: Path
    extension: str
    """The value of `RAFTCLUSTER_EXTENSION`, which is `on` or `off`."""
    transcripts: Path

    def transcript(self, seed: int) -> Path:
        return self.transcripts / f"{seed}.json.gz"

    def steps(self, seed: int) -> Steps:
        steps = json.loads(gzip.decompress(self.transcript(seed).read_bytes()))
        return steps if self.product == ROOT else in_current_words(steps)


def compare(
    seeds: Sequence[int],
    *,
    extensions: Sequence[str] = ("on", "off"),
    released_extension: str = "off",
    against_itself: bool = False,
    processes: int = 2,
    cache: Path = CACHE,
    seen: Counter[str] | None = None,
) -> Iterator[str]:
    """Yield a report for each week and side that differs from the release, or breaks a rule of its own.

    The rules are that `explain` foretells each verdict, and that the statistics count each degraded verdict once.

    Args:
        seeds: The weeks to play.
        extensions: The checkout plays once with each of these values of `RAFTCLUSTER_EXTENSION`.
        released_extension: That value for the release.
        against_itself: If true, the release plays again in place of the checkout.
        processes: This many players run at once.
        cache: The folder in which the transcripts of the release are kept.
        seen: It gets the number of the release's verdicts for each reason.
    """
    with tempfile.TemporaryDirectory(prefix="raftcluster-judge-") as temporary:
        folder = Path(temporary)
        kept = cache / f"{RELEASE}-{released_extension}-{_digest_of_player()}"
        released = Side("release", folder / "release", released_extension, kept)
        name, product = ("release again", released.product) if against_itself else ("checkout", ROOT)
        others = [Side(f"{name}, extension {each}", product, each, folder / each) for each in extensions]
        if against_itself or not all(released.transcript(seed).exists() for seed in seeds):
            _install(released.product, "on" in (released_extension, *(extensions if against_itself else ())))
        size = min(WEEKS_OF_A_PLAYER, -(-len(seeds) // processes))
        shares = [seeds[at : at + size] for at in range(0, len(seeds), size)]
        with ThreadPoolExecutor(processes) as pool:
            for reports in pool.map(partial(_judge, released, others), shares):
                yield from reports
        if seen is not None:
            for seed in filter(lambda seed: released.transcript(seed).exists(), seeds):
                seen.update(_reasons(released.steps(seed)))


def _digest_of_player() -> str:
    """Return a digest of all files that affect the release's transcripts."""
    digest = hashlib.sha256()
    support = [ROOT / "tests/support" / name for name in ("name_server.py", "policy_client.py")]
    for path in sorted([*support, *(path for each in PLAYER_FILES for path in (ROOT / each).rglob("*"))]):
        is_played = path.name not in _NOT_PLAYED and not path.name.startswith("test_")
        if is_played and path.is_file() and "__pycache__" not in path.parts:
            digest.update(path.read_bytes())
    return digest.hexdigest()[:12]


def _install(folder: Path, with_extension: bool) -> None:
    folder.mkdir()
    install(RELEASE, folder)
    for each in PLAYER_FILES:
        shutil.copytree(ROOT / each, folder / each, dirs_exist_ok=True)
    if with_extension:
        command = [sys.executable, "setup.py", "--quiet", "build_ext", "--inplace"]
        built = subprocess.run(command, cwd=folder, capture_output=True, text=True, check=False)
        assert built.returncode == 0, built.stderr


def _judge(released: Side, others: list[Side], seeds: Sequence[int]) -> list[str]:
    reports = [report for side in (released, *others) for report in _play(side, seeds)]
    for seed in seeds:
        played = {side: side.steps(seed) for side in (released, *others) if side.transcript(seed).exists()}
        for side, steps in played.items():
            if side is not released and released in played:
                reports += _first_difference(seed, played[released], side, steps)
            if side.product == ROOT:  # A release can no longer be corrected.
                reports += _broken_rules(seed, side, steps)
    return reports


def _play(side: Side, seeds: Sequence[int]) -> Iterator[str]:
    """Play the weeks that have no transcript yet, and yield a report for each in which the player fails."""
    side.transcripts.mkdir(parents=True, exist_ok=True)
    variables = {**environment(side.product), "RAFTCLUSTER_EXTENSION": side.extension, "TZ": "UTC"}
    variables.pop("PYTHONDONTWRITEBYTECODE", None)
    missing = [seed for seed in seeds if not side.transcript(seed).exists()]
    while missing:
        command = [sys.executable, "-m", f"{__package__}.player", side.transcripts, *map(str, missing)]
        done = subprocess.run(command, cwd=side.product, env=variables, capture_output=True, text=True, check=False)
        played = len(done.stdout.split())
        if done.returncode or done.stderr:
            seed = missing[min(played, len(missing) - 1)]
            problem = f"the player has failed or logged an error ({side.name})"
            yield f"SEED={seed} or before: {problem}\n{done.stderr[-4_000:]}"
        missing = missing[played + 1 :] if played else []


def _first_difference(seed: int, expected: Steps, side: Side, steps: Steps) -> Iterator[str]:
    """Yield at most one report, because what a week does next depends on its verdicts so far."""
    for number, pair in enumerate(zip(expected, steps, strict=True)):
        ours, theirs = ({name: value for name, value in step.items() if name != "broken"} for step in pair)
        if ours != theirs:
            lines = [_heading(seed, number, ours, f"the release and the {side.name} differ")]
            lines += [f"  did[{at}] {each}" for at, each in enumerate(ours["did"])]
            for path, one, other in list(_differences("", ours, theirs))[:SHOWN_DIFFERENCES]:
                lines += [f"  {path}", f"    release: {one!a:.1500}", f"    {side.name}: {other!a:.1500}"]
            yield "\n".join(lines)
            return


def _differences(path: str, one: Any, other: Any) -> Iterator[tuple[str, Any, Any]]:
    """Yield the smallest parts that differ, but each verdict, error and row as a whole."""
    if one == other:
        return
    if path == "log":
        yield "log, without the common entries", [*(Counter(one) - Counter(other))], [*(Counter(other) - Counter(one))]
    elif isinstance(one, dict) and isinstance(other, dict) and not {"reason", "error", "expires"} & {*one, *other}:
        for key in {**one, **other}:
            yield from _differences(f"{path} {key}".strip(), one.get(key), other.get(key))
    elif isinstance(one, list) and isinstance(other, list) and len(one) == len(other):
        for at, pair in enumerate(zip(one, other, strict=True)):
            yield from _differences(f"{path}[{at}]", *pair)
    else:
        yield path, one, other


def _broken_rules(seed: int, side: Side, steps: Steps) -> Iterator[str]:
    for number, step in enumerate(steps):
        if step["broken"]:
            heading = _heading(seed, number, step, f"a rule is broken ({side.name})")
            yield "\n  ".join([heading, *step["broken"]])
            return


def _heading(seed: int, number: int, step: dict[str, Any], problem: str) -> str:
    return f"SEED={seed}, step {number}, second {step['second']}: {problem}\n  settings {step['settings']}"


def _reasons(steps: Steps) -> Iterator[str]:
    for outcome in (each for step in steps for each in step["outcomes"]):
        outcomes = outcome if isinstance(outcome, list) else [outcome]
        for each in outcomes:
            if isinstance(each, dict) and ("reason" in each or "error" in each):
                yield each.get("error") or each["reason"] + " (degraded)" * each["degraded"]


def main() -> int:
    parser = argparse.ArgumentParser(prog=f"python -m {__package__}", description=__doc__)
    option = parser.add_argument
    option("--seed", type=int, default=SEED, help="the first week (default: SEED, or 1)")
    option("--weeks", type=int, default=1, help="the number of weeks")
    option("--extension", choices=["on", "off", "both"], default="both", help="the checkout's C extension")
    option("--released-extension", choices=["on", "off"], default="off", help="the release's; `on` compiles it first")
    option("--against-itself", action="store_true", help="let the release play in place of the checkout")
    option("--processes", type=int, default=2, help="the number of players at once")
    option("--cache", type=Path, default=CACHE, help="the folder for the release's transcripts (default: build/weeks)")
    given = parser.parse_args()
    print(f"SEED={given.seed}, {given.weeks} weeks", flush=True)
    seen = Counter[str]()
    reports = compare(
        range(given.seed, given.seed + given.weeks),
        extensions=["on", "off"] if given.extension == "both" else [given.extension],
        released_extension=given.released_extension,
        against_itself=given.against_itself,
        processes=given.processes,
        cache=given.cache.resolve(),
        seen=seen,
    )
    problems = 0
    for report in reports:
        print(report, end="\n\n", flush=True)
        problems += 1
    print("Outcomes of the release:", ", ".join(f"{reason} {number}" for reason, number in seen.most_common()))
    print(f"{problems} reports." if problems else "All weeks agree.")
    return int(problems > 0)
