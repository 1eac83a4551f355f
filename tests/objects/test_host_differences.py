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
from raftcluster.lifecycle.deferred_imports import perform_imports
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


def application(folder: Path, top: str, body: str) -> Any:
    """Return the state machine of a module whose command has this `body`."""
    source = f"""
from raftcluster.objects import Replicated, command
{top}
class Shop(Replicated, name="shop"):
    @command
    def charge(self, name: str) -> None:
        {body}

    def _price(self):
        import absent_module

    def on_the_callers_side(self):
        import another_absent_module
"""
    names: dict[str, Any] = {"__name__": "shop"}
    exec(compile(source, folder / "shop.py", "exec"), names)  # noqa: S102
    return names["Shop"]()


NEEDED = [
    ("", "import absent_module"),
    ("", "from absent_module import prices"),
    ("", "self._price()"),
    ("", "print(name, self._price())"),
    ("", "(lambda: self._price())()"),
    ("def price():\n    import absent_module", "[price() for _ in name]"),
]
OPTIONAL = [
    ("", "pass"),
    ("", "import json"),
    ("", "__import__(name)"),
    ("", "name.on_the_callers_side"),
    ("", "self.orders[name].on_the_callers_side()"),
    ("", "try:\n            import absent_module\n        except Exception:\n            pass"),
    ("", "if name:\n            import absent_module"),
    ("", "try:\n            self._price()\n        except ImportError:\n            pass"),
]
if sys.version_info >= (3, 15):
    NEEDED += [
        ("lazy import absent_module", "name and absent_module.price()"),
        ("lazy import json.absent_module", "json.absent_module.price()"),
        ("lazy from absent_module import price", "(lambda: price())()"),
    ]
    OPTIONAL += [("lazy import absent_module", "pass"), ("lazy import json.tool", "json.tool.main(json.dumps(name))")]


@pytest.mark.parametrize(("top", "body"), NEEDED)
def test_module_that_a_command_imports_later_is_needed_at_the_start(top: str, body: str, tmp_path: Path) -> None:
    with pytest.raises(Refusal, match=r"No module named '.*absent_module'"):
        perform_imports(application(tmp_path, top, body))


@pytest.mark.parametrize(("top", "body"), OPTIONAL)
def test_optional_module_does_not_prevent_the_start(top: str, body: str, tmp_path: Path) -> None:
    machine = application(tmp_path, top, body)
    perform_imports(machine)
    assert machine.name == "shop"


@pytest.mark.slow
@real_nodes
def test_node_does_not_open_without_a_module_of_its_commands(tmp_path: Path) -> None:
    with pytest.raises(Refusal, match="absent_module"):
        Cluster(1, application(tmp_path, *NEEDED[0]), mail=False, replay=False)
