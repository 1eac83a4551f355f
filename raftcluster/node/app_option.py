"""The words with which a node's alarms point to `--app`, the option that names a program's own classes."""

from __future__ import annotations

from typing import Final

_ALARMS_THAT_NEED_IT: Final = ("storage", "tables-differ", "recovered", "other-cluster", "forming")
"""The texts of these alarms may advise `rejoin` or `recover`, which open the data directory themselves."""


def with_app_option(troubles: dict[str, str]) -> dict[str, str]:
    """Return the texts of the alarms, by their codes, as a node with classes of its own gives them."""
    for code in troubles.keys() & _ALARMS_THAT_NEED_IT:
        troubles[code] += "; if you run raftcluster rejoin or recover, give it this program's --app MODULE:NAME"
    return troubles
