"""Turns the settings that a site should have into commands for sh."""

from __future__ import annotations

import re
import shlex
from collections.abc import Sequence

from raftcluster.mail.postconf import Configuration, MasterService, split_list


class Edits:
    """Collects commands, and leaves out each that would change nothing.

    Every command sets a whole value, so running them twice does no more than running them once.
    """

    def __init__(self, configuration: Configuration, *, names_directory: bool) -> None:
        """With `names_directory`, each command gets `-c` and the directory of the configuration."""
        self._configuration = configuration
        self._postconf = ["postconf", "-c", str(configuration.directory)] if names_directory else ["postconf"]
        self._changed: dict[str, str] = {}
        self._heading: str | None = None
        self.lines: list[str] = []

    def explain(self, heading: str) -> None:
        """Put this comment before the next command, unless another comment takes its place first."""
        self._heading = heading

    def note(self, text: str) -> None:
        """Add a comment about something that no command can do."""
        self.lines.append(f"# {' '.join(text.split())}")

    def items(self, name: str, service: MasterService | None = None) -> list[str]:
        """Return a list as `service` will see it after the commands so far, with its `$name`s left in."""
        setting = name
        if service is not None and (name in service.overrides or f"{service.key}/{name}" in self._changed):
            setting = f"{service.key}/{name}"
            if self._written(setting) == f"${_stand_in(service, name)}":
                setting = _stand_in(service, name)
        return split_list(self._written(setting))

    def set(self, name: str, value: str) -> None:
        """Set a parameter of main.cf."""
        if self._written(name) != value:
            self._changed[name] = value
            self._add("-e", f"{name} = {value}")

    def set_list(self, name: str, items: Sequence[str], service: MasterService | None = None) -> None:
        """Set a list where `service` gets it from: in its entry if it overrides it, and else in main.cf."""
        if service is not None and name in service.overrides:
            self.override_list(service, name, items)
        else:
            self.set(name, join_list(items))

    def override(self, service: MasterService, name: str, value: str) -> None:
        """Set a parameter for one service, to a value without spaces."""
        setting = f"{service.key}/{name}"
        if (name not in service.overrides and setting not in self._changed) or self._written(setting) != value:
            self._changed[setting] = value
            self._add("-P", f"{setting}={value}")

    def inherit(self, service: MasterService, name: str) -> None:
        """Have a service take a parameter from main.cf again."""
        if name in service.overrides:
            self._add("-PX", f"{service.key}/{name}")

    def override_list(self, service: MasterService, name: str, items: Sequence[str]) -> None:
        """Set a list for one service. `postconf -P` takes no spaces, so a list with any goes through main.cf."""
        value = ",".join(items)
        if re.search(r"\s", value):
            self.set(_stand_in(service, name), join_list(items))
            value = f"${_stand_in(service, name)}"
        self.override(service, name, value)

    def service(self, entry: str) -> MasterService:
        """Return the service of this line of master.cf, which is set unless the site has it with the same daemon."""
        name, kind, *_, command = entry.split()
        service = self._configuration.services.get(f"{name}/{kind}")
        if service is None or service.command != command:
            service = MasterService(name, kind, command, "", False, {})
            if service.key not in self._changed:
                self._changed[service.key] = entry
                self._add("-M", f"{service.key}={entry}")
        return service

    def write_file(self, path: str, line: str) -> None:
        """Write a file of one line, which Postfix's daemons can read."""
        self._append(f"printf '%s\\n' {shlex.quote(line)} > {shlex.quote(path)} && chmod 644 {shlex.quote(path)}")

    def _written(self, setting: str) -> str:
        return self._changed.get(setting, self._configuration.as_written(setting))

    def _add(self, option: str, assignment: str) -> None:
        self._append(shlex.join([*self._postconf, option, assignment]))

    def _append(self, command: str) -> None:
        if self._heading is not None:
            self.note(self._heading)
            self._heading = None
        self.lines.append(command)


def join_list(items: Sequence[str]) -> str:
    """Join items with commas, but a restriction and its argument with a space."""
    text = ""
    for item in items:
        text += item + (
            " " if re.fullmatch(r"check_\w+|\w+_(rbl|rhsbl|dnswl|rhswl)_\w+|warn_if_reject", item) else ", "
        )
    return text.rstrip(", ")


def _stand_in(service: MasterService, name: str) -> str:
    """Return the name of the parameter in main.cf that holds a service's value."""
    return re.sub(r"\W+", "_", f"raftcluster_{service.name}_{name}")
