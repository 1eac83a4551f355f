"""The class of an error is the same at a node and at a worker, and a command's errors are stored as in release 1.0."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing

import pytest

from raftcluster.calls import protocol
from raftcluster.errors import NotRunning, RaftclusterError, Refusal, Rejected, StorageRefusal, TryAgain
from raftcluster.internal.error_classes import passing
from raftcluster.objects import Replicated, Table, command
from raftcluster.testing import Cluster
from tests.support.helpers import eventually

pytestmark = [pytest.mark.usefixtures("real_nodes"), pytest.mark.slow]

PATIENT = 30.0
FAILURES = "RaftclusterError Unavailable InProgress OutcomeUnknown Damaged BackupIncomplete PushFailed Incomplete"
"""The classes that were no `Rejected` in release 1.0. It stores them as a failure of the state machine."""


class Busy(TryAgain):
    code = "busy"


class Closed(Refusal):
    code = "closed"


class Aborted(Rejected):
    code = "aborted"  # For the members' commands, this code means a passing state.


class Door(Replicated, name="door"):
    errors = (Busy, Closed)
    knocks = Table(int)

    @command
    def knock(self, name: str) -> None:
        self.knocks[name] = 1
        kinds = {**protocol.ERRORS, "Busy": Busy, "Closed": Closed, "Aborted": Aborted}
        if name:
            raise kinds[name]("no")


@pytest.fixture
def cluster() -> Iterator[Cluster]:
    with closing(Cluster(1, Door)) as cluster:
        yield cluster


def doors(cluster: Cluster) -> list[Door]:
    return [Door(host, deadline=PATIENT) for host in (cluster[0], cluster.worker(0))]


def error_of(door: Door, name: str) -> RaftclusterError:
    with pytest.raises(RaftclusterError) as caught:
        door.knock(name)
    return caught.value


def test_library_error_in_a_command_is_stored_as_in_release_1_0(cluster: Cluster) -> None:
    for door in doors(cluster):
        for name, kind in protocol.ERRORS.items():
            if not issubclass(kind, StorageRefusal):  # That stops the node.
                error = error_of(door, name)
                assert error.code == ("machine-failed" if name in FAILURES.split() else kind.code)
                assert type(error) is (
                    Refusal if name in FAILURES.split() else TryAgain if kind is TryAgain else Rejected
                )
                assert error.exit_code == 4
    assert not Door(cluster[0]).knocks


def test_own_error_of_a_command_has_its_class_at_a_node_and_at_a_worker(cluster: Cluster) -> None:
    for door in doors(cluster):
        assert [type(error_of(door, name)) for name in ("Busy", "Closed", "Aborted")] == [Busy, Closed, Rejected]


def test_outage_is_no_rejection(cluster: Cluster) -> None:
    worker = cluster.worker(0)
    Door(worker, deadline=PATIENT).knock("")
    cluster.stop(0)

    def is_reported_as_down() -> bool:
        error = error_of(Door(worker, deadline=0.2), "")
        assert not isinstance(error, Rejected | Refusal)
        return isinstance(error, NotRunning)

    eventually(is_reported_as_down, PATIENT, "the worker knows that its node is down")


@pytest.mark.parametrize(("error", "exit_code"), [(passing(Rejected("interrupted")), 4), (TryAgain("busy"), 5)])
def test_passing_state_keeps_its_class_and_its_exit_code_on_the_socket(error: TryAgain, exit_code: int) -> None:
    received = protocol.revive(protocol.describe(error))
    assert (type(received), received.code, received.exit_code) == (TryAgain, error.code, exit_code)


@pytest.mark.parametrize(("code", "kind"), [("machine-failed", Refusal), ("no-machine", TryAgain)])
def test_rejection_of_release_2_0_gets_its_class_and_stays_a_rejection_on_the_socket(code: str, kind: type) -> None:
    received = protocol.revive({"class": "Rejected", "code": code, "message": "text"})
    assert (type(received), received.code) == (kind, code)
    assert protocol.describe(received)["class"] == "Rejected"
