"""The reference model: an independent implementation that applies every committed entry once.

Written from docs/contributing/architecture.md and the descriptions of the formats, without the engine's code:
dictionaries for tables, a list for the ring of results. The machines are the nodes' own. Their own tests show that they
are right, and this one shows that every node gets the same out of them.

A *digest* is the sum of the hashes of all rows. Digests are comparable only within one Python process, and are compared
only there.
"""

from collections.abc import Callable, Iterable, Mapping
from itertools import takewhile
from typing import Any, Final

from raftcluster import codec
from raftcluster.codec import Value, pack, unpack
from raftcluster.errors import FrameError, RaftclusterError, Refusal, Unavailable
from raftcluster.internal.error_classes import REFUSALS
from raftcluster.internal.machines.confinement import Confinement
from raftcluster.machine import ReadTables, StateMachine
from raftcluster.objects import QueueFull, RateExceeded
from raftcluster.storage.ports import Entry

MASK: Final = (1 << 64) - 1
RING: Final = "engine.ring"
DAY_MS: Final = 86_400_000
DONE, REJECTED, FAILED, UNKNOWN = 0, 1, 2, 3
OVERTAKEN: Final = [
    REJECTED,
    "try-again",
    "the block went on without a call that another attempt has applied",
    "request id",
    "run the block again",
]
PASSED_OVER: Final = [
    REJECTED,
    "try-again",
    "this call failed in an earlier attempt, and the block went on without it",
    "request id",
    "go on in the same way, or make the call under a new id",
]

CommandCallback = Callable[[int, str, bytes, Value, list[Any], int], None]
"""(index, machine, id, command, result, stamp) of every command that was carried out."""


def digest(tables: Mapping[str, Mapping[bytes, bytes]]) -> int:
    """Return the digest of all rows. `tables` is keyed by full table name."""
    return sum(hash((name, key, value)) for name, rows in tables.items() for key, value in rows.items()) & MASK


class _Rows:
    """One machine's tables, and how to undo what an operation wrote."""

    def __init__(self, machine: str, tables: dict[str, dict[bytes, bytes]]) -> None:
        self._machine, self._tables = machine, tables
        self.undo: list[tuple[str, bytes, bytes | None]] = []
        self.change = 0
        """By how much the digest has changed."""

    def get(self, table: str, key: bytes) -> bytes | None:
        return self._tables[f"{self._machine}.{table}"].get(key)

    def scan(
        self, table: str, start: bytes = b"", stop: bytes | None = None, limit: int = 1000
    ) -> list[tuple[bytes, bytes]]:
        rows = self._tables[f"{self._machine}.{table}"]
        keys = sorted(k for k in rows if k >= start and (stop is None or k < stop))
        return [(k, rows[k]) for k in keys[:limit]]

    def put(self, table: str, key: bytes, value: bytes) -> None:
        self._set(f"{self._machine}.{table}", key, value)

    def delete(self, table: str, key: bytes) -> None:
        self._set(f"{self._machine}.{table}", key, None)

    def _set(self, name: str, key: bytes, value: bytes | None) -> None:
        rows = self._tables[name]
        old = rows.get(key)
        self.undo.append((name, key, old))
        if old is not None:
            self.change -= hash((name, key, old))
        if value is None:
            rows.pop(key, None)
        else:
            rows[key] = value
            self.change += hash((name, key, value))

    def rollback(self) -> None:
        for name, key, old in reversed(self.undo):
            if old is None:
                self._tables[name].pop(key, None)
            else:
                self._tables[name][key] = old
        self.undo.clear()
        self.change = 0

    def commit(self) -> int:
        change, self.change = self.change, 0
        self.undo.clear()
        return change


class Reference:
    """Applies each committed entry once, in order. Its lists are indexed by log index, and 1 is the empty state."""

    def __init__(
        self, machines: Iterable[StateMachine], founders: Iterable[str], ring: int, on_command: CommandCallback
    ) -> None:
        self._machines = {m.name: m for m in machines}
        self.tables: dict[str, dict[bytes, bytes]] = {
            f"{m.name}.{t}": {} for m in self._machines.values() for t in m.tables
        }
        self.tables[RING] = {}
        self._views = {name: _Rows(name, self.tables) for name in (*self._machines, "engine")}
        self._capacity, self._on_command = ring, on_command
        self._kept: list[tuple[int, list[bytes]]] = []
        self._recent: dict[bytes, list[list[Any]]] = {}
        """Id -> results, one a command."""
        self._floor = 0
        self._chosen: dict[bytes, list[Any]] = {}
        """Chosen id -> [machine, method, schema, packed results, [index, stamp] if provisional, fingerprint]."""
        self._chosen_at: dict[bytes, tuple[int, bytes]] = {}
        self._refusals: list[RaftclusterError] = []
        self._confinement = Confinement(is_read=False)
        self.entries: list[Entry] = [(b"", 0, 0), (b"", 1, 0)]
        self.digests = [0, 0]
        self.stamps = [0, 0]
        self.voters = [frozenset(founders)] * 2
        self.results: dict[bytes, list[list[Any]]] = {}
        """The latest results of every request id, including those evicted from the ring."""

    @property
    def head(self) -> int:
        return len(self.entries) - 1

    @property
    def has_safe_defaults(self) -> bool:
        """Whether that feature was enabled before the entry that is being applied."""
        return self._confinement.has_safe_defaults

    def view(self, machine: str) -> ReadTables:
        """A machine's tables, as of now."""
        return self._views[machine]

    def apply(self, entry: Entry) -> None:
        """Apply the entry after the head."""
        command, index, _ = entry
        assert index == self.head + 1
        stamp, voters, change = self.stamps[-1], self.voters[-1], 0
        if command[:1] == b"\x02":
            action, node = unpack(command[1:])
            voters = voters | {node} if action == "add" else voters - {node}
        elif command[:1] == b"\x00":
            stamp = max(stamp, int.from_bytes(command[1:9], "big"))
            self._confinement.has_safe_defaults = self._is_enabled("raftcluster.safe-defaults")
            self._confinement.has_consistent_results = self._is_enabled("raftcluster.consistent-results")
            self._confinement.has_strict_guarantees = self._is_enabled("raftcluster.strict-guarantees")
            with self._confinement:
                change = self._apply_operations(index, unpack(command[9:]), stamp)
        self.entries.append(entry)
        self.digests.append((self.digests[-1] + change) & MASK)
        self.stamps.append(stamp)
        self.voters.append(voters)

    def _apply_operations(self, index: int, operations: list[bytes], stamp: int) -> int:
        change, new = 0, []
        for machine, request_id, submit_index, commands, fingerprint, caught in self._with_one_id(operations):
            is_answered = fingerprint is not None and self._recall(request_id, fingerprint, submit_index, index, stamp)
            if is_answered or request_id in self._recent:
                continue
            # A call that follows caught errors is carried out only if those calls have not succeeded, and never will.
            if any(map(self._has_succeeded, caught)):
                refused = [OVERTAKEN] * len(commands)
                self._keep_chosen(request_id, ["", "", 0, pack(refused), [index, stamp], bytes(9)], stamp)
                continue
            for failed in caught:
                self._close(failed, stamp)
            change += self._views["engine"].commit()
            results: list[list[Any]] = []
            self._refusals.clear()
            for command in commands:
                if submit_index < self._floor:
                    results.append([UNKNOWN])
                    continue
                result, by = self._operation(machine, command, stamp)
                change += by
                results.append(result)
                self._on_command(index, machine, request_id, command, result, stamp)
            if submit_index >= self._floor:
                self.results[request_id] = results
                if fingerprint is not None:
                    later = [each for each in self._refusals if self._means_later(each)]
                    provisional = [index, stamp] if len(later) == len(commands) else []
                    method = commands[0][0] if isinstance(commands[0], list) and type(commands[0][0]) is str else ""
                    first_use = [machine, method, self._machines[machine].schema, pack(results)]
                    self._keep_chosen(request_id, [*first_use, provisional, fingerprint], stamp)
                    if provisional:
                        continue
            self._recent[request_id] = results
            new.append((request_id, results))
        for name, state_machine in self._machines.items():
            view = self._views[name]
            state_machine.tick(view, stamp)
            change += view.commit()
        due = takewhile(lambda kept: kept[0] + DAY_MS <= stamp, self._chosen_at.values())
        for _, request_id in sorted(due)[: 64 + len(new)]:
            self._forget_chosen(request_id)
        if new:
            change += self._remember(index, new)
        return change + self._views["engine"].commit()

    def _recall(self, request_id: bytes, fingerprint: bytes, submit_index: int, index: int, stamp: int) -> bool:
        """Return whether a kept result answers this use of a chosen id. If it was only provisional, forget it."""
        kept = self._chosen.get(request_id)
        if kept is None:
            return False
        *first_use, provisional, first_fingerprint = kept
        if not provisional or (fingerprint[0] == first_fingerprint[0] and fingerprint != first_fingerprint):
            return True
        self._forget_chosen(request_id)
        is_in_flight = request_id not in self._recent and submit_index < provisional[0]
        if is_in_flight:
            self._keep_chosen(request_id, [*first_use, [index, stamp], first_fingerprint], stamp)
        return is_in_flight

    def _has_succeeded(self, request_id: bytes) -> bool:
        kept = self._chosen.get(request_id)
        results = unpack(kept[3]) if kept and not kept[4] else self._recent.get(request_id, [])
        return any(kind == DONE for kind, *_ in results)

    def _close(self, request_id: bytes, stamp: int) -> None:
        """Give a call that could still be carried out a final refusal: its latest one, if it has any."""
        kept = self._chosen.get(request_id)
        if request_id in self._recent or (kept and not kept[4]):
            return
        if kept:
            self._forget_chosen(request_id)
        *first_use, _, fingerprint = kept or ["", "", 0, pack([PASSED_OVER]), [], bytes(9)]
        self._keep_chosen(request_id, [*first_use, [], fingerprint], stamp)

    def _means_later(self, error: RaftclusterError) -> bool:
        if isinstance(error, Unavailable) or error.code in ("try-again", "not-enabled"):
            return True
        return self._confinement.has_consistent_results and isinstance(error, Refusal | RateExceeded | QueueFull)

    def _keep_chosen(self, request_id: bytes, fields: list[Any], stamp: int) -> None:
        self._chosen[request_id], self._chosen_at[request_id] = fields, (stamp, request_id)
        *first_use, provisional, fingerprint = fields
        row = pack(fields if any(fingerprint) else [*first_use, provisional] if provisional else first_use)
        self._change_chosen({b"result/" + request_id: row, b"stamp/" + stamp.to_bytes(8) + request_id: b""})

    def _forget_chosen(self, request_id: bytes) -> None:
        del self._chosen[request_id]
        stamp, _ = self._chosen_at.pop(request_id)
        self._change_chosen({b"result/" + request_id: None, b"stamp/" + stamp.to_bytes(8) + request_id: None})

    def _change_chosen(self, rows: Mapping[bytes, bytes | None]) -> None:
        """Write or delete rows, and keep the total of their sizes."""
        view = self._views["engine"]
        total = unpack(view.get("ring", b"total") or pack(0))
        for key, row in rows.items():
            if row is None:
                total -= len(key) + len(self.tables[RING][key])
                view.delete("ring", key)
            else:
                total += len(key) + len(row)
                view.put("ring", key, row)
        view.put("ring", b"total", pack(total))

    def _is_enabled(self, feature: str) -> bool:
        return feature in unpack(self.tables.get("cluster.facts", {}).get(b"enabled", pack([])))

    def _with_one_id(self, operations: list[bytes]) -> list[Any]:
        """Decode the operations, and split those with an id per command if an earlier entry has enabled that.

        Each ends with its fingerprint, and the ids of the calls whose errors its caller has caught. The fingerprint is
        None unless the id is chosen, and zeros if it came without one.
        """
        found = []
        for packed in operations:
            machine, ids, submit_index, commands, *fingerprints = unpack(packed)
            if fingerprints and not self._confinement.has_consistent_results:
                continue
            handled = fingerprints[1] if len(fingerprints) == 2 else b""
            if len(fingerprints) == 2 and not self._confinement.has_strict_guarantees:
                continue
            caught = [handled[at : at + 16] for at in range(0, len(handled), 16)]
            if len(ids) > 16 and not self._is_enabled("raftcluster.id-per-command"):
                continue
            is_chosen = packed[0] == 0xDC and self.has_safe_defaults
            for n, part in enumerate([commands] if len(ids) == 16 else [[each] for each in commands]):
                fingerprint = fingerprints[0][9 * n :][:9] if fingerprints else bytes(9)
                request_id = ids[16 * n :][:16]
                found.append((machine, request_id, submit_index, part, fingerprint if is_chosen else None, caught))
        return found

    def _operation(self, name: str, command: Value, stamp: int) -> tuple[list[Any], int]:
        view = self._views[name]
        try:
            result = [DONE, self._machines[name].apply(command, view, stamp)]
        except REFUSALS as error:
            self._refusals.append(error)
            view.rollback()
            return [REJECTED, error.code, error.message, error.subject, error.remedy], 0
        except Exception as error:  # noqa: BLE001 - any failure of a machine is a result
            view.rollback()
            return [FAILED, type(error).__name__], 0
        return result, view.commit()

    def _remember(self, index: int, new: list[tuple[bytes, list[list[Any]]]]) -> int:
        """Store an entry's results as one row, and evict the oldest rows while the ring is over capacity."""
        view = self._views["engine"]
        rows = [(request_id, len(results), pack(results)) for request_id, results in new]
        view.put("ring", index.to_bytes(8, "big"), pack(rows))
        self._kept.append((index, [request_id for request_id, _ in new]))
        while sum(map(len, self._recent.values())) > self._capacity and len(self._kept) > 1:
            oldest, request_ids = self._kept.pop(0)
            for request_id in request_ids:
                self._recent.pop(request_id, None)
            view.delete("ring", oldest.to_bytes(8, "big"))
            self._floor = oldest + 1
            view.put("ring", b"floor", pack(self._floor))
        return view.commit()


def membership_change(command: bytes) -> tuple[str, str] | None:
    """(action, node) of a membership entry."""
    if command[:1] != b"\x02":
        return None
    try:
        action, node = codec.unpack(command[1:])
    except FrameError, ValueError, TypeError:
        return None
    return action, node
