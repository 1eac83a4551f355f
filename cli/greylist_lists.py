"""`raftcluster greylist lists`: allowlists and other exceptions, edited individually or imported from files."""

import shlex
import time
from collections.abc import Callable, Mapping
from functools import partial
from pathlib import Path
from typing import Any

import click

import raftcluster
from raftcluster.cli import listing, output
from raftcluster.cli.common import (
    Commands,
    Duration,
    author,
    control,
    if_needed_option,
    options,
    pages,
    progress,
    reads_local_copy,
    reason_option,
    until_interrupted,
    working,
)
from raftcluster.cli.mail_arguments import mail_arguments, name_option, to_client, to_domain, to_mailbox
from raftcluster.errors import RaftclusterError, Rejected
from raftcluster.internal.arguments import to_networks
from raftcluster.mail.text import printable

_WATCH_SECONDS = 1.0
_SKIPPED_LINES = 50
_EFFECT = click.Choice(["allow", "greylist", "opt-in", "opt-out"], case_sensitive=False)
_EFFECTS = {
    "allow": "their mail passes without a wait",
    "greylist": "their mail must wait",
    "opt-in": "their mail is greylisted",
    "opt-out": "their mail is not greylisted",
}
_RULES = {
    "": "No entry decides.",
    "listed": "The lists say that the mail is greylisted, whatever else would exempt it.",
    "allowed": "The lists say that the mail is allowed.",
    "opted-out": "The lists say that the recipient has opted out.",
    "not-opted-in": "The lists say that the recipient has not opted in.",
}

_ENTRY_COLUMNS = ("effect", "kind", "pattern", "comment", "author", "node", "added_ms", "expires_ms", "expired", "file")

entry_arguments = options(
    click.argument("effect", type=_EFFECT),
    click.argument(
        "kind",
        type=click.Choice(
            ["client", "client-name", "sender", "sender-domain", "recipient", "recipient-domain"], case_sensitive=False
        ),
    ),
    click.argument("pattern"),
)


@click.group(cls=Commands)
def lists() -> None:
    """Show and change the allowlists and other exceptions.

    An entry has an effect (allow, greylist, opt-in or opt-out), a kind of pattern, and a pattern. Host names and
    domains also match their subdomains.

    The most specific opt-in or opt-out entry for a recipient decides whether its mail is greylisted at all. If it is,
    `greylist` entries take precedence over `allow` entries.
    """


@lists.command()
@entry_arguments
@click.option("--comment", default="", help="Comment, shown with the entry.")
@click.option("--expires", type=Duration(), help="Time until the entry expires.", show_default="never")
@click.option("--replace", is_flag=True, help="Replace an existing entry for this pattern.")
@reason_option
@if_needed_option
def add(effect: str, kind: str, pattern: str, comment: str, expires: float | None, if_needed: bool, **how: Any) -> None:
    """Add an entry on all nodes.

    Example: `add allow client 192.0.2.0/24 --comment 'our backup MX' --expires 30d`.

    The pattern `postmaster@` matches that address at every domain, and `/.../` is a regular expression. The client `*`
    matches every client, and the client name `unknown` matches a client without an FCrDNS name. A range such as
    `192.0.2.10-192.0.2.20` is added as the networks that cover it.

    With --if-needed, nothing is done if the pattern already has an entry with the same effect, comment and lifetime. To
    change an existing entry, use --replace.
    """
    kind, patterns = _to_patterns(kind, pattern)
    entry = {"effect": effect, "kind": kind, "comment": comment, "lifetime": expires}

    def needed() -> list[str]:
        return raftcluster.missing_patterns(control(), effect, kind, patterns, comment, expires)

    def add_all(chosen: list[str]) -> int:
        entries = [{**entry, "pattern": each} for each in chosen]
        try:
            return int(control().greylist.lists.add_all(entries, author=author(), **how))
        except Rejected as error:
            if error.code == "entry-exists":
                error.remedy = "use --replace, or remove it"
            raise

    revision = _change_if_needed(add_all, needed) if if_needed else add_all(patterns)
    if revision is None:
        output.no_change({}, "the entry already exists")
        return
    if warning := raftcluster.list_warning(kind, patterns[0]):
        progress(f"warning: {output.text(warning)}")
    output.change({"revision": revision}, f"added; the lists are at revision {revision}")


@lists.command()
@entry_arguments
@reason_option
@if_needed_option
def remove(effect: str, kind: str, pattern: str, reason: str, if_needed: bool) -> None:
    """Remove an entry on all nodes."""
    kind, patterns = _to_patterns(kind, pattern)

    def needed() -> list[str]:
        return raftcluster.listed_patterns(control(), effect, kind, patterns)

    def remove_all(chosen: list[str]) -> int:
        remove_one = partial(control().greylist.lists.remove, effect, kind, author=author(), reason=reason)
        return int(max(map(remove_one, chosen)))

    revision = _change_if_needed(remove_all, needed) if if_needed else remove_all(patterns)
    if revision is None:
        output.no_change({}, "there is no such entry")
        return
    output.change({"revision": revision}, f"removed; the lists are at revision {revision}")


def _change_if_needed(change: Callable[[list[str]], int], needed: Callable[[], list[str]]) -> int | None:
    """Apply `change` to the patterns that `needed` returns, and return the new revision.

    Returns None if no pattern needs changing, possibly because another host made the same change first.
    """
    patterns = needed()
    while patterns:
        try:
            return change(patterns)
        except Rejected:
            before, patterns = patterns, needed()
            if len(patterns) >= len(before):
                raise
    return None


def _to_patterns(kind: str, given: str) -> tuple[str, list[str]]:
    """Normalize the user's kind and pattern. For example, an address range expands to several networks."""
    if kind == "client":
        return kind, to_networks(given) or [to_client(given)]
    if kind == "client-name" or given.startswith("/"):
        return kind, [given]
    if to_domain(given) != given:
        return f"{kind.removesuffix('-domain')}-domain", [to_domain(given)]
    return kind, [to_mailbox(given)]


@lists.command("import")
@click.argument(
    "paths", metavar="FILE...", nargs=-1, required=True, type=click.Path(exists=True, dir_okay=False, path_type=Path)
)
@click.option(
    "--about",
    type=click.Choice(["client", "sender", "recipient"], case_sensitive=False),
    help="Whether the lines name clients, senders or recipients.",
    show_default="inferred from the file's name or header, else client",
)
@click.option(
    "--effect",
    type=_EFFECT,
    help="Effect of lines without an action. With it, cells that are neither patterns nor actions are comments.",
    show_default="allow; for recipients opt-out",
)
@click.option("--name", help="Name of the file in the cluster.", show_default="its name without the directory")
@click.option("--sync", is_flag=True, help="Also remove entries that are no longer in the file.")
@click.option("--watch", is_flag=True, help="Keep running, and repeat --sync whenever a file changes.")
@click.option("--dry-run", is_flag=True, help="Show what would be imported, and change nothing.")
@reason_option
def import_(paths: tuple[Path, ...], sync: bool, watch: bool, **how: Any) -> None:
    """Import entries from files.

    Each FILE is a postgrey or sqlgrey list, a list of networks, a Postfix table, or a sheet with any titles and
    columns. If it has cells of unknown meaning, it is imported only with --effect. Each file is imported as a single
    change on all nodes. A file is limited to 32 MiB, a million lines and 250,000 entries.

    Shows each line that is not imported, with the reason, and then exits with 12. Also shows lines that match different
    mail here than in the program they come from. With --json, prints one line per file.
    """
    if len({how["name"] or path.name for path in paths}) < len(paths):
        raise click.UsageError("the files would have the same name; import them one by one, each with its own --name")

    incomplete: set[Path] = set()

    def load(path: Path) -> None:
        try:
            with working(f"importing {path}"):
                report = control().greylist.lists.load(path, sync=sync or watch, author=author(), **how)
        except raftcluster.Incomplete as error:  # The other files are still imported.
            report = error.result
            incomplete.add(path)
        except Rejected as error:
            if error.subject != "effect":
                raise
            if watch:
                error.remedy = error.remedy.replace(" import --effect ", " import --watch --effect ", 1)
            # The effect may not fit the other files. Those that were imported already still need to be watched.
            if others := [str(each) for each in (paths if watch else paths[paths.index(path) :]) if each != path]:
                error.remedy += f"; {'watch' if watch else 'import'} {shlex.join(others)} with a separate command"
            raise
        output.result(report, partial(_show_import, how["dry_run"], sync or watch))

    imported = {path: _file_signature(path) for path in paths}
    for path in paths:
        load(path)
    if watch:
        until_interrupted()
        _watch(imported, load)
    elif incomplete:
        click.get_current_context().exit(raftcluster.Incomplete.exit_code)


def _show_import(dry_run: bool, sync: bool, report: dict[str, Any]) -> None:
    counts = ", ".join(f"{report[what]} {what}" for what in ("added", "changed", "removed"))
    skipped = report["skipped"]
    output.echo(f"{report['name']}: {report['taken']} {report['about']} entries ({counts}), {len(skipped)} skipped")
    for effect, count in report["effects"].items():
        output.echo(f"  {count} with the effect {effect}: {_EFFECTS[effect]}")
    for label, lines in (("", skipped), ("warning: ", report["warnings"])):
        for each in lines[:_SKIPPED_LINES]:
            output.echo(output.text(f"  {label}line {each['line']}: {' '.join(each['text'].split())}: {each['why']}"))
        if len(lines) > _SKIPPED_LINES:
            output.echo(f"  and {len(lines) - _SKIPPED_LINES} more; --json shows all")
    for each in report["removed_entries"][:_SKIPPED_LINES]:
        output.echo(output.text(f"  removed: {each['effect']} {each['kind']} {each['pattern']}"))
    if report["removed"] > _SKIPPED_LINES:
        output.echo(f"  and {report['removed'] - _SKIPPED_LINES} more; --json shows all")
    if report["kept"] and sync:
        output.echo(f"  kept, because a skipped line may stand for them: {report['kept']}; correct or delete it")
    elif report["kept"]:
        output.echo(f"  kept, although no longer in the file: {report['kept']}; --sync removes them")
        output.echo("  they may come from another host's file of this name; --sync --dry-run lists them")
    if dry_run:
        output.echo("  dry run: nothing was changed")


def _watch(imported: dict[Path, object], load: Callable[[Path], None]) -> None:
    """Poll the files forever, and call `load` for each one that changes.

    A file is loaded only after it has been unchanged for a second, to avoid reading it half-written.
    """
    seen = dict(imported)
    errors: dict[Path, str] = {}
    while True:
        time.sleep(_WATCH_SECONDS)
        for path, before in seen.items():
            seen[path] = stamp = _file_signature(path)
            if stamp != before or stamp == imported[path]:
                continue
            try:
                load(path)
            except RaftclusterError as error:
                if errors.get(path) != error.code:
                    progress(f"warning: {error}")
                errors[path] = error.code
                if type(error) is not Rejected or error.code != Rejected.code:  # The file is not at fault, so retry.
                    continue
            imported[path], errors[path] = stamp, ""


def _file_signature(path: Path) -> object:
    try:
        status = path.stat()
    except OSError:
        return None
    return status.st_ino, status.st_size, status.st_ctime_ns


@lists.command()
@reads_local_copy
def files() -> None:
    """List the imported files."""
    found = control().greylist.lists.files()
    output.result(found, output.records("name", "entries", "author", "node", "time") if found else "no files")


@lists.command()
@click.argument("name")
@reason_option
def drop(name: str, reason: str) -> None:
    """Remove all entries of the imported file NAME on all nodes."""
    revision = control().greylist.lists.drop(name, author=author(), reason=reason)
    output.result({"revision": revision}, f"dropped; the lists are at revision {revision}")


@lists.command()
@reads_local_copy
def show() -> None:
    """List the entries with comment, author and expiry.

    An entry that does not match the mail that it appears to has a warning.
    """
    found = pages(control().greylist.lists.show, "entries")
    if output.is_json():
        listing.as_json_array(found)
    else:
        listing.as_table(_ENTRY_COLUMNS, map(_with_warnings, found), remark="warning", if_empty="no entries")


def _with_warnings(entries: listing.Page) -> listing.Page:
    return [{**each, "warning": raftcluster.list_warning(each["kind"], each["pattern"])} for each in entries]


@lists.command()
@mail_arguments
@name_option
@click.option("--all", "everything", is_flag=True, help="Show all entries that do not match, not only 20.")
def test(client: str, sender: str, recipient: str, name: str | None, everything: bool) -> None:
    """Show which entry decides the outcome for a message.

    Lists the matching entries first, and then explains why each of the others does not match. For imported files, only
    matching entries are shown.

    Specify the null sender as '<>' or ''.
    """

    def show(found: Mapping[str, Any]) -> None:
        output.echo(_RULES[found["rule"]])
        verdict = control().greylist.explain(client, sender, recipient, client_name=name)
        output.echo(f"The answer now is {verdict['action']} ({verdict['rule']}): {printable(verdict['text'])}")
        entries = found["entries"]
        kinds = {each["kind"] for each in entries if each["matches"] and each["effect"] == "allow"}
        if found["rule"] == "allowed" and kinds <= {"sender", "sender-domain"}:
            output.echo(
                "An allowed sender does not count if its SPF record refuses the client; see `greylist explain`."
            )
        shown = entries if everything else entries[: sum(each["matches"] for each in entries) + 20]
        if shown:
            output.echo()
            output.records("effect", "kind", "pattern", "matches", "why", "comment", "file")(shown)
        if len(shown) < len(entries):
            output.echo(f"and {len(entries) - len(shown)} more that do not match; --all shows them")

    opted_in_only = control().greylist.settings().recipients == "opted-in"
    output.result(
        control().greylist.lists.test(client, sender, recipient, client_name=name, opted_in_only=opted_in_only),
        show,
    )
