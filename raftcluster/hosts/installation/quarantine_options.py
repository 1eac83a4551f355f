"""Quarantine options that a new voter inherits from the members. Without them, it would keep no copy of held mail."""

import re
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final

from raftcluster.hosts.installation.paths import OPTIONS
from raftcluster.hosts.installation.rollout import Rollout, Work

_PLAIN_WORDS: Final = re.compile(r"[A-Za-z0-9:.\[\] -]+")
"""Characters allowed in the options. A shell on the new host reads them, so metacharacters are excluded."""


def quarantine_options(statuses: Iterable[Mapping[str, Any]]) -> str:
    """Return the `serve` options that reproduce the members' quarantine setup, choosing the largest size limit.

    Only members that are not observers count. Returns "" if there is no such member, if one of them has no LMTP port,
    or if the options contain characters that are unsafe in a shell.
    """
    quarantines = [status.get("quarantine") for status in statuses if status["role"] != "observer"]
    if not quarantines or not all(each and each["address"] for each in quarantines):
        return ""
    largest = max(filter(None, quarantines), key=lambda quarantine: quarantine["limit"])
    options = f"--quarantine {largest['address']} --release {largest['release']} --quarantine-size {largest['limit']}"
    return options if _PLAIN_WORDS.fullmatch(options) else ""


def report_quarantine(rollout: Rollout, works: Sequence[Work]) -> None:
    """Tell the operator whether each new voter that inherited the quarantine options is running a quarantine."""
    for work in works:
        if not work.options or not work.status:
            continue
        if work.status.get("quarantine"):
            rollout.say(work.name, "runs the quarantine, as the other members do")
        else:
            remedy = f"add {work.options} to RAFTCLUSTER_OPTIONS in its {OPTIONS}"
            rollout.say(work.name, f"warning: it lacks the quarantine of the other members ({remedy})")
