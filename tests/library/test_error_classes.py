"""The class of an error is the same at a node and at a worker, and a command's errors are stored as in release 1.0."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

import raftcluster
from raftcluster.calls import protocol
from raftcluster.errors import NotRunning, RaftclusterError, Refusal, Rejected, StorageRefusal, TryAgain
from raftcluster.internal.error_classes import rejected_for_now
from raftcluster.objects import Replicated, Table, command
from raftcluster.testing import Cluster
from tests.support.helpers import eventually, free_ports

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


@pytest.mark.parametrize(
    ("error", "exit_code"), [(rejected_for_now("rejected", "interrupted"), 4), (TryAgain("busy"), 5)]
)
def test_passing_state_keeps_its_class_and_its_exit_code_on_the_socket(error: TryAgain, exit_code: int) -> None:
    received = protocol.revive(protocol.describe(error))
    assert (type(received), received.code, received.exit_code) == (TryAgain, error.code, exit_code)


@pytest.mark.parametrize(("code", "kind"), [("machine-failed", Refusal), ("no-machine", TryAgain)])
def test_error_that_an_older_node_sends_as_a_rejection_gets_its_class(code: str, kind: type) -> None:
    received = protocol.revive({"class": "Rejected", "code": code, "message": "text"})
    assert (type(received), received.code, received.exit_code) == (kind, code, 4)


FEATURE_ERRORS = {
    "config.set('a/b', 1, expect_revision=7)": "RevisionMismatch",
    "greylist.configure({'delay': 61}, expect_revision=7)": "RevisionMismatch",
    "lease('taken').__enter__()": "LeaseHeld",
    "quarantine.show('0' * 32)": "UnknownMessage",
}
FIRST_CALL = """
import sys, raftcluster
try:
    raftcluster.{kind}(sys.argv[1]).{call}
except Exception as error:
    print(type(error).__name__)
"""


def test_error_of_a_feature_has_its_class_in_every_process(tmp_path: Path) -> None:
    """A new process has loaded only the feature that it calls, and must know the class all the same."""
    raftcluster.init(tmp_path / "n", cluster="test", node="one", listen=("127.0.0.1", *free_ports(1)))
    options = {"policy": None, "quarantine": True, "nameservers": "none", "ready_seconds": 60}
    with raftcluster.Service(tmp_path / "n", **options) as service, service.node.lease("taken"):
        for call, expected in FEATURE_ERRORS.items():
            with pytest.raises(getattr(raftcluster, expected)):
                eval(f"node.{call}", {"node": service.node})  # noqa: S307
            for kind, socket in ("Worker", "workers.sock"), ("Client", "control.sock"):
                command = [sys.executable, "-c", FIRST_CALL.format(kind=kind, call=call), tmp_path / "n" / socket]
                done = subprocess.run(command, capture_output=True, text=True, timeout=120, check=True)
                assert done.stdout.strip() == expected, (kind, call)
