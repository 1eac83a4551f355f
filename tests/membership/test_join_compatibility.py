"""A joiner with another product, protocol, schema or trust realm is refused.

The error names the difference and the allowed values. Once the joiner has corrected the difference, it may join.
The member runs in a separate process, so patches in this process affect only the joiner.
"""

from collections.abc import Iterator, Mapping
from functools import partial
from pathlib import Path
from typing import Any

import pytest

import raftcluster
from raftcluster.errors import LinkRefused, Rejected
from raftcluster.membership.joining import join
from raftcluster.membership.joining.join import write_request
from raftcluster.membership.state.records import SCHEMA
from raftcluster.transport import handshake
from raftcluster.transport.certificates import Token
from tests.support.counter import Counter
from tests.support.helpers import eventually, free_ports
from tests.support.program import FEATURES, all_machines
from tests.support.served import PRODUCT, SECONDS, ServedCluster

pytestmark = [pytest.mark.usefixtures("real_nodes"), pytest.mark.slow]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ServedCluster]:
    with ServedCluster(tmp_path_factory.mktemp("served"), 1) as one:
        eventually(one.settled, SECONDS)
        yield one


def members_and_generation(cluster: ServedCluster) -> Any:
    client = cluster.nodes[0].client
    return [row.name for row in client.members.list()], client.certs.show().generation


def joiner(cluster: ServedCluster, path: Path, token: str, **other: Any) -> partial[Any]:
    """Return a call of `join` whose arguments match the cluster, except for those in `other`."""
    where = ("127.0.0.1", free_ports(1)[0])
    schema = other.pop("schema", {each.name: each.schema for each in all_machines()})
    offer = join.Offer(schema, other.pop("features", FEATURES), lambda directory: None)
    own = {"name": "mx2", "listen": where, "advertise": where, "product": PRODUCT, "offer": lambda *_: offer}
    return partial(join.join, path, cluster.nodes[0].place, Token.parse(token), **(own | other))


@pytest.mark.parametrize(
    ("other", "patched", "said", "kind"),
    [
        (
            {"product": "gateway/4.2"},
            {},
            [f"the peer runs {PRODUCT}", "this node gateway/4.2", "its version (after the slash) may differ"],
            LinkRefused,
        ),
        (
            {},
            {"PROTOCOL": 3, "PROTOCOL_OLDEST": 2},
            ["the peer speaks protocols 1 to 1", "this node 2 to 3", "upgrade the older one"],
            LinkRefused,
        ),
        (
            {"schema": {each.name: each.schema for each in all_machines(Counter())}},
            {},
            ["counter 'absent' there, 1 here", "in the same schema versions on all nodes"],
            LinkRefused,
        ),
        (
            {"schema": {**{each.name: each.schema for each in all_machines()}, "greylist": 99}},
            {},
            ["greylist", "there, 99 here", "in the same schema versions on all nodes"],
            LinkRefused,
        ),
        (
            {"schema": {**{each.name: each.schema for each in all_machines()}, "greylist": 0}},
            {},
            ["older release", "greylist", "there, 0 here", "upgrade this host first"],
            LinkRefused,
        ),
        (
            {},
            {"SCHEMA": 99},
            [f"the cluster's tables have version {SCHEMA}", "this node's 99", f"only version {SCHEMA} may join"],
            Rejected,
        ),
        (
            {"realm": "dns:example.org"},
            {},
            ["the cluster belongs to 'standalone'", "this node to 'dns:example.org'", "one cluster, one realm"],
            Rejected,
        ),
    ],
    ids=["product", "protocol", "machines", "machine's version", "older release", "schema", "realm"],
)
def test_incompatible_join_error_shows_the_mismatch_and_allowed_values(
    cluster: ServedCluster,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    other: dict[str, Any],
    patched: Mapping[str, int],
    said: list[str],
    kind: type,
) -> None:
    before, path = members_and_generation(cluster), tmp_path / "mx2"
    token = str(cluster.nodes[0].client.members.invite("mx2"))
    for name, value in patched.items():
        monkeypatch.setattr(join if name == "SCHEMA" else handshake, name, value)
    with pytest.raises(kind) as caught:
        joiner(cluster, path, token, **other)()
    error = caught.value
    assert [each for each in said if each not in str(error)] == [], str(error)
    if kind is LinkRefused:
        assert error.exit_code == 11
    else:
        assert (error.exit_code, error.code) == (4, "incompatible")
    assert members_and_generation(cluster) == before
    assert not (path / "node.json").exists()
    cluster.nodes[0].client.tokens.revoke(token.split(".")[1])


@pytest.mark.parametrize(
    ("other", "said"),
    [
        (
            {"product": "gateway/4.2"},
            [f"the cluster runs '{PRODUCT}'", "'gateway/4.2'", "any version of 'raftcluster' may"],
        ),
        ({"realm": "dns:example.org"}, ["'standalone'", "'dns:example.org'", "one cluster, one realm"]),
        (
            {"machines": {each.name: each.schema for each in all_machines(Counter())}},
            ["counter: absent here, 1 there", "a joining host needs the same state machines and schema versions"],
        ),
    ],
    ids=["product", "realm", "machines"],
)  # fmt: skip
def test_incompatible_join_request_is_rejected_with_an_explanation(
    cluster: ServedCluster, tmp_path: Path, other: dict[str, Any], said: list[str]
) -> None:
    where, file = ("127.0.0.1", free_ports(1)[0]), tmp_path / "request"
    before, tokens = members_and_generation(cluster), cluster.nodes[0].client.tokens.list()
    options: dict[str, Any] = {"product": PRODUCT, "machines": {each.name: each.schema for each in all_machines()}}
    write_request(tmp_path / "mx2", file, name="mx2", listen=where, advertise=where, **(options | other))
    with pytest.raises(Rejected) as caught:
        cluster.nodes[0].client.certs.export(file.read_bytes())
    assert [each for each in said if each not in str(caught.value)] == [], str(caught.value)
    assert caught.value.code == "incompatible"
    assert members_and_generation(cluster) == before
    assert cluster.nodes[0].client.tokens.list() == tokens, "no invitation is left either"


def test_join_token_stays_valid_after_an_incompatible_node_is_refused(tmp_path: Path) -> None:
    """The host first joins with the wrong product, and then with another version of the right one."""
    with ServedCluster(tmp_path, 1) as cluster:
        eventually(cluster.settled, SECONDS)
        path, token = tmp_path / "other", str(cluster.nodes[0].client.members.invite("mx2"))
        with pytest.raises(LinkRefused):
            joiner(cluster, path, token, product="gateway/4.2")()
        later = f"{PRODUCT.partition('/')[0]}/99.0"
        assert joiner(cluster, path, token, product=later)().members == ["mx1", "mx2"]
        with raftcluster.Node.open(path, product=later, ready_seconds=SECONDS) as node:
            eventually(lambda: len(node.status()["voters"]) == 2, SECONDS, "it votes")
            products = {row.product for row in cluster.nodes[0].client.members.list()}
            assert products == {PRODUCT, later}
