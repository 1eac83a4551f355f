"""A program loads the libraries of the greylist only if it uses the greylist, and a client loads little."""

from __future__ import annotations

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


GREYLIST = ["publicsuffixlist", "re2", "spftrace"]
RARE = ["click", "dns", "smtplib", "sqlite3", "tornado", "webencodings"]
PROGRAM = """
import sys
import raftcluster
from raftcluster.objects import Counter

class Visits(Counter, name="visits"): ...

def show():
    print(*[name for name in sys.argv[3:] if name in sys.modules])

path, port = sys.argv[1:3]
raftcluster.init(path, cluster="test", node="one", listen=f"127.0.0.1:{port}")
settings = {"machines": [Visits()], "nameservers": f"127.0.0.1:{port}", "ready_seconds": 60}  # Nothing is looked up.
with raftcluster.Service(path, policy=None, workers=f"{path}/w", **settings) as service, \
raftcluster.Worker(f"{path}/w") as worker:
    assert [Visits(host, deadline=60).add() for host in (service.node, worker)] == [1, 2]
    service.node.status()
show()
with raftcluster.Service(path, policy=f"unix:{path}/p", **settings):
    show()
"""
WITHOUT_DNS = """
import sys
import raftcluster

path, port = sys.argv[1:3]
raftcluster.init(path, cluster="test", node="one", listen=f"127.0.0.1:{port}")
with raftcluster.Service(path, policy=f"unix:{path}/p", nameservers="none", ready_seconds=60) as service:
    print(service.node.greylist.check(client="192.0.2.7", sender="a@shop.example", recipient="b@example.org", \
deadline=60).reason)
print(*[name for name in ("dns", "spftrace") if name in sys.modules])
"""
WORKER = """
import sys
from raftcluster import Worker

Worker(sys.argv[1]).close()
print(*sys.modules)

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
import webencodings  # The library imports it only when it reads a file.
from raftcluster import Worker, objects

class Visits(objects.Counter, name="visits"): ...

with Worker(sys.argv[1], timeout=60) as worker:
    lists, records = worker.greylist.lists, worker.greylist.records
    sys.meta_path.remove(PathFinder)  # As after a chroot, no further module's file can be found.
    file = Path(sys.argv[2])
    file.write_text("192.0.2.0/24\\n")
    lists.load(file, about="client")
    file.write_text("".join(records.export()))
    records.load(file)
    print(len(lists.files()), objects.named.__name__, objects.QueueFull.__name__)
"""
WITHOUT_LAZY_IMPORTS = """
import sys
from raftcluster.internal.system import pinned_code

sys.set_lazy_imports_filter(lambda *_: False)  # As on Python 3.14.
pinned_code._LAZY = None
"""
NEW_WORKER = """
import os, shutil, sys
from importlib.machinery import PathFinder
from raftcluster import Worker

def own_modules():
    return {name for name in sys.modules if name.startswith("raftcluster")}

print(len(own_modules()), flush=True)
if sys.argv[1] == "fork":
    if child := os.fork():
        sys.exit(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]))
    inherited = own_modules()
    Worker("absent.sock")
    assert own_modules() == inherited
else:  # As after a chroot, neither the package's files nor those of any library can be found.
    shutil.rmtree(sys.argv[2])
    sys.meta_path.remove(PathFinder)
    Worker("absent.sock")
put_off = {lazy for name in own_modules() for lazy in vars(sys.modules[name]).get("__lazy_modules__", ())}
print(*put_off - sys.modules.keys())
"""
NEVER_USED_BY_A_WORKER = {
    "asyncio",  # A program that awaits has imported it.
    *(f"raftcluster.{name}" for name in "config.machine config.paging config.schema events.audit status".split()),
    *(f"raftcluster.mail.greylist.dns.{name}" for name in "blocklists results".split()),
    *(f"raftcluster.mail.quarantine.{name}" for name in "search.matching verdict".split()),
}
"""What the modules of a worker may put off. Anything else belongs in `_import_parts` of `assembly/worker.py`."""
COMMAND = """
import atexit, sys
from raftcluster.cli.entry import run

atexit.register(lambda: print(*sys.modules, file=sys.stderr))
run()
"""
LAZY = sys.version_info >= (3, 15)
"""Whether `__lazy_modules__` has an effect."""
WORKER_MODULES = 110
SERVICE_MODULES = 570
"""How many of the package's modules the import of `Worker`, and a plain `Service`, may load."""
NOT_IN_A_COMMAND = [
    *"cryptography lmdb pysyncobj rich raftcluster.config raftcluster.mail raftcluster.node.api".split(),
    *"raftcluster.server raftcluster.storage".split(),
    *("asyncio ctypes hashlib raftcluster.events".split() if LAZY else []),
]
NOT_IN_A_WORKER = [
    *GREYLIST,
    *RARE,
    *"cryptography lmdb pysyncobj".split(),
    *(f"raftcluster.{name}" for name in "consensus node.node objects storage transport".split()),
    *(f"raftcluster.mail.greylist.{name}" for name in "api decider exempt lists machine.machine".split()),
    *(f"raftcluster.{name}.api" for name in "config mail.quarantine node notifications".split()),
    *(f"raftcluster.{name}" for name in "mail.quarantine.machine notifications.machine server".split()),
    *("asyncio raftcluster.config.machine raftcluster.events raftcluster.status".split() if LAZY else []),
]


@pytest.mark.usefixtures("real_nodes")
def test_worker_imports_only_the_modules_it_needs_at_startup() -> None:
    """A later import would fail after a chroot, and mix two versions after an upgrade of the package."""
    with Cluster(1, replay=False) as cluster:
        command = [sys.executable, "-c", WORKER, cluster.worker(0).path]
        done = subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)
    assert done.returncode == 0, done.stderr
    at_first, *later = done.stdout.splitlines()
    assert [name for name in at_first.split() if name in NOT_IN_A_WORKER] == []
    assert [name for name in later if name not in sys.builtin_module_names] == []  # These need no file.


@pytest.mark.parametrize(("event", "is_lazy"), [("chroot", LAZY), ("fork", LAZY), ("chroot", False)])
def test_worker_can_be_created_long_after_its_import(tmp_path: Path, event: str, is_lazy: bool) -> None:
    shutil.copytree(raftcluster.__path__[0], tmp_path / "raftcluster")
    program = NEW_WORKER if is_lazy == LAZY else WITHOUT_LAZY_IMPORTS + NEW_WORKER
    command = [sys.executable, "-c", program, event, tmp_path / "raftcluster"]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=120, check=False)
    assert done.returncode == 0, done.stderr
    imported, *put_off = done.stdout.split()
    assert int(imported) <= WORKER_MODULES or not is_lazy
    assert set(put_off) <= NEVER_USED_BY_A_WORKER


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
def test_worker_that_has_read_the_rare_parts_needs_no_further_module(tmp_path: Path) -> None:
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
            assert [module for module in loaded if module in NOT_IN_A_COMMAND] == []


def test_dns_libraries_are_not_imported_if_no_name_servers_are_configured(tmp_path: Path) -> None:
    command = [sys.executable, "-c", WITHOUT_DNS, str(tmp_path / "n"), str(*free_ports(1))]
    done = subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)
    assert done.stdout.splitlines() == ["new", ""], done.stderr


def test_greylist_dependencies_are_imported_only_when_a_policy_server_starts(tmp_path: Path) -> None:
    command = [sys.executable, "-c", PROGRAM, str(tmp_path / "n"), str(*free_ports(1)), *GREYLIST, *RARE]
    done = subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)
    assert done.returncode == 0, done.stderr
    assert done.stdout.splitlines() == ["", " ".join(GREYLIST)]


SERVICE = """
import sys
import raftcluster

with raftcluster.Service(sys.argv[1], nameservers="none", ready_seconds=60) as service:
    service.node.greylist.check(client="192.0.2.7", sender="a@shop.example", recipient="b@example.org", deadline=60)
    service.node.config.set("a/b", 1, deadline=60)
    print(*sys.modules)
"""
NOT_IN_A_PLAIN_SERVICE = [
    *"assembly.cluster_steps assembly.operations hosts.discovery hosts.firewall hosts.remote".split(),
    *(f"lifecycle.{name}" for name in "backup.file backup.recovery bootstrap forming.roster teardown_steps".split()),
    *(f"mail.{name}" for name in "desk.desk files.writer maillog.exporter policy.server report.process".split()),
    *(f"mail.greylist.{name}" for name in "dns.service importers lists.file_syntax records.record_file".split()),
    *(f"mail.quarantine.{name}" for name in "copies.copies held_mail search.search store".split()),
    *"membership.joining.join objects.definition objects.queue objects.rows server.web.server".split(),
    *"calls.node_client calls.remote_stream leases.holder membership.joining.join_protocol verification.report".split(),
    *(f"lifecycle.{name}" for name in "backup.offline forming keeping_data leaving stopped_host".split()),
    *(f"mail.{name}" for name in "greylist.explain maillog.formats maillog.merge".split()),
    *(f"mail.quarantine.{name}" for name in "copies release search".split()),
]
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
from raftcluster.internal.system.pinned_code import import_lazy_modules

path, installed, change = sys.argv[1:4]
assert raftcluster.__file__.startswith(installed)
with raftcluster.Service(path, nameservers="none", ready_seconds=60) as service:
    node = service.node
    node.greylist.check(client="192.0.2.7", sender="a@shop.example", recipient="b@example.org", deadline=60)
    if change == "replaced":
        for file in Path(installed).rglob("*.py"):
            file.write_text("raise SystemExit('the next release')")
    elif change == "removed":
        shutil.rmtree(installed)
    else:
        Path(installed).write_bytes(b"")
    sys.meta_path.remove(PathFinder)
    libraries = {"sortedcontainers", *(name.partition(".")[0] for name in sys.modules)}  # It is pinned too.
    assert node.status()["name"] == "one"
    assert node.quarantine.search().messages == []
    import_lazy_modules()
    assert "raftcluster.mail.desk.desk" in sys.modules
    print(*{name.partition(".")[0] for name in sys.modules} - libraries)
"""


def run_on_new_node(program: str, folder: Path, *arguments: object, installed: Path | None = None) -> list[str]:
    """Run a program with a new data directory as its first argument, and return the words that it prints."""
    raftcluster.init(folder / "n", cluster="test", node="one", listen=("127.0.0.1", *free_ports(1)))
    prefix = "" if installed is None else f"import sys; sys.path.insert(0, {str(installed)!r})"
    command = [sys.executable, "-c", prefix + program, folder / "n", *map(str, arguments)]
    done = subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)
    assert done.returncode == 0, done.stderr
    return done.stdout.split()


def test_service_without_options_loads_no_additions(tmp_path: Path) -> None:
    loaded = run_on_new_node(SERVICE, tmp_path)
    forbidden = [*RARE, *(f"raftcluster.{name}" for name in NOT_IN_A_PLAIN_SERVICE if LAZY)]
    assert "raftcluster.mail.greylist.api" in loaded
    assert [name for name in loaded if name in forbidden] == []
    assert sum(name.startswith("raftcluster") for name in loaded) <= SERVICE_MODULES or not LAZY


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
