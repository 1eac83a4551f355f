"""Read-only access to the configuration of this host's Postfix, through its `postconf` program."""

import os
import re
import shutil
import string
import subprocess
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from functools import cached_property
from itertools import pairwise
from pathlib import Path
from typing import Final, Literal

from raftcluster.errors import Refusal

SYSTEM_PATH = "/usr/sbin:/usr/local/sbin"
"""Fallback directories for Postfix's programs, which are not in most users' $PATH."""
POSTCONF_SECONDS: Final = 10.0
"""Timeout for one run of `postconf` or `postmap`."""

REQUEUE: Final = "run `postfix reload`, and then `postsuper -r ALL deferred` to deliver the marked mail that is queued"
"""The advice that follows a change of a FILTER rule.

Postfix stores the rule's destination in each queue file. Without `deferred`, the command would empty the hold queue.
"""
MAPPINGS: Final = (
    "virtual_alias_maps",
    "canonical_maps",
    "recipient_canonical_maps",
    "sender_canonical_maps",
    "masquerade_domains",
    "always_bcc",
    "sender_bcc_maps",
    "recipient_bcc_maps",
)
"""The parameters that `no_address_mappings` turns off."""

_REFERENCE: Final = re.compile(r"\$(?:(\w+)|\{\s*(\w+)\s*\}|\((\w+)\))")
_CONDITION: Final = re.compile(r"\$(?:\$|[{(]\s*(?:\{|\w+\s*[?:]))")
"""Matches expressions that only `postconf` can expand."""
_PATTERN: Final = re.compile(r"(?:!*([^\w\s!])(?:\\.|(?!\1)[^\\])*\1[a-zA-Z]*)+")
_KEY: Final = re.compile(r'(?:[^\s"\\]+|\\.?|"(?:[^"\\]|\\.)*"?)*', re.ASCII)
"""Matches a table key, which ends at the first whitespace that is neither quoted nor escaped."""


@dataclass(frozen=True, slots=True)
class Finding:
    """A Postfix setting that keeps greylisting, the shared tables or the quarantine from working as intended."""

    level: Literal["error", "warning"]
    """`error` if mail is lost or stalled, which raises an alarm. `warning` if mail flows, but not as intended.

    A setting that keeps the node from writing the shared tables is also an `error`.
    """
    feature: Literal["greylisting", "tables", "quarantine"]
    setting: str
    """What is at fault: a main.cf parameter, a service (`smtp/inet`) or an override (`smtp/inet/content_filter`)."""
    problem: str
    """What happens because of the setting, as a sentence."""
    remedy: str
    """How to fix the problem, as a sentence."""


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
    """The parameters that the service sets with `-o`, with each `$name` expanded."""

    @property
    def key(self) -> str:
        """The service's name in `postconf`, such as `smtp/inet`."""
        return f"{self.name}/{self.type}"


class Configuration:
    """The main.cf and master.cf of one Postfix instance. Created by `read_configuration`."""

    def __init__(self, directory: str | os.PathLike[str] | None) -> None:
        self._directory = directory
        self._expansions: dict[tuple[str, ...], str] = {}
        listing = _run_postconf(("-x",), directory)
        self.unused: list[str] = re.findall(r"unused parameter: ([^=\s]+)=", listing.stderr)
        """Parameters that main.cf or master.cf sets, but that Postfix does not use."""
        self.undefined: list[str] = re.findall(r"undefined parameter: (\S+)", listing.stderr)
        """Parameters that main.cf or master.cf refers to, but that are not defined."""
        self.parameters: Mapping[str, str] = to_parameters(listing.stdout)
        """All parameters of main.cf, including those left at their default, with each `$name` expanded."""
        overrides = to_parameters(postconf("-xP", directory=directory))
        entries = (self._to_service(line, overrides) for line in postconf("-M", directory=directory).splitlines())
        self.services: Mapping[str, MasterService] = {each.key: each for each in entries if each is not None}
        """The entries of master.cf by key. If a key is duplicated, the last entry wins, as in Postfix."""

    @property
    def directory(self) -> Path:
        """The directory of main.cf."""
        return Path(self._directory or self.value("config_directory")).absolute()

    @property
    def version(self) -> tuple[int, ...]:
        """Postfix's major and minor version numbers."""
        return tuple(int(each) for each in re.findall(r"[0-9]+", self.value("mail_version"))[:2])

    def value(self, name: str, service: MasterService | None = None) -> str:
        """Return a parameter's expanded value, as seen by `service` if one is given. An unknown parameter is empty.

        Whitespace is collapsed to single spaces, and `$$` becomes `$`. A table in the result must therefore never be
        written back; use `as_written` or `items_to_copy` for that.
        """
        if service is not None and name in service.overrides:
            return service.overrides[name]
        if service is not None and service.overrides and any("/" in each for each in self.sources(name, service)):
            return self.expand(self.as_written(name), service)
        return self.parameters.get(name, "")

    def is_on(self, name: str, service: MasterService | None = None) -> bool:
        """Return True if a parameter is `yes`."""
        return self.value(name, service).lower() == "yes"

    def classes(self, service: MasterService | None = None) -> list[str]:
        """Return the names of the site's restriction classes."""
        return split_list(self.value("smtpd_restriction_classes", service))

    @cached_property
    def table_types(self) -> list[str]:
        """The table types that this Postfix can open."""
        return postconf("-m", directory=self._directory).split()

    def opened_type(self, kind: str) -> str:
        """Return the table type that Postfix actually uses when a table is configured as `kind`.

        Postfix 3.11 and later can redirect the Berkeley DB types to other types.
        """
        successor = {"hash": "default_database_type", "btree": "default_cache_db_type"}.get(kind)
        is_redirecting = self.value("non_bdb_migration_level").startswith("enable-")
        return self.value(successor) if successor and is_redirecting else kind

    def expand(self, text: str, service: MasterService | None = None) -> str:
        """Return `text` with each `$name` and each conditional expanded, as `service` would expand them."""
        text = _with_single_spaces(text)  # Results are compared with those of `postconf`.
        if not _CONDITION.search(text):
            return _REFERENCE.sub(lambda found: self.value(referenced_name(found[0]), service), text)
        used = {each for name in _names_in(text) for each in self.sources(name, service) if "/" in each}
        own = (f"-o{each.rpartition('/')[2]}={self.as_written(each)}" for each in sorted(used))
        arguments = ("-xh", *own, f"-osmtpd_banner={text}", "smtpd_banner")  # Any known parameter can carry the text.
        if arguments not in self._expansions:
            self._expansions[arguments] = postconf(*arguments, directory=self._directory).strip()
        return self._expansions[arguments]

    def sources(self, name: str, service: MasterService | None = None) -> set[str]:
        """Return the names of the settings that contribute to a parameter's value, as seen by `service` if given.

        The result includes the parameter itself, and every `$name` that it references directly or indirectly.
        """
        found: set[str] = set()
        waiting = [name]
        while waiting:
            setting = self.setting(waiting.pop(), service)
            if setting not in found:
                found.add(setting)
                waiting += _names_in(self.as_written(setting))
        return found

    def has(self, setting: str) -> bool:
        """Return True if `setting` is a parameter of main.cf or an override of master.cf. See `settings`."""
        return setting in self._written

    def setting(self, name: str, service: MasterService | None = None) -> str:
        """Return the name of the setting from which `service` gets the parameter `name`.

        That is an override such as `smtp/inet/NAME` if the service has one, and otherwise `name` itself.
        """
        return f"{service.key}/{name}" if service is not None and name in service.overrides else name

    def settings(self) -> Iterator[tuple[str, str]]:
        """Yield each parameter of main.cf and each override of master.cf, with its expanded value."""
        yield from self.parameters.items()
        for service in self.services.values():
            for name, value in service.overrides.items():
                yield f"{service.key}/{name}", value

    def as_written(self, setting: str) -> str:
        """Return the raw value of a parameter or override, with its `$name`s unexpanded and its whitespace intact.

        As an exception, Postfix's defaults that depend on `compatibility_level` are expanded. The first call runs
        `postconf` again.
        """
        return self._written.get(setting, "")

    def items_to_copy(self, name: str, service: MasterService | None = None) -> list[str]:
        """Return the items of a list parameter, each in a form that keeps its meaning when copied to another setting.

        Raises `Refusal` if an item has no such form.
        """
        setting = self.setting(name, service)
        items = []
        for written in split_list(self.as_written(setting)):
            expanded = split_list(self.expand(written, service))
            if not re.search("[ $]", "".join(expanded)):
                items += expanded
            elif variable := referenced_name(written):
                items += self.items_to_copy(variable, service)
            elif len(expanded) == 1:
                items.append(written)
            else:
                problem = f"the tables in `{written}` of {setting} cannot be copied one by one"
                raise Refusal(problem, subject=setting, remedy="list them there without the condition")
        return items

    @cached_property
    def _written(self) -> dict[str, str]:
        written = to_parameters(postconf(directory=self._directory) + postconf("-P", directory=self._directory))
        # `postconf` collapses all whitespace to single spaces, which changes the meaning of a pattern.
        for setting, text in _settings_in_files(self.directory):
            if written.get(setting) == _with_single_spaces(text):
                written[setting] = _without_carriage_returns(text)
        # These values are Postfix's own defaults, which the administrator would hardly recognize unexpanded.
        defaults = [name for name in self.parameters if written.get(name, "").startswith("${{$compatibility_level}")]
        return written | {name: self.parameters[name] for name in defaults}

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
        directory: The directory of main.cf. The default is Postfix's own, or the one in the variable MAIL_CONFIG.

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


def _settings_in_files(directory: Path) -> Iterator[tuple[str, str]]:
    """Yield the parameters of main.cf, and the master.cf overrides written in braces, with their exact values."""
    try:
        main = os.fsdecode((directory / "main.cf").read_bytes())
        master = os.fsdecode((directory / "master.cf").read_bytes())
    except OSError as error:
        raise Refusal(f"Postfix's configuration cannot be checked: {error}", subject="postconf") from None
    for line in logical_lines(main):
        yield _split_assignment(line)
    for line in logical_lines(master):
        words = split_list(line)
        for option, argument in pairwise(words):
            if option == "-o" and argument.startswith("{"):
                name, text = _split_assignment(argument[1:-1])
                yield f"{words[0]}/{words[1]}/{name}", text


def _split_assignment(assignment: str) -> tuple[str, str]:
    name, _, text = assignment.partition("=")
    return name.strip(), text.strip(string.whitespace)


def _without_carriage_returns(text: str) -> str:
    """Strip the CRs of continued lines from a value. A CR inside a pattern is part of the pattern, and is kept."""
    tables = [range(start, end) for start, end in item_spans(text) if re.search("(pcre|regexp):{", text[start:end])]

    def replacement(found: re.Match[str]) -> str:
        is_in_table = any(found.start() in table for table in tables)
        is_between_rules = text[found.end() :].lstrip().startswith(("{", "}"))
        return found[0] if is_in_table and not is_between_rules else ""

    return re.sub(r"\r(?=\s)", replacement, text)


def _with_single_spaces(text: str) -> str:
    return re.sub(r"[ \t\r\n]+", " ", text)


def logical_lines(text: str) -> list[str]:
    """Return a file's lines as Postfix reads them: without comments, and with indented continuation lines joined."""
    lines = [line for line in text.split("\n") if line.lstrip(string.whitespace)[:1] not in ("", "#")]
    if not lines:
        return []
    return re.sub(r"\n(?=\s)", "", "\n".join(lines), flags=re.ASCII).split("\n")


def is_missing(path: str | Path) -> bool:
    """Return True if a file definitely does not exist. A file that this user cannot access may exist for Postfix."""
    try:
        os.stat(path)
    except OSError as error:
        return isinstance(error, FileNotFoundError | NotADirectoryError)
    return False


def change_times(directory: Path) -> list[int] | None:
    """Return the ctimes of main.cf and master.cf, or None if either file is missing or inaccessible.

    A ctime reflects changes of content, owner and mode.
    """
    try:
        return [os.stat(directory / name).st_ctime_ns for name in ("main.cf", "master.cf")]
    except OSError:
        return None


def ip_versions(inet_protocols: str) -> set[int]:
    """Return the IP versions that Postfix uses with this value of `inet_protocols`. An unknown value allows both."""
    named = split_list(inet_protocols)
    return {version for version in (4, 6) if f"ipv{version}" in named and "all" not in named} or {4, 6}


def connectable_host(host: str, inet_protocols: str) -> str:
    """Return the host to which Postfix must connect to reach a server of ours that listens on `host`.

    A wildcard becomes a loopback address. Our servers take `::` to mean all addresses, also those of IPv4.
    """
    if host not in ("", "0.0.0.0", "::"):
        return host
    return "127.0.0.1" if host == "0.0.0.0" or 4 in ip_versions(inet_protocols) else "::1"


def postconf(*arguments: str, directory: str | os.PathLike[str] | None = None) -> str:
    """Run `postconf` and return its output. Raises `Refusal` if it is not installed, fails or times out."""
    return _run_postconf(arguments, directory).stdout


def look_up(key: str, table: str, directory: Path) -> str | None:
    """Look up a key in a table with `postmap`.

    Returns an empty string if `postmap` finds nothing or exits with an error, and None if it cannot be run or times
    out.
    """
    command = [find("postmap") or "postmap", "-c", str(directory), "-q", key, table]
    try:
        done = subprocess.run(
            command, capture_output=True, encoding="utf-8", errors="replace", timeout=POSTCONF_SECONDS, check=False
        )
    except OSError, subprocess.TimeoutExpired:
        return None
    return done.stdout.strip()


def _run_postconf(
    arguments: tuple[str, ...], directory: str | os.PathLike[str] | None
) -> subprocess.CompletedProcess[str]:
    program = find("postconf")
    if program is None:
        raise Refusal("postconf is not installed", subject="postconf", remedy="run this on a host with Postfix")
    place = () if directory is None else ("-c", os.path.abspath(directory))
    try:
        done = run_program([program, *place, *arguments], POSTCONF_SECONDS, errors="surrogateescape")
    except OSError as error:
        raise Refusal(f"postconf cannot be run: {error}", subject="postconf") from None
    if done.returncode:
        reason = done.stderr.strip().rpartition("\n")[2][:200] or f"postconf exited with status {done.returncode}"
        raise Refusal(f"Postfix's configuration cannot be checked: {reason}", subject="postconf")
    return done


def run_program(
    command: list[str], seconds: float, *, errors: str, folder: Path | None = None
) -> subprocess.CompletedProcess[str]:
    """Run one of Postfix's programs, and decode its output with the error handler `errors`.

    Raises `Refusal` if it takes longer than `seconds`, and `OSError` if it cannot be started.
    """
    try:
        return subprocess.run(
            command,
            cwd=folder,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            encoding="utf-8",
            errors=errors,
            timeout=seconds,
            check=False,
        )
    except subprocess.TimeoutExpired:
        name = Path(command[0]).name
        raise Refusal(f"{name} did not finish within {seconds:g} s", subject=name) from None


def find(program: str) -> str | None:
    """Return the path of one of Postfix's programs, or None if it is not installed."""
    return shutil.which(program) or shutil.which(program, path=SYSTEM_PATH)


def split_list(value: str) -> list[str]:
    """Split a value at commas and whitespace, as Postfix does. Text in braces is not split."""
    return [value[start:end] for start, end in item_spans(value)]


def item_spans(value: str) -> list[tuple[int, int]]:
    """Return the start and end offsets of each item of `split_list`."""
    spans = []
    start = depth = 0
    for delimiter in re.finditer(r"[{}, \t\r\n]", value):
        if delimiter[0] == "{":
            depth += 1
        elif delimiter[0] == "}":
            depth = max(0, depth - 1)
        elif depth == 0:
            spans.append((start, delimiter.start()))
            start = delimiter.end()
    return [(start, end) for start, end in (*spans, (start, len(value))) if start < end]


def split_entry(kind: str, line: str) -> tuple[str, str]:
    """Split a logical line of a lookup table of type `kind` into (key, value).

    In cidr, pcre and regexp tables, an `if` or `endif` line is returned whole, with an empty value.
    """
    if kind in ("cidr", "pcre", "regexp") and re.match(r"(?:end)?if\b", line, re.IGNORECASE):
        return line, ""
    if kind in ("cidr", "pcre", "regexp"):
        line = re.sub(r"^!\s+", "!", line)  # Postfix allows space between a negation and its pattern.
    key = (kind in ("pcre", "regexp") and _PATTERN.match(line)) or _KEY.match(line)
    assert key is not None  # The last pattern also matches the empty string.
    return key[0], line[key.end() :].strip()


def referenced_name(item: str) -> str:
    """Return the name if the whole item is `$name`, `${name}` or `$(name)`, and an empty string otherwise."""
    found = _REFERENCE.fullmatch(item)
    return "".join(found.groups("")) if found else ""


def _names_in(text: str) -> list[str]:
    return re.findall(r"\$[{(]?\s*(\w+)", text)


def to_parameters(output: str) -> dict[str, str]:
    """Return the names and values in the output of `postconf`."""
    return dict(re.findall(r"^(\S+) = ?(.*)$", output, re.MULTILINE))
