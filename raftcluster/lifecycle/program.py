"""The application that runs a node, and the choice of the node's extensions: those for mail, and its own."""

import re
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Final, NamedTuple

from raftcluster.errors import Rejected
from raftcluster.events.catalogue import CATALOGUE, SEVERITIES
from raftcluster.extension import AuditTrail, Call, EventKind, Extension, GatedMachine, RecordedFiles
from raftcluster.internal.arguments import check_not_async, invalid
from raftcluster.lifecycle.machine_set import MachineSet
from raftcluster.machine import StateMachine
from raftcluster.migration import Migration
from raftcluster.storage.directory import CORE_FOLDERS

LoadMail = Callable[[], Sequence[Extension]]
"""A factory for the mail extensions. The library does not import them, so `raftcluster.assembly` injects this."""

GivenExtensions = Sequence[Extension | Callable[[], Extension]]
"""An application's own extensions. Each is an instance, or a class or function that creates one."""

_FOLDER: Final = re.compile(r"[a-z][a-z0-9_-]*")
_RESERVED_NAMES: Final = tuple(sorted([*CORE_FOLDERS, "genesis"]))
_CORE_TRAILS: Final = ("cluster", "config")
_LISTS: Final[dict[str, type]] = {
    "machines": object,
    "calls": Call,
    "folders": str,
    "recorded_files": RecordedFiles,
    "audit_trails": AuditTrail,
    "event_kinds": EventKind,
    "cluster_alarms": str,
}
"""The attributes of an extension that are lists, each with the class of its items."""
_HOOKS: Final = [name for name, value in vars(Extension).items() if callable(value) and not name.startswith("_")]


class Application(NamedTuple):
    """The code that runs a node. The public functions bundle their arguments into this, and pass it on."""

    load_mail: LoadMail
    machines: Sequence[StateMachine | Migration] = ()
    extensions: GivenExtensions = ()
    features: Sequence[str] | None = None

    def choose_extensions(self, has_mail: bool) -> list[Extension]:
        """Return a node's extensions in the order in which they are opened. Raises `Rejected` if one is invalid."""
        if not isinstance(self.extensions, Iterable):
            raise invalid("extensions", self.extensions, "give a list of extensions")
        chosen = [*(self.load_mail() if has_mail else ()), *map(_instance, self.extensions)]
        _check_unique("name", [each.name for each in chosen])
        _check_unique("folder", [*_RESERVED_NAMES, *(folder for each in chosen for folder in each.folders)])
        _check_unique("audit trail", [*_CORE_TRAILS, *(trail.name for each in chosen for trail in each.audit_trails)])
        _check_unique("recorded files", [kind.name for each in chosen for kind in each.recorded_files])
        _check_unique("event", [*CATALOGUE, *(kind.name for each in chosen for kind in each.event_kinds)])
        return chosen

    def load(self, has_mail: bool) -> tuple[list[Extension], MachineSet]:
        """Return the extensions, and all state machines, with which the data of a stopped node is read."""
        chosen = self.choose_extensions(has_mail)
        return chosen, MachineSet(self.machines, chosen)


def _instance(given: object) -> Extension:
    extension = given() if callable(given) and not isinstance(given, Extension) else given
    if not isinstance(extension, Extension):
        raise invalid("extensions", [given], "derive each from raftcluster.extension.Extension")
    if not isinstance(getattr(extension, "name", None), str):
        raise invalid("extensions", [given], f'give {type(extension).__name__} a name: name = "mine"')
    _check_lists(extension)
    _check_machines(extension)
    for hook in _HOOKS:
        check_not_async(f"{extension.name}.{hook}", getattr(extension, hook))
    for kind in extension.event_kinds:
        if kind.severity not in SEVERITIES:
            raise invalid("severity", kind.severity, f"give the event {kind.name} one of {', '.join(SEVERITIES)}")
    if not all(map(_FOLDER.fullmatch, extension.folders)):
        raise invalid("folders", extension.folders, "give a list of names with lowercase letters, digits, _ and -")
    return extension


def _check_lists(extension: Extension) -> None:
    """Raise `Rejected` unless each attribute in `_LISTS` is a collection of items of the right class.

    A generator is rejected too, because it would be empty when read a second time.
    """
    for attribute, kind in _LISTS.items():
        items = getattr(extension, attribute)
        is_list = isinstance(items, Iterable) and not isinstance(items, str | Iterator)
        if not is_list or not all(isinstance(each, kind) for each in items):
            wanted = "state machines" if kind is object else f"instances of {kind.__name__}"
            raise invalid(attribute, items, f"give the extension {extension.name} a list of {wanted}")


def _check_machines(extension: Extension) -> None:
    """Raise `Rejected` if an audit trail names a machine that the extension lacks.

    Also reject a `GatedMachine` inside a `Migration`, where it would not get its feature gate.
    """
    names = {getattr(each, "name", None) for each in extension.machines}
    for trail in extension.audit_trails:
        if trail.machine not in names:
            text = f"the extension {extension.name} has no state machine {trail.machine} for its audit trail"
            raise Rejected(text, subject=trail.machine, remedy="name one of its machines")
    for each in extension.machines:
        versions: list[object] = [each.old, each.new] if isinstance(each, Migration) else []
        if any(isinstance(version, GatedMachine) for version in versions):
            text = f"the extension {extension.name} has the GatedMachine {each.name} in a Migration"
            raise Rejected(text, subject=each.name, remedy="change it by features, or use a replicated object")


def _check_unique(what: str, names: Sequence[str]) -> None:
    for name in names:
        if names.count(name) > 1:
            raise Rejected(f"an extension has the {what} {name!a}, which is taken", subject=name, remedy="rename yours")
