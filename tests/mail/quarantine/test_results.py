"""What a recipient's state says about earlier releases."""

import pytest

from raftcluster.mail.quarantine.alone import ReleaseNote
from raftcluster.mail.quarantine.envelope import Envelope
from raftcluster.mail.quarantine.machine import Release
from raftcluster.mail.quarantine.summaries import recipient_state

UNANSWERED_ALONE = ReleaseNote(bytes(16), 1, 1, "Kim").detail


@pytest.mark.parametrize(
    ("release", "ending"),
    [
        (Release(1), ""),
        (Release(1, "delivered", since=1, claims=2), ""),
        (Release(1, "claimed", since=1, until=2**60, claims=1), "no result yet, so the mail may have arrived."),
        (Release(1, "claimed", since=1, until=2, claims=1), "not known whether the mail has arrived."),
        (Release(1, "held", since=1, detail=UNANSWERED_ALONE), "not known whether the mail has arrived."),
        (Release(1, "failed", since=1, claims=1, detail=UNANSWERED_ALONE), "not known whether the mail has arrived."),
        (Release(1, "failed", since=1, claims=1, detail="550 no"), "A release has failed."),
        (Release(1, "failed", since=1, claims=2, detail="550 no"), "but an earlier one may have arrived."),
    ],
)
def test_caution_is_no_more_certain_than_the_record(release: Release, ending: str) -> None:
    envelope = Envelope("a@example.net")
    envelope.rcpt("b@example.org")
    caution = recipient_state(envelope.recipients[0], release).caution
    assert (caution.endswith(ending), bool(caution)) == (True, bool(ending))
