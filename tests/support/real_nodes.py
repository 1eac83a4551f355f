"""Fixtures for tests of real nodes. A file of such tests has `pytestmark = pytest.mark.usefixtures("real_nodes")`."""

from __future__ import annotations

import gc
import inspect
import os
import sys
from collections.abc import Callable, Iterator, Mapping
from functools import cache, partial
from pathlib import Path
from typing import Any

import pytest

import raftcluster
from raftcluster.assembly.operations import load_mail
from raftcluster.internal import limits
from raftcluster.lifecycle.tombstone_search import TombstoneSearch
from raftcluster.mail import postconf
from raftcluster.mail.postfix.extension import USUAL_DIRECTORY
from raftcluster.membership.api import Members
from raftcluster.membership.reconciliation import decisions, reconciler
from raftcluster.membership.reconciliation.reconciler import Reconciler
from raftcluster.membership.teardown import destruction as destruction_decisions
from raftcluster.transport.certificates import Minted, issue
from raftcluster.transport.mint import mint
from tests.support.helpers import PATIENCE_SECONDS


@pytest.fixture(scope="module")
def frequent_reconciliation() -> Iterator[None]:
    """Run the reconcilers of this process every 0.2 seconds.

    Nothing wakes a reconciler for the last step of a certificate generation, so that step waits for the next periodic
    run. Forming a cluster takes several generations.
    """
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("raftcluster.node.membership.Reconciler", partial(Reconciler, interval_s=0.2))
        yield


@pytest.fixture(scope="module")
def polls_less_often() -> Iterator[None]:
    """Have `testing.Cluster` poll no more often than `eventually` does.

    A poll queries every node and wakes its reconciler. On a busy machine, that takes CPU time from the awaited work.
    """
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("raftcluster.testing.cluster.POLL_SECONDS", 0.05)
        yield


@pytest.fixture(scope="module")
def enough_disk_space() -> Iterator[None]:
    """Disable the alarm for low disk space, which would depend on the host that runs the tests."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(limits, "DISK_ALARM_BYTES", 0)
        yield


USUAL_SECONDS = limits.CALL_SECONDS
PROMPT = ("raftcluster.mail.policy.", "raftcluster.assembly.service")
"""The modules that keep the product's default deadline, because they answer Postfix."""


def with_the_usual_deadline() -> set[Callable[..., Any]]:
    """The calls of the API that wait for `CALL_SECONDS` when their caller names no deadline."""
    load_mail()
    for name in raftcluster.__all__:
        getattr(raftcluster, name)  # A module that is first imported under the patch would keep its deadline forever.
    modules = [m for name, m in sys.modules.items() if name.startswith("raftcluster.") and not name.startswith(PROMPT)]
    kinds = {kind for module in modules for kind in vars(module).values() if inspect.isclass(kind)}
    calls = {inspect.unwrap(call) for kind in kinds for call in vars(kind).values() if inspect.isfunction(call)}
    return {
        call
        for call in calls
        if call.__module__.startswith("raftcluster.")
        and not call.__module__.startswith(PROMPT)
        and (call.__kwdefaults__ or {}).get("deadline") == limits.CALL_SECONDS
    }


def _of_members(*names: str) -> list[Callable[..., Any]]:
    """The methods of `node.members` with these names, from which clients also take the defaults."""
    return [getattr(Members, name) for name in names]


@pytest.fixture(scope="module")
def long_call_deadlines() -> Iterator[None]:
    """Let a call without a deadline wait for half a minute.

    On a busy machine a change of leader may take longer than `CALL_SECONDS`, which is no fault. Tests of deadlines name
    their own.
    """
    with pytest.MonkeyPatch.context() as patch:
        for call in with_the_usual_deadline():
            patch.setitem(call.__kwdefaults__, "deadline", PATIENCE_SECONDS)  # type: ignore[arg-type]
        for call in _of_members("remove", "replace", "move"):
            patch.setitem(call.__kwdefaults__, "wait_s", 2 * PATIENCE_SECONDS)  # type: ignore[arg-type]
        for call in _of_members("enable_feature"):
            patch.setitem(call.__kwdefaults__, "deadline", 2 * PATIENCE_SECONDS)  # type: ignore[arg-type]
        patch.setattr(limits, "CALL_SECONDS", PATIENCE_SECONDS)
        yield


MINTERS = (
    "raftcluster.lifecycle.forming.empty_host.mint",
    "raftcluster.membership.joining.creation.mint",
    "raftcluster.membership.reconciliation.reconciler.mint",
)


@pytest.fixture(scope="module")
def signs_in_process() -> Iterator[None]:
    """Have the nodes of this process sign certificates themselves.

    The child process that otherwise signs is half the cost of a new cluster. Nodes in processes of their own still
    start it, and so do those of a test with `signs_in_child`.
    """

    def sign(
        cluster_id: str, generation: int, requests: Mapping[str, bytes], manifest: bytes = b"", **_: bool
    ) -> Minted:
        return issue(cluster_id, generation, requests, manifest)

    with pytest.MonkeyPatch.context() as patch:
        for name in MINTERS:
            patch.setattr(name, sign)
        yield


@pytest.fixture
def signs_in_child(monkeypatch: pytest.MonkeyPatch) -> None:
    """Have certificates signed as in the product."""
    for name in MINTERS:
        monkeypatch.setattr(name, mint)


@pytest.fixture(scope="module")
def reads_postfix_once() -> Iterator[None]:
    """Let the nodes of this process share what they read of the host's own Postfix, while its files stay the same.

    Otherwise each node that serves mail runs `postconf` six times when it starts. A test's own Postfix or `postconf`
    is read every time.
    """
    usual_program = postconf.find("postconf")
    read_at = cache(lambda *change_times: postconf.read_configuration())

    def read() -> postconf.Configuration | None:
        if "MAIL_CONFIG" in os.environ or postconf.find("postconf") != usual_program:
            return postconf.read_configuration()
        return read_at(*postconf.change_times(Path(USUAL_DIRECTORY)) or ())

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("raftcluster.mail.postfix.extension.read_configuration", read)
        yield


@pytest.fixture(scope="module")
def no_full_collections() -> Iterator[None]:
    """Put off full garbage collections until the tests of this file have ended.

    A full collection stops all nodes of this process while it walks through what earlier tests have left. On a busy
    machine that takes longer than the election timeout, and the leader changes in the middle of a test.
    """
    young, middle, old = gc.get_threshold()
    gc.set_threshold(young, middle, 1_000_000_000)
    yield
    gc.set_threshold(young, middle, old)


@pytest.fixture(scope="module")
def real_nodes(
    frequent_reconciliation: None,
    polls_less_often: None,
    enough_disk_space: None,
    long_call_deadlines: None,
    signs_in_process: None,
    reads_postfix_once: None,
    no_full_collections: None,
) -> None:
    """Make the nodes of this process independent of the speed and the free space of the host."""


@pytest.fixture
def default_call_deadlines(monkeypatch: pytest.MonkeyPatch) -> None:
    """Undo `long_call_deadlines`, for tests of calls that time out. Calls wait at most as long as in the product."""
    for call in with_the_usual_deadline():
        monkeypatch.setitem(call.__kwdefaults__, "deadline", USUAL_SECONDS)  # type: ignore[arg-type]
    for call in _of_members("remove", "replace", "move"):
        monkeypatch.setitem(call.__kwdefaults__, "wait_s", USUAL_SECONDS)  # type: ignore[arg-type]
    monkeypatch.setattr(limits, "CALL_SECONDS", USUAL_SECONDS)


@pytest.fixture
def short_recovery_delays(monkeypatch: pytest.MonkeyPatch) -> None:
    """Shorten the nodes' delays, for in-process tests of nodes that return after an absence.

    There is no slow network between these nodes. They wait less for each other, and an isolated node asks sooner for
    readmission or for a tombstone. The rate limit on such requests is raised, because all come from one address. The
    tests in tests/e2e use the product's delays.
    """
    monkeypatch.setattr(decisions, "READMISSION_DELAY", 1.0)
    monkeypatch.setattr(reconciler, "READMISSION_INTERVAL", 1.0)
    monkeypatch.setattr(reconciler, "PROPOSE_TIMEOUT", 1.0)
    monkeypatch.setattr(destruction_decisions, "FAREWELL_TIMEOUT", 1.0)
    monkeypatch.setattr(limits, "JOIN_PER_SECOND", 50.0)
    monkeypatch.setattr("raftcluster.node.membership.TombstoneSearch", partial(TombstoneSearch, interval_s=0.5))
