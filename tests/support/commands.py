"""Runs the `raftcluster` command in the test's process."""

from pathlib import Path
from subprocess import CompletedProcess

from click.testing import CliRunner

from raftcluster.cli.main import main


def run(directory: Path, *arguments: str, given: str = "") -> CompletedProcess[str]:
    """Run a command of `raftcluster` in this process, which saves the start of an interpreter. Main thread only."""
    words = ["-C", str(directory), *arguments]
    result = CliRunner().invoke(main, words, input=given, catch_exceptions=False, prog_name="raftcluster")
    return CompletedProcess(words, result.exit_code, result.stdout, result.stderr)
