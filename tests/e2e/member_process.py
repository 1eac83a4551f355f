"""Cluster members as real processes, each of which runs a release or this checkout."""

import json
import sys
from itertools import count
from pathlib import Path
from typing import Any

from tests.released import member
from tests.released.member import SECONDS
from tests.released.releases import PREDECESSOR, environment
from tests.support.children import Child
from tests.support.helpers import eventually
from tests.support.smtp_server import SmtpServer

MARKS = (f"mark{n}" for n in count())


class Process:
    """One member, as `tests.released.member` runs it."""

    def __init__(self, path: Path, port: int) -> None:
        self.path, self.name, self.port = path, path.name, port
        self.postfix: SmtpServer | None = None
        """The receiver of released mail. With one, the member also has objects, shared tables and a quarantine."""
        self.release = PREDECESSOR
        """Its objects are those of a program for this release."""
        self.verdicts: list[str] = []
        self.children: list[Child] = []
        self.versions: dict[Child, Path] = {}

    def launch(self, version: Path) -> None:
        self.version = version
        command = [sys.executable, "-P", member.__file__, str(self.path), str(self.port)]
        log = self.path.with_suffix(f".{len(self.children)}.log")
        self.children.append(Child(self.name, command, log, env=environment(version), pipes=True))
        self.versions[self.children[-1]] = version
        assert self.do("source") == str(version)
        if self.postfix:
            self.do("equip", self.postfix.port, self.release)

    def ask(self, *call: Any) -> Any:
        """Return the answer to a call, which is repeated while the cluster does not decide in time."""

        def decided() -> Any:
            self.children[-1].tell(json.dumps(call))
            answer = json.loads(self.children[-1].line(2 * SECONDS))
            return None if answer.get("repeat") else answer

        return eventually(decided, SECONDS, f"{self.name} answers {call}")

    def do(self, *call: Any) -> Any:
        answer = self.ask(*call)
        assert "value" in answer, f"{self.name}: {call}: {answer}"
        return answer["value"]

    def stop(self) -> None:
        self.verdicts += self.do("end_mail")
        self.do("close")
        self.children[-1].stop()

    def kill(self) -> None:
        """End the process without closing the node, whose steady check would wait for a quorum that is gone."""
        self.children[-1].kill()

    def wait_for_voters(self, voters: int) -> None:
        eventually(lambda: self.do("has_voters", voters), SECONDS, f"{self.name} knows {voters} voters")

    def join(self, other: Process, version: Path, voters: int) -> None:
        self.launch(version)
        self.do("join", other.port, other.do("call", "members.invite", self.name))
        self.do("open")
        self.wait_for_voters(voters)

    def restart(self, version: Path, leader: Process) -> None:
        """Change the version, and catch up with a snapshot from `leader`."""
        leader.do("call", "transfer", leader.name)
        self.stop()
        for _ in range(8):
            leader.do("use", next(MARKS))
        self.launch(version)
        self.do("open")

    def snapshot_senders(self) -> set[Path]:
        """Return the versions that this member was running when it sent a snapshot."""
        return {version for child, version in self.versions.items() if "rows as of entry" in child.log.read_text()}
