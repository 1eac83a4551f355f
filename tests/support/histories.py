"""Lets a test reach the limit of a history with a few changes."""

import pytest

from raftcluster.internal import limits


def shorten_histories(monkeypatch: pytest.MonkeyPatch, entries: int) -> None:
    """Make each audit trail and each configuration key keep only this many entries, however recent they are."""
    monkeypatch.setattr(limits, "HISTORY_REVISIONS", entries)
    monkeypatch.setattr(limits, "HISTORY_SECONDS", 0)
