"""The two nodes that run a compared week, with all their entry points and the state that is compared.

Node 0 is the only voter and node 1 an observer. So node 1 loses its quorum, and gets it back, without an election.
"""

import math
import shutil
import time
from bisect import bisect_right
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from dataclasses import asdict
from functools import partial
from pathlib import Path
from queue import SimpleQueue
from typing import Any

import pytest

from raftcluster import Mail, Verdict, Worker
from raftcluster.consensus.ports import Timing
from raftcluster.machine import ReadTables
from raftcluster.mail.greylist.machine.aliases import ALIASES
from raftcluster.mail.greylist.machine.clients import CLIENTS, ClientRecord
from raftcluster.mail.greylist.machine.features import FEATURES
from raftcluster.mail.greylist.machine.machine import read_settings
from raftcluster.mail.greylist.machine.record import RECORDS, Record
from raftcluster.mail.greylist.machine.rules import triplet_of
from raftcluster.testing import Cluster
from tests.mail.weeks.compared import surroundings
from tests.mail.weeks.compared.surroundings import START, Part, Surroundings
from tests.mail.weeks.compared.zones import Zones
from tests.mail.weeks.desk_site import HOUR, DeskSite, extensions_of, pretend_member_address
from tests.support.helpers import PATIENCE_SECONDS, eventually
from tests.support.policy_client import PolicyClient, request

SINGLE_WAYS = ("check", "acheck", "submit")
LIST_WAYS = ("check_many", "acheck_many", "submit_many")
CUT_NODE = 1
_COUNTERS_OF_A_NODE = ("unshared", "exempt")
"""`miscounted` checks the counter `degraded` against the verdicts."""
_SHORTEST_WINDOW = 2 * HOUR
_MERGES = 5
"""A node merges its own records, clients and aliases one after the other, and may have begun a merge before."""
_TIMING = Timing(heartbeat=0.02, election_min=0.07, election_max=0.08, check_quorum=60, compare=math.inf)


def outcome_of(call: Callable[[], object]) -> Any:
    """Return what the call returns or raises, as plain values."""
    try:
        return _plain(call())
    except Exception as error:  # noqa: BLE001 - Even a defect must be the same in both versions.
        return _plain(error)


def _plain(answer: object) -> Any:
    if isinstance(answer, Verdict):
        return asdict(answer)
    if isinstance(answer, Exception):
        details = {name: getattr(answer, name, None) for name in ("code", "subject", "remedy")}
        return {"error": type(answer).__name__, "message": str(answer), **details}
    return [_plain(each) for each in answer] if isinstance(answer, list) else answer


def _second(time_ms: int | None) -> int | None:
    """Return the second of the week. All happens at whole seconds, but for `LOCAL_LEAD_SECONDS`."""
    return time_ms and round(time_ms / 1000) - START


def _keywords(mail: Mail) -> dict[str, Any]:
    return {name: value for name, value in mail._asdict().items() if name != "pool"}


class ComparedSite(DeskSite):
    """The argument `at` is the number of the node that is asked."""

    def __init__(self, sites: Sites, parts: list[dict[str, Part]], running: ExitStack) -> None:
        super().__init__(sites.cluster, sites.zones, running)
        self.zones = sites.zones
        self.folder = sites.folder
        """A week may put files here."""
        self.is_cut = False
        """True while `CUT_NODE` has no quorum."""
        self._surroundings = sites.surroundings
        self._parts = parts
        self._workers = [running.enter_context(closing(Worker(self.cluster.worker(at).path))) for at in (0, 1)]
        self._rows: dict[tuple[str, bytes], bytes] = {}
        """The unexpired rows at the last snapshot."""
        self._step_times: list[float] = []
        for own in parts:
            own[surroundings.MEMBER_ADDRESSES].await_step()

    @property
    def second(self) -> int:
        """The week has lasted for this long."""
        return self._surroundings.seconds

    def has_quorum(self, at: int) -> bool:
        return not (self.is_cut and at == CUT_NODE)

    def greylist_of(self, at: int, *, by_worker: bool = False) -> Any:
        return (self._workers if by_worker else self.cluster)[at].greylist

    # --- Time and faults

    def advance(self, seconds: float) -> None:
        super().advance(seconds)
        self._surroundings.seconds += seconds

    def begin_step(self, seconds: int, at: int) -> None:
        """Let time pass, and have this node apply all that has happened."""
        self.advance(seconds)
        self._step_times.append(time.time())
        self.sync(at if self.has_quorum(at) else 0)

    def sync(self, at: int) -> None:
        """Wait until the node has applied all that is committed, and all that it has submitted without waiting."""
        if self.has_quorum(at):
            self.cluster[at].propose("greylist", ["sweep"])

    def await_own_work(self, at: int) -> None:
        """Wait for the commands and local decisions that the node has begun without a caller that waits."""
        self.sync(at)
        self._parts[at][surroundings.LOCAL_DECISIONS].await_step()

    def end_waits(self, at: int) -> None:
        """Have the node update the records of mail that passed without a record lookup."""
        if self.has_quorum(at):
            self._parts[at][surroundings.WAIT_ENDINGS].work_off()

    def merge(self, at: int) -> None:
        """Wait until the cluster has all that the node has decided alone."""
        for _ in range(_MERGES):
            self.await_own_work(at)

    def cut(self) -> None:
        self.sync(CUT_NODE)
        self.cluster.partition([CUT_NODE])
        self.is_cut = True
        eventually(self._has_noticed_cut, what="the outage")

    def heal(self) -> None:
        self.cluster.heal()
        self.is_cut = False
        eventually(lambda: not self._has_noticed_cut(), what="the end of the outage")

    def _has_noticed_cut(self) -> bool:
        outage = self.cluster[CUT_NODE]._runtime.outage()
        return outage is not None and not outage.can_elect

    # --- The ways in

    def check(self, greylist: Any, way: str, mail: Mail, **options: Any) -> Any:
        """Return the outcome of one mail by one of `SINGLE_WAYS`."""
        call = partial(getattr(greylist, way), **_keywords(mail), **options)
        if way == "check":
            return outcome_of(call)
        if way == "acheck":
            return outcome_of(lambda: self._loop.run(call()))
        answers: SimpleQueue[object] = SimpleQueue()
        if refusal := outcome_of(lambda: call(lambda verdict, error: answers.put(verdict or error))):
            return {"raised": refusal}
        return _plain(answers.get(timeout=2 * PATIENCE_SECONDS))

    def check_list(self, greylist: Any, way: str, mails: Any, **options: Any) -> Any:
        """Return the outcome of a list by one of `LIST_WAYS`."""
        if way == "check_many":
            return outcome_of(lambda: greylist.check_many(mails, **options))
        if way == "acheck_many":
            return outcome_of(lambda: self._loop.run(greylist.acheck_many(mails, **options)))
        parts: SimpleQueue[list[tuple[int, object]]] = SimpleQueue()

        def on_answers(indexes: Sequence[int], answers: Sequence[object]) -> None:
            parts.put(list(zip(indexes, answers, strict=True)))

        if refusal := outcome_of(lambda: greylist.submit_many(on_answers, mails, **options)):
            return refusal
        answers: dict[int, object] = {}
        while len(answers) < len(mails):
            for index, answer in parts.get(timeout=2 * PATIENCE_SECONDS):
                assert index not in answers, f"mails[{index}] has got a second answer"
                answers[index] = answer
        return [_plain(answers[index]) for index in range(len(mails))]

    def ask_policy(self, at: int, mails: Sequence[Mail], **attributes: str) -> list[str]:
        """Return the policy server's actions for mails that arrive at once, each on a connection of its own."""
        server = extensions_of(self.cluster[at])["policy"].server
        with ExitStack() as connected:
            clients = [connected.enter_context(PolicyClient(server.address)) for _ in mails]
            for client, mail in zip(clients, mails, strict=True):
                envelope = {"client_address": mail.client, "sender": mail.sender, "recipient": mail.recipient}
                names = {"client_name": mail.client_name, "helo_name": mail.helo, "instance": mail.instance or ""}
                client.send(request(**envelope, **names, **attributes))
            return [client.answer() for client in clients]

    def explanation(self, greylist: Any, mail: Mail) -> dict[str, Any]:
        said = outcome_of(lambda: greylist.explain(*mail[:1], *mail[2:4], client_name=mail.client_name))
        if "error" in said:
            return said
        for part in (said, said["client"]):
            part.update({name: _second(value) for name, value in part.items() if name.endswith("_ms")})
        if self.second - (said["alone_first_seen_ms"] or 0) >= _SHORTEST_WINDOW:
            said["alone_first_seen_ms"] = None  # It shows even an expired record, until a thread has deleted that.
        said["seen_by"] = sorted(
            (self._name(each["node"]), each["deferred"], each["passed"]) for each in said["seen_by"]
        )
        return said

    # --- What is compared

    def _name(self, label: str | bytes) -> str:
        """Return the label of a node with its name in place of its id, which is another in each process."""
        text = label if isinstance(label, str) else label.rstrip(b"\0").decode("utf-8", "backslashreplace")
        names = (node.name + "*" * text.endswith("*") for node in self.cluster if text[:7] == node.id[:7])
        return next(names, text)

    def snapshot(self, at: int) -> dict[str, Any]:
        """Return the settings, the counts of checks, and the rows that have changed since the last snapshot."""
        stats = self.cluster[at].greylist.stats()
        settings, rows = self.cluster[at if self.has_quorum(at) else 0].query(
            "greylist", _read_living, consistency="local"
        )
        changed = {
            f"{table} {key.hex()}": self._decoded(table, rows.get((table, key)))
            for table, key in sorted(rows.keys() | self._rows.keys())
            if rows.get((table, key)) != self._rows.get((table, key))
        }
        self._rows = rows
        counts = {name: stats[name] for name in _COUNTERS_OF_A_NODE}
        counts["nodes"] = {self._name(label): each for label, each in stats["nodes"].items()}
        return {"settings": settings, "stats": counts, "rows": changed}

    def _decoded(self, table: str, row: bytes | None) -> Any:
        if row is None:
            return None
        if table == ALIASES:
            return row.hex()
        if table == CLIENTS:
            client = ClientRecord.unpack(row)
            times = {name: _second(getattr(client, name)) for name in ("last", "expires", "counted")}
            return {**client._asdict(), **times, "sequence": client.sequence > 0, "network": client.network.decode()}
        record = Record.unpack(row)
        return {
            **{name: _second(getattr(record, name)) for name in ("first", "last", "expires")},
            "passed": record.passed,
            "counters": sorted((self._name(node), *counts) for node, *counts in record.counters),
            "triplet": repr(tuple(triplet_of(record.triplet) or ())),
        }

    def miscounted(self) -> Iterator[str]:
        """Yield a report for each node whose count of degraded verdicts differs from those in its mail log."""
        for node in self.cluster:
            assert node.maillog.flush(PATIENCE_SECONDS)
            # The policy server passes an invalid request by itself, so the greylist has no verdict to count.
            entries = [entry for entry in node.maillog.read() if entry.reason != "rejected"]
            actions = [entry.action for entry in entries if entry.degraded]
            deferred = sum("Rejected" in action for action in actions)
            logged = {"pass": len(actions) - deferred, "defer": deferred}
            if (counted := node.greylist.stats()["degraded"]) != logged:
                yield f"{node.name} has counted {counted} degraded verdicts, but has logged {logged}"

    def logs(self) -> list[list[str]]:
        """Return the entries of both mail logs for each step. They are sorted, as a list may be answered in parts."""
        by_step: list[list[str]] = [[] for _ in self._step_times]
        for node in self.cluster:
            assert node.maillog.flush(PATIENCE_SECONDS)
            for entry in node.maillog.read():
                fields = {name: value for name, value in entry.record().items() if name not in ("time", "sequence")}
                by_step[bisect_right(self._step_times, entry.time) - 1].append(f"{node.name} {fields!a}")
        return [sorted(entries) for entries in by_step]


def _read_living(tables: ReadTables, now: int) -> tuple[dict[str, Any], dict[tuple[str, bytes], bytes]]:
    """Return the changed settings, and the rows that have not expired. When the others are deleted is left open."""
    records = {key: row for key, row in tables.scan(RECORDS) if now < Record.unpack(row).expires}
    rows = {(RECORDS, key): row for key, row in records.items()}
    rows |= {(CLIENTS, key): row for key, row in tables.scan(CLIENTS) if now < ClientRecord.unpack(row).expires}
    rows |= {(ALIASES, key): row for key, row in tables.scan(ALIASES) if row in records}
    return dict(read_settings(tables).changes), rows


class Sites:
    """Gives each week new nodes. They are copies of one new cluster, because to form one costs as much as a week."""

    def __init__(self, surroundings: Surroundings, folder: Path, running: ExitStack) -> None:
        self.surroundings = surroundings
        self.folder = folder
        pretend_member_address(running.enter_context(pytest.MonkeyPatch.context()))
        self.zones = running.enter_context(Zones())
        settings = {"nameservers": self.zones.address, "timing": _TIMING}
        self.cluster = Cluster(1, observers=1, replay=False, directory=folder / "nodes", **settings)
        running.callback(self.cluster.close)
        surroundings.lengthen_waits()
        for feature in sorted(set(FEATURES.feature_of.values())):  # Each would otherwise cost a wait in every week.
            self.cluster[0].members.enable_feature(feature)
        for at in (1, 0):
            self.cluster.stop(at)
        shutil.copytree(folder / "nodes", folder / "new")

    @contextmanager
    def new_site(self) -> Iterator[ComparedSite]:
        shutil.rmtree(self.folder / "nodes")
        shutil.copytree(self.folder / "new", self.folder / "nodes")
        self.cluster._advanced_ms = 0
        self.surroundings.seconds = 0
        with ExitStack() as running:
            parts = []
            for at in (0, 1):
                self.cluster.start(at)
                running.callback(self.cluster.kill, at)
                parts.append(self.surroundings.take_parts())
            yield ComparedSite(self, parts, running)
