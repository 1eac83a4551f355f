"""Announces that an alarm was raised or cleared, through the operator's command and a notification."""

import os
import signal
import subprocess
from contextlib import suppress
from typing import Final, cast

from raftcluster.internal.concurrency.supervision import allowing_sigpipe
from raftcluster.internal.utf8 import truncate
from raftcluster.node.alarms.ledger import AlarmChange
from raftcluster.notifications import limits as notifications_limits
from raftcluster.notifications.api import Notifications
from raftcluster.notifications.machine import ALARM_KEYS
from raftcluster.notifications.results import Severity

ALARM_COMMAND_SECONDS: Final = 30.0
"""Timeout after which the operator's command is killed, so that it does not hold up the next alarm."""


def run_command(command: str, change: AlarmChange, cluster: str, node: str) -> str:
    """Run the operator's shell command for one change. Return the reason for a failure, or "" on success.

    The alarm's texts come from other hosts, so they are passed in the environment and on standard input, and never
    become part of the command. The command inherits the node's standard error.
    """
    alarm = change.alarm
    variables = {
        **alarm.to_value(),
        "state": "raised" if change.is_raised else "ended",
        "summary": f"[{cluster}] {alarm.level if change.is_raised else 'ended'}: {alarm.title}",
        "cluster": cluster,
        "node": node,
    }
    environment = dict(os.environb)
    for name, value in variables.items():
        environment[f"ALARM_{name.upper()}".encode()] = str(value).encode()
    try:
        with allowing_sigpipe():
            process = subprocess.Popen(
                ["/bin/sh", "-c", command],
                stdin=subprocess.PIPE,
                stdout=subprocess.DEVNULL,
                env=environment,
                start_new_session=True,
            )
        with process:
            try:
                process.communicate(f"{change.message}\n".encode(), ALARM_COMMAND_SECONDS)
            except subprocess.TimeoutExpired:
                with suppress(ProcessLookupError):
                    os.killpg(process.pid, signal.SIGKILL)
                return f"it was killed after {ALARM_COMMAND_SECONDS:g} s"
    except (OSError, ValueError) as error:
        return str(error)
    return f"exit status {process.returncode}" if process.returncode else ""


def publish(notifications: Notifications, change: AlarmChange) -> None:
    """Publish a change, and acknowledge the notifications that it supersedes.

    As a result, the open notifications correspond to the active alarms. Raises `Unavailable` or `OutcomeUnknown`, after
    which the call is safe to retry.
    """
    alarm = change.alarm
    # The key must leave room for a slash, and for a number of up to 20 digits.
    room = notifications_limits.NOTIFICATION_KEY_BYTES - 21
    prefix = truncate(f"{ALARM_KEYS}{alarm.code}/{alarm.subject}", room) + "/"
    key = f"{prefix}{change.number}"
    published = notifications.list(acknowledged=True, consistency="linearizable")
    known = [each for each in published if each.key.startswith(prefix)]
    stays_open = key if change.is_raised else None
    stale = [each.position for each in known if each.acknowledged is None and each.key != stays_open]
    if not any(each.key == key for each in known):  # The previous leader may have published it.
        position = notifications.publish(
            cast("Severity", alarm.level) if change.is_raised else "info",
            truncate(change.message, notifications_limits.NOTIFICATION_TEXT_BYTES),
            key=key,
            payload={"code": alarm.code, "subject": alarm.subject, "raised": change.is_raised},
        )
        if not change.is_raised:
            stale.append(position)
    for position in stale:
        notifications.acknowledge(position, author="raftcluster")
