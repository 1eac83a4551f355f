"""Measures what observers cost: `python -m benchmarks.observers [--observers 27] [--frozen 10] [--rounds 5]`.

Each node is a process with an address of its own on the loopback. Three voters and the observers form a cluster from a
list and a secret, renew their certificates, and verify their tables. Then some observers are frozen with SIGSTOP. A
caller in the leader's process commits at a light load, in turns with one in a second cluster of three voters alone. At
the end the frozen observers go on, and all must agree again.

In the turns, both clusters share the processors with the observers, so the ratio shows what these cost the voters. The
second cluster is also measured before the observers start. The data lies in TMPDIR. The exit code is 1 if the target is
missed.
"""

from __future__ import annotations

import argparse
import logging
import multiprocessing
import os
import signal
import socket
import statistics
import struct
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from multiprocessing.connection import Connection
from pathlib import Path
from typing import Any, Final, NamedTuple

import psutil

from raftcluster import Node, Roster, Service
from raftcluster.errors import OutcomeUnknown, Unavailable
from raftcluster.events.system_log import SystemLog
from raftcluster.objects import Dict

TARGET_RATIO: Final = 1.2
VOTERS: Final = 3
COMMITS_PER_SECOND: Final = 20
TURN_SECONDS: Final = 3.0
PATIENCE_SECONDS: Final = 600.0
TCP_BYTES: Final = struct.Struct("=120xQQ")
"""These are the fields `tcpi_bytes_acked` and `tcpi_bytes_received` of Linux's `tcp_info`."""


class Notes(Dict[str, int], name="notes"): ...


class Turn(NamedTuple):
    """What a leader has measured in one turn."""

    commits: list[float]
    """Each commit has taken this many seconds."""
    processor_share: float
    """The leader's process has used this share of one processor."""
    bytes_per_second: float
    """It has sent and received this much over TCP."""
    memory_bytes: int


# A node's process runs the following functions.


def serve(folder: Path, roster: Roster, parent: Connection) -> None:
    """Run a node, and answer each function that the parent sends with its result for that node."""
    logging.basicConfig(filename=folder / f"{roster.node}.log", format="%(asctime)s %(message)s", level=logging.INFO)
    outlet = SystemLog(journal=None, syslog=None)
    service = Service(folder / str(roster.node), roster=roster, machines=[Notes()], dedicated=True, outlet=outlet)
    with service:
        while True:
            question = parent.recv()
            try:
                parent.send(question(service.node))
            except Unavailable, OutcomeUnknown:
                parent.send(None)


def leads(node: Node) -> bool:
    return node.status()["role"] == "leader"


def settled_generation(node: Node) -> int | None:
    """Return the generation of certificates if the node is linked with all members, and all have that one."""
    status = node.status()
    generations = {row["generation"] for row in status["members"]}
    is_whole = all(row["linked"] and row["role"] != "learner" for row in status["members"])
    if status["forming"] or not is_whole or len(generations) != 1 or node.certs.show().pending:
        return None
    return generations.pop()


def roles(node: Node) -> list[str]:
    return [row["role"] for row in node.status()["members"]]


def renew(node: Node) -> bool:
    node.certs.rotate()
    return True


def verdict(node: Node) -> str:
    return node.verify().verdict


def alarms(node: Node) -> list[str]:
    return [f"{row['level']} {row['code']}: {row['text']}" for row in node.status()["cluster_alarms"]]


def tcp_bytes() -> int:
    """Return the bytes that the open TCP connections of this process have carried in both directions."""
    total = 0
    for each in psutil.Process().net_connections("tcp"):
        with suppress(OSError), socket.fromfd(each.fd, each.family, each.type) as connection:
            total += sum(TCP_BYTES.unpack(connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, TCP_BYTES.size)))
    return total


def take_turn(node: Node) -> Turn:
    """Commit at a light load for `TURN_SECONDS`."""
    notes = Notes(node, deadline=PATIENCE_SECONDS)
    commits = []
    carried = tcp_bytes()
    began = time.monotonic()
    used = time.process_time()
    for number in range(int(TURN_SECONDS * COMMITS_PER_SECOND)):
        # The pauses are irregular, so that the commits do not fall into step with the leader's timers.
        time.sleep((0.5 + number * 0.618 % 1) / COMMITS_PER_SECOND)
        start = time.monotonic()
        notes["note"] = number
        commits.append(time.monotonic() - start)
    seconds = time.monotonic() - began
    share = (time.process_time() - used) / seconds
    return Turn(commits, share, (tcp_bytes() - carried) / seconds, psutil.Process().memory_info().rss)


# The parent runs the rest.


class Member:
    """The process of one node."""

    def __init__(self, folder: Path, roster: Roster) -> None:
        context = multiprocessing.get_context("fork")
        self._pipe, childs_end = context.Pipe()
        self._child = context.Process(target=serve, args=(folder, roster, childs_end))
        self._child.start()
        childs_end.close()
        self.process = psutil.Process(self._child.pid)

    def ask(self, question: Callable[[Node], Any]) -> Any:
        """Return the function's result for this node, or None if the cluster has not answered it in time."""
        self._pipe.send(question)
        if not self._pipe.poll(PATIENCE_SECONDS):
            raise TimeoutError(f"process {self.process.pid} does not answer {question.__name__}")
        return self._pipe.recv()

    def kill(self) -> None:
        self._child.kill()
        self._child.join()


def start(stack: ExitStack, folder: Path, network: str, observers: int) -> list[Member]:
    """Start the voters and the observers of one cluster at once, and return them in that order."""
    folder.mkdir()
    (folder / "secret").touch(0o600)
    (folder / "secret").write_text(os.urandom(32).hex())
    names = [f"mx{each + 1}" for each in range(VOTERS)] + [f"web{each + 1}" for each in range(observers)]
    entries = []
    for number, name in enumerate(names, 1):
        with socket.create_server((f"{network}.{number}", 0)) as free:
            entries.append(f"{name}={network}.{number}:{free.getsockname()[1]}")
    members = []
    for name in names:
        roster = Roster.read(
            folder.name, entries[:VOTERS], folder / "secret", observers=entries[VOTERS:], node=name, mail=False
        )
        members.append(Member(folder, roster))
        stack.callback(members[-1].kill)
    return members


def wait(condition: Callable[[], Any]) -> Any:
    """Return the first true result of `condition`."""
    end = time.monotonic() + PATIENCE_SECONDS
    while not (result := condition()):
        if time.monotonic() > end:
            raise TimeoutError(f"a step has not ended within {PATIENCE_SECONDS:g} s")
        time.sleep(0.5)
    return result


def wait_until_settled(members: list[Member], after: int = 0) -> int:
    """Wait until all members are linked, and have one generation that is later than `after`. Return it."""

    def generation() -> int | None:
        first = members[0].ask(settled_generation)
        if not first or first <= after or len(members[0].ask(roles) or ()) != len(members):
            return None
        return first if all(each.ask(settled_generation) == first for each in members) else None

    return int(wait(generation))


def leader_of(members: list[Member]) -> Member:
    return wait(lambda: [each for each in members[:VOTERS] if each.ask(leads)])[0]  # type: ignore[no-any-return]


@contextmanager
def step(text: str, members: list[Member]) -> Iterator[None]:
    """Print how long the block has taken, and how much processor time the `members` have used in it."""
    began = time.monotonic()
    used = processor_seconds(members)
    yield
    used = processor_seconds(members) - used
    print(f"{text}: {time.monotonic() - began:.0f} s, and {used:.1f} s of processor time in all", flush=True)


def processor_seconds(members: list[Member]) -> float:
    return float(sum(sum(each.process.cpu_times()[:4]) for each in members))


def check_agreement(members: list[Member]) -> None:
    found = wait(lambda: members[0].ask(verdict))
    if found != "sound":
        raise AssertionError(f"verify says {found}")


def summarise(text: str, turns: list[Turn]) -> Turn:
    """Print the turns in one line, and return them as one."""
    whole = Turn(
        [seconds for turn in turns for seconds in turn.commits],
        statistics.median(turn.processor_share for turn in turns),
        statistics.median(turn.bytes_per_second for turn in turns),
        max(turn.memory_bytes for turn in turns),
    )
    print(
        f"{text:34} commit: median {1000 * statistics.median(whole.commits):5.2f} ms,"
        f" 90 % within {1000 * statistics.quantiles(whole.commits, n=10)[-1]:5.2f} ms;"
        f" leader: {100 * whole.processor_share:4.1f} % of a processor, {whole.bytes_per_second / 1e3:4.0f} kB/s,"
        f" {whole.memory_bytes / 1e6:.0f} MB",
        flush=True,
    )
    return whole


def compare(text: str, plain: list[Member], observed: list[Member], rounds: int) -> tuple[Turn, Turn]:
    """Let the leaders of both clusters take turns. Return the sums of the plain cluster and of the other one."""
    without = []
    beside = []
    for _ in range(rounds):
        without.append(leader_of(plain).ask(take_turn))
        beside.append(leader_of(observed).ask(take_turn))
    return summarise("no observers, in turns", without), summarise(text, beside)


def ratio(turn: Turn, base: Turn) -> float:
    return statistics.median(turn.commits) / statistics.median(base.commits)


def measure(stack: ExitStack, folder: Path, count: int, frozen: int, rounds: int) -> float:
    """Carry out all steps, and return the ratio that the target is about."""
    plain = start(stack, folder / "plain", "127.0.30", 0)
    wait_until_settled(plain)
    before = summarise("no observers, before they start", [leader_of(plain).ask(take_turn) for _ in range(rounds)])

    members = start(stack, folder / "observed", "127.0.31", count)
    with step(f"{VOTERS} voters and {count} observers form", members):
        generation = wait_until_settled(members)
    if members[0].ask(roles).count("observer") != count:
        raise AssertionError("not all that were listed as observers have that role")
    with step(f"they renew the certificates of generation {generation}", members):
        wait(lambda: members[0].ask(renew))
        wait_until_settled(members, after=generation)
    with step("verify finds identical tables", members):
        check_agreement(members)

    with step("the observers alone, in these turns", members[VOTERS:]):
        base, running = compare(f"{count} observers", plain, members, rounds)
    print(
        f"one observer costs the leader {100 * (running.processor_share - base.processor_share) / count:.2f} % of a"
        f" processor, {(running.bytes_per_second - base.bytes_per_second) / count / 1e3:.1f} kB/s and"
        f" {(running.memory_bytes - base.memory_bytes) / count / 1e6:.2f} MB",
        flush=True,
    )

    for each in members[len(members) - frozen :]:
        each.process.send_signal(signal.SIGSTOP)
    base, stopped = compare(f"{count} observers, {frozen} of them frozen", plain, members, rounds)
    print("alarms:", *members[0].ask(alarms) or ["none"], sep="\n  ", flush=True)
    with step("the frozen ones go on, and verify finds identical tables", members):
        for each in members[len(members) - frozen :]:
            each.process.send_signal(signal.SIGCONT)
        wait_until_settled(members)
        check_agreement(members)
    print(
        f"With frozen observers a commit takes {ratio(stopped, base):.2f} times as long as without observers in turns"
        f" (the target is {TARGET_RATIO}), and {ratio(stopped, before):.2f} times as long as before they started."
    )
    return ratio(stopped, base)


def main() -> int:
    """Run the measurement, and return the exit code."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--observers", type=int, default=27, help="this many observers run beside three voters")
    parser.add_argument("--frozen", type=int, default=10, help="this many of them are frozen")
    parser.add_argument("--rounds", type=int, default=5, help="each comparison has this many turns of each cluster")
    options = parser.parse_args()
    if not 0 <= options.frozen <= options.observers or options.observers < 1 or options.rounds < 1:
        parser.error("give at least one observer and one round, and freeze no more observers than there are")
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="raftcluster-observers-")))
        return int(measure(stack, folder, options.observers, options.frozen, options.rounds) > TARGET_RATIO)


if __name__ == "__main__":
    sys.exit(main())
