"""The cost of grouping delivery attempts when a botnet forges the same sender and recipient."""

import cProfile

import pytest

from raftcluster.mail.desk.evidence import Attempt
from raftcluster.mail.desk.history import deferred_mails
from raftcluster.mail.maillog.entry import PASSED, REJECTED, MailLogEntry


def count_calls(bots: int, sender: str, reason: str) -> int:
    entries = []
    for n in range(bots):
        forged = MailLogEntry(20 * n, REJECTED, f"2001:db8:{n}::1", "", sender, "ann@example.org", reason="new")
        entries += [forged, forged._replace(time=20 * n + 10, action=PASSED, client="192.0.2.1", reason=reason)]
    with cProfile.Profile() as profile:
        mails = deferred_mails([Attempt("mx1", entry) for entry in entries], [])
    assert sum(len(mail.attempts) for mail in mails) == bots
    return sum(each.callcount for each in profile.getstats())


@pytest.mark.slow
@pytest.mark.parametrize("reason", ["known", "waited"])
@pytest.mark.parametrize("sender", ["", "boss@example.net"])
def test_grouping_cost_is_linear_in_the_number_of_attempts(sender: str, reason: str) -> None:
    assert count_calls(450, sender, reason) < 4.5 * count_calls(150, sender, reason)
