"""A filter of the mail log looks only at its own field."""

import pytest

from raftcluster import select_logs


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
    gap = {"category": "log", "action": "Dropped", "lost": 7}
    (batch,) = select_logs([{"entries": [("mx1", entry), ("mx1", gap)]}], **{about: pattern})
    assert batch["entries"] == [("mx1", entry)]
