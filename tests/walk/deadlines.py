"""Gives the walk's calls the deadline of the model. Both ends of a call need that."""

from functools import cache

import pytest

from raftcluster.config import typed_settings
from raftcluster.config import worker as config_worker
from raftcluster.internal import limits
from raftcluster.mail.quarantine import remote as remote_quarantine
from raftcluster.server import call_server
from tests.support.real_nodes import with_the_usual_deadline
from tests.walk.model import DEADLINE_SECONDS

find_calls = cache(with_the_usual_deadline)


def lengthen_deadlines(patch: pytest.MonkeyPatch) -> None:
    for call in find_calls():
        patch.setitem(call.__kwdefaults__, "deadline", DEADLINE_SECONDS)  # type: ignore[arg-type]
    for module in (limits, typed_settings, config_worker, remote_quarantine):  # The last three import the name.
        patch.setattr(module, "CALL_SECONDS", DEADLINE_SECONDS)
    patch.setattr(call_server, "DRAIN_SECONDS", DEADLINE_SECONDS)
