"""A node and a worker import nothing after their start, and a command loads none of a node's libraries."""

import shutil
import subprocess
import sys
from pathlib import Path

import pytest

import raftcluster
from raftcluster.testing import Cluster
from tests.support.helpers import free_ports
from tests.support.smtp_server import SmtpServer

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def without_coverage(monkeypatch: pytest.MonkeyPatch) -> None:
    """A program whose coverage is measured would load sqlite3, in which the measurements are stored."""
    monkeypatch.delenv("COVERAGE_PROCESS_CONFIG", raising=False)


WORKER = """
import sys
from raftcluster import Worker

Worker(sys.argv[1]).close()

import asyncio  # A program that awaits has imported it.

sys.addaudithook(lambda event, arguments: event == "import" and print(arguments[0]))

from raftcluster import Envelope, Mail

mail = {"client": "192.0.2.7", "sender": b"j\\xfc@shop.example", "recipient": "b@b\\xfccher.example"}
for path, patience in (sys.argv[1], 60), (sys.argv[1] + ".absent", 0):
    with Worker(path, patience=patience) as worker:
        assert worker.greylist.check(**mail, deadline=60).degraded == (not patience)
        asyncio.run(worker.greylist.acheck(**mail, deadline=60))
        worker.greylist.check_many([Mail(**mail, client_name=None)], deadline=60)
with Worker(sys.argv[1], timeout=60) as worker:
    worker.config.set("a/b", worker.config.get("a/b"))
    worker.greylist.correspondents.add([("b@example.org", "a@shop.example")])
    worker.maillog.write("antispam", "Deleted", **mail)
    worker.quarantine.new_id()
"""
BLOCKING_WORKER = """
import sys
from raftcluster import Envelope, Worker

import msgspec

class Limits(msgspec.Struct):
    per_hour: int = 100

with Worker(sys.argv[1], timeout=60) as worker:
    before = set(sys.modules)
    config, notifications, quarantine = worker.config, worker.notifications, worker.quarantine
    worker.status(), worker.greylist.settings(), worker.on_leader(bool).close()
    worker.greylist.check(client="192.0.2.7", sender="a@shop.example", recipient="b@example.org", deadline=60)
    worker.query("lease", lambda tables, now: tables.scan("leases", b"", None, 1), deadline=60)
    config.register("limits", Limits, deadline=60), config.set("limits/per_hour", 5), config.load("limits")
    config.log(), config.diff(0), config.verify(), config.schemas(), config.reports(), next(config.watch(since=0))
    with config.apply("limits/", lambda *_: None), worker.lease("job", seconds=600):
        worker.lease.list()
    notifications.publish("info", "news"), notifications.list(), next(notifications.subscribe("reader", since=0))
    envelope = Envelope("a@shop.example")
    envelope.rcpt("b@example.org")
    held = quarantine.hold(envelope, b"Subject: held\\n\\n")
    assert not quarantine.search().messages[0].is_banned
    quarantine.list(), quarantine.show(held), quarantine.select(sender="a@shop.example"), quarantine.settings()
    quarantine.discard_many([held])
print(*[name for name in sys.modules.keys() - before if name.startswith(("raftcluster", "asyncio"))])
"""
CONFINED_WORKER = """
import sys
from importlib.machinery import PathFinder
from pathlib import Path
from raftcluster import Worker, objects

class Visits(objects.Counter, name="visits"): ...

with Worker(sys.argv[1], timeout=60) as worker:
    sys.meta_path.remove(PathFinder)  # As after a chroot, no further module's file can be found.
    lists, records = worker.greylist.lists, worker.greylist.records
    file = Path(sys.argv[2])
    file.write_text("192.0.2.0/24\\n")
    lists.load(file, about="client")
    file.write_text("".join(records.export()))
    records.load(file)
    print(len(lists.files()), objects.named.__name__, objects.QueueFull.__name__)
"""
NEW_WORKER = """
import shutil, sys
from importlib.machinery import PathFinder
from raftcluster import Worker

# As after a chroot, neither the package's files nor those of any library can be found.
shutil.rmtree(sys.argv[1])
sys.meta_path.remove(PathFinder)
Worker("absent.sock")
"""
COMMAND = """
import atexit, sys
from raftcluster.cli.entry import run

atexit.register(lambda: print(*sys.modules, file=sys.stderr))
run()
"""
LIBRARIES_OF_A_NODE = ["cryptography", "lmdb", "pysyncobj"]


@pytest.mark.usefixtures("real_nodes")
def test_worker_imports_only_the_modules_it_needs_at_startup() -> None:
    """A later import would fail after a chroot, and mix two versions after an upgrade of the package."""
    with Cluster(1, replay=False) as cluster:
        command = [sys.executable, "-c", WORKER, cluster.worker(0).path]
        done = subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)
    assert done.returncode == 0, done.stderr
    later = done.stdout.splitlines()
    assert [name for name in later if name not in sys.builtin_module_names] == []  # These need no file.


def test_worker_can_be_created_long_after_its_import(tmp_path: Path) -> None:
    shutil.copytree(raftcluster.__path__[0], tmp_path / "raftcluster")
    command = [sys.executable, "-c", NEW_WORKER, tmp_path / "raftcluster"]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=120, check=False)
    assert done.returncode == 0, done.stderr


@pytest.mark.usefixtures("real_nodes")
def test_blocking_calls_of_a_worker_resolve_no_lazy_import(tmp_path: Path) -> None:
    port, lmtp = free_ports(2)
    raftcluster.init(tmp_path / "n", cluster="test", node="one", listen=("127.0.0.1", port))
    options = {"policy": None, "quarantine": f"127.0.0.1:{lmtp}", "nameservers": "none", "ready_seconds": 60}
    with raftcluster.Service(tmp_path / "n", workers=tmp_path / "w", **options):
        command = [sys.executable, "-c", BLOCKING_WORKER, tmp_path / "w"]
        done = subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)
    assert (done.returncode, done.stdout.split()) == (0, []), done.stderr


@pytest.mark.usefixtures("real_nodes")
def test_rare_calls_of_a_worker_need_no_further_module(tmp_path: Path) -> None:
    with Cluster(1, replay=False) as cluster:
        command = [sys.executable, "-c", CONFINED_WORKER, cluster.worker(0).path, tmp_path / "file"]
        done = subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)
    assert done.stdout.split() == ["1", "named", "QueueFull"], done.stderr


@pytest.mark.usefixtures("real_nodes")
def test_commands_for_monitoring_import_only_a_client(tmp_path: Path) -> None:
    raftcluster.init(tmp_path / "n", cluster="test", node="one", listen=("127.0.0.1", *free_ports(1)))
    with raftcluster.Service(tmp_path / "n", policy=None, nameservers="none", ready_seconds=60):
        for name in ("health", "status"):
            command = [sys.executable, "-c", COMMAND, "-C", tmp_path / "n", name]
            done = subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)
            loaded = done.stderr.split()
            assert "raftcluster.calls.node_client" in loaded, done.stderr
            assert [module for module in loaded if module in LIBRARIES_OF_A_NODE] == []


MAIL = """
import socket, subprocess, sys
import raftcluster
from raftcluster import Envelope

WORKER = '''
import sys
from raftcluster import Envelope, Mail, Worker

with Worker(sys.argv[1], timeout=60) as worker:
    mail = {"client": "192.0.2.10", "sender": "a@shop.example", "recipient": "b@example.org"}
    worker.greylist.check(**mail, deadline=60)
    worker.greylist.check_many([Mail(**mail, client_name=None)], deadline=60)
    worker.config.get("a/b"), worker.maillog.write("antispam", "Quarantined", **mail)
    envelope = Envelope("a@shop.example")
    envelope.rcpt("b@example.org")
    worker.quarantine.release(worker.quarantine.hold(envelope, b"Subject: other\\\\n\\\\n"), 1)
'''
path, port = sys.argv[1:3]
options = {"policy": f"unix:{path}/p", "quarantine": True, "release": ("127.0.0.1", int(port)), "nameservers": "none"}
with raftcluster.Service(path, ready_seconds=60, **options) as service, socket.socket(socket.AF_UNIX) as postfix:
    node = service.node
    before = set(sys.modules)
    for recipient in ("b@example.org", "postmaster@example.org"):
        node.greylist.check(client="192.0.2.7", sender="a@shop.example", recipient=recipient, deadline=60)
    mail = raftcluster.Mail(client="192.0.2.8", client_name=None, sender="a@shop.example", recipient="b@example.org")
    node.greylist.check_many([mail], deadline=60)
    postfix.connect(f"{path}/p")
    postfix.sendall(
        b"request=smtpd_access_policy\\nprotocol_state=RCPT\\nclient_address=192.0.2.9\\n"
        b"sender=a@shop.example\\nrecipient=b@example.org\\n\\n"
    )
    assert postfix.recv(1000).startswith(b"action=")
    envelope = Envelope("a@shop.example")
    envelope.rcpt("b@example.org")
    node.quarantine.release(node.quarantine.hold(envelope, b"Subject: held\\n\\n"), 1)
    subprocess.run([sys.executable, "-c", WORKER, path], check=True)
    assert node.maillog.flush(60)
    print(*[name for name in sys.modules.keys() - before if name.startswith("raftcluster")])
"""
OWN_STORE = """
import hashlib, io, sys
import raftcluster
from raftcluster import Envelope

message = b"Subject: held\\n\\n"
with raftcluster.Service(sys.argv[1], nameservers="none", ready_seconds=60) as service:
    quarantine = service.node.quarantine
    quarantine.attach(bytes(32), lambda reference: io.BytesIO(message), lambda *_: "250 Ok")
    before = set(sys.modules)
    envelope = Envelope("a@shop.example")
    envelope.rcpt("b@example.org")
    digest = hashlib.sha256(message).digest()
    quarantine.release(quarantine.capture(envelope, digest=digest, size=len(message), reference="1"), 1)
    print(*[name for name in sys.modules.keys() - before if name.startswith("raftcluster.mail.quarantine")])
"""
UPGRADE = """
import shutil, sys
from importlib.machinery import PathFinder
from pathlib import Path
import raftcluster

path, installed, change = sys.argv[1:4]
assert raftcluster.__file__.startswith(installed)
with raftcluster.Service(path, nameservers="none", ready_seconds=60) as service:
    node = service.node
    if change == "replaced":
        for file in Path(installed).rglob("*.py"):
            file.write_text("raise SystemExit('the next release')")
    elif change == "removed":
        shutil.rmtree(installed)
    else:
        Path(installed).write_bytes(b"")
    sys.meta_path.remove(PathFinder)
    assert node.status()["name"] == "one"
    assert node.quarantine.search().messages == []
    node.greylist.lists.add("allow", "client-name", "/^mail[0-9]+$/")
    node.greylist.check(client="192.0.2.7", sender="a@shop.example", recipient="b@example.org", deadline=60)
    node.verify().check()
    node.backup(f"{path}.backup")
    with node.lease("job"):
        list(node.logs())
"""
PUT_OFF = """
import ast, sys
from pathlib import Path
import raftcluster

with raftcluster.Service(sys.argv[1], nameservers="none", policy=None, ready_seconds=60):
    loaded = sys.modules.copy()
for name, module in loaded.items():
    if name.startswith("raftcluster.") and module.__file__.endswith(".py"):
        wanted = set(vars(module).get("__lazy_modules__", ()))
        for function in ast.walk(ast.parse(Path(module.__file__).read_text())):
            for each in ast.walk(function) if isinstance(function, ast.FunctionDef | ast.AsyncFunctionDef) else ():
                if isinstance(each, ast.Import):
                    wanted |= {alias.name for alias in each.names}
                elif isinstance(each, ast.ImportFrom):
                    present = vars(loaded[each.module]) if each.module in loaded else ()
                    wanted |= {f"{each.module}.{alias.name}" for alias in each.names if alias.name not in present}
        print(*wanted - loaded.keys())
"""
NOT_FOR_EVERY_NODE = (
    "msgspec",  # The program that registers such a type has imported it.
    "raftcluster.mail.quarantine.lmtp",  # It needs an extra, and is imported at the start if the option is given.
    "raftcluster.server.web",  # The same.
    "raftcluster.native.extension",  # It is imported at once, if it was built.
    "raftcluster.mail.report",  # Only the process that writes a report uses these.
)


def run_on_new_node(program: str, folder: Path, *arguments: object, installed: Path | None = None) -> list[str]:
    """Run a program with a new data directory as its first argument, and return the words that it prints."""
    raftcluster.init(folder / "n", cluster="test", node="one", listen=("127.0.0.1", *free_ports(1)))
    prefix = "" if installed is None else f"import sys; sys.path.insert(0, {str(installed)!r})"
    command = [sys.executable, "-c", prefix + program, folder / "n", *map(str, arguments)]
    done = subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)
    assert done.returncode == 0, done.stderr
    return done.stdout.split()


def test_started_node_has_no_import_left_to_do(tmp_path: Path) -> None:
    """An import inside a function escapes `resolve_own_lazy_imports`, so move it to the top of its module."""
    assert [name for name in run_on_new_node(PUT_OFF, tmp_path) if not name.startswith(NOT_FOR_EVERY_NODE)] == []


def test_mail_imports_nothing_after_the_start(tmp_path: Path) -> None:
    with SmtpServer() as server:
        assert run_on_new_node(MAIL, tmp_path, server.port) == []
        assert len(server.taken) == 2


def test_release_from_the_store_of_an_application_imports_nothing_after_attach(tmp_path: Path) -> None:
    assert run_on_new_node(OWN_STORE, tmp_path) == []


@pytest.mark.parametrize(
    "change",
    ["replaced", "removed", pytest.param("archive", marks=pytest.mark.nightly)],
)
def test_running_node_needs_none_of_its_files(tmp_path: Path, change: str) -> None:
    """An upgrade replaces them, and a chroot or dropped privileges hide them, as well as those of all libraries."""
    installed = tmp_path / "site"
    shutil.copytree(raftcluster.__path__[0], installed / "raftcluster")
    if change == "archive":
        installed = Path(shutil.make_archive(str(installed), "zip", installed))
    assert run_on_new_node(UPGRADE, tmp_path, installed, change, installed=installed) == []
