"""A worker's own `on_unavailable` at a node that answers, but has no quorum."""

import asyncio
import queue

import pytest

from raftcluster import Mail, Worker
from raftcluster.testing import Cluster

pytestmark = [pytest.mark.usefixtures("real_nodes"), pytest.mark.slow]

MAIL = {"client": "192.0.2.7", "sender": "a@example.net", "recipient": "b@example.org"}
DEADLINE = 1.0


def verdicts(worker):
    """Return the verdict of each way to check a mail."""
    greylist = worker.greylist
    submitted = queue.SimpleQueue()
    greylist.submit(lambda verdict, _: submitted.put(verdict), **MAIL, deadline=DEADLINE)
    return [
        submitted.get(timeout=30),
        greylist.check(**MAIL, deadline=DEADLINE),
        asyncio.run(greylist.acheck(**MAIL, deadline=DEADLINE)),
        *greylist.check_many([Mail(**MAIL)] * 2, deadline=DEADLINE),
        *asyncio.run(greylist.acheck_many([Mail(**MAIL)] * 2, deadline=DEADLINE)),
    ]


@pytest.mark.parametrize(
    ("setting", "actions"),
    [
        ("pass", {None: "pass", "pass": "pass", "defer": "defer"}),
        ("defer", {None: "defer", "pass": "pass", "defer": "defer"}),
        ("local", {None: "defer", "pass": "defer"}),  # The node's own table makes a new triplet wait.
    ],
)
def test_argument_decides_the_mail_that_no_table_decides(setting, actions):
    with Cluster(2, replay=False) as cluster:
        cluster[0].greylist.configure({"on_unavailable": setting, "text": "Wait, %r"})
        path = cluster.worker(0).path
        cluster.stop(1)
        for argument, action in actions.items():
            with Worker(path, on_unavailable=argument) as worker:
                found = verdicts(worker)
                assert {(each.action, each.degraded) for each in found} == {(action, True)}
                assert {each.text for each in found} == {"Wait, example.org" if action == "defer" else ""}
                assert worker.greylist.check(**MAIL, authenticated=True).action == "pass"
