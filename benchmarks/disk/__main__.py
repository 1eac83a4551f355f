"""Counts what nodes ask of their disks for each check. benchmarks/README.md has the method.

    python -m benchmarks.disk FOLDER --rate 50 --seconds 600

Run it as root. FOLDER keeps the prepared tables and the nodes' logs. Several measurements can use it at the same time.
"""

import argparse
import io
import json
import math
import os
import signal
import sys
import tempfile
import time
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path
from typing import Final

from benchmarks.disk import desk, template
from benchmarks.disk.arrivals import Arrivals
from benchmarks.disk.merge import measure_merge
from benchmarks.disk.meter import Meter
from benchmarks.disk.population import Population
from benchmarks.disk.rented_host import Limits, RentedHost
from benchmarks.large_site.hosts import Host
from benchmarks.large_site.scenarios import BACKUP, LIST, Site
from benchmarks.support.aged import SETTLED_CPU_SHARE, SETTLED_SECONDS, try_checkpoint
from benchmarks.throughput.peers.client import wait_for_port
from tests.support.helpers import eventually

DEADLINE_SECONDS: Final = 1_800.0
"""This is the longest wait for a host."""
POLL_SECONDS: Final = 1.0
LEAD_SECONDS: Final = 5.0
"""The load begins this long before the triplets fall due."""
SCENARIO_RATE: Final = 50.0
"""This many checks arrive in a second during the steps of `--then`."""
JOBS: Final = {"list": LIST, "backup": BACKUP}


def _options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    add = parser.add_argument
    add("folder", type=lambda text: Path(text).absolute())
    add("--python", type=Path, help="the interpreter of another build, which then runs the nodes")
    add("--nodes", type=int, choices=(1, 3), default=1)
    add("--triplets", type=int, default=11_000_000, help="default: %(default)s; the small site has 110000")
    add("--runs", type=float, default=0, metavar="SHARE", help="begin with this share of a full generation of runs")
    add("--rate", type=float, default=50, help="checks a second of the whole site (default: %(default)s)")
    add("--seconds", type=float, help="of the load (default: until nothing is due and a merge has ended, or Ctrl-C)")
    add("--interval", type=float, default=30, help="seconds for each row of the output (default: %(default)s)")
    add("--iops", type=int, default=0, help="limit reads and writes to this many a second each, and to 125 MB/s")
    add("--memory", type=int, default=0, metavar="MB", help="limit each node together with its page cache")
    add("--cold", action="store_true", help="empty the page cache before the start, and again before the load")
    add("--settle", type=float, default=600, metavar="SECONDS", help="the longest wait for the nodes to settle, or 0")
    add(
        "--due-in",
        type=float,
        metavar="SECONDS",
        help="an hour's triplets fall due at the first whole minute that is this long after the start, and the load "
        "begins just before it; with 0 they are due at the start (default: nothing expires)",
    )
    add("--unnamed-renewals", action="store_true", help="known triplets come without a host name, so without aliases")
    add("--then", nargs="+", default=[], choices=("crash", *JOBS, "join"), help="measure these afterwards")
    add("--desk", action="store_true", help="fill the mail logs, and search at the help desk as the load begins")
    add("--merge", action="store_true", help="start no node, and measure a whole merge for later calculations")
    add("--seed", type=int, default=1, help="of the load (default: %(default)s)")
    options = parser.parse_args()
    if min(options.rate, options.triplets, options.interval) <= 0 or not 0 <= options.runs <= 1:
        parser.error("--rate, --triplets and --interval must be positive, and --runs must be between 0 and 1")
    if options.merge and (options.runs < 0.9 or options.python):
        parser.error("--merge needs nearly full runs and this checkout: add --runs 0.99, and leave out --python")
    if options.python and not options.python.with_name("raftcluster").exists():
        parser.error(f"--python: there is no command raftcluster beside {options.python}; name a venv's bin/python")
    if os.geteuid() != 0:
        parser.error("only root can make loop devices: run this as root")
    return options


def _start(*hosts: RentedHost) -> None:
    """Start the hosts, and wait until each of them votes and says OK."""

    def is_ready(host: RentedHost) -> bool:
        assert host.child is not None
        return host.child.alive() and host.health[-1].at > began and host.health[-1].is_ok and host.is_voter

    for host in hosts:
        host.start()
    began = time.monotonic()
    for host in hosts:
        eventually(partial(is_ready, host), DEADLINE_SECONDS, f"{host.name} votes and says OK")
        assert host.child is not None
        wait_for_port(host.child, host.policy_port)  # A node may say OK before it listens for mail.


def _form_cluster(hosts: list[RentedHost], source: Path) -> None:
    """Leave the hosts stopped, as one cluster with the tables of the template `source`."""
    first, *others = hosts
    first.create()
    _start(first)
    for host in others:
        host.join(first)
        _start(host)
    for host in hosts:
        eventually(partial(try_checkpoint, host.path), DEADLINE_SECONDS, "the state is in the tables")
    for host in hosts:
        host.kill()
    for host in hosts:
        template.put_into(host.tables, source)


def _settle(hosts: list[RentedHost], until: float) -> bool:
    """Wait until the hosts have settled. Return False if they have not by the Unix time `until`."""
    while time.time() + SETTLED_SECONDS < until:
        earlier = [host.usage() for host in hosts]
        time.sleep(SETTLED_SECONDS)
        if all(
            after.reads == before.reads and after.cpu_seconds - before.cpu_seconds < SETTLED_CPU_SHARE * SETTLED_SECONDS
            for before, after in zip(earlier, [host.usage() for host in hosts], strict=True)
        ):
            return True
    return False


def _start_aged(
    hosts: list[RentedHost], population: Population, limits: Limits, options: argparse.Namespace
) -> dict[bytes, bytes]:
    """Start the hosts, and wait until the load is to begin. Return the rows of the expiry index that fall due."""
    due_minute = int(time.time() // 60)
    if options.due_in:
        due_minute = math.ceil((time.time() + options.due_in) / 60)
    due_rows = {} if options.due_in is None else template.expiry_rows(population, due_minute)
    for host in hosts:
        template.schedule(host.tables, due_rows)
        host.sync()
        if limits.is_cached:
            host.lock_tables_in_memory()
        else:
            host.empty_cache()
    began = time.time()
    before = hosts[0].usage()
    _start(*hosts)
    print(f"the nodes say OK {time.time() - began:.1f} s after their start")
    load_at = due_minute * 60 - LEAD_SECONDS
    has_settled = _settle(hosts, load_at if options.due_in else began + options.settle)
    after = hosts[0].usage()
    print(
        f"they have {'settled' if has_settled else 'NOT settled'} after {time.time() - began:.0f} s; the first has "
        f"made {after.reads - before.reads:,} reads of {(after.read_bytes - before.read_bytes) / 1e6:,.0f} MB"
    )
    time.sleep(max(0, load_at - time.time()))
    for host in hosts:
        host.sync()
        if limits.is_cold:
            host.evict()
    if due_rows:
        print(f"{len(due_rows):,} triplets fall due at second {due_minute * 60 - time.time():.0f} of the load")
    return due_rows


def _watch(meter: Meter, seconds: float | None, interval: float) -> None:
    """Print a row for each interval, until the load has lasted long enough or is interrupted."""
    next_row = interval
    with suppress(KeyboardInterrupt):
        while not (meter.has_seen_cycle if seconds is None else meter.seconds >= seconds):
            if meter.seconds >= next_row:
                meter.print_interval()
                next_row += interval
            time.sleep(POLL_SECONDS)
            meter.poll()


def _run_scenarios(hosts: list[RentedHost], newcomers: list[RentedHost], steps: list[str]) -> None:
    site = Site([*hosts, *newcomers], SCENARIO_RATE, DEADLINE_SECONDS)
    if "crash" in steps:
        print(f"{hosts[0].name} is killed, and starts again")
        hosts[0].kill()
        site.start(hosts[0])
    for name, job in JOBS.items():
        if name in steps:
            with tempfile.TemporaryDirectory(dir=hosts[0].path.parent) as scratch:
                site.run_job(job, Path(scratch), SCENARIO_RATE)
    for host in newcomers:
        site.join(host, SCENARIO_RATE)


def _measure(options: argparse.Namespace, stack: ExitStack) -> None:
    population = Population(options.triplets)
    source = template.template(options.folder, population, options.runs)
    costs_file = options.folder / f"merge-{options.triplets}.json"
    folder = Path(tempfile.mkdtemp(prefix="run-", dir=options.folder))
    print(f"{' '.join(sys.argv[1:])}; seed {options.seed}; the logs are in {folder}")
    limits = Limits(options.iops, options.memory, options.cold)
    rent = partial(RentedHost, python=options.python, limits=limits, stack=stack)
    hosts = [rent(folder / f"mx{number + 1}") for number in range(options.nodes)]
    if options.merge:
        costs_file.write_text(json.dumps(measure_merge(hosts[0], source)))
        return
    newcomers = [rent(folder / "newcomer")] if "join" in options.then else []
    _form_cluster(hosts, source)
    if options.desk:
        desk.write_logs(hosts, population)
        hosts[0].serve_options = Host.serve_options
    due_rows = _start_aged(hosts, population, limits, options)

    if options.seconds != 0:
        ports = [host.policy_port for host in hosts]
        load = Arrivals(ports, population, options.rate, options.seed, has_unnamed_renewals=options.unnamed_renewals)
        meter = Meter(hosts, load.answers, due_rows)
        load.start()
        if options.desk:
            desk.search(hosts, population, is_cold=options.cold)
        _watch(meter, options.seconds, options.interval)
        load.end()
        for host in hosts:
            host.sync()
        meter.poll()
        meter.print_interval()
        meter.print_total(json.loads(costs_file.read_text()) if costs_file.exists() else {})
    if options.then:
        _run_scenarios(hosts, newcomers, options.then)


def main() -> None:
    """Run the measurement that the command line describes."""
    options = _options()
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    assert isinstance(sys.stdout, io.TextIOWrapper)
    sys.stdout.reconfigure(line_buffering=True)
    options.folder.mkdir(parents=True, exist_ok=True)
    with ExitStack() as stack:
        _measure(options, stack)


if __name__ == "__main__":
    main()
