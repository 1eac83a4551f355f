"""Reads the configuration of this host's Postfix, by its own program `postconf`. Nothing here changes it."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path
from typing import Final, Literal

from raftcluster.errors import Refusal

SYSTEM_PATH = "/usr/sbin:/usr/local/sbin"
"""Searched after $PATH, which lacks these for most users."""
POSTCONF_SECONDS: Final = 10.0
"""One run of `postconf` may take this long."""


@dataclass(frozen=True, slots=True)
class Finding:
    """A setting of Postfix that defeats greylisting, the shared tables or the quarantine."""

    level: Literal["error", "warning"]
    """An error loses or stalls mail, and is an alarm of the node. With a warning, mail flows, but not as intended."""
    feature: Literal["greylisting", "tables", "quarantine"]
    setting: str
    """A parameter of main.cf, a service as `smtp/inet`, or a service's own parameter as `smtp/inet/content_filter`."""
    problem: str
    """What happens because of the setting, as a sentence."""
    remedy: str
    """What to do about it, as a sentence."""


@dataclass(frozen=True, slots=True)
class MasterService:
    """An entry of master.cf."""

    name: str
    type: str
    command: str
    """The daemon, such as `smtpd`."""
    arguments: str
    is_chrooted: bool
    overrides: Mapping[str, str]
    """The parameters that it sets with `-o`, with each `$name` expanded."""

    @property
    def key(self) -> str:
        """The name by which `postconf` knows it, such as `smtp/inet`."""
        return f"{self.name}/{self.type}"


class Configuration:
    """main.cf and master.cf of one instance of Postfix. `read_configuration` makes it."""

    def __init__(self, directory: str | os.PathLike[str] | None) -> None:
        self._directory = directory
        self.parameters: Mapping[str, str] = to_parameters(postconf("-x", directory=directory))
        """All parameters of main.cf, also those that have their default, with each `$name` expanded."""
        overrides = to_parameters(postconf("-xP", directory=directory))
        entries = (self._to_service(line, overrides) for line in postconf("-M", directory=directory).splitlines())
        self.services: Mapping[str, MasterService] = {each.key: each for each in entries if each is not None}
        """The entries of master.cf by their keys. Of two with the same key the last counts, as in Postfix."""

    @property
    def directory(self) -> Path:
        """The directory of main.cf."""
        return Path(self._directory or self.value("config_directory")).absolute()

    @property
    def version(self) -> tuple[int, ...]:
        """The first two numbers of Postfix's version."""
        return tuple(int(each) for each in re.findall(r"[0-9]+", self.value("mail_version"))[:2])

    def value(self, name: str, service: MasterService | None = None) -> str:
        """Return a parameter's expanded value, as `service` sees it if one is given. An unknown one is empty."""
        if service is not None and name in service.overrides:
            return service.overrides[name]
        return self.parameters.get(name, "")

    def setting(self, name: str, service: MasterService | None = None) -> str:
        """Return where `service` gets a parameter from: `smtp/inet/NAME` if it overrides it, and else the name."""
        return f"{service.key}/{name}" if service is not None and name in service.overrides else name

    def settings(self) -> Iterator[tuple[str, str]]:
        """Yield each parameter of main.cf and each override of master.cf, with its expanded value."""
        yield from self.parameters.items()
        for service in self.services.values():
            for name, value in service.overrides.items():
                yield f"{service.key}/{name}", value

    def as_written(self, setting: str) -> str:
        """Return the value of one of `settings` with its `$name`s left in. The first call runs `postconf` again."""
        return self._written.get(setting, "")

    @cached_property
    def _written(self) -> dict[str, str]:
        return to_parameters(postconf(directory=self._directory) + postconf("-P", directory=self._directory))

    def _to_service(self, line: str, overrides: Mapping[str, str]) -> MasterService | None:
        fields = line.split(None, 8)
        if len(fields) < 8:
            return None
        name, kind, _, _, chroot, _, _, command, *arguments = fields
        prefix = f"{name}/{kind}/"
        own = {key.removeprefix(prefix): value for key, value in overrides.items() if key.startswith(prefix)}
        is_chrooted = chroot == "y" or (chroot == "-" and self.value("compatibility_level") in ("", "0"))
        return MasterService(name, kind, command, "".join(arguments), is_chrooted, own)


def read_configuration(directory: str | os.PathLike[str] | None = None) -> Configuration | None:
    """Read Postfix's configuration, which takes three runs of `postconf`.

    Args:
        directory: The directory of main.cf. By default it is Postfix's own, or that in the variable MAIL_CONFIG.

    Returns:
        The configuration, or None if no directory is given and Postfix is not installed or has no main.cf.

    Raises:
        Refusal: The configuration cannot be read.
    """
    if directory is None and find("postconf") is None:
        return None
    try:
        return Configuration(directory)
    except Refusal as error:
        if directory is None and "main.cf: No such file" in str(error):
            return None
        raise


def postconf(*arguments: str, directory: str | os.PathLike[str] | None = None) -> str:
    """Return what `postconf` prints. Raises `Refusal` if it is not installed, fails or does not end."""
    program = find("postconf")
    if program is None:
        raise Refusal("postconf is not installed", subject="postconf", remedy="run this on a host with Postfix")
    place = () if directory is None else ("-c", os.path.abspath(directory))
    try:
        done = subprocess.run(
            [program, *place, *arguments],
            stdin=subprocess.DEVNULL,
            capture_output=True,
            errors="surrogateescape",
            timeout=POSTCONF_SECONDS,
            check=False,
        )
    except subprocess.TimeoutExpired:
        raise Refusal(f"postconf has not ended within {POSTCONF_SECONDS:g} s", subject="postconf") from None
    except OSError as error:
        raise Refusal(f"postconf cannot be run: {error}", subject="postconf") from None
    if done.returncode:
        reason = done.stderr.strip().rpartition("\n")[2][:200] or f"postconf has ended with status {done.returncode}"
        raise Refusal(f"Postfix's configuration cannot be checked: {reason}", subject="postconf")
    return done.stdout


def find(program: str) -> str | None:
    """Return the path of one of Postfix's programs, or None if it is not installed."""
    return shutil.which(program) or shutil.which(program, path=SYSTEM_PATH)


def split_list(value: str) -> list[str]:
    """Split a value at commas and spaces, as Postfix does. What stands in braces stays in one item."""
    items = [""]
    depth = 0
    for character in value:
        if depth == 0 and character in ", \t\r\n":
            items.append("")
            continue
        if character == "{":
            depth += 1
        elif character == "}" and depth:
            depth -= 1
        items[-1] += character
    return [each for each in items if each]


def to_parameters(output: str) -> dict[str, str]:
    """Return the names and values in the output of `postconf`."""
    return dict(re.findall(r"^(\S+) = ?(.*)$", output, re.MULTILINE))
