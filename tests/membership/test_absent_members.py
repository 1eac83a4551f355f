"""The decision on a join while members are down: it goes on, waits, or is refused at once."""

from itertools import combinations

import pytest

from raftcluster.errors import Rejected, TryAgain
from raftcluster.membership.changes.removal import Quorum
from raftcluster.membership.joining.absent_members import Rotation, rotation_for_join
from raftcluster.membership.trust.generations import COLLECT_TIMEOUT_MS
from tests.support.certificate_simulator import join, joined_by, three_voters

THREE = frozenset({"n1", "n2", "n3"})
WITHOUT_THIRD = Quorum(THREE, THREE - {"n3"})


@pytest.mark.parametrize("size", [3, 4, 5])
def test_generation_for_a_join_goes_on_without_any_minority(size: int) -> None:
    others = [f"n{number}" for number in range(2, size + 1)]
    voters = frozenset({"n1", *others})
    for count in range(1, size):
        for down in combinations(others, count):
            log = joined_by(*others)
            rotation = rotation_for_join(log.view, Quorum(voters, voters - set(down)), tuple)
            assert (rotation is not None) == (count < size / 2)
            if rotation is not None:
                number = log.apply("rotate", "x", *rotation)
                join(log, "n9")
                for node in voters - set(down):
                    log.apply("csr", number, node, node.encode())
                log.time += COLLECT_TIMEOUT_MS
                assert log.apply("overdue", number) is True
                assert log.pending().holders() == sorted({*voters, "n9"} - set(down))


def test_join_with_all_members_up_leaves_nobody_out() -> None:
    assert rotation_for_join(three_voters().view, Quorum(THREE, THREE), lambda: ["n2"]) is None


def test_join_is_refused_while_one_of_two_voters_is_stopped() -> None:
    alone = frozenset({"n1"})
    with pytest.raises(TryAgain, match="mx2 has given up its vote for a stop, and a join needs both") as refused:
        rotation_for_join(joined_by("n2").view, Quorum(alone, alone), tuple)
    assert refused.value.remedy.startswith("start mx2")


def test_join_is_refused_if_a_quorum_cannot_endorse() -> None:
    """The newest manifest still names the removed n4, so all three others have to endorse."""
    log = joined_by("n2", "n3", "n4")
    log.apply("removed", "n4")
    with pytest.raises(TryAgain, match="without mx3, too few voters") as refused:
        rotation_for_join(log.view, WITHOUT_THIRD, tuple)
    assert refused.value.remedy.startswith("start mx3")


def test_join_does_not_cut_off_a_member_that_is_catching_up() -> None:
    view = three_voters().view
    with pytest.raises(TryAgain, match="would cut off mx2, which is catching up"):
        rotation_for_join(view, WITHOUT_THIRD, lambda: ["n2"])
    assert rotation_for_join(view, WITHOUT_THIRD, lambda: ["n2"], is_rejoining=True) == Rotation([], patient=False)


def test_join_shares_only_a_generation_that_can_do_without_the_voter() -> None:
    log = three_voters()
    number = log.apply("rotate", "x", [], True)
    with pytest.raises(Rejected) as waiting:
        rotation_for_join(log.view, WITHOUT_THIRD, tuple)
    assert waiting.value.code == "generation-under-way"
    log.apply("abort", number, "")
    log.apply("rotate", "x", [], False)
    assert rotation_for_join(log.view, WITHOUT_THIRD, tuple) is None
