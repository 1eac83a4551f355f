"""Damages one data directory of a cluster, and has an operator repair it as the commands say.

The rules are:

1. `serve`, `status`, `verify --offline`, `rejoin` and `recover` agree, and `status` changes nothing.
2. Following what they print leads to a running node with all that can still be read.
3. A loss is named before it is made.

Each cluster is built once. A case works on a copy of its directories, and runs all nodes and commands in this process.
"""

import json
import os
import re
import shlex
import shutil
import subprocess
from contextlib import ExitStack, closing, suppress
from pathlib import Path
from random import Random
from typing import Any, NamedTuple

import pytest

from raftcluster import Node, RaftclusterError, Service
from raftcluster.consensus.ports import Bounds
from raftcluster.internal import limits
from raftcluster.internal.error_classes import OTHER_CASES
from raftcluster.lifecycle import scrub
from raftcluster.status import AlternativeRow, CommandRow, NextStep
from raftcluster.testing.cluster import SETTINGS
from tests.support.clusters import Cluster
from tests.support.commands import run
from tests.support.helpers import eventually

OLDER, BACKED_UP, CHECKPOINTED, ALL = 10, 20, 30, 33
"""A cluster has made so many changes at its older copy, at its backup, at its last checkpoint, and at its end."""
KINDS = ("missing", "empty", "short", "older")
FULL = "full"
PATTERNS = ("*", "**/*", "log/*", "tables/data.mdb", "certificates/**/*")
"""A case draws one of these first, so that the many small files do not crowd out the log and the tables."""


class Case(NamedTuple):
    size: int
    ending: str
    """The nodes were `stopped` or `killed`."""
    kind: str
    pattern: str = "*"
    choice: float = 0.99
    """This chooses among the sorted paths that match the pattern."""
    share: float = 0.5
    """A file or folder that is cut short keeps this share of its content."""
    victim: int = 0

    @classmethod
    def draw(cls, seed: int) -> Case:
        random = Random(seed)
        size = random.randint(1, 3)
        ending = random.choice(["stopped", "killed"])
        kind = random.choice([*KINDS * 3, FULL])
        return cls(
            size, ending, kind, random.choice(PATTERNS), random.random(), random.random(), random.randrange(size)
        )


def _value(number: int) -> str:
    return Random(number).randbytes(700).hex()


def build(folder: Path, size: int) -> Path:
    """Fill `folder` with a backup, and with the directories of one cluster as `older`, `killed` and `stopped`."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(limits, "FIRST_SEGMENT_BYTES", 16 * limits.KIB)
        patch.setattr(limits, "SEGMENT_BYTES", 16 * limits.KIB)
        bounds = Bounds(keep_entries=15)  # The log is cut, as that of any cluster is after a while.
        with Cluster(folder / "stopped", size, mail=False, bounds=bounds, **SETTINGS) as cluster:

            def change(first: int, end: int) -> None:
                for number in range(first, end):
                    cluster[0].config.set(f"key{number}", _value(number))
                eventually(cluster.settled)

            def copy_and_restart(name: str) -> None:
                shutil.copytree(folder / "stopped", folder / name)
                for number in range(size):
                    cluster.start(number, ready_seconds=0)
                eventually(cluster.settled)

            change(0, OLDER)
            for number in range(size):
                cluster[number].config.local.set("local/own", number)
                cluster.stop(number)
            copy_and_restart("older")
            change(OLDER, BACKED_UP)
            cluster[0].backup(folder / "backup")
            change(BACKED_UP, CHECKPOINTED)
            for node in cluster:
                node.backup(folder / f"checkpoint-{node.name}")
            change(CHECKPOINTED, ALL)
            for number in range(size):
                cluster.nodes.pop(number).kill()
            copy_and_restart("killed")
    return folder


def _remove(path: Path) -> None:
    if path.is_dir():
        shutil.rmtree(path)
    else:
        path.unlink()


def _damage(path: Path, older: Path, case: Case) -> None:
    share = case.share if case.kind == "short" else 0
    if case.kind in ("missing", "older"):
        _remove(path)
        if case.kind == "older" and older.exists():
            (shutil.copytree if older.is_dir() else shutil.copy)(older, path)
    elif path.is_dir():
        entries = sorted(path.iterdir())
        for entry in entries[int(share * len(entries)) :]:
            _remove(entry)
    else:
        os.truncate(path, int(share * len(path.read_bytes().rstrip(b"\0"))))


def _content(folder: Path) -> dict[Path, bytes | None]:
    return {path: path.read_bytes() if path.is_file() else None for path in folder.rglob("*")}


class Trial:
    """Plays one case in `folder`, with the cluster that `build` has left in `template`."""

    def __init__(self, template: Path, folder: Path, case: Case) -> None:
        self.template = template
        self.folder = shutil.copytree(template / case.ending, folder)
        self.case = case
        self.paths = {f"mx{number}": folder / f"node{number}" for number in range(case.size)}
        self.victim = f"mx{case.victim}"
        self.others = sorted(self.paths.keys() - {self.victim})
        self.path = self.paths[self.victim]
        self.addresses = {
            name: "{}:{}".format(*json.loads((path / "node.json").read_text())["listen"])
            for name, path in self.paths.items()
        }
        self.services: dict[str, Service] = {}
        self.named_losses: list[str] = []
        self.output = ""

    def play(self) -> None:
        with closing(self):
            for name in self.others:
                self.start(name)
            if self.case.kind == FULL:
                self.back_up_full_disk()
                return
            if len(self.others) > 1:
                eventually(lambda: all(self.node(name).status()["leader"] for name in self.others))
            paths = sorted(self.path.glob(self.case.pattern))
            target = paths[int(self.case.choice * len(paths))]
            print(self.case, target.relative_to(self.path))
            _damage(target, self.template / "older" / target.relative_to(self.folder), self.case)
            if not self.compare_commands() or not self.is_accepted():
                self.stop(self.victim)
                self.repair()
            self.check_data(target.relative_to(self.path).parts[0])

    def close(self) -> None:
        with ExitStack() as stack:
            for name in self.paths:
                stack.callback(self.stop, name)

    # ---- the hosts

    def node(self, name: str) -> Node:
        return self.services[name].node

    def start(self, name: str) -> None:
        service = Service(self.paths[name], policy=None, ready_seconds=0, give_up_vote=False, **SETTINGS)
        self.services[name] = service.__enter__()

    def stop(self, name: str) -> None:
        if service := self.services.pop(name, None):
            service.__exit__(None, None, None)

    def run_command(self, name: str, *words: str) -> None:
        """Run a command that must succeed. It gets the output of the previous one, or the cluster's name."""
        print(f"{name}#", *words)
        done = run(self.paths[name], *words, given="test\n" if "recover" in words else self.output)
        assert done.returncode == 0, done.stderr
        self.output = done.stdout

    def run_json(self, name: str, *words: str) -> Any:
        return json.loads(run(self.paths[name], *words, "--json").stdout)

    def step(self, name: str) -> NextStep:
        answer = self.run_json(name, "status")
        return answer.get("error", answer)["next_step"]

    # ---- the rules

    def compare_commands(self) -> bool:
        """Check the first rule, and return True if the node has started."""
        before = _content(self.path)
        step = self.step(self.victim)
        assert _content(self.path) == before, "status has changed the directory"
        # Outside pytest, a warning of the library goes to stderr because no handler is installed.
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(scrub.log, "propagate", False)
            verified = run(self.path, "verify", "--offline")
        preview = self.run_json(self.victim, "recover", "--preview")
        try:
            self.start(self.victim)
        except RaftclusterError as error:
            refusal = error
        else:
            assert verified.returncode == 0, verified.stderr
            assert step["code"] == "stopped"
            assert "error" not in preview
            return True
        print(refusal)
        assert str(self.path) not in refusal.message
        assert refusal.message in verified.stderr, "verify --offline does not name what serve refuses"
        assert refusal.message in step["cause"] or step["code"] == "no-node"
        if "error" in preview:
            assert preview["error"]["message"] == refusal.message
        elif preview["config_revision"] < ALL:
            assert refusal.message in preview["possible_loss"]
        if self.case.size == 1 and "recover" in refusal.remedy:
            assert refusal.remedy.removesuffix(OTHER_CASES) in run(self.path, "rejoin").stderr
        return False

    def is_accepted(self) -> bool:
        """Return True once the node makes a change, or False once the members show it that its data is outdated."""
        node = self.node(self.victim)

        def has_changed() -> bool:
            with suppress(RaftclusterError):
                return bool(node.config.set("works", True, deadline=2))
            return False

        eventually(lambda: node.failure or has_changed(), what="the node makes a change or ends")
        return node.failure is None

    def check_data(self, damaged: str) -> None:
        """Check the second and the third rule. `damaged` is the entry of the directory that has the damage."""
        assert self.is_accepted()
        readable = ALL
        if self.case.size == 1:
            readable = {
                "log": CHECKPOINTED if self.case.ending == "killed" else ALL,
                "tables": OLDER if self.case.kind == "older" else BACKED_UP,
                "node.json": BACKED_UP,
            }.get(damaged, ALL)
        for name in self.paths:
            config = self.node(name).config
            kept = [config.get(f"key{each}", consistency="linearizable") == _value(each) for each in range(ALL)]
            assert all(kept[:readable])
            assert all(kept) or self.named_losses, "changes are lost without a word"

    def back_up_full_disk(self) -> None:
        """Fill the disk of a node that has a change in memory only, and restore its backup."""
        self.start(self.victim)
        self.node(self.victim).config.set("last", 1)
        statvfs = os.statvfs
        full = os.statvfs_result((4096, 4096, 1 << 20, 0, 0, 1, 1, 1, 0, 255))
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(os, "statvfs", lambda path: full if str(path).startswith(str(self.path)) else statvfs(path))
            self.run_command(self.victim, "backup", "--local", str(self.folder / "backup"))
            self.close()
            assert self.step(self.victim)["code"] == "disk-full"
            self.run_command(self.victim, "verify", "--offline")
        self.recreate_directory("restore", str(self.folder / "backup"))
        self.paths = {self.victim: self.path}
        self.check_data("")
        assert self.node(self.victim).config.get("last") == 1

    # ---- the operator, who has no copy of any file, but has the backup

    def repair(self) -> None:
        self.follow(self.victim, {("gone", self.victim)} if self.others else {("no-member", "")})
        if self.victim not in self.services:  # The others have gone on without it, and it joins as `recover` says.
            member = self.others[0]
            self.node(member).wait_ready(60)
            self.run_command(member, "invite", self.victim, "--address", "127.0.0.1")
            if self.step(self.victim)["code"] == "no-node" or "node.json" in self.step(self.victim)["cause"]:
                self.recreate_directory("join", self.addresses[member])
            else:
                self.run_command(self.victim, "rejoin", "--invited", self.addresses[member])
                self.start(self.victim)

    def follow(self, host: str, facts: set[tuple[str, str]]) -> None:
        """Carry out the first alternative of `status` on this host whose conditions are among the `facts`."""
        facts = facts | {("no-later-host", host)}
        if len(self.others) > 1:
            facts |= {("points-back", name) for name in self.others}

        def is_possible(alternative: AlternativeRow) -> bool:
            if alternative["commands"][0]["text"].startswith(("restore an intact copy", "choose another directory")):
                return False
            return {(each["code"], self.member(each["host"])) for each in alternative["conditions"]} <= facts

        step = eventually(lambda: self.step(host))
        chosen = next(filter(is_possible, step["alternatives"]), None)
        assert chosen is not None, step
        if chosen["loss"]:
            self.named_losses.append(chosen["loss"]["text"])
        for command in chosen["commands"]:
            if command["action"] == "look":
                assert host == self.victim, "the advice goes round in a circle"
                self.follow(self.others[0], facts)
            else:
                self.carry_out(command)

    def member(self, host: str) -> str:
        """Return the name of the member on `host`. Without node.json, `status` knows only the machine's name."""
        return self.victim if host == os.uname().nodename else host

    def carry_out(self, command: CommandRow) -> None:
        host = self.member(command["host"])
        if command["action"] in ("start", "stop"):
            getattr(self, command["action"])(host)
        elif command["action"] == "restore":
            self.recreate_directory("restore", str(self.template / "backup"))
        elif moved := re.fullmatch("move (.*) away", command["text"]):
            Path(moved[1]).rename(self.folder / "away")
        elif line := re.search("echo .*", command["text"]):
            subprocess.run(["sh", "-c", line[0]], check=True)
            self.follow(host, set())
        else:
            assert command["command"], f"the operator cannot type {command}"
            _, *words = shlex.split(command["command"])
            self.run_command(host, *(words[2:] if words[0] == "-C" else words))

    def recreate_directory(self, *words: str) -> None:
        """Move the victim's directory away, and make a new one with this command."""
        self.path.rename(self.folder / "given-up")
        self.run_command(
            self.victim, *words, "--node", self.victim, "--listen", self.addresses[self.victim], "--no-firewall"
        )
        self.start(self.victim)
