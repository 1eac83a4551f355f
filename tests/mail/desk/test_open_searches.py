"""A node keeps a bounded number of the desk's unfinished searches."""

from random import Random
from types import SimpleNamespace

from raftcluster.mail.desk import mail_search
from tests.support.helpers import SEED


def test_interleaved_searches_finish_even_when_they_exceed_the_cache_size(monkeypatch):
    monkeypatch.setattr(mail_search, "random", Random(SEED))
    kept = mail_search.UnfinishedSearches()
    unfinished = set(range(mail_search.DESK_SEARCHES + 4))
    for _ in range(20):
        for number in sorted(unfinished):
            cursor = SimpleNamespace(search_id=number)
            steps = (kept.take(cursor, "ann") or 0) + 1
            if steps == 3:
                unfinished.remove(number)
            else:
                kept.keep(cursor, "ann", steps)
    assert not unfinished
