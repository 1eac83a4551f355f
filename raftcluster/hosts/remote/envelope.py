"""`CommandEnvelope` passes a command through any login shell, and finds its output among greetings. It does no I/O.

sshd hands a command to the account's login shell, and csh, fish and sh quote differently. So the login shell always
gets `OPENER`, which all of them read alike, and the command follows as the first line of standard input. `sh -s` would
not do, because it reads ahead into the command's own input. Start-up files and exit traps may print anything, so the
command's output stands between two marks.
"""

from __future__ import annotations

import shlex
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from raftcluster.hosts.remote.shell import CommandResult

OPENER: Final = """sh -c 'IFS= read -r line && eval "$line"'"""


@dataclass(frozen=True, slots=True)
class CommandEnvelope:
    """Wraps one command, so that its result can be found in the output of a login."""

    command: Sequence[str]
    mark: str
    """A word of letters and digits that no output contains."""

    @property
    def line(self) -> str:
        """The input of `OPENER`."""
        words = shlex.join(self.command).replace("\n", """'"$nl"'""")
        marks = f"echo {self.mark}; echo {self.mark} >&2"
        return f"nl=$(echo; echo .); nl=${{nl%.}}; {marks}; (exec {words}); code=$?; {marks}; exit $code\n"

    def has_begun(self, session: CommandResult) -> bool:
        return f"{self.mark}\n" in session.out

    def result(self, session: CommandResult) -> CommandResult | None:
        """Return the command's part of the output of a session, or None if the command did not reach its end."""
        out = session.out.split(f"{self.mark}\n")
        err = session.err.split(f"{self.mark}\n")
        if len(out) != 3:
            return None
        return CommandResult(session.status, out[1], err[1] if len(err) == 3 else session.err)
