"""Adds a hint to alarm texts about `--app`, the option that names an application's own classes."""

from __future__ import annotations

from typing import Final

_ALARMS_THAT_NEED_IT: Final = ("storage", "tables-differ", "recovered", "other-cluster", "forming")
"""Alarms whose texts may recommend `rejoin` or `recover`. Those commands open the data directory themselves."""


def with_app_option(troubles: dict[str, str]) -> dict[str, str]:
    """Append the `--app` hint where needed to `troubles`, the alarm texts by code, and return that dict."""
    for code in troubles.keys() & _ALARMS_THAT_NEED_IT:
        troubles[code] += "; if you run raftcluster rejoin or recover, give it this program's --app MODULE:NAME"
    return troubles
