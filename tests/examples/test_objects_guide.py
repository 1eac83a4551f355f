"""The programs of docs/python/tutorial.md and of the pages on objects run as printed, and do what the pages say.

tests/e2e/test_python_tutorial.py runs the tutorial's installation and its three hosts, and test_queue_guide.py runs the
page on queues.
"""

from __future__ import annotations

import asyncio
import inspect
import re
import subprocess
import sys
import textwrap
import uuid
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path
from types import ModuleType
from typing import Any

import pytest

import raftcluster
from raftcluster.objects import Dict, Queue, RateExceeded, RateLimit, Table, command, named, rows
from raftcluster.testing import Cluster
from tests.objects.hosts import ObjectHost
from tests.support import checkout, python_pages
from tests.support.children import Child
from tests.support.helpers import eventually, free_ports
from tests.support.python_pages import (
    APP_OPTION,
    DIALOGUE,
    HOST,
    IN_TERMINALS,
    LIMITS,
    MAKE_SECRET,
    PYTEST,
    STATUS,
    TEST,
)
from tests.support.terminals import Terminals

SECONDS = 60.0

Load = Callable[[str], ModuleType]


def run(source: str, module: ModuleType) -> None:
    exec(compile(source, module.__name__, "exec", dont_inherit=True), vars(module))  # noqa: S102 - it is ours


@pytest.fixture
def limits(monkeypatch: pytest.MonkeyPatch) -> ModuleType:
    """The tutorial's `limits.py`, which the other pages can import."""
    module = ModuleType("limits")
    monkeypatch.setitem(sys.modules, "limits", module)
    run(LIMITS, module)
    return module


@pytest.fixture
def load(limits: ModuleType, monkeypatch: pytest.MonkeyPatch) -> Load:
    """Return a function that runs those blocks of a page that need no node, in a module of the page's own."""

    def load_page(name: str) -> ModuleType:
        page = ModuleType(f"page {name}")
        monkeypatch.setitem(sys.modules, page.__name__, page)
        for source in python_pages.blocks(name):
            if not needs_node(source):
                run(source, page)
        return page

    return load_page


def needs_node(source: str) -> bool:
    return "(node)" in source or "node.lease" in source


def finish(page: ModuleType, node: Any) -> None:
    """Run the remaining blocks of a loaded page with this node."""
    page.node = node
    for source in filter(needs_node, python_pages.blocks(page.__name__.removeprefix("page "))):
        run(source, page)


@pytest.fixture
def start(real_nodes: None) -> Iterator[Callable[..., Cluster]]:
    """Return a function that starts one real node. Classes without a file cannot be replayed in another process."""
    with ExitStack() as stack:
        yield lambda *machines: stack.enter_context(Cluster(1, *machines, mail=False, replay=False))


@pytest.mark.nightly
@pytest.mark.slow
def test_tutorial_test_file_passes(tmp_path: Path) -> None:
    (tmp_path / "limits.py").write_text(LIMITS)
    (tmp_path / "test_limits.py").write_text(TEST)
    (tmp_path / ".venv").symlink_to(sys.prefix)
    done = subprocess.run(["sh", "-c", PYTEST], cwd=tmp_path, capture_output=True, text=True, timeout=120, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    assert "1 passed" in done.stdout


def ask(terminal: Child, line: str) -> str:
    terminal.tell(line)
    return terminal.line(SECONDS)


@pytest.mark.slow
def test_three_node_tutorial_prints_the_documented_output(tmp_path: Path, limits: ModuleType) -> None:
    host = HOST
    for number, port in enumerate(free_ports(3), start=1):
        host = host.replace(f":977{number}", f":{port}")
    (tmp_path / "host.py").write_text(host)
    (tmp_path / "limits.py").write_text(LIMITS)
    subprocess.run(["sh", "-c", MAKE_SECRET], cwd=tmp_path, check=True)

    with Terminals(tmp_path) as terminals:
        first, second, third = hosts = [terminals.start(command) for command in IN_TERMINALS]
        assert [each.line(SECONDS) for each in hosts] == ["ready"] * 3
        for terminal, (typed, answer) in zip(hosts, DIALOGUE, strict=True):
            assert ask(terminal, typed) == answer
        eventually(lambda: len(raftcluster.Client(tmp_path / "mx1/control.sock").status()["voters"]) == 3)
        assert "mx3" in terminals.run(STATUS).stdout

        first.kill()
        assert ask(second, "anna 4") == "6"
        first = terminals.start(IN_TERMINALS[0])
        assert first.line(SECONDS) == "ready"
        assert ask(first, "anna 1") == "5"

        third.process.stdin.close()  # This is Ctrl-D.
        assert third.process.wait(SECONDS) == 0
        terminals.start(f"raftcluster -C mx3 serve {APP_OPTION} --workers mx3/workers.sock")
        with raftcluster.Worker(tmp_path / "mx3/workers.sock") as worker:
            assert limits.Limits(worker, deadline=SECONDS).take("anna", 2) == 3
        assert ask(first, "anna 0") == "3"


@pytest.mark.slow
def test_pytest_fixture_in_the_testing_guide_starts_a_cluster(raft_cluster: Callable[..., Cluster]) -> None:
    page = ModuleType("testing")
    page.raft_cluster = raft_cluster
    [line] = re.findall(r"`(cluster = raft_cluster.*?)`", python_pages.text("testing"))
    run(f"{python_pages.blocks('testing')[0]}\n{line}", page)
    assert page.Visits(page.cluster[2], deadline=SECONDS).add(5) == 5


def test_built_in_object_examples_give_the_documented_results(load: Load, start: Callable[..., Cluster]) -> None:
    page = load("ready-made")
    node = start(page.Users, page.Blocked, page.Visits, page.Recipients, page.Jobs, page.Errors)[0]
    finish(page, node)
    assert page.quota == 100
    assert page.users.table.expires("guest") is not None
    assert page.first == "192.0.2.1"
    assert list(page.blocked) == ["192.0.2.2", "192.0.2.7"]
    assert page.count == 1
    assert page.visits.get("/about") == 1000
    assert page.left == 97
    assert len(page.Jobs(node)) == 0
    assert len(page.Errors(node)) == 0


def test_two_rate_limiters_have_independent_counters(load: Load, start: Callable[..., Cluster]) -> None:
    """The page refers to the example in the docstring of `RateLimit`."""
    page = load("ready-made")
    page.command = command
    example = inspect.cleandoc(RateLimit.__doc__)
    run(textwrap.dedent(example[example.index("    class Messages") :]), page)
    cluster = start(page.Messages)
    messages = page.Messages(cluster[0])
    for _ in range(5):
        for _ in range(5):
            messages.send("anna")
        with pytest.raises(RateExceeded, match="5 in 60 s"):
            messages.send("anna")
        cluster.advance(62)
    assert messages.take("anna", 75, limit=100, seconds=3600) == 0
    with pytest.raises(RateExceeded, match="100 in 3600 s"):
        messages.send("anna")
    assert messages.used("anna", 60) == 0


def test_mailbox_example_keeps_a_total_for_each_user(load: Load) -> None:
    page = load("tables")
    mailboxes = page.Mailboxes(ObjectHost(page.Mailboxes))
    assert mailboxes.deliver("anna", 3) != mailboxes.deliver("anna", 4)
    assert mailboxes.total("anna") == 7
    assert mailboxes.total("ann") == 0


def test_sales_example_keeps_a_running_total(load: Load) -> None:
    page = load("tables")
    sales = page.Sales(ObjectHost(page.Sales))
    assert [sales.sell(3), sales.sell(4)] == [3, 7]


def test_index_example_finds_orders_by_customer(load: Load) -> None:
    page = load("tables")
    orders = page.Orders(ObjectHost(page.Orders))
    for order, customer in ((1, "anna"), (2, "ann"), (3, "anna"), (4, "anna"), (3, "ben")):
        orders.put(order, customer)
    orders.delete(4)
    assert [orders.of(each) for each in ("ann", "anna", "ben")] == [[2], [1], [3]]


def test_command_examples_give_the_documented_results(
    load: Load, limits: ModuleType, start: Callable[..., Cluster]
) -> None:
    page = load("commands")
    node = start(page.Seats, limits.Limits)[0]
    seats = page.Seats(node)
    seats.book(7, "anna")
    with pytest.raises(raftcluster.Rejected, match="seat 7 is taken"):
        seats.book(7, "ben")
    assert seats.free([6, 7, 8]) == [6, 8]

    finish(page, node)
    assert page.left == 90
    with raftcluster.once(page.request):
        assert limits.Limits(node).take("ben", 70) == 90
    assert limits.Limits(node).sent["ben"] == 10

    class LosesTheFirstAnswer:
        attempts = 0

        def take(self, user: str, count: int) -> int:
            left: int = limits.Limits(node).take(user, count)
            self.attempts += 1
            if self.attempts == 1:
                raise raftcluster.OutcomeUnknown("the answer was lost", subject="cluster")
            return left

    assert page.take_with_retries(LosesTheFirstAnswer(), uuid.uuid4(), "carla", 10) == 90
    assert limits.Limits(node).sent["carla"] == 10


@pytest.mark.slow
def test_seat_example_answers_permanently_only_to_its_own_error(load: Load, start: Callable[..., Cluster]) -> None:
    page = load("commands")
    cluster = start(page.Seats)
    with raftcluster.Worker(cluster.worker(0).path, patience=0) as worker:
        seats = page.Seats(worker, deadline=SECONDS)
        assert page.reply(seats, 7, "anna").startswith("250")
        assert page.reply(seats, 7, "ben").startswith("550")
        assert page.reply(page.Seats(cluster[0]), 7, "ben").startswith("550")
        with pytest.raises(page.SeatTaken):
            asyncio.run(seats.book.acall(7, "ben"))

        cluster.stop(0)
        eventually(lambda: is_not_running(lambda: seats.free([8])))
        assert page.reply(seats, 8, "ben").startswith("451")


def is_not_running(call: Callable[[], object]) -> bool:
    try:
        call()
    except raftcluster.RaftclusterError as error:
        return isinstance(error, raftcluster.NotRunning)
    return False


def test_batch_example_returns_a_result_or_error_per_call(
    load: Load, limits: ModuleType, start: Callable[..., Cluster]
) -> None:
    page = load("batches")
    finish(page, start(limits.Limits)[0])
    assert page.outcomes == [40, *page.refused, 95]
    assert [type(each) for each in page.refused] == [limits.OverLimit]


def test_watch_example_resumes_after_the_last_change(
    load: Load, start: Callable[..., Cluster], capsys: pytest.CaptureFixture[str]
) -> None:
    page = load("watching")
    finish(page, start(page.Prices)[0])
    assert capsys.readouterr().out == "tea 3 False\ncoffee\n"


def test_watch_example_resyncs_after_falling_behind(load: Load, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(rows, "OBJECT_CHANGES", 2)
    page = load("watching")
    prices = page.Prices(ObjectHost(page.Prices))
    prices["tea"] = 3
    copies = page.follow(prices)
    assert next(copies) == {"tea": 3}
    del prices["tea"]
    assert next(copies) == {}
    prices.update({"a": 1, "b": 2, "c": 3})
    assert next(copies) == {"a": 1, "b": 2, "c": 3}
    prices["a"] = 0
    assert next(copies) == {"a": 0, "b": 2, "c": 3}
    copies.close()


def test_asyncio_examples_run_successfully(
    load: Load, limits: ModuleType, start: Callable[..., Cluster], capsys: pytest.CaptureFixture[str]
) -> None:
    page = load("asyncio")
    kind = named(Queue[str], "jobs")
    node = start(limits.Limits, kind)[0]
    finish(page, node)

    async def take_and_read() -> int:
        handle = limits.Limits(node)
        await handle.atake("dora", 1)
        await handle.take.acall("dora", 1)
        return await handle.sent.aget("dora")

    assert asyncio.run(take_and_read()) == 2

    jobs = kind(node)
    jobs.put("scan")

    async def scan_one() -> None:
        task = asyncio.create_task(page.scan_all(jobs))
        await asyncio.to_thread(eventually, lambda: len(jobs) == 0)
        task.cancel()

    asyncio.run(scan_one())
    assert capsys.readouterr().out == "scan\n"


@pytest.mark.slow
def test_migrated_classes_read_rows_written_by_the_previous_version(
    load: Load, limits: ModuleType, start: Callable[..., Cluster]
) -> None:
    old = load("ready-made")
    page = load("changing-a-class")
    cluster = start(limits.Limits, old.Users, old.Jobs)
    limits.Limits(cluster[0]).take("ben", 10)
    old.Users(cluster[0])["anna"] = old.User("Anna", quota=7)
    old.Jobs(cluster[0]).put("scan")

    cluster.stop(0)
    users = raftcluster.Migration(old=old.Users(), new=page.Users2())
    jobs = raftcluster.Migration(old=old.Jobs(), new=page.Jobs2())
    node = cluster.start(0, *page.machines, users, jobs)
    eventually(lambda: all(node.schemas()[name] == 2 for name in ("limits", "users", "jobs")))
    assert page.Limits2(node).take("ben", 5) == 85
    assert page.Limits2(node).sent["ben"] == page.Usage(15, messages=2)
    assert page.Users2(node)["anna"] == page.User2(limit=7)
    assert page.Jobs2(node).take().item == ["scan"]


def assert_not_enabled(write: Callable[[], object]) -> None:
    with pytest.raises(raftcluster.TryAgain) as refusal:
        write()
    assert refusal.value.code == "not-enabled"


@pytest.mark.slow
@pytest.mark.usefixtures("real_nodes")
def test_added_argument_is_refused_until_the_switch(load: Load, limits: ModuleType) -> None:
    page = load("changing-a-class")
    reference = (checkout.ROOT / "docs/reference/classes.md").read_text()
    accepted, refused = re.findall(r"^Limits2\(node\).*", reference, re.MULTILINE)
    with Cluster(3, limits.Limits, mail=False, replay=False) as cluster:

        def upgrade(number: int) -> None:
            cluster.stop(number)
            page.node = cluster.start(number, raftcluster.Migration(old=limits.Limits(), new=page.Limits2()))

        upgrade(0)
        run(accepted, page)
        assert_not_enabled(lambda: run(refused, page))

        upgrade(1)
        upgrade(2)
        eventually(lambda: page.node.schemas()["limits"] == 2)
        run(accepted, page)
        run(refused, page)
        assert page.Limits2(page.node).sent["anna"].recipients == 15


@pytest.mark.slow
@pytest.mark.usefixtures("real_nodes")
def test_field_type_can_be_changed_in_a_rolling_upgrade(load: Load) -> None:
    """This follows the page's three steps, and checks each cell of its table."""
    page = load("changing-a-class")
    finish(page, None)
    old_value = page.Contact("a@example.org", "x,y")
    new_value = page.Contact2("a@example.org", ["x", "y"])

    with Cluster(3, page.Contacts, mail=False, replay=False) as cluster:

        def restart(number: int, machine: object) -> None:
            cluster.stop(number)
            cluster.start(number, machine)

        for number in (0, 1):
            restart(number, raftcluster.Migration(old=page.Contacts(), new=page.Contacts2()))
        old = page.Contacts(cluster[0], deadline=SECONDS)
        new = page.Contacts2(cluster[0], deadline=SECONDS)
        old.update(dict.fromkeys("abcd", old_value))
        assert new["a"] == new_value
        assert_not_enabled(lambda: new.set("refused", new_value))
        assert old.pop("a") == old_value
        assert_not_enabled(lambda: new.pop("b"))
        assert new.delete("b")
        old["before"] = old_value
        assert page.Contacts(cluster[2], deadline=SECONDS)["before"] == old_value

        restart(2, page.contacts_migration)
        eventually(lambda: all(cluster[number].schemas()["contacts"] == 2 for number in range(3)))
        assert new.pop("c") == new_value
        new["after"] = new_value
        assert_not_enabled(lambda: old.set("refused", old_value))
        assert old["before"] == old_value
        with pytest.raises(raftcluster.Rejected, match="from version 2"):
            old["after"]
        assert_not_enabled(lambda: old.pop("d"))
        assert old.delete("d")

        restart(1, page.Contacts2())
        contacts = page.Contacts2(cluster[1], deadline=SECONDS)
        assert dict(contacts.items()) == {"after": new_value, "before": new_value}


def test_dict_migrated_to_a_new_key_type_starts_empty(start: Callable[..., Cluster]) -> None:
    class Names(Dict[str, str], name="names"): ...

    class Names2(Dict[int, str], name="names", version=2, dropped=["table"]):
        table = Table(str, key=int, stored_as="table2")

    cluster = start(Names)
    Names(cluster[0])["a"] = "Anna"
    cluster.stop(0)
    node = cluster.start(0, raftcluster.Migration(old=Names(), new=Names2()))
    eventually(lambda: node.schemas()["names"] == 2)
    Names2(node)[1] = "Ben"
    assert dict(Names2(node).items()) == {1: "Ben"}
