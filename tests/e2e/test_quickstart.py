"""The commands of docs/mail/quickstart.md, run one by one with a real Postfix on each of two hosts.

The program is installed from this checkout, and the hosts have other addresses than those in the manual.
"""

import os
import re
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack
from dataclasses import dataclass, field
from pathlib import Path

import pytest

from tests.e2e import forked
from tests.e2e.daemons.postfix import Postfix, SystemLog
from tests.e2e.hosts import Hosts
from tests.e2e.node import settle, wait_for_leader
from tests.support import checkout
from tests.support.helpers import eventually

PAGE = checkout.ROOT / "docs" / "mail" / "quickstart.md"
SECONDS = 60.0
NAMES = {1: "mx1.example.org", 2: "mx2.example.org", 3: "far.example.net"}
ON = {"mx1#": 1, "mx2#": 2, "far$": 3}
LEFT_OUT = "..."
CHEAP_BUILD = {"CFLAGS": "-O0", "PIP_NO_COMPILE": "0"}
"""No optimization of the C extension, and no bytecode in advance: for this variable of pip, 0 turns that off."""


@dataclass
class Step:
    """One command of the page, and the lines of its output that the page shows."""

    prompt: str
    command: str
    shown: list[str] = field(default_factory=list)


class Reader:
    """Runs the page's commands; paths and addresses of the page are replaced by those of the test."""

    def __init__(self, hosts: Hosts, postfixes: dict[int, Postfix], folder: Path, stack: ExitStack) -> None:
        self.hosts, self.postfixes, self.folder, self.stack = hosts, postfixes, folder, stack
        self.token = ""
        for number in (1, 2):
            (folder / f"bin{number}").mkdir()
        # The second host uses the first one's installation.
        (folder / "venv2").symlink_to("venv1")
        (folder / "bin2/raftcluster").symlink_to(folder / "venv1/bin/raftcluster")

    def do(self, step: Step) -> str:
        """Run the command and return its output. It must succeed and print what the page shows."""
        number = ON[step.prompt]
        command = self.here(step.command, number)
        words = ["env", *self.environment(number), "bash", "-c", command]
        if command.startswith("swaks --server mx2"):
            self.wait_for_the_delay(command)
        if command == "postfix reload":
            self.postfixes[number].reload()
            output = ""
        elif command.startswith("raftcluster serve"):
            output = self.serve(number, words)
        else:
            output = self.run(number, command, words)
        print(f"{step.prompt} {command}\n{output}")
        missing = [line for line in step.shown if not re.search(pattern(self.here(line, number)), output, re.MULTILINE)]
        assert missing == [], output
        return output

    def wait_for_the_delay(self, swaks: str) -> None:
        """Ask only mx1, and without an attempt, so that the retry is the first that mx2 sees of the mail."""
        triplet = [self.hosts.address(3), *re.findall(r"--(?:from|to) (\S+)", swaks)]
        explain = ["-C", str(self.folder / "data1"), "greylist", "explain", *triplet]
        eventually(lambda: "waited" in forked.run(self.hosts, 1, *explain).stdout.split(), SECONDS, "the delay is over")

    def run(self, number: int, command: str, words: list[str]) -> str:
        given = self.token if command.startswith("raftcluster join") else ""
        if "pip install" in command or "-m venv" in command:  # Both take long, and pip needs the machine's network.
            done = subprocess.run(words, env=os.environ | CHEAP_BUILD, capture_output=True, text=True, timeout=500)
        else:
            done = self.hosts.run(number, *words, stdin=given, timeout=SECONDS)
        assert done.returncode == 0 or command.startswith("swaks"), f"{command}: {done.stdout}{done.stderr}"
        if command.startswith("raftcluster invite"):
            self.token = done.stdout.strip()
        return done.stdout

    def serve(self, number: int, words: list[str]) -> str:
        log = self.folder / f"serve{number}.log"
        child = self.hosts.start(number, f"serve {number}", words, log)
        self.stack.callback(child.stop)
        wait_for_leader(child, self.folder / f"data{number}")
        eventually(lambda: "check_policy_service" in log.read_text(), SECONDS, "Postfix is served")
        settle(self.folder.glob("data?"))
        return log.read_text()

    def environment(self, number: int) -> list[str]:
        return [
            f"PATH={self.folder / f'bin{number}'}:{os.environ['PATH']}",
            f"RAFTCLUSTER_DIR={self.folder / f'data{number}'}",
            *([f"MAIL_CONFIG={self.postfixes[number].configuration}"] if number in self.postfixes else []),
        ]

    def here(self, text: str, number: int) -> str:
        for printed, used in (
            ("python3.15", sys.executable),
            ("/usr/local/lib/raftcluster", self.folder / f"venv{number}"),
            ("/usr/local/bin", self.folder / f"bin{number}"),
            ("/usr/src/raftcluster", self.folder / "source"),
            ("/var/lib/raftcluster", self.folder / f"data{number}"),
            ("/root/restrictions.saved", self.folder / f"restrictions{number}.saved"),
            ("delay=1m", "delay=2"),
            ("192.0.2.7", self.hosts.address(3)),
        ):
            text = text.replace(printed, str(used))
        return text


@pytest.fixture
def named(hosts: Hosts) -> Iterator[Hosts]:
    """The hosts know each other by name, as `ip netns` lets them."""
    lines = "".join(f"{hosts.address(number)} {name}\n" for number, name in NAMES.items())
    folders = [Path("/etc/netns") / hosts.namespace(number) for number in NAMES]
    for folder in folders:
        folder.mkdir(parents=True)
        (folder / "hosts").write_text(f"127.0.0.1 localhost\n{lines}")
    yield hosts
    for folder in folders:
        shutil.rmtree(folder)


def steps(text: str) -> list[Step]:
    """The commands of a page, in order."""
    found: list[Step] = []
    for block in re.findall(r"^```\n(.*?)^```", text, re.MULTILINE | re.DOTALL):
        for line in block.splitlines():
            prompt, _, command = line.partition(" ")
            if prompt in ON:
                found.append(Step(prompt, command))
            elif line != LEFT_OUT:
                found[-1].shown.append(line)
    return found


def pattern(line: str) -> str:
    """A whole line of output; its numbers and the width of its columns may differ."""
    words = [re.sub(r"\d+", r"\\d+", re.escape(word)) for word in line.split()]
    return r"^\s*" + r"\s+".join(words) + r"\s*$"


@pytest.mark.timeout(600)
def test_quickstart_commands_work_as_documented(named: Hosts, system_log: SystemLog, tmp_path: Path) -> None:
    for path in checkout.files():
        (tmp_path / "source" / path).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(checkout.ROOT / path, tmp_path / "source" / path)
    with ExitStack() as stack:
        postfixes = {number: Postfix(named, number, system_log, "permit") for number in (1, 2)}
        for postfix in postfixes.values():
            stack.callback(postfix.close)
            postfix.start()
            before = postfix.send("192.0.2.7", "a@example.net", "box@example.test").recipient
            assert before.code == 250, "without raftcluster the mail passes"
        reader = Reader(named, postfixes, tmp_path, stack)
        page = PAGE.read_text()
        connecting = page[page.index("## 3.") : page.index("## 4.")].replace("mx1#", "mx2#")
        found = steps(page.replace("Then run the commands of step 3 on mx2", connecting))
        assert len(found) >= 18
        assert {each.prompt for each in found} == set(ON)
        assert sum(len(each.shown) for each in found) >= 10
        files = [Path(postfix.configuration, "main.cf") for postfix in postfixes.values()]
        settings = [file.read_text() for file in files]
        outputs = {each.command: reader.do(each) for each in found}
        (log,) = [output for command, output in outputs.items() if command.startswith("raftcluster logs")]
        assert re.search(r"mx1.*\bnew\b.*\n.*mx2.*\bwaited\b", log), log
        assert [file.read_text() for file in files] == settings, "the last step restores Postfix's configuration"


def test_output_matcher_ignores_numbers_but_detects_different_text() -> None:
    printed = "action   defer\nseconds left  180"
    assert re.search(pattern("seconds left       179"), printed, re.MULTILINE)
    assert not re.search(pattern("action             pass"), printed, re.MULTILINE)
