"""Monitors the node's Postfix, and raises the alarm `postfix` for a setting that would lose or stall mail.

A check that cannot run raises the alarm `postfix-unchecked`.
"""

__lazy_modules__ = ["raftcluster.mail.postconf", "raftcluster.mail.postfix.use"]

import os
import time
from collections.abc import Callable, Mapping
from dataclasses import replace
from pathlib import Path
from typing import Final

from raftcluster.errors import Refusal
from raftcluster.extension import Extension, NodeContext
from raftcluster.internal.concurrency.occasional import Occasional
from raftcluster.internal.reporting.loggers import get_logger
from raftcluster.mail.files.content import PREFIX
from raftcluster.mail.files.extension import FilesExtension
from raftcluster.mail.greylist.extension import GreylistExtension
from raftcluster.mail.policy.extension import PolicyExtension
from raftcluster.mail.postconf import Configuration, Finding, change_times, read_configuration
from raftcluster.mail.postfix import api, unserved
from raftcluster.mail.postfix.use import PostfixUse
from raftcluster.mail.quarantine.extension import QuarantineExtension

log = get_logger("raftcluster.postfix")

USUAL_DIRECTORY: Final = "/etc/postfix"
"""The directory that the node watches until `postconf` reports a different one."""
POLL_INTERVAL: Final = 2.0
"""Interval in seconds at which the node polls main.cf and master.cf for changes."""
CHECK_INTERVAL: Final = 60.0
"""Interval in seconds between checks while main.cf and master.cf are unchanged.

These checks are needed because a lookup table may have changed.
"""
FAILURES_BEFORE_ALARM: Final = 2
"""Number of consecutive failed checks that raise an alarm. A single failure may be due to a half-written file."""


class PostfixExtension(Extension):
    """The node extension that monitors the host's Postfix.

    It is active in a `Service` and on any node that holds mail, but never on an arbiter. The shared files that the node
    writes have their own alarm, so their findings are omitted here.
    """

    name = "postfix"

    def __init__(
        self,
        greylist: GreylistExtension,
        policy: PolicyExtension,
        quarantine: QuarantineExtension,
        files: FilesExtension,
    ) -> None:
        self._files = files
        self._greylist = greylist
        self._policy = policy
        self._quarantine = quarantine
        self._watcher = Watcher(self._use, self._check)

    def open(self, context: NodeContext) -> None:
        self._node = context.node

    def start(self) -> None:
        self._watcher.start()

    def close(self) -> None:
        self._watcher.close()

    def alarms(self) -> Mapping[str, str]:
        texts = {
            "postfix": self._watcher.problem,
            "postfix-unchecked": self._watcher.failure if self._is_used() else "",
        }
        return {code: text for code, text in texts.items() if text}

    def _is_used(self) -> bool:
        """Return True if the node offers Postfix a policy server or a quarantine."""
        return self._policy.server is not None or self._quarantine.held_mail is not None

    def _has_started(self) -> bool:
        """Return True if the node runs in a `Service`, and its policy server has started or is disabled.

        The policy server starts after the extensions.
        """
        settings = self._policy.settings
        return settings is not None and (settings.address is None or self._policy.server is not None)

    def _use(self) -> PostfixUse | None:
        """Return the features that the node currently offers to Postfix, or None if Postfix should not be checked."""
        if self._node.is_arbiter or not (self._is_used() or self._has_started()):
            return None
        use = PostfixUse.from_status({**self._policy.status(), **self._quarantine.status()})
        # What this node does not offer may be provided by another cluster's node on the same host.
        return replace(
            use,
            has_no_files=not self._files.status() and bool(self._node.config.keys(PREFIX)),
            has_no_quarantine=use.has_no_quarantine and self._is_used(),
        )

    def _check(self, configuration: Configuration, use: PostfixUse) -> list[Finding]:
        """Return the findings, and pass Postfix's `recipient_delimiter` to the greylist. Called by the watcher."""
        if self._is_used():
            signs = configuration.value("recipient_delimiter").replace("+", "")  # A plus always starts an extension.
            self._greylist.backend.indexer.use_delimiters(signs)
        findings = api.findings_in(configuration, use)
        if use.quarantine is None:
            findings += unserved.check_quarantine(configuration)
        if self._has_started():
            findings += unserved.check_policy(configuration, use.policy)
        return api.in_order(findings)


class Watcher(Occasional):
    """Checks Postfix on a background thread, periodically and whenever the configuration changes."""

    def __init__(
        self, use: Callable[[], PostfixUse | None], find: Callable[[Configuration, PostfixUse], list[Finding]]
    ) -> None:
        super().__init__("postfix", first_pause=POLL_INTERVAL, postpone_seconds=POLL_INTERVAL)
        # The node's use of Postfix and the files' change times, as of the last check.
        self._checked: object = None
        self._next_check = 0.0
        self._use = use
        self._find = find
        self._directory = Path(os.environ.get("MAIL_CONFIG", USUAL_DIRECTORY))
        self.problem = ""
        """The alarm text from the last check that could run, or empty. Any thread may read it."""
        self.failure = ""
        """Why the check cannot run and what to do about it, or empty. Any thread may read it."""
        # Number of consecutive failed checks.
        self._failures = 0

    def _step(self) -> float:
        use = self._use()
        state = (use, change_times(self._directory))
        is_retry = 0 < self._failures < FAILURES_BEFORE_ALARM
        is_due = state != self._checked or time.monotonic() >= self._next_check or is_retry
        if use is not None and is_due:
            try:
                self.problem = self._check(use)
                self.failure = ""
                self._failures = 0
            except Refusal as error:
                self._record_failure(error.message)
            self._checked = state
            self._next_check = time.monotonic() + CHECK_INTERVAL
        return POLL_INTERVAL

    def _record_failure(self, cause: str) -> None:
        """Count a check that could not run. The last result stays, since the failure says nothing about mail."""
        log.debug("Postfix was not checked: %s", cause)
        self._failures += 1
        if self._failures >= FAILURES_BEFORE_ALARM:
            self.failure = (
                f"{cause}; a setting that loses mail would go unnoticed "
                "(run raftcluster postfix check on that host as the node's user, and fix what it reports)"
            )

    def _check(self, use: PostfixUse) -> str:
        """Run the check, and return an alarm text that describes the first error. Return "" if there is no error."""
        configuration = read_configuration()
        if configuration is None:
            return ""
        self._directory = configuration.directory
        errors = [finding for finding in self._find(configuration, use) if finding.level == "error"]
        if not errors:
            return ""
        more = f" (and {len(errors) - 1} more)" if len(errors) > 1 else ""
        return f"{errors[0].setting}{more}: {errors[0].problem} {errors[0].remedy}"
