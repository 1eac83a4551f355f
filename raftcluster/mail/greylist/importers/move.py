"""Runs the migration from another greylister.

The migration first reads everything. It then changes the settings, merges the records, and imports the lists. Each step
is safe to repeat.
"""

import errno
import os
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from itertools import chain, islice
from pathlib import Path
from tempfile import gettempdir
from typing import TYPE_CHECKING, Any, Final, TypedDict, cast

from raftcluster.codec import Value
from raftcluster.errors import Refusal, Rejected
from raftcluster.internal.incomplete import incomplete, report_of
from raftcluster.internal.retries.commitment import Parts
from raftcluster.internal.throttling.duty_cycle import rest_after
from raftcluster.mail.greylist.importers import postgrey, rspamd, sqlgrey, triplet_csv
from raftcluster.mail.greylist.importers.inventory import Inventory
from raftcluster.mail.greylist.importers.rows import InventoryRows
from raftcluster.mail.greylist.importers.sources import check_text
from raftcluster.mail.greylist.inherited.key_schemes import from_setting, to_setting
from raftcluster.mail.greylist.lists.patterns import to_new_pattern
from raftcluster.mail.greylist.lists.rules import ALLOW, OPT_OUT, RECIPIENT, normal_pattern
from raftcluster.mail.greylist.machine.clients import ClientRecord
from raftcluster.mail.greylist.machine.record import HEAD
from raftcluster.mail.greylist.machine.settings import Settings, access_line_waits_of, waits_of
from raftcluster.mail.greylist.records.record_file import BATCH_ROWS, put_all
from raftcluster.mail.greylist.records.remote import stored_rows
from raftcluster.mail.postfix.moving_in import move_lines

if TYPE_CHECKING:
    from raftcluster.mail.greylist.api import Greylist

_MOVE_SHARE: Final = 0.4
"""Fraction of the time that the migration's commands may use, so that most checks are not delayed."""
_MAX_PAUSE_SECONDS: Final = 0.15
"""Maximum pause between two commands.

A command that is slow enough to reach this limit spent most of its time waiting for the network or the disk.
"""
_READERS: Final = {"postgrey": postgrey.read, "sqlgrey": sqlgrey.read, "rspamd": rspamd.read, "csv": triplet_csv.read}


class _Origin(TypedDict):
    """What the audit trail records about each change of a migration."""

    author: str
    reason: str


def move_in(
    greylist: "Greylist",
    predecessor: str,
    *sources: str | os.PathLike[str],
    config: str | os.PathLike[str] | None = None,
    keep_settings: bool = False,
    dry_run: bool = False,
    restriction: str | None = None,
    author: str = "",
    reason: str = "",
    progress: Callable[[str], None] | None = None,
) -> dict[str, Value]:
    """Import the records, whitelists and options of the previous greylister.

    May be called from any thread, and blocks until everything is imported. The predecessor's files are only read.

    The result has these keys:

    * `passed`, `waiting`, `inherited`: the numbers of records copied.
    * `clients`, `allowed_clients`: the numbers of clients copied, and of those that are exempt.
    * `entries`: the number of list entries copied.
    * `expired`, `forgotten`: the numbers of records left out.
    * `settings`: the settings that differed, each with `setting`, `there`, `before` and `now`.
    * `lists`: the whitelist files, each with `file` and `entries`.
    * `skipped`: the items not copied, each with `what` and `why`.
    * `sources`, `notes`, `main_cf`: lines of text.

    Args:
        greylist: The greylist of a node or of a worker.
        predecessor: `postgrey`, `sqlgrey` or `rspamd`, or `csv` for triplets in CSV files.
        *sources: The predecessor's databases or dumps, or the CSV files. The default is the database of its
            installation on this host.
        config: The predecessor's configuration. The default is that of its installation on this host.
        keep_settings: If true, the predecessor's options are not imported as settings.
        dry_run: If true, compute the result without changing anything.
        restriction: The restriction with which Postfix queries this cluster, `Service.postfix_line`. If it is given,
            `main_cf` in the result has the lines that Postfix's main.cf needs.
        author, reason: Who makes the changes, and why. Both are kept in the audit trail.
        progress: Called with a line of text after each batch of records that was read, converted or imported.

    Returns:
        A dictionary that reports what was imported and what was skipped.

    Raises:
        Incomplete: Items were skipped, and this is no dry run. All else was imported. The error's `result` is the
            dictionary.
        Rejected: The predecessor is unknown, or a source cannot be read. Nothing was changed.
        Unavailable, OutcomeUnknown: The migration was interrupted. It is safe to retry.
    """
    progress = progress or (lambda text: None)
    found = _read(
        predecessor, [os.fspath(each) for each in sources], None if config is None else Path(config), progress
    )
    move = _Move(greylist, found, dry_run, {"author": author, "reason": reason or f"moved in from {predecessor}"})
    before = move.settings
    now = move.stored.header()["time"]
    with move.parts:
        if not keep_settings:
            move.take_settings()
        with _file_errors():
            rows = InventoryRows(found, predecessor, move.settings, now, progress)
        move.take_schemes(rows, now)
        passed = Counter(HEAD.unpack_from(row)[3] for _, row in rows.triplets.rows())
        inherited = sum(1 for _ in rows.inherited.rows())
        allowed = Counter(
            ClientRecord.unpack(row).is_allowed(now, move.settings.auto_allow) for _, row in rows.clients.rows()
        )
        description = f"{passed.total() + inherited} records of {predecessor}"
        forgotten = 0 if dry_run else move.take_records(rows, description, progress)
        lists = move.take_lists()
        entries = move.take_entries()
    if found.unnamed:
        found.notes.append(f"{found.unnamed} more rows were skipped, but are not listed.")
    lines: list[str] = []
    if restriction:
        lines, notes = move_lines(predecessor, found.port, restriction)
        found.notes += notes
    report: dict[str, Value] = {
        "predecessor": predecessor,
        "dry_run": dry_run,
        "sources": found.sources,
        "passed": passed[True],
        "waiting": passed[False],
        "inherited": inherited,
        "clients": allowed.total(),
        "allowed_clients": allowed[True],
        "expired": rows.expired,
        "forgotten": forgotten,
        "settings": [
            {"setting": name, "there": there, "before": getattr(before, name), "now": getattr(move.settings, name)}
            for name, there in (found.defaults | found.settings).items()
            if there != getattr(before, name)
        ],
        "lists": lists,
        "entries": entries,
        "skipped": found.skipped,
        "notes": found.notes + _longer_waits(move.settings) + move.settings.warnings(),
        "main_cf": lines,
    }
    if report["skipped"] and not dry_run:
        text = f"some items of {predecessor} were not imported"
        raise incomplete(report, text, subject=predecessor, remedy="the error's `result` lists them under `skipped`")
    return report


def _longer_waits(settings: Settings) -> list[str]:
    if (waits := access_line_waits_of(settings)) == waits_of(settings):
        return []
    remedy = "`raftcluster greylist settings access_line_delay=0` turns this off"
    return [f"New clients on access lines (dsl, dynamic) wait {waits.delay // 1000} s here; {remedy}."]


def _read(predecessor: str, sources: list[str], config: Path | None, progress: Callable[[str], None]) -> Inventory:
    if predecessor not in _READERS:
        raise Rejected(
            f"unknown predecessor {predecessor!r:.40}",
            subject="predecessor",
            remedy=f"choose one of {', '.join(_READERS)}",
        )
    with _file_errors():
        found = _READERS[predecessor](sources, config, progress)
    for path, _ in found.lists:  # They are imported last, when the records are already stored.
        check_text(path)
    if not (found.triplets or found.inherited or found.clients):
        found.notes.insert(0, "No records were found: is this the database that is in use?")
    return found


@contextmanager
def _file_errors() -> Iterator[None]:
    try:
        yield
    except OSError as error:
        place = str(error.filename)
        remedy = "specify a readable file"
        if error.errno in (errno.ENOSPC, errno.EDQUOT, errno.EFBIG):
            place = gettempdir()
            remedy = "set TMPDIR to a directory with more space"
        elif isinstance(error, PermissionError):
            remedy = "run this as root, or specify a copy"
        raise Refusal(f"{place}: {error.strerror or error}", subject=place, remedy=remedy) from error


def _put_throttled(put: Callable[..., list[int]], *arguments: Value) -> list[int]:
    """Call `put`, then pause so that the nodes have time for their checks."""
    start = time.monotonic()
    counts = put(*arguments)
    time.sleep(rest_after(time.monotonic() - start, _MOVE_SHARE, _MAX_PAUSE_SECONDS))
    return counts


class _Move:
    """Applies a migration's changes to the cluster. A rejected setting or list file is reported and skipped."""

    def __init__(self, greylist: Greylist, found: Inventory, dry_run: bool, origin: _Origin) -> None:
        self._greylist = greylist
        self.stored = stored_rows(greylist.records)
        self._found = found
        self._dry_run = dry_run
        self._origin = origin
        self.parts = Parts("the move")
        self.settings: Settings = greylist.settings()
        """The cluster's settings, including the migration's changes so far. In a dry run, those are only simulated."""

    def take_settings(self) -> None:
        """Apply the settings that the operator chose in the previous greylister.

        A longer `life` is applied even if it was only a default, because known senders would otherwise be dropped.
        """
        wanted = dict(self._found.settings)
        if self._found.defaults.get("life", 0) > self.settings.life:
            wanted.setdefault("life", self._found.defaults["life"])
        try:
            self._configure(wanted)
        except Rejected:
            for name in sorted(wanted):
                try:
                    self._configure({name: wanted[name]})
                except Rejected as error:
                    self._found.skip(f"setting {name}={wanted[name]}", error)

    def take_schemes(self, rows: InventoryRows, now: int) -> None:
        """Configure checks to look up the previous greylister's keys until its last record expires."""
        if not rows.schemes or not (rows.triplets or rows.inherited):
            return
        schemes = {scheme: until for scheme, until in from_setting(self.settings.inherited).items() if until > now}
        schemes |= {scheme: max(rows.end, schemes.get(scheme, 0)) for scheme in rows.schemes}
        try:
            self._configure({"inherited": to_setting(schemes)})
        except Rejected as error:
            self._found.skip("records that are not exact triplets", error)
            rows.drop_inherited()

    def take_records(self, rows: InventoryRows, description: str, progress: Callable[[str], None]) -> int:
        """Merge the records and clients into the cluster's tables.

        Returns how many were skipped because an earlier `forget` covers them.
        """
        why = [description, self._origin["author"], self._origin["reason"]]
        # Neighboring keys share pages of the table, and neighboring times share rows of the expiry index.
        records = (each.rows(lambda row: HEAD.unpack_from(row)[2]) for each in (rows.triplets, rows.inherited))
        counts = put_all(
            chain.from_iterable(records),
            partial(_put_throttled, self.stored.put),
            why,
            lambda done: progress(f"{done} of {description} imported"),
        )
        self.parts.has_begun |= any(counts.values())
        forgotten = counts["forgotten"]
        clients = rows.clients.rows()
        while batch := [list(each) for each in islice(clients, BATCH_ROWS)]:
            forgotten += _put_throttled(self.stored.put_clients, batch)[2]
            self.parts.has_begun = True
        return forgotten

    def take_lists(self) -> list[dict[str, Value]]:
        taken = []
        for path, about in self._found.lists:
            effect = OPT_OUT if about == RECIPIENT else ALLOW  # The predecessor uses the file as a whitelist.
            load = partial(self._greylist.lists.load, about=about, effect=effect, dry_run=self._dry_run)
            try:
                result = report_of(load, path, **self._origin)
            except Rejected as error:
                self._found.skip(str(path), error)
                continue
            self.parts.has_begun |= not self._dry_run
            taken.append({"file": str(path), "entries": result["taken"]})
            for each in result["skipped"]:
                self._found.skip(f"{path} line {each['line']}: {each['text']}", each["why"])
            self._found.notes += [f"{path} line {each['line']}: {each['why']}." for each in result["warnings"]]
        if taken:
            self._found.notes.append(
                "A move copies the whitelists into the cluster, and merges those of all hosts. "
                "After adding lines to one, run `raftcluster greylist lists import FILE`. "
                "To remove an entry, delete its line and use `raftcluster greylist lists remove`."
            )
        return taken

    def take_entries(self) -> int:
        """Add the valid list entries that did not come from a file, and return how many there were."""
        valid = {}
        for entry in self._found.entries:
            try:
                kind = entry["kind"]
                valid[kind, to_new_pattern(kind, normal_pattern(kind, entry["pattern"]))] = entry
            except Rejected as error:
                self._found.skip(f"{entry['effect']} {entry['pattern']}", error)
        entries = list(valid.values())
        if not self._dry_run:
            for at in range(0, len(entries), BATCH_ROWS):
                self._greylist.lists.add_all(entries[at : at + BATCH_ROWS], replace=True, **self._origin)
                self.parts.has_begun = True
        return len(entries)

    def _configure(self, wanted: dict[str, Value]) -> None:
        changes = {name: value for name, value in wanted.items() if value != getattr(self.settings, name)}
        # `configure` sets `lab` for a short delay.
        settings = Settings.of({**self.settings.values(), **changes, "lab": True})
        if changes and not self._dry_run:
            self._greylist.configure(cast("dict[Any, Any]", changes), **self._origin)
            self.parts.has_begun = True
        self.settings = settings
