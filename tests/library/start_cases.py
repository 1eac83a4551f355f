"""What each call needs from its host, and how to make it. `test_start.py` checks that no call is missing here."""

import inspect
from operator import attrgetter
from types import SimpleNamespace
from typing import Any

import msgspec

from raftcluster import Worker
from tests.library.generated_calls import Jobs, Notes, Runs, is_closed_to_workers, usual_value
from tests.support.parts import method_or_internal


def _paths(table: str) -> list[str]:
    """Expand lines of the form `owner: method method`."""
    rows = (line.split(":") for line in table.strip().splitlines())
    return [f"{owner.strip()}.{name}".lstrip(".") for owner, names in rows for name in names.split()]


NEEDS_NOTHING = _paths("""
    : about events overview status
    backups: cancel status
    config.local: delete get keys set
    files: hosts
    greylist: exemptions
    greylist.correspondents: submit
    maillog: flush read status write
    members: features list log outdated preferred
    tokens: list
""")
"""Calls about the host itself, which include its view of the membership."""
NEEDS_DATA = _paths("""
    : audit
    certs: show
    config: at diff effective entry get history keys log reports revision revision_at schemas verify watch
    files: get log read stored
    greylist: explain renew_exemptions settings settings_history settings_revision stats
    greylist.lists: changes files part revision show test
    greylist.records: acts header page show
    local_notes: get
    members: facts get
    notifications: last
    quarantine: new_id settings usage
    teardown: progress
""")
NEEDS_QUORUM = _paths("""
    config: delete register rollback set transact unregister
    files: put remove rollback
    greylist: configure
    greylist.correspondents: add
    greylist.lists: add add_all drop put_file put_part remove
    greylist.records: forget put put_clients
    jobs: get put
    lease: list
    notes: get set
    notes.table: watch
    notifications: acknowledge advance cursor forget list publish seek
    quarantine: capture configure discard discard_many release settings_after
    quarantine: describe headers is_malware list search select show
    runs: add
""")
"""Changes, linearizable reads, and lookups of a message that the node does not know."""
CHECKS = _paths("greylist: check check_many submit submit_many")
WAITS = _paths("""
    : lease on_apply on_leader
    config: apply watch
    jobs: get
    notifications: subscribe
""")

LEFT_OUT = {
    "A method with a case makes this call.": _paths("""
        : call check has_result propose query stream submit submit_many
        changes: watch
        config: problem schema updates values
        greylist: count_undecided
        leaders: watch
        notifications: follow
        maillog: count_dropped
        objects: read watch
    """),
    "It reaches the cluster only through calls that have a case.": _paths("""
        config: load
        files: results
        greylist.correspondents: load
        greylist.lists: load
        greylist.records: export forgetting load
        quarantine: hold release_many upload
        status: metrics
    """),
    "It gives the command line the result of a call that has a case, page by page.": _paths("""
        config.pages: at diff keys log
        quarantine: search_forward
    """),
    "It is an operator's procedure, with preconditions and waits of its own.": _paths("""
        : backup bury destroy give_up_vote inventory logs transfer verify watch_status
        : desk_links revoke_web_tokens web_token withdraw_desk_link
        backups: schedule
        certs: abort export progress rotate verify wait
        logs: lines
        members: confirm_clock enable_feature invite is_following move prefer remove rename
        members: rename_product replace set_role
        quarantine: census copies export release_alone
        status: watch
        teardown: destroy_this_host plan
        tokens: revoke
        web: links revoke token withdraw
    """),
    "It opens, closes or connects the parts of a node or a worker.": _paths("""
        : close open report_article schemas wait_ready
        files: alarms
        greylist: decided decided_many preload
        quarantine: attach
    """),
}
"""The calls without a case, by reason."""

_OWNERS = """config config.local files greylist greylist.correspondents greylist.lists greylist.records lease maillog
    notifications quarantine""".split()


class Shop(msgspec.Struct):
    greeting: str = "hello"


_ARGUMENTS: dict[str, dict[str, Any]] = {
    "config.register": {"prefix": "shop", "model": Shop},
    "config.transact": {"conditions": [], "changes": [["set", "a/b", 1]]},
    "config.unregister": {"prefix": "shop"},
    **{f"files.{each}": {"name": "hosts.txt"} for each in ("get", "read", "remove")},
    "files.put": {"name": "hosts.txt", "content": "other\n"},
    "greylist.correspondents.add": {"mails": [("ben@example.org", "anna@example.net")]},
    "greylist.lists.add_all": {"entries": [{"effect": "allow", "kind": "client", "pattern": "203.0.113.1"}]},
    "greylist.records.forget": {"client": "192.0.2.7"},
    "members.get": {"name": "mx1"},
    "quarantine.discard_many": {"ids": ["1" * 32]},
    "quarantine.select": {"sender": "anna@example.net"},
}
"""Arguments for the calls that the usual values do not suit."""


def method_of(host: Any, path: str, prefix: str = "") -> Any:
    """Return a method of a node or a worker, or with the prefix "a" its asyncio form. Return None if there is none."""
    if isinstance(host, Worker) and is_closed_to_workers(path):
        return None
    handles = SimpleNamespace(
        jobs=Jobs(host), notes=Notes(host), runs=Runs(host), local_notes=Notes(host, consistency="local")
    )
    owner, _, name = path.rpartition(".")
    root = handles if path.split(".")[0] in vars(handles) else host
    try:
        return method_or_internal(attrgetter(owner)(root) if owner else root, prefix + name)
    except AttributeError:
        return None


def arguments_of(host: Any, path: str, deadline: float) -> dict[str, Any]:
    """Return valid arguments for a call, with which it waits no longer than `deadline` if it takes one."""
    method = method_of(host, path)
    function = method._method.function if hasattr(method, "_method") else method
    arguments = dict(_ARGUMENTS.get(path, {}))
    for name, each in inspect.signature(function).parameters.items():
        if name in ("deadline", "wait"):
            arguments[name] = deadline
        elif each.default is each.empty and each.kind is not each.VAR_KEYWORD and name not in ("self", *arguments):
            arguments[name] = usual_value(path, name)
    return arguments


def public_methods(host: Any) -> set[str]:
    """Return the paths of the blocking methods of a node or a worker."""
    owners = {"": host} | {f"{path}.": method_of(host, path) for path in _OWNERS}
    return {
        prefix + name
        for prefix, owner in owners.items()
        for name in dir(owner)
        if not name.startswith("_")
        and callable(getattr(owner, name, None))  # A worker lacks what only a node has.
        and not (name.startswith("a") and hasattr(owner, name[1:]))
    }
