"""A removal must leave a quorum of voters, and enough endorsers, that are up."""

import itertools

import pytest

from raftcluster.errors import Rejected, TryAgain
from raftcluster.membership.changes.removal import Quorum
from raftcluster.membership.trust.manifests import majority

NAMES = {f"n{number}": f"mx{number}" for number in range(9)}


def quorum_of(voters: int, up: str) -> Quorum:
    return Quorum(frozenset(f"n{number}" for number in range(voters)), frozenset(f"n{number}" for number in up))


def test_removal_requires_a_quorum_among_the_remaining_voters() -> None:
    quorum_of(3, "01").check_removal("n2", NAMES)
    with pytest.raises(TryAgain) as caught:
        quorum_of(3, "01").check_removal("n1", NAMES)
    assert caught.value.code == "would-lose-quorum"
    assert caught.value.message == "without mx1, 2 of 2 voters are needed and 1 are up; down: mx2"
    quorum_of(3, "012").check_removal("n0", NAMES)
    quorum_of(2, "01").check_removal("n0", NAMES)
    quorum_of(5, "012").check_removal("n4", NAMES)
    with pytest.raises(TryAgain, match="without mx2, 3 of 4 voters are needed and 2 are up; down: mx3, mx4"):
        quorum_of(5, "012").check_removal("n2", NAMES)


def test_no_member_is_removed_without_a_quorum() -> None:
    for gone in ("n0", "n1"):
        with pytest.raises(TryAgain) as caught:
            quorum_of(2, "0").check_removal(gone, NAMES)
        assert caught.value.code == "no-quorum"
        assert caught.value.remedy == "start them; for other cases, see `raftcluster status`"


def test_a_learner_can_be_removed_whenever_there_is_a_quorum() -> None:
    quorum_of(3, "01").check_removal("n7", NAMES)


def test_every_allowed_removal_leaves_a_quorum() -> None:
    for voters in range(1, 7):
        for up in itertools.product((False, True), repeat=voters):
            found = quorum_of(voters, "".join(str(number) for number in range(voters) if up[number]))
            if voters > 1:
                for gone in sorted(found.voters):
                    try:
                        found.check_removal(gone, NAMES)
                    except TryAgain:
                        continue
                    assert Quorum(found.voters - {gone}, found.up - {gone}).has_quorum()
                    assert found.has_quorum()
    assert [majority(number) for number in (1, 2, 3, 4, 5)] == [1, 2, 2, 3, 3]


def test_removal_is_refused_if_too_few_voters_remain_to_approve_certificates() -> None:
    """One of four voters is down. After a removal two could commit, but three must endorse the next generation."""
    four = ["n0", "n1", "n2", "n3"]
    quorum_of(4, "012").check_removal("n2", NAMES)
    with pytest.raises(TryAgain) as caught:
        quorum_of(4, "012").check_endorsers("n2", four, four, NAMES)
    assert caught.value.code == "would-lose-quorum"
    assert caught.value.message == (
        "without mx2, 3 of 4 voters must endorse the next certificates and 2 are up; down: mx3"
    )
    quorum_of(4, "012").check_endorsers("n3", four, four, NAMES)
    quorum_of(4, "0123").check_endorsers("n2", four, four, NAMES)
    quorum_of(4, "012").check_endorsers(
        "n2", four, four[:3], NAMES
    )  # n3 has missed a generation and is not counted, so n2 endorses before it leaves.
    quorum_of(4, "012").check_endorsers("n7", four, four, NAMES)
    quorum_of(2, "01").check_endorsers("n1", four[:2], four[:2], NAMES)
    quorum_of(1, "0").check_endorsers("n0", [], ["n0"], NAMES)


def test_removal_is_refused_if_the_only_manifest_signer_is_down() -> None:
    with pytest.raises(TryAgain, match=r"mx0 is down.*start it once more") as caught:
        quorum_of(3, "12").check_endorsers("n0", ["n0"], ["n0", "n1", "n2"], NAMES)
    assert caught.value.code == "endorsement-needed"


def test_removing_the_only_voter_fails_with_a_specific_error() -> None:
    with pytest.raises(Rejected, match="mx0 is the only voter"):
        quorum_of(1, "0").check_removal("n0", NAMES)
