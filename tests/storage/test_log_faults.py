"""The file-based log under failing system calls and short writes."""

import errno
import os
import shutil
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path

import pytest

from raftcluster.errors import MissingPrivilege, StorageFailed, StorageFull
from raftcluster.internal import limits
from raftcluster.storage import log as log_module
from raftcluster.storage.log import NEXT, LogStore
from tests.storage.log_files import appends, entries_of, files, image, load_log, use_small_segments, write_log
from tests.support.helpers import eventually


def test_frame_partly_written_to_a_full_disk_is_erased_before_the_retry(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The next frame has more records, and goes into the next segment.

    The first attempt may have reached the disk in part or as a whole.
    """
    use_small_segments(monkeypatch)
    for number, share in enumerate((0.3, 0.9, 1.0)):
        path = tmp_path / str(number)
        log = LogStore(path)
        pwrite = os.pwrite

        def write_partially(file: int, data: bytes, offset: int) -> int:
            pwrite(file, data[: int(len(data) * share)], offset)  # noqa: B023 -- undone before the next round
            raise OSError(errno.ENOSPC, "No space left on device")

        with monkeypatch.context() as patch:
            patch.setattr(os, "pwrite", write_partially)
            log.submit(appends(1, 1, 700))
            eventually(lambda: log.health == "full", what="health")  # noqa: B023 -- called at once
            log.submit(appends(2, 2, 2_000))
        eventually(lambda: log.health == "ok", what="health")  # noqa: B023 -- called at once
        assert log.block() == log.scrub() == 2
        log.close()
        assert len([file for file in files(path) if file.name != NEXT]) == 2
        assert load_log(path).entries == entries_of((1, 700), (2, 2_000))


def test_short_writes_do_not_lose_log_data(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    use_small_segments(monkeypatch)
    pwrite = os.pwrite
    monkeypatch.setattr(os, "pwrite", lambda file, data, offset: pwrite(file, data[:7], offset))
    write_log(tmp_path, *(appends(index, index, 900) for index in range(1, 6)))
    assert load_log(tmp_path) == image(1, 5, 900)


def test_failed_segment_deletion_is_retried_at_the_next_compaction(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    use_small_segments(monkeypatch)
    log = LogStore(tmp_path)
    for index in range(1, 31):
        log.submit(appends(index, index, 900))
        log.block()

    def refuse(path: str) -> None:
        raise OSError(errno.ENOSPC, "No space left on device", path)

    # A failed deletion affects neither the log's health nor its content.
    first = files(tmp_path)[0]
    with monkeypatch.context() as patch:
        patch.setattr(os, "unlink", refuse)
        log.submit([("cut", 29)])
        assert log.block() == 31
        assert log.health == "ok"
    assert first.exists()
    assert log.load() == image(29, 30, 900)

    # The next cut deletes the segment.
    log.submit([("cut", 30)])
    log.block()
    assert not first.exists()
    assert log.load() == image(30, 30, 900)
    log.close()


def test_log_resumes_after_running_out_of_file_descriptors(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    use_small_segments(monkeypatch)
    log = LogStore(tmp_path)

    def refuse(path: Path, *_: object) -> int:
        raise OSError(errno.EMFILE, "Too many open files", str(path))

    with monkeypatch.context() as patch:
        patch.setattr(os, "open", refuse)
        log.submit(appends(1, 1, 3_000))
        eventually(lambda: log.health == "full", what="health")
        with pytest.raises(StorageFull, match="Too many open files") as caught:
            log.block()
        assert caught.value.remedy.startswith("allow this process more open files")
    eventually(lambda: log.health == "ok", what="health")
    log.close()
    assert load_log(tmp_path) == image(1, 1, 3_000)


@pytest.mark.parametrize(
    ("number", "error"), [(errno.EACCES, MissingPrivilege), (errno.EMFILE, StorageFull), (errno.EIO, StorageFailed)]
)
def test_unlistable_directory_is_not_treated_as_an_empty_log(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, number: int, error: type[Exception]
) -> None:
    """Regression test: `Path.glob` hides errors, so the first segment was overwritten with a new one."""
    write_log(tmp_path, appends(1, 3))

    def refuse(path: object) -> list[str]:
        raise OSError(number, os.strerror(number), str(path))

    with monkeypatch.context() as patch:
        patch.setattr(os, "listdir", refuse)
        patch.setattr(os, "scandir", refuse)
        with pytest.raises(error, match=str(tmp_path)):
            LogStore(tmp_path)
    assert load_log(tmp_path) == image(1, 3)


def test_scrub_fails_if_the_log_cannot_be_read(tmp_path: Path) -> None:
    log = LogStore(tmp_path / "log")
    (tmp_path / "log").rename(tmp_path / "elsewhere")
    with pytest.raises(StorageFailed, match=r"reading .* failed: No such file"):
        log.scrub()
    log.close()


def test_creating_the_log_syncs_its_directory_and_the_parent(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    synced: list[Path] = []
    monkeypatch.setattr(log_module, "sync_directory", synced.append)
    write_log(tmp_path / "log", appends(1, 1))
    assert synced[0] == tmp_path
    assert tmp_path / "log" in synced


@contextmanager
def writing_to(log: LogStore, path: str, flags: int) -> Iterator[None]:
    """Redirect the log's descriptor to `path`, so that write errors come from the kernel."""
    segment, other = os.dup(log._file), os.open(path, flags)
    os.dup2(other, log._file)
    try:
        yield
    finally:
        os.dup2(segment, log._file)
        os.close(segment)
        os.close(other)


def test_log_resumes_after_enospc(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "DISK_RESERVE_BYTES", 0)
    write_log(tmp_path, appends(1, 1))
    with closing(LogStore(tmp_path)) as log:
        with writing_to(log, "/dev/full", os.O_WRONLY):
            log.submit(appends(2, 2))
            with pytest.raises(StorageFull):
                log.block()
            log.submit(appends(3, 3))
        eventually(lambda: log.health == "ok", what="health")
        log.submit(appends(4, 4))
        assert log.block() == 3
    assert load_log(tmp_path) == image(1, 4)


def test_failed_write_is_not_retried(tmp_path: Path) -> None:
    write_log(tmp_path, appends(1, 1))
    with closing(LogStore(tmp_path)) as log, ExitStack() as broken:
        durable: list[int] = []
        log.on_durable, log.on_health = durable.append, lambda *_: broken.close()
        broken.enter_context(writing_to(log, str(tmp_path), os.O_RDONLY))
        log.submit(appends(2, 2))
        with pytest.raises(StorageFailed):
            log.block()
        log.close()
    assert (durable, load_log(tmp_path)) == ([], image(1, 1))


def test_write_fails_if_the_log_directory_was_removed(tmp_path: Path) -> None:
    write_log(tmp_path / "log", appends(1, 1))
    with closing(LogStore(tmp_path / "log")) as log:
        shutil.rmtree(tmp_path / "log")
        log.submit(appends(2, 2))
        with pytest.raises(StorageFailed):
            log.block()
