"""A `ServiceProcess` takes the arguments of `Service`, and has its life cycle, its errors and its log."""

import asyncio
import inspect
import json
import logging
import os
import secrets
import signal
import socket
import stat
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

import psutil
import pytest

import raftcluster
from raftcluster import Client, Roster, Service, ServiceProcess
from raftcluster.assembly import process_protocol
from raftcluster.assembly.node import NodeSettings
from raftcluster.assembly.service_process import ProcessSettings
from raftcluster.consensus.ports import Bounds, Timing
from raftcluster.internal.system.launcher import lock_holder
from raftcluster.objects import Counter
from tests.support import commands
from tests.support.children import Child
from tests.support.helpers import PATIENCE_SECONDS, eventually, free_ports

pytestmark = pytest.mark.usefixtures("real_nodes")

APP = """
import logging

from raftcluster.extension import Extension
from raftcluster.objects import Counter


class Visits(Counter, name="visits"): ...


class Talkative(Extension):
    name = "talkative"

    def start(self):
        log = logging.getLogger("shop")
        log.debug("a detail")
        log.info("%d of %s", 3, "café", extra={"order": 17, "items": {"tea"}})
        try:
            1 / 0
        except ZeroDivisionError:
            log.exception("a fault in %s", ["a", "list"])


class Faulty(Extension):
    name = "faulty"

    def open(self, context):
        raise KeyError("warehouse")
"""
MAIL = {"client": "192.0.2.7", "sender": "anna@example.net", "recipient": "ben@example.org"}


class Visits(Counter, name="visits"): ...


def create(path: Path, *, mail: bool = False) -> Path:
    raftcluster.init(path, cluster="shop", node="a", listen=("127.0.0.1", *free_ports(1)), mail=mail)
    return path


@pytest.fixture
def data(tmp_path):
    return create(tmp_path / "data")


@pytest.fixture
def shop(tmp_path, monkeypatch):
    """The module `shop`, which only this process's `sys.path` leads to."""
    (tmp_path / "code").mkdir()
    (tmp_path / "code/shop.py").write_text(APP)
    monkeypatch.syspath_prepend(tmp_path / "code")
    return tmp_path / "code/shop.py"


@pytest.fixture
def rosters(tmp_path):
    (tmp_path / "secret").write_text(secrets.token_hex(32))
    (tmp_path / "secret").chmod(0o600)
    peers = [f"{name}=127.0.0.1:{port}" for name, port in zip("abc", free_ports(3), strict=True)]
    return {name: Roster.read("shop", peers, tmp_path / "secret", node=name, mail=False) for name in "abc"}


@pytest.fixture(params=[Service, ServiceProcess])
def kind(request):
    """Each of the two classes, for the tests of what they have in common."""
    return request.param


def test_node_runs_in_a_child_and_leaves_nothing_behind(tmp_path):
    data = create(tmp_path / "data", mail=True)
    with ServiceProcess(data, policy=f"unix:{tmp_path}/policy", nameservers="none") as service:
        child = psutil.Process(lock_holder(data))
        assert child.ppid() == os.getpid()
        assert service.worker.greylist.check(**MAIL, deadline=PATIENCE_SECONDS).reason == "new"
        assert f"unix:{tmp_path}/policy" in service.postfix_line
        assert Client(data).status()["workers"]["path"] == str(data / "workers.sock")
    assert not child.is_running()
    assert list(raftcluster.read_events(data))[-1]["event"] == "node-stopped"
    with pytest.raises(raftcluster.Unavailable, match="the worker was closed"):
        service.worker.config.get("key")


def test_every_argument_of_service_is_passed_on_or_is_an_object_of_this_process():
    def keywords(kind):
        return {each.name for each in inspect.signature(kind).parameters.values() if each.kind == each.KEYWORD_ONLY}

    of_service = keywords(Service) | NodeSettings.__optional_keys__
    of_process = keywords(ServiceProcess) | ProcessSettings.__optional_keys__
    assert of_service - of_process == {"machines", "extensions", "outlet", "nft", "dedicated"}
    assert of_process <= of_service


def test_arguments_arrive_unchanged():
    hosts = {"b": ("::1", 1), "a": ("mx1", 2)}
    roster = Roster("shop", hosts, bytes(range(256)), "a", ("::", 3), False, False, frozenset("a"))
    arguments = {"roster": roster, "timing": Timing(heartbeat=0.5), "bounds": Bounds(queue=7), "files": "caf\udce9"}
    sent = json.dumps(process_protocol.describe_arguments(arguments))
    arrived = process_protocol.revive_arguments(json.loads(sent))
    assert arrived == arguments
    assert list(arrived["roster"].hosts) == ["b", "a"]  # The first host founds the cluster.


@pytest.mark.parametrize(
    ("arguments", "advice"),
    [
        ({"machines": [Visits()]}, 'app="MODULE:NAME"'),
        ({"dedicated": True}, "leave it out"),
        ({"app": [Visits]}, 'write "MODULE:NAME"'),
        ({"app": "__main__:app"}, "another process can import"),
        ({"alarm_command": print}, "as `Service` documents it"),
    ],
)
def test_argument_that_cannot_cross_a_process_is_rejected_at_once(arguments, advice):
    with pytest.raises(raftcluster.Rejected) as raised:
        ServiceProcess("data", **arguments)
    assert advice in raised.value.remedy


@pytest.mark.slow
def test_application_is_named_as_a_module_or_a_file(data, shop):
    for count, app in enumerate(["shop:Visits", f"{shop}:Visits"], 1):
        service = ServiceProcess(data, app=app, workers=data.parent / "w.sock")
        with service:
            assert Visits(service.worker).add() == count
    with service:
        assert Visits(service.worker).add() == 3
        assert service.worker.path == str(data.parent / "w.sock")


@pytest.mark.slow
def test_start_raises_the_same_errors_as_service(data, tmp_path):
    def error_of(kind, path, **arguments):
        with pytest.raises(raftcluster.RaftclusterError) as raised, kind(path, **arguments):
            pass
        return type(raised.value), raised.value.as_dict()

    with socket.create_server(("127.0.0.1", 0)) as taken:
        mistakes = [(tmp_path / "none", {}), (data, {"web": taken.getsockname()}), (data, {"policy": "nonsense"})]
        for path, arguments in mistakes:
            assert error_of(ServiceProcess, path, **arguments) == error_of(Service, path, **arguments)
    assert [each for each in psutil.Process().children() if str(tmp_path) in " ".join(each.cmdline())] == []


@pytest.mark.slow
def test_start_explains_a_fault_of_the_application(data, shop):
    with pytest.raises(raftcluster.Rejected, match="did you mean Visits"), ServiceProcess(data, app="shop:Visit"):
        pass
    assert "has no Visit" in (data / "failure.json").read_text()  # `raftcluster status` shows it.

    with (
        pytest.raises(raftcluster.RaftclusterError, match="KeyError") as raised,
        ServiceProcess(data, app="shop:Faulty"),
    ):
        pass
    assert 'raise KeyError("warehouse")' in raised.value.__notes__[0]

    shop.write_text(f"import raftcluster\nraftcluster.ServiceProcess({str(data)!r}, app='shop:app').__enter__()\n")
    with pytest.raises(raftcluster.Rejected, match="__main__"), ServiceProcess(data, app="shop:app"):
        pass

    shop.write_text("import os\nos._exit(3)\n")
    with pytest.raises(raftcluster.NotRunning, match="exited with code 3"), ServiceProcess(data, app="shop:app"):
        pass


def test_start_without_an_interpreter_names_the_remedy(data):
    raftcluster.set_interpreter(data / "python")
    try:
        with pytest.raises(raftcluster.Refusal, match="set_interpreter"), ServiceProcess(data):
            pass
    finally:
        raftcluster.set_interpreter(None)


@pytest.mark.slow
def test_stop_ends_the_wait_but_not_the_node(kind, data):
    with kind(data) as service, raftcluster.Worker(data) as worker:
        assert (service.wait(0), service.end_reason) == (False, None)
        service.stop()
        assert (service.wait(), service.end_reason) == (True, "stopped")
        threading.Thread(target=service.stop).start()
        assert asyncio.run(service.await_stop()) is True
        assert worker.config.set("key", 1)
    assert service.end_reason == "stopped"
    with service:
        assert service.end_reason is None
    assert service.end_reason == "stopped"


@pytest.mark.usefixtures("default_call_deadlines")
def test_serve_has_the_defaults_of_service_except_for_the_policy_port(data, monkeypatch):
    def record(service, path, **arguments):
        given.update(arguments)
        raise raftcluster.Rejected("the arguments are recorded")

    given = {}
    parameters = inspect.signature(raftcluster.Node).parameters | inspect.signature(Service).parameters
    monkeypatch.setattr(Service, "__init__", record)
    monkeypatch.delenv("RAFTCLUSTER_NAMESERVERS", raising=False)
    assert "the arguments are recorded" in commands.run(data, "serve").stderr
    given["release"] = "{}:{}".format(*given["release"])
    # `notify` and `dedicated` say that the process runs nothing else.
    assert {name for name, value in given.items() if value != parameters[name].default} == {
        "policy",
        "notify",
        "dedicated",
    }


@pytest.mark.slow
def test_both_sockets_are_in_the_directory_and_admit_only_the_owner(kind, data):
    with kind(data):
        assert {each.name: stat.S_IMODE(each.stat().st_mode) for each in data.glob("*.sock")} == {
            "control.sock": 0o600,
            "workers.sock": 0o600,
        }
    with kind(data, workers=data.parent / "w.sock"):
        assert [each.name for each in data.glob("*.sock")] == ["control.sock"]


@pytest.mark.slow
def test_worker_finds_a_plain_serve_by_its_directory(data, tmp_path):
    words = [sys.executable, "-m", "raftcluster", "-C", str(data), "serve"]
    serve = Child("serve", words, tmp_path / "serve.log")
    try:
        with raftcluster.Worker(data) as worker:
            assert worker.config.set("key", 1, deadline=PATIENCE_SECONDS)
    finally:
        serve.kill()


@pytest.mark.slow
@pytest.mark.parametrize(("arguments", "voters"), [({}, 1), ({"give_up_vote": False}, 2)], ids=["default", "kept"])
def test_one_of_two_gives_up_its_vote_unless_told_to_keep_it(kind, arguments, voters, data, tmp_path):
    with raftcluster.Node.open(data) as staying:
        token = staying.members.invite("b")
        listen = ("127.0.0.1", *free_ports(1))
        raftcluster.join(tmp_path / "b", address=staying._mesh.address, token=token, node="b", listen=listen)
        with kind(tmp_path / "b", **arguments):
            eventually(lambda: len(staying.status()["voters"]) == 2, PATIENCE_SECONDS)
        assert len(staying.status()["voters"]) == voters
        if voters == 1:
            assert staying.config.set("key", 1)


@pytest.mark.slow
def test_stop_ends_the_wait_for_the_other_hosts_of_a_roster(kind, rosters, tmp_path):
    service = kind(tmp_path / "a", roster=rosters["a"])
    with ThreadPoolExecutor(1) as pool:
        entering = pool.submit(service.__enter__)
        try:
            eventually((tmp_path / "a/control.sock").exists, PATIENCE_SECONDS)
        finally:
            service.stop()
        with pytest.raises(raftcluster.Unavailable, match="stopped before the cluster was formed"):
            entering.result()


@pytest.mark.slow
def test_roster_forms_a_cluster_and_wait_reports_a_removal_and_the_destruction(kind, rosters, tmp_path):
    services = {name: kind(tmp_path / name, roster=roster) for name, roster in rosters.items()}
    with ExitStack() as running, ThreadPoolExecutor(3) as pool:
        list(pool.map(running.enter_context, services.values()))
        workers = {name: running.enter_context(raftcluster.Worker(tmp_path / name)) for name in "ac"}
        workers["a"].config.set("key", 1)
        assert workers["c"].config.get("key", consistency="linearizable") == 1
        client = Client(tmp_path / "a")
        eventually(lambda: len(client.status()["voters"]) == 3, PATIENCE_SECONDS)

        client.members.remove("c")
        with pytest.raises(raftcluster.Removed):
            services["c"].wait(PATIENCE_SECONDS)
        with pytest.raises(raftcluster.Removed):
            workers["c"].config.set("key", 2)
        assert services["b"].wait(0) is False
        assert [each.end_reason for each in services.values()] == [None, None, "removed"]

        words = [sys.executable, "-m", "raftcluster", "-C", tmp_path / "a", "destroy", "--every-node"]
        subprocess.run([*words, "--confirm", "shop"], check=True, timeout=PATIENCE_SECONDS)
        assert [services[name].wait(PATIENCE_SECONDS) for name in "ab"] == [True, True]
        services["a"].stop()
        assert [each.end_reason for each in services.values()] == ["destroyed", "destroyed", "removed"]
    assert [each.end_reason for each in services.values()] == ["destroyed", "destroyed", "removed"]
    assert not (tmp_path / "b/node.json").exists()


@pytest.mark.slow
def test_wait_raises_if_the_node_dies_and_checks_follow_on_unavailable(tmp_path, caplog):
    data = create(tmp_path / "data", mail=True)
    with raftcluster.Node.open(data, nameservers="none") as node:
        node.greylist.configure({"on_unavailable": "defer"})
    with ServiceProcess(data, policy=None, nameservers="none") as service:
        os.kill(lock_holder(data), signal.SIGKILL)
        for wait in (service.wait, lambda: asyncio.run(service.await_stop())):
            with pytest.raises(raftcluster.NotRunning, match="killed by signal 9"):
                wait()
        assert service.end_reason == "failed"
        verdict = service.worker.greylist.check(**MAIL, deadline=0.1)
        assert (verdict.action, bool(verdict.degraded)) == ("defer", True)
    assert [each.levelname for each in caplog.records if "killed by signal 9" in each.getMessage()] == ["CRITICAL"]
    assert lock_holder(data) is None


@pytest.mark.slow
@pytest.mark.parametrize("level", [logging.DEBUG, logging.INFO, logging.ERROR])
def test_records_of_the_child_reach_the_handlers_of_this_process(level, data, shop, caplog):
    caplog.set_level(level, "shop")
    caplog.handler.setLevel(logging.NOTSET)
    with ServiceProcess(data, app="shop:Talkative"):
        child = lock_holder(data)
    *others, fault = (each for each in caplog.records if each.name == "shop")
    expected = {logging.DEBUG: ["a detail", "3 of café"], logging.INFO: ["3 of café"], logging.ERROR: []}
    assert [each.getMessage() for each in others] == expected[level]
    if others:
        assert (others[-1].msg, others[-1].order, others[-1].items) == ("%d of %s", 17, "{'tea'}")
    assert (fault.getMessage(), fault.funcName, fault.process) == ("a fault in ['a', 'list']", "start", child)
    assert "ZeroDivisionError" in logging.Formatter().format(fault)
    assert "1 / 0" in logging.Formatter().formatException(fault.exc_info)  # structlog and loguru read only this.


@pytest.mark.slow
def test_record_factory_sees_the_real_fields_and_cannot_end_the_node(data, shop, caplog):
    def factory(name, *arguments, **named):
        if name == "raftcluster.service":
            raise ValueError("a faulty factory")
        record = usual(name, *arguments, **named)
        record.package = record.name.split(".")[0]
        return record

    usual = logging.getLogRecordFactory()
    caplog.set_level(logging.INFO)
    logging.setLogRecordFactory(factory)
    try:
        with ServiceProcess(data, app="shop:Talkative") as service:
            assert service.worker.config.set("key", 1)
    finally:
        logging.setLogRecordFactory(usual)
    assert [each.package for each in caplog.records if each.name == "shop"] == ["shop", "shop"]


@pytest.mark.slow
def test_leaving_twice_writes_to_no_other_file(data, tmp_path):
    service = ServiceProcess(data)
    assert service.postfix_line is None
    with service:
        pass
    with ExitStack() as files:
        for _ in range(20):  # They take the numbers that the service has used.
            files.enter_context((tmp_path / "other").open("ab"))
        service.__exit__(None, None, None)
    assert (tmp_path / "other").read_bytes() == b""


@pytest.mark.slow
def test_hung_handler_delays_neither_the_start_nor_the_node(data, caplog):
    released = threading.Event()
    handler = logging.Handler()
    handler.emit = lambda record: released.wait()
    caplog.set_level(logging.INFO, "raftcluster")
    logging.getLogger("raftcluster").addHandler(handler)
    try:
        with ServiceProcess(data) as service:
            assert service.worker.config.set("key", 1)
            released.set()
    finally:
        released.set()
        logging.getLogger("raftcluster").removeHandler(handler)
    assert "stopping" in caplog.messages


@pytest.mark.slow
def test_systemd_is_notified_by_the_program_itself(kind, data, tmp_path, monkeypatch):
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
        systemd.bind(str(tmp_path / "notify"))
        systemd.setsockopt(socket.SOL_SOCKET, socket.SO_PASSCRED, 1)
        systemd.settimeout(PATIENCE_SECONDS)
        monkeypatch.setenv("NOTIFY_SOCKET", str(tmp_path / "notify"))
        with kind(data, notify=True):
            pass
        for expected in (b"READY=1", b"STOPPING=1"):
            state, [(_, _, sender)], _, _ = systemd.recvmsg(100, 100)
            assert (state, int.from_bytes(sender[:4], sys.byteorder)) == (expected, os.getpid())
