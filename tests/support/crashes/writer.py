"""A process with a node and its callers, which is driven by JSON lines and expects to be killed.

Its arguments are DIRECTORY and OPTIONS.

A line that is a number says that the cluster has acknowledged this check; every other line answers a command, with
{"answer": ...} or with an error of the library, {"error": code, "text": ...}. The first one is "open".

    ["status"] ["settled"]        -> the node's status; leader, last and applied entry, whether no rotation is pending
    ["invite", name]              -> a token
    ["write", seed, round, node]  -> "writing"; from then on the number of each check, until it is killed or stopped
    ["stop"]                      -> "stopped", once all submitted checks are acknowledged
    ["repeat", seed, round, node, [number, ...]]  -> "repeated", after the same checks again under the same instances
    ["read", [triplet, ...]]      -> per triplet the number of checks that its record has counted, on this node
    ["hashes"]                    -> [index, {table: hash}] of the newest checkpoint, or null; a later one is begun
    ["arm", failpoint, count]     -> "armed"
    ["begin_transfer", id]        -> whether leadership is being handed to that node
    ["defer_to", pid or null]     -> null; it starts no election while that process lives
    ["generation"] ["root_keys"]  -> the certificate generation in force; files that hold a root's private key
    ["rotate"] ["remove", name] ["transfer", node or null] ["destroy", cluster]  -> the result of that call

OPTIONS is a JSON object. `bounds`, `timing` and `ready_seconds` are passed to the node, `limits` gives other values to
limits, and `history` names a file for the votes and leaders that the node observes.

A check is known by (seed, round, node, number): from these follow its triplet and its instance, so the test can compute
what every record must have counted.
"""

import json
import logging
import os
import queue
import random
import sys
import threading
from contextlib import suppress
from pathlib import Path
from typing import Any

import psutil

from raftcluster import Node
from raftcluster.consensus.election import Election
from raftcluster.consensus.messages import Message
from raftcluster.consensus.ports import Bounds, Timing
from raftcluster.consensus.replica import Replica
from raftcluster.consensus.runtime import Runtime
from raftcluster.errors import RaftclusterError
from raftcluster.internal import failpoints, limits
from raftcluster.internal.host import Consistency
from raftcluster.mail.greylist.verdict import Verdict
from raftcluster.membership.trust.keystore import Keystore
from raftcluster.node.node import READY_SECONDS
from tests.support.digests import digest

IN_FLIGHT = 32
TRIPLETS = 150  # Few, so that all nodes update the same records repeatedly.
DEADLINE_SECONDS = 15.0
_print_lock = threading.Lock()
RECIPIENT = "box@example.test"
CLIENT = "192.0.2.7"


def triplet_of(seed: int, number_of_round: int, node: int, number: int) -> int:
    """Return the number of the triplet that a check uses."""
    return random.Random(f"{seed}/{number_of_round}/{node}/{number}").randrange(TRIPLETS)


def sender_of(triplet: int) -> str:
    return f"sender@t{triplet}.example"


def print_json(value: object) -> None:
    """Print `value` as one line of JSON. Thread-safe."""
    with _print_lock:
        print(json.dumps(value, default=str), flush=True)


class Writer:
    """Submits checks, and prints the number of each one that the cluster acknowledges."""

    def __init__(self, node: Node, seed: int, number_of_round: int, number_of_node: int) -> None:
        self._node = node
        self._key = (seed, number_of_round, number_of_node)
        self._answered: queue.SimpleQueue[tuple[int, bool]] = queue.SimpleQueue()  # number, decided by the cluster
        self._ending = threading.Event()
        self._thread = threading.Thread(target=self._write, daemon=True, name="writer")

    def start(self) -> None:
        """Submit checks continuously, until `stop` is called."""
        self._thread.start()

    def stop(self) -> None:
        """Stop submitting, and wait until all submitted checks are acknowledged."""
        self._ending.set()
        self._thread.join()

    def repeat(self, numbers: list[int]) -> None:
        """Resubmit these checks, and wait for their acknowledgements."""
        for number in numbers:
            self._submit(number)
        for _ in numbers:
            print_json(self._next())

    def _write(self) -> None:
        for number in range(IN_FLIGHT):
            self._submit(number)
        following, waiting = IN_FLIGHT, IN_FLIGHT
        while waiting:
            print_json(self._next())
            waiting -= 1
            if not self._ending.is_set():
                self._submit(following)
                following, waiting = following + 1, waiting + 1

    def _submit(self, number: int) -> None:
        def answer(verdict: Verdict | None, error: RaftclusterError | None) -> None:  # on the tick thread
            self._answered.put((number, verdict is not None and not verdict.degraded))

        self._node.greylist.submit(
            answer,
            client=CLIENT,
            sender=sender_of(triplet_of(*self._key, number)),
            recipient=RECIPIENT,
            instance="{}.{}.{}.{}".format(*self._key, number),
            deadline=DEADLINE_SECONDS,
        )

    def _next(self) -> int:
        """Return the number of the next acknowledged check. A check that times out is retried as the same instance."""
        while True:
            number, decided = self._answered.get(timeout=DEADLINE_SECONDS + 1)
            if decided:
                return number
            self._submit(number)


class Driver:
    """Executes the test's commands on one node."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._writer: Writer | None = None

    def execute(self, request: Any) -> Any:
        """Execute one command, and return its result. Raises `RaftclusterError`."""
        node = self._node
        match request:
            case ["status"]:
                return node.status()
            case ["settled"]:
                status = node.status()
                pending = node.certs.show().pending
                return [status["leader"], status["last_index"], status["applied_index"], pending is None]
            case ["invite", name]:
                return str(node.members.invite(name))
            case ["write", seed, number_of_round, number_of_node]:
                self._writer = Writer(node, seed, number_of_round, number_of_node)
                self._writer.start()
                return "writing"
            case ["stop"]:
                assert self._writer is not None
                self._writer.stop()
                return "stopped"
            case ["repeat", seed, number_of_round, number_of_node, numbers]:
                Writer(node, seed, number_of_round, number_of_node).repeat(numbers)
                return "repeated"
            case ["read", triplets]:
                # The first read waits for all that was acknowledged anywhere; then this node's own state is new enough.
                return [self._count(each, "local" if at else "linearizable") for at, each in enumerate(triplets)]
            case ["hashes"]:
                node._runtime.call(lambda replica: replica.checkpoint_now())
                snapshot = node._storage.tables.snapshot()
                return None if snapshot is None else [snapshot.index, digest(snapshot)]
            case ["arm", failpoint, count]:
                failpoints.arm(failpoint, count)
                return "armed"
            case ["defer_to", pid]:
                return self._defer_to(pid)
            case ["generation"]:
                return node.certs.show().generation
            case ["root_keys"]:
                return self._root_keys()
            case ["rotate"]:
                return node.certs.rotate()
            case ["remove", name]:
                return node.members.remove(name).node_id
            case ["transfer", target]:
                return node.transfer(target)
            case ["begin_transfer", target]:
                return node._runtime.call(lambda replica: replica.leadership.transfer(target))
            case ["destroy", cluster]:
                return node.destroy(cluster, every_node=True, reason="test")
            case other:
                raise SystemExit(f"what is {other!r}?")

    def _defer_to(self, pid: int | None) -> None:
        election = self._node._replica.guard.election

        def start_pre_vote() -> bool:
            with suppress(psutil.NoSuchProcess):
                if pid is not None and psutil.Process(pid).status() != psutil.STATUS_ZOMBIE:
                    return False
            return Election.start_pre_vote(election)

        election.start_pre_vote = start_pre_vote  # type: ignore[method-assign]

    def _root_keys(self) -> list[Path]:
        keystore = Keystore(self._node._directory, self._node._metadata["cluster_id"], self._node.id)
        return keystore.root_keys()

    def _count(self, triplet: int, consistency: Consistency) -> int:
        """Return the number of checks that the triplet's record has counted, or 0 if there is no record."""
        explained = self._node.greylist.explain(
            client=CLIENT, sender=sender_of(triplet), recipient=RECIPIENT, consistency=consistency
        )
        return sum(int(row["deferred"]) + int(row["passed"]) for row in explained["seen_by"])


def record_votes(history: Path) -> None:
    """Append every vote and every leader that this process observes to `history`, without buffering.

    Each is one JSON line, ["vote", term, voter, candidate] or ["leader", term, node]. A request for votes counts as the
    candidate's vote for itself.
    """
    file = os.open(history, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600)
    deliver, known = Replica.deliver, set[tuple[Any, ...]]()

    def record_and_deliver(replica: Replica, peer: str, message: Message) -> None:
        kind, term = message.get("type"), message.get("term")
        event: tuple[Any, ...] | None = None
        if kind == "response_vote":
            event = ("vote", term, peer, replica.me)
        elif kind == "request_vote":
            event = ("vote", term, peer, peer)
        elif kind == "append_entries":
            event = ("leader", term, peer)
        if event is not None and event not in known:
            known.add(event)
            os.write(file, json.dumps(event).encode() + b"\n")
        deliver(replica, peer, message)

    Replica.deliver = record_and_deliver  # type: ignore[method-assign, assignment]


def main() -> None:
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(levelname)s %(name)s: %(message)s")
    options = json.loads(sys.argv[2])
    for name, value in options.get("limits", {}).items():
        setattr(limits, name, value)
    for call in (Runtime.call, Runtime.propose):  # They outlast a stall of the host and a slow election.
        call.__kwdefaults__["deadline"] = DEADLINE_SECONDS
    if "history" in options:
        record_votes(Path(options["history"]))
    bounds, timing = Bounds(**options.get("bounds", {})), Timing(**options.get("timing", {}))
    ready_seconds = options.get("ready_seconds", READY_SECONDS)
    with Node.open(sys.argv[1], bounds=bounds, timing=timing, ready_seconds=ready_seconds) as node:
        print_json({"answer": "open"})
        driver = Driver(node)
        for line in sys.stdin:
            try:
                print_json({"answer": driver.execute(json.loads(line))})
            except RaftclusterError as error:
                print_json({"error": error.code, "text": str(error)})
