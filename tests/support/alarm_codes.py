"""Fails each test in which the library raises an alarm whose code is not in the catalogue."""

import pytest

from raftcluster.membership.reconciliation.reconciler import Reconciler
from raftcluster.node import hook_answers
from raftcluster.node.alarms.catalogue import KINDS
from raftcluster.node.node import CoreNode


def recording_codes(function, codes):
    """Wrap `function`, so that the keys of each result are added to `codes`."""

    def call(*arguments):
        alarms = function(*arguments)
        codes.update(alarms)
        return alarms

    return call


@pytest.fixture(scope="session")
def reported_codes():
    """Yield two sets: all reported codes, and those of errors and extensions, which need no catalogue entry."""
    reported = set()
    free = set()
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(CoreNode, "_read_alarms", recording_codes(CoreNode._read_alarms, reported))
        patch.setattr(Reconciler, "alarms", recording_codes(Reconciler.alarms, free))
        patch.setattr(hook_answers, "alarms", recording_codes(hook_answers.alarms, free))
        yield reported, free


@pytest.fixture(autouse=True)
def alarms_are_in_the_catalogue(reported_codes):
    reported, free = reported_codes
    yield
    unknown = reported - free - set(KINDS)
    reported.clear()
    assert not unknown, "add these codes to raftcluster/node/alarms/catalogue.py"
