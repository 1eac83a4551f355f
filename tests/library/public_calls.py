"""Finds the public calls of a node, so that neither a test nor the benchmark of all calls can forget a new one."""

import inspect
from operator import attrgetter
from typing import Any

PARTS = """
    backups certs config config.local files greylist greylist.correspondents greylist.lists greylist.records leaders
    lease maillog members notifications quarantine teardown tokens
""".split()
TAKE_A_FUNCTION = {"on_apply", "quarantine.attach"}
"""The function must run in the node's process."""
RUN_THE_NODE = {
    *"open close give_up_vote backups.close leaders.close greylist.preload report_article".split(),
    *"files.alarms greylist.decided greylist.decided_many".split(),
    # Only the nodes of `testing.Cluster` have these.
    *"extension_machines has_reported is_reconciled kill linked_peers position recheck_links".split(),
}
"""Methods that are not calls to the cluster. The process that runs a node uses them to start, serve and stop it."""


def calls_of(node: Any) -> list[str]:
    """Return the paths of the node's public methods, without their asyncio versions."""
    found = []
    for part in ["", *PARTS]:
        owner = attrgetter(part)(node) if part else node
        names = {name for name in dir(owner) if name[0] != "_" and inspect.ismethod(getattr(owner, name))}
        names -= {f"a{name}" for name in names} | {"await_"}
        found += [f"{part}.{name}".lstrip(".") for name in sorted(names)]
    return [path for path in found if path not in TAKE_A_FUNCTION | RUN_THE_NODE]


def asyncio_version(handle: Any, path: str) -> Any:
    part, _, name = path.rpartition(".")
    return getattr(attrgetter(part)(handle) if part else handle, "await_" if name == "wait" else f"a{name}", None)
