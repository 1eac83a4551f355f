"""Turns the settings that a site should have into shell commands."""

import re
import shlex
from collections.abc import Iterator
from contextlib import contextmanager

from raftcluster.errors import Refusal
from raftcluster.mail.postconf import Configuration, MasterService
from raftcluster.mail.text import escape_unprintable


class Edits:
    """Collects shell commands, omitting those that would change nothing.

    Every command sets a whole value, so running them is idempotent. A *setting* is a parameter of main.cf, or a
    service's override, written as `smtp/inet/NAME`.
    """

    def __init__(self, configuration: Configuration, *, names_directory: bool) -> None:
        """Start with no commands. With `names_directory`, each `postconf` command includes `-c DIRECTORY`."""
        self._configuration = configuration
        self._postconf = ["postconf", "-c", str(configuration.directory)] if names_directory else ["postconf"]
        # The new text of each setting that the commands change, and the entry of each new service.
        self._changed: dict[str, str] = {}
        self._heading: str | None = None
        self.lines: list[str] = []
        self.refusals: list[Refusal] = []
        """The reasons why features got no commands."""
        self.remarks: list[str] = []
        """Comments that the administrator must see even if the lines are piped straight to sh."""

    @property
    def main_cf(self) -> dict[str, str]:
        """The parameters of main.cf that the commands set."""
        return {name: text for name, text in self._changed.items() if "/" not in name}

    @property
    def master_commands(self) -> list[str]:
        """The commands that change master.cf."""
        program = shlex.join(self._postconf)
        return [line for line in self.lines if line.startswith((f"{program} -P", f"{program} -M"))]

    @contextmanager
    def all_or_none(self, feature: str) -> Iterator[None]:
        """If the block raises `Refusal`, replace its commands with a comment that gives the reason."""
        lines_before = list(self.lines)
        remarks_before = list(self.remarks)
        changed_before = dict(self._changed)
        try:
            yield
        except Refusal as refusal:
            self.lines = lines_before
            self.remarks = remarks_before
            self._changed = changed_before
            self.refusals.append(refusal)
            self.note(f"For you to do: {feature} gets no commands, because {refusal}")

    def explain(self, heading: str) -> None:
        """Set the comment that precedes the next command. A later call replaces a comment that is still pending."""
        self._heading = heading

    def note(self, text: str) -> None:
        """Add a comment.

        The text may come from a shared table, so unprintable characters are escaped to keep it from controlling the
        terminal.
        """
        line = " ".join(text.split())
        self.lines.append(f"# {escape_unprintable(line)}")

    def remark(self, text: str) -> None:
        """Add a comment, and also record it in `remarks`, unless it is already there."""
        if text not in self.remarks:
            self.remarks.append(text)
            self.note(text)

    def written(self, setting: str) -> str:
        """Return a setting as it will be after the commands so far, with `$name` references unexpanded."""
        return self._changed.get(setting, self._configuration.as_written(setting))

    def set(self, setting: str, text: str) -> None:
        """Change a setting to `text`.

        `postconf -P` accepts no whitespace, so an override that contains any is stored in a helper parameter in
        main.cf, to which master.cf then refers.
        """
        if self._has_text(setting, text):
            return
        if "/" not in setting:
            self._add_postconf("-e", f"{setting} = {text}")
            self._changed[setting] = text
        elif not re.search(r"\s", text):
            self._add_postconf("-P", f"{setting}={text}")
            self._changed[setting] = text
        else:
            helper = _helper_parameter(setting)
            # After an earlier edit, the text already refers to the helper, and a parameter must not refer to itself.
            self.set(helper, text.replace(f"${helper}", self.written(helper)))
            self.set(setting, f"${helper}")

    def override(self, service: MasterService, name: str, text: str) -> None:
        """Set a parameter for one service."""
        self.set(f"{service.key}/{name}", text)

    def inherit(self, service: MasterService, name: str) -> None:
        """Remove a service's override, so that it inherits the parameter from main.cf again."""
        if name in service.overrides:
            self._add_postconf("-PX", f"{service.key}/{name}")

    def insert(self, setting: str, offset: int, items: str) -> None:
        """Insert items into a list at `offset`: the start of an item, or the end. The other text is unchanged."""
        text = self.written(setting)
        comma = "," if "/" in setting else ", "  # With a space, an override would have to go through main.cf.
        if offset < len(text):
            self.set(setting, text[:offset] + items + comma + text[offset:])
        else:
            parts = [part for part in (text.rstrip(", "), items) if part]
            self.set(setting, comma.join(parts))

    def append(self, setting: str, items: str) -> None:
        """Append items to a list."""
        self.insert(setting, len(self.written(setting)), items)

    def service(self, entry: str) -> MasterService:
        """Return the service for a master.cf line. The line is added unless the service exists with the same daemon."""
        name, kind, *_, command = entry.split()
        service = self._configuration.services.get(f"{name}/{kind}")
        if service is None or service.command != command:
            service = MasterService(name, kind, command, arguments="", is_chrooted=False, overrides={})
            if service.key not in self._changed:
                self._changed[service.key] = entry
                self._add_postconf("-M", f"{service.key}={entry}")
        return service

    def write_file(self, path: str, line: str) -> None:
        """Add a command that writes a one-line file, readable by Postfix's daemons."""
        self._add_command(f"printf '%s\\n' {shlex.quote(line)} > {shlex.quote(path)} && chmod 644 {shlex.quote(path)}")

    def _has_text(self, setting: str, text: str) -> bool:
        """Return True if the setting exists and has this text after the commands so far."""
        if setting in self._changed:
            return self._changed[setting] == text
        service_key = setting.rpartition("/")[0]
        if service_key in self._changed:
            return False  # `postconf -M` has replaced the service's entry, and dropped its former overrides.
        return self._configuration.has(setting) and self._configuration.as_written(setting) == text

    def _add_postconf(self, option: str, assignment: str) -> None:
        self._add_command(shlex.join([*self._postconf, option, assignment]))

    def _add_command(self, command: str) -> None:
        if self._heading is not None:
            self.note(self._heading)
            self._heading = None
        self.lines.append(command)


def _helper_parameter(setting: str) -> str:
    """Return the name of the main.cf parameter that holds the text of a service's override."""
    service, _, name = setting.rsplit("/", 2)
    return re.sub(r"\W+", "_", f"raftcluster_{service}_{name}")
