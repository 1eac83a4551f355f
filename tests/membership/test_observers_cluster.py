"""Observers in clusters of real nodes."""

from functools import partial
from pathlib import Path
from typing import Any

import pytest

from raftcluster import Node
from raftcluster.errors import Rejected, TryAgain
from raftcluster.membership import api
from raftcluster.membership.api import read
from raftcluster.membership.reconciliation.reconciler import Reconciler
from raftcluster.transport.certificates import request_fingerprint
from tests.support.clusters import SECONDS, Cluster, join_with_retries
from tests.support.counter import Counter
from tests.support.helpers import eventually, free_ports

pytestmark = [pytest.mark.usefixtures("real_nodes"), pytest.mark.slow]


def add_observer(cluster: Cluster, folder: Path, name: str, **settings: Any) -> Node:
    """Let a host join as an observer, and start its node. The caller closes it."""
    first = cluster.nodes[0]
    token = first.members.invite(name, observer=True, author="anna")
    listen = ("127.0.0.1", free_ports(1)[0])
    address = tuple(first._metadata["listen"])
    join_with_retries(folder / name, address=address, token=str(token), node=name, listen=listen, machines=[Counter()])
    return Node.open(folder / name, machines=[Counter()], ready_seconds=SECONDS, nameservers="none", **settings)


def counter_value(node: Node) -> int:
    return int(node.query("counter", lambda tables, now: tables.get("totals", b"a"), consistency="linearizable") or 0)


def set_role_with_retries(node: Node, name: str, role: str, author: str = "") -> str:
    """Return the member's new role. Ask again while the node lacks a link, as it may just after a join."""

    def attempt() -> str | None:
        try:
            return node.members.set_role(name, role, deadline=SECONDS, author=author).role
        except TryAgain as error:
            if error.code not in ("no-quorum", "would-lose-quorum", "member-down"):
                raise
            return None

    return eventually(attempt, SECONDS, f"{name} is a {role}")


def test_observer_can_swap_roles_with_the_leader(tmp_path: Path) -> None:
    with Cluster(tmp_path, 1, lambda: [Counter()]) as cluster, add_observer(cluster, tmp_path, "web1") as web:
        first = cluster.nodes[0]
        web.propose("counter", "a")
        first.propose("counter", "a")
        assert counter_value(web) == 2
        assert first.members.get("web1").role == "observer"
        assert first.status()["voters"] == [first.id]
        with pytest.raises(Rejected, match="mx0 is the only voter"):
            web.members.set_role("mx0", "observer")

        assert set_role_with_retries(web, "web1", "voter", "anna") == "voter"
        assert set_role_with_retries(first, "mx0", "observer", "anna") == "observer"
        assert web.status()["voters"] == [web.id]
        eventually(lambda: web.certs.verify().voters == [web.id], SECONDS, "the chain names the one voter")
        changes = [(each.action, each.subject) for each in first.members.log() if each.author == "anna"]
        assert changes[:2] == [("role", "mx0 to observer"), ("role", "web1 to voter")]
        assert changes[2][1].endswith("as an observer")

        cluster.stop(0)
        web.propose("counter", "a")
        assert counter_value(web) == 3


def test_an_observer_behind_nat_raises_no_alarm_unless_it_votes(tmp_path: Path) -> None:
    with Cluster(tmp_path, 1, lambda: [Counter()]) as cluster, add_observer(cluster, tmp_path, "web1") as web:
        first = cluster.nodes[0]
        sampler = first._monitor._sampler
        # The link stays, but no port is forwarded at the address that the other members now dial.
        first.members.move("web1", "127.0.0.1", free_ports(1)[0])
        eventually(lambda: sampler.try_stream(web.id) or web.id in sampler._mesh.failed_streams())
        assert sampler.sample().failed_streams == {}
        assert set_role_with_retries(first, "web1", "voter") == "voter"
        eventually(lambda: web.id in sampler.sample().failed_streams)


@pytest.mark.parametrize("holds_mail", [False, True])
@pytest.mark.parametrize("role", ["observer", "arbiter"])
def test_closed_port_of_an_observer_or_arbiter_is_a_fault_only_if_it_holds_mail(
    tmp_path: Path, role: str, holds_mail: bool
) -> None:
    settings = {"quarantine": holds_mail, "arbiter": role == "arbiter"}
    with (
        Cluster(tmp_path, 1, lambda: [Counter()], mail=True) as cluster,
        add_observer(cluster, tmp_path, "web1", **settings) as web,
    ):
        first = cluster.nodes[0]
        sampler = first._monitor._sampler
        if role == "arbiter":
            set_role_with_retries(first, "web1", "voter")
        first.members.move("web1", "127.0.0.1", free_ports(1)[0])
        eventually(lambda: sampler.try_stream(web.id) or web.id in sampler._mesh.failed_streams())
        assert (web.id in sampler.sample().failed_streams) == holds_mail


def test_sole_voter_can_swap_roles_with_an_observer(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    refusals = []
    real_administer, real_propose = api.administer, Reconciler._propose

    def administer(*arguments):
        try:
            return real_administer(*arguments)
        except TryAgain as error:
            refusals.append(error.code)
            raise

    def propose_no_amendment_before_the_refusal(reconciler, command, *arguments, **named):
        if command[0] != "amend" or "endorsement-needed" in refusals:
            return real_propose(reconciler, command, *arguments, **named)
        return None

    with Cluster(tmp_path, 1, lambda: [Counter()]) as cluster, add_observer(cluster, tmp_path, "web1") as web:
        monkeypatch.setattr(api, "administer", administer)
        monkeypatch.setattr(Reconciler, "_propose", propose_no_amendment_before_the_refusal)
        set_role_with_retries(web, "web1", "voter")
        assert set_role_with_retries(web, "mx0", "observer") == "observer"
        assert "endorsement-needed" in refusals


def is_up_to_date(node: Node, generation: int) -> bool:
    """Return whether the observer presents this generation, and has a standing request for an unused key.

    This reads only the tables. The keystore is for one thread at a time, and the node is deleting its old keys.
    """
    view = read(node)
    if view.active is None or view.active.number != generation:
        return False
    member = view.members[node.id]
    return not member.asleep_since and request_fingerprint(view.standing[node.id]) not in member.pins


@pytest.mark.nightly
def test_stopped_observer_does_not_block_certificate_rotation(tmp_path: Path) -> None:
    with Cluster(tmp_path, 1, lambda: [Counter()]) as cluster:
        first = cluster.nodes[0]
        with add_observer(cluster, tmp_path, "web1") as away:
            eventually(lambda: is_up_to_date(away, 2), SECONDS, "a standing request")
        with add_observer(cluster, tmp_path, "web2") as web:
            pins = set()
            for generation in (3, 4, 5):
                if generation > 3:
                    first.certs.wait(first.certs.rotate())
                eventually(partial(is_up_to_date, web, generation), SECONDS, "the running observer follows")
                pins.add(first.members.get("web2").pins[-1])
            assert len(pins) == 3, "each of its certificates is for a new key"
            assert first.certs.show().asleep == ["web1"]
            for each in first.certs.show().generations[2:]:
                assert each.members == ["mx0", "web1", "web2"]
                assert each.endorsed_by == ["mx0"]
            web.propose("counter", "a")

            with Node.open(tmp_path / "web1", machines=[Counter()], ready_seconds=SECONDS, nameservers="none") as back:
                eventually(lambda: is_up_to_date(back, 5), SECONDS, "the readmission")
                assert counter_value(back) == 1
                assert back.members.get("web1").role == "observer"
                assert back.certs.verify().problems == []
            assert read(first).newest == 5
