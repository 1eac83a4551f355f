"""Nodes of a cluster without mail, and a check that their commands do not mention mail."""

import re
from contextlib import suppress
from pathlib import Path

from raftcluster.errors import RaftclusterError
from tests.support.commands import run
from tests.support.helpers import eventually, free_ports
from tests.support.served import Served, program

ABOUT_MAIL = re.compile(r"mail|greylist|postfix|quarantine|policy|on_unavailable", re.IGNORECASE)


class NoMailNode(Served):
    """A node that is started without any option."""

    def command(self) -> list[str]:
        return [*program(), "-C", str(self.directory), "serve"]

    def _serves(self) -> bool:
        assert self.child.alive(), self.log()
        with suppress(RaftclusterError):
            return bool(self.client.status())
        return False

    def options(self) -> list[str]:
        """Return the options that set this node's name and address."""
        return ["--node", self.name, "--listen", f"127.0.0.1:{self.place[1]}"]

    def wait_until_it_leads(self) -> None:
        eventually(lambda: self.client.status()["role"] == "leader", what=f"{self.name} leads")


def new_node(folder: Path, name: str) -> NoMailNode:
    return NoMailNode(name, folder, *free_ports(2))


def run_without_mail(node: Served, *words: str, code: int = 0, given: str = "") -> str:
    """Run a command, check its exit code and that it says nothing about mail, and return its output."""
    done = run(node.directory, *words, given=given)
    assert done.returncode == code, done.stdout + done.stderr
    text = (done.stdout + done.stderr).replace(str(node.directory.parent), "")
    assert not ABOUT_MAIL.search(text), text
    return done.stdout
