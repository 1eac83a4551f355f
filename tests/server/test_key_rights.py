"""Access to the product's own keys needs the same permission through every call.

The cases are generated from the manual's table of keys, the table in `expected_rights`, and the parameters of the
calls that the node offers. The oracle does not ask whether a call was refused: it compares the stored keys before and
after, and looks for their values in the answer.
"""

import itertools
import os
import re
from collections.abc import Iterator
from contextlib import ExitStack, closing
from typing import Any, NamedTuple

import pytest

from raftcluster import Client, MissingPrivilege, RaftclusterError, Rejected, Worker
from raftcluster.codec import pack
from raftcluster.errors import TryAgain
from raftcluster.internal.annotations import signature_of
from raftcluster.internal.machines.feature_gate import GatedMachine
from raftcluster.lifecycle.backup.schedule import KEY as SCHEDULE
from raftcluster.mail.files import limits as file_limits
from raftcluster.mail.files.content import PREFIX as FILES
from raftcluster.mail.maillog.settings import PREFIX as MAIL_LOG
from raftcluster.server.call_server import offered_calls
from raftcluster.server.control_server import GroupServer
from raftcluster.server.web.desk_links import PREFIX as LINKS
from raftcluster.testing import Cluster
from raftcluster.transport import sockets
from tests.server.expected_rights import OTHER_USER, RIGHTS
from tests.support.checkout import ROOT
from tests.support.parts import backend_of

pytestmark = [pytest.mark.usefixtures("real_nodes"), pytest.mark.slow]

GROUPS_BY_CALL = {call: groups.split() for groups, calls in RIGHTS.items() for call in calls.split()}
ALL = {"read", "set", "delete"}
OWN, OWN_LOCAL = "program/limit", "local/program/limit"
DEDICATED_CALLS = {
    f"{FILES}virtual.table": {"read": "files.get", "set": "files.put", "delete": "files.remove"},
    f"{LINKS}abc": {"read": "web.links", "set": "web.token", "delete": "web.withdraw"},
    SCHEDULE.replace("backup-schedule", "other"): {
        "read": "backups.status",
        "set": "backups.schedule",
        "delete": "backups.cancel",
    },
    f"{MAIL_LOG}keep_days": {"read": "config.local.get"},
    OWN: {"read": "config.get", "set": "config.set", "delete": "config.delete"},
    OWN_LOCAL: {"read": "config.local.get", "set": "config.local.set", "delete": "config.local.delete"},
}
"""A key of each kind, and the call that is meant for each action on it."""
NEW = 7
_UNUSED_VALUES = itertools.count(100)
"""Numbers are valid for all of these keys. Each is used for one key only, so an answer that has it reveals that key."""
NAMING = {"key", "prefix", "conditions", "changes"}
"""The parameters by which a call of the configuration can name keys."""
UNRELATED = {"node", "default", "reason", "author", "deadline", "consistency", "limit", "before", "second"}
OF_TYPES = {"config.schema", "config.unregister", "config.values"}
WITHOUT_KEYS = {f"config.{name}" for name in ("revision", "revision_at", "verify", "schemas", "reports", "problem")}


def allowed(group: str, key: str) -> set[str]:
    return {action for action, call in DEDICATED_CALLS[key].items() if group in GROUPS_BY_CALL[call]}


@pytest.fixture(scope="module")
def cluster():
    with Cluster(1, replay=False) as running:
        yield running


@pytest.fixture
def clients(cluster, tmp_path, monkeypatch):
    """A client of each group that may use the configuration, whose user is neither root nor the node's."""
    monkeypatch.setattr(sockets, "peer_credentials", lambda transport: (os.getpid(), OTHER_USER, OTHER_USER))
    with ExitStack() as running:
        worker = running.enter_context(Worker(cluster.worker(0).path))
        server = running.enter_context(closing(GroupServer(cluster[0], tmp_path, "change", os.getgid())))
        server.start()
        yield {"workers": worker, "change": Client(server.path)}


class Target(NamedTuple):
    """A stored key, which may be an override."""

    node: Any
    key: str

    def put(self, value: int | None) -> int:
        """Set or delete it as the node's own user, and return the revision."""
        config = self.node.config.local if self.key.startswith("local/") else self.node.config
        if value != self.value():
            config.delete(self.key) if value is None else config.set(self.key, value)
        return self.node.config.revision()

    def value(self) -> int | None:
        return self.node.config.get(self.key) if not self.key.startswith("nodes/") else self._override()

    def _override(self) -> int | None:
        entry = self.node.config.entry(self.key)
        return entry and entry.value


def attempts(
    call: str, parameters: list[str], key: str, present: int, old: int, unset: int
) -> Iterator[dict[str, Any]]:
    """Yield arguments with which a call may reach a key that is `present`, and had another value or none before."""
    folders = [key[: found.end()] for found in re.finditer("/", key)]
    choices = {
        "key": [key],
        "prefix": [key, *folders, *(each[:-1] for each in folders), ""],
        "conditions": [[], [[key, "value", present]]],
        "changes": [[["set", key, NEW]], [["delete", key]], [["set", "program/flag", True]]],
        "value": [NEW],
        "revision": [old, unset],
        "first": [old],
        "since": [unset],
        "known": [None],
        "expect_revision": [None],
    }
    unknown = set(parameters) - choices.keys() - UNRELATED
    assert not unknown, f"say which values of {unknown} lead {call} to a key"
    names = [name for name in parameters if name in choices]
    for values in itertools.product(*(choices[name] for name in names)):
        arguments = dict(zip(names, values, strict=True))
        yield arguments
        if "node" in parameters and "key" in arguments and key.startswith("nodes/"):
            yield arguments | dict(zip(("node", "key"), key.split("/", 2)[1:], strict=True))


def answer(client, node, call, arguments: dict[str, Any]) -> Any:
    if not call.is_stream:
        return client.call(call.name, **arguments)
    with closing(client.stream(call.name, **arguments)) as items:
        if call.resumption is None:
            return list(items)
        # A watch never ends, so it is read up to a change that matches its prefix and that every client may see.
        prefix = arguments["prefix"]
        last = f"{prefix}z/z/z" if prefix != "nodes" else "nodes/z/z"
        revision = 0 if prefix.startswith("local/") else node.config.set(last, 0)
        try:
            return list(itertools.takewhile(lambda item: item["revision"] < revision, items)) if revision else []
        finally:
            if revision:
                node.config.delete(last)


def parameters_of(call, owner) -> list[str]:
    if call.api is not None:
        return list(signature_of(call.api).parameters)[1:]
    return [] if call.shortcut else list(signature_of(call.method(owner)).parameters)


def routes(node) -> dict[str, tuple[Any, list[str]]]:
    """Return the calls of the configuration that name keys, with their parameters. Types have a test of their own."""
    found = {}
    for name, (call, owner) in offered_calls(node).items():
        parameters = parameters_of(call, owner)
        if name.startswith("config.") and name not in WITHOUT_KEYS | OF_TYPES:
            assert NAMING & set(parameters), f"does {name} reach keys? Add its parameter, or add it to WITHOUT_KEYS"
            assert "read" not in GROUPS_BY_CALL[name], "the read group sees no value of the configuration"
            found[name] = (call, parameters)
    return found


def successful_routes(client, target: Target, group: str) -> dict[str, set[str]]:
    """Try every route to a key, and return those that have succeeded, by action."""
    node = target.node
    found: dict[str, set[str]] = {}
    unset = target.put(None)
    former, present = next(_UNUSED_VALUES), next(_UNUSED_VALUES)
    old = target.put(former)
    for name, (call, parameters) in routes(node).items():
        if group not in GROUPS_BY_CALL[name]:
            continue
        for arguments in attempts(name, parameters, target.key, present, old, unset):
            target.put(present)
            try:
                response = repr(answer(client, node, call, arguments))
            except MissingPrivilege, Rejected:
                response = ""
            has_compared = bool(response and arguments.get("conditions"))
            is_named = name.endswith(".keys") and target.key in response
            is_packed = any(repr(pack(value)) in response for value in (former, present))
            if (
                has_compared
                or is_named
                or is_packed
                or re.search(rf"(^|'value': |', )({former}|{present})\b", response)
            ):
                found.setdefault("read", set()).add(name)
            if target.value() != present:
                found.setdefault("delete" if target.value() is None else "set", set()).add(name)
    target.put(None)
    return found


@pytest.mark.parametrize("group", ["workers", "change"])
@pytest.mark.parametrize("key", DEDICATED_CALLS)
def test_generic_config_calls_cannot_bypass_key_permissions(cluster, clients, group, key):
    node = cluster[0]
    for stored in [key] if key.startswith("local/") else [key, f"nodes/{node.name}/{key}"]:
        found = successful_routes(clients[group], Target(node, stored), group)
        assert set(found) == allowed(group, key), found
        if key == OWN:
            # Each route that can lead to a key does, so the attempts are real, and none is closed to a program's keys.
            expected = {name for name in routes(node) if ".local." not in name}
            if group == "workers":  # Only the command line reads listings in pages.
                expected = {name for name in expected if ".pages." not in name}
            else:  # Only workers keep a copy of a prefix.
                expected.remove("config.updates")
            assert set().union(*found.values()) == expected


@pytest.mark.parametrize("group", ["workers", "change"])
def test_changing_a_schema_requires_permission_for_the_affected_keys(cluster, clients, group):
    document = {"type": "object", "properties": {"virtual.table": {}, "abc": {}, "limit": {}}}
    for key in (key for key in DEDICATED_CALLS if not key.startswith("local/")):
        for prefix in {key.partition("/")[0], key.rpartition("/")[0]}:
            for call, action, arguments in (
                ("config.schema", "set", {"document": document, "version": 0, "deadline": 5}),
                ("config.unregister", "delete", {}),
            ):
                if group in GROUPS_BY_CALL[call]:
                    # The version is invalid and no type exists, so an admitted call is rejected, and changes nothing.
                    with pytest.raises(RaftclusterError) as caught:
                        clients[group].call(call, prefix=prefix, **arguments)
                    assert isinstance(caught.value, MissingPrivilege) == (action not in allowed(group, key))


def test_no_unexpected_api_call_takes_a_config_key_parameter(cluster):
    """Another call with such a parameter might reach the keys, too, and then needs a place among the routes."""
    others = set()
    for name, (call, owner) in offered_calls(cluster[0]).items():
        if not name.startswith("config.") and GROUPS_BY_CALL[name]:
            if NAMING & set(parameters_of(call, owner)):
                others.add(name)
    settings = {"greylist.configure", "greylist.lists.put_file", "quarantine.configure", "quarantine.settings_after"}
    assert others <= {"notifications.publish", "lease.list", *settings}


def test_workers_cannot_access_internal_state_machines_directly(cluster, clients):
    """Workers drive leases themselves, and the product holds none."""
    machines = {each.name for each in GatedMachine.__subclasses__() if each.__module__.startswith("raftcluster.")}
    values = {"command": ["x"], "reads": [], "version": 1, "request": ["x"], "table": "x", "since": 0}
    worker = clients["workers"]
    tried = set()
    for name, (call, owner) in offered_calls(cluster[0]).items():
        parameters = parameters_of(call, owner)
        for machine in machines - {"lease"} if "machine" in parameters else ():
            arguments = {"machine": machine} | {each: values[each] for each in parameters if each in values}
            refused = pytest.raises(Rejected, match=r"commands from workers|cannot read")
            if name.startswith(("objects.", "changes.")):
                refused = pytest.raises(TryAgain, match="no replicated object")
            with refused:
                next(worker.stream(name, **arguments)) if call.is_stream else worker.call(name, **arguments)
            tried.add(name)
    assert {"config", "greylist", "quarantine"} <= machines
    assert {"propose", "query", "objects.read", "objects.watch", "changes.watch"} <= tried


def test_key_permissions_are_documented_correctly():
    rows = re.findall(r"(?m)^\| `(\S+/)` \|.*\| (.*) \| (.*) \|$", (ROOT / "docs/background/security.md").read_text())
    stated = {prefix: [ALL & set(each.split(", ")) for each in cells] for prefix, *cells in rows}
    keys = [key for key in DEDICATED_CALLS if key not in (OWN, OWN_LOCAL)]
    assert stated == {f"{key.rpartition('/')[0]}/": [allowed("change", key), allowed("workers", key)] for key in keys}


def test_cached_response_for_a_privileged_worker_is_not_served_to_other_users(cluster, monkeypatch):
    key = f"{FILES}cached.table"
    with Worker(cluster.worker(0).path) as trusted, Worker(cluster.worker(0).path) as other:
        trusted.config.set(key, "text")
        assert trusted.call("config.get", key=key) == "text"
        monkeypatch.setattr(sockets, "peer_credentials", lambda transport: (os.getpid(), OTHER_USER, OTHER_USER))
        with pytest.raises(MissingPrivilege):
            other.call("config.get", key=key)
        trusted.config.delete(key)


def test_config_log_is_filtered_by_permission_before_it_is_truncated(cluster, clients):
    config = cluster[0].config
    revision = config.set(OWN, 1)
    for number in range(3):
        config.set(f"{FILES}busy.table", number)
    assert [each.revision for each in clients["workers"].config.log(limit=1)] == [revision]


def test_worker_cannot_read_protected_values_through_a_schema(cluster, clients):
    config = cluster[0].config
    config.set(f"{LINKS}typed/abc", 1)
    backend_of(config).register_schema(f"{LINKS}typed", {"type": "object", "properties": {"abc": {}}}, 1, 5)
    arguments = {"prefix": f"{LINKS}typed", "node": None, "consistency": "local"}
    assert backend_of(config).read_values(**arguments) == {"abc": 1}
    assert clients["workers"].call("config.values", **arguments) == {}


def test_non_file_config_keys_do_not_count_toward_the_file_quota(cluster, clients, monkeypatch):
    files, worker = cluster[0].files, clients["workers"].config
    own = [f"{FILES}max_size", f"{FILES}uploads/a.txt"]
    files.put("first.txt", "text")
    monkeypatch.setattr(file_limits, "FILES", len(files.stored()) + 1)
    for key in own:
        worker.set(key, 5)
        assert worker.get(key) == 5
    assert worker.keys(FILES) == own
    files.put("second.txt", "text")
    for key in own:
        worker.delete(key)


def test_config_keys_reserved_for_mail_are_writable_when_mail_is_disabled(monkeypatch):
    with Cluster(1, replay=False, mail=False) as cluster:
        monkeypatch.setattr(sockets, "peer_credentials", lambda transport: (os.getpid(), OTHER_USER, OTHER_USER))
        with Worker(cluster.worker(0).path) as worker:
            for key in (f"{FILES}limit", f"{LINKS}limit"):
                worker.config.set(key, 5)
                assert worker.config.get(key) == 5
