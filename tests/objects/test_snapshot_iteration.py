"""In a command, an iteration yields the rows as they were when it read the first one, at any size of the table."""

import random
from contextlib import suppress
from itertools import islice

import pytest

from raftcluster import Rejected
from raftcluster.internal import limits
from raftcluster.objects import NoSuchKey, Replicated, Table, command, read, rows, table
from raftcluster.objects.catalog import ANNOUNCEMENT, Announcement
from raftcluster.objects.definition import ANNOUNCE
from raftcluster.objects.snapshots import SNAPSHOT_ITERATION, RowHistory
from tests.objects.hosts import handle
from tests.support.local_host import LocalTables

SIZES = [0, 1, 3, 4, 5, 35, 36, 37, 291, 292, 293, 549]
"""The pages of an iteration end after 4, 36, 292 and 548 rows."""


class SortedDict(dict):
    """The model of a table: a dict whose iterators sort and copy it when they are first advanced."""

    def items(self, prefix="", *, start="", stop="~", reverse=False):
        selected = [(key, value) for key, value in dict.items(self) if key.startswith(prefix) and start <= key < stop]
        yield from sorted(selected, reverse=reverse)

    def keys(self, **bounds):
        return (key for key, _ in self.items(**bounds))

    def values(self, **bounds):
        return (value for _, value in self.items(**bounds))

    def __iter__(self):
        return self.keys()

    def __reversed__(self):
        return self.keys(reverse=True)

    def set(self, key, value, ttl=None):
        self[key] = value
        if ttl == 0:
            del self[key]

    def delete(self, key):
        return self.pop(key, None) is not None

    def nested(self, work):
        before = list(self.items())
        try:
            work()
        except Rejected:
            self.clear()
            self.update(before)
            raise


class Program:
    """A seeded sequence of iterations, writes and nested commands, which runs on a table or on the model."""

    def __init__(self, target, nested, seed, size, *, keeps_abandoned=False, has_dict_methods=True):
        self.target = target
        self.nested = nested
        self.random = random.Random(seed)
        self.size = size
        self.keeps_abandoned = keeps_abandoned
        self.writes = ["assign", "set", "delete", "del"] + ["pop", "setdefault", "update"] * has_dict_methods
        self.iterators = []
        self.abandoned = []
        self.seen = []

    def run(self):
        """Return all that the program has seen, followed by the final rows."""
        for number in range(self.size):
            self.target[f"{2 * number:04}"] = number
        self.steps(40)
        return [*self.seen, *map(list, self.iterators), list(self.target.items()), len(self.target)]

    def steps(self, count):
        kinds = [self.begin, self.advance, self.write, self.abandon, self.call]
        for step in self.random.choices(kinds, [3, 6, 5, 1, 2], k=count):
            step()

    def key(self):
        """Return any key, or one next to the end of a page in either direction."""
        page_end = self.random.choice([4, 36, 292])
        row = self.random.choice([self.random.randint(0, self.size), page_end, self.size - page_end])
        return f"{max(0, 2 * row + self.random.randint(-3, 2)):04}"

    def begin(self):
        bounds = {"prefix": self.key()[:2], "start": self.key(), "stop": self.key(), "reverse": True}
        bounds = {name: value for name, value in bounds.items() if self.random.random() < 0.3}
        target = self.target
        ways = [iter(target), reversed(target), target.items(**bounds), target.keys(**bounds), target.values(**bounds)]
        self.iterators.append(self.random.choice(ways))

    def advance(self):
        if self.iterators:
            self.seen.append(list(islice(self.random.choice(self.iterators), self.random.choice([1, 1, 4, 33, 256]))))

    def abandon(self):
        if self.iterators:
            iterator = self.iterators.pop(self.random.randrange(len(self.iterators)))
            if self.keeps_abandoned:
                self.abandoned.append(iterator)

    def write(self):
        kind = self.random.choice(self.writes)
        first = int(self.key())
        for number in range(first, first + self.random.choice([1, 1, 2, 10, 80])):
            self.seen.append(self.write_row(kind, f"{number:04}", self.random.randrange(10**6)))

    def write_row(self, kind, key, value):
        match kind:
            case "assign":
                self.target[key] = value
            case "set":
                self.target.set(key, value, ttl=self.random.choice([None, 0, 60]))
            case "del":
                with suppress(KeyError):
                    del self.target[key]
            case "update":
                self.target.update(self.random.choice([dict, iter])([(key, value), (self.key(), value)]))
            case "delete":
                return self.target.delete(key)
            case _:
                return getattr(self.target, kind)(key, value)
        return None

    def call(self):
        def work():
            self.steps(5)
            if self.random.random() < 0.6:
                raise Rejected("undo the nested command")

        with suppress(Rejected):
            self.nested(work)


class Cells(Replicated, name="cells"):
    cells = Table(int)

    @command
    def run(self) -> None:
        """Run the test's function. See `Members.run`."""
        Members.work(self)

    @command
    def nested(self, work: None) -> None:
        work()  # Arguments of nested calls are not encoded, so their types are not checked.

    @read
    def default_of(self, key: str) -> int:
        return self.cells.setdefault(key, 0)


class Members:
    """The tables of `Cells` in a cluster of two, whose second member may still run release 0.7."""

    work = None

    def __init__(self, *, is_upgraded=True):
        self.machine = Cells()
        self.tables = LocalTables(self.machine.tables)
        self.machine.apply(announcement("1"), self.tables, 1000)
        self.machine.apply(announcement("2", is_upgraded=is_upgraded), self.tables, 1000)

    def run(self, work, apply=None):
        """Call `work` with the `self` of a command, and return its result."""
        results = []
        Members.work = lambda owner: results.append(work(owner))
        (apply or self.machine.apply)(["run", {}], self.tables, 1000)
        return results[0]


def announcement(node, *, is_upgraded=True):
    signatures = dict(Cells._definition.signatures)
    if not is_upgraded:
        del signatures[SNAPSHOT_ITERATION]
    return [ANNOUNCE, ANNOUNCEMENT.encode(Announcement(node, {1: signatures}, {"1": "mx1", "2": "mx2"}, 1))]


def on_table(members, seed, size, **options):
    return members.run(lambda owner: Program(owner.cells, owner.nested, seed, size, **options).run())


def on_model(seed, size, **options):
    model = SortedDict()
    return Program(model, model.nested, seed, size, **options).run()


@pytest.mark.slow
@pytest.mark.parametrize("size", SIZES)
def test_table_iteration_matches_a_sorted_dict_model(size):
    for seed in range(1000 * size, 1000 * size + 8):
        assert on_table(Members(), seed, size) == on_model(seed, size), f"seed {seed}"


@pytest.mark.slow
@pytest.mark.parametrize(("page_rows", "page_bytes"), [(1, 10**6), (7, 10**6), (256, 80)])
def test_iteration_results_are_independent_of_page_size_and_garbage_collection(monkeypatch, page_rows, page_bytes):
    monkeypatch.setattr(table, "_FIRST_PAGE_ROWS", page_rows)
    monkeypatch.setattr(limits, "OBJECT_PAGE_ROWS", page_rows)
    monkeypatch.setattr(rows, "OBJECT_PAGE_BYTES", page_bytes)
    for seed in range(8):
        assert on_table(Members(), seed, 37, keeps_abandoned=True) == on_model(seed, 37), f"seed {seed}"


def test_randomized_check_detects_a_known_iteration_bug():
    assert any(
        on_table(Members(is_upgraded=False), seed, 37, has_dict_methods=False)
        != on_model(seed, 37, has_dict_methods=False)
        for seed in range(8)
    )


def test_write_during_iteration_does_not_load_the_remaining_rows(monkeypatch):
    members = Members()
    members.run(lambda owner: owner.cells.update((number, 0) for number in range(2000)))
    scanned = []
    scan = members.tables.scan

    def counting_scan(*arguments):
        found = scan(*arguments)
        scanned.extend(found)
        return found

    def work(owner):
        keys = iter(owner.cells)
        del owner.cells[next(keys)]
        owner.cells[1500] = 1
        return next(keys)

    monkeypatch.setattr(members.tables, "scan", counting_scan)
    assert members.run(work) == 1
    assert len(scanned) == 4


def carry_over(owner):
    """Add the value of each of eight rows to the next row, and return the values."""
    for day in range(8):
        owner.cells[day] = 1
    for day, unused in owner.cells.items(stop=7):
        owner.cells[day + 1] += unused
    return list(owner.cells.values())


CARRIED_IN_0_7 = [1, 2, 2, 2, 2, 3, 2, 2]
CARRIED = [1, 2, 2, 2, 2, 2, 2, 2]


@pytest.mark.parametrize("reverse", [False, True])
def test_loop_saves_only_the_rows_that_it_has_yet_to_read(monkeypatch, reverse):
    def work(owner):
        for key in owner.cells.keys(stop=100, reverse=reverse):
            del owner.cells[key]
            owner.cells[key + 100] = 1

    members = Members()
    members.run(lambda owner: owner.cells.update(dict.fromkeys(range(100), 0)))
    saved = []
    monkeypatch.setattr(RowHistory, "save", lambda _, key, row: saved.append(key))
    members.run(work)
    assert saved == []
    assert members.run(lambda owner: list(owner.cells)) == list(range(100, 200))


def test_snapshot_iteration_is_enabled_as_soon_as_the_last_member_upgrades():
    members = Members(is_upgraded=False)
    apply = members.machine._for_operation(members.tables, 1000)
    assert members.run(carry_over, apply) == CARRIED_IN_0_7
    apply(announcement("2"), members.tables, 1000)
    assert members.run(carry_over, apply) == CARRIED


def test_follower_iterates_like_the_leader_after_installing_a_snapshot():
    leader = Members()
    follower = Members(is_upgraded=False)
    assert follower.run(carry_over) == CARRIED_IN_0_7
    follower.tables.rows = leader.tables.rows
    assert follower.run(carry_over) == CARRIED


@pytest.mark.parametrize("name", ["pop", "setdefault", "update"])
def test_dict_methods_are_unavailable_until_all_members_support_them(name):
    with pytest.raises(AttributeError, match=r"until all members run raftcluster 0\.8") as raised:
        Members(is_upgraded=False).run(lambda owner: getattr(owner.cells, name))
    assert str(raised.value) == f"'BoundTable' object has no attribute '{name}'"


def test_pop_without_a_default_raises_for_a_missing_key():
    members = Members()
    members.run(lambda owner: owner.cells.set("a", 1))
    assert members.run(lambda owner: owner.cells.pop("a")) == 1
    assert members.run(lambda owner: owner.cells.pop("a", None)) is None
    with pytest.raises(NoSuchKey):
        members.run(lambda owner: owner.cells.pop("a"))


def test_setdefault_preserves_the_ttl_unlike_update():
    def work(owner):
        owner.cells.setdefault("a", 1, ttl=10)
        owner.cells.setdefault("a", 2, ttl=20)
        assert (owner.cells["a"], owner.cells.expires("a")) == (1, owner.now + 10)
        owner.cells.update(owner.cells, ttl=30)
        assert (owner.cells["a"], owner.cells.expires("a")) == (1, owner.now + 30)

    Members().run(work)


def test_table_cannot_be_modified_outside_a_command():
    cells, _ = handle(Cells)
    for call in (lambda: cells.cells.pop("a"), lambda: cells.cells.update({}), lambda: cells.default_of("a")):
        with pytest.raises(Rejected, match="only a command may do"):
            call()
