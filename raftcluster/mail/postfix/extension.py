"""The check of Postfix as an extension of the node: what would lose or stall mail is the alarm `postfix`.

A check that cannot run is the alarm `postfix-unchecked`.
"""

from __future__ import annotations

import logging
import os
import time
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Final

from raftcluster.errors import Refusal
from raftcluster.extension import Extension
from raftcluster.internal.background import Background
from raftcluster.mail.greylist.extension import GreylistExtension
from raftcluster.mail.policy.extension import PolicyExtension
from raftcluster.mail.postconf import Configuration, change_times, read_configuration
from raftcluster.mail.postfix.use import PostfixUse
from raftcluster.mail.quarantine.extension import QuarantineExtension

log = logging.getLogger("raftcluster.postfix")

USUAL_DIRECTORY: Final = "/etc/postfix"
"""The node watches this directory until `postconf` has named another."""
LOOK_SECONDS: Final = 2.0
"""The node looks this often whether main.cf or master.cf has changed."""
CHECK_SECONDS: Final = 60.0
"""It checks this often in any case, since a rule may stand in a table."""
FAILURES: Final = 2
"""This many checks must fail in a row for an alarm, since one may have met a file that was being written."""


class PostfixExtension(Extension):
    """Watches the Postfix of a node that holds mail or answers policy requests.

    The shared files have an alarm of their own, so their findings are left out here.
    """

    name = "postfix"

    def __init__(self, greylist: GreylistExtension, policy: PolicyExtension, quarantine: QuarantineExtension) -> None:
        self._greylist = greylist
        self._policy = policy
        self._quarantine = quarantine
        self._watcher = Watcher(self._use, self._follow)

    def start(self) -> None:
        self._watcher.start()

    def close(self) -> None:
        self._watcher.close()

    def alarms(self) -> Mapping[str, str]:
        texts = {"postfix": self._watcher.trouble, "postfix-unchecked": self._watcher.failure}
        return {code: text for code, text in texts.items() if text}

    def _follow(self, configuration: Configuration) -> None:
        self._greylist.greylist.lists.use_delimiters(configuration.value("recipient_delimiter"))

    def _use(self) -> PostfixUse | None:
        """Return what the node offers now. A `Service` starts its policy server only after the extensions."""
        if self._policy.server is None and self._quarantine.held_mail is None:
            return None
        return PostfixUse.from_status({**self._policy.status(), **self._quarantine.status()})


class Watcher(Background):
    """Checks Postfix on a thread of its own, whenever the configuration has changed."""

    def __init__(self, use: Callable[[], PostfixUse | None], on_read: Callable[[Configuration], None]) -> None:
        super().__init__("postfix", first_pause=LOOK_SECONDS)
        self._checked: object = None
        """The node's use of Postfix and the stamps of the files, as they were at the last check."""
        self._next_check = 0.0
        self._use = use
        self._on_read = on_read
        self._directory = Path(os.environ.get("MAIL_CONFIG", USUAL_DIRECTORY))
        self.trouble = ""
        """What the last check that could run has found; it is empty if all was well. Any thread may read it."""
        self.failure = ""
        """Why the check cannot run, with the remedy; it is empty if it can. Any thread may read it."""
        self._failures = 0
        """This many checks have failed in a row."""

    def _step(self) -> float:
        use = self._use()
        state = (use, change_times(self._directory))
        is_due = state != self._checked or time.monotonic() >= self._next_check or 0 < self._failures < FAILURES
        if use is not None and is_due:
            try:
                self.trouble = self._check(use)
                self.failure = ""
                self._failures = 0
            except Refusal as error:
                self._note_failure(error.message)
            self._checked = state
            self._next_check = time.monotonic() + CHECK_SECONDS
        return LOOK_SECONDS

    def _note_failure(self, cause: str) -> None:
        """Count a check that could not run. That says nothing about mail, so the last result stands."""
        log.debug("Postfix was not checked: %s", cause)
        self._failures += 1
        if self._failures >= FAILURES:
            self.failure = (
                f"{cause}; a setting that loses mail would go unnoticed "
                "(run `raftcluster postfix check` on that host as the node's user, and fix what it reports)"
            )

    def _check(self, use: PostfixUse) -> str:
        from raftcluster.mail.postfix.api import findings_in  # A node that Postfix cannot use needs none of the rules.

        configuration = read_configuration()
        if configuration is None:
            return ""
        self._directory = configuration.directory
        self._on_read(configuration)
        errors = [each for each in findings_in(configuration, use) if each.level == "error"]
        if not errors:
            return ""
        more = f" (and {len(errors) - 1} more)" if errors[1:] else ""
        return f"{errors[0].setting}{more}: {errors[0].problem} `raftcluster postfix check` names the remedy."
