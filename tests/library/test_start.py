"""The rule for a host that starts without a quorum or without data, for each call of `start_cases`.

A call that lacks what it needs fails at its deadline, a wait goes on, and nothing acts on the default settings.
"""

import asyncio
import inspect
import io
import shutil
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from functools import partial
from itertools import chain, product
from pathlib import Path
from queue import SimpleQueue
from typing import Any

import pytest

import raftcluster
from raftcluster import Mail, Node, OutcomeUnknown, Rejected, Service, Unavailable, Verdict, Worker
from raftcluster.extension import Extension
from raftcluster.internal import limits
from raftcluster.internal.records import plain
from raftcluster.server.call_server import offered_calls
from tests.library import start_cases as cases
from tests.library.generated_calls import BODY, Jobs, Notes, Runs
from tests.library.start_cases import arguments_of, method_of
from tests.support.clusters import SECONDS, join_with_retries
from tests.support.helpers import eventually, free_ports
from tests.support.parts import backend_of
from tests.support.policy_client import PolicyClient
from tests.support.real_nodes import with_the_usual_deadline

pytestmark = [pytest.mark.usefixtures("real_nodes"), pytest.mark.slow]

SHORT_SECONDS = 0.2
MAIL = {"client": "192.0.2.7", "sender": "a@example.net", "recipient": "b@example.org"}
TO_ROLE = {**MAIL, "recipient": "postmaster@example.org"}
"""A mail that the default settings exempt, and `SETTINGS` do not."""
ALLOWED = {**MAIL, "client": "198.51.100.7"}
SETTINGS = {"on_unavailable": "defer", "exempt_roles": False, "text": "Later", "privacy": True, "correspondents": True}
WITH_DATA = ["voter", "observer"]
HOSTS = ["empty", *WITH_DATA]


class Greeter(Extension):
    name = "greeter"

    def open(self, context):
        self._node = context.node

    def worker_facts(self):
        return {"greeting": self._node.config.get("a/b", "default"), "host": self._node.name}


def program() -> dict[str, Any]:
    return {"machines": [Jobs(), Notes(), Runs()], "extensions": [Greeter()]}


@pytest.fixture(scope="module")
def stopped_cluster(real_nodes: None, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The directories of the voters `mx1` and `voter`, of `observer`, and of `empty`, which has never run."""
    folder = tmp_path_factory.mktemp("stopped")
    first, *others = (("127.0.0.1", port) for port in free_ports(4))
    raftcluster.init(folder / "mx1", cluster="mail", node="mx1", listen=first)
    with Node.open(folder / "mx1", **program()) as node:

        def join(name: str) -> Path:
            token = str(node.members.invite(name, addresses=["127.0.0.1"], observer=name == "observer"))
            join_with_retries(folder / name, address=first, token=token, node=name, listen=others.pop(), **program())
            return folder / name

        node.config.set("a/b", "stored")
        node.files.put("hosts.txt", "stored\n")
        node.greylist.configure(SETTINGS)
        node.greylist.lists.add("allow", "client", ALLOWED["client"])
        node.notifications.publish("info", "stored")
        for _ in range(4):
            Jobs(node).put("stored")
        with Node.open(join("voter"), **program()) as voter, Node.open(join("observer"), **program()) as observer:
            eventually(lambda: node.members.get("voter").role == "voter")
            join("empty")
            eventually(lambda: all(len(each.certs.show().certificates) == 4 for each in (node, voter, observer)))
    return folder


@pytest.fixture
def site(stopped_cluster: Path, tmp_path_factory: pytest.TempPathFactory, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A copy of the stopped cluster, whose services do not wait for a quorum when they start."""
    monkeypatch.setattr("raftcluster.server.service.READY_SECONDS", 0)
    monkeypatch.setattr("raftcluster.server.service.PROMOTION_SECONDS", 0)
    monkeypatch.setattr("raftcluster.config.reconciler.CONFIG_CATCH_UP_SECONDS", 0.0)
    return shutil.copytree(stopped_cluster, tmp_path_factory.mktemp("site"), dirs_exist_ok=True)


@contextmanager
def started(site: Path, name: str, files: Path | None = None, **options: Any) -> Iterator[tuple[Node, Worker]]:
    service = Service(
        site / name, policy="inet:127.0.0.1:0", deadline=0.5, workers=site / "w", files=files, **program()
    )
    with service, Worker(site / "w", **options) as worker:
        service.node.quarantine.attach(bytes(32), lambda reference: io.BytesIO(BODY), lambda *_: "250 Ok")
        worker.about()
        yield service.node, worker


@contextmanager
def quorum(site: Path, node: Node) -> Iterator[None]:
    """Start the other voters, and close `node` at the end."""
    with ExitStack() as running:
        for name in sorted({"mx1", "voter"} - {node.name}):
            other = running.enter_context(Node.open(site / name, ready_seconds=0, **program()))
        yield
        # A node that closes waits for its background calls, so none may be left with a long deadline and no quorum.
        with short_deadlines():
            other.config.set("end", True, deadline=SECONDS)
            node.close()
            running.close()


@contextmanager
def short_deadlines() -> Iterator[None]:
    with pytest.MonkeyPatch.context() as patch:
        for call in with_the_usual_deadline():
            patch.setitem(call.__kwdefaults__, "deadline", SHORT_SECONDS)
        patch.setattr(limits, "CALL_SECONDS", SHORT_SECONDS)
        yield


def forms(paths: list[str], *hosts: Any) -> Iterator[tuple[str, Any, str, Any]]:
    """Yield a label, the host, the path and the method for the blocking and the asyncio form of each call."""
    for path, host, prefix in product(paths, hosts, ("", "a")):
        if (method := method_of(host, path, prefix)) is not None:
            yield f"{type(host).__name__} {path}{' from asyncio' if prefix else ''}", host, path, method


def run(method: Callable[..., Any], /, *arguments: Any, **named: Any) -> Any:
    """Make a call in either form. A stream is begun and closed."""

    async def call() -> Any:
        result = method(*arguments, **named)
        if hasattr(result, "__aenter__"):
            async with result:
                return result
        return await result if inspect.isawaitable(result) else result

    return asyncio.run(call())


def outcomes(paths: list[str], deadline: float, *hosts: Any) -> dict[str, Any]:
    """Return the result or the error of each form of each call, by its label."""
    with ThreadPoolExecutor(16) as threads:
        calls = {
            label: threads.submit(run, method, **arguments_of(host, path, deadline))
            for label, host, path, method in forms(paths, *hosts)
        }
    return {label: each.exception() or each.result() for label, each in calls.items()}


def verdicts(host: Any, mail: dict[str, Any], deadline: float = SHORT_SECONDS) -> list[Verdict]:
    """Check a mail in each possible way."""
    found: SimpleQueue[Verdict] = SimpleQueue()
    ways = {
        "greylist.check": lambda check: found.put(check(**mail)),
        "greylist.check_many": lambda check: found.put(*check([Mail(**mail)])),
        "greylist.submit": lambda check: check(lambda verdict, error: found.put(verdict or error), **mail),
        "greylist.submit_many": lambda check: check(lambda _, answers: found.put(*answers), [Mail(**mail)]),
    }
    checks = list(forms(cases.CHECKS, host))
    for _, _, path, method in checks:
        ways[path](partial(run, method, deadline=deadline))
    return [found.get(timeout=SECONDS) for _ in checks]


def ask_policy_server(node: Node, mail: dict[str, str]) -> str:
    with PolicyClient(node.status()["policy"]["address"]) as postfix:
        return postfix.ask(client_address=mail["client"], recipient=mail["recipient"])


def test_startup_tests_cover_every_public_method(site: Path) -> None:
    tried = {*cases.NEEDS_NOTHING, *cases.NEEDS_DATA, *cases.NEEDS_QUORUM, *cases.CHECKS, *cases.WAITS}
    left_out = {*chain(*cases.LEFT_OUT.values())}
    with started(site, "empty") as (node, worker):
        offered = {*offered_calls(node), *cases.public_methods(node), *cases.public_methods(worker)}
        missing = sorted(offered - tried - left_out)
        assert not missing, f"add these calls to start_cases.py: {missing}"
        assert sorted(left_out - offered) == []
        assert {path for _, _, path, _ in forms([*tried], node, worker)} == tried


@pytest.mark.nightly
@pytest.mark.parametrize("name", HOSTS)
def test_starting_node_answers_calls_unless_they_need_missing_data_or_a_quorum(site: Path, name: str) -> None:
    possible = cases.NEEDS_NOTHING + (cases.NEEDS_DATA if name in WITH_DATA else [])
    impossible = [path for path in cases.NEEDS_DATA + cases.NEEDS_QUORUM if path not in possible]
    with started(site, name) as hosts:
        wrong = [
            f"{label} raised {outcome!r}"
            for label, outcome in outcomes(possible, SECONDS, *hosts).items()
            if isinstance(outcome, Exception) and not isinstance(outcome, Rejected)  # "No such message" is an answer.
        ]
        with short_deadlines():
            wrong += [
                f"{label} answered {outcome!r}"
                for label, outcome in outcomes(impossible, SHORT_SECONDS, *hosts).items()
                if not isinstance(outcome, Unavailable | OutcomeUnknown)
            ]
    assert not wrong, "\n".join(wrong)


def first_item(method: Callable[..., Any], field: str, **arguments: Any) -> Any:
    async def read() -> Any:
        stream = method(**arguments)
        if hasattr(stream, "__aenter__"):
            async with stream:
                return await anext(stream)
        with stream:
            return next(stream)

    return plain(asyncio.run(read()))[field]


def first_call(register: Callable[..., Any], *arguments: Any) -> Any:
    """Register a callback, and return the first argument of its first call that has one other than None."""
    calls: SimpleQueue[Any] = SimpleQueue()
    _registration = register(*arguments, lambda first, *_: first is None or calls.put(first))
    return calls.get(timeout=SECONDS)


def lease_token(lease: Callable[..., Any]) -> int:
    with lease("job", wait=SECONDS) as held:
        return held.token


_SUBSCRIPTIONS = [
    lambda method: first_item(method, "text") == "stored",
    lambda method: first_item(method, "text", consumer="pager") == "stored",
]
WAITERS: dict[str, list[Callable[[Any], Any]]] = {
    "config.apply": [lambda method: first_call(method, "a/") == {"a/b": "stored"}],
    "config.watch": [lambda method: first_item(method, "value", prefix="a/", since=0) == "stored"],
    "jobs.get": [lambda method: run(method, lifetime=3600, wait=SECONDS).item == "stored"],
    "lease": [lease_token, lambda method: run(method, "job", wait=SECONDS)],
    "notifications.subscribe": _SUBSCRIPTIONS,
    "on_apply": [lambda method: first_call(method, "jobs")],
    "on_leader": [first_call],
}
"""The ways to wait with each method. Each returns a true value if it got what the cluster has."""


@pytest.mark.nightly
@pytest.mark.parametrize("name", HOSTS)
def test_blocked_calls_complete_once_a_quorum_forms(site: Path, name: str) -> None:
    table = site / "files" / "hosts.txt"
    table.parent.mkdir()
    table.write_text("from before the start\n")
    with ThreadPoolExecutor(64) as threads, started(site, name, table.parent) as (node, worker):
        with short_deadlines():
            waits = {
                f"{label}, way {number}": threads.submit(wait, method)
                for label, _, path, method in forms(cases.WAITS, node, worker)
                for number, wait in enumerate(WAITERS[path])
            }
            with pytest.raises(Unavailable):  # The first attempt of each wait fails meanwhile.
                Notes(node, deadline=10 * SHORT_SECONDS).get("key")
        assert table.read_text() == "from before the start\n"
        with quorum(site, node):
            failed = [
                f"{label}: {each.exception()!r}"
                for label, each in waits.items()
                if each.exception(SECONDS) or not each.result()
            ]
            assert not failed, "\n".join(failed)
            eventually(lambda: table.read_text().endswith("stored\n"))
            worker.close()


def test_close_ends_a_subscription_that_is_waiting_for_startup(site: Path) -> None:
    with ThreadPoolExecutor(4) as threads, started(site, "empty") as (node, worker), short_deadlines():
        for host in (worker, node):
            with host.notifications.subscribe("pager") as subscription:
                reading = threads.submit(list, subscription)
            assert reading.result(SECONDS) == []
            reading = threads.submit(list, host.notifications.subscribe("pager"))
            host.close()
            assert isinstance(reading.exception(SECONDS), Unavailable | None)
            with pytest.raises(Unavailable):
                host.notifications.subscribe("pager")


@pytest.mark.parametrize("action", ["pass", "defer"])
def test_worker_returns_fallback_verdicts_until_its_node_catches_up(site: Path, action: str) -> None:
    with started(site, "empty", on_unavailable=action) as (node, worker):
        for mail in (MAIL, TO_ROLE):
            assert {(each.action, each.degraded) for each in verdicts(worker, mail)} == {(action, True)}
        node.maillog.flush()
        assert not [entry for entry in node.maillog.read() if entry.source == "worker"]
    with Worker(site / "w", patience=0, on_unavailable=action) as worker:
        assert worker.greylist.check(**MAIL).action == action


def test_worker_keeps_its_last_known_settings_while_the_node_is_unsynced(site: Path) -> None:
    with started(site, "voter"):
        pass
    with started(site, "empty") as (_, worker):
        assert {(each.action, each.text) for each in verdicts(worker, MAIL)} == {("defer", "Later")}
        assert worker.about()["host"] == "empty"  # An application's info may describe the running process.


def test_node_closes_policy_connections_until_it_has_caught_up(site: Path) -> None:
    with started(site, "empty") as (node, _):
        for mail in (MAIL, TO_ROLE):
            with pytest.raises(EOFError):
                ask_policy_server(node, mail)
        with quorum(site, node):
            node.greylist.settings()
            assert ask_policy_server(node, ALLOWED) == "DUNNO"


def test_node_defers_unauthenticated_mail_before_its_initial_sync(site: Path) -> None:
    with started(site, "empty") as (node, worker):
        for mail in (MAIL, TO_ROLE):
            assert {(each.action, each.degraded) for each in verdicts(node, mail)} == {("defer", True)}
        for host in (node, worker):
            assert {each.reason for each in verdicts(host, {**MAIL, "authenticated": True})} == {"authenticated"}
            with pytest.raises(Rejected):
                host.greylist.check(**{**MAIL, "client": "no address"})
        assert node.overview()["waiting"] is None  # The setting `privacy` forbids showing the senders.
        answers: SimpleQueue[Verdict] = SimpleQueue()
        node.greylist.submit(lambda verdict, _: answers.put(verdict), **MAIL, deadline=3600)
    assert answers.get_nowait().degraded


def test_greylist_check_at_startup_waits_for_the_cluster_settings(site: Path) -> None:
    answers: SimpleQueue[Verdict] = SimpleQueue()
    with started(site, "empty") as (node, worker):
        for host, mail in product((node, worker), (ALLOWED, TO_ROLE)):
            host.greylist.submit(lambda verdict, _: answers.put(verdict), **mail, deadline=SECONDS)
        with quorum(site, node):
            found = [answers.get(timeout=SECONDS) for _ in range(4)]
            assert sorted(each.text or each.reason for each in found) == ["Later", "Later", "allowed", "allowed"]
            eventually(lambda: worker.about()["greeting"] == "stored")
            eventually(lambda: [entry.source for entry in node.maillog.read()].count("worker") == 2)


@pytest.mark.parametrize("name", WITH_DATA)
def test_node_started_without_a_quorum_uses_its_saved_greylist_settings(site: Path, name: str) -> None:
    with started(site, name) as (node, worker):
        for host in (node, worker):
            assert {(each.action, each.text) for each in verdicts(host, TO_ROLE)} == {("defer", "Later")}
            assert {each.reason for each in verdicts(host, ALLOWED, SECONDS)} == {"allowed"}
        assert ask_policy_server(node, TO_ROLE).startswith("DEFER_IF_PERMIT")
        assert ask_policy_server(node, ALLOWED) == "DUNNO"


@pytest.mark.parametrize("has_mail", [True, False])
def test_single_node_is_usable_immediately_after_opening(tmp_path: Path, has_mail: bool) -> None:
    raftcluster.init(tmp_path, cluster="new", node="mx1", listen=("127.0.0.1", *free_ports(1)), mail=has_mail)
    for _ in ("first start", "restart"):
        with Node.open(tmp_path, ready_seconds=0) as node:
            if has_mail:
                assert not node.greylist.check(**MAIL).degraded
            with node.notifications.subscribe("pager") as subscription:
                node.notifications.publish("info", "hello")
                assert "hello" in (each.text for each in subscription)


@pytest.mark.parametrize("is_batch", [False, True], ids=["acheck", "acheck_many"])
def test_canceled_async_greylist_check_is_still_logged(site: Path, is_batch: bool, monkeypatch) -> None:
    async def cancel(greylist: Any) -> None:
        task = asyncio.create_task(greylist.acheck_many([Mail(**MAIL)]) if is_batch else greylist.acheck(**MAIL))
        await asyncio.sleep(0)
        assert task.cancel()

    with started(site, "voter") as (node, _):
        for is_on_thread in (False, True):
            monkeypatch.setattr(backend_of(node.greylist), "may_block", partial(bool, is_on_thread))
            asyncio.run(cancel(node.greylist))
        with quorum(site, node):
            eventually(lambda: [entry.source for entry in node.maillog.read()].count("api") == 2)
