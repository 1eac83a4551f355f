"""The `--app MODULE:NAME` option, which loads an application's state machines and extensions.

NAME refers to a dict with the application's arguments for `Node.open` or, as a shorthand, to a class or a list of
classes. `app_module` locates and imports MODULE.
"""

from __future__ import annotations

import difflib
import inspect
import os
import shlex
from collections.abc import Mapping
from types import ModuleType
from typing import Any, Final

import click

from raftcluster.cli.app_module import import_app_module, is_path
from raftcluster.cli.common import VariableOption, data_directory, progress
from raftcluster.errors import RaftclusterError, Rejected
from raftcluster.internal.system.launcher import Launcher
from raftcluster.machine import REQUIRED
from raftcluster.migration import Migration

KEYS: Final = ("machines", "extensions", "features", "product")
"""The arguments of `Node.open` that describe an application, and are therefore the same on all of its hosts."""

_FORMS: Final = (
    "name a replicated class, an extension, a list of these, "
    'or a dict such as {"machines": [Limits()], "product": "shop/1.0"}'
)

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
        keys: The subset of `KEYS` to return. By default, everything that the application provides is returned.

    Raises:
        Rejected: The module cannot be imported, or has nothing usable under that name.
    """
    if app is None:
        return _load_service_app(keys)
    place, _, name = app.strip().rpartition(":")
    if not place or not name.isidentifier():
        remedy = "write it with a colon and without a call, as in shop.cluster:app or ./limits.py:Limits"
        raise Rejected(f"--app {app!r} is not MODULE:NAME", subject="app", remedy=remedy)
    named = _attribute(import_app_module(place), name)
    arguments = _validate_app_dict(app, named) if isinstance(named, Mapping) else _split_by_kind(app, named)
    return {key: value for key, value in arguments.items() if key in (keys or KEYS)}


def how_to_start(app: str | None) -> str:
    """Return instructions for starting the node in the data directory given by -C."""
    return Launcher.find(data_directory(), app=app or "").how_to("start")


def as_typed(app: str | None) -> str:
    """Return " --app VALUE" for appending to a command line, or "" if the option was not given."""
    return "" if app is None else f" --app {shlex.quote(app)}"


def _load_service_app(keys: tuple[str, ...]) -> dict[str, Any]:
    from raftcluster.lifecycle.service_file import service_setting  # Most commands start faster without it.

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


def _attribute(module: ModuleType, name: str) -> object:
    if hasattr(module, name):
        return getattr(module, name)
    public = {key: value for key, value in vars(module).items() if not key.startswith("_")}
    classes = {key: value for key, value in public.items() if inspect.isclass(value)}
    own_classes = [key for key, kind in classes.items() if kind.__module__ == module.__name__ and _is_loadable(kind)]
    meant = difflib.get_close_matches(name, public, 1) or own_classes
    remedy = f"did you mean {' or '.join(meant)}?" if meant else f"at the top level of the module, {_FORMS}"
    # Name the file, because an installed module may have shadowed the user's module of the same name.
    origin = getattr(module, "__file__", None) or "no file"
    raise Rejected(f"--app: the module {module.__name__} ({origin}) has no {name}", subject="app", remedy=remedy)


def _validate_app_dict(app: str, arguments: Mapping[Any, Any]) -> dict[str, Any]:
    """Validate the structure of an application's dict. The library validates its state machines and extensions."""
    for key in arguments:
        if key not in KEYS:
            remedy = f"its keys may be {', '.join(KEYS)}; the settings of a host are options of `serve`"
            raise _invalid(app, f"has the key {key!r}", remedy)
    for key, value in arguments.items():
        if key == "product" and not isinstance(value, str):
            raise _invalid(app, f"has the product {value!r:.80}", 'give "name/version"')
        if key != "product" and not isinstance(value, list | tuple):
            raise _invalid(app, f"has {value!r:.80} as its {key}", "give a list")
    if not all(isinstance(each, str) for each in arguments.get("features", ())):
        raise _invalid(app, "has a feature that is not a string", "list the features' names")
    return dict(arguments)


def _split_by_kind(app: str, named: object) -> dict[str, Any]:
    """Split a class or instance, or a list of them, into the `machines` and `extensions` arguments."""
    machines = []
    extensions = []
    parts = named if isinstance(named, list | tuple) else [named]
    for part in parts:
        if not _is_loadable(part):
            raise _unusable_error(app, part)
        instance = _instantiate(app, part) if inspect.isclass(part) else part
        if _is_extension(instance):
            extensions.append(instance)
        else:
            machines.append(instance)
    return {"machines": machines, "extensions": extensions}


def _is_loadable(found: object) -> bool:
    """Return whether `found` is a state machine or an extension (class or instance), or a `Migration`."""
    is_machine = hasattr(found, "apply") if inspect.isclass(found) else all(hasattr(found, each) for each in REQUIRED)
    return is_machine or isinstance(found, Migration) or _is_extension(found)


def _is_extension(found: object) -> bool:
    from raftcluster.extension import Extension  # A command without --app starts faster without it.

    return issubclass(found if inspect.isclass(found) else type(found), Extension)


def _instantiate(app: str, kind: type) -> object:
    try:
        return kind()
    except Exception as error:
        text = f"--app {app}: {kind.__name__}() raised {type(error).__name__}: {error}"
        raise Rejected(text, subject="app", remedy="create the instance in the module, and pass its name") from error


def _unusable_error(app: str, found: object) -> Rejected:
    if inspect.isfunction(found):
        remedy = f"--app does not call functions: write `app = {found.__name__}()` in the module, and name `app`"
        return _invalid(app, f"names the function {found.__name__}", remedy)
    what = f"the class {found.__name__}" if inspect.isclass(found) else f"an object of type {type(found).__name__}"
    return _invalid(app, f"names {what}, which is not a state machine or extension", _FORMS)


def _invalid(app: str, problem: str, remedy: str) -> Rejected:
    """Return the error for an `app` that names something unusable. `problem` continues the sentence "--app APP"."""
    return Rejected(f"--app {app} {problem}", subject="app", remedy=remedy)
