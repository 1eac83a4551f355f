"""The role of a removed member, as read from the audit trail."""

from __future__ import annotations

import pytest

from raftcluster.membership.reporting.member_history import role_before_removal
from raftcluster.membership.state.audit_trail import MembershipChange

VOTER = ["invite a (token 1)", "join a (token 1)"]
OBSERVER = ["invite a (token 2) as an observer", "join a (token 2)"]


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
def test_the_role_before_a_removal(history: list[str], role: str | None) -> None:
    words = (line.partition(" ") for line in reversed(history))
    changes = [MembershipChange(0, 0, action, subject, "", "", "") for action, _, subject in words]
    assert role_before_removal(changes, "a") == role
