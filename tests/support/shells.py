"""A fake remote shell that reports fixed host facts. Tests of `LocalShell` and ssh run the real script."""

from collections.abc import Sequence
from dataclasses import dataclass, field

from raftcluster.errors import RaftclusterError, Refusal
from raftcluster.hosts.remote.shell import SECONDS, CommandResult, RunningCommand


@dataclass
class ScriptedShell:
    """Prints `values` as the script of `remote.facts` does, or raises `error`."""

    host: str
    values: dict[str, str] = field(default_factory=dict)
    error: RaftclusterError | None = None
    given: list[str] = field(default_factory=list)
    """The standard input of each command."""

    def run(self, command: Sequence[str], stdin: str = "", seconds: float = SECONDS) -> CommandResult:
        self.given.append(stdin)
        if self.error is not None:
            raise self.error
        values = {"hello": "raftcluster-probe 1", "host": self.host, "uid": "0", **self.values, "end": ""}
        lines = []
        for name, text in values.items():
            lines += [f"= {name}", *(f"\t{line}" for line in text.splitlines()), ""]
        return CommandResult(0, "\n".join(lines), "")

    def start(self, command: Sequence[str]) -> RunningCommand:
        raise Refusal(f"{self.host} starts nothing")
