"""Runs the commands of a history, and reads what their exit codes promise."""

import re
import shlex
import signal
import subprocess
from enum import Enum

from raftcluster.errors import Incomplete, InProgress, OutcomeUnknown, RaftclusterError, Unavailable
from tests.chaos.stories.hosts import COMMAND_SECONDS, Host, Outcome, outcome_of
from tests.chaos.stories.operator import PATIENCE_SECONDS
from tests.chaos.stories.rules import Rule, Violation
from tests.chaos.stories.site import CLUSTER, StorySite, poll_for

SIGNALS = {"ctrl-c": signal.SIGINT, "killed": signal.SIGKILL}
SHOWN_CHARACTERS = 120
WAITS_FOR_QUORUM = re.compile(r"waiting: .*follow raftcluster status on \S+\s*\Z")
"""A join waits for a quorum for as long as it takes, as in all releases. The operator then follows its advice."""


class Claim(Enum):
    """What an exit code says about a command, according to docs/reference/exit-codes.md."""

    DONE = "done"
    REFUSED = "not applied"
    TRY_AGAIN = "not applied, try again"
    IN_PROGRESS = "committed, still in progress"
    UNKNOWN = "may have been applied"

    @classmethod
    def of(cls, done: Outcome) -> Claim:
        if done.code < 0 or done.code in (RaftclusterError.exit_code, OutcomeUnknown.exit_code, 128 + signal.SIGINT):
            return cls.UNKNOWN
        if done.code == Incomplete.exit_code and "these hosts were not reached" in done.errors:
            return cls.DONE  # The cluster is destroyed, and the operator knows which hosts are left to clear.
        others = {0: cls.DONE, Unavailable.exit_code: cls.TRY_AGAIN, InProgress.exit_code: cls.IN_PROGRESS}
        return others.get(done.code, cls.REFUSED)


class Command:
    """A run of `raftcluster` that has begun."""

    def __init__(self, site: StorySite, host: Host, line: str, answer: str) -> None:
        self.text = f"{host.name}# raftcluster {line[:SHOWN_CHARACTERS]}"
        site.note(self.text)
        self._site = site
        self._child = host.launch(shlex.split(line), answer)
        self._is_interrupted = False

    @property
    def is_running(self) -> bool:
        return self._child.process.poll() is None

    def interrupt(self, manner: str) -> None:
        self._site.note(f"    {manner}")
        self._is_interrupted = True
        self._child.process.send_signal(SIGNALS[manner])

    def wait(self) -> Outcome:
        try:
            done = outcome_of(self._child, COMMAND_SECONDS)
        except subprocess.TimeoutExpired:
            if not WAITS_FOR_QUORUM.search(self._child.tail()):
                raise Violation(Rule.GOAL, f"{self.text} hangs: {self._child.tail()}") from None
            self.interrupt("ctrl-c")
            done = outcome_of(self._child, COMMAND_SECONDS)
        self._site.note(f"    exit code {done.code}: {done.errors.strip()}")
        if "Traceback" in done.errors and not self._is_interrupted:
            raise Violation(Rule.TRUE_ERROR, f"{self.text} crashes: {done.errors}")
        return done


class Terminal:
    def __init__(self, site: StorySite) -> None:
        self._site = site

    def begin(self, host: Host, line: str, answer: str = CLUSTER) -> Command:
        return Command(self._site, host, line, answer)

    def run(self, host: Host, line: str, answer: str = CLUSTER) -> Outcome:
        return self.begin(host, line, answer).wait()

    def finish(self, host: Host, line: str, answer: str = CLUSTER, rule: Rule = Rule.GOAL) -> Outcome:
        """Run a valid command until it succeeds, as long as its errors allow a retry."""
        for _ in poll_for(PATIENCE_SECONDS):
            done = self.run(host, line, answer)
            if Claim.of(done) is Claim.DONE:
                return done
            if Claim.of(done) is Claim.REFUSED:
                break
        raise Violation(rule, f"`{line}` on {host.name} exits with {done.code}: {done.errors.strip()}")
