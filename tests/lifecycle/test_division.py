"""What only one host may keep is divided exactly when a cluster is dismantled, however long that takes."""

import threading
from contextlib import ExitStack
from functools import partial

import pytest

import raftcluster
from raftcluster import Node
from raftcluster.mail.quarantine.division import MessageDivision
from raftcluster.mail.quarantine.ids import make_id
from raftcluster.membership.reconciliation import reconciler
from raftcluster.membership.teardown import destruction
from raftcluster.membership.teardown.tombstone import Archive
from raftcluster.objects import Queue, Table
from raftcluster.objects.methods import command
from raftcluster.storage.directory import archive, knows_removal
from tests.support.clusters import SECONDS, Cluster
from tests.support.helpers import eventually
from tests.support.parts import backend_of
from tests.support.quarantine_nodes import file_of, hold, message

pytestmark = [pytest.mark.usefixtures("real_nodes", "short_recovery_delays"), pytest.mark.slow]


class Jobs(Queue[str], name="jobs"):
    notes = Table(str, key=str)

    @command
    def note(self, text: str) -> None:
        self.notes["last"] = text


SETTINGS = {"quarantine": ("127.0.0.1", 0), "machines": [Jobs()]}


def form(folder, size):
    return Cluster(folder, size, **SETTINGS | {"machines": lambda: [Jobs()]})


@pytest.fixture
def three(tmp_path):
    with form(tmp_path, 3) as cluster:
        yield cluster


@pytest.fixture
def stack():
    with ExitStack() as opened:
        yield opened


def reopen(stack, cluster, number):
    node = cluster.nodes[number]
    eventually(lambda: node.closed, SECONDS, "the node leaves")
    node.close()
    return stack.enter_context(Node.open(cluster.path(number), **SETTINGS))


def add_jobs(node):
    """Add a dead letter, and three jobs: one that is taken, one that is ready and one that is delayed."""
    jobs = Jobs(node)
    jobs.schedule("dead", max_attempts=1)
    taken = jobs.take(600)
    jobs.fail(taken.id, taken.attempt)
    jobs.put("taken")
    jobs.take(600)
    jobs.put("ready")
    jobs.schedule("delayed", delay=600)
    jobs.note("everywhere")


def count_jobs(node):
    return len(Jobs(node)), Jobs(node).count_dead()


def test_jobs_stay_on_one_host_that_is_no_arbiter(three, stack):
    add_jobs(three[0])
    three[0]._directory.update_node(arbiter=True)
    three[0].destroy("test", every_node=True, keep_data=True)
    alone = [reopen(stack, three, number) for number in range(3)]
    assert count_jobs(alone[0]) == (0, 0)
    assert sorted(map(count_jobs, alone[1:])) == [(0, 0), (3, 1)]
    for node in alone:
        assert Jobs(node).notes["last"] == "everywhere"
        assert Jobs(node).put("new", priority=-1) == 5
        assert Jobs(node).take(600).item == "new"
        assert node.verify().verdict == "sound"


def test_removed_host_leaves_the_jobs_to_the_cluster_and_a_stopped_one_keeps_them(three, stack):
    add_jobs(three[1])
    three[0].members.remove("mx2")
    eventually(lambda: knows_removal(three.path(2)), what="it learns of its removal")
    for number, expected in ((2, (0, 0)), (1, (3, 1))):
        three.stop(number)
        raftcluster.destroy_host(three.path(number), confirm="test", keep_data=True, machines=[Jobs()])
        assert count_jobs(stack.enter_context(Node.open(three.path(number), **SETTINGS))) == expected


@pytest.mark.nightly
@pytest.mark.parametrize("hangs", [False, True])
def test_members_wait_for_a_slow_host_but_not_for_one_that_hangs(three, stack, monkeypatch, hangs):
    ids = [hold(three[2], message(str(number))) for number in range(2)]
    eventually(lambda: all(file_of(node, message_id).exists() for node in three for message_id in ids))
    add_jobs(three[0])
    monkeypatch.setattr(destruction, "DESTROY_TIMEOUT", 2.0)
    monkeypatch.setattr(reconciler, "SIGN_OF_LIFE_INTERVAL", 0.1)
    claim_share = MessageDivision.claim_share
    resumed = threading.Event()
    stack.callback(resumed.set)

    def slowly(self, on_progress):
        if self._context.host.name == "mx2":
            if hangs:
                resumed.wait()
                return
            for _ in range(40):
                resumed.wait(0.1)
                on_progress()
        claim_share(self, on_progress)

    monkeypatch.setattr(MessageDivision, "claim_share", slowly)
    three[0].destroy("test", every_node=True, keep_data=True)
    others = [reopen(stack, three, number) for number in (0, 1)]
    counts = [node.quarantine.usage()["messages"] for node in others]
    if hangs:  # Nothing proves that the third host has its share.
        assert counts == [2, 2]
        assert (3, 1) in map(count_jobs, others)
    else:
        assert counts == [0, 0]
        assert reopen(stack, three, 2).quarantine.usage()["messages"] == 2


def test_tombstone_does_not_cut_short_the_wait_for_a_member_that_still_claims(tmp_path, stack, monkeypatch):
    claim_share = MessageDivision.claim_share
    resumed = threading.Event()

    def slowly(self, on_progress):
        if self._context.host.name == "mx1":
            resumed.wait()
        claim_share(self, on_progress)

    monkeypatch.setattr(MessageDivision, "claim_share", slowly)
    cluster = stack.enter_context(form(tmp_path, 2))
    stack.callback(resumed.set)
    ids = [hold(node, message(node.name)) for node in cluster]
    eventually(lambda: all(file_of(node, message_id).exists() for node in cluster for message_id in ids))
    cluster[0].destroy("test", every_node=True, keep_data=True)
    find_tombstone = partial(Archive(archive(cluster.path(0))).find, cluster[0].cluster_id)
    eventually(find_tombstone)
    backend_of(cluster[0]).bury(find_tombstone())  # A node also finds it by itself while it has no leader.
    decide, deciders = reconciler.decide, []
    monkeypatch.setattr(reconciler, "decide", lambda view, local: deciders.append(local.node_id) or decide(view, local))
    eventually(lambda: cluster[0].closed or deciders.count(cluster[0].id) > 1, what="it has seen the tombstone")
    assert not cluster[0].closed
    resumed.set()
    assert [reopen(stack, cluster, number).quarantine.usage()["messages"] for number in range(2)] == [1, 1]


def test_file_of_a_deferred_message_is_no_former_mail_after_a_dismantling_or_a_join(tmp_path, stack):
    def compared(node):
        eventually(lambda: node._mail.quarantine._former_mail._next_comparison, what="the files are compared")
        return node

    with form(tmp_path, 2) as cluster:
        for node in cluster:
            # A kill between writing a message and marking it as unacknowledged leaves such a file.
            now = compared(node).query("quarantine", lambda tables, now: now)
            file_of(node, make_id(now)).write_bytes(message("deferred"))
        cluster[0].destroy("test", every_node=True, keep_data=True)
        first, second = (compared(reopen(stack, cluster, number)) for number in range(2))
        second.close()
        own, other = (("127.0.0.1", port) for port in cluster.ports)
        token = str(first.members.invite("mx1"))
        raftcluster.join(
            cluster.path(1), address=own, token=token, node="mx1", listen=other, machines=[Jobs()], keep_data=True
        )
        compared(stack.enter_context(Node.open(cluster.path(1), **SETTINGS)))
        assert not list(tmp_path.glob("*/quarantine-former/*"))
