"""Writes the cluster's shared files into a folder on this host, from which Postfix reads them.

Suppose that an administrator stores a new version of the table `relay_domains`. Each host then takes three steps:

1. If it already has the file, it checks the new text against the places where this host's Postfix uses the table.
2. It writes the text and its index into the subfolder `.new`, and syncs both.
3. It renames them over the previous ones. Postfix notices the new index automatically.

Postfix would not notice a change to a file that it reads without an index, such as `senders.pcre`. After writing such a
file, the writer also replaces the table `CHANGED`.

If a step fails, the previous file stays, the other files are still written, and `status` reports the problem. A file
that was edited by hand is overwritten. No file is ever deleted.
"""

import os
import shutil
import stat
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final, NamedTuple

from raftcluster.codec import Value
from raftcluster.errors import Refusal, Rejected
from raftcluster.internal.concurrency.jobs import Job
from raftcluster.internal.concurrency.supervision import Supervision
from raftcluster.internal.reporting.loggers import get_queued_logger
from raftcluster.internal.system.file_status import exists, is_dir
from raftcluster.mail.files import limits, postfix
from raftcluster.mail.files.content import PATTERNS, PREFIX, is_file_key, is_name, to_key, unpack
from raftcluster.mail.files.usage import CHANGED, FileFinding, Use, check_tables, check_usable, find_uses
from raftcluster.mail.postconf import Configuration, read_configuration
from raftcluster.status import FilesStatus
from raftcluster.storage.directory import sync_directory

log = get_queued_logger("raftcluster.files")

WORK: Final = ".new"
_ACL: Final = "system.posix_acl_access"

Stamp = tuple[int, int, int] | None
"""A file's inode, size and modification time, or None if the file is missing."""


class _Written(NamedTuple):
    """The value from which a file and its index were built, and their stamps at that time."""

    value: Value
    stamps: Mapping[Path, Stamp]

    def is_current(self, value: Value) -> bool:
        """Return True if the files were built from `value`, and have not been edited since."""
        if not self.stamps or self.value != value:
            return False
        return all(_stamp(path) == stamp for path, stamp in self.stamps.items())


_NOT_WRITTEN: Final = _Written(None, {})


class FilesNotWritten(Exception):
    """Some files on this host could not be updated to the cluster's version."""


class Writer:
    """Keeps a folder in sync with the configuration keys below `files/`.

    Runs on the thread of `Config.apply`. Any thread may read its attributes.
    """

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        # By file name. Empty at startup, so every file is written once.
        self._written: dict[str, _Written] = {}
        self._index_type = ""
        self._job = Job(
            Supervision.current().jobs,
            f"a write to {folder} has not finished, so this host keeps its previous shared tables",
            code="files-late",
            remedy="check dmesg, and whether that file system is frozen",
        )
        self.errors: Sequence[str] = ()
        """Descriptions, with remedies, of the Postfix settings that stall mail or keep the node from writing files."""
        self.status = FilesStatus(folder=str(folder), revision=0, problems={}, warnings={}, left_over=[])

    def apply(self, values: Mapping[str, Value], revision: int) -> None:
        """Write the files that differ from `values`, and raise `FilesNotWritten` for those that fail."""
        with self._job.step():
            self._apply(values, revision)

    def _apply(self, values: Mapping[str, Value], revision: int) -> None:
        wanted = {key.removeprefix(PREFIX): value for key, value in values.items() if is_file_key(key)}
        problems: dict[str, str] = {}
        configuration = None
        with self._reporting_failure(problems, *wanted):
            configuration = read_configuration()
            if wanted:
                problems = self._write_all(wanted, configuration)
        findings = [] if configuration is None else check_tables(configuration, self.folder)
        self.errors = [_describe(each) for each in findings if each.level == "error"]
        warnings = {each.name: _describe(each) for each in reversed(findings)}  # The most severe one per file wins.
        left_over = []
        with suppress(OSError):
            left_over = sorted(name for name in os.listdir(self.folder) if is_name(name) and name not in wanted)
        self.status = FilesStatus(
            folder=str(self.folder), revision=revision, problems=problems, warnings=warnings, left_over=left_over
        )
        if problems:
            raise FilesNotWritten("; ".join(dict.fromkeys(problems.values())))

    def _adapt_to(self, configuration: Configuration | None) -> list[Use]:
        """Adapt to a change of Postfix's index type, and return the places where Postfix refers to the files.

        Raises `Refusal` if Postfix takes commands or user ids from the folder.
        """
        if configuration is None:
            return []
        uses = find_uses(configuration, self.folder)
        for use in uses:
            if use.runs_commands:
                fault = f"Postfix's {use.setting} names the shared folder, so a shared file could run commands"
                raise Refusal(
                    fault, subject=use.setting, remedy=f"keep that table in another folder than {self.folder}"
                )
        index_type = configuration.value("default_database_type")
        if index_type != self._index_type:
            self._index_type = index_type
            self._written = dict.fromkeys(self._written, _NOT_WRITTEN)
        return uses

    def _write_all(self, wanted: Mapping[str, Value], configuration: Configuration | None) -> dict[str, str]:
        """Write the files, and return the problems by file name. Errors that affect all files are raised."""
        uses = self._adapt_to(configuration)
        read_once = {use.name for use in uses if use.is_read_once}
        self._prepare_folder()

        # If there are too many files, those that this host already has keep their place. Invalid names come last.
        names = sorted(wanted, key=lambda name: (not is_name(name), name not in self._written))
        problems = dict.fromkeys(names[limits.FILES :], f"there are more than {limits.FILES} files (remove some)")
        for name in names[: limits.FILES]:
            with self._reporting_failure(problems, name):
                to_key(name)  # Raises for an invalid name, since `config set` can create any key.
                if configuration is not None:
                    self._check_replacement(name, wanted[name], configuration, uses)
                if self._write(name, wanted[name]):
                    log.info("wrote %s", self.folder / name)
                    if name.endswith(PATTERNS) or name in read_once:
                        self._written.pop(CHANGED, None)  # This makes the last step replace the table `CHANGED`.

        for_postfix = [name for name in names if not name.endswith(".txt") or name in read_once]
        tables = [name for name in for_postfix if name not in problems]
        # The table `CHANGED` must exist before main.cf names it beside the first file.
        if tables or (configuration is not None and self._written):
            with self._reporting_failure(problems, *tables):
                self._write(CHANGED, "")
        return problems

    def _prepare_folder(self) -> None:
        if not is_dir(self.folder):
            self.folder.mkdir()
            self.folder.chmod(0o755)
        with suppress(OSError):
            os.utime(self.folder)  # Blocks if the file system is frozen, which reveals that before a file must change.

    def _check_replacement(self, name: str, value: Value, configuration: Configuration, uses: list[Use]) -> None:
        """Raise `Rejected` if Postfix could not use `value` in place of the existing file.

        A file's first version is not checked, because a missing file would be worse.
        """
        is_new = self._written.get(name, _NOT_WRITTEN).value != value
        if is_new and exists(self.folder / name):
            # The administrator may have overridden a doubt, so keep the previous file only for a definite fault.
            check_usable(configuration, uses, name, unpack(name, value), force=True)

    @contextmanager
    def _reporting_failure(self, problems: dict[str, str], *names: str) -> Iterator[None]:
        """Catch a failure in the block, and record it in `problems` for each file in `names`."""
        try:
            yield
        except (Rejected, Refusal) as error:
            problems |= dict.fromkeys(names, str(error))
        except OSError as error:
            problems |= {name: f"{name} cannot be written to {self.folder}: {error.strerror}" for name in names}

    def _write(self, name: str, value: Value) -> bool:
        """Replace a file and its index, unless both are current. Return True if they were replaced."""
        self._job.note_progress()
        if self._written.get(name, _NOT_WRITTEN).is_current(value):
            return False
        work = self.folder / WORK
        shutil.rmtree(work, ignore_errors=True)  # A crash may have left it.
        work.mkdir(0o700)
        try:
            postfix.build(work, name, unpack(name, value))
            made = sorted(work.iterdir(), reverse=True)  # The index comes first: Postfix warns of one that is older.
            for path in made:
                _protect(path, self.folder / path.name, self.folder / name)
                with path.open("rb") as file:
                    os.fsync(file.fileno())
            stamps: dict[Path, Stamp] = {}
            for path in made:
                if stamp := _stamp(path):  # A rename keeps the stamp.
                    target = path.replace(self.folder / path.name)
                    stamps[target] = stamp
        finally:
            shutil.rmtree(work, ignore_errors=True)
        sync_directory(self.folder)
        self._written[name] = _Written(value, stamps)
        return True


def _protect(new: Path, *models: Path) -> None:
    """Make a file readable by all, unless the first of `models` that exists is not. Then give it the same protection.

    Raises `Refusal` if this process may not give it that file's group.
    """
    model = next(filter(exists, models), None)
    if model is None or (found := model.stat()).st_mode & stat.S_IROTH:
        new.chmod(0o644)
        return
    try:
        os.chown(new, found.st_uid if os.geteuid() == 0 else -1, found.st_gid)
    except PermissionError as error:
        remedy = "add the node's user to that group and restart the node, or grant access with setfacl instead"
        raise Refusal(f"{model.name} would lose its group", subject=model.name, remedy=remedy) from error
    with suppress(OSError):  # Most files have no ACL.
        os.setxattr(new, _ACL, os.getxattr(model, _ACL))
    new.chmod(found.st_mode & 0o777 | stat.S_IRUSR)


def _describe(finding: FileFinding) -> str:
    return f"{finding.problem} {finding.remedy}"


def _stamp(path: Path) -> Stamp:
    """Return a file's inode, size and modification time, which reveal an edit, or None if the file is missing."""
    try:
        found = path.lstat()
    except FileNotFoundError:
        return None
    return found.st_ino, found.st_size, found.st_mtime_ns
