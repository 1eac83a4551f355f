"""`raftcluster greylist exemptions`: the built-in exemptions from greylisting."""

from __future__ import annotations

import tomllib

import click

from raftcluster.cli import output
from raftcluster.cli.common import Commands, author, control, progress, reason_option

_SWITCHES = {"exempt_roles": "role addresses", "exempt_providers": "providers"}


@click.group(cls=Commands)
def exemptions() -> None:
    """Show and renew the built-in exemptions."""


@exemptions.command()
def show() -> None:
    """Print the built-in providers and role addresses.

    Both lists are always printed. A warning is shown if a list does not apply because the setting `exempt_roles` or
    `exempt_providers` is off.
    """
    greylist = control().greylist
    text = greylist.exemptions()
    settings = dict(greylist.settings())
    output.result(tomllib.loads(text), lambda _: output.echo(text, nl=False))
    for name, listed in _SWITCHES.items():
        if not settings[name]:
            progress(f"warning: these {listed} are not exempt, because the setting {name} is off")


@exemptions.command()
@reason_option
def renew(reason: str) -> None:
    """Fetch the providers' address ranges from their SPF records.

    Mail from these ranges then passes on all nodes. The ranges are stored as the list `provider-ranges`. If a
    provider's record cannot be read, the provider is reported and its old ranges are kept. Run this weekly on one host.
    """
    output.result(control().greylist.renew_exemptions(author=author(), reason=reason), output.document)
