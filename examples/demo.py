"""Three nodes on this machine: deferred senders pass at another node although the leader was killed, and a table that
is changed at one node is read at another. Run it with `./run demo`.

The cluster is made with the commands that an administrator uses: `init`, `invite`, `join` and `serve`. Meanwhile other
senders keep all policy servers busy. The exit code is 0 if everything that the last lines promise was observed.
"""

import argparse
import contextlib
import itertools
import random
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path

import click

from raftcluster.assembly.client import Client
from raftcluster.errors import RaftclusterError

CLI = [sys.executable, "-m", "raftcluster.cli"]
NAMES = ("mx1", "mx2", "mx3")
SENDERS = ("alice@example.net", "bob@example.com", "carol@example.edu")
PORTS = range(12_000, 16_000)  # below those that the kernel may give away while a node is down
TABLE = "recipients.txt"  # A name that ends in .table is indexed, too, which needs Postfix.
RECIPIENTS = ("ann@example.org", "ben@example.org")
DELAY_SECONDS = 3
CONNECTIONS = 4  # per node
PAUSE_SECONDS = 0.02  # between two checks of a connection, because this is no benchmark
START_SECONDS = 30.0
SLOWEST_SECONDS = 3.0


def title(text: str) -> None:
    """Print the beginning of a scene."""
    click.echo(click.style(f"\n{text}", bold=True))


def report(node: Node, text: str, colour: str | None = None) -> None:
    """Print what happened at a node."""
    click.echo(f"  {node.name}  {click.style(text, fg=colour)}")


# ---- nodes


@dataclass
class Node:
    """A node with its own directory, ports and process."""

    name: str
    directory: Path
    port: int
    policy_port: int
    process: subprocess.Popen[bytes] | None = None

    @property
    def client(self) -> Client:
        return Client(self.directory / "control.sock", timeout=10)

    @property
    def log(self) -> Path:
        return self.directory.with_suffix(".log")

    @property
    def files(self) -> Path:
        return self.directory.with_name(f"{self.name}-files")

    def table(self) -> list[str]:
        """The recipients in the file that this host's mail server would read."""
        file = self.files / TABLE
        return file.read_text(encoding="utf-8").split() if file.exists() else []

    def run(self, *arguments: str, stdin: str = "") -> str:
        """Run a command of the CLI on this node and return its output. The demo ends if it fails."""
        done = subprocess.run(
            [*CLI, "-C", str(self.directory), *arguments],
            input=stdin,
            encoding="utf-8",
            capture_output=True,
            check=False,
        )
        if done.returncode != 0:
            raise SystemExit(f"raftcluster {' '.join(arguments)} on {self.name}: {done.stderr.strip()}")
        return done.stdout.strip()

    def start(self) -> None:
        """Start `raftcluster serve` and wait until the node knows a leader and its policy server listens."""
        arguments = ["-C", str(self.directory), "serve", "--policy", f"inet:127.0.0.1:{self.policy_port}"]
        arguments += ["--files", str(self.files), "--nameserver", "none"]  # its mail is made up
        with self.log.open("ab") as log:  # in a session of its own, because --keep leaves it running
            self.process = subprocess.Popen(
                [*CLI, *arguments], stdin=subprocess.DEVNULL, stdout=log, stderr=log, start_new_session=True
            )
        wait_until(lambda: self.leader() is not None, f"{self.name} has a leader; see {self.log}")
        wait_until(lambda: bool(self.client.status()["policy"]), f"{self.name} takes checks; see {self.log}")

    def leader(self) -> str | None:
        """The name of the leader that this node knows."""
        try:
            status = self.client.status()
        except RaftclusterError:
            return None
        return next((str(row["name"]) for row in status["members"] if row["id"] == status["leader"]), None)

    def sees_caught_up(self, name: str) -> bool:
        """True if this node is the leader and the member has all log entries."""
        rows = self.client.status()["members"]
        return any(row["name"] == name and row["linked"] and row["trails_by"] == 0 for row in rows)


def wait_until(condition: Callable[[], bool], what: str) -> None:
    """Poll until the condition holds. The demo ends if it does not within `START_SECONDS`."""
    end = time.monotonic() + START_SECONDS
    while not condition():
        if time.monotonic() > end:
            raise SystemExit(f"not within {START_SECONDS:.0f} s: {what}")
        time.sleep(0.05)


def free_ports(count: int) -> list[int]:
    """Ports on which no process listens now."""
    ports: list[int] = []
    for port in random.sample(PORTS, 100):
        with socket.socket() as trial, contextlib.suppress(OSError):
            trial.bind(("127.0.0.1", port))
            ports.append(port)
    return ports[:count]


def create_cluster(nodes: list[Node]) -> None:
    """Create the cluster on the first node and let the others join, as in docs/mail/quickstart.md."""
    first = nodes[0]
    for node in nodes:
        options = ("--node", node.name, "--listen", f"127.0.0.1:{node.port}")
        if node is first:
            node.run("init", "--name", "demo", *options)
        else:
            node.run("join", f"127.0.0.1:{first.port}", *options, stdin=first.run("invite", node.name))
        node.start()
        report(node, "created the cluster" if node is first else "joined")
    first.run("greylist", "settings", f"delay={DELAY_SECONDS}", "--reason", "keep the demo short")
    wait_until(lambda: len(first.client.status()["voters"]) == len(nodes), "all nodes are voters")


def share(writer: Node, reader: Node, recipients: tuple[str, ...]) -> bool:
    """Put the table at one node. True if the next version in the other's folder is this one."""
    before = reader.table()
    writer.run("files", "put", TABLE, "-", stdin="\n".join(recipients))
    report(writer, f"raftcluster files put {TABLE}: {recipients[-1]} is new")
    wait_until(lambda: reader.table() != before, f"{reader.name} has written {TABLE}")
    found = reader.table()
    report(reader, f"has on its disk: {' '.join(found)}", "green")
    return found == list(recipients)


# ---- mail


class Postfix:
    """A connection to a node's policy server that sends what Postfix would send."""

    def __init__(self, node: Node) -> None:
        self._socket = socket.create_connection(("127.0.0.1", node.policy_port), timeout=10)
        self._answers = self._socket.makefile("rb")

    def check(self, sender: str, client: str = "192.0.2.7") -> str:
        """The action for a new mail of this sender. Raises `OSError` if the node has stopped."""
        request = f"request=smtpd_access_policy\nprotocol_state=RCPT\nclient_address={client}\nsender={sender}\n"
        self._socket.sendall(f"{request}recipient=you@example.org\ninstance={time.monotonic_ns()}\n\n".encode())
        answer = self._answers.readline()
        if not answer.startswith(b"action=") or self._answers.readline() != b"\n":
            raise ConnectionError("the node closed the connection")
        return answer.decode().removeprefix("action=").strip()

    def __enter__(self) -> Postfix:
        return self

    def __exit__(self, *_: object) -> None:
        self._answers.close()
        self._socket.close()


def send(node: Node, sender: str) -> str:
    """Check one mail and print the answer."""
    with Postfix(node) as postfix:
        action = postfix.check(sender)
    report(node, f"{sender:<18} {action}", "yellow" if is_deferred(action) else "green")
    return action


def is_deferred(action: str) -> bool:
    """True if the policy server answered that the sender has to wait."""
    return action.startswith("DEFER_IF_PERMIT 4.2.0")


class Traffic(threading.Thread):
    """New senders over one connection to a node, which has to defer each of them."""

    def __init__(self, node: Node, number: int, stop: threading.Event) -> None:
        super().__init__(daemon=True)
        self.node = node
        self.answers, self.wrong, self.slowest = 0, 0, 0.0
        # Without separators: addresses that differ only in a number between them are one sender (VERP).
        self._senders = (f"{node.name}c{number}n{each}@example.net" for each in itertools.count())
        self._stop_event = stop

    def run(self) -> None:
        """Send until stopped. Connect again after the node was down."""
        while not self._stop_event.wait(PAUSE_SECONDS):
            with contextlib.suppress(OSError), Postfix(self.node) as postfix:
                while not self._stop_event.wait(PAUSE_SECONDS):
                    begin = time.monotonic()
                    self.wrong += not is_deferred(postfix.check(next(self._senders), "198.51.100.9"))
                    self.answers += 1
                    self.slowest = max(self.slowest, time.monotonic() - begin)


@contextlib.contextmanager
def traffic(nodes: list[Node]) -> Iterator[list[Traffic]]:
    """Traffic to all nodes."""
    stop = threading.Event()
    threads = [Traffic(node, number, stop) for node in nodes for number in range(CONNECTIONS)]
    for thread in threads:
        thread.start()
    try:
        yield threads
    finally:
        stop.set()
        for thread in threads:
            thread.join(10)


# ---- the story


def story(nodes: list[Node]) -> list[tuple[bool, str]]:
    """Play all scenes. Returns the promises, each with True if it was kept."""
    title("Three mail servers become one cluster")
    create_cluster(nodes)
    title("A table is changed at one server and read at another")
    shared = [share(nodes[0], nodes[2], RECIPIENTS[:1]), share(nodes[1], nodes[0], RECIPIENTS)]
    with traffic(nodes) as threads:
        title("Three senders try for the first time, each at another server")
        first = [send(node, sender) for node, sender in zip(nodes, SENDERS, strict=True)]
        deferred_at = time.monotonic()

        leader = next(node for node in nodes if node.name == nodes[0].leader())
        survivors = [node for node in nodes if node is not leader]
        title(f"kill -9 {leader.name}, the leader")
        assert leader.process is not None
        leader.process.kill()
        leader.process.wait()
        killed_at = time.monotonic()
        wait_until(lambda: survivors[0].leader() not in (None, leader.name), "another node leads")
        gap = time.monotonic() - killed_at
        report(next(node for node in survivors if node.name == survivors[0].leader()), f"leads, {gap:.2f} s later")
        early = send(survivors[-1], SENDERS[0])

        time.sleep(max(0.0, deferred_at + DELAY_SECONDS + 0.3 - time.monotonic()))
        title(f"{DELAY_SECONDS} s are over: the senders retry, each at another server than before")
        others = [next(node for node in survivors if node is not tried) for tried in nodes]
        retried = [send(node, sender) for node, sender in zip(others, SENDERS, strict=True)]

        title(f"{leader.name} starts again")
        leader.start()
        wait_until(lambda: any(each.sees_caught_up(leader.name) for each in survivors), f"{leader.name} has caught up")
        report(leader, "has caught up")
        again = send(leader, SENDERS[0])
    slowest = max(each.slowest for each in threads if each.node is not leader)
    others_kept = not any(each.wrong for each in threads) and slowest <= SLOWEST_SECONDS
    count = sum(each.answers for each in threads)
    return [
        (all(shared), "Each change of the table has reached the disk of another server."),
        (all(map(is_deferred, [*first, early])), "First attempts were deferred, and so was an early retry."),
        (all(each.startswith("PREPEND X-Greylist") for each in retried), "Retries passed at other servers."),
        (again == "DUNNO", f"{leader.name} knows who passed while it was down."),
        (others_kept, f"{count:,} other senders were deferred meanwhile; the slowest answer took {slowest:.2f} s."),
    ]


def main() -> int:
    """Play the story, print the result and clean up."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--keep", action="store_true", help="leave the three nodes running, to try Postfix with them")
    keep = parser.parse_args().keep
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
    folder = Path(tempfile.mkdtemp(prefix="raftcluster-demo-"))
    ports = iter(free_ports(2 * len(NAMES)))
    nodes = [Node(name, folder / name, next(ports), next(ports)) for name in NAMES]
    success = False
    try:
        results = story(nodes)
        click.echo()
        for is_kept, promise in results:
            click.echo(
                click.style("ok    ", fg="green") + promise if is_kept else click.style(f"FAIL  {promise}", fg="red")
            )
        success = all(is_kept for is_kept, _ in results)
    finally:
        if not (success and keep):
            stop(nodes)
        if not success:
            click.echo(f"logs and data of the nodes: {folder}", err=True)
    if keep and success:
        explain(nodes, folder)
    elif success:
        shutil.rmtree(folder)
        click.echo("\nTry it with Postfix: ./run demo --keep. On your servers: docs/mail/quickstart.md")
    return 0 if success else 1


def explain(nodes: list[Node], folder: Path) -> None:
    """Print how to use and stop the nodes that were kept."""
    pids = " ".join(str(node.process.pid) for node in nodes if node.process)
    click.echo(
        "\nThe nodes are running. "
        "For Postfix's smtpd_recipient_restrictions, after the permits for your own clients, one of:"
    )
    for node in nodes:
        lines = node.log.read_text(encoding="utf-8").splitlines()
        click.echo("  " + next(each for each in lines if each.startswith("check_policy")))
    click.echo(f"Watch them:  {' '.join(CLI)} -C {nodes[0].directory} status --watch")
    click.echo(f"Stop them:   kill {pids}; rm -r {folder}")


def stop(nodes: list[Node]) -> None:
    """End the processes of this demo."""
    running = [node.process for node in nodes if node.process and node.process.poll() is None]
    for process in running:
        process.terminate()
    for process in running:
        try:
            process.wait(10)
        except subprocess.TimeoutExpired:
            process.kill()
            process.wait()


if __name__ == "__main__":
    sys.exit(main())
