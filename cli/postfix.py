"""`raftcluster postfix`: what this site's Postfix needs, and what in it defeats a feature."""

from __future__ import annotations

import dataclasses
import os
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
    """Check Postfix's configuration, and print what it needs.

    These commands read the configuration of this host's Postfix, and never change it. They ask the running node which
    features it offers, and at which addresses. An option overrides the node's answer. If no node is running, they
    consider only the features that you name with options.
    """


@postfix.command()
@site_options
def lines(config_dir: Path | None, **given: Any) -> None:
    """Print the postconf commands that this site needs.

    The printed commands keep your existing settings. If Postfix needs no change, no commands are printed. Read the
    commands, and then run them as root:

    \b
      raftcluster postfix lines | sh -e && postfix reload
    """
    found = raftcluster.postfix_lines(_use(given), config_dir)
    output.result({"lines": found}, _show_lines)


def _show_lines(result: dict[str, list[str]]) -> None:
    for line in result["lines"]:
        click.echo(os.fsencode(line))  # A value of the site keeps its bytes, in whatever encoding they are.
    progress("Run `postfix reload` after these commands." if result["lines"] else "Postfix lacks nothing.")


@postfix.command()
@site_options
@click.pass_context
def check(ctx: click.Context, /, config_dir: Path | None, **given: Any) -> None:
    """Find Postfix settings that keep a feature from working.

    The command checks greylisting, shared tables and the quarantine, and prints a remedy for each finding. An error
    means that mail is lost or stalls. A warning means that mail flows, but not as intended. The exit code is 16 if
    there is an error or a warning. It is 0 if there is neither, or if Postfix is not installed.
    """
    found = raftcluster.check_postfix(_use(given), config_dir)
    findings = [dataclasses.asdict(each) for each in found or ()]
    output.result({"has_postfix": found is not None, "findings": findings}, _show_findings)
    ctx.exit(ChecksFailed.exit_code if findings else 0)


def _show_findings(result: dict[str, Any]) -> None:
    for each in result["findings"]:
        click.echo(output.text(f"{each['level']}: {each['feature']}: {each['setting']}"))
        click.echo(f"  {output.text(each['problem'])}")
        click.echo(f"  {output.text(each['remedy'])}")
    if not result["findings"]:
        click.echo("Nothing was found." if result["has_postfix"] else "This host has no Postfix.")


def _use(given: dict[str, Any]) -> raftcluster.PostfixUse:
    """Return what the running node offers, with the values of the options in the place of its own."""
    changes = {name: value for name, value in given.items() if value}
    for name in _FEATURES:
        if changes.get(name) == "none":
            changes[name] = None
    if changes.get("files"):
        changes["files"] = os.path.abspath(changes["files"])
    try:
        use = raftcluster.PostfixUse.from_status(control().status())
    except NotRunning as error:
        if not any(changes.get(name) for name in _FEATURES):
            error.remedy = "start `raftcluster serve`, or name the features with --policy, --quarantine or --files"
            raise
        use = raftcluster.PostfixUse()
    return dataclasses.replace(use, **changes)
