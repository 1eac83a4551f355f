"""The words with which a node's alarms point to `--app`, the option that names a program's own classes."""

from __future__ import annotations

from typing import Final

_COMMANDS_THAT_NEED_IT: Final = ("raftcluster rejoin", "raftcluster recover")


def with_app_option(advice: str) -> str:
    """Return `advice` as a node with classes of its own gives it: if a command in it needs `--app`, it says so."""
    if any(command in advice for command in _COMMANDS_THAT_NEED_IT):
        return f"{advice}; give such a command this program's --app MODULE:NAME"
    return advice
