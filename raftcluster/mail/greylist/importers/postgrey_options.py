"""Finds postgrey's command-line options, and translates them to greylist settings."""

import re
import shlex
from collections.abc import Callable
from pathlib import Path
from typing import Final

from raftcluster.codec import Value
from raftcluster.errors import Rejected
from raftcluster.internal.system.file_status import exists
from raftcluster.mail.greylist.importers.inventory import Inventory
from raftcluster.mail.greylist.importers.sources import read_options
from raftcluster.mail.greylist.machine.settings import DAY, HOUR
from raftcluster.mail.postgrey_process import Options, parse_options, running_postgreys

ETC: Final = Path("/etc")
_DIRECTORIES: Final = (Path("/var/lib/postgrey"), Path("/var/spool/postfix/postgrey"))
"""postgrey's default database directories: the first on Debian, and the second elsewhere."""
_VARIABLES: Final = {
    "POSTGREY_TEXT": "greylist-text",
    "POSTGREY_DELAY": "delay",
    "POSTGREY_PORT": "inet",
    "POSTGREY_SOCKET": "unix",
}
_PROCESS_OPTIONS: Final = frozenset(
    "daemonize dbdir exim facility group inet listen-queue-size lookup-by-subnet pidfile quiet socketmode "
    "syslog-facility syslogfacility unix user verbose whitelist-clients whitelist-recipients".split()
)


def find(source: Path | None, config: Path | None, found: Inventory) -> Options:
    """Return postgrey's options from the file `config`.

    If `config` is None, they come from the running postgrey that uses the database `source` (any running postgrey if
    `source` is None), or else from the distribution's file under /etc. If there is neither, the result is empty.
    """
    if config is None:
        for pid, options in running_postgreys():
            if source is None or directory_of(options).resolve() in (source.resolve(), source.resolve().parent):
                found.sources.append(f"the options of process {pid}")
                return options
        usual = (ETC / folder / "postgrey" for folder in ("default", "sysconfig", "conf.d"))
        config = next(filter(exists, usual), None)
    if config is None:
        found.notes.append(
            "postgrey's options were not found, so its defaults are assumed; specify their file with --config."
        )
        return {}
    found.sources.append(str(config))
    return _from_file(config)


def directory_of(options: Options) -> Path:
    """Return postgrey's database directory under these options."""
    return Path(options["dbdir"][-1]) if "dbdir" in options else next(filter(exists, _DIRECTORIES), _DIRECTORIES[0])


def translate(options: Options, found: Inventory) -> None:
    """Add the settings for these options to the inventory, and record the options that have no equivalent."""
    found.defaults = {
        "delay": 300,
        "window": 2 * DAY,
        "life": 35 * DAY,
        "network4": 24,
        "network6": 64,
        "auto_allow": 5,
    }
    found.port = re.split("[:/]", (options.get("inet") or options.get("unix") or ["10023"])[-1])[-1]
    for name, (*_, value) in sorted(options.items()):  # --lookup-by-host overrides --ipv4cidr.
        if name in _SETTINGS:
            try:
                found.settings |= _SETTINGS[name](value)
            except ValueError:
                found.skip(f"--{name}={value}", "the value has no equivalent")
        elif name not in _PROCESS_OPTIONS and (name, value.upper()) != ("greylist-action", "DEFER_IF_PERMIT"):
            found.skip(f"--{name}={value}".rstrip("="), "there is no such setting")


def _from_file(path: Path) -> Options:
    """Return the options in a file of shell variables, a systemd unit, or a file with just the command line."""
    try:
        words = shlex.split(read_options(path).replace("\\\n", " "), comments=True)
    except ValueError as error:
        raise Rejected(f"{path}: {error}", subject=str(path), remedy="fix its quoting") from error
    variables: dict[str, str] = {}
    name = ""
    for word in words:
        text = re.sub(r"\$\{?(\w+)\}?", lambda used: variables.get(used[1], ""), word.removeprefix("Environment="))
        if assignment := re.fullmatch(r"(\w+)=(.*)", text, re.DOTALL):
            name = assignment[1]
            variables[name] = assignment[2]
        elif not re.fullmatch(r"export|\[\w+\]", text):
            variables[name] = f"{variables.get(name, '')} {text}"
    # Such a file specifies both a port and a socket, and POSTGREY_TYPE selects one.
    if variables.get("POSTGREY_TYPE", "").strip() in ("unix", "inet"):
        variables.pop("POSTGREY_PORT" if "unix" in variables["POSTGREY_TYPE"] else "POSTGREY_SOCKET", None)
    options: Options = {}
    for name, value in variables.items():
        option = _VARIABLES.get(name)
        options |= {option: [value]} if option and value and not value.startswith("-") else parse_options(value)
    return options


def _text(value: str) -> dict[str, Value]:
    """Convert postgrey's reply to the setting `text`, dropping its status code.

    A reply that links to postgrey's help page is not imported, because it is Debian's choice and not the operator's.
    """
    return {"text": re.sub(r"^4\.\d+\.\d+ +", "", value)} if value and "postgrey.schweikert.ch" not in value else {}


def _header(value: str) -> dict[str, Value]:
    """Convert postgrey's X-Greylist header to the setting `header`, dropping the version and the date."""
    name, _, text = value.partition(":")
    if name.lower() != "x-greylist":
        raise ValueError(name)
    return {"header": re.sub(r"[-;, ]*%[vd]", "", text).replace("%t", "%s").strip()}


_SETTINGS: Final[dict[str, Callable[[str], dict[str, Value]]]] = {
    "delay": lambda value: {"delay": int(value) or 300},
    "max-age": lambda value: {"life": (int(value) or 35) * DAY},
    "retry-window": lambda value: {
        "window": int(value[:-1]) * HOUR if value.endswith(("h", "H")) else int(value) * DAY
    },
    "ipv4cidr": lambda value: {"network4": int(value) or 24},
    "ipv6cidr": lambda value: {"network6": int(value) or 64},
    "lookup-by-host": lambda _: {"network4": 32, "network6": 128},
    "auto-whitelist-clients": lambda value: {"auto_allow": int(value or 5)},
    "privacy": lambda _: {"privacy": True},
    "greylist-text": _text,
    "x-greylist-header": _header,
}
