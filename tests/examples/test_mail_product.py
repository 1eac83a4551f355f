"""The files and commands of docs/python/mail-product.md run as printed, in real processes.

tests/e2e/test_python_tutorial.py runs the page's installation.
"""

from __future__ import annotations

import grp
import os
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from raftcluster import Client, RaftclusterError, Worker
from raftcluster.config.rules import InvalidValue
from tests.support import python_pages
from tests.support.helpers import eventually, free_ports
from tests.support.terminals import Terminals

pytestmark = pytest.mark.slow

TEXT = python_pages.text("mail-product")
FILES = dict(zip(re.findall(r"Save this as `(.*?)`", TEXT), python_pages.blocks("mail-product"), strict=True))
_, FIRST_TERMINAL, SECOND_TERMINAL, EACH_OF_THREE, _, AS_ANOTHER_USER = python_pages.blocks("mail-product", "sh")
(DEFAULTS,) = python_pages.blocks("mail-product", "ini")
SHORTEN_DELAY, LOWER_LIMIT, CHECK = SECOND_TERMINAL.splitlines()
GREYLISTED, ACCEPTED, LIMITED = re.findall(r"`(\d{3} \d\.\d\.\d.*?)`", TEXT)
SECRET_FOR_ONE_MACHINE, SECRET_FOR_HOSTS = re.findall(r"`(openssl .*?)`", TEXT)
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


def test_gateway_on_one_machine_gives_the_documented_answers(terminals: Terminals, tmp_path: Path) -> None:
    init, serve = FIRST_TERMINAL.replace("9777", str(*free_ports(1))).splitlines()
    output(terminals, init)
    node = terminals.start(serve)
    eventually(lambda: node.alive() and (tmp_path / "data/workers.sock").exists() and has_voters(tmp_path / "data", 1))
    output(terminals, SHORTEN_DELAY)
    output(terminals, LOWER_LIMIT)
    assert output(terminals, CHECK).startswith(GREYLISTED)
    eventually(lambda: output(terminals, CHECK) == ACCEPTED)
    assert output(terminals, CHECK) == LIMITED
    with Worker(tmp_path / "data") as worker, pytest.raises(InvalidValue):
        worker.config.set("gateway/per_hour", 0, deadline=60)  # This worker has no type, so the node refuses it.

    assert node.stop(60) == 0
    assert not (tmp_path / "data/workers.sock").exists()


@pytest.mark.nightly
def test_gateway_without_a_node_answers_451(terminals: Terminals) -> None:
    assert output(terminals, CHECK) == TRY_AGAIN


def test_three_nodes_on_one_machine_survive_the_stop_of_one(terminals: Terminals, tmp_path: Path) -> None:
    subprocess.run(["sh", "-ec", SECRET_FOR_ONE_MACHINE], cwd=tmp_path, check=True)
    _, serve = EACH_OF_THREE.replace("\\\n", "").splitlines()
    ports = iter(free_ports(3))
    serve = re.sub(r":977\d", lambda _: f":{next(ports)}", serve)
    nodes = [terminals.start(serve.replace("$node", name)) for name in "abc"]
    eventually(lambda: all(node.alive() for node in nodes) and all(has_voters(tmp_path / name, 3) for name in "abc"))
    for line in (SHORTEN_DELAY, LOWER_LIMIT):
        output(terminals, line.replace(" data ", " a "))
    assert output(terminals, CHECK.replace(" data ", " a ")).startswith(GREYLISTED)
    eventually(lambda: output(terminals, CHECK.replace(" data ", " b ")) == ACCEPTED)
    assert nodes[0].stop(60) == 0
    eventually(lambda: output(terminals, CHECK.replace(" data ", " c ")) == LIMITED)


def test_three_hosts_with_the_documented_variables_share_the_limit(terminals: Terminals, tmp_path: Path) -> None:
    """Each host is a folder and a loopback port, and its node gets the variables as it would from systemd."""
    subprocess.run(["sh", "-ec", f"{SECRET_FOR_HOSTS}; chmod 640 secret"], cwd=tmp_path, check=True)
    hosts = ["mx1", "mx2", "mx3"]
    peers = ",".join(f"{host}=127.0.0.1:{port}" for host, port in zip(hosts, free_ports(3), strict=True))
    here = {
        "RAFTCLUSTER_PEERS": peers,
        "RAFTCLUSTER_SECRET_FILE": str(tmp_path / "secret"),
        "RAFTCLUSTER_WORKERS_GROUP": grp.getgrgid(os.getgid()).gr_name,
    }

    def on(host: str, text: str) -> str:
        return text.replace("/opt/gateway", str(tmp_path)).replace("/run/raftcluster/", f"{host}-")

    def check(host: str) -> str:
        return output(terminals, on(host, AS_ANOTHER_USER.partition(" -- ")[2].replace("\\\n", "")))

    nodes = []
    for host in hosts:
        variables = dict(line.split("=", 1) for line in on(host, DEFAULTS).splitlines())
        assert here.keys() <= variables.keys()
        nodes.append(terminals.start(f"raftcluster -C {host} serve", **variables | here, RAFTCLUSTER_NODE=host))
    eventually(lambda: all(node.alive() for node in nodes) and all(has_voters(tmp_path / host, 3) for host in hosts))
    for line in (SHORTEN_DELAY, LOWER_LIMIT):
        output(terminals, line.replace("-C data", "-C mx1"))
    assert check("mx1").startswith(GREYLISTED)
    eventually(lambda: check("mx2") == ACCEPTED)
    nodes[1].kill()
    eventually(lambda: check("mx3") == LIMITED)
