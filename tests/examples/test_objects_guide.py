"""docs/python/tutorial.md: every program runs as it is printed, and does what the page says."""

from __future__ import annotations

import asyncio
import re
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from types import ModuleType
from typing import Any

import pytest

import raftcluster
from raftcluster.objects import Replicated
from raftcluster.testing import Cluster
from tests.support.checkout import ROOT
from tests.support.children import Child
from tests.support.helpers import eventually, free_ports
from tests.support.terminals import Terminals

PAGE = (ROOT / "docs" / "python" / "tutorial.md").read_text()
LIMITS, TEST, HOST, *SNIPPETS = re.findall(r"^```python\n(.*?)^```", PAGE, re.MULTILINE | re.DOTALL)
SECONDS = 60.0


def test_the_test_passes(tmp_path: Path) -> None:
    (tmp_path / "limits.py").write_text(LIMITS)
    (tmp_path / "test_limits.py").write_text(TEST)
    command = [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider", "--rootdir", ".", "test_limits.py"]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=120, check=False)
    assert done.returncode == 0 and "1 passed" in done.stdout, done.stdout + done.stderr


def ask(terminal: Child, line: str) -> str:
    terminal.tell(line)
    return terminal.line(SECONDS)


def test_three_processes_form_a_cluster_and_have_the_dialogue_of_the_table(tmp_path: Path) -> None:
    host = HOST
    for number, port in enumerate(free_ports(3), start=1):
        host = host.replace(f":977{number}", f":{port}")
    (tmp_path / "host.py").write_text(host)
    (tmp_path / "limits.py").write_text(LIMITS)
    [make_secret] = re.findall(r"Make the secret once, with `(.*?)`", PAGE)
    subprocess.run(["sh", "-c", make_secret], cwd=tmp_path, check=True)
    rows = re.findall(r"^\| \d \| `(.*?)` \| `(.*?)` \| `(.*?)` \|$", PAGE, re.MULTILINE)
    assert len(rows) == 3
    [status] = re.findall(r"`(\S+ -C mx1 status)`", PAGE)
    [serve] = re.findall(r"^\S+ -C mx3 serve .*", PAGE, re.MULTILINE)

    with Terminals(tmp_path) as terminals:
        first, second, third = hosts = [terminals.start(command) for command, _, _ in rows]
        assert [each.line(SECONDS) for each in hosts] == ["ready"] * 3
        for terminal, (_, typed, answer) in zip(hosts, rows, strict=True):
            assert ask(terminal, typed) == answer
        eventually(lambda: len(raftcluster.Client(tmp_path / "mx1/control.sock").status()["voters"]) == 3)
        assert "mx3" in terminals.run(status).stdout

        first.kill()
        assert ask(second, "anna 4") == "6"
        first = terminals.start(rows[0][0])
        assert first.line(SECONDS) == "ready"
        assert ask(first, "anna 1") == "5"

        third.kill()
        terminals.start(serve)
        with raftcluster.Worker(tmp_path / "mx3/workers.sock") as worker:
            guide: dict[str, Any] = {}
            exec(compile(LIMITS, "limits.py", "exec", dont_inherit=True), guide)  # noqa: S102 - it is ours
            assert guide["Limits"](worker, deadline=SECONDS).take("anna", 2) == 3
        assert ask(first, "anna 0") == "3"


def test_the_fixture_is_called_as_the_page_says(raft_cluster: Callable[..., Cluster]) -> None:
    names: dict[str, Any] = {"raft_cluster": raft_cluster}
    [line] = re.findall(r"`(cluster = raft_cluster.*?)`", PAGE)
    exec(compile(f"{LIMITS}\n{line}", "docs/python/tutorial.md", "exec", dont_inherit=True), names)  # noqa: S102 - it is ours
    assert names["Limits"](names["cluster"][2], deadline=SECONDS).take("anna", 60) == 40


@pytest.mark.usefixtures("real_nodes")
def test_the_snippets_run_from_top_to_bottom(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setitem(sys.modules, "guide", guide := ModuleType("guide"))
    names: dict[str, Any] = vars(guide)
    names["raftcluster"] = raftcluster

    def run(source: str) -> None:
        exec(compile(source, "docs/python/tutorial.md", "exec", dont_inherit=True), names)  # noqa: S102 - it is ours

    for source in (LIMITS, *SNIPPETS):
        if "(node)" not in source:
            run(source)
    objects = [each for each in names.values() if isinstance(each, type) and issubclass(each, Replicated)]
    others = [each for each in objects if each.__module__ == "guide" and not each.__name__.startswith("Limits")]
    others = [each for each in others if each.schema == 1]
    with Cluster(1, names["Limits"], *others) as cluster:
        node = names["node"] = cluster[0]
        for source in SNIPPETS:
            if "(node)" in source:
                run(source)
        assert names["Users"](node)["anna"] == names["User"]("Anna", 100)
        assert "192.0.2.7" in names["Blocked"](node) and names["Visits"](node).get("/") == 1
        assert names["first"] == "192.0.2.1"
        assert names["Visits"](node).get("/about") == 1000
        assert names["delivery"].item == "scan" and names["jobs"].get(wait=0) is None
        assert names["left"] == 90 and names["Limits"](node).sent["ben"] == 10
        assert names["outcomes"] == [40, *names["refused"], 95]
        assert [type(each) for each in names["refused"]] == [names["OverLimit"]]
        assert asyncio.run(names["handle"]("dora")) == 1
        assert capsys.readouterr().out == "carla 1 False\n"
        mailboxes = names["Mailboxes"](node)
        assert mailboxes.deliver("anna", 3) != mailboxes.deliver("anna", 4)
        assert (mailboxes.total("anna"), mailboxes.total("ann")) == (7, 0)
        assert len(names["Errors"](node)) == 0

        orders = names["Orders"](node)
        for order, customer in ((1, "anna"), (2, "ann"), (3, "anna"), (4, "anna"), (3, "ben")):
            orders.put(order, customer)
        orders.delete(4)
        assert [orders.of(each) for each in ("ann", "anna", "ben")] == [[2], [1], [3]]

        journal = names["Journal"](node)
        for line in "abc":
            journal.append(line)
        assert journal.pop() == "c"
        journal.append("d")
        assert list(journal.lines.values(start=1)) == ["b", "d"]

        cluster.stop(0)
        changed = [raftcluster.Migration(old=names[name](), new=names[f"{name}2"]()) for name in ("Users", "Jobs")]
        unchanged = [each for each in others if each.name not in ("users", "jobs")]
        cluster.start(0, *names["machines"], *changed, *unchanged)
        eventually(lambda: cluster[0].schemas()["limits"] == 2)
        assert names["Limits2"](cluster[0]).take("ben", 5) == 85
        assert names["Users2"](cluster[0])["anna"] == names["User2"](limit=100)
        assert names["Limits2"](cluster[0]).sent["ben"] == names["Usage"](15, messages=2)
