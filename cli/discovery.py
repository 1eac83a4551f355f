"""Commands that find and check prospective nodes: `discover`, `inspect` and `preflight`."""

import sys
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import cache, wraps
from pathlib import Path
from typing import IO, Any, Final

import click
from click.shell_completion import CompletionItem

import raftcluster
from raftcluster.cli import output
from raftcluster.cli.common import Command, data_directory, fail, options, progress
from raftcluster.internal.arguments import read_limited
from raftcluster.internal.limits import MIB
from raftcluster.internal.text_files import to_text

HOST_LIST_BYTES: Final = 1 * MIB
"""Maximum size of a file of host names."""
_FILES: Final = "typed"
"""Key of the remarks on the operator's files. Every command shows them as soon as it has read the files."""


source_options = options(
    click.option(
        "--provider",
        "providers",
        multiple=True,
        help="Use only this source: pacemaker, keepalived, mx, srv, or one from another package. Repeatable.",
        show_default="all that are installed",
    ),
    click.option(
        "--domain",
        "domains",
        multiple=True,
        help="Domain whose MX and SRV records are read. Repeatable.",
        show_default="this host's",
    ),
    click.option(
        "--nameserver",
        "nameservers",
        multiple=True,
        help="DNS server, ADDRESS or ADDRESS:PORT. Repeatable.",
        show_default="the system's",
    ),
)


def _complete_host(_ctx: click.Context, _param: click.Parameter, incomplete: str) -> list[CompletionItem]:
    user, at, host = incomplete.rpartition("@")
    return [CompletionItem(f"{user}{at}{each}") for each in raftcluster.known_hosts() if each.startswith(host)]


def host_options[F: Callable[..., Any]](command: F, prompt: Callable[[], Sequence[str]] | None = None) -> F:
    """Decorate a command with the HOSTS argument and the options for host discovery and SSH login.

    The command receives the host selection as `wanted`, and a dict of the other arguments for `browse` and `examine` as
    `how`. If no hosts are given at a terminal, `prompt` asks for them, and an empty answer enables discovery.
    """

    @wraps(command)
    def collected(
        *args: Any,
        hosts: tuple[str, ...],
        files: tuple[Any, ...],
        autodetect: bool,
        yes: bool,
        providers: tuple[str, ...],
        domains: tuple[str, ...],
        nameservers: tuple[str, ...],
        user: str,
        ssh_port: int | None,
        identity: Path | None,
        known_hosts: Path | None,
        realm: str | None,
        **rest: Any,
    ) -> Any:
        hosts += rest.get("observers", ())
        if not (hosts or files or autodetect) and prompt is not None and sys.stdin.isatty():
            hosts = tuple(prompt())
            autodetect = not hosts
        if not (hosts or files or autodetect):
            raise click.UsageError("name a HOST, or give --from or --autodetect")
        confirmed: set[str] = set()
        show_once = cache(progress)

        def agree(found: raftcluster.Survey) -> bool:
            # `setup` looks for the hosts again after it has asked for the cluster's name.
            for remark in found.remarks.get(_FILES, ()):
                show_once(output.text(remark))
            names = {each.name for each in found.candidates}
            if yes or not autodetect or (confirmed and names <= confirmed) or _is_confirmed(found):
                confirmed.update(names)
                return True
            return False

        wanted = raftcluster.Wanted(
            [each for each in hosts if each != "-"],
            [_host_list(file) for file in (*files, *([sys.stdin.buffer] if "-" in hosts else []))],
            autodetect,
            agree,
            providers,
            domains,
            nameservers,
        )
        login = raftcluster.Login(user, ssh_port, identity, known_hosts)
        how = {"login": login, "realm": realm, "directory": data_directory()}
        return command(*args, wanted=wanted, how=how, **rest)

    return options(
        click.argument("hosts", nargs=-1, shell_complete=_complete_host),
        click.option(
            "--from",
            "files",
            type=click.File("rb"),
            multiple=True,
            help="File with one or more hosts per line, or a sheet with the column `host`, and optionally "
            "`cluster port` and `user`; - is standard input. Repeatable.",
        ),
        click.option("--autodetect", is_flag=True, help="Add the hosts that `discover` finds, after confirmation."),
        click.option("--yes", is_flag=True, help="Do not ask for confirmation of discovered hosts."),
        source_options,
        click.option("--user", default="", help="Account to log in to.", show_default="ssh's"),
        click.option(
            "--ssh-port", type=click.IntRange(1, 65_535), help="Port of the SSH servers.", show_default="ssh's"
        ),
        click.option(
            "--identity",
            type=click.Path(path_type=Path, exists=True, dir_okay=False),
            help="Private key file to log in with.",
            show_default="those of ssh and its agent",
        ),
        click.option(
            "--known-hosts",
            type=click.Path(path_type=Path),
            help="File of trusted host keys, used instead of the default ones.",
            show_default="the user's and the system's",
        ),
        click.option(
            "--realm",
            help="Trust realm (Kerberos realm) to assume for hosts that are not enrolled in one.",
            show_default="standalone",
        ),
    )(collected)  # type: ignore[return-value]


@click.command(cls=Command)
@source_options
@click.option("--no-reach", is_flag=True, help="Do not test whether the hosts can be reached.")
def discover(
    providers: tuple[str, ...], domains: tuple[str, ...], nameservers: tuple[str, ...], no_reach: bool
) -> None:
    """List hosts that could become nodes.

    Looks for failover cluster members, VRRP peers, and the targets of MX and SRV records. Hosts that were removed from
    the failover cluster are marked as past members. Changes nothing.
    """
    found = raftcluster.discover(providers=providers, domains=domains, nameservers=nameservers, tried=not no_reach)
    output.result(found.as_dict(), lambda _: _show_survey(found))


@click.command(cls=Command)
@host_options
def inspect(wanted: raftcluster.Wanted, how: dict[str, Any]) -> None:
    """Show the addresses, realms and clocks of HOSTS.

    Also lists any problems that would prevent them from joining. Changes nothing.

    Specify each host as HOST, HOST:PORT or USER@HOST:PORT, or use - to read hosts from standard input. The exit code is
    16 if there are problems.
    """
    checked = raftcluster.browse(wanted, **how)
    output.result(checked.as_dict(), lambda _: _show_checked(checked))
    if checked.error is not None:
        fail(checked.error)


@click.command(cls=Command)
@host_options
def preflight(wanted: raftcluster.Wanted, how: dict[str, Any]) -> None:
    """Check whether HOSTS can become nodes.

    Checks names, SSH, privileges, tools, disk, clock and firewall. Also checks that all hosts can reach each other on
    the cluster port, for which each host listens on it briefly. Changes nothing.

    Prints one result per host and check, and a remedy for each failure. The exit code is 16 if a check fails.
    A host that has other members fails, so check those with `status`. A standalone node passes.
    """
    report = raftcluster.examine(wanted, **how)
    output.result(report.as_dict(), lambda _: _show_report(report))
    if report.error is not None:
        fail(report.error)


def _show_report(report: raftcluster.Report) -> None:
    rows = [[each.host, each.check, each.outcome, each.said] for each in report.rows]
    output.table(("host", "check", "outcome", "found"), rows)
    for each in report.failed:
        output.echo(f"\n{each.host}: {each.check}: {output.text(each.said)}\n    {output.text(each.remedy)}")


def _show_survey(found: raftcluster.Survey) -> None:
    rows = [
        [
            each.name,
            each.addresses,
            each.port,
            "this host" if each.here else each.state,
            each.ssh,
            each.cluster,
            each.provenance,
        ]
        for each in found.candidates
    ]
    output.table(("name", "addresses", "port", "state", "ssh", "cluster port", "found by"), rows)
    _show_remarks(found.remarks, found.candidates)


def _show_checked(checked: raftcluster.Checked) -> None:
    rows = [
        [each.name, each.candidate.addresses, each.candidate.port, each.realm, each.clock_off, each.problems or "none"]
        for each in checked.hosts
    ]
    output.table(("name", "addresses", "port", "realm", "clock off (s)", "problems"), rows)
    _show_remarks(checked.remarks, [each.candidate for each in checked.hosts])
    for name, why in checked.left_out:
        progress(f"{name}: left out, {why}")


def _show_remarks(remarks: Mapping[str, Sequence[str]], candidates: Iterable[Any]) -> None:
    """Print the providers' remarks, and any conflicting information about the candidates, to standard error."""
    conflicts = {each.name: each.conflicts for each in candidates}
    for name, texts in [*remarks.items(), *conflicts.items()]:
        for text in texts if name != _FILES else ():
            progress(f"{name}: {output.text(text)}")


def _is_confirmed(found: raftcluster.Survey) -> bool:
    """Ask the user whether to use the discovered hosts.

    Returns True without asking if there are no hosts to use. Otherwise, returns False if there is no terminal.
    """
    if not output.is_json():
        _show_survey(found)
    if not found.wanted:
        return True
    names = ", ".join(each.name for each in found.wanted)
    if not sys.stdin.isatty():
        progress(f"no hosts were selected; to use {names}, add --yes")
        return False
    return click.confirm(f"Use {names}?", err=True)


def _host_list(file: IO[bytes]) -> tuple[str, str]:
    """Return the text and the name of a file that lists hosts."""
    name = getattr(file, "name", "<stdin>")
    return to_text(read_limited(file, HOST_LIST_BYTES, "give host names"), name, "replace"), name
