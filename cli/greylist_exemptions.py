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

    Mail from these ranges then passes on all nodes. The ranges are stored as the list `provider-ranges`. If a
    provider's record cannot be read, the command names the provider and keeps its old ranges. Run the command weekly on
    one host.
    """
    output.result(control().greylist.renew_exemptions(author=author(), reason=reason), output.document)
