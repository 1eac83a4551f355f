"""Joining where names cannot be looked up. The resolver is replaced by a table."""

import socket
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

import raftcluster
from raftcluster import Node
from raftcluster.errors import Rejected
from raftcluster.internal import limits
from raftcluster.membership.joining import address_trial
from raftcluster.transport import sockets
from tests.support.clusters import join_with_retries
from tests.support.helpers import eventually, free_ports

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("real_nodes")]

HERE = "127.0.0.1"


@pytest.fixture(autouse=True)
def names(monkeypatch: pytest.MonkeyPatch) -> dict[str, str]:
    known: dict[str, str] = {}
    real = socket.getaddrinfo

    def look_up(host: str, port: int, *, type: int, flags: int) -> Any:
        return real(known.get(host, host), port, type=type, flags=flags | socket.AI_NUMERICHOST)

    monkeypatch.setattr(socket, "getaddrinfo", look_up)
    monkeypatch.setattr(limits, "JOIN_PER_SECOND", 50.0)
    return known


@pytest.fixture
def first(tmp_path: Path) -> Iterator[Node]:
    (port,) = free_ports(1)
    raftcluster.init(tmp_path / "p", cluster="mail", node="P.", listen=(HERE, port), advertise=("p.invalid", port))
    with Node.open(tmp_path / "p") as node:
        yield node


def join_arguments(first: Node, name: str) -> dict[str, Any]:
    (port,) = free_ports(1)
    place = {"node": name.upper(), "listen": (HERE, port), "advertise": (f"{name}.invalid", port)}
    return {**place, "address": first._mesh.address, "token": first.members.invite(name)}


def hosts(node: Node) -> dict[str, str]:
    return {each.name: each.host for each in node.members.list()}


def test_hosts_without_dns_are_recorded_by_ip_address(first: Node, tmp_path: Path) -> None:
    progress_lines: list[str] = []
    join_with_retries(tmp_path / "q", **join_arguments(first, "q"), progress=progress_lines.append)
    assert hosts(first) == {"p": HERE, "q": HERE}
    assert all(f"{name} gets the address {HERE}" in str(progress_lines) for name in "pq")
    with Node.open(tmp_path / "q"):
        eventually(lambda: len(first.status()["voters"]) == 2)


def test_join_fails_if_a_member_hostname_cannot_be_resolved(first: Node, tmp_path: Path, names: dict[str, str]) -> None:
    names |= {"p.invalid": HERE, "q.invalid": HERE}
    join_with_retries(tmp_path / "q", **join_arguments(first, "q"))
    del names["p.invalid"]
    with pytest.raises(Rejected, match=r"r cannot look up p\.invalid.*/etc/hosts.*--advertise"):
        join_with_retries(tmp_path / "r", **join_arguments(first, "r"))
    assert hosts(first) == {"p": "p.invalid", "q": "q.invalid"}


def test_member_that_is_down_needs_no_name(
    first: Node, tmp_path: Path, names: dict[str, str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("raftcluster.membership.joining.absent_members.COLLECT_TIMEOUT_MS", 0)
    names |= {"p.invalid": HERE, "q.invalid": HERE, "r.invalid": HERE}
    join_with_retries(tmp_path / "q", **join_arguments(first, "q"))
    del names["q.invalid"]
    progress_lines: list[str] = []
    join_with_retries(tmp_path / "r", **join_arguments(first, "r"), progress=progress_lines.append)
    assert "warning: r cannot look up q.invalid; correct that before q is back" in progress_lines
    assert hosts(first).keys() == {"p", "q", "r"}


def test_join_with_an_unresolvable_hostname_does_not_consume_the_token(
    first: Node, tmp_path: Path, names: dict[str, str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sockets, "origins", lambda host, target, resolve: [""])
    how, progress_lines = join_arguments(first, "q"), list[str]()
    how["listen"] = ("127.0.0.2", how["listen"][1])  # It connects from another address, as behind NAT.
    with pytest.raises(Rejected, match=r"cannot look up q\.invalid.*/etc/hosts.*--advertise"):
        join_with_retries(tmp_path / "q", **how)
    assert hosts(first) == {"p": "p.invalid"}
    names["q.invalid"] = "127.0.0.3"
    join_with_retries(tmp_path / "q", **how, progress=progress_lines.append)
    assert "warning: q does not answer at q.invalid" in str(progress_lines), "its port may be opened later"


def test_member_address_defaults_to_the_listen_address_on_join(first: Node, tmp_path: Path) -> None:
    how = join_arguments(first, "q")
    how["listen"] = ("127.0.0.2", how["listen"][1])
    join_with_retries(tmp_path / "q", **how)
    assert hosts(first)["q"] == "127.0.0.2"


def test_remote_hostname_that_resolves_to_loopback_is_treated_as_unresolved(
    names: dict[str, str], monkeypatch: pytest.MonkeyPatch
) -> None:
    names["debian"] = "127.0.1.1"
    monkeypatch.setattr(sockets, "is_local", lambda address: False)
    assert address_trial._try_all([("debian", 1)], ("192.0.2.1", 1), is_listening=False) == [address_trial.UNKNOWN]
