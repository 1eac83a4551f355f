"""The former names of members and the role of a removed member, as read from the audit trail."""

import random

import pytest

from raftcluster.membership.reporting.member_history import former_holder, has_joined_in_place_of, role_before_removal
from raftcluster.membership.state.audit_trail import MembershipChange

VOTER = ["invite a (token 1)", "join a (token 1)"]
OBSERVER = ["invite a (token 2) as an observer", "join a (token 2)"]


def trail(history: list[str]) -> list[MembershipChange]:
    words = (line.partition(" ") for line in reversed(history))
    return [MembershipChange(0, 0, action, subject, "", "", "") for action, _, subject in words]


@pytest.mark.parametrize(
    ("history", "role"),
    [
        (["init mail", "remove a"], "voter"),
        ([*VOTER, "remove a"], "voter"),
        ([*OBSERVER, "remove a"], "observer"),
        ([*OBSERVER, "role a to voter", "role b to observer", "remove a"], "voter"),
        ([*VOTER, "remove a", *OBSERVER, "remove a", "invite a (token 3)"], "observer"),
        (["invite a (token 1)", "invite a (token 2) as an observer", "join a (token 1)", "remove a"], "voter"),
        (["role b to observer", "role a to voter", "rename a to c", "rename b to a", "remove a"], "observer"),
        (["join a (token 1)", "remove a"], None),
        (OBSERVER, None),
    ],
)
def test_role_of_a_removed_member_is_derived_from_the_audit_trail(history: list[str], role: str | None) -> None:
    assert role_before_removal(trail(history), "a") == role


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(20))
def test_former_name_resolves_to_the_member_that_last_used_it(seed: int) -> None:
    dice = random.Random(seed)
    history: list[str] = []
    members: dict[str, int] = {}
    last_holders: dict[str, int] = {}
    latest_names: dict[int, str] = {}
    for number in range(100):
        name, new = dice.sample("abcd", 2)
        if name not in members:
            history.append(f"join {name} (token {number})")
            members[name] = number
        elif new not in members:
            history.append(f"rename {name} to {new}")
            members[new] = members.pop(name)
        else:
            history.append(f"remove {name}")
            del members[name]
        last_holders |= members
        latest_names |= {identity: each for each, identity in members.items()}
        for free in last_holders.keys() - members.keys():
            identity = last_holders[free]
            assert former_holder(trail(history), free) == (latest_names[identity], identity in members.values())


@pytest.mark.parametrize(
    ("history", "is_replaced"),
    [
        (["remove a", "join b (token 1)"], True),
        (["join b (token 1)", "remove a"], False),
        (["remove a", "join b (token 1)", "rename b to c", "rename c to b"], True),
        (["remove a", "join b (token 1)", "remove b", "rename c to b"], False),
    ],
)
def test_member_is_reported_as_replaced_only_after_its_replacement_joins(history: list[str], is_replaced: bool) -> None:
    assert has_joined_in_place_of(trail(history), "a", "b") == is_replaced
