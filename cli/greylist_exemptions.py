"""`raftcluster greylist exemptions`: the mail that is exempt out of the box."""

from __future__ import annotations

import tomllib

import click

from raftcluster.cli import output
from raftcluster.cli.common import Commands, author, control, reason_option


@click.group(cls=Commands)
def exemptions() -> None:
    """Show and renew the built-in exemptions."""


@exemptions.command()
def show() -> None:
    """Print the exempt providers and role addresses."""
    text = control().greylist.exemptions()
    output.result(tomllib.loads(text), lambda _: click.echo(text, nl=False))


@exemptions.command()
@reason_option
def renew(reason: str) -> None:
    """Fetch the providers' address ranges from their SPF records.

    They are allowed on all nodes, as the list `provider-ranges`. A provider whose record cannot be read is named, and
    keeps its ranges. Run it weekly on one host.
    """
    output.result(control().greylist.renew_exemptions(author=author(), reason=reason), output.document)
