"""The `raftcluster` command. Its subcommands only parse arguments and print results; the library does the work."""

import sys
from pathlib import Path
from typing import Any, Final

import click

import raftcluster
from raftcluster.cli import output
from raftcluster.cli.command_table import SECTIONS, LazyCommands
from raftcluster.cli.common import DIRECTORY, Commands, VariableOption, with_directory
from raftcluster.internal.system.directory_owner import command_on

_EVERYDAY_HELP: Final = f"""\
Usage: {{program}} [-C DIR] COMMAND [ARGS]...
Run a cluster of hosts that share data, such as one greylist for Postfix.

Form a cluster, and add hosts:
  init --name CLUSTER       On the first host: create the cluster.
  invite HOST               On a member: print a token that lets HOST join.
  join MEMBER               On the new host: join, with that token.
  serve                     On every host, after init or join: run the node.
  setup                     Or install and form a whole cluster over SSH.
Look at the cluster:
  status                    Show its state, and how to fix any problem.
  members list              List its hosts.
Remove hosts:
  members remove HOST       Remove HOST, whether it is running or not.
  members replace OLD NEW   Remove OLD, and print a token that lets NEW join.
  destroy --this-host       On a removed host: --keep-data, or else delete it.
  destroy --every-node      Tear down the whole cluster, on every host.
Mail:
  greylist, quarantine      Manage the shared greylist, and held mail.
  postfix, files, logs      Set up Postfix, share its tables, read the mail log.

-C, --dir DIR sets the node's data directory (default: {DIRECTORY}).
COMMAND -h describes a command. --help-all lists all commands and options.
"""
"""The text of --help. Together with the next shell prompt, it must fit 24 lines of 80 columns."""

_CLEAR: Final = "raftcluster destroy --this-host --keep-data\nWithout --keep-data, that deletes its data."
_REMOVE: Final = (
    "To remove a host from the cluster, run `raftcluster members remove HOST` on any member.\n"
    f"Then run this on it: {_CLEAR}"
)
_SUGGESTIONS: Final = {
    **dict.fromkeys(("remove", "rm", "delete", "evict", "kick", "leave"), _REMOVE),
    "add": "To add a host, run `raftcluster invite HOST`. To only look at it, run `raftcluster inspect HOST`.",
    "replace": "To replace a host, run `raftcluster members replace OLD NEW` on any member.",
    **dict.fromkeys(("list", "ls", "member", "nodes", "hosts"), "To list the hosts, run `raftcluster members list`."),
    **dict.fromkeys(("create", "bootstrap"), "To create a cluster, run `raftcluster init --name CLUSTER`."),
    **dict.fromkeys(("start", "run"), "To run the node in the foreground, run `raftcluster serve`."),
    **dict.fromkeys(("reset", "clear"), f"To clear a removed host, run on it: {_CLEAR}"),
    "teardown": "To tear down the whole cluster, run `raftcluster destroy --every-node`.",
    "help": "Run `raftcluster --help` for the everyday commands, or `raftcluster --help-all` for all of them.",
}
"""Advice for words that users are likely to try as commands."""

_OWNS_PROCESS: Final = "raftcluster.owns-process"
"""The key in click's `meta` for whether the process was started for this command."""


class _Main(Commands):
    """The top-level command group. It imports commands lazily, and its --help lists only the everyday commands."""

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self.commands = LazyCommands({name: module for each in SECTIONS.values() for name, module in each.items()})

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Parse `args`, and note whether they are the process's own, or come from an application."""
        if sys.platform != "linux":
            raise click.ClickException(f"raftcluster runs only on Linux, and this system is {sys.platform}")
        ctx.meta[_OWNS_PROCESS] = args == sys.argv[1:]
        return super().parse_args(ctx, args)

    def invoke(self, ctx: click.Context) -> Any:
        """Run the subcommand. If it was given the top-level option for the directory, say where that belongs."""
        try:
            return super().invoke(ctx)
        except click.NoSuchOption as error:
            if error.option_name in ("-C", "--dir"):
                usage = f"{ctx.command_path} {error.option_name} DIR {ctx.invoked_subcommand} ..."
                raise click.UsageError(f"{error.message}\nPut it before the command: {usage}", error.ctx) from None
            raise

    def list_commands(self, ctx: click.Context) -> list[str]:
        """Return the names of all commands, in the order of --help-all."""
        return list(self.commands)

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        """Find the command that `args` begins with. For a common wrong guess, fail with a hint at the right command."""
        word = args[0]
        if word in _SUGGESTIONS and word not in self.commands and not ctx.resilient_parsing:
            ctx.obj = ctx.params["directory"].absolute()  # The group's callback has not run yet.
            ctx.fail(f"No such command {word!r}.\n{with_directory(_SUGGESTIONS[word])}")
        return super().resolve_command(ctx, args)

    def format_help(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """Write the short help for --help, without importing any command."""
        formatter.write(_EVERYDAY_HELP.format(program=ctx.command_path))

    def full_help(self, ctx: click.Context) -> str:
        """Return the help for --help-all."""
        formatter = ctx.make_formatter()
        super().format_help(ctx, formatter)
        return formatter.getvalue().rstrip("\n")

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """Write the list of all commands by section. Commands that a program has added come last."""
        titles = {name: title for title, names in SECTIONS.items() for name in names}
        width = max(map(len, self.commands), default=0)
        sections: dict[str, list[tuple[str, str]]] = {}
        for name, command in self.commands.items():
            if not command.hidden:
                row = (name.ljust(width), command.get_short_help_str(formatter.width - width - 6))
                sections.setdefault(titles.get(name, "Other commands"), []).append(row)
        for title, rows in sections.items():
            with formatter.section(title):
                formatter.write_dl(rows)


def _show_full_help(ctx: click.Context, _: click.Parameter, wanted: bool) -> None:
    if wanted and not ctx.resilient_parsing:
        output.echo(main.full_help(ctx))
        ctx.exit()


@click.group(cls=_Main)
@click.option(
    "-C",
    "--dir",
    "directory",
    cls=VariableOption,
    type=click.Path(path_type=Path, readable=False),
    default=DIRECTORY,
    envvar="RAFTCLUSTER_DIR",
    show_default=True,
    help="The node's data directory.",
)
@click.version_option(raftcluster.__version__, message="%(version)s", help="Print the version and exit.")
@click.option(
    "--help-all",
    is_flag=True,
    is_eager=True,
    expose_value=False,
    callback=_show_full_help,
    help="List all commands and exit.",
)
@click.pass_context
def main(ctx: click.Context, directory: Path) -> None:
    """Run and manage a cluster of hosts that share the same data.

    Mail servers use raftcluster to share one greylist, one quarantine and their Postfix tables. Python programs use
    the library raftcluster to share objects, configuration and leases between hosts. If you need only the library,
    create the cluster with `init --no-mail`.

    \b
    On the first host:
      raftcluster init --name mail              create the cluster
      raftcluster serve                         run the node, in the foreground
      raftcluster invite mx2.example.org        print a token for the next host

    \b
    On each further host:
      raftcluster join mx1.example.org:9777     enter that token
      raftcluster serve

    \b
    Or set up all hosts at once, over SSH:
      raftcluster setup --name mail mx1.example.org mx2.example.org

    You can manage the cluster from any member. A quorum, which most changes need, is a majority of the voting members.
    `raftcluster COMMAND --help` describes a command and its options.
    """
    ctx.obj = directory.absolute()
    is_built_in = any(ctx.invoked_subcommand in names for names in SECTIONS.values())
    # A node keeps the user who starts it: its sockets, its ports and its application may need root.
    if is_built_in and ctx.invoked_subcommand != "serve" and ctx.meta.get(_OWNS_PROCESS):
        ctx.with_resource(command_on(ctx.obj))
