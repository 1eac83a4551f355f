"""What happens to the hosts of a site while mail arrives, and how long it takes."""

import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from benchmarks.large_site.hosts import Host
from benchmarks.large_site.traffic import Traffic
from tests.support.helpers import eventually

LIST: Final = "greylist list --recipient u77@example.org"
BACKUP: Final = "backup BACKUP"
AFTERMATH_SECONDS: Final = 3.0
"""A scenario is watched for this long after its last step."""


class Site:
    """The hosts and their mail. Each scenario prints its figures."""

    def __init__(self, hosts: list[Host], rate: float, deadline: float) -> None:
        self.hosts = hosts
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
        """Run a command at the first host. A word in capitals stands for a file in `scratch`."""
        words = [str(scratch / word) if word.isupper() else word for word in job.split()]
        directory = scratch / "restored" if words[0] == "restore" else self.hosts[0].path
        with self._measured(job, rate):
            began = time.monotonic()
            done = subprocess.run(
                [*self.hosts[0].command, "-C", directory, *words], stdout=subprocess.DEVNULL, check=False
            )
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
