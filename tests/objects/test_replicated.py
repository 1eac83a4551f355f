"""Commands, reads and tables of a replicated class, on one host in memory."""

import asyncio
from dataclasses import dataclass

import pytest
from hypothesis import given
from hypothesis import strategies as st

from raftcluster import Rejected, StateMachine, Unavailable, once
from raftcluster.errors import TryAgain
from raftcluster.internal import limits
from raftcluster.objects import Change, FellBehind, NoSuchKey, Replicated, Table, command, read
from raftcluster.objects import rows as objects_rows
from tests.objects.hosts import ObjectHost, handle


class Overdrawn(Rejected):
    code = "overdrawn"

    def __init__(self, account: str) -> None:
        super().__init__(f"{account} has too little", subject=account, remedy="pay in")


class Bank(Replicated, name="bank"):
    errors = (Overdrawn,)
    balances = Table(int, key=str)

    @command
    def add(self, account: str, amount: int = 1, *, ttl: float | None = None) -> int:
        self.balances.set(account, self.balances.get(account, 0) + amount, ttl=ttl)
        if self.balances.get(account, 0) < 0:
            raise Overdrawn(account)
        return self.balances.get(account, 0)

    @command
    def transfer(self, source: str, target: str, amount: int) -> tuple[int, int]:
        gained = self.add(target, amount)
        return self.add(source, -amount), gained

    @command
    def transfer_or_fine(self, source: str, target: str, amount: int) -> None:
        try:
            self.transfer(source, target, amount)
        except Overdrawn:
            self.add("fines")

    @command
    def close(self, account: str) -> None:
        del self.balances[account]

    @command
    def draw(self) -> tuple[float, int, str, float]:
        return self.random.random(), self.random.randint(1, 10**9), self.random.choice("abc"), self.now

    @command
    def wrong_result(self) -> int:
        self.add("anna")
        return "one"

    @read
    def total(self) -> int:
        return sum(self.balances.values())

    @read
    def writes(self) -> int:
        return self.add("anna")

    @command
    def remembers(self) -> None:
        self.count = 1


def test_replicated_class_implements_the_state_machine_protocol():
    assert isinstance(Bank(), StateMachine)
    assert (Bank().name, Bank().schema) == ("bank", 1)


def test_command_that_raises_is_rolled_back():
    bank, _ = handle(Bank)
    bank.add("anna", 5)
    assert bank.transfer("anna", target="ben", amount=2) == (3, 2)
    with pytest.raises(Overdrawn, match=r"anna has too little \(pay in\)"):
        bank.transfer("anna", "ben", 4)
    assert dict(bank.balances.items()) == {"anna": 3, "ben": 2}
    assert bank.total() == 5


def test_failed_nested_command_is_rolled_back():
    bank, _ = handle(Bank)
    bank.transfer_or_fine("anna", "ben", 4)
    assert (dict(bank.balances.items()), len(bank.balances)) == ({"fines": 1}, 1)


def test_commands_and_reads_can_be_awaited():
    bank, _ = handle(Bank)

    async def use():
        assert await asyncio.gather(bank.add.acall("anna"), bank.add.acall("anna", 2)) == [1, 3]
        with pytest.raises(Overdrawn):
            await bank.add.acall("anna", -4)
        items = [each async for each in bank.balances.aitems()]
        return await bank.total.acall(), await bank.balances.aget("ben", 0), await bank.balances.alen(), items

    assert asyncio.run(use()) == (3, 0, 1, [("anna", 3)])


def test_submit_passes_the_typed_result_or_error_to_its_callback():
    bank, host = handle(Bank)
    outcomes = []

    def on_result(result, error):
        outcomes.append((result, type(error) if error else None))

    bank.add.submit(on_result, "anna", amount=5)
    bank.transfer.submit(on_result, "anna", "ben", 2)
    bank.add.submit(on_result, "anna", -4)
    host.failure = Unavailable("no quorum")
    bank.add.submit(on_result, "anna")
    assert outcomes == [(5, None), ((3, 2), None), (None, Overdrawn), (None, Unavailable)]
    with pytest.raises(Rejected, match="account: int where str"):
        bank.add.submit(on_result, 1)
    with pytest.raises(Rejected, match="total is a read"):
        bank.total.submit(on_result)


def test_submitting_twice_with_the_same_request_id_applies_the_command_once():
    bank, _ = handle(Bank)
    results = []
    for _ in range(2):
        with once(bytes(16)):
            bank.add.submit(lambda result, error: results.append(result), "anna")
    assert results == [1, 1]


def test_row_with_an_extended_ttl_survives_its_original_expiry():
    bank, host = handle(Bank)
    bank.add("anna", ttl=10)
    index = host.stored("bank", "expiry")
    bank.add("anna", ttl=100)
    assert host.stored("bank", "expiry") == index
    host.advance(50)
    assert len(bank.balances) == 1
    host.sweep()
    assert (bank.balances["anna"], len(bank.balances), len(host.stored("bank", "expiry"))) == (2, 1, 1)
    bank.add("anna", ttl=1)
    host.advance(1)
    assert len(bank.balances) == 0
    host.sweep()
    assert host.stored("bank", "rows") == host.stored("bank", "expiry") == []


def test_missing_key_raises_key_error():
    bank, _ = handle(Bank)
    with pytest.raises(KeyError, match="balances has no key 'anna'"):
        bank.balances["anna"]
    with pytest.raises(NoSuchKey):
        bank.close("anna")


def test_random_numbers_and_time_in_commands_depend_only_on_the_log():
    (first, host), (second, _) = handle(Bank), handle(Bank)
    draws = [first.draw() for _ in range(3)]
    assert draws == [second.draw() for _ in range(3)]
    assert len({each[0] for each in draws}) == 3
    assert all(0 <= each[0] < 1 for each in draws)
    assert draws[0][3] == first.now == host.now / 1000


@pytest.mark.parametrize(
    ("mistake", "text"),
    [
        (lambda bank: bank.add("anna", "5"), "bank.add: amount: str where int is expected"),
        (lambda bank: bank.add("a" * 600), "longer than 493 bytes"),
        (lambda bank: bank.add("anna", ttl=float("nan")), "ttl=nan is invalid"),
        (lambda bank: bank.balances.get(5), "a key of balances: int where str"),
        (lambda bank: bank.balances.set("anna", 1), "only a command may do.*@command"),
        (lambda bank: bank.writes(), "only a command may do"),
        (lambda bank: bank.random, "only a command may do"),
        (lambda bank: bank.remembers(), "Bank.count would not be replicated.*Table"),
        (lambda bank: Bank().add("anna"), r"Bank\(node\)"),
        (lambda bank: Bank("/run/node.sock"), "give a Node or a Worker"),
        (lambda bank: Bank(consistency="strong"), "linearizable"),
        (lambda bank: Replicated(), "has no name"),
    ],
)
def test_invalid_call_is_rejected_with_a_helpful_message(mistake, text):
    bank, _ = handle(Bank)
    with pytest.raises(Rejected, match=text):
        mistake(bank)
    assert len(bank.balances) == 0


@pytest.mark.parametrize("call", [(), ("a", 1, 2), ("a", 1, {"amount": 1}), ("a", {"amuont": 1})])
def test_wrong_arguments_raise_type_error(call):
    named = call[-1] if call and isinstance(call[-1], dict) else {}
    with pytest.raises(TypeError):
        handle(Bank)[0].add(*call[: len(call) - bool(named)], **named)


@pytest.mark.parametrize("command", [None, [], [".announce", 1]])
def test_malformed_command_is_rejected(command):
    with pytest.raises(Rejected, match="malformed"):
        ObjectHost(Bank).propose("bank", command)


@pytest.mark.parametrize("command", [["add", []], ["add", {"account": 1}], ["total", {}]])
def test_command_with_other_arguments_is_taken_for_a_call_of_another_version(command):
    with pytest.raises(TryAgain):
        ObjectHost(Bank).propose("bank", command)


def test_return_type_error_includes_the_command_name():
    with pytest.raises(TypeError, match=r"the result of bank\.wrong_result: str where int"):
        handle(Bank)[0].wrong_result()


@pytest.mark.parametrize(
    ("body", "text"),
    [
        ("def __init__(self): self.count = 0", "__init__: attributes are not replicated.*Table"),
        ("counts = {}", "counts: it would not be replicated.*upper case"),
        ("@command\n async def f(self) -> None: ...", r"f: a command or read cannot be async.*acall"),
        ("@command\n def f(self, user) -> None: ...", "f: user: it has no annotation"),
        ("@command\n def f(self): ...", "f: the result: it has no annotation"),
        ("@command\n def f(self, *users: str) -> None: ...", "accept a list"),
        ("@command\n def f(self, limit: int = None) -> None: ...", "f: limit: None where int"),
        ("@read\n def f(self) -> complex: ...", "complex cannot be encoded.*dataclasses"),
        ("@command\n def apply(self) -> None: ...", "apply: .*rename it"),
        ("rows = Table()", r"rows: its types are missing.*Table\(int\)"),
        ("rows = Table(int, key=bool)", "a key cannot be bool"),
        ("rows = Table(int, upgrade={1: abs})", "raise version="),
        ("errors = (ValueError,)", "subclasses of Rejected"),
        ("errors = (type('Own', (Rejected,), {}),)", "Own has no code of its own"),
    ],
)
def test_invalid_class_is_rejected_at_definition(body, text):
    with pytest.raises(Rejected, match=f"Mine: .*{text}"):
        exec(f"class Mine(Replicated, name='mine'):\n {body}", dict(globals()))  # noqa: S102


def test_annotations_can_refer_to_function_local_classes():
    @dataclass
    class User:
        name: str

    class Users(Replicated, name="users"):
        ROLES = {"admin"}  # noqa: RUF012
        rows: Table[int, User | None] = Table()

        @command
        def add(self, user: User) -> User | None:
            self.rows[len(self.rows)] = user
            return self.rows[0]

    assert handle(Users)[0].add(User("anna")) == User("anna")


class Rows(Replicated, name="rows"):
    rows = Table(bytes)
    other = Table(bytes)

    @command
    def put(self, keys: list[tuple[str, int] | str | int], ttl: float | None = None, size: int = 0) -> None:
        for key in keys:
            self.rows.set(key, bytes(size), ttl=ttl)
            self.other.set(key, b"", ttl=ttl)

    @command
    def delete(self, key: int) -> bool:
        return self.rows.delete(key)


@pytest.mark.slow
def test_iteration_returns_all_keys_in_a_prefix_or_range():
    rows, _ = handle(Rows)
    rows.put([("anna", number) for number in range(-5, 2500)] + [("annabel", 1), "anna", "annabel", "ben", 7])
    assert list(rows.rows.keys(("anna",))) == [("anna", number) for number in range(-5, 2500)]
    assert list(rows.rows.keys(("anna",), start=("anna", 9), stop=("anna", 11))) == [("anna", 9), ("anna", 10)]
    assert list(rows.rows.keys("anna")) == ["anna", "annabel"]
    assert list(rows.rows.keys(stop="b")) == [7, "anna", "annabel"]
    assert len(list(rows.rows)) == len(rows.rows) == 2510


def test_page_of_large_rows_fits_in_one_frame():
    rows, host = handle(Rows)
    rows.put(list(range(40)), size=limits.OBJECT_ROW_BYTES - 5)
    page, _ = host._objects.read("rows", 1, [".page", [b"rows\0", b"rows\1", 1000]])
    assert sum(len(row) for _, row in page) < limits.WORKER_FRAME_BYTES
    assert list(rows.rows) == list(range(40))
    with pytest.raises(Rejected, match="several rows"):
        rows.put([1], size=limits.OBJECT_ROW_BYTES)


def test_expired_rows_are_hidden_before_they_are_deleted():
    rows, host = handle(Rows)
    rows.put(list(range(1500)), ttl=60)
    rows.put([0])
    assert (rows.rows.expires(0), rows.rows.expires(1)) == (None, rows.now + 60)
    host.advance(59.999)
    assert len(rows.rows) == 1500
    host.advance(0.001)
    assert (len(rows.rows), list(rows.rows), 1 in rows.rows, rows.delete(1)) == (1, [0], False, False)
    host.sweep()
    assert (len(rows.rows), len(host.stored("rows", "rows")), host.stored("rows", "expiry")) == (1, 2, [])


STEPS = st.tuples(st.sampled_from(["put", "delete", "advance", "sweep"]), st.integers(0, 3), st.integers(0, 2))


@pytest.mark.slow
@given(st.lists(STEPS, max_size=30))
def test_table_behaves_like_a_dict_with_expiring_keys(steps):
    (rows, host), model = handle(Rows), {}
    for step, key, seconds in steps:
        if step == "put":
            rows.put([key], ttl=seconds or None)
            model[key] = host.now + seconds * 1000 if seconds else float("inf")
        elif step == "delete":
            assert rows.delete(key) == (model.pop(key, None) is not None)
        elif step == "advance":
            host.advance(seconds)
        else:
            host.sweep()
        model = {key: end for key, end in model.items() if end > host.now}
        assert (list(rows.rows), len(rows.rows)) == (sorted(model), len(model))


def test_watch_yields_each_change_once_and_can_be_resumed():
    bank, host = handle(Bank)
    bank.add("before")
    with bank.balances.watch() as changes:
        bank.add("anna", 5, ttl=1)
        with pytest.raises(Overdrawn):
            bank.transfer("anna", "ben", 6)
        bank.close("before")
        host.advance(1)
        host.sweep()
        seen = [next(changes) for _ in range(3)]
    assert seen == [Change(1, "anna", 5, False), Change(2, "before", None, True), Change(3, "anna", None, True)]
    assert list(changes) == []

    async def continued():
        async with bank.balances.awatch(since=2) as changes:
            return await anext(changes)

    assert asyncio.run(continued()) == seen[2]
    with pytest.raises(Rejected, match="the last one of balances is 3"):
        bank.balances.watch(since=4)


def test_watch_raises_an_error_when_it_falls_too_far_behind(monkeypatch):
    monkeypatch.setattr(objects_rows, "OBJECT_CHANGES", 5)
    rows, host = handle(Rows)
    changes = rows.rows.watch()
    rows.put(list(range(6)))
    with pytest.raises(FellBehind, match=r"the changes of rows\.rows after number 0 are"):
        next(changes)
    assert next(rows.rows.watch(since=1)).key == 1
    assert len(host.stored("rows", "changes")) == 5


def test_table_can_be_declared_with_lazily_evaluated_annotations():
    """Python 3.14 evaluates annotations at their first use, and caches them in the class. `cached` does so anywhere."""

    def cached(annotation):
        Base.cache = annotation
        return annotation

    class Base(Replicated):
        notes: cached(Table[str, str | None]) = Table()

        @command
        def write(self, key: str, note: str | None) -> None:
            self.notes[key] = note

    class Notes(Base, name="notes"): ...

    notes, _ = handle(Notes)
    notes.write("anna", None)
    assert list(notes.notes.items()) == [("anna", None)]
