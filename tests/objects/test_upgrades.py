"""Replicated classes that change while their cluster runs."""

import os
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass

import pytest

from raftcluster import DataVersion, Migration, Node, OutcomeUnknown, Unavailable, backup, join, once
from raftcluster.errors import TryAgain
from raftcluster.objects import Dict, Replicated, Table, command
from raftcluster.testing import Cluster
from tests.support.helpers import free_ports

pytestmark = pytest.mark.slow

PATIENT = 30.0


class Limits(Replicated, name="limits"):
    sent = Table(int)

    @command
    def take(self, user: str, count: int) -> int:
        self.sent[user] = used = self.sent.get(user, 0) + count
        return used


class WithReset(Limits, name="limits"):
    @command
    def reset(self, user: str) -> bool:
        return self.sent.delete(user)


class WithFloats(WithReset, name="limits"):
    sent = Table(float)


@dataclass
class Usage:
    recipients: int = 0
    messages: int = 0


def to_usage(recipients: int) -> Usage:
    return Usage(recipients, messages=1)


class Limits2(Replicated, name="limits", version=2):
    sent = Table(Usage, upgrade={1: to_usage})

    @command
    def take(self, user: str, count: int, messages: int = 1) -> int:
        old = self.sent.get(user, Usage())
        self.sent[user] = Usage(old.recipients + count, old.messages + messages)
        return old.recipients + count


class Notes(Dict[str, str], name="notes"): ...


def restart(cluster, number, *machines):
    cluster.stop(number)
    return cluster.start(number, *machines)


def refusal(call, *arguments, **named):
    with pytest.raises(TryAgain) as caught:
        call(*arguments, **named)
    return caught.value.code, caught.value.subject


@contextmanager
def background_calls(handle, user):
    """Send commands continuously in the background, and check that none is rejected, lost or applied twice."""
    is_over = threading.Event()

    def call():
        count, request = 0, os.urandom(16)
        while not is_over.wait(0.005):
            try:
                with once(request):
                    assert handle.take(user, 1) == count + 1
                count, request = count + 1, os.urandom(16)
            except TryAgain:  # No call may be refused during the upgrade.
                raise
            except Unavailable, OutcomeUnknown:
                continue
        return count

    with ThreadPoolExecutor(1) as pool:
        caller = pool.submit(call)
        try:
            yield
        finally:
            is_over.set()
        assert caller.result() > 0


@pytest.mark.nightly
def test_new_command_is_enabled_only_after_all_hosts_upgrade():
    with Cluster(3, Limits) as cluster, background_calls(Limits(cluster.worker(1), deadline=PATIENT), "ben"):
        first = WithReset(restart(cluster, 0, WithReset), deadline=PATIENT)
        first.take("anna", 5)
        assert refusal(first.reset, "anna") == ("not-enabled", "mx1, mx2")
        restart(cluster, 1, WithReset)
        cluster.kill(2)
        assert refusal(first.reset, "anna") == ("not-enabled", "mx2")
        cluster.start(2, WithReset)
        assert first.reset("anna")

        # After a kill the enabling is only in the node's log, after a stop in its tables.
        for end in (cluster.kill, cluster.stop):
            end(2)
            with pytest.raises(DataVersion, match=r"has reset .* this program lacks it"):
                cluster.start(2, Limits)
            with pytest.raises(DataVersion, match=r"this program has sent Table\[Any, float\]"):
                cluster.start(2, WithFloats)
            assert not WithReset(cluster.start(2, WithReset), deadline=PATIENT).reset("anna")


def test_new_member_fails_to_start_if_it_lacks_an_enabled_command(tmp_path):
    class Latest(WithReset, name="limits"):
        @command
        def users(self) -> int:
            return len(self.sent)

    with Cluster(1, WithReset) as cluster:
        WithReset(cluster[0], deadline=PATIENT).take("anna", 5)
        token, listen = str(cluster[0].members.invite("mx1")), ("127.0.0.1", free_ports(1)[0])
        join(tmp_path, address=cluster[0]._mesh.address, token=token, node="mx1", listen=listen, machines=[Limits()])
        with pytest.raises(DataVersion, match="this program lacks it"):
            Node.open(tmp_path, machines=[Limits()], nameservers="none")
        with Node.open(tmp_path, machines=[Latest()], nameservers="none") as node:
            assert refusal(Latest(node, deadline=PATIENT).users) == ("not-enabled", "mx0")
        cluster.close()
    backup.recover(tmp_path, confirm="test", machines=[Latest()])
    with Node.open(tmp_path, machines=[Latest()], nameservers="none") as node:
        assert Latest(node, deadline=PATIENT).users() == 1


@pytest.mark.nightly
def test_replicated_objects_are_migrated_during_a_rolling_upgrade():
    migrations = Migration(old=Limits(), new=Limits2()), Migration(new=Notes())
    with Cluster(3, Limits) as cluster, background_calls(Limits2(cluster.worker(1), deadline=PATIENT), "ben"):
        node = restart(cluster, 0, *migrations)
        limits, notes = Limits2(node, deadline=PATIENT), Notes(node, deadline=PATIENT)
        assert limits.take("anna", 5) == 5
        assert limits.sent["anna"] == Usage(5, 1)
        assert refusal(limits.take, "anna", 1, messages=2) == ("not-enabled", "mx1, mx2")
        assert refusal(notes.set, "a", "b") == refusal(notes.get, "a") == ("no-machine", "notes")

        restart(cluster, 1, *migrations)
        assert Limits(restart(cluster, 1, Limits), deadline=PATIENT).sent["anna"] == 5
        restart(cluster, 2, *migrations)
        assert refusal(limits.take, "anna", 1, messages=2) == ("not-enabled", "mx1")
        restart(cluster, 1, *migrations)
        assert limits.take("anna", 1, messages=2) == 6
        notes["a"] = "b"
        assert Notes(cluster.worker(1), deadline=PATIENT)["a"] == "b"

        cluster.stop(2)
        with pytest.raises(DataVersion):
            cluster.start(2, Limits)
        cluster.start(2, Limits2, Migration(old=Notes()))
        for number in (0, 1):
            node = restart(cluster, number, Limits2, Migration(old=Notes()))
        notes = Notes(node, deadline=PATIENT)
        assert refusal(notes.set, "a", "b") == refusal(notes.get, "a") == ("no-machine", "notes")
        assert Limits2(restart(cluster, 2, Limits2), deadline=PATIENT).sent["anna"] == Usage(6, 3)


@pytest.mark.nightly
def test_standalone_host_joins_a_cluster_that_has_migrated_its_objects():
    with Cluster(2, Limits, standalone=True) as cluster:
        Limits(cluster[0], deadline=PATIENT).take("anna", 5)
        for number in range(2):
            restart(cluster, number, Migration(old=Limits(), new=Limits2()))
        assert Limits2(cluster[0], deadline=PATIENT).take("anna", 1, messages=2) == 6
        cluster.client(1).cluster.join(cluster.client(0).cluster.invite("mx1", ["127.0.0.1"]))
        assert Limits2(cluster[1], deadline=PATIENT).sent["anna"] == Usage(6, 3)
        assert Limits2(restart(cluster, 1, Limits2), deadline=PATIENT).sent["anna"] == Usage(6, 3)
