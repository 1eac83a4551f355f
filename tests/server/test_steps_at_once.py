"""Steps that are started at once on two hosts end as if they had been taken one after the other."""

import threading
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import pytest

from raftcluster import Envelope, RaftclusterError, Rejected, TryAgain
from raftcluster.assembly.restarts import Restarter
from raftcluster.mail.quarantine.division import MessageDivision
from raftcluster.membership import api
from raftcluster.testing import Cluster
from tests.support.helpers import eventually

pytestmark = [pytest.mark.usefixtures("real_nodes"), pytest.mark.slow]


def host(cluster, number):
    return cluster.client(number).cluster


def invite(cluster, inviter, number):
    return host(cluster, inviter).invite(f"mx{number}", ["127.0.0.1"])


def form(cluster, *numbers):
    for number in numbers:
        host(cluster, number).join(invite(cluster, 0, number))
        eventually(lambda number=number: host(cluster, number).state() == "member")


def hold(node):
    envelope = Envelope("anna@example.net")
    envelope.rcpt("ben@example.org")
    return node.quarantine.hold(envelope, f"Subject: {node.name}\r\n\r\nHello\r\n".encode())


def at_once(*steps):
    """Take the steps on a thread each, and return their errors, with None for a success."""
    barrier = threading.Barrier(len(steps))
    with ThreadPoolExecutor(len(steps)) as pool:
        futures = [pool.submit(lambda step=step: (barrier.wait(), step())) for step in steps]
    errors = [each.exception() for each in futures]
    assert all(isinstance(each, RaftclusterError | None) for each in errors), errors
    return errors


def held_by_cluster(cluster):
    """Return the ids of the messages of each cluster that the hosts now make up."""
    clients = {cluster[number].cluster_id: cluster.client(number) for number in range(len(cluster))}
    return [each.id for client in clients.values() for each in client.quarantine.list().messages]


@pytest.mark.parametrize(
    ("size", "other", "alone"),
    [
        (2, "leave", [0, 1]),
        pytest.param(3, "leave", [0, 1, 2], marks=pytest.mark.nightly),
        pytest.param(3, "remove", [0, 1, 2], marks=pytest.mark.nightly),
        pytest.param(3, "remove the same", [1], marks=pytest.mark.nightly),
        pytest.param(3, "dismantle", [0, 1, 2], marks=pytest.mark.nightly),
    ],
)
def test_host_leaves_while_another_takes_a_step(size, other, alone):
    with Cluster(size, standalone=True, quarantine=True) as cluster:
        form(cluster, *range(1, size))
        messages = [hold(node) for node in cluster]
        step = {
            "leave": host(cluster, 0).leave,
            "remove": partial(cluster.client(0).members.remove, "mx2"),
            "remove the same": partial(cluster.client(0).members.remove, "mx1"),
            "dismantle": partial(host(cluster, 0).dismantle, "test"),
        }[other]
        left, error = at_once(host(cluster, 1).leave, step)
        assert left is None
        if other == "remove" and isinstance(error, TryAgain):
            eventually(lambda: len(cluster.client(0).members.list()) == 2)
            step()
        else:
            assert error is None
        eventually(lambda: all(host(cluster, number).state() == "standalone" for number in alone))
        assert sorted(held_by_cluster(cluster)) == sorted(messages)


@pytest.mark.nightly
@pytest.mark.parametrize("other", ["leave", "dismantle", "join"])
def test_host_joins_one_that_takes_a_step(other):
    with Cluster(2, standalone=True, quarantine=True) as cluster:
        messages = [hold(node) for node in cluster]
        first, second = host(cluster, 0), host(cluster, 1)
        step = {
            "leave": first.leave,
            "dismantle": partial(first.dismantle, "test"),
            "join": partial(first.join, invite(cluster, 1, 0)),
        }[other]
        join = partial(second.join, invite(cluster, 0, 1))
        errors = at_once(join, step)
        if other == "join" and None not in errors:  # Each has closed its port to the other, and changed nothing.
            join()
        expected = "member" if other == "join" else "standalone"
        eventually(lambda: first.state() == second.state() == expected)
        eventually(lambda: sorted(held_by_cluster(cluster)) == sorted(messages))


def test_host_that_has_begun_to_join_admits_no_other(monkeypatch):
    suspend = Restarter.suspend
    refusals = []

    def let_another_host_join_first(restarter, reason):
        monkeypatch.setattr(Restarter, "suspend", suspend)
        with pytest.raises(TryAgain, match="mx1 is joining another cluster") as caught:
            host(cluster, 2).join(invitation)
        refusals.append(caught.value.code)
        suspend(restarter, reason)

    with Cluster(3, standalone=True) as cluster:
        invitation = invite(cluster, 1, 2)
        monkeypatch.setattr(Restarter, "suspend", let_another_host_join_first)
        form(cluster, 1)
        assert (refusals, host(cluster, 2).state()) == (["change-under-way"], "standalone")
        form(cluster, 2)


def test_removal_waits_its_turn_from_the_hand_over_of_another_members_mail(monkeypatch):
    complete = MessageDivision.complete_hand_over
    refusals = []

    def remove_another_first(self, member, pause):
        if member.name == "mx2":
            with pytest.raises(TryAgain, match="mx2 is being removed") as caught:
                cluster[0].members.remove("mx1")
            refusals.append(caught.value.code)
            with pytest.raises(TryAgain, match="holds no new mail"):
                hold(cluster[2])
        complete(self, member, pause)

    monkeypatch.setattr(MessageDivision, "complete_hand_over", remove_another_first)
    with Cluster(3, quarantine=True) as cluster:
        cluster[0].members.remove("mx2")
        assert refusals == ["change-under-way"]
        cluster.kill(2)
        cluster[0].members.remove("mx1")
        cluster.close()


@pytest.mark.parametrize("change", ["remove", "rename"])
def test_spare_token_is_revoked_only_with_the_change_that_frees_its_name(monkeypatch, change):
    administer = api.administer

    def refuse(host, command, author, reason):
        if command[0] in ("leaving", "name"):
            raise Rejected("another step was first")
        return administer(host, command, author, reason)

    with Cluster(2) as cluster:
        node = cluster[0]
        spare = node.members.invite("mx7")
        node.members.rename("mx1", "mx7")
        step = partial(node.members.remove, "mx7") if change == "remove" else partial(node.members.rename, "mx7", "mx8")
        with monkeypatch.context() as patch:
            patch.setattr(api, "administer", refuse)
            with pytest.raises(Rejected, match="another step"):
                step()
        assert not any(each.revoked for each in node.tokens.list())
        step()
        assert [each.token_id for each in node.tokens.list() if each.revoked] == [spare.id]
        cluster.close()
