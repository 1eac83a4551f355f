"""The `--app MODULE:NAME` option, which loads an application's state machines and extensions."""

import os
import shlex
import sys
import traceback
from contextlib import redirect_stdout
from typing import Any

import click

from raftcluster.cli.common import VariableOption, data_directory, progress
from raftcluster.errors import RaftclusterError, Rejected
from raftcluster.internal.system.launcher import Launcher

app_option = click.option(
    "--app",
    cls=VariableOption,
    metavar="MODULE:NAME",
    envvar="RAFTCLUSTER_APP",
    show_envvar=True,
    help="Load your program's replicated classes and extensions. MODULE is an installed module or a .py file.",
)


def load_app(app: str | None, *keys: str) -> dict[str, Any]:
    """Import the object that `--app` names, and return it as keyword arguments for the library.

    If `app` is None and the command operates on the systemd service's data directory, the application configured for
    that service is imported instead.

    Args:
        app: The value of the option.
        keys: The names of the arguments to return. By default, everything that the application provides is returned.

    Raises:
        Rejected: The module cannot be imported, or has nothing usable under that name.
    """
    if app is None:
        return _load_service_app(keys)
    from raftcluster.lifecycle.app import app_arguments  # A command without --app starts faster without it.

    try:
        with redirect_stdout(sys.stderr):  # Keep the module's prints out of --json output.
            arguments = app_arguments(app)
    except Rejected as error:
        if isinstance(error.__cause__, Exception):
            progress("".join(traceback.format_exception(error.__cause__)).rstrip())
        raise
    return {key: value for key, value in arguments.items() if not keys or key in keys}


def how_to_start(app: str | None) -> str:
    """Return instructions for starting the node in the data directory given by -C."""
    return Launcher.find(data_directory(), app=app or "").how_to("start")


def as_typed(app: str | None) -> str:
    """Return " --app VALUE" for appending to a command line, or "" if the option was not given."""
    return "" if app is None else f" --app {shlex.quote(app)}"


def _load_service_app(keys: tuple[str, ...]) -> dict[str, Any]:
    # Most commands start faster without these.
    from raftcluster.lifecycle.app_module import is_path
    from raftcluster.lifecycle.service_file import service_setting

    app = service_setting(data_directory(), "app")
    if not app:
        return {}
    if is_path(app.rpartition(":")[0]):
        app = os.path.join(os.sep, app)  # The service's working directory is /, not ours.
    try:
        return load_app(app, *keys)
    except (RaftclusterError, OSError, ValueError) as error:
        # The service may run with different permissions or a different PYTHONPATH. A command that needs the classes
        # will report that they are missing.
        progress(f"warning: continuing without the service's program {app!r}: {error}")
        return {}
