"""The overlay against a dictionary: any sequence of operations, generations and installs."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from hypothesis.stateful import (
    RuleBasedStateMachine,
    initialize,
    invariant,
    precondition,
    rule,
    run_state_machine_as_test,
)

from raftcluster.errors import Rejected
from raftcluster.internal import limits
from raftcluster.internal.machines.key_ranges import GAP_ROWS
from raftcluster.storage import overlay as overlay_module
from raftcluster.storage.overlay import Overlay, TableWriter
from raftcluster.storage.ports import Row, size_of
from tests.support.memory_storage import MemoryDisk, MemoryTables

KEYS = st.integers(0, 40).map(lambda number: b"%02d" % number)
VALUES = st.integers(0, 9).map(lambda number: b"v%d" % number)
WRITES = st.lists(st.tuples(KEYS, st.none() | VALUES), max_size=30)


def rows_of(model: dict[bytes, bytes], start: bytes, stop: bytes | None, limit: int) -> list[Row]:
    return [row for row in sorted(model.items()) if row[0] >= start and (stop is None or row[0] < stop)][:limit]


class OverlayAgainstModel(RuleBasedStateMachine):
    """Writes go to the overlay and to a plain dictionary; every read must agree."""

    @initialize()
    def build(self) -> None:
        self.store = MemoryTables(MemoryDisk(), auto=False)
        self.overlay = Overlay(self.store)
        self.view = self.overlay.view("m", ["t", "other"])
        self.model: dict[bytes, bytes] = {}
        self.index = 0
        self.active: set[bytes] = set()
        self.frozen: set[bytes] = set()

    def write(self, model: dict[bytes, bytes], writes: list[tuple[bytes, bytes | None]]) -> None:
        for key, value in writes:
            if value is None:
                self.view.delete("t", key)
                model.pop(key, None)
            else:
                self.view.put("t", key, value)
                model[key] = value

    @rule(writes=WRITES)
    def operation(self, writes: list[tuple[bytes, bytes | None]]) -> None:
        self.overlay.begin()
        self.write(self.model, writes)
        self.overlay.commit()
        self.active.update(key for key, _ in writes)

    @rule(writes=WRITES, start=KEYS)
    def operation_undone(self, writes: list[tuple[bytes, bytes | None]], start: bytes) -> None:
        self.overlay.begin()
        inside = dict(self.model)
        self.write(inside, writes)
        assert self.view.scan("t", start) == rows_of(inside, start, None, 1000)
        assert self.view.scan_back("t", start, b"z", 1000) == rows_of(inside, start, None, 1000)[::-1]
        self.overlay.rollback()

    @rule(start=KEYS, stop=st.none() | KEYS, limit=st.integers(1, 20), limit_bytes=st.integers(1, 80))
    def page(self, start: bytes, stop: bytes | None, limit: int, limit_bytes: int) -> None:
        rows = rows_of(self.model, start, stop, limit)
        expected = [row for count, row in enumerate(rows) if size_of(rows[:count]) < limit_bytes]
        assert self.overlay.page("m.t", start, stop, limit, limit_bytes) == expected

    @rule(count=st.integers(1, 40))
    def remove_from_the_front(self, count: int) -> None:
        """Delete the first rows, as expiry does. The overlay's gaps optimize this pattern."""
        self.overlay.begin()
        for key, _ in self.view.scan("t", limit=count):
            self.view.delete("t", key)
            self.active.add(key)
            del self.model[key]
        self.overlay.commit()

    @rule(count=st.integers(1, 40))
    def remove_from_the_end(self, count: int) -> None:
        self.overlay.begin()
        for key, _ in self.view.scan_back("t", b"", b"z", count):
            self.view.delete("t", key)
            self.active.add(key)
            del self.model[key]
        self.overlay.commit()

    @rule(start=KEYS | st.just(b""), stop=KEYS | st.just(b"z"), limit=st.integers(0, 50))
    def scan_back(self, start: bytes, stop: bytes, limit: int) -> None:
        assert self.view.scan_back("t", start, stop, limit) == rows_of(self.model, start, stop, 1000)[::-1][:limit]

    @precondition(lambda self: not self.overlay.frozen)
    @rule()
    def freeze(self) -> None:
        self.index += 1
        self.store.checkpoint(self.overlay.freeze(self.index, b"a"), lambda result: None)
        self.frozen, self.active = self.active, set()

    @precondition(lambda self: self.overlay.frozen)
    @rule()
    def durable_and_not_released(self) -> None:
        """The store is ahead of its reader."""
        self.store.complete()

    @precondition(lambda self: self.overlay.frozen)
    @rule()
    def release(self) -> None:
        self.store.complete()
        self.overlay.release()
        self.frozen = set()

    @rule(rows=st.dictionaries(KEYS, VALUES))
    def install(self, rows: dict[bytes, bytes]) -> None:
        self.index += 1
        self.store.install(self.index, b"a", [("m.t", sorted(rows.items()))], lambda result: None)
        self.store.complete()
        self.overlay.replace()
        self.model = dict(rows)
        self.active, self.frozen = set(), set()

    @rule(start=KEYS | st.just(b""), stop=st.none() | KEYS, limit=st.integers(0, 50))
    def scan(self, start: bytes, stop: bytes | None, limit: int) -> None:
        assert self.view.scan("t", start, stop, limit) == rows_of(self.model, start, stop, limit)

    @rule(key=KEYS)
    def get(self, key: bytes) -> None:
        assert self.view.get("t", key) == self.model.get(key) == self.overlay.get("m.t", key)

    @rule(writes=WRITES)
    def image(self, writes: list[tuple[bytes, bytes | None]]) -> None:
        """An image is not affected by later writes and checkpoints."""
        before = sorted(self.model.items())
        image = self.overlay.image(self.index)
        self.operation(writes)
        if not self.overlay.frozen:
            self.freeze()
        self.release()
        assert [row for table, rows in image.chunks() for row in rows] == before

    @rule(writes=WRITES)
    def pin(self, writes: list[tuple[bytes, bytes | None]]) -> None:
        """Pinned tables are not affected by later writes, scans and checkpoints."""
        before = sorted(self.model.items())
        pinned = self.view.pin()
        self.operation(writes)
        self.scan(b"", None, 1000)
        if not self.overlay.frozen:
            self.freeze()
        self.release()
        with pinned as tables:
            assert tables.scan("t") == before

    @rule(start=KEYS, stop=KEYS, writes=WRITES)
    def pinned_scan(self, start: bytes, stop: bytes, writes: list[tuple[bytes, bytes | None]]) -> None:
        """The gaps that a pinned scan finds must not hide rows that were written in the meantime."""
        with self.view.pin() as tables:
            tables.scan("t", start, stop)
            self.operation(writes)
        self.scan(start, None, 1000)

    @rule(writes=WRITES, undone=WRITES, start=KEYS)
    def copy_returned_within_an_operation(
        self, writes: list[tuple[bytes, bytes | None]], undone: list[tuple[bytes, bytes | None]], start: bytes
    ) -> None:
        """The gaps that an operation adopts must not hide the rows that its undo brings back."""
        before = rows_of(self.model, start, None, 1000)
        with self.view.pin() as tables:
            self.operation(writes)
            assert tables.scan_back("t", start, b"z", 1000) == before[::-1]
        self.operation_undone(undone, start)
        self.scan(b"", None, 1000)

    @invariant()
    def the_other_table_is_empty(self) -> None:
        assert self.view.scan("other") == []

    @invariant()
    def keys_are_counted(self) -> None:
        assert self.overlay.keys == len(self.active) + len(self.frozen)


OverlayAgainstModel.TestCase.settings = settings(max_examples=80, stateful_step_count=40, deadline=None)
TestOverlayAgainstModel = pytest.mark.slow(OverlayAgainstModel.TestCase)


@pytest.mark.slow
@pytest.mark.parametrize("most_gaps", [2, overlay_module.MOST_GAPS])
def test_reads_match_the_model_when_every_removed_row_makes_a_gap(monkeypatch, most_gaps):
    monkeypatch.setattr(overlay_module, "GAP_ROWS", 1)
    monkeypatch.setattr(overlay_module, "MOST_GAPS", most_gaps)
    run_state_machine_as_test(OverlayAgainstModel, settings=OverlayAgainstModel.TestCase.settings)


def new_overlay() -> tuple[MemoryTables, Overlay, TableWriter]:
    store = MemoryTables(MemoryDisk(), auto=True)
    overlay = Overlay(store)
    return store, overlay, overlay.view("m", ["t"])


@pytest.mark.parametrize("kind", [bytearray, memoryview])
def test_scan_between_buffers_does_not_depend_on_checkpoints(kind):
    store, overlay, view = new_overlay()
    for key in (b"a", b"b", b"c"):
        view.put("t", key, b"")
    assert view.scan("t", kind(b"b"), kind(b"c")) == [(b"b", b"")]

    store.checkpoint(overlay.freeze(1, b"a"), lambda result: None)
    overlay.release()

    assert view.scan("t", kind(b"b"), kind(b"c")) == [(b"b", b"")]


def test_writes_made_during_a_checkpoint_stay_visible() -> None:
    store, overlay, view = new_overlay()
    view.put("t", b"a", b"1")
    view.put("t", b"b", b"1")
    overlay.commit()
    unit = overlay.freeze(7, b"anchor")
    assert (unit.index, unit.anchor, unit.changes) == (7, b"anchor", {"m.t": {b"a": b"1", b"b": b"1"}})

    # Change both rows while the checkpoint is pending.
    view.put("t", b"a", b"2")
    view.delete("t", b"b")
    overlay.commit()
    assert overlay.keys == 4
    assert view.scan("t") == [(b"a", b"2")]

    # The store gets the frozen rows, and the view still shows the newer ones.
    store.checkpoint(unit, lambda result: None)
    overlay.release()
    assert overlay.keys == 2
    assert view.scan("t") == [(b"a", b"2")]
    assert view.get("t", b"b") is None
    assert store.scan("m.t") == [(b"a", b"1"), (b"b", b"1")]


def test_checkpoint_cannot_start_during_an_operation_or_another_checkpoint() -> None:
    _, overlay, _ = new_overlay()
    overlay.begin()
    with pytest.raises(RuntimeError, match="operation is open"):
        overlay.freeze(1, b"")
    with pytest.raises(RuntimeError, match="operation is open"):
        overlay.begin()
    with pytest.raises(RuntimeError, match="operation is open"):
        overlay.replace()
    overlay.commit()
    overlay.freeze(1, b"")
    with pytest.raises(RuntimeError, match="unit is under way"):
        overlay.freeze(2, b"")


@pytest.mark.parametrize("key", [b"", b"k" * (limits.KEY_BYTES + 1), "text", bytearray(b"k"), None])
def test_keys_that_lmdb_cannot_hold_are_rejected(key: bytes) -> None:
    _, _, view = new_overlay()
    with pytest.raises(Rejected, match="a key of"):
        view.put("t", key, b"")
    with pytest.raises(Rejected, match="a key of"):
        view.delete("t", key)
    if isinstance(key, bytes):
        with pytest.raises(Rejected, match="a key of"):
            view.get("t", key)


def test_maximum_length_key_is_accepted() -> None:
    _, overlay, view = new_overlay()
    key = b"k" * limits.KEY_BYTES
    view.put("t", key, b"v")
    overlay.commit()
    assert view.get("t", key) == b"v"
    assert view.scan("t", key, key + b"\0") == [(key, b"v")]


def test_non_bytes_values_and_undeclared_tables_are_rejected() -> None:
    _, overlay, view = new_overlay()
    with pytest.raises(Rejected, match="not bytes"):
        view.put("t", b"k", "text")  # type: ignore[arg-type]
    for call in (
        lambda: view.put("x", b"k", b""),
        lambda: view.delete("x", b"k"),
        lambda: view.get("x", b"k"),
        lambda: view.scan("x"),
    ):
        with pytest.raises(Rejected, match="no table 'x'"):
            call()
    for machine, table in (("M", "t"), ("m", "t.u"), ("m", ""), ("", "t"), ("m", "é")):
        with pytest.raises(Rejected, match="no table name"):
            overlay.view(machine, [table])


def test_read_only_view_sees_writes_made_through_a_writable_view() -> None:
    _, overlay, view = new_overlay()
    reader = overlay.reader("m", ["t"])
    view.put("t", b"k", b"v")
    assert reader.get("t", b"k") == b"v"
    assert reader.scan("t") == [(b"k", b"v")]
    assert not hasattr(reader, "put")


def test_forward_scans_do_not_reread_deleted_rows() -> None:
    """With 2,000 removed rows in front, a scan asks the store once for its page, not for all that was removed."""
    store, overlay, view = new_overlay()
    for number in range(3000):
        view.put("t", b"%04d" % number, b"")
    overlay.commit()
    store.checkpoint(overlay.freeze(1, b""), lambda result: None)
    overlay.release()
    asked: list[bytes] = []
    scan = store.scan

    def counted(table: str, start: bytes = b"", stop: bytes | None = None, limit: int = 1000) -> list[Row]:
        asked.append(start)
        return scan(table, start, stop, limit)

    store.scan = counted  # type: ignore[method-assign]

    # Delete 2,000 rows from the front, one page at a time.
    for _ in range(100):
        rows = view.scan("t", stop=b"2500", limit=20)
        assert len(rows) == 20 >= GAP_ROWS
        for key, _ in rows:
            view.delete("t", key)
        overlay.commit()
    assert len(asked) <= 300
    assert view.scan("t", limit=1) == [(b"2000", b"")]

    # A new row within the deleted range must not be skipped.
    view.put("t", b"0500", b"again")
    assert view.scan("t", limit=1) == [(b"0500", b"again")]


@pytest.mark.parametrize("has_gap", [False, True])
def test_command_that_overflows_the_stack_in_a_write_is_rolled_back(has_gap):
    _, overlay, view = new_overlay()
    for number in range(GAP_ROWS if has_gap else 0):
        view.delete("t", b"a%d" % number)
    view.scan("t", b"a", b"b")
    overlay.keep()

    def write_forever(number):
        view.put("t", b"b%d" % number, b"")
        write_forever(number + 1)

    with pytest.raises(RecursionError):
        write_forever(0)
    overlay.rollback()

    assert view.scan("t") == []


@pytest.mark.parametrize("reverse", [False, True])
@pytest.mark.parametrize("kept", ["none", "first", "written again"])
def test_queues_that_share_a_table_pass_over_removed_rows_once(monkeypatch, reverse, kept):
    _, _, view = new_overlay()
    queues = {name: [name + b"%03d" % number for number in range(200)] for name in (b"a", b"b", b"c")}
    for keys in queues.values():
        if reverse:
            keys.reverse()
        for key in keys:
            view.put("t", key, b"")
        for key in keys[kept == "first" : -4]:
            view.delete("t", key)

    def heads():
        scan = view.scan_back if reverse else view.scan
        return [[key for key, _ in scan("t", name, name + b"z", 4)] for name in queues]

    heads()
    if kept == "written again":
        for keys in queues.values():
            view.put("t", keys[100], b"")
    examined = []
    value = overlay_module._Layers.value
    monkeypatch.setattr(overlay_module._Layers, "value", lambda layers, key: examined.append(key) or value(layers, key))

    front = {"none": slice(0), "first": slice(1), "written again": slice(100, 101)}[kept]
    assert heads() == [(keys[front] + keys[-4:])[:4] for keys in queues.values()]
    assert len(examined) == 4 * len(queues)


@pytest.mark.slow
@given(st.lists(st.lists(st.integers(0, 2000), max_size=60), max_size=40))
@settings(max_examples=50, deadline=None)
def test_scans_between_writes_see_every_key_in_order(batches: list[list[int]]) -> None:
    _, overlay, view = new_overlay()
    written: set[bytes] = set()
    for batch in batches:
        for number in batch:
            view.put("t", b"%04d" % number, b"")
            written.add(b"%04d" % number)
        overlay.commit()
        assert [key for key, _ in view.scan("t", limit=5000)] == sorted(written)


def test_rollback_makes_deleted_rows_visible_to_scans_again() -> None:
    _, overlay, view = new_overlay()
    rows = [(b"%04d" % number, b"v") for number in range(4 * GAP_ROWS)]
    for key, value in rows:
        view.put("t", key, value)
    overlay.commit()
    overlay.begin()
    for key, _ in rows[: 2 * GAP_ROWS]:
        view.delete("t", key)
    assert view.scan("t") == rows[2 * GAP_ROWS :] == view.scan("t")
    overlay.rollback()
    assert view.scan("t") == rows


def test_snapshot_install_discards_pending_deletions() -> None:
    store, overlay, view = new_overlay()
    rows = [(b"%04d" % number, b"v") for number in range(4 * GAP_ROWS)]
    for key, value in rows:
        view.put("t", key, value)
    for key, _ in rows[: 2 * GAP_ROWS]:
        view.delete("t", key)
    overlay.commit()
    assert view.scan("t") == rows[2 * GAP_ROWS :] == view.scan("t")
    store.install(1, b"", [("m.t", rows)], lambda result: None)
    overlay.replace()
    assert view.scan("t") == rows
    assert overlay.keys == 0


def test_backward_scans_do_not_reread_deleted_rows(monkeypatch: pytest.MonkeyPatch) -> None:
    store, overlay, view = new_overlay()
    for number in range(100):
        view.put("t", b"%02d" % number, b"")
    overlay.commit()
    store.checkpoint(overlay.freeze(1, b""), lambda result: None)
    overlay.release()

    # Delete the upper half, and scan across it once.
    for number in range(50, 100):
        view.delete("t", b"%02d" % number)
    assert view.scan_back("t", b"", b"z", 1) == [(b"49", b"")]

    # The next scan starts below the deleted range.
    stops = []
    scan_back = store.scan_back
    monkeypatch.setattr(store, "scan_back", lambda *given: stops.append(given[2]) or scan_back(*given))
    view.delete("t", b"49")
    assert view.scan_back("t", b"", b"z", 1) == [(b"48", b"")]
    assert max(stops) < b"50"
    assert view.scan("t", b"48") == [(b"48", b"")]

    # A new row within the deleted range must not be skipped.
    view.put("t", b"70", b"")
    assert view.scan_back("t", b"", b"z", 2) == [(b"70", b""), (b"48", b"")]
