"""Bulk operations for `raftcluster quarantine`, which affect many messages and therefore ask for confirmation."""

from collections import Counter
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Any, cast

import click

from raftcluster.cli import output
from raftcluster.cli.common import (
    Command,
    Since,
    assignments,
    author,
    control,
    if_needed_option,
    json_or_text,
    options,
    progress,
    reason_option,
    terminal_progress,
    working,
)
from raftcluster.errors import Incomplete, OutcomeUnknown, Rejected
from raftcluster.internal.records import plain
from raftcluster.mail.quarantine import upkeep
from raftcluster.types import QuarantineSettings, SelectedMessage

yes_option = click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
selection_options = options(
    click.option(
        "--sender", help="Select mail from this envelope sender: a whole address, @DOMAIN, or <> for bounces."
    ),
    click.option("--recipient", help="Select mail for this recipient: a whole address, or @DOMAIN."),
    click.option(
        "--since",
        type=Since(),
        help="Select mail that was held since this age or local time, such as 2h or 2026-11-24.",
    ),
    click.option(
        "--before", type=Since(), help="Select mail that was held before this age or local time, such as 14d."
    ),
    yes_option,
)


@click.command(cls=Command)
@click.argument("changes", metavar="[NAME=VALUE]...", nargs=-1)
@reason_option
@if_needed_option
@yes_option
def settings(changes: tuple[str, ...], reason: str, if_needed: bool, yes: bool) -> None:
    """Show or change the cluster-wide quarantine settings.

    `retention` is how long mail is held, from 1h to 365d. A change also applies to mail that is already held.
    `messages` is the maximum number of held messages, up to 1000000. `when_full` determines what happens when a limit
    is reached: with `evict` the oldest messages are deleted, and with `wait` new mail waits in Postfix's queue.

    NAME=null restores the default. A change that would delete held mail requires confirmation.
    """
    given = {name: json_or_text(value) for name, value in assignments(changes)}
    quarantine = control().quarantine
    is_changed = False
    if given:
        future = quarantine.settings_after(given)
        present = quarantine.settings()
        is_changed = future != present or not if_needed
        if is_changed:
            _confirm_losses(present, future, yes)
            quarantine.configure(cast("dict[Any, Any]", given), author=author(), reason=reason)
    output.change(plain(quarantine.settings()), _show_settings, is_changed=is_changed)


def _confirm_losses(present: QuarantineSettings, future: QuarantineSettings, yes: bool) -> None:
    quarantine = control().quarantine
    if (cutoff := upkeep.expiry_cutoff(quarantine, present, future)) is not None:
        _confirm(f"remove all mail that was held before {output.moment(cutoff)}", yes)
    if surplus := upkeep.messages_to_evict(quarantine, present, future):
        _confirm(f"evict the oldest {_messages(surplus)} as new mail arrives", yes)


def _show_settings(values: Mapping[str, Any]) -> None:
    days, rest = divmod(values["retention"], 86_400)
    output.echo(f"retention  {values['retention']}s" if rest else f"retention  {days}d")
    output.echo(f"messages   {values['messages']}")
    output.echo(f"when_full  {values['when_full']}")


def given_terms(ids: Sequence[str], selection: Mapping[str, Any]) -> dict[str, Any]:
    """Return the selection options that were given.

    Raises a usage error if an option is empty, if both options and `ids` are given, or if neither is.
    """
    terms = {name: value for name, value in selection.items() if value is not None}
    for name, value in terms.items():
        if value == "":  # A script's empty variable must not widen the selection.
            raise click.BadParameter("it is empty", param_hint=f"--{name}")
    if bool(ids) == bool(terms):
        raise click.UsageError("Give either ids, or some of --sender, --recipient, --since and --before.")
    return terms


def discard_many(ids: Sequence[str], terms: Mapping[str, Any], yes: bool) -> None:
    """Discard the messages in `ids`, or those that match `terms`, after confirmation."""
    upkeep.check_ids(ids)
    quarantine = control().quarantine
    ids, left_out = upkeep.plan_discard(ids, _select(terms))
    shared = len(left_out)
    if shared:
        progress(f"left out, because other recipients would lose them too: {_messages(shared)}")
    if ids:
        _confirm(f"discard {_messages(len(ids))} permanently", yes)
    with working(f"discarding {_messages(len(ids))}"):
        discarded, claimed = upkeep.discard_in_steps(quarantine, ids, author=author(), reason=_describe(terms))
    if claimed:
        progress(f"left out, because they are being released: {', '.join(claimed)}")
    output.result({"discarded": discarded, "claimed": claimed, "shared": shared}, f"discarded {_messages(discarded)}")
    if claimed:
        click.get_current_context().exit(Incomplete.exit_code)


def release_many(ids: Sequence[str], terms: Mapping[str, Any], malware: bool, yes: bool) -> None:
    """Release the messages in `ids`, or those that match `terms`, after confirmation. Exits nonzero on any failure."""
    upkeep.check_ids(ids, advice="; to name a recipient, give one ID and one NUMBER")
    quarantine = control().quarantine
    selected = _select(terms)
    ids, infected = upkeep.plan_release(ids, selected, malware=malware)
    if infected:
        progress(f"left out as malware, which --malware releases: {_messages(len(infected))}")
    recipient = terms.get("recipient", "")
    if ids:
        _confirm(f"release {_messages(len(ids))} to {recipient or 'all recipients that are still waiting'}", yes)
    outcomes = []
    for message_id in ids:
        try:
            released = quarantine.release_many([message_id], recipient=recipient, malware=malware, author=author())
        except Incomplete as error:
            released = error.result
        for each in released:
            outcomes.append({**plain(each), "address": each.address.decode("utf-8", "backslashreplace")})
            if not output.is_json():
                output.echo(output.text(_outcome_line(outcomes[-1])))
    if (ids or selected) and not outcomes and not infected:
        progress("no recipient is waiting for this mail; `release ID NUMBER --again` repeats a release")
    counts = Counter(each["outcome"] for each in outcomes)
    summary = f"handed to Postfix: {counts['delivered']}, failed: {counts['failed']}, unknown: {counts['unknown']}"
    output.result({"outcomes": outcomes, "malware": infected}, summary)
    if counts["unknown"] or counts["failed"]:
        click.get_current_context().exit(OutcomeUnknown.exit_code if counts["unknown"] else Rejected.exit_code)
    if counts["malware"]:
        click.get_current_context().exit(Incomplete.exit_code)


def _outcome_line(outcome: Mapping[str, Any]) -> str:
    words = {"delivered": "handed to Postfix", "malware": "left out without --malware"}
    what = words.get(outcome["outcome"], outcome["outcome"])
    return f"{outcome['id']} {outcome['address'] or '-'} {what}: {outcome['detail']}"


def _select(terms: Mapping[str, Any]) -> list[SelectedMessage]:
    """Return the messages that match `terms`.

    If a search by address finds nothing, print a hint that bulk commands search only the envelope, whereas `list` also
    searches the From header and aliases.
    """
    if not terms:
        return []
    select = control().quarantine.select
    report = terminal_progress()
    page = select(**terms)
    found = list(page.messages)
    while page.next:
        report(f"searching, found {len(found)}")
        page = select(page.next, **terms)
        found += page.messages
    if not found and ("sender" in terms or "recipient" in terms):
        progress(
            "no held mail matches: only the envelope is searched here, as `show ID` prints it,"
            " while `list` also finds the From header and aliases"
        )
    return found


def _describe(terms: Mapping[str, Any]) -> str:
    """Describe a selection in words, for the audit trail."""
    return ", ".join(
        f"{name} {value if isinstance(value, str) else output.moment(1000 * value)}" for name, value in terms.items()
    )


def _messages(count: int) -> str:
    return "1 message" if count == 1 else f"{count} messages"


def _confirm(action: str, yes: bool) -> None:
    """Ask the user to confirm `action` unless `yes` is set. Raises `Rejected` if it is not confirmed."""
    with suppress(click.Abort):  # There is no input, as under cron.
        if yes or click.confirm(f"This would {output.text(action)}. Continue?", err=True):
            return
    raise Rejected(
        f"nothing was done; the command would {action}", subject="confirmation", remedy="confirm, or add --yes"
    )
