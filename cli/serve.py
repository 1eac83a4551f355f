"""`raftcluster serve`: runs a node in the foreground, with its policy server and its sockets."""

import logging
import os
import platform
import signal
import sys
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click
from click.core import ParameterSource

import raftcluster
from raftcluster.assembly import defaults
from raftcluster.cli import entry, output
from raftcluster.cli.app import app_option, load_app
from raftcluster.cli.common import (
    Address,
    Duration,
    PlainCommand,
    Size,
    VariableOption,
    data_directory,
    print_error,
    progress,
    with_directory,
)
from raftcluster.cli.log_writer import logging_to_stderr
from raftcluster.errors import RaftclusterError, Rejected
from raftcluster.internal.system import hash_seed
from raftcluster.internal.system.directory_owner import refuse_foreign_links
from raftcluster.internal.system.standard_streams import fill_closed_streams
from raftcluster.internal.system.variables import without_comment

if TYPE_CHECKING:
    from raftcluster.assembly.service import DedicatedService
    from raftcluster.assembly.supervisor import ServeSupervisor

log = logging.getLogger("raftcluster.service")

WEB = "127.0.0.1:9778"
_LISTEN = "0.0.0.0:9777"
LEVELS = ("debug", "info", "warning", "error")
_SECTIONS = {
    "Common options": "--policy --web --alarm-command --app",
    "Mail": "--files --quarantine --release --quarantine-size --deadline --nameserver",
    "Access for other users and programs": "--workers --workers-group --read-group --change-group",
    "Forming a cluster": "--name --standalone --peers --observers --secret-file --node --marks --no-mail",
}
"""The options listed under each heading of `--help`. The remaining options follow under "Other options"."""
_DETAILS = """\
An option overrides its variable, and an empty variable counts as unset. The variable of a flag takes yes or no. A
misspelled variable raises the alarm `variables`.

At startup, the node prints the line for Postfix's main.cf, unless the cluster was created without mail. Before it
stops, it hands over the leadership if it is the leader. If it is one of two voters, it also gives up its vote until it
is back.
"""
_option = partial(click.option, cls=VariableOption)


class _Serve(PlainCommand):
    """A command that groups its options into help sections, and also reads each from an environment variable.

    For example, --log-level is read from RAFTCLUSTER_LOG_LEVEL.
    """

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        for option in self.params:
            assert isinstance(option, click.Option)
            option.envvar = f"RAFTCLUSTER_{option.name}".upper()
            option.show_envvar = True

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Strip a trailing comment in RAFTCLUSTER_OPTIONS, which the systemd unit appends to the command line."""
        value = os.environ.get("RAFTCLUSTER_OPTIONS", "")
        words = value.split()
        # A # that is not followed by a space may be the start of an option's value.
        if "# " in value and args[-len(words) :] == words:
            args = args[: -len(words)] + without_comment(value).split()
        with _recording_failure(ctx):
            return super().parse_args(ctx, args)

    def invoke(self, ctx: click.Context) -> Any:
        with _recording_failure(ctx):
            return super().invoke(ctx)

    def format_options(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """Write the list of options, grouped by section."""
        rows = {each.opts[0]: row for each in self.get_params(ctx) if (row := each.get_help_record(ctx))}
        for title, flags in _SECTIONS.items():
            with formatter.section(title):
                formatter.write_dl([rows.pop(flag) for flag in flags.split()])
        with formatter.section("Other options"):
            formatter.write_dl(list(rows.values()))


@contextmanager
def _recording_failure(ctx: click.Context) -> Iterator[None]:
    """Record an error raised in the block, so that `raftcluster status` can show why the node failed to start.

    This also covers errors that occur before a `Service` exists, such as an invalid environment variable. A usage error
    in a manually typed command is not recorded.
    """
    try:
        yield
    except click.exceptions.Exit:  # raised by --help
        raise
    except Exception as error:
        from raftcluster.lifecycle.last_failure import note_failure  # Slow: imports parts of a node.

        reason = error
        if isinstance(error, click.UsageError):
            if _is_mistyped_command(error):
                raise
            reason = Rejected(error.format_message(), remedy="correct that option, or its variable")
        if ctx.obj is not None:  # The top-level group sets this to the data directory.
            note_failure(ctx.obj, reason)
        raise


def _is_mistyped_command(error: click.UsageError) -> bool:
    """Return whether a usage error comes from a manually typed command, rather than from the service or a variable.

    Such an error is not worth recording, because it does not suggest that the next start will fail.
    """
    is_service = "NOTIFY_SOCKET" in os.environ or "RAFTCLUSTER_OPTIONS" in os.environ
    option = error.param if isinstance(error, click.BadParameter) else None
    is_from_variable = option is not None and str(option.envvar) in os.environ
    return not is_service and not is_from_variable


@click.command(cls=_Serve, epilog=_DETAILS)
@app_option
@_option(
    "--policy",
    default=defaults.POLICY_ADDRESS,
    show_default=True,
    help="Address of the policy server for Postfix: inet:HOST:PORT, unix:/PATH, or none.",
)
@_option(
    "--deadline",
    type=Duration(),
    default=f"{defaults.POLICY_SECONDS:g}s",
    show_default=True,
    help="Time limit for answering Postfix.",
)
@_option(
    "--workers",
    type=click.Path(),
    help="Path of the socket for worker programs.",
    show_default="workers.sock in the data directory",
)
@_option("--workers-group", help="Group that may use the worker socket, in addition to the node's user and root.")
@_option("--read-group", help="Group that may read the status.")
@_option("--change-group", help="Group that may also change the configuration and the greylist.")
@click.option(  # The shell that runs the command handles comments itself.
    "--alarm-command",
    help="Shell command that one member runs when an alarm is raised or cleared. It gets the text on standard input.",
)
@_option(
    "--web",
    type=Address(),
    is_flag=False,
    flag_value=WEB,
    metavar="[HOST:PORT]",
    help=f"Serve the status page, /metrics, /live and /ready over HTTPS; without an address at {WEB}.",
)
@_option(
    "--files",
    type=click.Path(),
    metavar="DIR",
    help="Folder to which the node writes the shared tables; see `raftcluster files`.",
)
@_option(
    "--quarantine",
    type=Address(),
    help="Run the quarantine, and accept the mail to hold from Postfix by LMTP at this loopback address.",
)
@_option(
    "--release",
    type=Address(),
    default=defaults.RELEASE_ADDRESS,
    show_default=True,
    help="SMTP server to which released mail is handed. It must not filter the mail again.",
)
@_option(
    "--quarantine-size",
    type=Size(),
    default=f"{defaults.QUARANTINE_BYTES >> 30}G",
    show_default=True,
    help="Disk space that held mail may use on this host.",
)
@_option("--name", help="With --standalone or --peers: name of the cluster.")
@_option(
    "--standalone",
    is_flag=True,
    help="Create a cluster of one if the data directory is empty, and go back to one after a removal. Listen at "
    f"--listen ({_LISTEN}) only while other hosts need that.",
)
@_option(
    "--peers",
    help="Comma-separated list of all voters, each as [NAME=]HOST[:PORT]. Give every host the same list. A host "
    "with an empty data directory creates the cluster, or joins it.",
)
@_option(
    "--observers",
    help="Additional hosts that join as observers, in the format of --peers. Give every host the same list.",
)
@_option(
    "--secret-file",
    metavar="FILE",
    help="With --peers: file with the secret that all hosts share (at least 32 random bytes).",
)
@_option("--node", help="This host's name, for --standalone, or if the node cannot find its entry in --peers.")
@_option(
    "--marks",
    type=click.Path(),
    metavar="DIR",
    help="Folder for the file that records that this host was a member. Choose one on another volume than the data.",
    show_default="beside the data directory with --peers or --standalone, otherwise none",
)
@_option("--no-firewall", is_flag=True, help="Leave the node's port open to all hosts. The node remembers it.")
@_option("--firewall", is_flag=True, help="Undo --no-firewall, and admit only members to the node's port.")
@_option("--no-mail", is_flag=True, help="Form a cluster without mail, as `init --no-mail` does.")
@_option("--listen", type=Address(), help="Change the address to listen on for other nodes. The node remembers it.")
@_option(
    "--advertise", type=Address(), help="Change the address at which other nodes reach this one. The node informs them."
)
@_option(
    "--arbiter/--no-arbiter",
    default=None,
    help="Make this node an arbiter, which votes but answers no mail, or an ordinary node again.",
)
@_option(
    "--give-up-vote/--keep-vote",
    default=defaults.GIVE_UP_VOTE,
    show_default=True,
    help="If there are two voters, give up the vote before stopping, so that the other host can work alone.",
)
@_option(
    "--nameserver",
    "nameservers",
    multiple=True,
    help="Name server for SPF and DNSBLs: ADDRESS[:PORT], system or none.",
    show_default="system",
)
@_option(
    "--log-level",
    type=click.Choice(LEVELS, case_sensitive=False),
    default="info",
    show_default=True,
    help="Lowest level to log.",
)
def serve(
    app: str | None,
    policy: str,
    listen: tuple[str, int] | None,
    advertise: tuple[str, int] | None,
    nameservers: tuple[str, ...],
    log_level: str,
    no_mail: bool,
    firewall: bool,
    no_firewall: bool,
    standalone: bool,
    **settings: Any,
) -> None:
    """Run this node until SIGTERM or SIGINT. Logs to standard error, and ignores SIGHUP.

    Most hosts need no options. Each option has an environment variable, which the systemd service reads from
    /etc/default/raftcluster.
    """
    wants_firewall = _wants_firewall(firewall, no_firewall)
    click.get_current_context().with_resource(logging_to_stderr(log_level))
    directory = data_directory()
    fill_closed_streams()
    refuse_foreign_links(directory)
    if standalone:
        settings["standalone"] = _standalone(settings, listen, advertise, mail=not no_mail, firewall=wants_firewall)
    else:
        settings["roster"] = _roster(settings, listen, mail=not no_mail, firewall=wants_firewall is not False)
        settings |= {"listen": listen, "advertise": advertise, "firewall": wants_firewall}
    if no_mail and settings.get("roster") is None:
        raftcluster.existing_node(directory, mail=False)  # --no-mail cannot remove mail from a cluster.
    if settings["workers"] is None:  # `Service` has the default, and would take None for "no socket".
        del settings["workers"]
    settings |= {"policy": None if policy == "none" else policy, "nameservers": nameservers or None}
    settings |= {"may_restart": True, "notify": True}
    if app is not None and _needs_child(app):
        _supervise(directory, app, settings)
        return
    settings |= prepare_process(directory, app, is_serve=True)
    from raftcluster.assembly.service import DedicatedService  # A supervisor loads no node.

    service = DedicatedService(directory, **settings)
    _handle_signals(service.stop)
    if service.form():
        _run(service)


def _needs_child(app: str) -> bool:
    """Return whether the application needs a process with another hash seed, and can be loaded there."""
    has_seed = hash_seed.of_operator() is not None and not sys.flags.ignore_environment
    return not has_seed and entry.runs_only_serve and not app.startswith("__main__:")


def _supervise(directory: Path, app: str, settings: Mapping[str, Any]) -> None:
    """Run the node in a child process, and end as the node does."""
    from raftcluster.assembly.supervisor import ServeSupervisor

    supervisor = ServeSupervisor(directory, app=app, **settings)
    _handle_signals(supervisor.stop)
    try:
        _run(supervisor)
    except RaftclusterError as error:  # The child has recorded it, with details that do not reach this process.
        if code := supervisor.exit_code(error):
            for note in getattr(error, "__notes__", ()):
                progress(note)
            error.remedy = with_directory(error.remedy)
            print_error(error)
        click.get_current_context().exit(code)


def _handle_signals(stop: Callable[[], None]) -> None:
    """Replace the handlers from `entry`, which exit at once. Nothing before this may need an orderly stop."""
    for number in (signal.SIGTERM, signal.SIGINT):
        signal.signal(number, lambda *_: stop())
    signal.signal(signal.SIGHUP, lambda *_: log.info("SIGHUP is ignored: changes take effect without a reload"))


def _run(service: DedicatedService | ServeSupervisor) -> None:
    with service:
        if line := service.postfix_line:
            output.echo(f"for Postfix's smtpd_recipient_restrictions, after the permits for your own clients:\n{line}")
        service.wait()


def prepare_process(directory: Path, app: str | None, *, is_serve: bool) -> dict[str, Any]:
    """Prepare a process that runs nothing but the node in `directory`, and return `app` as arguments of `Service`.

    Logging must be configured already. With `is_serve`, the node reports mistakes in the variables of that command.
    """
    fill_closed_streams()  # The application's modules may open files.
    if not logging.root.isEnabledFor(logging.DEBUG):
        # Tornado logs every handshake that a browser aborts over an unknown certificate.
        logging.getLogger("tornado.general").setLevel(logging.ERROR)
    logging.getLogger("mail.log").setLevel(logging.WARNING)  # aiosmtpd logs each line of each message.
    refuse_foreign_links(directory)
    settings = {}
    if app is not None:  # Unlike other commands, `serve` does not fall back to the service's settings file.
        from raftcluster.lifecycle.app_module import load_sources_like_pyc

        load_sources_like_pyc()
        settings = load_app(app)
    if is_serve:
        _report_mistaken_variables(settings)
    return settings


def _wants_firewall(firewall: bool, no_firewall: bool) -> bool | None:
    """Return whether the firewall should be on, or None to keep the node's stored setting."""
    source_of = click.get_current_context().get_parameter_source
    for source in (ParameterSource.COMMANDLINE, ParameterSource.ENVIRONMENT):
        choices = set()
        if source_of("firewall") == source:
            choices.add(firewall)
        if source_of("no_firewall") == source:
            choices.add(not no_firewall)
        if len(choices) == 1:
            return choices.pop()
        if choices and firewall:  # If both say no, the node starts and raises the alarm `variables`.
            raise click.UsageError("give --firewall (RAFTCLUSTER_FIREWALL) or --no-firewall (RAFTCLUSTER_NO_FIREWALL)")
    return None


def _report_mistaken_variables(settings: dict[str, Any]) -> None:
    """Log any mistakes in the environment variables, and add an extension to `settings` to raise them as an alarm."""
    # Imported late: extensions load parts of a node, which would slow down the other commands.
    from raftcluster.cli.variables import VariablesAlarm, find_mistakes

    if findings := find_mistakes(os.environ, [str(each.name) for each in serve.params]):
        settings["extensions"] = [*settings.get("extensions", ()), VariablesAlarm(findings)]
        for finding in findings:
            log.warning("%s", finding)


def _standalone(
    settings: dict[str, Any],
    listen: tuple[str, int] | None,
    advertise: tuple[str, int] | None,
    *,
    mail: bool,
    firewall: bool | None,
) -> raftcluster.Standalone:
    """Remove the options for forming a cluster from `settings`, and return their `Standalone`."""
    name, node, *of_roster = map(settings.pop, ("name", "node", "peers", "observers", "secret_file"))
    if not name or any(of_roster):
        raise click.UsageError("--standalone needs --name (RAFTCLUSTER_NAME), and cannot be combined with --peers")
    return raftcluster.Standalone(
        cluster=name,
        node=node or platform.node(),
        listen=listen or _LISTEN,
        advertise=advertise,
        mail=mail,
        firewall=firewall,
    )


def _roster(
    settings: dict[str, Any], listen: tuple[str, int] | None, *, mail: bool, firewall: bool
) -> raftcluster.Roster | None:
    """Remove the roster options from `settings`, and return their `Roster`.

    Returns None if none of --name, --peers, --observers and --secret-file was given.
    """
    given = {name: settings.pop(name) for name in ("name", "peers", "secret_file")}
    observers = settings.pop("observers") or ()
    node = settings.pop("node")
    missing = [f"--{name.replace('_', '-')} (RAFTCLUSTER_{name.upper()})" for name in given if not given[name]]
    if len(missing) == len(given) and not observers:
        return None
    if missing:
        raise click.UsageError(f"forming a cluster also needs {' and '.join(missing)}")
    return raftcluster.Roster.read(**given, node=node, listen=listen, firewall=firewall, mail=mail, observers=observers)
