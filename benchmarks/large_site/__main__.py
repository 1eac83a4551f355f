"""Three hosts with a large greylist join, stay away and restart, while new senders arrive at all of them.

    python -m benchmarks.large_site FOLDER [--triplets 11000000] [--scenarios join jobs away restart]

FOLDER keeps the filled data directory for later runs, which work on a copy. The scenario `join` forms the site anew.
Without it, the run goes on with the site that the last run has left.
"""

import argparse
import shutil
import tempfile
from contextlib import ExitStack
from pathlib import Path
from typing import Final

from benchmarks.large_site.filling import filled
from benchmarks.large_site.hosts import Host
from benchmarks.large_site.scenarios import BACKUP, LIST, Site

SCENARIOS: Final = ("join", "jobs", "away", "restart")
JOBS: Final = (
    LIST,
    "greylist forget --recipient u78@example.org",
    "greylist export EXPORT",
    BACKUP,
    "restore BACKUP --node mx1 --listen 127.0.0.1:9777",
    "verify",
)
"""These commands work on the whole table."""


def main() -> None:
    """Run the scenarios that the command line names."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("folder", type=Path)
    parser.add_argument("--triplets", type=int, default=11_000_000)
    parser.add_argument("--scenarios", nargs="+", choices=SCENARIOS, default=SCENARIOS)
    parser.add_argument("--rate", type=float, default=50, help="checks a second of the whole site")
    parser.add_argument("--peak-rate", type=float, default=1_000, help="the same while the third host joins")
    parser.add_argument("--away", type=float, default=600, help="seconds for which a host stays away")
    parser.add_argument("--deadline", type=float, default=1_800, help="the longest wait for a host, in seconds")
    wanted = parser.parse_args()

    folder = wanted.folder.absolute() / f"site-{wanted.triplets}"
    if "join" in wanted.scenarios:
        shutil.rmtree(folder, ignore_errors=True)
        shutil.copytree(filled(folder.parent, wanted.triplets), folder / "mx1")
    elif not (folder / "mx3").exists():
        parser.error(f"{folder} has no site of three hosts: add the scenario join")

    site = Site([Host(folder / name) for name in ("mx1", "mx2", "mx3")], wanted.rate, wanted.deadline)
    first, second, third = site.hosts
    with ExitStack() as stack:
        for host in site.hosts:
            stack.callback(host.stop)
        print(f"the site starts with {wanted.triplets:,} triplets; its logs are in {folder}", flush=True)
        site.start(*(host for host in site.hosts if host.path.exists()))
        if "join" in wanted.scenarios:
            site.join(second, wanted.rate)
            site.join(third, wanted.peak_rate)
        if "jobs" in wanted.scenarios:
            with tempfile.TemporaryDirectory(dir=folder) as scratch:
                for job in JOBS:
                    site.run_job(job, Path(scratch), wanted.rate)
            site.search_at_desk(wanted.rate)
        if "away" in wanted.scenarios:
            site.stay_away(first, wanted.away, wanted.rate)
        if "restart" in wanted.scenarios:
            site.restart(wanted.rate)


if __name__ == "__main__":
    main()
