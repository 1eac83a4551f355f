"""The --app option loads an application's classes for each command that needs them, and rejects invalid values."""

import inspect
import json
import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest

import raftcluster
from raftcluster import Service
from raftcluster.cli.app import load_app
from raftcluster.consensus.receipts import ROLLED_BACK, Evidence
from raftcluster.objects import Counter
from raftcluster.testing import Cluster
from tests.support import commands
from tests.support.helpers import eventually, free_ports
from tests.support.terminals import SECONDS, Terminals

SHOP = """
from raftcluster import Migration
from raftcluster.extension import Extension
from raftcluster.objects import Counter

print("the shop is imported")

class Visits(Counter, name="visits"): ...

class Till(Extension):
    name = "till"
    folders = ("till",)

    def open(self, context):
        (context.directory / "till").mkdir(exist_ok=True)

    def status(self):
        return {"till_open": True}

class Sized(Till):
    def __init__(self, size): ...

class FastAPI: ...

def create():
    return app

app = {"machines": [Visits()], "extensions": [Till], "product": "shop/1.0", "features": ["shop.coupons"]}
parts = [Visits, Till, Migration(new=Visits())]
web = FastAPI()
misspelt = {"machine": [Visits()]}
unlisted = {"machines": Visits()}
numbered = {"product": 1}
classes = {"machines": [Visits]}
"""
APP = "--app ./shop.py:app"


class Visits(Counter, name="visits"): ...


@pytest.fixture
def folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    """The current directory, with shop.py. Modules imported from it are unloaded afterwards."""
    (tmp_path / "shop.py").write_text(SHOP)
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", [each for each in sys.path if each not in ("", ".")])
    yield tmp_path
    for name, module in list(sys.modules.items()):
        if str(vars(module).get("__file__")).startswith(str(tmp_path)):
            del sys.modules[name]


def visit(directory: Path) -> int:
    """Count a visit through a worker of the node in `directory`, and return the new number."""
    with raftcluster.Worker(directory / "w.sock") as worker:
        return Visits(worker, deadline=SECONDS).add()


def voters(directory: Path) -> int:
    with suppress(raftcluster.NotRunning):
        return len(raftcluster.Client(directory / "control.sock").status()["voters"])
    return 0


@pytest.mark.nightly
@pytest.mark.slow
def test_commands_suggest_the_app_option_when_it_is_missing(folder: Path) -> None:
    addresses = {name: f"127.0.0.1:{port}" for name, port in zip("abcde", free_ports(5), strict=True)}
    first = raftcluster.Client(folder / "a/control.sock")

    def new(name: str) -> str:
        return f"--node {name} --listen {addresses[name]}"

    def serve(name: str) -> str:
        return f"raftcluster -C {name} serve --workers {name}/w.sock"

    def succeeds(line: str, typed: str | None = None) -> str:
        done = terminals.run(f"raftcluster {line}", typed)
        assert done.returncode == 0, done.stderr
        return done.stdout

    def needs_the_option(line: str, typed: str | None = None) -> str:
        refused = terminals.run(f"raftcluster {line}", typed)
        assert refused.returncode != 0
        assert "--app MODULE:NAME" in refused.stderr
        return succeeds(f"{line} {APP}", typed)

    with Terminals(folder) as terminals:
        assert f"serve {APP}" in succeeds(f"-C a init --name shop --no-mail {new('a')} {APP}")
        a = terminals.start(serve("a"), RAFTCLUSTER_APP=f"{folder}/shop.py:app")
        assert visit(folder / "a") == 1
        assert first.status()["till_open"]
        assert first.members.facts().product == "shop/1.0"
        eventually(lambda: any(each.name == "shop.coupons" for each in first.members.features()))

        invited = commands.run(folder / "a", "invite", "b")
        assert "--node b --app MODULE:NAME\n" in invited.stderr
        token = invited.stdout.strip()
        assert f"serve {APP}" in needs_the_option(f"-C b join {addresses['a']} {new('b')}", token)
        b = terminals.start(f"{serve('b')} {APP}")
        assert visit(folder / "b") == 2
        eventually(lambda: voters(folder / "a") == 2)

        succeeds(f"-C e certs request plain --no-mail {new('e')}")
        assert "--app MODULE:NAME" in terminals.run("raftcluster -C a certs export --request plain bundle").stderr
        succeeds(f"-C c certs request request --no-mail {new('c')} {APP}")
        succeeds("-C a certs export --request request bundle")
        succeeds("-C c certs import bundle")
        c = terminals.start(f"{serve('c')} {APP}")
        assert visit(folder / "c") == 3
        eventually(lambda: voters(folder / "a") == 3)

        assert c.stop() == 0
        assert "--app MODULE:NAME" in terminals.run(serve("c")).stderr
        assert "--app MODULE:NAME" in succeeds("-C c verify --offline")
        assert not json.loads(succeeds(f"-C c verify --offline --json {APP}"))["uninspected"]
        (folder / "c/till/cash").write_text("12")
        needs_the_option("-C c rejoin")
        assert (folder / "c/till/cash").read_text() == "12"
        c = terminals.start(f"{serve('c')} {APP}")
        assert visit(folder / "c") == 4
        eventually(lambda: voters(folder / "a") == 3)

        succeeds("-C a backup saved")
        needs_the_option(f"-C d restore saved {new('d')}")
        terminals.start(f"{serve('d')} {APP}")
        assert visit(folder / "d") == 5

        b.kill()
        c.kill()
        eventually(lambda: "no-quorum" in first.status()["alarms"])
        alternatives = first.status()["next_step"]["alternatives"]
        advised = [each["command"] for alternative in alternatives for each in alternative["commands"]]
        assert any(" recover " in line and "--app MODULE:NAME" in line for line in advised), advised
        a.kill()
        needs_the_option("-C a recover --preview")
        assert f"rejoin --invited ADDRESS {APP}" in needs_the_option("-C a recover --confirm shop")
        terminals.start(f"{serve('a')} {APP}")
        assert visit(folder / "a") == 5


@pytest.mark.usefixtures("real_nodes")
def test_schema_mismatch_on_join_or_restore_suggests_the_app_option(folder: Path) -> None:
    new = ["--node", "b", "--listen", f"127.0.0.1:{free_ports(1)[0]}"]
    with Cluster(1, Visits, mail=False) as cluster:
        cluster[0].backup(folder / "saved")
        join = ["join", f"127.0.0.1:{cluster[0]._mesh.address[1]}", *new]
        token = str(cluster[0].members.invite("b"))
        refusals = [
            commands.run(folder / "b", *join, given=token),
            commands.run(folder / "c", "restore", "saved", *new),
        ]
    assert [each.returncode for each in refusals] == [11, 12]
    for each in refusals:
        assert "schemas differ: visits" in each.stderr
        assert "--app MODULE:NAME" in each.stderr


@pytest.mark.slow
@pytest.mark.usefixtures("real_nodes")
@pytest.mark.parametrize("machines", [(), (Visits,)], ids=["plain", "own classes"])
def test_suggested_rejoin_command_includes_the_app_option_only_if_needed(machines: tuple[type, ...]) -> None:
    with Cluster(3, *machines, mail=False) as cluster:
        node = cluster[0]
        node._on_health("failed", "log/ is corrupt")
        assert ("--app MODULE:NAME" in node.status()["alarms"]["storage"]) is bool(machines)
        cluster.stop(0)
        evidence = Evidence()
        evidence.excluded[node.id] = ROLLED_BACK
        receipts = cluster.path(0) / "receipts.json"
        intact = receipts.read_bytes()
        receipts.write_text(json.dumps({"cluster_id": node.cluster_id, **evidence.to_value()}))
        with pytest.raises(raftcluster.Excluded, match=r"raftcluster -C \S+ rejoin") as caught:
            cluster.start(0)
        assert ("--app MODULE:NAME" in caught.value.remedy) is bool(machines)
        receipts.write_bytes(intact)
        cluster.start(0)


@pytest.mark.slow
def test_installed_cli_does_not_import_from_the_current_directory(folder: Path) -> None:
    command = [str(Path(sys.executable).with_name("raftcluster")), "-C", "a", "recover", "--app", "shop:app"]
    done = subprocess.run(command, capture_output=True, text=True, timeout=SECONDS, check=False)
    assert done.returncode == 4
    assert "write ./shop.py in place of shop" in done.stderr
    assert "the shop is imported" not in done.stderr


def test_load_app_separates_state_machines_from_extensions(folder: Path) -> None:
    assert [each.name for each in load_app("shop.py:Visits")["machines"]] == ["visits"]
    assert [each.name for each in load_app("shop.py:Till")["extensions"]] == ["till"]
    listed = load_app("shop.py:parts")
    assert [type(each).__name__ for each in listed["machines"]] == ["Visits", "Migration"]
    assert [each.name for each in listed["extensions"]] == ["till"]


def test_app_can_be_loaded_by_module_name(folder: Path) -> None:
    sys.path.append(str(folder))
    assert load_app("shop:app")["product"] == "shop/1.0"


def test_app_file_in_a_package_can_use_relative_imports(folder: Path) -> None:
    (folder / "store").mkdir()
    (folder / "store/__init__.py").write_text("app = {'product': 'store/1'}")
    (folder / "store/cluster.py").write_text("import shop\nfrom . import app")
    assert load_app("store/cluster.py:app") == {"product": "store/1"}
    assert load_app("store/__init__.py:app") == {"product": "store/1"}


NEEDS_THE_APP = {
    "join", "rejoin", "request_certificate", "restore", "scrub", "preview", "recover", "init", "open", "Service",
    "ServiceProcess",
}  # fmt: skip


def test_every_function_that_needs_the_application_accepts_its_name() -> None:
    public = [getattr(module, name) for module in (raftcluster, raftcluster.backup) for name in module.__all__]
    functions = [*filter(inspect.isfunction, public), raftcluster.Node.open, Service, raftcluster.ServiceProcess]
    parameters = {each.__name__: inspect.signature(each).parameters for each in functions}
    assert {name for name, names in parameters.items() if "app" in names} >= NEEDS_THE_APP
    assert [name for name, names in parameters.items() if "machines" in names and "app" not in names] == []


@pytest.mark.slow
@pytest.mark.usefixtures("real_nodes")
def test_one_name_serves_a_whole_life_cycle_in_python(folder: Path) -> None:
    app = "shop.py:app"
    a, b, c = (f"127.0.0.1:{port}" for port in free_ports(3))
    raftcluster.init("a", cluster="shop", node="a", listen=a, mail=False, app=app)
    with Service("a", app=app, ready_seconds=SECONDS) as service:
        assert Visits(service.node).add() == 1
        assert service.node.status()["till_open"]
        raftcluster.join("b", address=a, token=service.node.members.invite("b"), node="b", listen=b, app=app)
        with raftcluster.Node.open("b", app=app) as node:
            assert Visits(node).add() == 2
            node.backup(folder / "saved")
    raftcluster.restore("c", "saved", node="c", listen=c, app=app)
    raftcluster.backup.recover("a", confirm="shop", app=app)
    for directory in ("a", "c"):
        with raftcluster.Node.open(directory, app=app) as node:
            assert Visits(node).add() == 3


@pytest.mark.slow
@pytest.mark.usefixtures("real_nodes")
def test_explicit_product_overrides_the_app_and_explicit_machines_are_added(folder: Path) -> None:
    class Sales(Counter, name="sales"): ...

    given = {"app": "shop.py:app", "product": "mall/2.0"}
    raftcluster.init("a", cluster="shop", node="a", listen=f"127.0.0.1:{free_ports(1)[0]}", mail=False, **given)
    assert json.loads(Path("a/node.json").read_text())["product"] == "mall/2.0"
    with raftcluster.Node.open("a", machines=[Sales()], **given) as node:
        assert (Visits(node).add(), Sales(node).add()) == (1, 1)


@pytest.mark.parametrize("app", ["", "shop", "absent:app", [Visits]], ids=repr)
def test_invalid_app_argument_is_rejected_and_creates_no_files(folder: Path, app) -> None:
    with pytest.raises(raftcluster.Rejected, match="app"):
        raftcluster.init("a", cluster="shop", node="a", listen="127.0.0.1:1", app=app)
    assert not (folder / "a").exists()


FAULTY = {
    "raises.py": "1 / 0",
    "needs.py": "import a_missing_package",
    "script.py": "raise SystemExit(2)",
    "syntax.py": "def",
    "queue.py": "app = []",
    "click.py": "app = []",
    "shop.v2.py": "app = []",
}
MISTAKES = {
    "shop": "is not MODULE:NAME (write it with a colon",
    "shop.app": "is not MODULE:NAME",
    "shop.py:create()": "without a call",
    "my shop:app": "'my shop' is not the name of a module",
    "absent.cluster:app": f"has no module absent.cluster (install it for {sys.executable}, or give the path",
    "shop:app": "the current directory is not searched: write ./shop.py",
    "absent.py:app": "absent.py cannot be read: No such file or directory",
    "store/shop:app": "not a Python file (give a path that ends in .py in place of store/shop)",
    "shop.py:visits": "shop.py: did you mean Visits?)",
    "shop.py:everything": "did you mean Visits or Till or Sized?)",
    "shop.py:web": "names an object of type FastAPI, which is not a state machine or extension (name a replicated",
    "shop.py:FastAPI": "names the class FastAPI",
    "shop.py:create": "write `app = create()` in the module",
    "shop.py:Sized": "create the instance in the module",
    "shop.py:misspelt": "has the key 'machine' (its keys may be machines, ",
    "shop.py:unlisted": "as its machines (give a list)",
    "shop.py:numbered": 'has the product 1 (give "name/version")',
    "shop.py:classes": "give an instance: Visits()",
    "raises.py:app": 'raises.py", line 1',
    "needs.py:app": f"No module named 'a_missing_package' (install its dependencies for {sys.executable}",
    "script.py:app": "script exits the process when it is imported",
    "syntax.py:app": "importing syntax raised SyntaxError",
    "queue.py:app": "another module is called queue (rename /",
    "click.py:app": "another module is called click (rename /",
    "shop.v2.py:app": "cannot be imported under its name",
}


@pytest.mark.slow
@pytest.mark.parametrize("app", MISTAKES)
def test_invalid_app_option_fails_with_a_hint_and_creates_no_files(folder: Path, app: str) -> None:
    for name, source in FAULTY.items():
        (folder / name).write_text(source)
    done = commands.run(folder / "a", "certs", "request", "request", "--listen", "127.0.0.1:1", "--app", app, "--json")
    assert done.returncode == 4
    assert MISTAKES[app] in done.stderr
    assert json.loads(done.stdout)["error"]["remedy"]
    assert not (folder / "a").exists()


@pytest.mark.parametrize("changeable", ["", "opt", "opt/shop.py", "opt/other.py", "opt/__pycache__", "opt/store/a.py"])
def test_app_writable_by_other_users_is_not_imported_as_root(
    folder: Path, monkeypatch: pytest.MonkeyPatch, changeable: str
) -> None:
    for name in ("opt/shop.py", "opt/other.py", "opt/__pycache__/a.pyc", "opt/store/__init__.py", "opt/store/a.py"):
        (folder / name).parent.mkdir(exist_ok=True)
        (folder / name).write_text("app = []")
    (folder / changeable).chmod(0o777)
    # For an ordinary user who runs the test, the first folder that belongs to that user is named.
    named = folder / (changeable if os.geteuid() == 0 else "opt")
    monkeypatch.setattr(os, "geteuid", lambda: 0)
    with pytest.raises(raftcluster.Rejected) as caught:
        load_app("opt/shop.py:app")
    assert caught.value.remedy.startswith(f"another user can change {named}: ")
    assert "shop" not in sys.modules


def test_app_owned_by_another_user_is_not_imported_as_root(folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    if os.geteuid() == 0:
        os.chown(folder / "shop.py", 65534, -1)
    monkeypatch.setattr(os, "geteuid", lambda: 0)
    with pytest.raises(raftcluster.Rejected, match="where only root can change it"):
        load_app("shop.py:app")
