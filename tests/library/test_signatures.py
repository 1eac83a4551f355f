"""Public signatures tell editors and type checkers all that they accept."""

import inspect
from annotationlib import Format
from collections.abc import Iterator
from typing import get_type_hints

import raftcluster
import raftcluster.testing
from raftcluster import Config, Leases, Notifications
from raftcluster.assembly.node import Node, NodeSettings
from raftcluster.assembly.remote_node import RemoteNode
from raftcluster.mail.files.api import SharedFiles
from raftcluster.mail.maillog.api import MailLog
from raftcluster.node.api import CoreNodeApi
from raftcluster.node.node import CoreNode
from raftcluster.server.service import CoreService
from raftcluster.types import Certs, Leaders, Members, ScheduledBackups, Teardown, Tokens


def public_parameters() -> Iterator[tuple[str, inspect.Parameter]]:
    """Yield each parameter of the package's functions and classes and of a node's APIs, with its function's name."""
    apis = [Config, Leases, Notifications, Leaders, Members, Tokens, Certs, ScheduledBackups, Teardown]
    apis += [CoreNodeApi, CoreNode, CoreService, RemoteNode, MailLog, SharedFiles]
    for owner in {*(getattr(raftcluster, name) for name in raftcluster.__all__), *apis}:
        members = vars(owner) if inspect.isclass(owner) else ()
        for each in [owner, *(getattr(owner, name) for name in members if name == "__init__" or name[0] != "_")]:
            if (inspect.isfunction(each) or inspect.ismethod(each)) and each.__module__.startswith("raftcluster"):
                name = each.__qualname__.removeprefix("Core").replace("NodeApi.", "Node.")
                signature = inspect.signature(each, annotation_format=Format.STRING)
                yield from ((name, one) for one in signature.parameters.values())


def test_public_annotations_can_be_read_at_run_time() -> None:
    """Python evaluates them for `inspect.signature`, so a type that only type checkers import needs quotes."""
    modules = (raftcluster, raftcluster.objects, raftcluster.testing, raftcluster.types)
    unreadable = set()
    for owner in (getattr(module, name) for module in modules for name in module.__all__):
        members = vars(owner).items() if inspect.isclass(owner) else ()
        public = [getattr(each, "fget", each) for name, each in members if name == "__init__" or name[0] != "_"]
        for each in (each for each in (owner, *public) if inspect.isclass(each) or inspect.isfunction(each)):
            try:
                inspect.get_annotations(each)
            except NameError:
                unreadable.add(each.__qualname__)
    assert unreadable == set()


def test_node_settings_and_node_constructor_have_the_same_type_hints() -> None:
    accepted = get_type_hints(Node.__init__)
    assert get_type_hints(NodeSettings) == {
        name: accepted[name] for name in accepted.keys() - {"path", "product", "return"}
    }


def test_no_public_function_takes_untyped_kwargs() -> None:
    found = {name: each.annotation for name, each in public_parameters() if each.kind is each.VAR_KEYWORD}
    assert found == {
        **{f"RemoteNode.{name}": "Value" for name in ("call", "acall", "stream", "astream")},  # Calls by name.
        "Node.open": "Unpack[NodeSettings]",
        "Service.__init__": "Unpack[NodeSettings]",
        "ServiceProcess.__init__": "Unpack[ProcessSettings]",
    }


RELEASED_DURATIONS = {
    "at_least": "Lease.__init__",
    "every": "RemoteNode.watch_status RemoteNode.awatch_status",
    "claim": "Quarantine.release",
    "patience": "Worker.__init__",
    "ready_seconds": "Node.open Service.__init__",
    "seconds": "Certs.wait Lease.wait_lost MailLog.flush Node.wait_ready",
    "term": "Lease.__init__",
    "timeout": "Client.__init__ Worker.__init__",
    "ttl": "Notifications.publish",
    "ttl_s": "Members.invite Members.replace",
    "wait": "Lease.__init__ Lease.aacquire Lease.acquire",
    "wait_s": "Members.move Members.remove Members.replace",
}
"""These stay for the programs that use them. The table does not grow."""
POINTS_IN_TIME = ("since", "until", "before", "moment")


def test_new_duration_parameters_are_named_deadline_or_lifetime() -> None:
    others = {
        f"{function}({each.name})"
        for function, each in public_parameters()
        if each.annotation in ("float", "float | None")
        and each.name not in ("deadline", "lifetime", *POINTS_IN_TIME)
        and function not in RELEASED_DURATIONS.get(each.name, "").split()
    }
    assert others == set()
