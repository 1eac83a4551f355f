"""`CommandEnvelope`, which passes a command through any login shell and separates its output from banners. No I/O.

sshd hands a command to the account's login shell, and csh, fish and sh have different quoting rules. We therefore
always send `OPENER`, which all of them parse the same way, and send the command as the first line of standard input.
`sh -s` would not work, because it reads ahead into the command's own input. Startup files and exit traps may print
anything, so the command's output is enclosed in two markers.
"""

import shlex
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from raftcluster.hosts.remote.shell import CommandResult

OPENER: Final = """sh -c 'IFS= read -r line && eval "$line"'"""


def exec_line(command: Sequence[str]) -> str:
    """Return a script of one line that replaces the shell with `command`."""
    words = shlex.join(command).replace("\n", """'"$nl"'""")
    return f"nl=$(echo; echo .); nl=${{nl%.}}; exec {words}"


@dataclass(frozen=True, slots=True)
class CommandEnvelope:
    """A wrapper around one command that lets us extract its result from the output of a login session."""

    command: Sequence[str]
    mark: str
    """An alphanumeric marker that delimits the command's output. It must not occur in any other output."""

    @property
    def line(self) -> str:
        """The line to send to the standard input of `OPENER`."""
        marks = f"echo {self.mark}; echo {self.mark} >&2"
        return f"{marks}; ({exec_line(self.command)}); code=$?; {marks}; exit $code\n"

    def has_begun(self, session: CommandResult) -> bool:
        return f"{self.mark}\n" in session.out + session.err

    def result(self, session: CommandResult) -> CommandResult | None:
        """Extract the command's result from the session's output, or return None if the command did not finish."""
        out = session.out.split(f"{self.mark}\n")
        err = session.err.split(f"{self.mark}\n")
        if len(out) != 3:
            return None
        return CommandResult(session.status, out[1], err[1] if len(err) == 3 else session.err)
