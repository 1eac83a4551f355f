"""The table of top-level commands. With it, the CLI imports a command's module only when it is needed."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, MutableMapping
from importlib import import_module
from typing import Final

import click

SECTIONS: Final = {
    "Cluster": {
        "init": "cluster",
        "serve": "serve",
        "status": "status",
        "health": "health",
        "web": "web",
        "invite": "members",
        "join": "cluster",
        "rejoin": "cluster",
        "members": "members",
        "tokens": "members",
        "transfer": "cluster",
        "certs": "certs",
        "verify": "verify",
    },
    "Mail": {
        "greylist": "greylist",
        "files": "files",
        "logs": "records",
        "quarantine": "quarantine",
        "postfix": "postfix",
    },
    "Configuration, records and jobs": {
        "config": "config",
        "events": "records",
        "audit": "records",
        "notifications": "notifications",
        "lease": "lease",
    },
    "Installation over SSH": {
        "setup": "installation",
        "push": "installation",
        "preflight": "discovery",
        "discover": "discovery",
        "add": "discovery",
        "artefact": "installation",
    },
    "Backup, recovery and destruction": {
        "backup": "backup",
        "restore": "backup",
        "recover": "backup",
        "destroy": "destroy",
    },
    "This program": {
        "version": "about",
        "completion": "about",
    },
}
"""The commands, grouped by their section in --help-all.

Each command maps to the module of this package that defines it. There, the command is an attribute of the same name.
"""


class LazyCommands(MutableMapping[str, click.Command]):
    """The `commands` of a click group. Listing their names imports nothing; looking one up imports its module."""

    def __init__(self, modules: Mapping[str, str]) -> None:
        # Each built-in command is represented by the name of its module.
        self._entries: dict[str, str | click.Command] = dict(modules)

    def __getitem__(self, name: str) -> click.Command:
        entry = self._entries[name]
        if not isinstance(entry, str):
            return entry
        command: click.Command = getattr(import_module(f"raftcluster.cli.{entry}"), name)
        return command

    def __setitem__(self, name: str, command: click.Command) -> None:
        self._entries[name] = command

    def __delitem__(self, name: str) -> None:
        del self._entries[name]

    def __contains__(self, name: object) -> bool:
        return name in self._entries

    def __iter__(self) -> Iterator[str]:
        return iter(self._entries)

    def __len__(self) -> int:
        return len(self._entries)

    def copy(self) -> dict[str, click.Command]:
        """Return all commands in a new dict. Some programs expect a group's `commands` to be a dict, and call this."""
        return dict(self)
