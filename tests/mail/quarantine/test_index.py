"""The search index avoids reading messages, and search results never depend on its state."""

import random
from collections.abc import Iterator
from pathlib import Path

import pytest

from raftcluster.mail.quarantine import store
from raftcluster.mail.quarantine.ids import id_at
from raftcluster.mail.quarantine.search import index, reading, search
from raftcluster.mail.quarantine.search.index import SearchIndex
from raftcluster.mail.quarantine.search.matching import Terms
from tests.support.held_messages import MemoryQuarantine
from tests.support.parts import backend_of


class IndexedShelf(MemoryQuarantine):
    """Held messages with an index whose thread is not started, so that the test controls its updates."""

    def __init__(self, folder: Path) -> None:
        super().__init__()
        self.folder = folder
        self.file = folder / "index.sqlite"
        self.index = SearchIndex(self.host, folder, self.open)
        self.restart()

    def restart(self) -> None:
        self.index.close()
        self.index = SearchIndex(self.host, self.folder, self.open)
        backend_of(self.quarantine).index = self.index

    def fill(self) -> list[str]:
        return [self.hold(f"From: author{number}@example.com", f"Subject: Topic {number}.") for number in range(30)]

    def reads_for(self, message_id: str, **terms: str) -> int:
        """Assert that a search finds just this message, and return the number of messages that it has opened."""
        self.opened = 0
        assert self.found(**terms) == [message_id]
        return self.opened


@pytest.fixture
def shelf(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[IndexedShelf]:
    """The steps are so small that thirty messages need several of each kind."""
    for module in (index, reading):
        monkeypatch.setattr(module, "STATE_ROWS", 7)
    monkeypatch.setattr(index, "_NEWEST_ROWS", 3)
    monkeypatch.setattr(index, "_STEP_ENTRIES", 8)
    monkeypatch.setattr(index, "_STEP_IDS", 2)
    monkeypatch.setattr(index, "_THROTTLE_SECONDS", 0.0)
    made = IndexedShelf(tmp_path / "index")
    yield made
    made.index.close()


def test_indexed_search_reads_only_matching_messages(shelf: IndexedShelf) -> None:
    ids = shelf.fill()
    assert shelf.reads_for(ids[4], sender="author4@") == 30
    shelf.index.keep_up()
    assert shelf.reads_for(ids[4], sender="author4@") == 1
    assert shelf.reads_for(ids[0], subject="topic 0.") == 1
    assert shelf.found() == ids[::-1]
    shelf.restart()
    shelf.opened = 0
    shelf.index.keep_up()
    assert shelf.opened == 0
    assert shelf.reads_for(ids[4], address="author4@") == 1


@pytest.mark.parametrize("terms", [{}, {"sender": "author4@"}, {"subject": "topic 2"}, {"subject": "none"}])
def test_search_oldest_first_walks_no_table_once_the_index_is_complete(
    shelf: IndexedShelf, monkeypatch: pytest.MonkeyPatch, terms: dict[str, str]
) -> None:
    def oldest_first() -> list[str]:
        wanted = Terms()._replace(**terms)
        pages = [backend_of(shelf.quarantine).search_forward(wanted, "")]
        while pages[-1].next:
            pages.append(backend_of(shelf.quarantine).search_forward(wanted, pages[-1].next))
        return [each.id for page in pages for each in page.messages]

    shelf.fill()
    monkeypatch.setattr(search, "_PAGE_BYTES", 1)
    expected = shelf.found(**terms)[::-1]
    assert oldest_first() == expected
    shelf.index.keep_up()
    monkeypatch.setattr(search, "read_states_after", lambda *_: pytest.fail("the table was walked"))
    assert oldest_first() == expected


def test_search_finds_mail_that_is_not_yet_indexed(shelf: IndexedShelf) -> None:
    ids = shelf.fill()
    shelf.index.keep_up()
    new = shelf.hold("Subject: New")
    assert shelf.found(subject="new") == [new]
    since = shelf.host.now / 1000 + 0.5
    late = shelf.hold("Subject: Retried", id=id_at(int(ids[5][:12], 16) + 1))
    shelf.quarantine.discard(ids[9])
    assert shelf.found(subject="retried") == [late]
    assert shelf.found(since=since) == [late]
    assert not shelf.index.is_complete
    shelf.index.keep_up()
    assert shelf.index.is_complete


def test_list_with_since_does_not_read_older_records(shelf: IndexedShelf, monkeypatch: pytest.MonkeyPatch) -> None:
    ids = shelf.fill()
    since = shelf.quarantine.show(ids[-2]).captured / 1000
    tables = shelf.host.tables["quarantine"]
    read = []
    get = tables.get
    monkeypatch.setattr(tables, "get", lambda table, key: read.append(key.hex()) or get(table, key))
    page = shelf.quarantine.list(since=since)
    while not page.messages:
        page = shelf.quarantine.list(page.next, since=since)
    assert [each.id for each in page.messages] == ids[-2:]
    assert read == ids[-2:]


def test_discarded_and_expired_mail_is_erased_from_the_index_file(shelf: IndexedShelf) -> None:
    ids = shelf.fill()
    shelf.hold("Subject: Short-lived", lifetime=60.0)
    shelf.fill()
    shelf.index.keep_up()
    assert b"short-lived" in shelf.file.read_bytes()
    shelf.host.now += 60_000
    for message_id in shelf.found(sender="author7@"):
        shelf.quarantine.discard(message_id)
    shelf.index.keep_up()
    assert list(shelf.folder.iterdir()) == [shelf.file]
    assert b"author7@" not in shelf.file.read_bytes()
    assert b"short-lived" not in shelf.file.read_bytes()
    assert ids[8] in shelf.found(sender="author8@")
    assert shelf.folder.stat().st_mode & 0o777 == 0o700
    assert shelf.file.stat().st_mode & 0o777 == 0o600


def test_message_with_extended_expiry_stays_in_the_index(shelf: IndexedShelf) -> None:
    message_id = shelf.hold("Subject: Claimed", lifetime=60.0)
    shelf.fill()
    shelf.index.keep_up()
    shelf.host.propose("quarantine", ["claim", bytes.fromhex(message_id), 1, "id", "mx1", "root", 600_000])
    assert shelf.index.catch_up()
    assert shelf.reads_for(message_id, subject="claimed") == 1


def test_message_replicated_late_is_immediately_searchable(shelf: IndexedShelf) -> None:
    ids = shelf.fill()
    files = dict(shelf.files)
    shelf.files.clear()
    shelf.index.keep_up()
    assert sum(page.unread for page in shelf.pages(sender="author4@")) == 30
    shelf.files.update(files)
    assert shelf.found(sender="author4@") == [ids[4]]
    for _ in range(2):
        shelf.index.keep_up()
    assert shelf.reads_for(ids[4], sender="author4@") == 1


def test_stale_index_is_corrected_after_a_restore(shelf: IndexedShelf) -> None:
    shelf.fill()
    shelf.index.keep_up()
    shelf.index.close()
    restored = IndexedShelf(shelf.folder)
    ids = restored.fill()
    assert restored.found(sender="author4@") == [ids[4]]
    restored.index.keep_up()
    assert restored.index.is_complete
    assert restored.reads_for(ids[4], sender="author4@") == 1
    restored.index.close()


@pytest.mark.parametrize("damage", ["text", "noise", "cut", "pages"])
def test_corrupt_index_is_rebuilt_without_affecting_results(shelf: IndexedShelf, damage: str) -> None:
    ids = shelf.fill()
    shelf.index.keep_up()
    shelf.restart()
    intact = shelf.file.read_bytes()
    noise = random.Random(1).randbytes(len(intact))
    damaged = {
        "text": intact.replace(b"author4@", b"authorX@"),
        "noise": noise,
        "cut": intact[:5000],
        "pages": intact[:4096] + noise[4096:],
    }
    shelf.file.write_bytes(damaged[damage])
    for _ in range(2):
        assert shelf.found(sender="author4@") == [ids[4]]
        shelf.index.keep_up()
    assert shelf.reads_for(ids[4], sender="author4@") == 1


def test_index_corruption_during_a_search_raises_no_error(shelf: IndexedShelf) -> None:
    ids = shelf.fill()
    shelf.index.keep_up()
    shelf.file.write_bytes(b"no database" * 1000)
    assert shelf.found(sender="author4@") == [ids[4]]
    shelf.index.keep_up()
    assert shelf.reads_for(ids[4], sender="author4@") == 1


def test_full_disk_pauses_indexing_without_affecting_results(
    shelf: IndexedShelf, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    shelf.fill()
    shelf.index.keep_up()
    before = shelf.file.read_bytes()
    with monkeypatch.context() as patch:
        patch.setattr(store, "QUARANTINE_RESERVE_BYTES", 1 << 62)
        message_id = shelf.hold("Subject: No room")
        shelf.index.keep_up()
        assert shelf.reads_for(message_id, subject="no room") == 1
    assert shelf.file.read_bytes() == before
    assert "free disk space" in caplog.text
    shelf.index.keep_up()
    assert shelf.index.is_complete
