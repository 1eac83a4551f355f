"""Measures what a node writes to its disk at the rate of a small site, scaled to a day.

Three `serve` nodes run with their defaults, each on an ext4 file system on a loop device of its own. One check arrives
every 2 s, always at the same node, as at a site's first MX. The kernel counts at the devices, so the figures include
the file system's journal. This needs root, and takes about 80 s.
"""

from __future__ import annotations

import argparse
import os
import signal
import socket
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Final, NamedTuple

from benchmarks import mail
from benchmarks.load import SECTOR_BYTES, Sample, Window
from benchmarks.peers.nodes import NAMES
from benchmarks.peers.ours import Served
from tests.chaos.volumes import LoopVolume

CHECK_SECONDS: Final = 2.0
"""One check arrives in this time."""
WINDOW_SECONDS: Final = 60.0
"""Writes are counted for this long. It is a multiple of the interval of every write that recurs within minutes."""
WARM_UP_SECONDS: Final = 12.0
"""The writes of this first time are not counted, because they create files and tables."""
ANSWER_SECONDS: Final = 10.0
DAY_SECONDS: Final = 86_400

_SECTORS_WRITTEN: Final = 6
_FLUSHES: Final = 15
"""These are the positions of the two counts in a block device's file `stat`."""


class Written(NamedTuple):
    """Holds what one node has written to its device."""

    bytes: float
    flushes: float


def written_in_a_day(*, is_idle: bool = False, python: Path | None = None) -> Written:
    """Run three nodes, and return what the one that writes the most would write in a day.

    Args:
        is_idle: No check arrives after the warm-up.
        python: The interpreter of another checkout, whose command then runs the nodes.
    """
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="raftcluster-writes-")))
        disks = [stack.enter_context(closing(LoopVolume(folder / name))).path for name in NAMES]
        nodes = Served(folder, python=python)
        stack.callback(nodes.stop)
        nodes.start()
        mail.write_origins(folder / "mail", seed=1, count=1_000)
        stream = mail.Stream(folder / "mail", mail.sender_word("writes"))

        _ask_for(WARM_UP_SECONDS, nodes.policy_addresses[0], stream)
        before = [_written_so_far(disk) for disk in disks]
        began = time.monotonic()
        if is_idle:
            time.sleep(WINDOW_SECONDS)
        else:
            _ask_for(WINDOW_SECONDS, nodes.policy_addresses[0], stream)
        scale = DAY_SECONDS / (time.monotonic() - began)
        after = [_written_so_far(disk) for disk in disks]
        for child in nodes.children:
            child.alive()
    return max(
        Written((end.bytes - start.bytes) * scale, (end.flushes - start.flushes) * scale)
        for start, end in zip(before, after, strict=True)
    )


class QuietSite:
    """This measurement as a case of `./run bench`. It starts and stops its nodes itself, on disks of their own."""

    def __init__(self, directory: Path) -> None:
        """The directory of the round stays empty."""

    def start(self) -> None:
        """There is nothing to prepare."""

    def measure(self, window: Window) -> Sample:
        return Sample(seconds=WINDOW_SECONDS, daily_gb=written_in_a_day().bytes / 1e9)

    def stop(self) -> None:
        """There is nothing left to end."""


def _ask_for(seconds: float, address: str, stream: mail.Stream) -> None:
    """Ask the node at `address` about the mail of `stream`, at the steady rate, and return after `seconds`."""
    began = time.monotonic()
    for number, fields in enumerate(stream.take(round(seconds / CHECK_SECONDS))):
        _ask(address, fields)
        time.sleep(max(0.0, began + (number + 1) * CHECK_SECONDS - time.monotonic()))


def _ask(address: str, fields: mail.Fields) -> None:
    """Send one policy request as Postfix does, and wait for its answer."""
    client, name, sender, recipient, *_, helo = fields
    request = (
        "request=smtpd_access_policy\nprotocol_state=RCPT\n"
        f"client_address={client}\nclient_name={name or 'unknown'}\nhelo_name={helo}\n"
        f"sender={sender}\nrecipient={recipient}\ninstance={time.time_ns():x}\n\n"
    )
    host, _, port = address.rpartition(":")
    with socket.create_connection((host, int(port)), ANSWER_SECONDS) as connection, connection.makefile() as lines:
        connection.sendall(request.encode())
        answer = lines.readline()
    assert answer.startswith("action="), f"{address} answered {answer!r}"


def _written_so_far(disk: Path) -> Written:
    """Write out what the kernel still holds for the file system at `disk`, and return the counts of its device."""
    subprocess.run(["sync", "--file-system", str(disk)], check=True, timeout=ANSWER_SECONDS)
    device = disk.stat().st_dev
    counts = Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/stat").read_text().split()
    return Written(int(counts[_SECTORS_WRITTEN]) * SECTOR_BYTES, int(counts[_FLUSHES]))


def main() -> int:
    """Run the measurement, and return the exit code."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--idle", action="store_true", help="no check arrives while the writes are counted")
    parser.add_argument("--baseline", type=Path, help="measure this other checkout, which has a .venv")
    options = parser.parse_args()
    if os.geteuid() != 0:
        parser.error("only root can make loop devices: run this as root")
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    python = options.baseline / ".venv/bin/python" if options.baseline else None
    day = written_in_a_day(is_idle=options.idle, python=python)
    print(f"A node writes {day.bytes / 1e9:.2f} GB in a day, with {day.flushes:,.0f} flushes.")
    if not options.idle:
        checks = DAY_SECONDS / CHECK_SECONDS
        print(f"That is {day.bytes / checks / 1e3:.0f} kB and {day.flushes / checks:.1f} flushes a check.")
    return 0


if __name__ == "__main__":
    sys.exit(main())
