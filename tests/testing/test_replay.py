"""`Cluster.check` repeats the commands of the program's own state machines in another process."""

import ast
import subprocess
import sys
import warnings
from contextlib import closing
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pytest

from raftcluster import Migration, Refusal, Rejected
from raftcluster.consensus.ports import Bounds
from raftcluster.objects import Counter
from raftcluster.testing import Cluster, NotReplayed, ReplicasDiffer, replay
from raftcluster.testing.definitions import definitions
from tests.testing import replayed
from tests.testing.replayed import Careful, Careful2, Careless, Pids, Ticks

HOSTS = {f"mx{number}" for number in range(20)}
SCRIPT = """
from dataclasses import dataclass
from pathlib import Path

from raftcluster.objects import Replicated, Table, command
from raftcluster.testing import Cluster

with Path("runs").open("a") as runs:
    runs.write("run ")
SEPARATOR = ","

@dataclass
class Job:
    hosts: set[str]

class Owners(Replicated, name="owners"):
    owners = Table(str)

    @command
    def assign(self, job: "Job") -> None:
        self.owners["job"] = SEPARATOR.join(set(job.hosts))

with Cluster(1, Owners, mail=False) as cluster:
    Owners(cluster[0]).assign(Job({f"mx{number}" for number in range(20)}))
"""


@pytest.fixture
def processes(monkeypatch: pytest.MonkeyPatch) -> list[Any]:
    """Has an item for each process that a replay has started."""
    started = []
    run_process = replay._run_process

    def counted(*arguments: Any) -> str:
        started.append(arguments)
        return run_process(*arguments)

    monkeypatch.setattr(replay, "_run_process", counted)
    return started


def shown_by_check(cluster: Cluster) -> list[str]:
    """Check the cluster, and return the warnings that were shown."""
    with warnings.catch_warnings(record=True) as shown:
        warnings.simplefilter("always")
        cluster.check()
    assert {each.category for each in shown} <= {NotReplayed}
    return [str(each.message) for each in shown]


@pytest.mark.slow
def test_replay_reports_each_nondeterministic_command() -> None:
    with closing(Cluster(1, Careless, Pids, mail=False)) as cluster:
        careless = Careless(cluster[0])
        careless.set_order(HOSTS)
        careless.copy()
        careless.hashed("anna")
        careless.seconds()
        careless.today()
        careless.year()
        careless.month()
        careless.local_hour()
        with pytest.raises(Rejected, match="busy in"):
            careless.pid()
        cluster[0].propose("pids", "note")
        with pytest.raises(ReplicasDiffer) as raised:
            cluster.check()
    _, *findings, _ = str(raised.value).splitlines()
    commands = ["set_order", "hashed", "seconds", "today", "year", "month", "local_hour", "pid"]
    named = [each.strip().partition("(")[0] for each in findings]
    assert named == ["Pids.tick", *(f"Careless.{each}" for each in commands), "Pids.apply"]
    assert "leaves different rows in table 'rows' of machine 'careless'" in findings[1]
    assert "Careless.hashed(user='anna') returns " in findings[2]


@pytest.mark.slow
def test_deterministic_state_machines_pass_the_replay_check(processes: list[Any]) -> None:
    ticks = Ticks(("a", 1))
    short_log = Bounds(checkpoint_keys=10, keep_entries=2, absent_seconds=0)
    with closing(Cluster(3, Careful, ticks, mail=False, bounds=short_log)) as cluster:

        def use(careful: Careful) -> None:
            careful.count(HOSTS)
            with pytest.raises(Rejected):
                careful.answer_too_much()
            with pytest.raises(Refusal):
                careful.fail()
            careful.stamp(datetime(2020, 1, 1, tzinfo=UTC))
            careful.stamp(datetime(2020, 1, 1))  # noqa: DTZ001

        use(Careful(cluster[0]))
        last_applied = max(cluster[0].position().indexes)
        cluster.kill(0)
        while min(node._replica.journal.first_index for node in cluster) <= last_applied + 10:
            use(Careful(cluster[1]))  # Node 0 will need a snapshot.
        cluster.advance(3600)
        cluster.start(0)
        for number in range(3):
            cluster.kill(number)
            node = cluster.start(number, Migration(old=Careful(), new=Careful2()), ticks)
            use(Careful2(node))
            node.propose("ticks", [number])
        assert cluster[0].schemas()["careful"] == 2
        assert shown_by_check(cluster) == []
    assert len(processes) == 1


@pytest.mark.slow
def test_determinism_check_warns_about_a_monkeypatched_constant(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(replay, "PROCESSES", 2)
    monkeypatch.setattr(replayed, "LIMIT", 3)
    with closing(Cluster(1, Careful, mail=False)) as cluster:
        Careful(cluster[0]).limit()
        (warning,) = shown_by_check(cluster)
        assert "Careful.limit() returns 3 here, but returns 100 in each other process" in warning
        assert shown_by_check(cluster) == []


def test_state_machines_that_cannot_be_replayed_cause_a_warning(processes: list[Any]) -> None:
    class Local(Counter, name="local"): ...

    with closing(Cluster(1, Local, Ticks(range(3)), mail=False)) as cluster:
        assert Local(cluster[0]).add() == 1
        ticks, local = shown_by_check(cluster)
    assert "Ticks is not replayed: its attribute _mark cannot be copied" in ticks
    assert "Local is not replayed: another process cannot import it" in local
    assert processes == []


def test_replay_is_skipped_when_disabled_or_unnecessary(processes: list[Any]) -> None:
    with Cluster(1, Careless, mail=False) as cluster:
        cluster[0].config.set("built/in", 1)
    with Cluster(1, Careless, mail=False, replay=False) as cluster:
        Careless(cluster[0]).today()
    assert processes == []


def test_replay_check_warns_if_its_subprocess_fails(monkeypatch: pytest.MonkeyPatch) -> None:
    with closing(Cluster(1, Careful, mail=False)) as cluster:
        Careful(cluster[0]).limit()
        monkeypatch.setattr(sys, "executable", "/bin/false")
        (warning,) = shown_by_check(cluster)
    assert "the other process exited with status 1" in warning


@pytest.mark.slow
def test_replay_does_not_rerun_the_main_script(tmp_path: Path) -> None:
    (tmp_path / "script.py").write_text(SCRIPT)
    line = [sys.executable, "-W", "error", "script.py"]
    done = subprocess.run(line, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert "Owners.assign(job={'hosts': [" in done.stderr
    assert (tmp_path / "runs").read_text() == "run "


def test_replay_loads_only_a_class_and_its_dependencies_from_a_script() -> None:
    needed = [
        "from __future__ import annotations",
        "import re, os.path",
        "WORD = re.compile('[a-z]+')",
        "@dataclass\nclass Rule: size: int",
        "RULES = [Rule(size) for size in range(3)]",
        "Text = str | bytes",
        "def is_word(line: 'Text'): return WORD.match(line) and RULES",
        "class Words(Base, name='main demo words count'): check = is_word, FOLDER, node",
    ]
    others = [
        "import tempfile",
        "FOLDER = tempfile.mkdtemp()",
        "node = Node.open(FOLDER)",
        "words = Words(node)",
        "count = len(words)",
        "class Demo(Cluster): ...",
        "demo = Demo()",
        "line = 'not the parameter'",
        "print(WORD)",
        "for WORD in input(): pass",
        "def main(): return Words()",
    ]
    selected = definitions(ast.parse("\n".join([*needed, *others])), "Words")
    assert ast.unparse(selected) == ast.unparse(ast.parse("\n".join(needed)))
