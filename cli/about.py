"""Commands about the program itself: `version` and `completion`."""

import platform

import click

import raftcluster
from raftcluster.cli import output
from raftcluster.cli.common import Command, PlainCommand

_COMPLETION = {
    "bash": "echo 'eval \"$(_RAFTCLUSTER_COMPLETE=bash_source raftcluster)\"' >> ~/.bashrc",
    "zsh": "echo 'eval \"$(_RAFTCLUSTER_COMPLETE=zsh_source raftcluster)\"' >> ~/.zshrc",
    "fish": "_RAFTCLUSTER_COMPLETE=fish_source raftcluster > ~/.config/fish/completions/raftcluster.fish",
}


@click.command(cls=Command)
def version() -> None:
    """Print version information for bug reports."""
    import ssl
    from importlib.metadata import version as installed  # no other command needs it

    packages = ("lmdb", "cryptography", "msgpack", "click")
    found = {"raftcluster": raftcluster.__version__} | {name: installed(name) for name in packages}
    found |= {"pysyncobj": raftcluster.ENGINE_VERSION, "python": platform.python_version()}
    found["openssl"] = ssl.OPENSSL_VERSION.split()[1]
    found["extension"] = raftcluster.EXTENSION_STATE
    pushed = raftcluster.installed_artefact()
    found |= {} if pushed is None else {"artefact": pushed.hash}
    output.result(found, output.key_values)


@click.command(cls=PlainCommand)
@click.argument("shell", type=click.Choice(list(_COMPLETION), case_sensitive=False), default="bash")
def completion(shell: str) -> None:
    """Print the command that installs tab completion for SHELL."""
    output.echo(_COMPLETION[shell])
