"""A host that joins with its data learns which of its settings, list entries and objects the cluster replaces."""

import json
from dataclasses import replace
from pathlib import Path

import pytest

import raftcluster
from raftcluster import Client, Node, Service, Standalone
from raftcluster.errors import Rejected
from raftcluster.lifecycle import inventory
from raftcluster.membership.joining import comparison
from raftcluster.objects import Dict
from raftcluster.transport.certificates import Token
from tests.support.commands import run
from tests.support.quarantine_nodes import address

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("real_nodes")]


class Alike(Dict[str, int], name="alike"): ...


class Different(Dict[str, int], name="different"): ...


class Unused(Dict[str, int], name="unused"): ...


MACHINES = [Alike(), Different(), Unused()]
REPLACED = {
    "config": ["only/host", "site/password"],
    "greylist settings": ["delay"],
    "list entries": ["greylist sender spam@example.net"],
    "quarantine settings": ["retention"],
    "objects": ["different"],
}


def standalone(folder: Path, name: str) -> Path:
    raftcluster.init(folder / name, cluster=name, node=name, listen=address())
    return folder / name


def configure(node, number: int) -> None:
    node.config.set("site/name", "alike", author=str(number))
    node.config.set("site/password", f"secret {number}")
    node.greylist.configure({"delay": 100 + number, "window": 90_000})
    node.greylist.lists.add("allow", "sender", "friend@example.net", author=str(number))
    node.quarantine.configure({"retention": 7200 + number, "messages": 50})
    Alike(node)["key"] = 1
    Different(node)["key"] = number


@pytest.fixture
def cluster(tmp_path):
    with Node.open(standalone(tmp_path, "mx1"), machines=MACHINES) as node:
        configure(node, 1)
        node.config.set("only/cluster", True)
        yield node


@pytest.fixture
def host(tmp_path):
    with Node.open(standalone(tmp_path, "mx2"), machines=MACHINES) as node:
        configure(node, 2)
        node.config.set("only/host", True)
        node.greylist.lists.add("greylist", "sender", "spam@example.net")
    return tmp_path / "mx2"


def invitation(cluster: Node) -> dict:
    own = cluster.members.get(cluster.id)
    token = str(cluster.members.invite("mx2"))
    place = {"address": (own.host, own.port), "node": "mx2", "listen": address()}
    return {**place, "token": token, "machines": MACHINES, "keep_data": True}


def test_preview_and_result_name_what_differs(cluster, host, monkeypatch):
    monkeypatch.setattr(comparison, "_PAGE_DIGESTS", 3)
    arguments = invitation(cluster)
    stopped = raftcluster.join(host, dry_run=True, **arguments)
    assert (stopped.node_id, stopped.cluster, stopped.members, stopped.replaced) == ("", "mx1", ["mx1"], REPLACED)
    with Service(host, machines=MACHINES):
        assert raftcluster.join(host, dry_run=True, **arguments) == stopped
    with monkeypatch.context() as patched:
        patched.setattr(inventory, "COMPARED_ROWS", 0)
        assert raftcluster.join(host, dry_run=True, **arguments).replaced["objects"] == ["alike", "different"]
    assert len(cluster.members.list()) == 1

    joined = raftcluster.join(host, **arguments)
    assert joined.replaced == REPLACED
    assert raftcluster.join(host, **arguments) == joined


def test_preview_needs_a_usable_token(cluster, host):
    arguments = invitation(cluster)
    token = Token.parse(arguments["token"])
    other = Token.parse(str(cluster.members.invite("mx3")))
    with pytest.raises(Rejected, match="proof does not match"):
        raftcluster.join(host, dry_run=True, **arguments | {"token": replace(other, id=token.id)})
    with pytest.raises(Rejected, match="keep_data"):
        raftcluster.join(host, dry_run=True, **arguments | {"keep_data": False})
    cluster.tokens.revoke(token.id)
    with pytest.raises(Rejected, match="revoked"):
        raftcluster.join(host, dry_run=True, **arguments)


def test_join_by_files_names_all_that_the_host_has(cluster, host, tmp_path):
    request, bundle = tmp_path / "request", tmp_path / "bundle"
    warnings = []
    arguments = {"machines": MACHINES, "progress": warnings.append}
    raftcluster.request_certificate(host, request, node="mx2", listen=address(), keep_data=True, **arguments)
    assert "warning: the cluster's config will replace this host's: only/host, site/name, site/password" in warnings
    raftcluster.write_bundle(bundle, cluster.certs.export(request.read_bytes()))
    assert raftcluster.import_bundle(host, bundle, **arguments).replaced["objects"] == ["alike", "different"]


def test_running_host_that_joins_by_files_names_what_differs(cluster, host, tmp_path):
    request, bundle = tmp_path / "request", tmp_path / "bundle"
    alone = Standalone(cluster="mx2", node="mx2", listen=address())
    with Service(host, machines=MACHINES, standalone=alone, marks=tmp_path / "marks"), Client(host) as client:
        client.cluster.request_certificate(request)
        raftcluster.write_bundle(bundle, cluster.certs.export(request.read_bytes()))
        assert client.cluster.import_bundle(bundle).replaced == REPLACED


def test_setting_that_nobody_has_set_is_not_named(cluster, host):
    with Node.open(host, machines=MACHINES) as node:
        node.greylist.configure({"delay": 1})  # That also stores the unlisted setting `lab`.
    assert raftcluster.join(host, dry_run=True, **invitation(cluster)).replaced["greylist settings"] == ["delay"]


def test_command_prints_names_and_no_values(tmp_path):
    host = standalone(tmp_path, "mx2")
    with Node.open(host) as node:
        node.config.set("site/password", "secret")
    with Node.open(standalone(tmp_path, "mx1")) as cluster:
        arguments = invitation(cluster)
        place = ["{}:{}".format(*arguments["address"]), "--node", "mx2", "--listen", "{}:{}".format(*address())]

        def join(*options: str) -> str:
            done = run(host, "join", "--keep-data", *place, *options, given=arguments["token"])
            assert done.returncode == 0, done.stderr
            return done.stdout

        assert join("--dry-run") == "the cluster would replace this host's config:\n  site/password\n"
        assert join().startswith("the cluster has replaced this host's config:\n  site/password\n")
        assert json.loads(join("--json"))["replaced"] == {"config": ["site/password"]}
