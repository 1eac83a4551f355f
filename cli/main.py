"""The `raftcluster` command. Its subcommands only parse arguments and print results; the library does the work."""

from __future__ import annotations

import platform
from pathlib import Path

import click

import raftcluster
from raftcluster.cli import output
from raftcluster.cli.backup import backup, recover, restore
from raftcluster.cli.certs import certs
from raftcluster.cli.cluster import init, join, rejoin, status, transfer
from raftcluster.cli.common import DIRECTORY, Command, Commands, VariableOption
from raftcluster.cli.config import config
from raftcluster.cli.destroy import destroy
from raftcluster.cli.discovery import add, discover, preflight
from raftcluster.cli.files import files
from raftcluster.cli.greylist import greylist
from raftcluster.cli.health import health
from raftcluster.cli.installation import artefact, push, setup
from raftcluster.cli.lease import lease
from raftcluster.cli.members import invite, members, tokens
from raftcluster.cli.notifications import notifications
from raftcluster.cli.postfix import postfix
from raftcluster.cli.quarantine import quarantine
from raftcluster.cli.records import audit, events, logs
from raftcluster.cli.serve import serve
from raftcluster.cli.verify import verify
from raftcluster.cli.web import web

_COMPLETION = {
    "bash": "echo 'eval \"$(_RAFTCLUSTER_COMPLETE=bash_source raftcluster)\"' >> ~/.bashrc",
    "zsh": "echo 'eval \"$(_RAFTCLUSTER_COMPLETE=zsh_source raftcluster)\"' >> ~/.zshrc",
    "fish": "_RAFTCLUSTER_COMPLETE=fish_source raftcluster > ~/.config/fish/completions/raftcluster.fish",
}


class _Main(Commands):
    """The top-level command group, whose help lists the commands in sections."""

    def list_commands(self, ctx: click.Context) -> list[str]:
        """Return the command names in help order."""
        return list(self.commands)

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """Write the list of commands, grouped by section."""
        width = max(map(len, self.commands))
        for title, commands in _SECTIONS.items():
            with formatter.section(title):
                rows = [
                    (str(each.name).ljust(width), each.get_short_help_str(formatter.width - width - 6))
                    for each in commands
                ]
                formatter.write_dl(rows)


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
@click.version_option(package_name="raftcluster", message="%(version)s", help="Print the version and exit.")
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


@click.command(cls=Command)
def version() -> None:
    """Print version information for bug reports."""
    from importlib.metadata import version as installed  # no other command needs it

    packages = ("lmdb", "cryptography", "msgpack", "click")
    found = {"raftcluster": raftcluster.__version__} | {name: installed(name) for name in packages}
    found |= {"pysyncobj": raftcluster.ENGINE_VERSION, "python": platform.python_version()}
    found["extension"] = raftcluster.EXTENSION_STATE
    pushed = raftcluster.installed_artefact()
    found |= {} if pushed is None else {"artefact": pushed.hash}
    output.result(found, output.facts)


@click.command()
@click.argument("shell", type=click.Choice(list(_COMPLETION), case_sensitive=False), default="bash")
def completion(shell: str) -> None:
    """Print the command that installs tab completion for SHELL."""
    output.echo(_COMPLETION[shell])


_SECTIONS = {
    "Cluster": (init, serve, status, health, web, invite, join, rejoin, members, tokens, transfer, certs, verify),
    "Mail": (greylist, files, logs, quarantine, postfix),
    "Configuration, records and jobs": (config, events, audit, notifications, lease),
    "Installation over SSH": (setup, push, preflight, discover, add, artefact),
    "Backup, recovery and destruction": (backup, restore, recover, destroy),
    "This program": (version, completion),
}
for section in _SECTIONS.values():
    for command in section:
        main.add_command(command)
