"""The table of top-level commands. With it, the CLI imports a command's module only when it is needed."""

from collections import UserDict
from importlib import import_module
from typing import Any, Final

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
        "inspect": "discovery",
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


class LazyCommands(UserDict[str, Any]):
    """The `commands` of a click group. Listing their names imports nothing; looking one up imports its module.

    Each built-in command is stored as the name of its module.
    """

    def __getitem__(self, name: str) -> click.Command:
        entry: str | click.Command = self.data[name]
        if not isinstance(entry, str):
            return entry
        command: click.Command = getattr(import_module(f"raftcluster.cli.{entry}"), name)
        return command

    def copy(self) -> dict[str, click.Command]:  # type: ignore[override]
        """Return all commands in a new dict. Some programs expect a group's `commands` to be a dict, and call this."""
        return dict(self)
