"""The programs of the pages on objects and on errors in docs/python/ run as printed, and do what the pages say.

test_queue_guide.py runs the programs about queues.
"""

import inspect
import re
import sys
import textwrap
import uuid
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from types import ModuleType
from typing import Any

import pytest

import raftcluster
from raftcluster.objects import Dict, RateExceeded, RateLimit, Table, command, rows
from raftcluster.testing import Cluster
from tests.objects.hosts import ObjectHost
from tests.support import python_pages
from tests.support.helpers import eventually
from tests.support.python_pages import LIMITS, PRODUCT_FILES

SECONDS = 60.0

Load = Callable[[str], ModuleType]


def run(source: str, module: ModuleType) -> None:
    exec(compile(source, module.__name__, "exec", dont_inherit=True), vars(module))  # noqa: S102 - it is ours


@pytest.fixture
def limits(monkeypatch: pytest.MonkeyPatch) -> ModuleType:
    """The manual's `limits.py`, which the other pages can import."""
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
    return "(node)" in source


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


@pytest.fixture
def errors(load: Load, monkeypatch: pytest.MonkeyPatch) -> ModuleType:
    """The page on errors, which imports the tutorial's `shared.py`."""
    shared = ModuleType("shared")
    monkeypatch.setitem(sys.modules, "shared", shared)
    run(PRODUCT_FILES["shared.py"], shared)
    return load("errors")


def test_first_class_refuses_a_user_over_the_limit_for_an_hour(limits: ModuleType) -> None:
    host = ObjectHost(limits.Limits)
    assert limits.Limits(host).take("anna", 60) == 40
    with pytest.raises(limits.OverLimit):
        limits.Limits(host).take("anna", 60)
    host.advance(3600)
    assert limits.Limits(host).take("anna", 60) == 40


@pytest.mark.slow
def test_pytest_fixture_in_the_testing_guide_starts_a_cluster(raft_cluster: Callable[..., Cluster]) -> None:
    page = ModuleType("testing")
    page.raft_cluster = raft_cluster
    [line] = re.findall(r"`(cluster = raft_cluster.*?)`", python_pages.text("testing"))
    run(f"{python_pages.blocks('testing')[0]}\n{line}", page)
    assert page.Visits(page.cluster[2], deadline=SECONDS).add(5) == 5


def test_built_in_object_examples_give_the_documented_results(load: Load, start: Callable[..., Cluster]) -> None:
    page = load("ready-made")
    node = start(page.Users, page.Blocked, page.Visits, page.Recipients)[0]
    finish(page, node)
    assert page.quota == 100
    assert page.users.table.expires("guest") is not None
    assert page.first == "192.0.2.1"
    assert list(page.blocked) == ["192.0.2.2", "192.0.2.7"]
    assert page.count == 1
    assert page.visits.get("/about") == 1000
    assert page.left == 97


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


def test_index_example_finds_orders_by_customer(load: Load) -> None:
    page = load("tables")
    orders = page.Orders(ObjectHost(page.Orders))
    for order, customer in ((1, "anna"), (2, "ann"), (3, "anna"), (4, "anna"), (3, "ben")):
        orders.put(order, customer)
    orders.delete(4)
    assert [orders.of(each) for each in ("ann", "anna", "ben")] == [[2], [1], [3]]


@pytest.mark.slow
def test_retry_example_counts_once_if_an_answer_is_lost(errors: ModuleType, start: Callable[..., Cluster]) -> None:
    recipients = errors.Recipients(start(errors.Recipients)[0], deadline=SECONDS)

    class LosesTheFirstAnswer:
        attempts = 0

        def take(self, user: str, **window: int) -> int:
            left: int = recipients.take(user, **window)
            self.attempts += 1
            if self.attempts == 1:
                raise raftcluster.OutcomeUnknown("the answer was lost", subject="cluster")
            return left

    assert errors.take_with_retries(LosesTheFirstAnswer(), uuid.uuid4(), "carla") == 99
    assert recipients.used("carla", 3600) == 1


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


@pytest.mark.slow
def test_migrated_classes_read_rows_written_by_the_previous_version(
    load: Load, limits: ModuleType, start: Callable[..., Cluster]
) -> None:
    old = load("ready-made")
    run(python_pages.blocks("queue")[0], old)
    page = load("changing-a-class")
    cluster = start(limits.Limits, old.Users, old.Scans)
    limits.Limits(cluster[0]).take("ben", 10)
    old.Users(cluster[0])["anna"] = old.User("Anna", quota=7)
    old.Scans(cluster[0]).put("scan")

    cluster.stop(0)
    users = raftcluster.Migration(old=old.Users(), new=page.Users2())
    jobs = raftcluster.Migration(old=old.Scans(), new=page.Scans2())
    node = cluster.start(0, *page.machines, users, jobs)
    eventually(lambda: all(node.schemas()[name] == 2 for name in ("limits", "users", "scans")))
    assert page.Limits2(node).take("ben", 5) == 85
    assert page.Limits2(node).sent["ben"] == page.Usage(15, messages=2)
    assert page.Users2(node)["anna"] == page.User2(limit=7)
    assert page.Scans2(node).take().item == ["scan"]


def assert_not_enabled(write: Callable[[], object]) -> None:
    with pytest.raises(raftcluster.TryAgain) as refusal:
        write()
    assert refusal.value.code == "not-enabled"


@pytest.mark.slow
@pytest.mark.usefixtures("real_nodes")
def test_added_argument_is_refused_until_the_switch(load: Load, limits: ModuleType) -> None:
    page = load("changing-a-class")
    accepted, refused = re.findall(r"^Limits2\(node\).*", python_pages.text("changing-a-class"), re.MULTILINE)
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
    """This follows the page's three steps, and checks which class can make which call."""
    page = load("changing-a-class")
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
        assert new.pop("b") == new_value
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
