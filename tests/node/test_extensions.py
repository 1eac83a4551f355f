"""Each hook of `Extension`, used and misused as a program's extension would, on real nodes."""

import os
import threading
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

import pytest

import raftcluster
from raftcluster import (
    Client,
    DataVersion,
    Migration,
    MissingPrivilege,
    Node,
    NodeHealth,
    RaftclusterError,
    Rejected,
    Service,
    Unavailable,
    Worker,
)
from raftcluster.extension import (
    Audited,
    AuditTrail,
    Call,
    CheckCounts,
    EventKind,
    Extension,
    FeatureTable,
    GatedMachine,
    Histogram,
    Metric,
    NodeContext,
    Route,
    Stream,
    StreamService,
    TrailStep,
)
from raftcluster.objects import Replicated, Table, command
from raftcluster.testing import Cluster
from tests.support.helpers import PATIENCE_SECONDS, eventually, free_ports
from tests.support.web_client import WebClient

pytestmark = pytest.mark.usefixtures("real_nodes")


class Notes(Replicated, name="notes"):
    """Numbered texts."""

    texts = Table(str, key=int)

    @command
    def add(self, text: str) -> None:
        self.texts[len(self.texts) + 1] = text


class MinimalExtension(Extension):
    """An extension that only keeps its context."""

    name = "mine"

    def open(self, context: NodeContext) -> None:
        self.context = context


def extension_class(**attributes: object) -> Any:
    """Return a class of extensions with these attributes and hooks."""
    return type("Mine", (MinimalExtension,), attributes)


def extension_of(node: Node) -> Any:
    return next(each for each in node._extensions if each.name == "mine")


def create(path: Path) -> Path:
    listen = ("127.0.0.1", free_ports(1)[0])
    raftcluster.init(path, cluster="test", node="mx0", listen=listen, firewall=False, mail=False)
    return path


@pytest.fixture
def directory(tmp_path: Path) -> Path:
    return create(tmp_path / "data")


def serve(directory: Path, *extensions: Any, **settings: Any) -> Service:
    sockets = {"workers": directory / "workers.sock", "web": ("127.0.0.1", free_ports(1)[0])}
    return Service(directory, extensions=extensions, ready_seconds=PATIENCE_SECONDS, **sockets, **settings)


def alarm(node: Node, code: str = "extension") -> str:
    """Return the text of an alarm that has lasted, as this node knows it; empty if there is none."""
    return "; ".join(row["text"] for row in node.status()["cluster_alarms"] if row["code"] == code)


def fail(*arguments: object) -> Any:
    raise ValueError("broken")


# ---- Start and end


class Recording(Extension):
    """Records the calls of its lifecycle hooks, and fails in one of them."""

    def __init__(self, name: str, steps: list[str], failing: str = "") -> None:
        self.name = name
        self.steps = steps
        self.failing = failing

    def step(self, hook: str) -> None:
        self.steps.append(f"{hook} {self.name}")
        if hook == self.failing:
            fail()

    def open(self, context: NodeContext) -> None:
        self.closing = context.closing
        self.step("open")

    def start(self) -> None:
        self.step("start")

    def wait_ready(self, seconds: float) -> None:
        self.step("ready")

    @contextmanager
    def serving(self, wait_for_quorum: Callable[[], None]) -> Iterator[None]:
        self.step("serve")
        yield
        self.step("leave")

    def close(self) -> None:
        assert self.closing.is_set()
        self.step("close")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("failing", "expected"),
    [
        ("open", "open a, open b, close b, close a"),
        ("start", "open a, open b, start a, start b, close b, close a"),
        ("ready", "open a, open b, start a, start b, ready a, ready b, close b, close a"),
        ("close", "open a, open b, start a, start b, ready a, ready b, close b, close a"),
    ],
)
def test_extensions_are_closed_if_any_lifecycle_hook_fails(directory: Path, failing: str, expected: str) -> None:
    steps: list[str] = []
    first = Recording("a", steps)
    with pytest.raises(ValueError, match="broken"):
        Node.open(directory, extensions=[first, Recording("b", steps, failing)]).close()
    assert ", ".join(steps) == expected
    Node.open(directory, extensions=[first]).close()  # The directory, the port and the instance are free again.


def test_immutable_error_of_wait_ready_reaches_the_caller(directory: Path) -> None:
    @dataclass(frozen=True)
    class NotLicensedError(Exception):
        reason: str

    class Licensed(MinimalExtension):
        def wait_ready(self, seconds: float) -> None:
            raise NotLicensedError("expired")

    with pytest.raises(NotLicensedError):
        Node.open(directory, extensions=[Licensed])


def test_extensions_start_in_order_and_stop_in_reverse_order(directory: Path) -> None:
    steps: list[str] = []
    with serve(directory, Recording("a", steps), Recording("b", steps)):
        assert ", ".join(steps) == "open a, open b, start a, start b, ready a, ready b, serve a, serve b"
        steps.clear()
    assert ", ".join(steps) == "leave b, leave a, close b, close a"


def test_extension_instance_cannot_be_shared_by_two_open_nodes(directory: Path, tmp_path: Path) -> None:
    @dataclass
    class Unhashable(MinimalExtension):
        limit: int = 5

    extension = Unhashable()
    other = create(tmp_path / "other")
    with Node.open(directory, extensions=[extension]) as node:
        for _ in range(2):  # A refusal does not release the instance.
            with pytest.raises(Rejected, match="open in another node"):
                Node.open(other, extensions=[extension])
        assert extension.context.node.config is node.config
    with Node.open(other, extensions=[extension]) as node:
        assert extension.context.node.config is node.config


def test_open_without_a_required_extension_fails_and_preserves_data(directory: Path) -> None:
    extension = extension_class(machines=[Notes()])
    with Node.open(directory, extensions=[extension]) as node:
        Notes(node).add("kept")
    with pytest.raises(DataVersion, match=r"'notes', which this program lacks.*extensions="):
        Node.open(directory)
    with pytest.raises(DataVersion, match="notes"):
        raftcluster.scrub(directory, extensions=[MinimalExtension])
    with Node.open(directory, extensions=[extension]) as node:
        assert Notes(node).texts[1] == "kept"


@pytest.mark.slow
def test_recovery_preserves_extension_data(tmp_path: Path) -> None:
    extension = extension_class(machines=[Notes()])
    with closing(Cluster(2, mail=False, extensions=[extension], directory=tmp_path)) as cluster:
        Notes(cluster[0]).add("kept")
    with pytest.raises(DataVersion, match="notes"):
        raftcluster.backup.recover(cluster.path(0), confirm="test")
    raftcluster.backup.recover(cluster.path(0), confirm="test", extensions=[extension])
    with Node.open(cluster.path(0), extensions=[extension]) as node:
        assert Notes(node).texts[1] == "kept"


# ---- Hooks that report


@pytest.mark.slow
def test_extension_can_add_status_fields_metrics_and_web_routes(directory: Path) -> None:
    async def hello() -> str:
        return "hello"

    extension = extension_class(
        status=lambda self: {"mine_role": self.context.node.status()["role"]},
        warnings=lambda self: ["mind the gap"],
        alarms=lambda self: {"mine-low": "paper is low"},
        unready_reason=lambda self: "warming up",
        check_counts=lambda self: CheckCounts(decided=3),
        metrics=lambda self: [
            Metric("mine_total", "Mine.", {"a": 2}, ["x"]),
            Histogram("mine_s", "S.", [1], [1, 2], 7),
        ],
        worker_facts=lambda self: {"mine_limit": 5},
        overview_answer=lambda self: {"mine": 4},
        complete_overview=lambda self, overview, answers: overview.update(mine=[a["mine"] for a in answers.values()]),
        destroy_notes=lambda self: ["return the printer"],
        routes=lambda self: {
            "/mine/open": Route("text/plain", hello),
            "/mine/shut": Route("text/plain", hello, ("page",)),
        },
    )
    with serve(directory, extension) as service, Worker(directory / "workers.sock") as worker:
        web = WebClient(directory)
        status = web.control.status()
        assert status["mine_role"] == "leader"
        assert status["warnings"] == ["mind the gap"]
        assert eventually(lambda: alarm(service.node, "mine-low")) == "on mx0: paper is low"
        assert web.get("/ready") == (503, "not ready: warming up\n")
        assert web.metric("raftcluster_mine_total", x="a") == 2
        assert web.metric("raftcluster_mine_s_count") == 3
        assert worker.about()["mine_limit"] == 5
        assert web.overview()["mine"] == [4]
        assert "return the printer" in str(web.control.teardown.plan())
        assert web.get("/mine/open") == (200, "hello")
        assert web.get("/mine/shut")[0] == 401
        assert web.get("/mine/shut", web.token) == (200, "hello")
        assert "extension" not in web.control.status()["alarms"]


def unavailable(*arguments: object) -> Any:
    raise Unavailable("no quorum")


def returning(answer: object) -> Callable[..., object]:
    return lambda *_: answer


FAULTS = [
    *((hook, fail, "raises ValueError") for hook in "status warnings alarms unready_reason check_counts".split()),
    *((hook, fail, "raises ValueError") for hook in "metrics worker_facts overview_answer complete_overview".split()),
    ("destroy_notes", fail, "raises ValueError"),
    ("status", unavailable, "raises Unavailable"),
    ("worker_facts", unavailable, "raises Unavailable"),
    ("status", returning({"mine": object()}), "not a plain value"),
    ("status", returning({"mine": b"\xff"}), "JSON cannot represent"),
    ("status", returning({"mine": float("nan")}), "JSON cannot represent"),
    ("status", returning({"role": "king"}), "'role', which is already in use"),
    ("status", returning({"first": 2}), "'first', which is already in use"),
    ("status", returning({1: 2}), "not a string"),
    ("status", returning(None), "instead of a mapping"),
    ("warnings", returning("one text"), "instead of a list"),
    ("alarms", returning({"x" * 65: "too long for the wire"}), "instead of up to 63"),
    ("alarms", returning({"storage": "the others would count this node out"}), "'storage', which is already in use"),
    ("alarms", returning({"mine": 5}), "instead of a string"),
    ("unready_reason", returning(True), "instead of a string"),
    ("check_counts", returning(CheckCounts("1", "2")), "CheckCounts of integers"),
    ("metrics", returning([Metric("my metric", "Mine.", 1)]), "invalid or already in use"),
    ("metrics", returning([Metric("mine", "Mine.", "many")]), "invalid values or labels"),
    ("metrics", returning([Metric("mine", "Mine.", {404: 1}, ["code"])]), "invalid values or labels"),
    ("metrics", returning([Histogram("mine", "Mine.", [1], [1], 1)]), "invalid values or labels"),
    ("worker_facts", returning({"mine": {1, 2}}), "not a plain value"),
    ("worker_facts", returning({"id": "other"}), "'id', which is already in use"),
    ("overview_answer", returning({"mine": object()}), "not a plain value"),
    ("complete_overview", lambda self, overview, answers: overview.update(members=object()), "not a plain value"),
]


@pytest.mark.slow
def test_failing_hooks_raise_an_alarm_without_breaking_the_service(directory: Path) -> None:
    first = extension_class(name="first", status=returning({"first": 1}))
    faulty = [extension_class(name=f"e{number}", **{hook: fault}) for number, (hook, fault, _) in enumerate(FAULTS)]
    with serve(directory, first, *faulty) as service, Worker(directory / "workers.sock") as worker:
        web = WebClient(directory)
        assert web.metric("raftcluster_term") >= 1
        assert web.overview()["members"][0]["state"] == "up"
        assert worker.about()["id"] == service.node.id
        assert web.control.teardown.plan()
        status = web.control.status()
        assert status["role"] == "leader"
        assert status["first"] == 1
        assert list(status["alarms"]) == ["extension"]
        problems = {text.split()[2]: text for text in status["alarms"]["extension"].split("; ")}
        for number, (hook, _, words) in enumerate(FAULTS):
            assert hook in problems[f"e{number}"]
            assert words in problems[f"e{number}"]
        eventually(lambda: NodeHealth.from_status(web.control.status()).level == "warning")


@pytest.mark.slow
def test_other_members_report_a_failing_hook_until_it_recovers() -> None:
    is_broken = threading.Event()
    extension = extension_class(
        overview_answer=lambda self: fail() if is_broken.is_set() and self.context.node.name == "mx0" else {}
    )
    with Cluster(2, mail=False, replay=False, extensions=[extension]) as cluster:
        is_broken.set()
        cluster[0].overview()
        assert "on mx0: the extension mine raises ValueError in overview_answer" in eventually(
            lambda: alarm(cluster[1])
        )
        is_broken.clear()
        eventually(lambda: not alarm(cluster[1]))


@pytest.mark.nightly
@pytest.mark.slow
def test_blocked_hook_does_not_make_the_node_appear_down() -> None:
    def count(self: MinimalExtension) -> int:
        return len(Notes(self.context.node, deadline=600).texts)

    extension = extension_class(
        machines=[Notes()],
        status=lambda self: {"mine": count(self)},
        alarms=lambda self: {"mine": "there are notes"} if count(self) else {},
    )
    with Cluster(4, mail=False, replay=False, extensions=[extension]) as cluster:
        eventually(lambda: "mine" in cluster[0].status())
        cluster.partition([0, 1])
        eventually(lambda: "on mx0: the extension mine takes more than 1 s in alarms" in alarm(cluster[1]))
        assert cluster[0].status()["mine"] == 0  # The last answer stands.
        eventually(lambda: alarm(cluster[1], "no-quorum"))
        assert "mx0" not in {
            row["subject"] for row in cluster[1].status()["cluster_alarms"] if row["code"] == "member-down"
        }
        eventually(lambda: {row["name"]: row["state"] for row in cluster[1].overview()["members"]}["mx0"] == "up")
        cluster.heal()
        eventually(lambda: not alarm(cluster[1]))


@pytest.mark.slow
def test_hung_status_hook_is_not_called_again(directory: Path) -> None:
    released = threading.Event()
    calls = []

    def hang(self: MinimalExtension) -> dict[str, str]:
        calls.append(self)
        released.wait()
        return {}

    try:
        with Node.open(directory, extensions=[extension_class(status=hang)]) as node:
            assert "takes more than 1 s in status" in eventually(lambda: alarm(node))
        assert len(calls) == 1
    finally:
        released.set()


# ---- Declarations that are refused


class NotesTrail(AuditTrail):
    """Each note is a change."""

    name = "notes"
    machine = "notes"

    def last_number(self, host: Any) -> int:
        return len(Notes(host, consistency="local").texts)

    def newest(self, host: Any, limit: int) -> list[Audited]:
        rows = list(Notes(host, consistency="local").texts.items())[::-1][:limit]
        return [Audited(2**50, "notes", number, "add", text, "anna", "mx0", "") for number, text in rows]

    def steps_after(self, host: Any, number: int) -> list[TrailStep]:
        rows = Notes(host, consistency="local").texts.items(start=number + 1)
        return [TrailStep(each, "note-added", {"text": text}) for each, text in rows]


def event(name: str = "note-added", severity: str = "info") -> EventKind:
    return EventKind("0b0f6d0c-5c0e-4a5e-9d55-0f6a3f1c2b77", name, severity, "noted: {text}", "A note was added.")


def trail(**attributes: object) -> NotesTrail:
    return type("OtherTrail", (NotesTrail,), attributes)()


class Tally(GatedMachine):
    """Version 1 of a state machine, which counts."""

    name = "tally"
    schema = 1
    tables = ("sum",)
    verbs = ("add",)

    def apply(self, command: Any, tables: Any, time: int) -> int:
        command = self.gate.command(self.name, command)
        if command is None or command[0] not in self.verbs:
            raise Rejected("unknown command")
        total = int(tables.get("sum", b"sum") or 0)
        total = total + 1 if command[0] == "add" else total * 2
        tables.put("sum", b"sum", b"%d" % total)
        return total


class DoublingTally(Tally):
    """Version 2, which has a new command."""

    verbs = ("add", "double")
    features = FeatureTable({"mine.double": ["tally command double"]})


async def nothing(*arguments: object) -> str:
    return ""


@pytest.mark.slow
@pytest.mark.parametrize(
    ("extensions", "words"),
    [
        ([MinimalExtension, MinimalExtension], "name 'mine', which is taken"),
        ([Extension], "a name"),
        ([Notes], "derive each from"),
        ([extension_class(folders=["log"])], "folder 'log', which is taken"),
        ([extension_class(folders=["a"]), extension_class(name="other", folders=["a"])], "folder 'a', which is taken"),
        ([extension_class(folders=["../up"])], "lowercase letters"),
        ([extension_class(folders="spool")], "a list of"),
        ([extension_class(cluster_alarms="mine-low")], "a list of"),
        ([extension_class(machines=Notes())], "a list of state machines"),
        (
            [extension_class(machines=[Notes()]), extension_class(name="other", machines=[Notes()])],
            "two state machines",
        ),
        ([extension_class(machines=[Migration(new=Tally())])], "GatedMachine tally in a Migration"),
        ([extension_class(calls=iter([Call("mine.a", run=fail)]))], "a list of instances of Call"),
        ([extension_class(calls=[Call("mine.a")])], "mine.a has no function"),
        ([extension_class(calls=property(lambda self: [Call("mine.a", run=self.open)]))], "mine.a has no function"),
        ([extension_class(calls=[Call("status", run=fail)])], "call status, which already exists"),
        ([extension_class(start=nothing)], "mine.start is an `async def`"),
        ([extension_class(streams=returning({"snapshot": StreamService(fail, 1)}))], "snapshot, which already exists"),
        (
            [extension_class(routes=returning({"/metrics": Route("text/plain", nothing)}))],
            "/metrics, which already exists",
        ),
        ([extension_class(routes=returning({"/mine/": Route("text/plain", nothing)}))], "is not a valid path"),
        (
            [extension_class(machines=[Notes()], audit_trails=[trail(name="config")])],
            "audit trail 'config', which is taken",
        ),
        ([extension_class(audit_trails=[trail()])], "no state machine notes"),
        ([extension_class(event_kinds=[event("node-started")])], "event 'node-started', which is taken"),
        ([extension_class(event_kinds=[event(severity="loud")])], "severity"),
    ],
)
def test_invalid_extension_is_rejected_at_startup(directory: Path, extensions: list[Any], words: str) -> None:
    with pytest.raises(Rejected, match=words), serve(directory, *extensions):
        pytest.fail("the service has started")


def test_invalid_rpc_declaration_is_rejected() -> None:
    with pytest.raises(Rejected, match="right='admin'"):
        Call("mine.a", run=fail, right="admin")
    with pytest.raises(Rejected, match="async def"):
        Call("mine.a", run=nothing)


# ---- Calls


def test_extension_calls_are_rejected_without_the_required_permission(directory: Path) -> None:
    secret = returning({"name": "db", "password": "secret"})
    extension = extension_class(
        calls=[
            Call("mine.work", run=secret),
            Call("mine.own", run=secret, workers=False),
            Call("mine.change", run=lambda self, author="": author, workers=False, right="change"),
            Call("mine.read", run=secret, workers=False, right="read", redact=lambda row: row["name"]),
        ]
    )

    def allowed(client: Any) -> set[str]:
        found = set()
        for name in ("work", "own", "change", "read"):
            try:
                client.call(f"mine.{name}")
            except MissingPrivilege, Rejected:
                continue
            found.add(name)
        return found

    groups = {"read_group": os.getegid(), "change_group": os.getegid()}
    with serve(directory, extension, **groups), Worker(directory / "workers.sock") as worker:
        reader = Client(directory / "read.sock")
        changer = Client(directory / "change.sock")
        assert allowed(worker) == {"work"}
        assert allowed(reader) == {"read"}
        assert allowed(changer) == {"read", "change"}
        assert allowed(Client(directory / "control.sock")) == {"work", "own", "change", "read"}
        assert reader.call("mine.read") == "db"
        assert changer.call("mine.read") == secret()
        assert changer.call("mine.change", author="somebody else") not in ("", "somebody else")


def test_failing_call_returns_an_error_and_keeps_the_connection_usable(directory: Path) -> None:
    calls = [
        Call("mine.fail", run=fail),
        Call("mine.object", run=returning(object())),
        Call("mine.echo", run=lambda self, text: text),
    ]
    with serve(directory, extension_class(calls=calls)), Worker(directory / "workers.sock", timeout=20) as worker:
        with pytest.raises(RaftclusterError, match=r"mine\.fail failed: ValueError"):
            worker.call("mine.fail")
        with pytest.raises(RaftclusterError, match="object"):
            worker.call("mine.object")
        with pytest.raises(Rejected, match="text"):
            worker.call("mine.echo")
        assert worker.call("mine.echo", text="hello") == "hello"


def test_call_may_have_annotations_that_only_type_checkers_know(directory: Path) -> None:
    module: dict[str, Any] = {}
    source = "def count(self: Mine, jobs: Sequence[str]) -> Count: return len(jobs)"
    exec(compile(source, "mine.py", "exec", dont_inherit=True), module)  # noqa: S102 - Ours are only strings.
    extension = extension_class(calls=[Call("mine.count", run=module["count"])])
    with serve(directory, extension), Worker(directory / "workers.sock", timeout=20) as worker:
        assert worker.call("mine.count", jobs=["backup"]) == 1
        with pytest.raises(Rejected, match="jobs"):
            worker.call("mine.count")


def test_closing_a_stream_early_stops_its_generator(directory: Path, caplog: Any) -> None:
    ended = threading.Event()
    released = threading.Event()

    def slow(self: MinimalExtension) -> Iterator[int]:
        try:
            yield 1
            released.wait(PATIENCE_SECONDS)
            yield 2
        finally:
            ended.set()

    calls = [
        Call("mine.slow", run=slow, is_stream=True),
        Call("mine.list", run=lambda self: iter([1, 2]), is_stream=True),
    ]
    with serve(directory, extension_class(calls=calls)), Worker(directory / "workers.sock") as worker:
        with closing(worker.stream("mine.slow")) as items:
            assert next(items) == 1
        assert list(worker.stream("mine.list")) == [1, 2]
        released.set()
        assert ended.wait(PATIENCE_SECONDS)
    assert [each.message for each in caplog.records if each.levelname == "ERROR"] == []


# ---- Between members


@pytest.mark.slow
def test_stream_service_keeps_working_after_its_handler_raises(caplog: Any) -> None:
    def answer(self: MinimalExtension, stream: Stream) -> None:
        stream.send([self.context.node.name, stream.peer, 10 // stream.receive()])

    extension = extension_class(streams=lambda self: {"mine": StreamService(partial(answer, self), 4)})
    with Cluster(2, mail=False, replay=False, extensions=[extension]) as cluster:
        links = extension_of(cluster[0]).context.links

        def ask(number: int) -> Any:
            with closing(links.open_stream(cluster[1].id, "mine")) as stream:
                stream.send(number)
                return stream.receive()

        assert "mine" in links.links()[cluster[1].id].hello["streams"]
        with pytest.raises(Unavailable):
            ask(0)
        eventually(lambda: "ZeroDivisionError" in caplog.text)
        assert ask(5) == ["mx1", cluster[0].id, 2]
        with pytest.raises(raftcluster.LinkRefused):
            links.open_stream(cluster[1].id, "unknown")


def events(path: Path, name: str) -> list[str]:
    return [each["message"] for each in raftcluster.read_events(path) if each["event"] == name]


@pytest.mark.slow
def test_restarted_node_logs_the_extension_events_it_missed() -> None:
    extension = extension_class(machines=[Notes()], audit_trails=[NotesTrail()], event_kinds=[event()])
    with Cluster(3, mail=False, replay=False, extensions=[extension]) as cluster:
        Notes(cluster[0]).add("one")
        eventually(lambda: events(cluster.path(0), "note-added") == ["noted: one"])
        eventually(lambda: events(cluster.path(2), "note-added") == ["noted: one"])
        cluster.stop(2)
        Notes(cluster[0]).add("two")
        assert [each.subject for each in cluster.start(2).audit(2)] == ["two", "one"]
        eventually(lambda: events(cluster.path(2), "note-added") == ["noted: one", "noted: two"])


@pytest.mark.slow
@pytest.mark.parametrize(
    ("steps_after", "words"),
    [
        (fail, "raises ValueError"),
        (returning([TrailStep(0)]), "the step 0 after the step 0"),
        (returning([TrailStep(1, "unknown")]), "not in its event_kinds"),
        (returning([TrailStep(1, "note-added")]), "do not match its kind"),
    ],
)
def test_extension_audit_failure_does_not_stop_config_auditing(directory: Path, steps_after: Any, words: str) -> None:
    faulty = trail(steps_after=steps_after, newest=fail)
    extension = extension_class(machines=[Notes()], audit_trails=[faulty], event_kinds=[event()])
    with Node.open(directory, extensions=[extension]) as node:
        eventually(lambda: words in node.status()["alarms"].get("extension", ""))
        node.config.set("colour", "blue")
        eventually(lambda: events(directory, "config-changed"))
        assert next(change.log for change in node.audit() if change.log != "cluster") == "config"
        assert "in newest of the audit trail notes" in node.status()["alarms"]["extension"]


@pytest.mark.slow
def test_feature_gated_command_is_unavailable_until_all_members_are_upgraded() -> None:
    def version(machine: type[Tally]) -> Any:
        return extension_class(__init__=lambda self: setattr(self, "machines", [machine()]))

    with Cluster(3, mail=False, replay=False, extensions=[version(Tally)]) as cluster:
        assert cluster[0].propose("tally", ["add"]) == 1
        with pytest.raises(Rejected, match="does not accept commands from workers"):
            cluster.worker(0).propose("tally", ["add"])
        for number in range(3):
            with pytest.raises(Rejected, match="unknown command"):
                cluster[0].propose("tally", ["double"])
            cluster.stop(number)
            cluster.start(number, extensions=[version(DoublingTally)])
        assert cluster[0].propose("tally", ["double"]) == 2
        cluster.stop(2)
        with pytest.raises(DataVersion, match=r"mine\.double"):
            cluster.start(2, extensions=[version(Tally)])


def test_feature_gated_state_machine_cannot_be_shared_between_nodes(directory: Path, tmp_path: Path) -> None:
    extension = extension_class(machines=[Tally()])
    with Node.open(directory, extensions=[extension]) as node:
        with pytest.raises(Rejected, match="__init__"):
            Node.open(create(tmp_path / "other"), extensions=[extension])
        assert node.propose("tally", ["add"]) == 1


# ---- Folders


class Spooling(MinimalExtension):
    """Has a folder."""

    folders = ("spool",)

    def open(self, context: NodeContext) -> None:
        super().open(context)
        (context.directory / "spool").mkdir(exist_ok=True)


@pytest.mark.slow
def test_local_extension_data_survives_a_rejoin() -> None:
    with Cluster(3, mail=False, replay=False, extensions=[Spooling]) as cluster:
        old_id = cluster[2].id
        (cluster.path(2) / "spool" / "file").write_text("kept")
        extension_of(cluster[2]).context.local.put(b"mine/row", b"kept")
        cluster.stop(2)
        raftcluster.rejoin(cluster.path(2), extensions=[Spooling])
        node = cluster.start(2)
        assert node.id != old_id
        assert (cluster.path(2) / "spool" / "file").read_text() == "kept"
        assert extension_of(node).context.local.get(b"mine/row") == b"kept"


def test_node_local_extension_data_is_excluded_from_backups(directory: Path, tmp_path: Path) -> None:
    with Node.open(directory, extensions=[Spooling]) as node:
        (directory / "spool" / "file").write_text("of this host")
        extension_of(node).context.local.put(b"mine/row", b"of this host")
        node.backup(tmp_path / "backup")
        node.destroy("test", keep_software=True)
        eventually(lambda: node.closed)
        eventually(lambda: not (directory / "spool").exists())
    listen = ("127.0.0.1", free_ports(1)[0])
    restored = tmp_path / "restored"
    raftcluster.restore(restored, tmp_path / "backup", node="mx0", listen=listen, extensions=[Spooling], firewall=False)
    with Node.open(restored, extensions=[Spooling]) as node:
        assert list((restored / "spool").iterdir()) == []
        assert extension_of(node).context.local.get(b"mine/row") is None
