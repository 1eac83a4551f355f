"""The files and commands of docs/python/tutorial.md run as printed, in real processes.

tests/e2e/test_python_tutorial.py runs the page's installation, and test_mail_product_hosts.py beside it its service.
"""

import grp
import os
import re
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from raftcluster import Client, RaftclusterError, Worker
from raftcluster.config.rules import InvalidValue
from tests.support import python_pages
from tests.support.children import Child
from tests.support.helpers import eventually, free_ports
from tests.support.terminals import SECONDS, Terminals

pytestmark = pytest.mark.slow

TEXT = python_pages.text("tutorial")
FILES = python_pages.PRODUCT_FILES
_, THREE_TERMINALS, FOURTH_TERMINAL = python_pages.blocks("tutorial", "sh")
(DEFAULTS,) = python_pages.blocks("own-service", "ini")
JOIN, SHORTEN_DELAY, LOWER_LIMIT, CHECK = FOURTH_TERMINAL.splitlines()
GREYLISTED, ACCEPTED, LIMITED = re.findall(r"`(\d{3} \d\.\d\.\d.*?)`", TEXT)
(START_AFRESH,) = re.findall(r"`(rm .*?)`", TEXT)
TRY_AGAIN = "451 4.3.0 Try again later"


@pytest.fixture
def terminals(tmp_path: Path) -> Iterator[Terminals]:
    """Terminals in a folder with the page's files."""
    for name, source in FILES.items():
        (tmp_path / name).write_text(source)
    with Terminals(tmp_path) as terminals:
        yield terminals


def output(terminals: Terminals, line: str) -> str:
    done = terminals.run(line)
    assert done.returncode == 0, done.stderr
    return done.stdout


def has_voters(directory: Path, count: int) -> bool:
    try:
        status = Client(directory).status()
    except RaftclusterError:
        return False
    return len(status.get("voters", ())) == count and bool(status["leader"])


@pytest.mark.usefixtures("terminals")
def test_test_file_of_the_page_passes(tmp_path: Path) -> None:
    (tmp_path / ".venv").symlink_to(sys.prefix)
    (command,) = re.findall(r"`(\.venv/bin/pytest)`", TEXT)
    done = subprocess.run([command], cwd=tmp_path, capture_output=True, text=True, timeout=120, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    assert "1 passed" in done.stdout


@pytest.mark.nightly
def test_gateway_without_a_node_answers_451(terminals: Terminals) -> None:
    assert output(terminals, CHECK) == TRY_AGAIN


def start_three(terminals: Terminals) -> list[Child]:
    ports = iter(free_ports(3))
    lines = re.sub(r":977\d", lambda _: f":{next(ports)}", THREE_TERMINALS)
    products = [terminals.start(line) for line in lines.splitlines()]
    assert [each.line(SECONDS) for each in products] == ["ready"] * 3
    output(terminals, JOIN)
    return products


def test_three_products_on_one_machine_give_the_documented_answers(terminals: Terminals, tmp_path: Path) -> None:
    first, *others = start_three(terminals)
    eventually(lambda: all(has_voters(tmp_path / name, 3) for name in "abc"))
    output(terminals, SHORTEN_DELAY)
    output(terminals, LOWER_LIMIT)
    assert output(terminals, CHECK).startswith(GREYLISTED)
    eventually(lambda: output(terminals, CHECK.replace(" a ", " b ")) == ACCEPTED)
    with Worker(tmp_path / "a") as worker, pytest.raises(InvalidValue):
        worker.config.set("gateway/per_hour", 0, deadline=60)  # This worker has no type, so the node refuses it.

    first.process.send_signal(signal.SIGINT)
    assert first.process.wait(SECONDS) == 0
    assert not (tmp_path / "a/workers.sock").exists()
    eventually(lambda: output(terminals, CHECK.replace(" a ", " c ")) == LIMITED)
    assert [each.stop(SECONDS) for each in others] == [0, 0]


@pytest.mark.nightly
def test_products_form_a_new_cluster_after_the_documented_cleanup(terminals: Terminals, tmp_path: Path) -> None:
    for _ in range(2):
        assert [each.stop(SECONDS) for each in start_three(terminals)] == [0, 0, 0]
        subprocess.run(["sh", "-ec", START_AFRESH], cwd=tmp_path, check=True)


def test_product_can_use_a_process_pool(tmp_path: Path) -> None:
    """The pool's fork server imports `main.py` again."""
    pool = "import concurrent.futures as futures; print(futures.ProcessPoolExecutor(1).submit(abs, -1).result())"
    for name, source in FILES.items():
        (tmp_path / name).write_text(source.replace("service.wait()", pool))
    command = [sys.executable, "main.py", "a", "mx1", f"127.0.0.1:{free_ports(1)[0]}"]
    environment = {**os.environ, "RAFTCLUSTER_NAMESERVERS": "none"}
    done = subprocess.run(
        command, cwd=tmp_path, env=environment, capture_output=True, text=True, timeout=120, check=False
    )
    assert done.stdout.split() == ["ready", "1"], done.stderr


def test_gateway_works_with_a_node_that_is_a_service_of_its_own(terminals: Terminals, tmp_path: Path) -> None:
    """The node gets the variables of docs/python/embed.md as it would from systemd."""
    defaults = DEFAULTS.replace("/opt/gateway", str(tmp_path)).replace("/run/raftcluster/", "")
    variables = dict(line.split("=", 1) for line in defaults.splitlines())
    assert "RAFTCLUSTER_WORKERS_GROUP" in variables
    variables["RAFTCLUSTER_WORKERS_GROUP"] = grp.getgrgid(os.getgid()).gr_name
    output(terminals, f"raftcluster -C a init --name gateway --listen 127.0.0.1:{free_ports(1)[0]}")
    node = terminals.start("raftcluster -C a serve", **variables)
    eventually(lambda: node.alive() and (tmp_path / "workers.sock").exists() and has_voters(tmp_path / "a", 1))
    output(terminals, SHORTEN_DELAY)
    check = CHECK.replace(" a ", " workers.sock ")
    assert output(terminals, check).startswith(GREYLISTED)
    eventually(lambda: output(terminals, check) == ACCEPTED)
