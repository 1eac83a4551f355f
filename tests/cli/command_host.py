"""A host that a test operates through the command line, printing a transcript of the commands."""

import json
import subprocess
from pathlib import Path
from typing import Any

from tests.support import commands
from tests.support.children import Child
from tests.support.helpers import eventually
from tests.support.served import program, started

SECONDS = 90.0


class Host:
    """A host's data directory and addresses, and its `serve` process while that runs."""

    def __init__(self, name: str, folder: Path, port: int, policy: int) -> None:
        self.name, self.directory = name, folder / name
        self.address, self.policy = f"127.0.0.1:{port}", f"inet:127.0.0.1:{policy}"
        self.serving: Child | None = None

    def run(self, *arguments: str, given: str = "") -> subprocess.CompletedProcess[str]:
        return commands.run(self.directory, *arguments, given=given)

    def output(self, *arguments: str, given: str = "") -> str:
        """Run a command, assert that it succeeds, and return its standard output."""
        done = self.run(*arguments, given=given)
        print(f"{self.name}# raftcluster {' '.join(arguments)}\n{done.stdout}{done.stderr}", end="")
        assert done.returncode == 0, f"{self.name}: {arguments}: {done.stderr}"
        return done.stdout

    def json_output(self, *arguments: str) -> Any:
        done = self.run(*arguments, "--json")
        return json.loads(done.stdout) if done.returncode == 0 else {}

    def serve(self) -> None:
        """Start `serve`, and wait until the node knows a leader."""
        self.launch()
        eventually(lambda: self.json_output("status").get("leader"), SECONDS, f"{self.name} has a leader")

    def launch(self) -> None:
        print(f"{self.name}# raftcluster serve")
        words = [*program(), "-C", str(self.directory), "serve", "--policy", self.policy, "--deadline", "30s"]
        self.serving = started(self.name, words, self.directory.with_suffix(".log"))

    def kill(self) -> None:
        assert self.serving is not None
        print(f"({self.name} is switched off)")
        self.serving.kill()
        self.serving = None

    def end(self) -> None:
        if self.serving is not None:
            self.serving.kill()

    def wait_for_exit(self) -> int:
        """Wait for `serve` to exit by itself, and return its exit code."""
        assert self.serving is not None
        process, self.serving = self.serving.process, None
        status = process.wait(SECONDS)
        print(f"({self.name}: `raftcluster serve` has ended by itself, exit code {status})")
        return status

    def join(self, member: Host, token: str) -> None:
        self.output("join", member.address, "--node", self.name, "--listen", self.address, given=token)
        self.serve()

    def stop(self) -> int:
        """Stop `serve` as `systemctl stop` does, and return its exit code."""
        assert self.serving is not None
        child, self.serving = self.serving, None
        return child.stop(SECONDS)

    def leader(self) -> str:
        """Return the name of the leader that this node knows, or "" if it knows none."""
        state = self.json_output("status")
        return next((str(row["name"]) for row in state.get("members", ()) if row["id"] == state["leader"]), "")

    def wait_for_voters(self, count: int) -> None:
        eventually(lambda: len(self.json_output("status").get("voters", ())) == count, SECONDS, f"{count} voters")
        eventually(
            lambda: self.json_output("certs").get("pending", 0) is None, SECONDS, "their certificates are in force"
        )

    def events(self) -> list[str]:
        """Return the names of the recorded events, and print each distinct name once."""
        names = [json.loads(line)["event"] for line in self.run("events", "--json").stdout.splitlines()]
        print(f"{self.name}# raftcluster events\n({', '.join(dict.fromkeys(names))})")
        return names
