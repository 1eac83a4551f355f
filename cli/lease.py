"""`raftcluster lease`: the leases that let a job run on one node at a time."""

import click

from raftcluster.cli import output
from raftcluster.cli.common import Commands, control, reads_local_copy
from raftcluster.internal.records import plain


@click.group(cls=Commands)
def lease() -> None:
    """Show the leases, which let a job run on one node at a time."""


@lease.command("list")
@reads_local_copy
def list_() -> None:
    """List the leases with their holders and fencing tokens."""
    columns = ("name", "node", "token", "since", "expires", "released")
    output.result(plain(control().lease.list(consistency="local")), output.records(*columns))
