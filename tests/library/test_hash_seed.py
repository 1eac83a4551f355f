"""`serve` and `ServiceProcess` run an application with one secret hash seed on all members."""

import os
import secrets
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path
from random import Random

import pytest

import raftcluster
from raftcluster import Node, RaftclusterError, Refusal, ServiceProcess, Worker
from raftcluster.internal.system import hash_seed
from raftcluster.internal.system.launcher import lock_holder
from raftcluster.testing import Cluster
from raftcluster.transport.connect import dial_any_cluster
from tests.library.set_orders import Orders
from tests.support.checkout import ROOT
from tests.support.children import Child
from tests.support.helpers import PATIENCE_SECONDS, SEED, eventually, free_ports

pytestmark = [pytest.mark.usefixtures("real_nodes"), pytest.mark.slow]

APP = "tests.library.set_orders:Orders"


@pytest.fixture(autouse=True)
def no_seed_of_the_operator(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("PYTHONHASHSEED", raising=False)


def order_with_seed_of(directory: Path) -> list[str]:
    record = hash_seed.read(directory)
    assert record is not None
    environment = {**os.environ, "PYTHONHASHSEED": str(int.from_bytes(record[8:]) or 1)}
    program = "print(*{f'user{number}' for number in range(30)})"
    return subprocess.check_output([sys.executable, "-c", program], env=environment, text=True).split()


def order_at(directory: Path, variable: str | None = None) -> list[str]:
    found: list[str] = []

    def ask() -> bool:
        with suppress(RaftclusterError), Worker(directory) as worker:
            found.extend(Orders(worker).order())
            assert Orders(worker).variable() == variable
        return bool(found)

    eventually(ask, PATIENCE_SECONDS)
    return found


def contains(file: Path, data: bytes) -> bool:
    with file.open("rb") as opened:
        return data in opened.read(1 << 24)  # The rest of a table file is a hole.


@contextmanager
def serving(directory: Path, python_options: list[str], *options: str, **variables: str) -> Iterator[None]:
    program = f"import sys; sys.path.insert(0, {str(ROOT)!r}); from raftcluster.cli.entry import run; run()"
    words = [sys.executable, *python_options, "-c", program, "-C", str(directory), "serve", "--app", APP, *options]
    child = Child("serve", words, directory.with_suffix(".log"), env={**os.environ, **variables})
    try:
        yield
        assert child.stop(PATIENCE_SECONDS) == 0
    finally:
        child.kill()


def test_members_that_have_joined_share_a_seed_that_is_stored_nowhere_else() -> None:
    with Cluster(2, mail=False) as cluster:
        record = hash_seed.read(cluster.path(0))
        assert record is not None
        assert hash_seed.read(cluster.path(1)) == record
        assert (cluster.path(1) / hash_seed.FILE).stat().st_mode & 0o077 == 0
        with closing(dial_any_cluster(cluster[0]._mesh.address)) as stranger:
            assert record not in stranger.greeting.values()
        assert repr(record) not in repr(cluster[0].overview())
        files = [each for each in cluster.path(0).rglob("*") if each.is_file() and each.name != "LOCK"]
        assert [each.name for each in files if contains(each, record)] == ["hash-seed"]


def test_members_without_seeds_get_the_same_one_although_they_cannot_reach_each_other() -> None:
    with Cluster(2, mail=False) as cluster:
        for number in range(2):
            cluster.stop(number)
        for number in range(2):
            (cluster.path(number) / hash_seed.FILE).unlink()  # As with data from before 3.0.
            Node.open(cluster.path(number), ready_seconds=0).close()
        assert hash_seed.read(cluster.path(0)) == hash_seed.read(cluster.path(1)) is not None


@pytest.mark.parametrize("program", ["serve", "ServiceProcess"])
def test_member_takes_the_stored_seed_of_the_others_before_it_applies_a_command(program: str) -> None:
    with Cluster(3, Orders(), mail=False, replay=False) as cluster, ExitStack() as running:
        directory, record = cluster.path(2), hash_seed.read(cluster.path(0))
        cluster.stop(2)
        (directory / hash_seed.FILE).unlink()
        Orders(cluster[0]).note_order()
        notes = directory.with_suffix(".orders")
        running.enter_context(pytest.MonkeyPatch.context()).setenv("ORDER_NOTES", str(notes))
        running.enter_context(serving(directory, []) if program == "serve" else ServiceProcess(directory, app=APP))
        eventually(lambda: notes.exists() and notes.read_text(), PATIENCE_SECONDS)
        assert hash_seed.read(directory) == hash_seed.read(cluster.path(0)) == record
        assert notes.read_text().split() == order_at(directory) == order_with_seed_of(directory)


def test_set_literals_have_one_order_from_source_and_from_any_pyc_file(tmp_path: Path) -> None:
    random = Random(SEED)
    words = ["".join(random.choices("abc@.é", k=random.randint(1, 6))) for _ in range(60)]
    values = [*words, *range(250, 270), 1.5, b"x", None, *zip(words[:20], words[10:30], strict=True)]
    literals = [", ".join(map(repr, random.sample(values, random.randint(3, 40)))) for _ in range(200)]
    (tmp_path / "helper.py").write_text("".join(f"print(ascii([x for x in {{{each}}}]))\n" for each in literals))
    (tmp_path / "shop.py").write_text("import helper\nraise SystemExit\n")
    environment = {name: text for name, text in os.environ.items() if name != "PYTHONDONTWRITEBYTECODE"}

    def orders() -> list[str]:
        words = [sys.executable, "-m", "raftcluster", "-C", tmp_path / "node", "serve", "--app", "shop:app"]
        variables = {**environment, "PYTHONHASHSEED": "4711", "PYTHONPATH": f"{ROOT}:{tmp_path}"}
        printed = subprocess.run(words, env=variables, capture_output=True, text=True, check=False).stderr
        return [line for line in printed.splitlines() if line.startswith("[")]

    from_source = orders()
    assert len(from_source) == len(literals)
    assert list(tmp_path.glob("__pycache__/helper.*"))
    assert orders() == from_source
    subprocess.run([sys.executable, "-m", "compileall", "-qf", tmp_path / "helper.py"], check=True)
    assert orders() == from_source


def test_node_does_not_start_in_an_interpreter_that_ignores_the_seed(tmp_path: Path) -> None:
    raftcluster.init(tmp_path / "node", cluster="demo", node="mx1", listen=("127.0.0.1", free_ports(1)[0]), mail=False)
    wrapper = tmp_path / "python"
    wrapper.write_text(f'#!/bin/sh\nexec {sys.executable} -E "$@"\n')
    wrapper.chmod(0o755)
    raftcluster.set_interpreter(wrapper)
    try:
        with pytest.raises(Refusal, match="PYTHONHASHSEED"), ServiceProcess(tmp_path / "node", app=APP):
            pass
    finally:
        raftcluster.set_interpreter(None)


def test_service_process_and_isolated_serve_use_the_seed_from_the_first_start_on(tmp_path: Path) -> None:
    directory = tmp_path / "node"
    raftcluster.init(directory, cluster="demo", node="mx1", listen=("127.0.0.1", free_ports(1)[0]), mail=False)
    with ServiceProcess(directory, app=APP):
        first = order_at(directory)
    assert first == order_with_seed_of(directory)
    with serving(directory, ["-I"]):
        assert order_at(directory) == first


def test_serve_that_founds_its_cluster_uses_its_seed_and_notifies_systemd(tmp_path: Path) -> None:
    directory, secret = tmp_path / "node", tmp_path / "secret"
    secret.write_text(secrets.token_hex(32))
    secret.chmod(0o600)
    roster = ["--name", "demo", "--peers", f"mx1=127.0.0.1:{free_ports(1)[0]}", "--secret-file", str(secret)]
    with ExitStack() as stack:
        systemd = stack.enter_context(socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM))
        systemd.bind(str(tmp_path / "notify"))
        systemd.settimeout(PATIENCE_SECONDS)
        stack.enter_context(serving(directory, [], *roster, "--no-mail", NOTIFY_SOCKET=systemd.getsockname()))
        assert order_at(directory) == order_with_seed_of(directory)
        while systemd.recv(4096) != b"READY=1":
            pass


def test_seed_that_the_operator_has_set_is_kept(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    raftcluster.init(tmp_path / "node", cluster="demo", node="mx1", listen=("127.0.0.1", free_ports(1)[0]), mail=False)
    Node.open(tmp_path / "node", machines=[Orders()]).close()
    monkeypatch.setenv("PYTHONHASHSEED", "4711")
    with ServiceProcess(tmp_path / "node", app=APP) as service:
        assert Orders(service.worker).variable() == "4711"
        expected = Orders(service.worker).order()
    with serving(tmp_path / "node", ["-I"]):  # That option makes Python ignore the variable.
        assert order_at(tmp_path / "node", "4711") == expected


def test_wrapper_that_sets_the_arguments_runs_the_node_in_its_own_process(tmp_path: Path) -> None:
    directory = tmp_path / "node"
    raftcluster.init(directory, cluster="demo", node="mx1", listen=("127.0.0.1", free_ports(1)[0]), mail=False)
    wrapper = tmp_path / "wrapper.py"
    wrapper.write_text(f"""
import runpy, sys
sys.path.insert(0, {str(ROOT)!r})
sys.argv[1:] = ["-C", {str(directory)!r}, "serve", "--app", {APP!r}]
runpy.run_module("raftcluster", run_name="__main__")
""")
    child = Child("serve", [sys.executable, str(wrapper)], tmp_path / "log")
    try:
        assert order_at(directory)
        assert lock_holder(directory) == child.process.pid
        assert child.stop(PATIENCE_SECONDS) == 0
    finally:
        child.kill()
