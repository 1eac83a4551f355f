"""What differs between hosts, such as modules and the wording of exceptions, misleads neither callers nor operators."""

import errno
import importlib
import sys
import threading
from itertools import count
from pathlib import Path
from typing import Any
from zoneinfo import ZoneInfo

import pytest

import raftcluster
from raftcluster import Incomplete, OutcomeUnknown, Refusal, Rejected
from raftcluster.objects import Replicated, Table, command
from raftcluster.testing import Cluster

real_nodes = pytest.mark.usefixtures("real_nodes")


class OtherPython(threading.local):
    """Gives each node's thread an exception with a name and a text of its own."""

    numbers = count(1)

    def __init__(self) -> None:
        number = next(self.numbers)
        self.error = type(f"Error{number}", (ValueError,), {})
        self.text = "wrong " * 10 * number


PYTHON = OtherPython()


class Rules(Replicated, name="rules"):
    added = Table(int, key=int)

    @command
    def fail(self) -> None:
        raise PYTHON.error(PYTHON.text)

    @command
    def add_even(self, number: int) -> None:
        if number % 2:
            try:
                raise PYTHON.error(PYTHON.text)
            except ValueError as error:
                raise Rejected(f"not even: {error}") from None
        self.added[number] = self.added.get(number, 0) + 1

    @command
    def load(self, module: str) -> None:
        importlib.import_module(module)

    @command
    def decode(self, charset: str) -> str:
        return b"text".decode(charset)

    @command
    def find_zone(self, name: str) -> None:
        ZoneInfo(name)

    @command
    def raise_os_error(self, number: int | None) -> None:
        raise PermissionError("not the owner") if number is None else OSError(number, "on this host")


@pytest.mark.slow
@real_nodes
def test_names_and_texts_of_exceptions_do_not_make_tables_differ() -> None:
    with Cluster(2, Rules(), mail=False, replay=False) as cluster:
        rules = Rules(cluster[0])
        with pytest.raises(Refusal, match=r"Error\d+: wrong"):
            rules.fail()
        with pytest.raises(Rejected, match="not even: wrong"), raftcluster.once("chosen"):
            rules.add_even(1)
        batch = rules.add_even.batch()
        for number in range(200):
            batch.add(number)
        with pytest.raises(Incomplete, match="100 of 200"):
            batch.call()
        cluster[0].verify().check()
        assert dict(Rules(cluster[1]).added.items()) == dict.fromkeys(range(0, 200, 2), 1)


@pytest.mark.slow
@real_nodes
def test_error_that_may_be_one_hosts_gives_an_unknown_outcome_and_stops_no_node() -> None:
    with Cluster(1, Rules(), mail=False, replay=False) as cluster:
        rules = Rules(cluster[0])
        with pytest.raises(OutcomeUnknown, match="No module named 'chosen_by_a_sender'"):
            rules.load("chosen_by_a_sender")
        with pytest.raises(OutcomeUnknown):
            rules.raise_os_error(errno.EMFILE)
        batch = rules.load.batch()
        batch.add("json")
        batch.add("chosen_by_a_sender")
        with pytest.raises(OutcomeUnknown):
            batch.call()
        with pytest.raises(Refusal, match="not the owner"):
            rules.raise_os_error(None)
        with pytest.raises(OutcomeUnknown, match="unknown encoding"):
            rules.decode("mbcs")
        with pytest.raises(Refusal, match="not a text encoding"):
            rules.decode("hex")
        with pytest.raises(OutcomeUnknown, match="No time zone"):
            rules.find_zone("Europe/Atlantis")
        assert rules.decode("ascii") == "text"


SHOP = """
__lazy_modules__ = ["absent_module", "json"]
from raftcluster.objects import Replicated, command
{statement}

class Shop(Replicated, name="shop"):
    @command
    def charge(self, names: list[str]) -> list[int]:
        return [{call} for name in names]

    def on_the_callers_side(self):
        import another_absent_module
"""


def shop(folder: Path, monkeypatch: pytest.MonkeyPatch, statement: str, call: str) -> Any:
    """Import a module with the lazy import `statement`, and return its class, whose command makes the `call`."""
    (folder / "lazy_shop.py").write_text(SHOP.format(statement=statement, call=call))
    monkeypatch.syspath_prepend(folder)
    module = importlib.import_module("lazy_shop")
    del sys.modules["lazy_shop"]
    monkeypatch.setitem(sys.modules, "lazy_shop", module)  # It is removed again after the test.
    return module.Shop


@pytest.mark.slow
@real_nodes
@pytest.mark.parametrize(
    ("statement", "call"),
    [("import absent_module", "absent_module.price(name)"), ("from absent_module import price", "price(name)")],
)
def test_node_does_not_open_without_a_module_that_its_class_imports_lazily(
    statement: str, call: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    expected = Refusal if sys.version_info >= (3, 15) else ImportError  # Python 3.14 imports it at once.
    with pytest.raises(expected, match="No module named 'absent_module'"):
        Cluster(1, shop(tmp_path, monkeypatch, statement, call)(), mail=False, replay=False)


@pytest.mark.slow
@real_nodes
def test_module_that_only_a_function_imports_does_not_prevent_the_start(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    kind = shop(tmp_path, monkeypatch, "import json", "json.loads(name)")
    with Cluster(1, kind(), mail=False, replay=False) as cluster:
        assert kind(cluster[0]).charge(["7"]) == [7]
