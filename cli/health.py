"""`raftcluster health`: a check plugin for Nagios, Icinga and compatible monitoring systems."""

import click

import raftcluster
from raftcluster.cli import output
from raftcluster.cli.common import Command, Duration, control, with_directory
from raftcluster.cli.no_answer import explaining_errors
from raftcluster.errors import RaftclusterError


class _PluginUsageError(click.UsageError):
    exit_code = 3


class _Plugin(Command):
    """A command that exits with 3 ("unknown") on usage errors, because click's usual 2 would mean "critical"."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        try:
            return super().parse_args(ctx, args)
        except click.UsageError as error:
            raise _PluginUsageError(error.format_message(), ctx) from error


@click.command(cls=_Plugin)
@click.option(
    "-t", "--timeout", type=Duration(), default="5s", show_default=True, help="Time limit for the node's answer."
)
@click.pass_context
def health(ctx: click.Context, timeout: float) -> None:
    """Check the cluster's health, for monitoring systems.

    Prints one line with the alarms of all members and performance data. The exit code is 0 (ok), 1 (warning), 2
    (critical, which includes a node that does not answer) or 3 (unknown: this user may not query the node).
    """
    try:
        with explaining_errors(timeout):
            client = control(timeout)
            client.keep_timeouts()  # Mail waits for a restart, so the check must not wait it out.
            status = client.status()
        found = raftcluster.NodeHealth.from_status(status)
    except RaftclusterError as error:
        found = raftcluster.NodeHealth.from_error(error)
    alarms = [each.to_value() for each in found.alarms]
    output.result(
        {"level": found.level, "summary": found.summary, "performance": found.performance, "alarms": alarms},
        with_directory(str(found)),
    )
    ctx.exit(found.exit_code)
