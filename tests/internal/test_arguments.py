"""Arguments as newcomers write them are accepted, or the error names the parameter.

This holds in a node and in its workers alike.
"""

import math
from collections.abc import Callable, Iterator
from ipaddress import ip_address
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

import raftcluster
from raftcluster import Node, Rejected, Service, Worker
from raftcluster.internal.arguments import to_address
from tests.support.helpers import eventually, free_ports

pytestmark = pytest.mark.usefixtures("real_nodes")

MAIL = {"client": "192.0.2.7", "sender": "a@example.net", "recipient": "b@example.org", "deadline": 60}
ANYWHERE = {"listen": "127.0.0.1:0", "advertise": "127.0.0.1:9777"}


class Lookup:
    """Reads and sets the key that is its command."""

    name, schema, tables = "lookup", 1, ("t",)

    def apply(self, command: Any, tables: Any, time: int) -> None:
        tables.get("t", command)
        tables.put("t", b"key", b"")

    def tick(self, tables: Any, time: int) -> None: ...


@pytest.fixture(scope="module")
def callers(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[Node, Worker]]:
    path = tmp_path_factory.mktemp("arguments") / "n"
    raftcluster.init(path, cluster="c", node="mx1", **ANYWHERE)
    with (
        Service(path, policy=None, workers=path / "w", machines=[Lookup()], ready_seconds=60) as service,
        Worker(path / "w", timeout=60) as worker,
    ):
        yield service.node, worker


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("sender", None),
        ("recipient", ["b@example.org"]),
        ("client", None),
        ("client", ("192.0.2.7", 25)),
        ("client", ip_address("192.0.2.7")),
        ("instance", 17),
        ("deadline", None),
        ("deadline", "2s"),
        ("deadline", math.nan),
    ],
)
def test_greylist_check_error_names_the_invalid_argument(callers: Any, name: str, value: object) -> None:
    for each in callers:
        with pytest.raises(Rejected, match=f"^{name}[= ]"):
            each.greylist.check(**{**MAIL, name: value})


def test_negative_infinite_deadline_is_rejected_without_stopping_the_node(callers: Any) -> None:
    node, _ = callers
    with pytest.raises(Rejected, match=r"^deadline="):
        node.greylist.check(**{**MAIL, "deadline": -math.inf})
    assert node.status()["failure"] is None


def test_authenticated_argument_accepts_a_user_name(callers: Any) -> None:
    for each in callers:
        assert each.greylist.check(**MAIL, authenticated="anna", spf_pass=None, helo=None).reason == "authenticated"


@pytest.mark.parametrize(
    ("call", "text"),
    [
        (lambda x: x.query("lookup", lambda t, _: t.get("t", "text"), deadline=60), "is str, not bytes"),
        (lambda x: x.query("lookup", lambda t, _: t.get("t", 1), deadline=60), "is int, not bytes"),
        (lambda x: x.query("lookup", lambda t, _: t.scan("t", "a"), deadline=60), "is str, not bytes"),
        (lambda x: x.query("lookup", lambda t, _: t.scan("t", stop="z"), deadline=60), "is str, not bytes"),
        (lambda x: x.query("lookup", max, consistency="strong", deadline=60), "consistency='strong'.*linearizable"),
        (lambda x: x.query("lookup", max, deadline="2s"), "deadline='2s'"),
        (lambda x: x.config.get("a", consistency=None), "consistency=None"),
        (lambda x: x.config.set("a", 1, deadline="2s"), "deadline='2s'"),
        (lambda x: x.propose("lookup", b"a", deadline="2s"), "deadline='2s'"),
    ],
)
def test_api_errors_describe_the_invalid_argument(callers: Any, call: Callable[[Any], object], text: str) -> None:
    for each in callers:
        with pytest.raises(Rejected, match=text):
            call(each)


def test_str_key_is_rejected_where_bytes_are_required(tmp_path: Path) -> None:
    raftcluster.init(tmp_path / "n", cluster="c", node="mx1", **ANYWHERE)
    for _ in range(2):
        with Node.open(tmp_path / "n", machines=[Lookup()]) as node:
            with pytest.raises(Rejected, match="is str, not bytes"):
                node.propose("lookup", "text", deadline=60)
            node.propose("lookup", b"bytes", deadline=60)


def test_invalid_machines_argument_is_rejected_with_an_explanation(tmp_path: Path) -> None:
    raftcluster.init(tmp_path / "n", cluster="c", node="mx1", **ANYWHERE)
    without_comma: Any = Lookup()
    without_comma.tables = "counts"
    wrong = {"a list of": Lookup(), "an instance": [Lookup], "needs name": ["lookup"], "tables=": [without_comma]}
    for text, machines in wrong.items():
        with pytest.raises(Rejected, match=text):
            Node.open(tmp_path / "n", machines=machines)


@pytest.mark.slow
def test_address_and_feature_arguments_accept_plain_strings(tmp_path: Path) -> None:
    first, second = (f"127.0.0.1:{port}" for port in free_ports(2))
    raftcluster.init(tmp_path / "1", cluster="c", node="mx1", listen=first)
    with Node.open(tmp_path / "1", features="quota") as node:
        eventually(
            lambda: any(each.name == "quota" and each.enabled for each in node.members.features()), what="enabled"
        )
        node.backup(tmp_path / "backup")
        token = node.members.invite("mx2", addresses="127.0.0.1")
        raftcluster.join(tmp_path / "2", address=first, token=token, node="mx2", listen=second, features="quota")
        assert {f"{each.host}:{each.port}" for each in node.members.list()} == {first, second}
    raftcluster.restore(tmp_path / "3", tmp_path / "backup", node="mx3", listen=first, features="quota")
    raftcluster.readdress(tmp_path / "3", second)
    with Node.open(tmp_path / "3", features=["quota"], ready_seconds=0) as node:
        assert "{}:{}".format(*node._mesh.address) == second


@pytest.mark.parametrize("listen", ["127.0.0.1", "::1", "127.0.0.1:70000", ":9777", 9777, None, ("127.0.0.1", "smtp")])
def test_init_rejects_an_invalid_address_and_creates_no_files(tmp_path: Path, listen: Any) -> None:
    with pytest.raises(Rejected, match=r"^listen="):
        raftcluster.init(tmp_path / "n", cluster="c", node="mx1", listen=listen)
    assert list(tmp_path.iterdir()) == []


@pytest.mark.slow
@given(st.ip_addresses(), st.integers(0, 65_535))
def test_host_and_port_are_parsed_from_a_string(host: Any, port: int) -> None:
    assert to_address(f"{host}:{port}" if host.version == 4 else f"[{host}]:{port}", "listen") == (str(host), port)
