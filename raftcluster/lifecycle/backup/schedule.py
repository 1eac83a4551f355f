"""Scheduled backups: a node writes them to a folder on its host, and keeps the newest ones.

The timestamps in the file names determine when the next backup is due. A node that was down at that time therefore
writes the backup when it starts again. An old backup is deleted only after a new one has been read back and verified,
and only if this node wrote the old backup in this cluster. A file's suffix shows whether it includes mail, and whether
some mail is missing.
"""

from __future__ import annotations

__lazy_modules__ = [
    "raftcluster.config.local_keys",
    "raftcluster.config.rules",
    "raftcluster.extension",
    "raftcluster.internal.concurrency.background",
    "raftcluster.lifecycle.backup.file",
    "raftcluster.storage.directory",
    "shlex",
    "tempfile",
]

import os
import shlex
import tempfile
import time
from collections.abc import Callable, Generator, Iterator, Sequence
from contextlib import closing, suppress
from datetime import UTC, datetime
from pathlib import Path
from typing import Final, NamedTuple

from raftcluster.codec import Value
from raftcluster.config.local_keys import LocalValues
from raftcluster.config.rules import pack_value
from raftcluster.errors import BackupIncomplete, RaftclusterError, StorageRefusal, Unavailable
from raftcluster.extension import RecordedFiles
from raftcluster.internal.arguments import invalid, to_seconds
from raftcluster.internal.concurrency.background import BackgroundTask
from raftcluster.internal.concurrency.jobs import Job
from raftcluster.internal.concurrency.supervision import Supervision
from raftcluster.internal.offers import offered
from raftcluster.internal.plain_arguments import plain_arguments
from raftcluster.internal.reporting.loggers import get_queued_logger
from raftcluster.internal.waiting.aio import to_async
from raftcluster.lifecycle.backup.file import save, summarize
from raftcluster.storage.directory import sync_directory

DAY: Final = 86_400
BACKUP_LOOK_SECONDS: Final = 60.0
"""Maximum interval between checks of the schedule, and the retry delay after a failure.

Frequent checks limit the effect of a change to the wall clock.
"""
BACKUP_HANG_SECONDS: Final = 120.0
"""Time without progress after which a backup counts as hung.

It is long enough to cover the wait for a checkpoint, or a slow fsync.
"""


log = get_queued_logger("raftcluster.backup")

KEY: Final = "local/raftcluster/backup-schedule"
_MOUNTS: Final = Path("/proc/self/mountinfo")
_PLAIN: Final = ".backup"
_WITH_MAIL: Final = ".mail.backup"
_INCOMPLETE: Final = ".incomplete.backup"


class _Schedule(NamedTuple):
    folder: str
    every: float
    keep: int
    with_mail: bool


def _checked(value: Value) -> _Schedule:
    """Validate and return the schedule in a value of `KEY`. Raises `Rejected`.

    Releases before 2.0 stored `with_mail` only if it was true. Their other schedules get the default.
    """
    if not isinstance(value, dict) or {*value, "with_mail"} != set(_Schedule._fields):
        raise invalid(KEY, value, "use `raftcluster backup schedule`")
    folder, every, keep, with_mail = (value.get(name, True) for name in _Schedule._fields)
    if not isinstance(folder, str) or not os.path.isabs(folder) or "\0" in folder:
        raise invalid("folder", folder, "give an absolute path")
    if not isinstance(every, (int, float)) or not 60 <= every <= 366 * DAY:
        raise invalid("every", every, "give a duration between a minute and a year, such as 6h or 1d")
    if type(keep) is not int or keep < 1:
        raise invalid("keep", keep, "keep at least 1")
    if not isinstance(with_mail, bool):
        raise invalid("with_mail", with_mail, "give True or False")
    return _Schedule(folder, every, keep, with_mail)


class BackupScheduler:
    """Follows the stored schedule on a thread, which starts once there is one. Thread-safe."""

    def __init__(
        self,
        local: LocalValues,
        origin: str,
        content: Callable[[bool], Iterator[bytes]],
        kinds: Sequence[RecordedFiles],
        clock: Callable[[], float] = time.time,
    ) -> None:
        """Set up the scheduler. `origin` identifies the node and its cluster in file names.

        `content(with_mail)` produces a backup, which includes the given `kinds` of files if `with_mail` is true.
        """
        self._local = local
        self._content = content
        self._kinds = kinds
        self._clock = clock
        self._name_format = f"{origin}-%Y%m%dT%H%M%SZ"
        self._task = BackgroundTask("backup", self._step)
        self._job = Job(
            Supervision.current().jobs,
            "the scheduled backup hangs",
            code="backup",
            remedy="check dmesg, and whether the file system of its folder responds",
            patience=BACKUP_HANG_SECONDS,
        )
        self._is_open = False
        self._failure = ""
        # The alarm text while the newest backup lacks files.
        self._incomplete = ""
        self._has_waited = False
        local.guard(KEY, lambda values: [_checked(each) for each in values.values()], self._on_changed)

    def store(self, wanted: _Schedule) -> None:
        """Replace the schedule."""
        self._local.put(KEY, pack_value(wanted._asdict()))

    def cancel(self) -> None:
        """Remove the schedule, if there is one."""
        if self._stored():
            self._local.delete(KEY)

    def status(self) -> dict[str, Value]:
        """Return the result of `ScheduledBackups.status`."""
        if (wanted := self._stored()) is None:
            return {}
        files: dict[Path, float] = {}
        failure = self._failure or self._incomplete
        try:
            files = self._files(wanted)
        except OSError as error:
            failure = self._failure or f"the backups cannot be listed: {error}"
        due = max(self._clock(), _due(self._effective(wanted), files))
        return {**wanted._asdict(), "files": [each.name for each in files], "next": due, "failure": failure}

    def alarms(self) -> dict[str, str]:
        """Return the messages of the active alarms, by code."""
        return {"backup": failure} if (failure := self._failure or self._incomplete) else {}

    def start(self) -> None:
        """Start following the stored schedule, if there is one."""
        self._is_open = True
        with suppress(RaftclusterError):  # If it cannot be read, the thread reports that.
            if self._stored() is None:
                return
        self._on_changed()

    def close(self) -> None:
        """Abort any backup in progress, and stop the thread."""
        self._is_open = False
        self._task.close()

    def _stored(self) -> _Schedule | None:
        value = self._local.values(KEY).get(KEY)
        return None if value is None else _checked(value)

    def _effective(self, wanted: _Schedule) -> _Schedule:
        """Return the schedule to follow. Where no extension keeps files, a plain backup is whole."""
        return wanted if self._kinds else wanted._replace(with_mail=False)

    def _on_changed(self) -> None:
        if self._is_open:
            self._task.start()
        self._task.wake()

    def _step(self) -> float:
        pause = BACKUP_LOOK_SECONDS
        try:
            if wanted := self._stored():
                with self._job.step():
                    pause = min(pause, self._follow(self._effective(wanted)))
            else:
                self._incomplete = ""
            self._failure = ""
            self._has_waited = False
        except (RaftclusterError, OSError) as error:
            self._on_failure(error)
        return pause

    def _on_failure(self, error: Exception) -> None:
        # A startup or an election is no cause for an alarm.
        if isinstance(error, Unavailable) and not self._has_waited:
            self._has_waited = True
            return
        is_first = not self._failure
        self._failure = f"the scheduled backup failed, and is retried every minute: {error}"
        if is_first:  # The text has the name of the file, which differs at each retry.
            log.error("%s", self._failure)

    def _follow(self, wanted: _Schedule) -> float:
        """Write a backup if one is due, and return the seconds until the next check."""
        _check_not_private(wanted.folder)
        now = self._clock()
        folder = Path(wanted.folder)
        files = self._files(wanted)
        self._incomplete = _describe_incomplete(files) if wanted.with_mail else ""
        if (left := _due(wanted, files) - now) > 0:
            return left
        for each in folder.iterdir():  # Clean up after a node that was killed.
            name = each.name.removeprefix(".").removesuffix(".part")
            if self._time_of(name) is not None and (each.name == f".{name}.part" or not each.stat().st_size):
                each.unlink()
        file = self._write(folder, datetime.fromtimestamp(now, UTC).strftime(self._name_format), wanted.with_mail)
        outdated = [*files, file][: -wanted.keep]
        # The last complete backup may have the only copy of what an incomplete one lacks.
        spared = [each for each in files if each.name.endswith(_WITH_MAIL)][-1:] if _is_incomplete(file) else []
        for each in outdated:
            self._job.note_progress()
            if each not in spared:
                each.unlink(missing_ok=True)
        return 0.0

    def _write(self, folder: Path, stem: str, with_mail: bool) -> Path:
        """Write a backup, read it back, and return its path."""
        file = folder / (stem + (_WITH_MAIL if with_mail else _PLAIN))
        try:
            with closing(self._pieces(with_mail)) as pieces:
                save(file, pieces)
        except BackupIncomplete as error:
            file = file.rename(folder / (stem + _INCOMPLETE))
            sync_directory(folder)
            log.error("%s: %s", file, error)
        try:
            summarize(file, progress=lambda _: self._advance())
        except RaftclusterError:
            file.unlink()
            raise
        log.info("backup written to %s", file)
        return file

    def _pieces(self, with_mail: bool) -> Generator[bytes]:
        for piece in self._content(with_mail):
            self._advance()
            yield piece

    def _advance(self) -> None:
        """Record progress on the backup. Raises `Unavailable` if the node is closed."""
        self._job.note_progress()
        if not self._is_open:
            raise Unavailable("the node is closed", subject="backup")

    def _files(self, wanted: _Schedule) -> dict[Path, float]:
        """Return this node's fully written backups with their timestamps, oldest first.

        A backup with a timestamp in the future was written while the clock was ahead, and is ignored.
        """
        times = {each: self._time_of(each.name) for each in sorted(Path(wanted.folder).iterdir())}
        return {each: at for each, at in times.items() if at and at <= self._clock() and _has_content(each)}

    def _time_of(self, name: str) -> float | None:
        for ending in (_PLAIN, _WITH_MAIL, _INCOMPLETE):
            with suppress(ValueError):
                return datetime.strptime(name, self._name_format + ending).replace(tzinfo=UTC).timestamp()
        return None


@plain_arguments()
class ScheduledBackups:
    """The backups that this node writes automatically. Available as `node.backups`.

    The methods may be called from any thread. Once there is a schedule, the backups are written on a dedicated thread.
    """

    def __init__(self, scheduler: BackupScheduler) -> None:
        self._backend = scheduler

    @offered()
    def schedule(
        self, folder: str | os.PathLike[str], *, every: float | str = DAY, keep: int = 7, with_mail: bool = True
    ) -> dict[str, Value]:
        """Write backups to a folder at regular intervals. The schedule replaces any earlier one, and survives restarts.

        Args:
            folder: The folder for the files. It is created if it does not exist.
            every: The interval between backups, in seconds or as a string with a unit. The first backup is written
                immediately, unless the folder already has a recent enough one.
            keep: How many of the newest backups to keep.
            with_mail: Include the held messages, as `Node.backup` does. A backup that lacks some of them raises the
                `backup` alarm until the next backup, and the newest complete backup is then kept as well.

        Returns:
            The new `status`.

        Raises:
            Rejected: An argument is invalid.
            StorageRefusal: The node cannot write to the folder, or the folder would be deleted when the service stops.
        """
        seconds = to_seconds(every, "every") if isinstance(every, str) else every
        wanted = _checked({"folder": os.path.abspath(folder), "every": seconds, "keep": keep, "with_mail": with_mail})
        _check_not_private(wanted.folder)
        try:
            os.makedirs(wanted.folder, 0o700, exist_ok=True)
            tempfile.TemporaryFile(dir=wanted.folder).close()
        except OSError as error:
            raise StorageRefusal(
                f"the node cannot write to the folder: {error.strerror}",
                subject=wanted.folder,
                remedy=_folder_remedy(Path(wanted.folder), error),
            ) from error
        self._backend.store(wanted)
        return self.status()

    @offered()
    def cancel(self) -> None:
        """Cancel the schedule, if there is one. Existing backup files are kept."""
        self._backend.cancel()

    @offered(right="read")
    def status(self) -> dict[str, Value]:
        """Return the schedule and its state, or an empty dict if there is no schedule.

        `files` lists the backups, oldest first, and `next` is the time of the next backup. `failure` says why backups
        are currently failing or incomplete, and is "" if they are not.
        """
        return self._backend.status()

    aschedule = to_async(schedule)
    acancel = to_async(cancel)
    astatus = to_async(status)

    def close(self) -> None:
        """Abort any backup in progress, and stop the thread."""
        self._backend.close()


def _folder_remedy(folder: Path, error: OSError) -> str:
    """Return advice for a folder that the node cannot write to. Following it changes nothing that exists."""
    existing = next(filter(os.path.lexists, (folder, *folder.parents)))
    if not isinstance(error, PermissionError) or not os.access(existing, os.X_OK, effective_ids=True):
        return "name a new folder on a writable disk that the node's user can reach, for example in /var/backups"
    new = shlex.quote(str(folder / "raftcluster" if existing == folder else folder))
    # `install` would also take over an existing folder, which the service's sandbox may hide from this process.
    return f"create {new}, and name that: sudo test ! -e {new} && sudo install -d -m 700 -o {os.geteuid()} {new}"


def _check_not_private(folder: str) -> None:
    """Raise `StorageRefusal` for a folder in the private /tmp or /var/tmp created by systemd's `PrivateTmp`."""
    source = ""
    path = Path(folder).resolve()
    with suppress(OSError):
        mounts = [line.split() for line in _MOUNTS.read_text(encoding="utf-8", errors="replace").splitlines()]
        sources = {Path(mount_point): root for _, _, _, root, mount_point, *_ in mounts}
        source = next((sources[each] for each in (path, *path.parents) if each in sources), "")
    if "/systemd-private-" in source:
        raise StorageRefusal(
            "the folder is private to the service, and systemd deletes it when the service stops",
            subject=folder,
            remedy=f"in place of {folder}, choose a persistent folder, such as /var/backups/raftcluster",
        )


def _has_content(file: Path) -> bool:
    try:
        return file.stat().st_size > 0
    except FileNotFoundError:  # The backup thread has just deleted it as outdated.
        return False


def _is_incomplete(file: Path) -> bool:
    return file.name.endswith(_INCOMPLETE)


def _describe_incomplete(files: dict[Path, float]) -> str:
    """Return the alarm text if the newest of these backups is incomplete, or else ""."""
    newest = next(reversed(files), None)
    if newest is None or not _is_incomplete(newest):
        return ""
    return (
        f"the scheduled backup {newest} lacks held messages, which `raftcluster backup verify` names "
        "(start the members that are down, or discard those messages; then delete the file, and a new one is written)"
    )


def _due(wanted: _Schedule, files: dict[Path, float]) -> float:
    """Return when the next backup is due. Backups without mail do not count toward a schedule with mail."""
    times = [at for file, at in files.items() if not wanted.with_mail or file.name.endswith((_WITH_MAIL, _INCOMPLETE))]
    return max(times, default=-wanted.every) + wanted.every
