"""A read that fails until its deadline reports the cause, even if its last attempt merely times out."""

import asyncio

import pytest

from raftcluster import Unavailable
from raftcluster.consensus.runtime import Runtime
from raftcluster.testing import Cluster

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("is_async", [False, True])
def test_timed_out_read_reports_the_error_from_the_previous_attempt(monkeypatch, is_async):
    answers = [Unavailable("no leader is known")]

    def answer_only_once(runtime, read, within):
        if answers:
            read.on_error(answers.pop())

    with Cluster(1) as cluster:
        runtime = cluster[0]._replication.runtime
        ask = Runtime._ask
        # The unusual age keeps the reads of the node's own threads apart from this one.
        monkeypatch.setattr(Runtime, "_ask", lambda *given: (answer_only_once if given[2] == 77 else ask)(*given))
        query = runtime.aquery if is_async else runtime.query
        with pytest.raises(Unavailable, match="no leader is known"):
            asyncio.run(query("cluster", lambda tables, now: None, consistency=77.0, deadline=3.0))
