"""Replay a seeded day of mail to raftcluster and to postgrey, and print a Markdown table."""

import argparse
import json
import signal
import tempfile
from pathlib import Path

from benchmarks.replay import greylisters
from benchmarks.replay.delivery import deliver
from benchmarks.replay.figures import compare
from benchmarks.replay.traffic import MailDay
from tests.support.helpers import memory


def main() -> None:
    parser = argparse.ArgumentParser(prog="./run bench --replay", description=__doc__)
    parser.add_argument("--seed", type=int, default=1, help="of the traffic (default %(default)s)")
    parser.add_argument("--messages", type=int, default=5000, help="per day (default %(default)s)")
    parser.add_argument("--warm-up", type=int, default=1, metavar="DAYS", help="before the measured day (default 1)")
    parser.add_argument("--settings", type=json.loads, default={}, metavar="JSON", help='ours, as in {"spf": "off"}')
    parser.add_argument("--json", type=Path, metavar="FILE", help="write the rows there")
    options = parser.parse_args()
    if options.messages < 1 or options.warm_up < 0:
        parser.error("give at least 1 for --messages, and at least 0 for --warm-up")
    print(f"seed {options.seed}, delay {greylisters.DELAY} s, days of warm-up: {options.warm_up}\n", flush=True)
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # The servers and their files are removed then, too.
    day = MailDay(options.seed, options.messages, options.warm_up)
    with tempfile.TemporaryDirectory(prefix="raftcluster-replay-", dir=memory()) as directory:
        with greylisters.postgrey(Path(directory, "postgrey"), day) as ask:
            postgrey = deliver(day.envelopes, ask)
        with greylisters.ours(Path(directory, "node"), day, options.settings) as ask:
            ours = deliver(day.envelopes, ask)
    rows = list(compare(ours, postgrey))
    print(f"| {'':50} | messages | raftcluster | postgrey | target |\n|---|--:|--:|--:|---|")
    for label, messages, our, their, target in rows:
        print(f"| {label:50} | {messages:8,} | {round(our, 1):11,} | {round(their, 1):8,} | {target} |")
    if options.json:
        options.json.write_text(json.dumps([row._asdict() for row in rows], indent=1))


if __name__ == "__main__":
    main()
