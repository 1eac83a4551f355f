"""Members that take each other's addresses are all recorded at their new ones."""

from contextlib import suppress
from itertools import permutations
from pathlib import Path

import pytest

import raftcluster
from raftcluster.errors import OutcomeUnknown, Rejected, Unavailable
from raftcluster.membership.changes.address_swap import record_address, recorded_address
from raftcluster.transport.ports import Address
from tests.support.certificate_simulator import joined_by
from tests.support.clusters import SECONDS, Cluster
from tests.support.helpers import eventually


@pytest.mark.slow
@pytest.mark.parametrize("order", list(permutations(range(4))), ids=str)
def test_members_can_swap_addresses(order: tuple[int, ...]) -> None:
    log = joined_by("n2", "n3", "n4")
    members = list(log.view.live().values())
    actual = {member.node_id: recorded_address(members[at]) for member, at in zip(members, order, strict=True)}
    for node_id, address in actual.items():
        record_address(node_id, address, lambda: log.view, lambda words: log.apply(*words), lambda m: actual[m.node_id])
        assert {recorded_address(member) for member in log.view.live().values()} == set(actual.values())
    assert {node_id: recorded_address(member) for node_id, member in log.view.live().items()} == actual


def test_member_cannot_take_an_address_that_is_still_in_use() -> None:
    log = joined_by("n2")
    before = log.view.members
    taken = recorded_address(before["n2"])
    with pytest.raises(Rejected) as caught:
        record_address("n1", taken, lambda: log.view, lambda words: log.apply(*words), recorded_address)
    assert caught.value.code == "address-taken"
    assert "first give mx2 another address" in caught.value.remedy
    assert log.view.members == before


@pytest.mark.nightly
@pytest.mark.slow
@pytest.mark.usefixtures("real_nodes")
@pytest.mark.parametrize("size", [2, 3])
def test_two_members_reconnect_after_swapping_addresses(tmp_path: Path, size: int) -> None:
    with Cluster(tmp_path, size) as cluster:
        wanted = {0: cluster.nodes[1]._mesh.address, 1: cluster.nodes[0]._mesh.address}
        for number, address in wanted.items():
            cluster.stop(number)
            raftcluster.readdress(cluster.path(number), listen=address)
        for number in wanted:
            cluster.start(number, ready_seconds=0)
        if size == 2:  # Neither can reach the other, so the operator follows "If all addresses have changed".
            with suppress(Unavailable, OutcomeUnknown):
                cluster.nodes[0].members.move("mx1", *wanted[1], wait_s=0)
            cluster.nodes[1].members.move("mx0", *wanted[0], wait_s=SECONDS)

        def recorded() -> dict[int, Address]:
            return {number: recorded_address(cluster.nodes[0].members.get(f"mx{number}")) for number in wanted}

        eventually(lambda: recorded() == wanted and cluster.settled(), SECONDS, "the swap is recorded, and all link")
