"""A filter of the mail log looks only at its own field."""

import pytest

from raftcluster import select_logs
from raftcluster.types import Batch, Logged, MailLogEntry


@pytest.mark.parametrize(
    ("about", "pattern", "entry"),
    [
        ("client", "192.0.2.0/24", {"client": "192.0.2.7"}),
        ("client", "example.net", {"client_name": "mx.example.net"}),
        ("client", "unknown", {"client": "192.0.2.7"}),
        ("sender", "example.net", {"sender": "a@example.net"}),
        ("sender", "", {"recipient": "b@example.org"}),
        ("recipient", "/./", {"recipient": "b@example.org"}),
    ],
)
def test_filter_matches_an_entry_even_if_unrelated_fields_are_missing(about, pattern, entry):
    wanted = Logged("mx1", MailLogEntry(0, "Passed", **entry))
    gap = Logged("mx1", MailLogEntry(0, "Dropped", category="log", lost=7))
    (batch,) = select_logs([Batch([wanted, gap], [])], **{about: pattern})
    assert batch.entries == [wanted]
