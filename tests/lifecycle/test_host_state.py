"""The states of a host, and the steps between them, are those of docs/contributing/life-cycle.md."""

import json
import re
import shutil
import threading
from itertools import combinations
from pathlib import Path

import pytest

import raftcluster
from raftcluster import Node
from raftcluster.internal import failpoints
from raftcluster.storage.host_state import HostState, read_state
from raftcluster.testing import Cluster
from tests.support.helpers import eventually, free_ports

PAGE = (Path(__file__).parents[2] / "docs/contributing/life-cycle.md").read_text()


def table(heading):
    """Return the rows of the table below a heading, each as the first name in code quotes of each cell."""
    section = PAGE.partition(f"## {heading}\n")[2].partition("\n## ")[0]
    rows = [line.strip("|").split("|") for line in section.splitlines() if line.startswith("|")][2:]
    return [["".join(re.findall(r"`(.*?)`", cell)[:1]) for cell in row] for row in rows]


def test_diagram_and_table_have_every_state():
    assert sorted(name for name, *_ in table("States")) == sorted(each.name for each in HostState)
    assert set(re.findall(r"[A-Z]{2,}", PAGE.split("```")[1])) == {each.name for each in HostState}


def test_first_file_of_the_table_decides_the_state(tmp_path):
    assert read_state(tmp_path / "missing") is read_state(tmp_path) is HostState.EMPTY
    for number, ((first, file, _), (second, other_file, _)) in enumerate(combinations(table("States"), 2)):
        path = tmp_path / str(number)
        path.mkdir()
        for state, name in ((second, other_file), (first, file)):
            if name:
                (path / name).write_text(json.dumps({"keeps_data": state == "JOINING"}))
        assert read_state(path).name == first


@pytest.mark.slow
@pytest.mark.usefixtures("real_nodes", "short_recovery_delays")
def test_hosts_take_the_steps_of_the_table_and_no_others(tmp_path, monkeypatch):
    states = {}
    steps = set()
    lock = threading.Lock()

    def look(*_):
        with lock:
            for path, before in states.items():
                if (now := read_state(path)) is not before:
                    steps.add(("" if now is HostState.DESTROYING else before.name, now.name))
                    states[path] = now

    monkeypatch.setattr(failpoints, "reach", look)  # Each marker is written with a failpoint after it.
    with Cluster(2, replay=False) as cluster:
        first, third = cluster.path(0), tmp_path / "third"
        with lock:
            states |= {first: HostState.MEMBER, third: HostState.EMPTY}
        address = tuple(json.loads((first / "node.json").read_text())["listen"])
        place = {"node": "third", "listen": ("127.0.0.1", free_ports(1)[0])}

        def invite(name):
            return cluster[0].members.invite(name, addresses=["127.0.0.1"])

        def remove(path):
            with Node.open(path) as node:
                cluster[0].members.remove(node.name)
                eventually(lambda: read_state(path) is HostState.REMOVED)
            look()

        cluster[0].backup(tmp_path / "backup")
        raftcluster.restore(third, tmp_path / "backup", **place)
        look()
        raftcluster.join(third, address=address, token=invite("third"), keep_data=True, realm="standalone", **place)
        look()
        raftcluster.rejoin(third)
        look()
        remove(third)
        raftcluster.rejoin(third, token=invite("third"), address=address)
        look()
        remove(third)
        raftcluster.destroy_host(third, confirm="test", keep_data=True)
        look()
        raftcluster.destroy_host(third, confirm="test")
        look()
        raftcluster.init(third, cluster="test", **place)
        look()
        raftcluster.destroy_host(third, confirm="test", keep_data=True)
        look()
        cluster.kill(1)
        survivor = shutil.copytree(cluster.path(1), tmp_path / "survivor")
        with lock:
            states[survivor] = HostState.MEMBER
        raftcluster.backup.recover(survivor, confirm="test", force=True)
        look()
        with lock:
            states.clear()
    assert steps == {(source, target) for source, target, *_ in table("Steps")}
