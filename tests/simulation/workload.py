"""Simulated clients. An operation keeps its id across retries, at any node, until its client has a result.

The checker compares the results with the reference model. This module tracks what clients may conclude from them:
exactly-once execution, operations that were never applied, and linearizable reads.
"""

from bisect import bisect_left
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any, Final

from raftcluster.codec import pack
from raftcluster.consensus.operations import Operation
from raftcluster.errors import RaftclusterError, Unavailable
from raftcluster.internal.host import ChosenId, fingerprint_of
from raftcluster.internal.machines.feature_gate import CONSISTENT_RESULTS, SAFE_DEFAULTS, STRICT_GUARANTEES
from raftcluster.mail.greylist.machine.check import HEAD, command
from raftcluster.mail.greylist.machine.record import node_label
from tests.long.fuzz.surfaces.cluster import GENESIS
from tests.simulation.checker import Checker
from tests.simulation.machines import count
from tests.simulation.process import Process
from tests.simulation.profiles import Options
from tests.simulation.requests import Requests
from tests.simulation.scheduler import Scheduler
from tests.simulation.timekeeping import RATE, SLACK

TRIES: Final = 6
TOGETHER: Final = (1, 1, 1, 2, 5)
"""How many commands an operation holds."""
OVERHEAD_BYTES: Final = 150
"""The size of an append beyond the commands of one operation, which is never split."""
UNKNOWN: Final = [3]
READ_BOUNDS: Final = (0.05, 0.3, 1.0, 3.0)


class Client:
    """One operation and the client that waits for its result."""

    def __init__(self, number: int, request_id: bytes, machine: str, commands: list[Any]) -> None:
        self.number, self.request_id, self.machine, self.commands = number, request_id, machine, commands
        self.submit_index: int | None = None
        self.asked = 0.0
        """When it was sent first, in true time."""
        self.tries = 0
        self.maybe_sent = False
        """A copy may be under way somewhere: 'not applied' cannot be concluded any more."""
        self.results: list[list[Any]] | None = None
        self.abandoned = False

    @property
    def settled(self) -> bool:
        return self.results is not None or self.abandoned


class Workload:
    """Creates clients, and retries their operations."""

    def __init__(
        self, scheduler: Scheduler, options: Options, processes: Mapping[str, Process], checker: Checker
    ) -> None:
        self._scheduler, self._options, self._processes, self._checker = scheduler, options, processes, checker
        self.clients: list[Client] = []
        self.open: dict[int, Client] = {}
        self.is_healed = False
        """True once the faults have ended. Clients then no longer give up."""
        self.is_steady = False
        """New clients keep coming, although everything is healed."""
        self.on_answer: Callable[[Process, bool], None] = lambda process, is_decided: None
        """Called for each attempt with the process, and with whether the result came in time."""
        checker.on_late_message = self._read_after_late_message
        self._requests = Requests(scheduler, checker)
        self._lines = 0
        self._settings: tuple[int, Any] = (0, None)
        self._kinds: tuple[tuple[str, float, Callable[[], Any]], ...] = (
            ("ledger", 0.42, self._line),
            ("greylist", 0.66, self._check),
            ("config", 0.72, self._setting),
            ("lease", 0.81, self._requests.lease),
            ("notifications", 0.88, self._requests.notification),
            ("lists", 0.92, self._requests.entry),
            ("quarantine", 1.0, self._requests.release),
        )
        """Each row is (state machine, cumulative probability, command factory)."""
        self._highest = 0
        """The greatest position in the ledger that any client knows of, from a result or from a linearizable read."""
        self._heights: list[tuple[float, int]] = [(0.0, 0)]
        """(time, highest) of each rise."""

    @property
    def has_new_clients(self) -> bool:
        return self.is_steady or not self.is_healed

    def begin(self) -> None:
        """Submit the operation that sets the greylist's waits; random operations follow once it is answered.

        No check may come before it, because a cluster that has had a check can no longer be made a lab cluster.
        """
        delay, window, life = self._options.waits
        settings = {"lab": True, "delay": delay, "window": window, "life": life}
        self._submit("greylist", [["settings", settings, "admin", "waits that fit into a run", None, ""]])
        self._scheduler.after(0.5, self._next)

    def _next(self) -> None:
        if not self.has_new_clients:
            return
        if self.clients[0].results is None:
            self._scheduler.after(0.1, self._next)
            return
        kind = self._scheduler.random.random()
        if kind < 0.2:
            self.read()
        elif kind < 0.3:
            self.bounded_read()
        elif kind < 0.35:
            self._page()
        else:
            self.operation()
        self._scheduler.after(self._scheduler.random.expovariate(self._options.operations_per_second), self._next)

    def finish(self) -> None:
        """Run the final checks in a healthy cluster. This workload has none, since it checks each result at once."""

    # ---- operations

    def operation(self) -> Client:
        """Submit one random operation."""
        random = self._scheduler.random
        kind = random.random()
        machine, make = next((name, make) for name, share, make in self._kinds if kind < share)
        commands = [make() for _ in range(random.choice(TOGETHER))]
        while len(commands) > 1 and len(pack(commands)) > self._options.bounds.append_bytes - OVERHEAD_BYTES:
            commands.pop()
        return self._submit(machine, commands)

    def _line(self) -> list[Any]:
        random = self._scheduler.random
        self._lines += 1
        return [random.choice(("refuse", "break")) if random.random() < 0.1 else "add", self._lines]

    def _check(self) -> bytes:
        random = self._scheduler.random
        key = random.randrange(self._options.keys).to_bytes(16, "big")
        triplet = random.choice((b"", b"triplet of " + key))
        return command(self._settings[0], key, bytes(8), random.random() < 0.2, triplet)

    def _setting(self) -> list[Any]:
        random = self._scheduler.random
        name = random.choice(("a/b", "a/c", "d"))
        expected = random.choice((None, None, 0, self._checker.revision))
        if random.random() < 0.2:
            return ["delete", name, "admin", "", "n1", expected]
        return ["set", name, len(self.clients), "admin", "because", "n1", expected]

    def burst(self, process: Process) -> None:
        """Schedule some operations and reads at `process`, which may be a partitioned leader."""
        for _ in range(self._scheduler.random.randint(2, 8)):
            self._scheduler.after(self._scheduler.random.uniform(0, 0.8), partial(self._add_at, process))
            self._scheduler.after(self._scheduler.random.uniform(0, 2.0), partial(self.read, process))

    def probe(self, process: Process, on_result: Callable[[], None]) -> None:
        """Submit one write at `process`, without a timeout or retries elsewhere."""
        replica = process.replica
        assert replica is not None
        self._lines += 1
        client = self._client("ledger", [["add", self._lines]])

        def answer(results: list[Any] | None, error: RaftclusterError | None) -> None:
            self._answered(client, results, error)
            if results is not None:
                on_result()

        operation = Operation(client.machine, client.request_id, replica.engine.applied, client.commands)
        process.run(lambda: replica.submit(operation, answer))
        process.wake()

    def _add_at(self, process: Process) -> None:
        self._lines += 1
        self._submit("ledger", [["add", self._lines]], process)

    def _client(self, machine: str, commands: list[Any]) -> Client:
        number = len(self.clients)
        request_id = self._scheduler.random.getrandbits(64).to_bytes(8, "big") + number.to_bytes(8, "big")
        client = Client(number, request_id, machine, commands)
        self.clients.append(client)
        return client

    def _submit(self, machine: str, commands: list[Any], at: Process | None = None) -> Client:
        client = self._client(machine, commands)
        self.open[client.number] = client
        self._send(client, at)
        return client

    def _pick(self) -> Process | None:
        up = [p for p in self._processes.values() if p.up]
        leaders = [p for p in up if p.replica is not None and p.replica.engine.is_leader]
        if not up:
            return None
        return self._scheduler.random.choice(leaders if leaders and self._scheduler.chance(0.4) else up)

    def _send(self, client: Client, process: Process | None = None) -> None:
        """Send the operation through some process; ask again elsewhere when no result comes."""
        scheduler, random = self._scheduler, self._scheduler.random
        if client.settled:
            return
        if process is None or not process.up:
            process = self._pick()
        if process is None or process.replica is None:
            scheduler.after(0.2, partial(self._send, client))
            return
        client.tries += 1
        replica = process.replica
        submit_index = self._first_asked(client, process)
        operation = Operation(client.machine, client.request_id, submit_index, client.commands)

        def answer(results: list[Any] | None, error: RaftclusterError | None) -> None:
            self.on_answer(process, results is not None)
            self._answered(client, results, error)

        process.run(lambda: replica.submit(operation, answer))
        process.wake()
        incarnation = process.incarnation

        def on_timeout() -> None:
            if client.settled:
                return
            must_retry = self.is_healed or client.number == 0  # The first operation configures the greylist.
            if process.up and process.incarnation == incarnation:
                self.on_answer(process, False)
                never: list[bool] = []
                process.run(lambda: never.append(replica.outbox.give_up(client.request_id, answer)))
                if never == [True]:
                    scheduler.counts["not applied"] += 1
                    if not client.maybe_sent and not must_retry and scheduler.chance(0.5):
                        if client.machine == "ledger":
                            for _, line in client.commands:
                                self._checker.on_not_applied(line, process.name)
                        self._abandon(client)
                        return
                else:
                    client.maybe_sent = True
            else:
                client.maybe_sent = True
            if not must_retry and (client.tries >= TRIES or scheduler.chance(0.2)):
                self._abandon(client)
            else:
                self._send(client)

        scheduler.after(self._options.stretch * random.uniform(0.3, 2.0), on_timeout)
        if scheduler.chance(0.05):  # an impatient client: a second copy at once, through another process
            client.maybe_sent = True
            scheduler.after(random.uniform(0, 0.05), partial(self._send, client))

    def _first_asked(self, client: Client, process: Process) -> int:
        """The client's `submit_index`; the first call sets it, and makes its checks those of `process`."""
        if client.submit_index is None:
            assert process.replica is not None
            client.submit_index, client.asked = process.replica.engine.applied, self._scheduler.time
            if client.machine == "greylist":
                client.commands = [_made_at(process.name, each) for each in client.commands]
        return client.submit_index

    def _abandon(self, client: Client) -> None:
        client.abandoned = True
        self.open.pop(client.number, None)

    def _answered(self, client: Client, results: list[Any] | None, error: RaftclusterError | None) -> None:
        if results is None:
            return  # `on_timeout` retries.
        self._checker.on_client_result(client.request_id, results)
        self.open.pop(client.number, None)
        if client.results is not None:
            if client.results != results and UNKNOWN not in client.results + results:
                detail = f"operation {client.number}: {client.results}, then {results}"
                self._checker.violate("exactly once", detail)
            return
        client.results = results
        for made, result in zip(client.commands, results, strict=True):
            self._requests.answered(client.machine, client.asked, made, result)
            self._scheduler.counts["acknowledged"] += result != UNKNOWN
            self._scheduler.counts["too old to tell"] += result == UNKNOWN
            if client.machine == "ledger" and result[0] == 0:
                self._record_position(result[1])
            elif client.machine == "greylist" and result[0] == 0 and type(result[1]) is list:
                self._settings = (result[1][1], result[1][2])

    def _record_position(self, position: int) -> None:
        if position > self._highest:
            self._highest = position
            self._heights.append((self._scheduler.time, position))

    # ---- reads

    def _page(self) -> None:
        process = self._pick()
        if process is not None and process.replica is not None:
            self._requests.read(process)

    def bounded_read(self) -> None:
        """Read at a random node with a bound on staleness, and check that the result is no older than the bound.

        The bound is in cluster time, which may run slower than true time by `RATE`.
        """
        process = self._pick()
        if process is not None and process.replica is not None:
            self._read_within(process, self._scheduler.random.choice(READ_BOUNDS))
            process.wake()

    def _read_after_late_message(self, name: str) -> None:
        """Read with every bound at the moment when a node is most likely to be wrong about its age."""
        for within in READ_BOUNDS:
            self._read_within(self._processes[name], within)

    def _read_within(self, process: Process, within: float) -> None:
        replica, scheduler = process.replica, self._scheduler
        if replica is None:
            return

        def on_readable() -> None:
            scheduler.counts["bounded reads"] += 1
            since = scheduler.time - within * (1 + RATE) - SLACK
            least = self._heights[bisect_left(self._heights, (since, 0)) - 1][1]
            found = count(replica.applier.tables("ledger"))
            if found < least:
                self._checker.violate(
                    "bounded read",
                    f"{process.name} shows {found} lines, {least} were known {within} s before",
                )

        process.run(lambda: replica.queries.ask(on_readable, lambda error: None, within=within))

    def read(self, process: Process | None = None) -> None:
        """A linearizable read of the ledger's length."""
        process = process or self._pick()
        if process is None or process.replica is None:
            return
        replica, least, scheduler = process.replica, self._highest, self._scheduler
        outcome: list[str] = []

        def on_readable() -> None:
            outcome.append("read")
            scheduler.counts["reads"] += 1
            found = count(replica.applier.tables("ledger"))
            if found < least:
                self._checker.violate(
                    "linearizable read", f"{process.name} shows {found} lines, {least} were known before it was asked"
                )
            self._record_position(found)

        def fail(error: RaftclusterError) -> None:
            outcome.append("failed")
            assert isinstance(error, Unavailable)

        handle: list[Callable[[], None]] = []

        def ask() -> None:
            query = replica.queries.ask(on_readable, fail, within=None)
            if query is not None:
                handle.append(lambda: replica.queries.drop(query))

        process.run(ask)
        process.wake()
        incarnation = process.incarnation

        def on_timeout() -> None:
            if not outcome and handle and process.incarnation == incarnation:
                process.run(handle[0])

        scheduler.after(scheduler.random.uniform(0.5, 2.0), on_timeout)


class BatchWorkload(Workload):
    """Clients that send one command each, and share operations once the feature for that is enabled.

    They repeat their ids both in operations of their own and in shared ones. The ledger's clients choose their ids, as
    a program does with `once`.
    """

    def _client(self, machine: str, commands: list[Any]) -> Client:
        client = super()._client(machine, commands)
        if machine == "ledger":
            client.request_id = ChosenId(client.request_id, b"\1" + client.number.to_bytes(8))
        return client

    def begin(self) -> None:
        super().begin()
        self._scheduler.after(self._scheduler.random.uniform(0, self._options.seconds / 3), self._enable)

    def _enable(self) -> None:
        if not self.is_healed and self._checker.reference.view("cluster").get("facts", b"enabled") is None:
            features = [CONSISTENT_RESULTS, "raftcluster.id-per-command", SAFE_DEFAULTS, STRICT_GUARANTEES]
            self._submit("cluster", [GENESIS, ["report", "id-1", "mta/1", features]])
            self._scheduler.after(0.5, self._enable)

    def operation(self) -> Client:
        random = self._scheduler.random
        machine, make = random.choice((("ledger", self._line), ("greylist", self._check)))
        clients = [self._client(machine, [make()]) for _ in range(random.randint(2, 4))]
        self.open.update({client.number: client for client in clients})
        self._send_batch(clients)
        return clients[0]

    def _send_batch(self, clients: list[Client]) -> None:
        scheduler, process, machine = self._scheduler, self._pick(), clients[0].machine
        earlier = [
            each
            for each in self.clients[1:][-12:]
            if each.machine == machine and each.submit_index is not None and not each.abandoned
        ]
        repeated = [scheduler.random.choice(earlier)] if earlier and scheduler.chance(0.5) else []
        clients = scheduler.random.sample(clients + repeated, len(clients + repeated))
        ids = [client.request_id for client in clients]
        if process is None or (replica := process.replica) is None or not replica.can_share(ids):
            for client in clients:
                client.maybe_sent |= client.submit_index is not None
                self._send(client, process)
            return
        scheduler.counts["batches"] += 1
        scheduler.counts["repeated in a batch"] += len(repeated)
        submit_index = min(self._first_asked(client, process) for client in clients)
        joined = b"".join(ids)
        if machine == "ledger":
            joined = ChosenId(joined, b"".join(map(fingerprint_of, ids)))
        operation = Operation(machine, joined, submit_index, [client.commands[0] for client in clients])

        def answer(results: list[Any] | None, error: RaftclusterError | None) -> None:
            self.on_answer(process, results is not None)
            for client, result in zip(clients, results or (), strict=results is not None):
                self._answered(client, [result], None)

        def on_timeout() -> None:
            if process.replica is replica:
                process.run(lambda: replica.outbox.give_up(operation.id, answer))
            if (waiting := [client for client in clients if not client.settled]) and scheduler.chance(0.5):
                self._send_batch(waiting)
            else:
                for client in waiting:
                    self._send(client)

        process.run(lambda: replica.submit(operation, answer))
        process.wake()
        for client in clients:
            client.maybe_sent = True
        if scheduler.chance(0.2):
            self._send(scheduler.random.choice(clients), process)
        scheduler.after(self._options.stretch * scheduler.random.uniform(0.3, 2.0), on_timeout)


def _made_at(node: str, check: Any) -> Any:
    """Return the check with this node's label."""
    if type(check) is not bytes:
        return check
    revision, key, _, flags = HEAD.unpack_from(check)
    return HEAD.pack(revision, key, node_label(node), flags) + check[HEAD.size :]
