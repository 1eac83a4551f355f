"""Three hosts with a large greylist join, stay away and restart, while new senders arrive at all of them.

    python -m benchmarks.large_site FOLDER [--triplets 11000000] [--scenarios join jobs away restart]

FOLDER keeps the filled data directory for later runs, which work on a copy. The scenario `join` forms the site anew.
Without it, the run goes on with the site that the last run has left.
"""

from __future__ import annotations

import argparse
import shutil
import subprocess
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Final

from benchmarks.large_site.filling import filled
from benchmarks.large_site.hosts import COMMAND, Host
from benchmarks.large_site.traffic import Traffic
from tests.support.helpers import eventually

SCENARIOS: Final = ("join", "jobs", "away", "restart")
JOBS: Final = (
    "greylist list --recipient u77@example.org",
    "greylist forget --recipient u78@example.org",
    "greylist export EXPORT",
    "backup BACKUP",
    "restore BACKUP --node mx1 --listen 127.0.0.1:9777",
    "verify",
)
"""These commands work on the whole table. A word in capitals stands for a file."""
AFTERMATH_SECONDS: Final = 3.0
"""A scenario is watched for this long after its last step."""


class Site:
    """The hosts and their mail. Each scenario prints its figures."""

    def __init__(self, folder: Path, rate: float, deadline: float) -> None:
        self.hosts = [Host(folder / name) for name in ("mx1", "mx2", "mx3")]
        self._traffic = Traffic(self.hosts, rate)
        self._deadline = deadline

    def start(self, *hosts: Host) -> None:
        """Start the hosts, and wait until each of them decides, votes and says OK."""
        began = time.monotonic()
        decided = self._traffic.decided.copy()

        def await_host(host: Host) -> None:
            def is_deciding() -> bool:
                return host.child is not None and host.child.alive() and self._traffic.decided[host] > decided[host]

            eventually(is_deciding, self._deadline, f"{host.name} decides")
            print(f"  {host.name} decides {time.monotonic() - began:.1f} s after its start", flush=True)
            eventually(lambda: host.is_voter and host.health[-1].is_ok, self._deadline, f"{host.name} says OK")
            print(f"  {host.name} votes and says OK after {time.monotonic() - began:.1f} s", flush=True)

        for host in hosts:
            host.start()
        for host in hosts:
            await_host(host)

    def join(self, host: Host, rate: float) -> None:
        """Let a new host join."""
        with self._measured(f"{host.name} joins", rate):
            host.join(self.hosts[0])
            self.start(host)

    def stay_away(self, host: Host, seconds: float, rate: float) -> None:
        """Stop a host, and start it again after that time, with none of its data in the kernel's cache."""
        with self._measured(f"{host.name} is away for {seconds:g} s", rate):
            host.stop()
            host.empty_cache()
            time.sleep(seconds)
            self.start(host)

    def run_job(self, job: str, scratch: Path, rate: float) -> None:
        """Run one of `JOBS` at the first host. Its files go to the folder `scratch`."""
        words = [str(scratch / word) if word.isupper() else word for word in job.split()]
        directory = scratch / "restored" if words[0] == "restore" else self.hosts[0].path
        with self._measured(job, rate):
            began = time.monotonic()
            done = subprocess.run([COMMAND, "-C", directory, *words], stdout=subprocess.DEVNULL, check=False)
            print(f"  exit code {done.returncode} after {time.monotonic() - began:.1f} s")

    def search_at_desk(self, rate: float) -> None:
        """Search all waiting mail for one address, as the page of the help desk does."""
        with self._measured("the help desk searches", rate):
            began = time.monotonic()
            found = self.hosts[0].search_at_desk("u79@example.org")
            print(f"  {found} mails after {time.monotonic() - began:.1f} s")

    def restart(self, rate: float) -> None:
        """Restart each host as soon as the one before it says OK."""
        with self._measured("all hosts restart in turn", rate):
            for host in self.hosts:
                host.stop()
                self.start(host)

    @contextmanager
    def _measured(self, title: str, rate: float) -> Iterator[None]:
        print(f"{title}, at {rate:g} checks a second", flush=True)
        traffic = self._traffic
        traffic.rate = rate
        began = time.monotonic()
        decided = traffic.decided.total()
        copies = sum(host.count_copies() for host in self.hosts)
        sizes = {host: host.data_bytes() for host in self.hosts}
        for host in self.hosts:
            host.peak_bytes = 0
        try:
            yield
            time.sleep(AFTERMATH_SECONDS)
        finally:
            passes = [each for each in traffic.passes if each.asked >= began]
            despite_ok = sum(each.host.has_said_ok(each.asked, each.answered) for each in passes)
            peaks = [f"{host.name} {host.peak_bytes / 1e6:.0f} MB" for host in self.hosts if host.peak_bytes]
            print(f"  copies of the tables: {sum(host.count_copies() for host in self.hosts) - copies}")
            print(f"  checks decided: {(traffic.decided.total() - decided) / (time.monotonic() - began):.0f} a second")
            print(f"  new senders that passed: {len(passes)}, of which {despite_ok} at a host that said OK")
            growth = [
                f"{host.name} {size / 1e9:.2f} to {host.data_bytes() / 1e9:.2f} GB" for host, size in sizes.items()
            ]
            print(f"  data files: {', '.join(growth)}")
            print(f"  peak of own memory: {', '.join(peaks)}", flush=True)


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

    site = Site(folder, wanted.rate, wanted.deadline)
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
