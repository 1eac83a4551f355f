"""A command that builds an entry of the mail log has the same outcome as on a node of release 0.8."""

import pytest

from raftcluster import Rejected
from raftcluster.objects import Replicated, Table, command
from raftcluster.testing import Cluster
from raftcluster.types import MailLogEntry

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("real_nodes")]


class Review(Replicated, name="review"):
    entries = Table(MailLogEntry)

    @command
    def build(self, spf: str) -> None:
        self.entries["built"] = MailLogEntry(1.5, "Rejected", spf=spf)

    @command
    def keep(self, entry: MailLogEntry) -> None:
        self.entries["given"] = entry


def test_entry_with_an_spf_result_is_stored_only_if_the_caller_has_built_it():
    with Cluster(1, Review, mail=False, replay=False) as cluster:
        review = Review(cluster[0])
        with pytest.raises(Rejected, match="_EntryWithSpf"):
            review.build("fail")
        review.build("")
        review.keep(MailLogEntry(1.5, "Rejected", spf="fail"))
        assert list(review.entries) == ["built", "given"]
