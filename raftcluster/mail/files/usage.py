"""Finds where this host's Postfix uses the shared files, and which settings defeat them. Start with `check_tables`."""

import difflib
import os
import re
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final, Literal

from raftcluster.errors import Refusal, Rejected
from raftcluster.mail.files.content import PATTERNS, is_name
from raftcluster.mail.files.fitness import unusable_lines
from raftcluster.mail.postconf import Configuration, Finding, MasterService, is_missing, split_list

CHANGED: Final = "changed"
"""Name of an empty table that is replaced after each change to a file that Postfix reads without an index.

A Postfix process notices a new index, but no other new file. A process that has this table open restarts, and rereads
all its tables.
"""
PROXIED: Final = "proxy_read_maps"
"""The parameter that lists the tables that Postfix's proxy may serve."""
COMMAND_PARAMETERS: Final = (
    "alias_maps alias_database forward_path mailbox_command_maps virtual_uid_maps virtual_gid_maps".split()
)
"""Parameters whose tables name commands to run or users to act as.

Postfix runs an alias's command as the owner of the index. The index of a shared file belongs to the node's user, who
can read the node's keys.
"""
INDEX_ENDINGS: Final = {"hash": ".db", "btree": ".db", "lmdb": ".lmdb", "cdb": ".cdb", "dbm": ".pag", "sdbm": ".pag"}
"""The suffix that Postfix appends to a table's name to find its index, by table type."""

_SECRET_PARAMETER: Final = re.compile(r".*_password_maps|tls_server_sni_maps|.*key_file|.*_tls_chain_files")
_READERS: Final = {
    r"postscreen_.*": ("postscreen",),
    r"smtpd_.*|mynetworks|(?:local|relay)_recipient_maps": ("smtpd",),
    r"smtp_.*": ("smtp",),
    r"lmtp_.*": ("lmtp",),
    r"(?:mime_|nested_|milter_)?header_checks|body_checks|.*_bcc_maps|sender_canonical_maps": ("cleanup",),
    r"virtual_alias_maps|(?:recipient_)?canonical_maps": ("cleanup", "smtpd"),
    r"virtual_mailbox_maps": ("smtpd", "virtual"),
    r"(?:transport|relocated|sender_dependent_.*)_maps": ("trivial-rewrite",),
    r"mydestination|(?:relay|virtual_alias|virtual_mailbox)_domains": ("trivial-rewrite",),
}
"""The daemons that open a parameter's tables, by regex of the parameter name."""
_TABLE: Final = re.compile(r"(proxy:)?(?:(\w+):)?(/[^\s,{}]*)")


@dataclass(frozen=True, slots=True)
class Use:
    """A place where Postfix's configuration refers to a file in the folder of shared files."""

    setting: str
    """A parameter of main.cf, or a service's override, written as `smtp/inet/NAME`."""
    type: str
    """The type of the table. It is empty for a plain list, such as a file of domains."""
    name: str
    is_proxied: bool
    is_piped: bool = False
    """True if a `pipemap` uses the table's values as keys for its next table, so that the setting never sees them."""

    @property
    def parameter(self) -> str:
        """The setting without its service."""
        return self.setting.rpartition("/")[2]

    @property
    def is_read_once(self) -> bool:
        """True if a Postfix process reads the file only at startup."""
        return self.type not in INDEX_ENDINGS

    @property
    def runs_commands(self) -> bool:
        """True if Postfix takes commands or user ids from the file."""
        return self.parameter in COMMAND_PARAMETERS

    @property
    def has_secrets(self) -> bool:
        """True if Postfix takes passwords or private keys from the file."""
        return bool(_SECRET_PARAMETER.fullmatch(self.parameter))


@dataclass(frozen=True, slots=True)
class FileFinding(Finding):
    """A finding about one file of the folder."""

    name: str
    """The affected file. For a mistyped name, the file that was probably meant."""


def check_tables(configuration: Configuration, folder: str | os.PathLike[str]) -> list[FileFinding]:
    """Find the Postfix settings that defeat the shared files. May run `postconf`, but changes nothing.

    Args:
        configuration: The configuration of this host's Postfix.
        folder: The folder to which this host's node writes the files.

    Returns:
        The findings, errors first. An error stalls mail or stops the node from writing. A warning means that Postfix
        misses a change or misreads a file, or that a secret is exposed.
    """
    folder = Path(folder)
    uses = find_uses(configuration, folder)
    known = {use.name for use in uses if _readers(configuration, use.parameter)}
    values = dict(configuration.settings())
    findings: dict[tuple[str, str, str], FileFinding] = {}
    # Many parameters inherit another's value, as `mime_header_checks` does. The source has the shorter name.
    for use in sorted(uses, key=lambda each: len(each.setting)):
        if use.name in known and not (_readers(configuration, use.parameter) or use.runs_commands or use.has_secrets):
            continue  # A site-defined variable, or a parameter that inherits from a known one.
        if finding := _judge(use, uses, configuration, folder):
            findings.setdefault((values[use.setting], use.name, finding.level), finding)
    return sorted(findings.values(), key=lambda each: (each.level, each.setting))


def check_without_folder(configuration: Configuration) -> list[Finding]:
    """Find the shared files that Postfix reads although this host's node writes none.

    A folder that a node has written to is recognized by its `CHANGED` table.
    """
    paths = [path for _, value in configuration.settings() for _, _, path in _TABLE.findall(value)]
    findings = []
    for folder in sorted({Path(os.path.realpath(path)).parent for path in paths}):
        if not any(os.path.exists(f"{folder / CHANGED}{ending}") for ending in INDEX_ENDINGS.values()):
            continue
        uses = [use for use in find_uses(configuration, folder) if is_name(use.name)]
        if uses:
            use = min(uses, key=lambda each: len(each.setting))  # Others may only inherit from this setting.
            problem = (
                f"Postfix reads the shared table {folder / use.name}, but the node runs without --files, "
                "so that table is not updated."
            )
            remedy = f"Give the node --files {folder}, or keep Postfix's tables in another folder."
            findings.append(Finding("error", "tables", use.setting, problem, remedy))
    return findings


def find_uses(configuration: Configuration, folder: Path) -> list[Use]:
    """Return each place where main.cf or master.cf names a file in `folder`.

    A symlink to such a file, or to its index, counts as well.
    """
    real = os.path.realpath(folder)
    uses = []
    for setting, value in configuration.settings():
        if setting in (PROXIED, "proxy_write_maps"):
            continue  # These only permit tables, and by default they repeat nearly all others.
        for proxy, kind, path in _TABLE.findall(value):
            for ending in dict.fromkeys(["", *INDEX_ENDINGS.values()]):
                target = Path(os.path.realpath(path + ending))
                if target.is_relative_to(real):
                    name = str(target.relative_to(real)).removesuffix(ending)
                    is_piped = path in _piped_files(value)
                    uses.append(Use(setting, configuration.opened_type(kind), name, bool(proxy), is_piped))
                    break
    return uses


def _piped_files(value: str) -> list[str]:
    """Return the paths of the tables whose results a `pipemap` in the setting's `value` passes on to another table.

    Those are all tables of each `pipemap` except the last.
    """
    paths = []
    for start in re.finditer(r"pipemap:(?=\{)", value):
        in_braces, *_ = split_list(value[start.end() :])
        for table in split_list(in_braces[1:].rstrip("}"))[:-1]:
            paths += [path for _, _, path in _TABLE.findall(table)]
    return paths


def _judge(use: Use, uses: list[Use], configuration: Configuration, folder: Path) -> FileFinding | None:
    """Return the most severe finding about one use, or None."""

    def finding(level: Literal["error", "warning"], problem: str, remedy: str, name: str = use.name) -> FileFinding:
        return FileFinding(level, "tables", use.setting, f"Postfix's {use.setting} {problem}.", remedy, name)

    if use.runs_commands:
        problem = f"names {folder}, so a shared file could run commands, and the node writes none"
        return finding("error", problem, "Keep that table in another folder.")
    path = folder / use.name
    if os.path.isdir(path):
        return None
    is_ours = is_name(use.name) or use.name == CHANGED
    ending = "table" if use.name == CHANGED else use.name.rpartition(".")[2]
    default_type = configuration.value("default_database_type")
    right_type = {"table": "${default_database_type}", "txt": "texthash"}.get(ending, ending)
    retype = f"Write {right_type}:{path} there, and reload Postfix."

    if is_missing(path) and is_missing(f"{path}{INDEX_ENDINGS.get(use.type, '')}"):
        problem = f"names {path}, which does not exist, so mail that needs it is deferred"
        remedy = "Store it with `raftcluster files put`, or correct the name."
        if use.name == CHANGED:
            return finding("error", problem, "The node writes it with the first shared file. Reload Postfix then.")
        if similar := _similar_name(use.name, folder):
            return finding("error", problem, f"{remedy} There is a file {similar}.", similar)
        return finding("error", problem, remedy)
    if is_ours and use.type in INDEX_ENDINGS:
        if ending != "table" or use.type != default_type:
            problem = f"reads {use.name} as {use.type}, but the node keeps no such index, so mail is deferred or misled"
            return finding("error", problem, retype)
        if is_missing(f"{path}{INDEX_ENDINGS[use.type]}"):
            problem = f"reads {use.name} as {use.type}, but that index is missing, so mail that needs it is deferred"
            return finding("error", problem, "A running node builds it within a minute if the file is still shared.")
    if not use.type and use.parameter.endswith(("_maps", "_checks")):
        return finding("error", f"names {use.name} without a type, so Postfix cannot open it", retype)
    if use.is_proxied and not _is_served_by_proxy(configuration, use):
        problem = f"reads {use.name} through the proxy, but {PROXIED} lacks it, so the process that needs it exits"
        return finding("error", problem, f"Add that table to {PROXIED}, and reload Postfix.")
    if not use.type and is_name(use.name):
        with suppress(OSError, Rejected, Refusal):
            for fault in unusable_lines(
                configuration, use.parameter, "", path.read_text(encoding="utf-8", errors="replace")
            ):
                return finding(
                    "error", f"defers mail at {use.name}, {fault}", "Correct it with `raftcluster files edit`."
                )
    if use.has_secrets:
        problem = f"takes secrets from {use.name}, which every user of a host can read"
        remedy = "Keep that file in another folder, and change the secrets: the history and backups keep the text."
        return finding("warning", problem, remedy)
    if not is_name(use.name) or not use.is_read_once:
        return None
    is_misread = use.type in (*PATTERNS, "texthash") and ending != "txt"
    if is_misread and (use.type, ending) not in ((ending, ending), ("pcre", "regexp"), ("texthash", "table")):
        return finding("warning", f"reads {use.name} as {use.type}, so its lines may not match as intended", retype)
    if not is_noticed(use, uses, configuration):
        changed = f"{'proxy:' if use.is_proxied else ''}${{default_database_type}}:{folder / CHANGED}"
        also = f" and to {PROXIED}" if use.is_proxied else ""
        remedy = f"Add {changed} to that list in the same way{also}, and reload Postfix this once."
        return finding("warning", f"lacks the table `{CHANGED}`, so {use.name} applies only after a reload", remedy)
    return None


def check_usable(configuration: Configuration, uses: Sequence[Use], name: str, text: str, *, force: bool) -> None:
    """Raise `Rejected` if one of the settings that refer to this file cannot use a line of the text.

    With `force`, a faulty line is accepted if Postfix might stop evaluating it before it reaches the fault.
    """
    for use in uses:
        if use.name != name or use.is_piped:
            continue
        for fault in unusable_lines(configuration, use.parameter, use.type, text, with_doubtful=False):
            remedy = f"correct the line; with it, Postfix's {use.setting} would defer mail"
            raise Rejected(f"{name}, {fault}", subject=name, remedy=remedy)
        if force:
            continue
        for fault in unusable_lines(configuration, use.parameter, use.type, text):
            remedy = (
                f"correct the line; Postfix's {use.setting} would defer mail that gets as far as the fault. "
                "If an earlier restriction of the line always decides, give --force"
            )
            raise Rejected(f"{name}, {fault}", subject=name, remedy=remedy)


def _is_served_by_proxy(configuration: Configuration, use: Use) -> bool:
    """Return whether Postfix's proxy serves this table.

    The proxy compares table names literally, without following symlinks.
    """
    listed = _TABLE.findall(configuration.value(PROXIED))
    named = _TABLE.findall(dict(configuration.settings())[use.setting])
    return all(each in listed for each in named if each[0] and each[2].endswith(f"/{use.name}"))


def is_noticed(use: Use, uses: list[Use], configuration: Configuration) -> bool:
    """Return whether Postfix notices a change to this unindexed file without a reload.

    It does if each process that reads the file also has the `CHANGED` table open.
    """
    indexes = [each for each in uses if each.name == CHANGED and not each.is_read_once]
    signals = {each.setting for each in indexes if each.is_proxied == use.is_proxied}
    if use.setting in signals or (use.is_proxied and signals):
        return True
    daemons = _readers(configuration, use.parameter)
    services = [
        each
        for each in configuration.services.values()
        if each.command in daemons and configuration.setting(use.parameter, each) == use.setting
    ]
    return bool(services) and all(_opens_any(each, signals, configuration) for each in services)


def _opens_any(service: MasterService, settings: set[str], configuration: Configuration) -> bool:
    """Return whether a service opens the tables of one of these settings."""
    for setting in settings:
        parameter = setting.rpartition("/")[2]
        is_reader = service.command in _readers(configuration, parameter)
        if is_reader and configuration.setting(parameter, service) == setting:
            return True
    return False


def _readers(configuration: Configuration, parameter: str) -> tuple[str, ...]:
    """Return the daemons that open the tables of a parameter, or an empty tuple for an unknown parameter."""
    if parameter in configuration.classes():
        return ("smtpd",)
    return next((daemons for pattern, daemons in _READERS.items() if re.fullmatch(pattern, parameter)), ())


def _similar_name(name: str, folder: Path) -> str | None:
    with suppress(OSError):
        names = [each for each in os.listdir(folder) if is_name(each)]
        return next(iter(difflib.get_close_matches(name, names, n=1, cutoff=0.8)), None)
    return None
