"""Parsers for clients and mail addresses as pasted from other commands, Postfix's log or mail programs."""

import re

import click

from raftcluster.cli.common import options


def to_client(given: str) -> str:
    """Extract the address or network from `mx.example.net[192.0.2.7]`. Other input is returned unchanged."""
    found = re.fullmatch(r"[\w.-]*\[(?:ipv6:)?(.+)\]", given.strip(), re.IGNORECASE)
    return found[1] if found else given


def to_host(given: str) -> str:
    """Like `to_client`, but strip a network's prefix length, leaving its first address."""
    return re.sub(r"/[0-9]{1,3}$", "", to_client(given))


def to_mailbox(given: str) -> str:
    """Extract the address from `Name <address>` or `from=<address>,`. Other input is returned unchanged.

    As an exception, `-` becomes `<>`, because the CLI prints the null sender as `-`.
    """
    found = re.fullmatch(r"[^<>]*<([^<>]*)>,?", given.strip())
    return "<>" if given == "-" else (found[1] or "<>") if found else given


def to_domain(given: str) -> str:
    """Extract the domain from `@domain` or `*@domain`. Other input is returned unchanged."""
    return re.sub(r"^\*?@", "", given)


mail_arguments = options(
    click.argument("client", type=to_host),
    click.argument("sender", type=to_mailbox),
    click.argument("recipient", type=to_mailbox),
)
name_option = click.option("--name", help="Forward-confirmed reverse DNS name of the client.")
