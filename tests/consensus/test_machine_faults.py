"""A bad command, a bad result or an exception in an application's state machine affects only that command."""

import asyncio
import shutil
import signal
import threading
from collections import OrderedDict
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from queue import SimpleQueue
from typing import Any, NoReturn

import msgpack
import pytest

import raftcluster
from raftcluster import Node, Refusal, Service, Tables, Worker, backup
from raftcluster.codec import Value, pack, unpack_items
from raftcluster.consensus.operations import DONE, UNREADABLE, Operation, encode_entry, encode_operation
from raftcluster.consensus.ports import Timing
from raftcluster.errors import FrameError, OutcomeUnknown, Rejected, StorageFailed, StorageFull
from tests.long.fuzz import commands
from tests.support.clusters import SECONDS, Cluster
from tests.support.helpers import eventually, free_ports

pytestmark = pytest.mark.usefixtures("real_nodes")


class Key(dict[str, int]):
    def __hash__(self) -> int:  # type: ignore[override]
        return 0


class TextlessError(Rejected):
    def __init__(self) -> None:
        pass


def nested(depth: int) -> Value:
    value: Value = 0
    for _ in range(depth):
        value = OrderedDict(a=value)
    return value


UNREADABLE_VALUES = {
    "tuple key": {("anna", "example.org"): 1},
    "dict key": [{Key(): 1}],
    "extension": msgpack.ExtType(5, b"x"),
}
ERRORS = {
    each.__name__: each for each in (OSError, SystemExit, KeyboardInterrupt, asyncio.CancelledError, TextlessError)
}


class Faulty:
    """Writes the command as a key, then does what it names."""

    name, schema, tables = "faulty", 1, ("seen",)

    def apply(self, command: Value, tables: Tables, time: int) -> Value:
        tables.put("seen", command.encode(), b"")
        if command in ERRORS:
            raise ERRORS[command]
        return UNREADABLE_VALUES.get(command, command)

    def tick(self, tables: Tables, time: int) -> None:
        for name, error in ERRORS.items():
            if tables.get("seen", f"tick {name}".encode()) is not None:
                tables.put("seen", b"ticked", b"")
                raise error


def seen(node: Node) -> set[str]:
    rows = node.query("faulty", lambda tables, _: tables.scan("seen"), consistency="linearizable", deadline=SECONDS)
    return {key.decode() for key, _ in rows}


def init_directory(path: Path) -> Path:
    raftcluster.init(path, cluster="test", node="mx1", listen=("127.0.0.1", free_ports(1)[0]))
    return path


def assert_unreadable(caller: Node | Worker, command: str) -> None:
    with pytest.raises(OutcomeUnknown, match="was applied, but its result is not a plain value") as raised:
        caller.propose("faulty", command, id=command.encode().ljust(16), deadline=SECONDS)
    assert raised.value.code == "unreadable-result"


@pytest.fixture(scope="module")
def callers(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[Node, Worker]]:
    path = init_directory(tmp_path_factory.mktemp("faults") / "n")
    with (
        Service(path, policy=None, workers=path / "w", machines=[Faulty()], ready_seconds=SECONDS) as service,
        Worker(path / "w") as worker,
    ):
        yield service.node, worker


@pytest.mark.parametrize("command", UNREADABLE_VALUES)
def test_call_with_an_undecodable_result_raises_outcome_unknown(callers: tuple[Node, Worker], command: str) -> None:
    for caller in callers:  # The second one is a retry.
        assert_unreadable(caller, command)
    assert command in seen(callers[0])


@pytest.mark.parametrize("command", UNREADABLE_VALUES)
def test_undecodable_result_does_not_affect_other_stored_results(command: str) -> None:
    node, request_id = commands.Node(lambda: [Faulty()]), bytes(16)
    entry = (b"\0" + encode_entry(1, [encode_operation(Operation("faulty", request_id, 0, ["a", command, "b"]))]), 2, 1)
    expected = [[DONE, "a"], [UNREADABLE], [DONE, "b"]]
    assert node.applier.apply(entry)[0] == [(request_id, expected)]
    node.checkpoint(entry)
    node.open()
    assert node.applier.results(request_id) == expected
    released = pack([[request_id, 3, pack([[DONE, "a"], [DONE, UNREADABLE_VALUES[command]], [DONE, "b"]])]])
    assert node.store.scan("engine.ring", b"", None, 9) == [((2).to_bytes(8), released)]


@pytest.mark.parametrize(("value", "is_kept"), [(None, True), (1, True), ({1}, False)], ids=repr)
def test_tick_is_rolled_back_if_its_result_cannot_be_serialized(value: Any, is_kept: bool) -> None:
    class Returning(Faulty):
        def tick(self, tables: Tables, time: int) -> Any:
            tables.put("seen", b"ticked", b"")
            return value

    applier = commands.Node(lambda: [Returning()]).applier
    applier.apply((b"\0" + encode_entry(1, []), 2, 1))
    assert (applier.tables("faulty").get("seen", b"ticked") is not None) == is_kept


def test_decoder_skips_items_that_are_nested_too_deeply() -> None:
    for depth in range(1020, 1030):
        items = unpack_items(b"\x93\x01" + b"\x91" * depth + b"\x00\x02", None)
        assert len(items) == 3
        assert items[0] == 1
        assert (items[1] is None) == (depth >= 1024)
    whole = pack([1, UNREADABLE_VALUES["tuple key"]])
    for damaged in (b"", whole[:-1], whole + b"\0", b"\x91\xc1", b"\xdd\xff\xff\xff\xff"):
        with pytest.raises(FrameError):
            unpack_items(damaged, None)


@pytest.mark.parametrize("command", [*UNREADABLE_VALUES.values(), nested(510)], ids=[*UNREADABLE_VALUES, "deep"])
def test_undecodable_command_is_rejected_without_affecting_its_batch(
    callers: tuple[Node, Worker], command: Value
) -> None:
    async def together(caller: Node | Worker) -> list[Any]:
        calls = [caller.apropose("faulty", each, deadline=SECONDS) for each in ("a", command, "b")]
        return await asyncio.gather(*calls, return_exceptions=True)

    for caller in callers:
        first, refused, last = asyncio.run(together(caller))
        assert (first, last) == ("a", "b")
        assert isinstance(refused, Rejected), refused


@pytest.mark.slow
@pytest.mark.parametrize("error", ERRORS)
def test_state_machine_exception_fails_only_its_own_call(tmp_path: Path, error: str) -> None:
    with Node.open(init_directory(tmp_path / "n"), machines=[Faulty()]) as node:
        with pytest.raises(Refusal, match=f"the state machine failed: {error}"):
            node.propose("faulty", error, deadline=SECONDS)
        node.propose("faulty", f"tick {error}", deadline=SECONDS)
        assert seen(node) == {f"tick {error}"}


def test_system_exit_in_user_code_does_not_stop_the_node(callers: tuple[Node, Worker]) -> None:
    node = callers[0]
    called: SimpleQueue[None] = SimpleQueue()

    def leave(*_: object) -> NoReturn:
        called.put(None)
        raise SystemExit

    node.on_apply("faulty", leave)
    node.submit("faulty", "a", leave, deadline=SECONDS)
    eventually(lambda: called.qsize() >= 2)
    with pytest.raises(SystemExit):
        node.query("faulty", leave, deadline=SECONDS, consistency="local")
    assert node.propose("faulty", "b", deadline=SECONDS) == "b"


@pytest.fixture(scope="module")
def stored(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Return a folder with what a cluster of two has stored after unreadable results and exceptions.

    It holds a `backup`, the directory `node0` with these commands in its tables, and the directory `killed` with them
    in its log.
    """
    top = tmp_path_factory.mktemp("stored")
    with Cluster(top, 2, machines=lambda: [Faulty()], timing=Timing(checkpoint=3600.0)) as cluster:
        node = cluster.nodes[0]
        for command in UNREADABLE_VALUES:
            assert_unreadable(node, command)
        for command in ERRORS:
            with pytest.raises(Refusal, match="the state machine failed"):
                node.propose("faulty", command, deadline=SECONDS)
        eventually(lambda: node._replica.journal.durable_index >= node._replica.engine.applied)
        with suppress(shutil.Error):  # temporary files come and go
            shutil.copytree(top / "node0", top / "killed")
        node.verify(deadline=SECONDS).check()
        node.backup(top / "backup")
    return top


@pytest.mark.slow
@pytest.mark.parametrize("source", ["node0", "killed", "backup"])
def test_undecodable_command_results_do_not_prevent_recovery_or_restore(
    stored: Path, tmp_path: Path, source: str
) -> None:
    path = tmp_path / "n"
    if source == "backup":
        listen = ("127.0.0.1", free_ports(1)[0])
        raftcluster.restore(path, file=stored / source, node="mx1", listen=listen, machines=[Faulty()])
    else:
        shutil.copytree(stored / source, path)
        backup.recover(path, confirm="test", force=True, machines=[Faulty()])
    with Node.open(path, machines=[Faulty()]) as node:
        assert seen(node) == set(UNREADABLE_VALUES)
        assert_unreadable(node, "tuple key")


@pytest.mark.slow
def test_keyboard_interrupt_during_apply_aborts_recovery(stored: Path, tmp_path: Path) -> None:
    class Interrupted(Faulty):
        def apply(self, command: Value, tables: Tables, time: int) -> Value:
            if command == "tuple key":
                signal.pthread_kill(threading.main_thread().ident or 0, signal.SIGUSR1)
            return super().apply(command, tables, time)

    path = Path(shutil.copytree(stored / "killed", tmp_path / "n"))
    before = signal.signal(signal.SIGUSR1, signal.default_int_handler)
    try:
        with pytest.raises(KeyboardInterrupt):
            backup.recover(path, confirm="test", force=True, machines=[Interrupted()])
    finally:
        signal.signal(signal.SIGUSR1, before)


@pytest.mark.slow
@pytest.mark.parametrize("error", [MemoryError(), StorageFailed("a damaged page"), StorageFull("no space")], ids=repr)
def test_memory_or_storage_error_stops_the_node_without_losing_the_command(tmp_path: Path, error: Exception) -> None:
    class Stopping(Faulty):
        def apply(self, command: Value, tables: Tables, time: int) -> Value:
            raise error

    with Node.open(init_directory(tmp_path / "n"), machines=[Stopping()]) as node:
        with pytest.raises(OutcomeUnknown):
            node.propose("faulty", "a", deadline=SECONDS)
        assert isinstance(node.failure, StorageFailed)
        index = next(index for command, index, _ in node._replica.journal.entries if b"faulty\xc4\x10" in command)
        assert f"the state machine 'faulty' cannot apply log entry {index}: " in str(node.failure)
    with Node.open(tmp_path / "n", machines=[Faulty()]) as node:
        assert seen(node) == {"a"}
