"""The name of an application, MODULE:NAME, which is the argument `app` of the library and the option `--app`.

NAME refers to a dict with the application's arguments for `Node.open` or, as a shorthand, to a class or a list of
classes. `app_module` locates and imports MODULE.
"""

__lazy_modules__ = ["raftcluster.lifecycle.app_module"]

import difflib
import inspect
from collections.abc import Callable, Iterable, Mapping
from functools import wraps
from types import ModuleType
from typing import Any, Final, cast

from raftcluster.errors import Rejected
from raftcluster.extension import Extension
from raftcluster.internal.annotations import signature_of
from raftcluster.internal.arguments import invalid
from raftcluster.lifecycle.app_module import import_app_module
from raftcluster.machine import REQUIRED
from raftcluster.migration import Migration

KEYS: Final = ("machines", "extensions", "features", "product")
"""The arguments of `Node.open` that describe an application, and are therefore the same on all of its hosts."""

_FORMS: Final = (
    "name a replicated class, an extension, a list of these, "
    'or a dict such as {"machines": [Limits()], "product": "shop/1.0"}'
)


def expands_app[**P, T](function: Callable[P, T]) -> Callable[P, T]:
    """Replace the argument `app` of each call with those of the application's arguments that `function` accepts.

    The function itself therefore never sees an `app`. A `product` or `features` that the caller gives overrides the
    application's, whereas the caller's `machines` and `extensions` are added.
    """
    parameters = signature_of(function).parameters
    accepts_all = any(each.kind is each.VAR_KEYWORD for each in parameters.values())
    keys = [key for key in KEYS if accepts_all or key in parameters]

    @wraps(function)
    def expanding(*arguments: P.args, **named: P.kwargs) -> T:
        given = cast("dict[str, Any]", named)
        if (app := given.pop("app", None)) is not None:
            for key, value in app_arguments(app).items():
                if key in ("machines", "extensions") and isinstance(given.get(key), Iterable):
                    given[key] = [*value, *given[key]]
                elif key in keys:
                    given.setdefault(key, value)
        return function(*arguments, **named)

    return expanding


def app_arguments(app: str) -> dict[str, Any]:
    """Import the object that `app` names, and return it as a dict with any of `KEYS`.

    Raises:
        Rejected: The module cannot be imported, or has nothing usable under that name. If the application's code has
            raised an exception, that is the cause.
    """
    if not isinstance(app, str):
        raise invalid("app", app, 'give its name, as in "shop.cluster:app"')
    place, _, name = app.strip().rpartition(":")
    if not place or not name.isidentifier():
        remedy = "write it with a colon and without a call, as in shop.cluster:app or ./limits.py:Limits"
        raise _invalid(repr(app), "is not MODULE:NAME", remedy)
    named = _attribute(import_app_module(place), name)
    return _validate_app_dict(app, named) if isinstance(named, Mapping) else _split_by_kind(app, named)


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
    text = f"cannot load the app: the module {module.__name__} has no {name}"
    raise Rejected(text, subject="app", remedy=f"{origin}: {remedy}")


def _validate_app_dict(app: str, arguments: Mapping[Any, Any]) -> dict[str, Any]:
    """Validate the structure of an application's dict. The library validates its state machines and extensions."""
    for key in arguments:
        if key not in KEYS:
            remedy = f"its keys may be {', '.join(KEYS)}; the settings of a host are arguments of the service"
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
    return issubclass(found if inspect.isclass(found) else type(found), Extension)


def _instantiate(app: str, kind: type) -> object:
    try:
        return kind()
    except Exception as error:
        text = f"cannot load the app {app}: {kind.__name__}() raised {type(error).__name__}: {error}"
        raise Rejected(text, subject="app", remedy="create the instance in the module, and pass its name") from error


def _unusable_error(app: str, found: object) -> Rejected:
    if inspect.isfunction(found):
        remedy = f"functions are not called: write `app = {found.__name__}()` in the module, and name `app`"
        return _invalid(app, f"names the function {found.__name__}", remedy)
    what = f"the class {found.__name__}" if inspect.isclass(found) else f"an object of type {type(found).__name__}"
    return _invalid(app, f"names {what}, which is not a state machine or extension", _FORMS)


def _invalid(app: str, problem: str, remedy: str) -> Rejected:
    """Return the error for an `app` that names something unusable. `problem` continues the sentence "the app APP"."""
    return Rejected(f"the app {app} {problem}", subject="app", remedy=remedy)
