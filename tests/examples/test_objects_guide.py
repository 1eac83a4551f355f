"""docs/objects.md: every program runs as it is printed, and does what the page says."""

from __future__ import annotations

import asyncio
import re
import select
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from types import ModuleType
from typing import Any

import pytest

import raftcluster
from raftcluster.objects import Replicated
from raftcluster.testing import Cluster
from tests.support.checkout import ROOT
from tests.support.helpers import eventually, free_ports

PAGE = (ROOT / "docs" / "objects.md").read_text()
LIMITS, TEST, HOST, *SNIPPETS = re.findall(r"^```python\n(.*?)^```", PAGE, re.MULTILINE | re.DOTALL)
SECONDS = 60.0


class Terminal:
    """A running host.py."""

    def __init__(self, process: subprocess.Popen[bytes]) -> None:
        self.process = process

    def type(self, line: str) -> None:
        assert self.process.stdin is not None
        self.process.stdin.write(f"{line}\n".encode())

    def read(self) -> str:
        assert self.process.stdout is not None
        line = b""
        while not line.endswith(b"\n"):
            assert select.select([self.process.stdout], [], [], SECONDS)[0], f"host.py is silent after {line!r}"
            character = self.process.stdout.read(1)
            assert character, f"host.py has ended after {line!r}"
            line += character
        return line.decode().strip()

    def ask(self, line: str) -> str:
        self.type(line)
        return self.read()


@contextmanager
def terminal(directory: Path, name: str) -> Iterator[Terminal]:
    command = [sys.executable, "host.py", name]
    with subprocess.Popen(command, cwd=directory, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0) as process:
        try:
            yield Terminal(process)
        finally:
            process.kill()


def test_the_test_passes(tmp_path: Path) -> None:
    (tmp_path / "limits.py").write_text(LIMITS)
    (tmp_path / "test_limits.py").write_text(TEST)
    command = [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider", "--rootdir", ".", "test_limits.py"]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=120, check=False)
    assert done.returncode == 0 and "1 passed" in done.stdout, done.stdout + done.stderr


def test_three_processes_have_the_dialogue_of_the_table(tmp_path: Path) -> None:
    ports = list(free_ports(3))
    (tmp_path / "limits.py").write_text(LIMITS)
    host = HOST.replace(':9771"', f':{ports[0]}"').replace("977{name[-1]}", f"{{{ports}[int(name[-1]) - 1]}}")
    (tmp_path / "host.py").write_text(host)
    rows = re.findall(r"host\.py (mx\d)` \| its token, then `(.*?)`: `(.*?)` \|", PAGE)
    assert len(rows) == 2
    with ExitStack() as running:
        first = running.enter_context(terminal(tmp_path, "mx1"))
        assert first.read() == "ready"
        tokens = {name: first.ask(f"invite {name}") for name, _, _ in rows}
        for name, typed, answer in rows:
            last = running.enter_context(terminal(tmp_path, name))
            assert last.ask(tokens[name]) == "token: ready"
            # A command that takes nothing may be repeated until the host is fast enough for the deadline.
            eventually(lambda: last.ask("take ben 0") == "100")  # noqa: B023 - it is called at once
            assert last.ask(typed) == answer

        first.process.kill()
        first.process.wait()
        eventually(lambda: last.ask("take ben 0") == "100", what="the other two go on")
        assert last.ask("take anna 30") == "10"
        first = running.enter_context(terminal(tmp_path, "mx1"))
        assert first.read() == "ready"
        eventually(lambda: first.ask("take anna 0") == "10", what="it has caught up")


@pytest.mark.usefixtures("real_nodes")
def test_the_snippets_run_from_top_to_bottom(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setitem(sys.modules, "guide", guide := ModuleType("guide"))
    names: dict[str, Any] = vars(guide)
    names["raftcluster"] = raftcluster

    def run(source: str) -> None:
        exec(compile(source, "docs/objects.md", "exec", dont_inherit=True), names)  # noqa: S102 - it is ours

    for source in (LIMITS, *SNIPPETS):
        if "(node)" not in source:
            run(source)
    objects = [each for each in names.values() if isinstance(each, type) and issubclass(each, Replicated)]
    others = [each for each in objects if each.__module__ == "guide" and not each.__name__.startswith("Limits")]
    with Cluster(1, names["Limits"], *others) as cluster:
        node = names["node"] = cluster[0]
        for source in SNIPPETS:
            if "(node)" in source:
                run(source)
        assert names["Users"](node)["anna"] == names["User"]("Anna", 100)
        assert "192.0.2.7" in names["Blocked"](node) and names["Visits"](node).get("/") == 1
        assert names["delivery"].item == "scan" and names["jobs"].get(wait=0) is None
        assert names["left"] == 90 and names["Limits"](node).sent["ben"] == 10
        assert asyncio.run(names["handle"]("dora")) == 1
        assert capsys.readouterr().out == "carla 1 False\n"
        mailboxes = names["Mailboxes"](node)
        assert mailboxes.deliver("anna", 3) != mailboxes.deliver("anna", 4)
        assert (mailboxes.total("anna"), mailboxes.total("ann")) == (7, 0)

        cluster.stop(0)
        cluster.start(0, *names["machines"], *others)
        eventually(lambda: cluster[0].schemas()["limits"] == 2)
        assert names["Limits2"](cluster[0]).take("ben", 5) == 85
        assert names["Limits2"](cluster[0]).sent["ben"] == names["Usage"](15, messages=2)
