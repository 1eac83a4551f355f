"""`raftcluster config`: the cluster-wide configuration."""

import json
import re
from collections.abc import Iterator, Mapping
from decimal import Decimal
from typing import TYPE_CHECKING, Any, BinaryIO

import click

import raftcluster
from raftcluster.cli import listing, output
from raftcluster.cli.common import (
    Commands,
    Time,
    author,
    control,
    data_directory,
    if_needed_option,
    note_if_stale,
    note_older_changes,
    progress,
    reads_local_copy,
    reason_option,
    until_interrupted,
    with_directory,
    working,
)
from raftcluster.config import limits as config_limits
from raftcluster.errors import FrameError, RaftclusterError
from raftcluster.internal import limits
from raftcluster.internal.arguments import plain_name, read_limited, to_switch
from raftcluster.internal.records import plain
from raftcluster.internal.text_files import to_text

if TYPE_CHECKING:
    from raftcluster.types import ConfigVersion

_GAP = r"(?>(?:\s|(?:#|//).*\n|/\*(?s:.*?)\*/)*)"
_QUOTE = "[\"'\u201c\u201e]"
_JSON_START = re.compile(
    rf"{_GAP}\{{{_GAP}(?:{_QUOTE}|\w+:\s|$)"
    rf"|{_GAP}(?:\[{_GAP})+(?:{_QUOTE}|\{{|(?:-?\d+(?:\.\d+)?|true|false|null)\s*(?:,|$)|$)"
)
"""Matches the start of a JSON object or list, even one with comments or the wrong quotes.

Does not match `[section]`, `[192.0.2.1]:25` or `{name}`.
"""
_FILE = re.compile(r"(?:nodes/[^/]+/)?files/")
_VALUE_LIMIT = f"a value is limited to {config_limits.CONFIG_VALUE_BYTES} bytes"

node_option = click.option(
    "--node", metavar="NAME", type=plain_name, help="Change only the override for the node NAME."
)
local_option = click.option(
    "--local", "is_local", is_flag=True, help="Change a key under local/, which exists only on this node."
)
prefix_argument = click.argument("prefix", default="")
prefix_option = click.option("--prefix", default="", help="Only keys that start with this prefix.")


class Moment(Time):
    """Parameter type for a point in the configuration's history: a revision (int) or a Unix time (float)."""

    name = "revision|time"
    examples = f"17, {Time.examples}"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> float:
        text = str(value)
        return int(text) if text.isascii() and text.isdigit() else super().convert(value, param, ctx)


def to_revision(moment: float) -> int:
    """Convert a `Moment` to the revision that was current at that point."""
    return moment if isinstance(moment, int) else control().config.revision_at(moment)


def _text(version: ConfigVersion | None) -> str:
    if version is None or version.deleted:
        return "(unset)"
    return output.one_line(_display_value(version.value, version.key))


def _display_value(value: Any, key: str) -> Any:
    """Return a value for display. A shared file is shown by its size, since it is compressed and may be large."""
    return f"({len(value)} bytes: see `files get`)" if isinstance(value, bytes) and _FILE.match(key) else value


class _ConfigCommands(Commands):
    """The commands under `config`."""

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        """Return the command of this name. For a common wrong guess, fail with a hint at the right ones."""
        if cmd_name in ("list", "ls", "show") and not ctx.resilient_parsing:
            hint = "To list the keys, run `raftcluster config keys`. `raftcluster config get KEY` prints a value."
            ctx.fail(f"No such command {cmd_name!r}.\n{with_directory(hint)}")
        return super().get_command(ctx, cmd_name)


@click.group(cls=_ConfigCommands)
def config() -> None:
    """Read and change the cluster's configuration."""


@config.command()
@click.argument("key")
@click.option(
    "--node", metavar="NAME", type=plain_name, help="Show the value on the node NAME.", show_default="this node"
)
@click.option("--cluster", is_flag=True, help="Show the cluster's value, ignoring per-node overrides.")
@click.option(
    "--raw", is_flag=True, help="Do not add a newline, so that `set --text --file` would store the same text."
)
@reads_local_copy
def get(key: str, node: str | None, cluster: bool, raw: bool) -> None:
    """Print the value of KEY.

    A newline is added unless the value ends with one. With --json, the revision, author and reason are printed too. The
    exit code is 1 if the key is not set.
    """
    found: Mapping[str, Any] | None
    if key.startswith("local/"):
        found = {"key": key, "value": control().config.get(key)} if key in control().config.keys(key) else None
    else:
        found = plain(control().config.entry(key) if cluster else control().config.effective(key, node))
    if found is None:
        note_if_stale()
        raise RaftclusterError(f"{key} is not set", subject=key)
    value = _display_value(found["value"], key)
    text = value if isinstance(value, str) else output.one_line(value)
    # Without `color`, click strips escape sequences when writing to a file.
    output.result(found, lambda _: output.echo(text, nl=not (raw or text.endswith("\n")), color=True))


@config.command("set")
@click.argument("key")
@click.argument("value", required=False)
@click.option("--file", type=click.File("rb"), help="Read the value from FILE; - is standard input.")
@click.option(
    "--text",
    is_flag=True,
    help="Store the value as text, even if it looks like JSON. A UTF-8 file keeps its line endings.",
)
@click.option("--expect-revision", type=int, help="Set only if the key is still at this revision; 0 means not set.")
@node_option
@local_option
@reason_option
@if_needed_option
def set_(
    key: str,
    value: str | None,
    file: BinaryIO | None,
    text: bool,
    expect_revision: int | None,
    node: str | None,
    is_local: bool,
    reason: str,
    if_needed: bool,
) -> None:
    """Set KEY on every node to VALUE or to the contents of a file.

    A value that is valid JSON, such as 5, true, "text" or [1, 2], is parsed as JSON. Any other value is stored as text,
    except that a malformed JSON object or list is rejected. If `config schema` lists the key as a string or a boolean,
    VALUE is parsed as that type. To keep a version such as 1.10 from becoming the number 1.1, add --text.

    A file must be in UTF-8, or in UTF-16 with a byte order mark. The maximum size is 1 MiB for a value, and 4 MiB for
    its file.
    """
    if (value is None) == (file is None):
        raise click.UsageError("give either VALUE or --file")
    name = getattr(file, "name", "the value")
    given = str(value) if file is None else _read(file, name, is_verbatim=text)
    parsed = given if text else _parse(given, name)
    if not text and value is not None:
        parsed = _to_registered_type(key, value, parsed)
    try:
        if if_needed and raftcluster.has_value(control(), key, parsed, node, is_local=is_local):
            output.no_change({"key": key}, f"{key} already has that value")
            return
        if is_local:
            control().config.local.set(key, parsed)
            output.change({"key": key}, f"{key} set on this node")
            return
        revision = control().config.set(
            key, parsed, node=node, reason=reason, author=author(), expect_revision=expect_revision
        )
    except raftcluster.Rejected as error:
        if error.code != FrameError.code:
            raise
        fault = f"{name} is too large, or has an integer of more than 64 bits or invalid text"
        raise raftcluster.Rejected(fault, subject=name, remedy=_VALUE_LIMIT) from error
    output.change({"key": key, "revision": revision}, f"{key} set at revision {revision}")


def _to_registered_type(key: str, text: str, parsed: Any) -> Any:
    """Convert a value to the type that the application registered for `key`.

    For example, `450` may become a string, and `off` may become False. Prints a warning for a value such as
    `1.10` if no type says whether it is a number or a version.
    """
    kind = "boolean" if key == "local/maillog/enabled" else None  # Local keys have no schema.
    for schema in () if key.startswith("local/") else control().config.schemas():
        for name, field in schema.document["properties"].items():
            if key == f"{schema.prefix}/{name}" and isinstance(field, dict):
                kind = field.get("type", "any")
    if kind == "boolean":
        return to_switch(text, parsed)
    if kind is None and isinstance(parsed, float) and (number := f"{Decimal(repr(parsed)):f}") != text.strip():
        progress(f"warning: {text} is taken as the number {number}; to store the text, add --text")
    return text if kind == "string" and not isinstance(parsed, str) else parsed


def _read(file: BinaryIO, name: str, *, is_verbatim: bool) -> str:
    return to_text(read_limited(file, limits.CARRIED_BYTES, _VALUE_LIMIT), name, is_verbatim=is_verbatim)


def _parse(text: str, name: str) -> Any:
    """Parse `text` as JSON, or return it unchanged if it is plain text.

    Raises `Rejected` for invalid JSON that seems to be meant as JSON: either `text` starts like an object or list, or
    the file's `name` ends in `.json`. Also raises `Rejected` if a number is too long or the nesting is too deep.
    """
    try:
        return json.loads(text)
    except json.JSONDecodeError as error:
        if not (_JSON_START.match(text) or name.lower().endswith(".json")):
            return text
        fault = f"line {error.lineno}, column {error.colno}: {error.msg}"
    except ValueError, RecursionError:
        fault = "a number is too long, or the nesting too deep"
    raise raftcluster.Rejected(
        f"{name} is not valid JSON: {fault}", subject=name, remedy="correct it, or store it as text with --text"
    )


@config.command()
@click.argument("key")
@node_option
@local_option
@reason_option
def delete(key: str, node: str | None, is_local: bool, reason: str) -> None:
    """Unset KEY on every node. Its history is kept."""
    if is_local:
        control().config.local.delete(key)
        output.result({"key": key}, f"{key} unset on this node")
        return
    revision = control().config.delete(key, node=node, reason=reason, author=author())
    output.result({"key": key, "revision": revision}, f"{key} unset at revision {revision}")


@config.command()
@click.argument("key")
@reads_local_copy
def history(key: str) -> None:
    """Show all stored versions of KEY."""
    show = output.records("revision", "time", "value", "author", "reason")
    output.result(
        plain(control().config.history(key)),
        lambda found: show([{**each, "value": _display_value(each["value"], key)} for each in found]),
    )


@config.command()
@prefix_argument
@click.option("--limit", type=click.IntRange(1), default=100, show_default=True, help="Number of changes.")
@click.option("--before", type=int, help="Only changes at revisions below this one.")
@reads_local_copy
def log(prefix: str, limit: int, before: int | None) -> None:
    """Show recent changes to keys that start with PREFIX."""
    count = 0
    oldest = 0

    def pages() -> Iterator[list[ConfigVersion]]:
        nonlocal count, oldest
        for page in filter(None, control().config_pages().log(prefix, limit, before)):
            count += len(page)
            oldest = page[-1].revision
            yield page

    if output.is_json():
        listing.as_json_array(map(plain, pages()))
    else:
        columns = ("revision", "time", "author", "node", "key", "value", "reason")
        listing.as_table(columns, ([{**each._asdict(), "value": _text(each)} for each in page] for page in pages()))
    # A revision is never split, so the number of changes does not tell whether there are more.
    if count >= limit and control().config.log(prefix, limit=1, before=oldest):
        note_older_changes()


@config.command()
@click.argument("moment", type=Moment())
@prefix_argument
@reads_local_copy
def at(moment: float, prefix: str) -> None:
    """Show the configuration as it was at MOMENT.

    MOMENT is a revision or a local time. With PREFIX, only keys that start with PREFIX are shown.
    """
    pages = control().config_pages().at(prefix, to_revision(moment))
    if output.is_json():
        listing.as_json_object({each.key: plain(each) for each in page} for page in pages)
    else:
        rows = ([{"key": each.key, "value": _text(each), "revision": each.revision} for each in page] for page in pages)
        listing.as_table(("key", "value", "revision"), rows)


@config.command()
@click.argument("first", type=Moment())
@click.argument("second", type=Moment(), required=False)
@prefix_option
@reads_local_copy
def diff(first: float, second: float | None, prefix: str) -> None:
    """Show the values that differ between two points in time.

    FIRST and SECOND are each a revision or a local time. SECOND defaults to the present.
    """
    until = None if second is None else to_revision(second)
    pages = control().config_pages().diff(prefix, to_revision(first), until)
    if output.is_json():
        listing.as_json_array(map(plain, pages))
    else:
        rows = ([{"key": key, "before": _text(old), "after": _text(new)} for key, old, new in page] for page in pages)
        listing.as_table(("key", "before", "after"), rows)


@config.command()
@click.argument("moment", type=Moment())
@click.option("--prefix", default="", help="Only this key, and the keys in the folder of this name.")
@reason_option
def rollback(moment: float, prefix: str, reason: str) -> None:
    """Restore the configuration as it was at MOMENT.

    MOMENT is a revision or a local time. The change is atomic, and its keys are listed. For shared files, use
    `files rollback`.
    """
    settings = control().config
    revision = settings.rollback(to_revision(moment), prefix, reason=reason, author=author())
    if not revision:
        folder = f"{prefix.removesuffix('/')}/"
        if prefix and not any(f"{key}/".startswith(folder) for key in settings.keys(prefix)):
            remedy = "see `raftcluster config keys`; for a shared file use `raftcluster files rollback`"
            raise raftcluster.Rejected(f"no key is or lies below {prefix}", subject=prefix, remedy=remedy)
        output.result({"revision": 0, "keys": []}, "nothing has changed since")
        return
    changes = settings.log(limit=1, before=revision + 1)
    lines = [f"rolled back, revision {revision}", *(f"  {each.key} = {_text(each)}" for each in changes)]
    output.result({"revision": revision, "keys": [each.key for each in changes]}, "\n".join(lines))


@config.command()
@click.option("--offline", is_flag=True, help="Read the data directory of a stopped node.")
def verify(offline: bool) -> None:
    """Verify that the configuration's history is unaltered.

    The history is a hash chain. This command verifies the chain and prints its latest digest, which is the same on all
    nodes at the same revision. If you store that digest elsewhere, you can prove later that nothing before it was
    altered. If the chain is broken, the first bad revision is printed, and the exit code is 14.
    """
    with working("verifying the history"):
        found = plain(raftcluster.verify_config(data_directory()) if offline else control().config.verify())
    if found["bad"] is not None:
        raise raftcluster.Damaged(f"revision {found['bad']}: {found['reason']}", subject="config")
    output.result(found, f"revisions {found['first']} to {found['last']} are intact\ndigest {found['digest']}")


@config.command()
def applied() -> None:
    """Show the revision that each node's program has applied.

    If a program failed to apply a newer revision of the configuration, the reason is shown.
    """
    client = control()
    output.result(plain(client.config.reports()), output.records("node", "revision", "time", "problem"))
    # If a node's own process applies the configuration, its workers' errors appear only in its alarm.
    for alarm in client.status().get("cluster_alarms", ()):
        if alarm["code"] == "config":
            progress(f"warning: {alarm['subject']}: {alarm['text']}")


@config.command()
def schema() -> None:
    """Show the settings that your program has registered."""

    def show(found: list[dict[str, Any]]) -> None:
        rows = [
            [f"{each['prefix']}/{name}", json.dumps(kind), each["version"]]
            for each in found
            for name, kind in each["document"]["properties"].items()
        ]
        output.table(("key", "type", "version"), rows)

    output.result(plain(control().config.schemas()), show)


@config.command()
@click.argument("prefix")
def unregister(prefix: str) -> None:
    """Let an earlier release of your program register its settings.

    The cluster checks values by the newest type that a program has registered for PREFIX. This command changes no
    values. To go back to an earlier release of your program:

    \b
      1. Change or delete the values that only the newer release accepts.
      2. Start the earlier release on all hosts.
      3. Delete the keys that only the newer release has, and their overrides.
      4. Run this command on any host.
      5. Restart your program on one host, so that it registers the earlier type.
    """
    version = control().config.unregister(prefix)
    output.result(
        {"prefix": prefix, "version": version}, f"the next program that starts will register its type for {prefix}"
    )


@config.command()
@prefix_argument
@reads_local_copy
def keys(prefix: str) -> None:
    """List the keys that start with PREFIX. Keys under local/ exist only on this node."""
    pages = control().config_pages().keys(prefix)
    if output.is_json():
        listing.as_json_array(pages)
    else:
        for page in pages:
            output.lines(page)


@config.command()
@prefix_argument
@click.option("--since", metavar="REVISION[:KEY]", help="Start after this revision, or after this change in it.")
def watch(prefix: str, since: str | None) -> None:
    """Print changes as they happen, until interrupted. Only keys that start with PREFIX are shown."""
    until_interrupted()
    for change in control().config.watch(prefix, int(since) if since and since.isdecimal() else since):
        output.result(plain(change), f"{change.revision}  {change.key} = {_text(change)}")
