"""`raftcluster postfix`: prints the Postfix settings that a site needs, and finds settings that break a feature."""

import dataclasses
import os
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import click

import raftcluster
from raftcluster.cli import output
from raftcluster.cli.common import Commands, control, options, progress
from raftcluster.errors import ChecksFailed, NotRunning

_FEATURES = ("policy", "quarantine", "files")

site_options = options(
    click.option(
        "-c",
        "--config-dir",
        type=click.Path(path_type=Path, exists=True, file_okay=False),
        help="The directory of main.cf and master.cf.",
        show_default="Postfix's own",
    ),
    click.option("--policy", metavar="ADDRESS", help="The policy server's HOST:PORT or unix:PATH, or none."),
    click.option(
        "--quarantine", metavar="HOST:PORT", help="Address at which the node accepts the mail to hold, or none."
    ),
    click.option("--release", metavar="HOST:PORT", help="Address at which the node hands released mail to Postfix."),
    click.option("--files", metavar="DIR", help="The folder of the shared tables, or none."),
    click.option(
        "--marked-by",
        type=click.Choice(["milter", "content-filter", "client"], case_sensitive=False),
        help="The kind of filter that adds the header X-Spam or X-Spam-Flag.",
        show_default="derived from the site",
    ),
)


@click.group(cls=Commands)
def postfix() -> None:
    """Check Postfix's configuration, and print required changes.

    These commands read the local Postfix configuration, and never change it. They ask the running node which features
    it offers, and at which addresses. Options override the node's answers. If no node is running, only the features
    specified by options are considered.
    """


@postfix.command()
@site_options
def lines(config_dir: Path | None, **given: Any) -> None:
    """Print the postconf commands that this site needs.

    The printed commands preserve your existing settings. If Postfix needs no changes, no commands are printed. For a
    feature that cannot be added safely, manual instructions are printed instead, and the exit code is 4. Review the
    commands, and then run them as root:

    \b
      raftcluster postfix lines | sh -e && postfix reload
    """
    from raftcluster.mail.postfix.api import edits_for  # Other commands start faster without these rules.

    edits = edits_for(_use(given, _status(given)), config_dir)
    output.result({"lines": edits.lines}, _show_lines)
    # Also print the remarks to stderr, because piping to sh hides the equivalent comments.
    for remark in edits.remarks:
        progress(output.text(remark))
    for refusal in edits.refusals:
        output.echo(output.text(f"error: {refusal}"), err=True)
    if edits.refusals:
        click.get_current_context().exit(edits.refusals[0].exit_code)


def _show_lines(result: dict[str, list[str]]) -> None:
    for line in result["lines"]:
        output.echo(os.fsencode(line))  # Preserve the bytes of the site's values, whatever their encoding.
    progress("Run `postfix reload` after these commands." if result["lines"] else "Postfix needs no changes.")


@postfix.command()
@site_options
@click.pass_context
def check(ctx: click.Context, /, config_dir: Path | None, **given: Any) -> None:
    """Find Postfix settings that keep a feature from working.

    Checks greylisting, shared tables and the quarantine, and prints a remedy for each finding. An error means that mail
    is lost or stalls. A warning means that mail flows, but not as intended. The exit code is 16 if there is an error or
    a warning, and 0 if there is neither or if Postfix is not installed.

    Also probes this host's SMTP ports and policy services, without sending mail. Lists what was examined, and what
    could not be evaluated.
    """
    from raftcluster.mail.postfix.examination import Examination, examine

    status = _status(given)
    found = examine(_use(given, status), config_dir)
    result: dict[str, Any] = {"has_postfix": found is not None, **dataclasses.asdict(found or Examination([]))}
    policy = (status or {}).get("policy", {})
    if found is not None and "asked_ms" in policy:
        when = (
            f"was last asked at {output.moment(policy['asked_ms'])}"
            if policy["asked_ms"]
            else "has not been asked since it started"
        )
        result["seen"].append(f"The node's policy server {when}.")
    output.result(result, _show_examination)
    ctx.exit(ChecksFailed.exit_code if result["findings"] else 0)


def _show_examination(result: dict[str, Any]) -> None:
    for each in result["findings"]:
        output.echo(output.text(f"{each['level']}: {each['feature']}: {each['setting']}"))
        output.echo(f"  {output.text(each['problem'])}")
        output.echo(f"  {output.text(each['remedy'])}")
    for title, key in (("Seen:", "seen"), ("Not judged:", "unjudged")):
        if result[key]:
            output.echo("\n  ".join([title, *map(output.text, result[key])]))
    if not result["findings"]:
        output.echo(
            "No problems were found in what was examined." if result["has_postfix"] else "This host has no Postfix."
        )


def _status(given: dict[str, Any]) -> Mapping[str, Any] | None:
    """Return the running node's status, or None if no node is running but the options name a feature."""
    try:
        return control().status()
    except NotRunning as error:
        if all(given[name] in (None, "", "none") for name in _FEATURES):
            error.remedy = f"name the features with --policy, --quarantine or --files, or {error.remedy}"
            raise
        return None


def _use(given: dict[str, Any], status: Mapping[str, Any] | None) -> raftcluster.PostfixUse:
    """Return the features and addresses that the running node offers, overridden by the options in `given`."""
    changes = {name: value for name, value in given.items() if value}
    for name in _FEATURES:
        if changes.get(name) == "none":
            changes[name] = None
    if changes.get("files"):
        changes["files"] = os.path.abspath(changes["files"])
    use = raftcluster.PostfixUse() if status is None else raftcluster.PostfixUse.from_status(status)
    return dataclasses.replace(use, **changes)
