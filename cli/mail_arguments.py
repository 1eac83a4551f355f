"""Clients and mail addresses as other commands, Postfix's log and mail programs print them."""

from __future__ import annotations

import re

import click

from raftcluster.cli.common import options


def to_client(given: str) -> str:
    """Return the address or network in `mx.example.net[192.0.2.7]`, or `given` itself."""
    found = re.fullmatch(r"[\w.-]*\[(?:ipv6:)?(.+)\]", given.strip(), re.IGNORECASE)
    return found[1] if found else given


def to_host(given: str) -> str:
    """Do the same as `to_client`, but return the first address of a network."""
    return re.sub(r"/[0-9]{1,3}$", "", to_client(given))


def to_mailbox(given: str) -> str:
    """Return the address in `Name <address>` or `from=<address>,`, or else `given` itself.

    `-` is the null sender, as tables print it.
    """
    found = re.fullmatch(r"[^<>]*<([^<>]*)>,?", given.strip())
    return "<>" if given == "-" else (found[1] or "<>") if found else given


def to_domain(given: str) -> str:
    """Return the domain in `@domain` or `*@domain`, or `given` itself."""
    return re.sub(r"^\*?@", "", given)


mail_arguments = options(
    click.argument("client", type=to_host),
    click.argument("sender", type=to_mailbox),
    click.argument("recipient", type=to_mailbox),
)
name_option = click.option("--name", help="Forward-confirmed reverse DNS name of the client.")
