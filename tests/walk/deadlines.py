"""Gives the walk's calls the deadline of the model. Both ends of a call need that."""

from functools import cache

import pytest

from raftcluster.internal import limits
from tests.support.real_nodes import with_the_usual_deadline
from tests.walk.model import DEADLINE_SECONDS

find_calls = cache(with_the_usual_deadline)


def lengthen_deadlines(patch: pytest.MonkeyPatch) -> None:
    for call in find_calls():
        patch.setitem(call.__kwdefaults__, "deadline", DEADLINE_SECONDS)  # type: ignore[arg-type]
    patch.setattr(limits, "CALL_SECONDS", DEADLINE_SECONDS)
