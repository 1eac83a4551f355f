"""The README's program and commands do what the README says."""

import os
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.e2e.acceptance.manual import Section
from tests.support.checkout import ROOT
from tests.support.children import Child
from tests.support.helpers import free_ports

pytestmark = pytest.mark.slow

EMBED = Section("README.md", "Embed it")
MEMBERS = Section("README.md", "Add, remove and destroy")
ENGINE = Section("README.md", "The engine")
SECONDS = 60


def test_readme_embeds_a_node_changes_the_members_and_destroys_the_cluster(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PATH", f"{Path(sys.executable).parent}:{os.environ['PATH']}")
    monkeypatch.setenv("PYTHONUNBUFFERED", "1")  # The reader has a terminal.
    Path("gateway.py").write_text("\n".join(EMBED.block("ServiceProcess")))
    first, second = map(str, free_ports(2))

    def run(line):
        script = line.replace("9701", first).replace("9702", second)
        done = subprocess.run(["bash", "-o", "pipefail", "-c", script], capture_output=True, text=True, timeout=SECONDS)
        assert done.returncode == 0, done.stderr
        return done.stdout

    with ExitStack() as stack:

        def start_program(section, verdict):
            create, start = section.block("python gateway.py")
            run(create)
            program = Child(start, start.split(), tmp_path / f"{start.split()[-1]}.log", pipes=True)
            stack.callback(program.kill)
            assert program.line(SECONDS) == verdict
            assert f"prints `{verdict}`" in section.text
            return program

        mx1 = start_program(EMBED, "defer new")
        mx2 = start_program(MEMBERS, "defer early")

        show, remove, clear, destroy = MEMBERS.block("members remove")
        assert "mx2" in run(show)
        run(remove)
        assert mx2.process.wait(SECONDS) != 0
        assert "Removed" in mx2.tail()
        assert "mx2" not in run(show)
        run(clear)
        run(destroy)
        assert mx1.process.wait(SECONDS) == 0

    assert not Path("mx1").exists()
    assert not Path("mx2").exists()


def test_readme_shows_acknowledged_writes_lost_without_the_guards():
    arguments = ENGINE.command("./run test").removeprefix("./run test").split()
    command = [sys.executable, "-m", "pytest", *arguments]  # `./run test` would also install packages.
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=SECONDS)
    assert done.returncode == 0, done.stdout
    assert [line for line in done.stdout.splitlines() if "guards:" in line] == ENGINE.block("without guards:")
