"""The move: read all, then change the settings, merge the records, and import the lists. Each step may be repeated."""

from __future__ import annotations

import os
from collections.abc import Mapping
from concurrent.futures import ThreadPoolExecutor
from itertools import chain
from pathlib import Path
from typing import Any, Final

from raftcluster.codec import Value
from raftcluster.errors import Refusal, Rejected
from raftcluster.greylist.key_schemes import from_setting, to_setting
from raftcluster.greylist.predecessors import main_cf, postgrey, rspamd, sqlgrey, triplet_csv
from raftcluster.greylist.predecessors.inventory import Inventory
from raftcluster.greylist.predecessors.rows import InventoryRows
from raftcluster.greylist.record_file import BATCH_ROWS, put_all
from raftcluster.machines.greylist.lists.rules import normal_pattern
from raftcluster.machines.greylist.settings import NAMES, Settings

_PART_ROWS: Final = 5 * BATCH_ROWS
_READERS: Final = {"postgrey": postgrey.read, "sqlgrey": sqlgrey.read, "rspamd": rspamd.read, "csv": triplet_csv.read}


def move_in(
    greylist: Any,
    predecessor: str,
    *sources: str | os.PathLike[str],
    config: str | os.PathLike[str] | None = None,
    keep_settings: bool = False,
    dry_run: bool = False,
    restriction: str | None = None,
    author: str = "",
    reason: str = "",
) -> dict[str, Value]:
    """Take over the records, whitelists and options of `postgrey`, `sqlgrey` or `rspamd`, or the triplets in `csv` files. Thread: any; waits.

    `greylist` is that of a node or a worker. `sources` and `config` are only read; by default they are those of this host's installation. With
    `restriction`, which is `Service.postfix_line`, the result has the lines for `main_cf`. docs/moving-in.md explains its other keys.

    Raises `Rejected` for a source that cannot be read, before any change. After `Unavailable` or `OutcomeUnknown` it may be repeated.
    """
    found = _read(predecessor, [os.fspath(each) for each in sources], None if config is None else Path(config))
    move = _Move(greylist, found, dry_run, {"author": author, "reason": reason or f"moved in from {predecessor}"})
    before, now = move.settings, greylist.records.header()["time"]
    if not keep_settings:
        move.take_settings()
    rows = InventoryRows(found, predecessor, move.settings, now)
    move.take_schemes(rows, now)
    forgotten = 0 if dry_run else move.take_records(rows, predecessor)
    lists = move.take_lists()
    entries = move.take_entries()
    passed = sum(record.passed for record in rows.triplets.values())
    return {
        "predecessor": predecessor,
        "dry_run": dry_run,
        "sources": found.sources,
        "passed": passed,
        "waiting": len(rows.triplets) - passed,
        "inherited": len(rows.inherited),
        "clients": len(rows.clients),
        "allowed_clients": sum(each.is_allowed(now, move.settings.auto_allow) for each in rows.clients.values()),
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
        "main_cf": main_cf.changed_lines(main_cf.read_parameters(), found.port, restriction) if restriction else [],
    }


def _longer_waits(settings: Settings) -> list[str]:
    if (waits := settings.access_line_waits()) == settings.waits():
        return []
    remedy = "`raftcluster greylist settings access_line_delay=0` turns this off"
    return [f"New clients on access lines (dsl, dynamic) wait {waits.delay // 1000} s here; {remedy}."]


def _read(predecessor: str, sources: list[str], config: Path | None) -> Inventory:
    if predecessor not in _READERS:
        raise Rejected(
            f"no predecessor {predecessor!r:.40}", subject="predecessor", remedy=f"there are {', '.join(_READERS)}"
        )
    try:
        found = _READERS[predecessor](sources, config)
    except OSError as error:
        remedy = (
            "run this as root, or name a copy" if isinstance(error, PermissionError) else "name a file that can be read"
        )
        raise Refusal(
            f"{error.filename}: {error.strerror or error}", subject=str(error.filename), remedy=remedy
        ) from error
    if not (found.triplets or found.inherited or found.clients):
        found.notes.insert(0, "No record was found: is this the database that is in use?")
    return found


class _Move:
    """The changes of the cluster. A part that the cluster rejects is skipped, and the others are still taken."""

    def __init__(self, greylist: Any, found: Inventory, dry_run: bool, origin: dict[str, str]) -> None:
        self._greylist, self._found, self._dry_run, self._origin = greylist, found, dry_run, origin
        present = greylist.settings()
        self.settings: Settings = (
            Settings.of({name: present[name] for name in NAMES if name in present})
            if isinstance(present, Mapping)
            else present
        )
        """As they are by now, or would be in a dry run."""

    def take_settings(self) -> None:
        """Take the operator's choices, and a longer life in any case: known senders would be dropped without it."""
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
        """Have checks look up the predecessor's keys until the last record has expired."""
        if not rows.schemes or not (rows.triplets or rows.inherited):
            return
        end = max(record.expires for record in chain(rows.triplets.values(), rows.inherited.values()))
        schemes = {scheme: until for scheme, until in from_setting(self.settings.inherited).items() if until > now}
        schemes |= {scheme: max(end, schemes.get(scheme, 0)) for scheme in rows.schemes}
        try:
            self._configure({"inherited": to_setting(schemes)})
        except Rejected as error:
            self._found.skip("records that are no exact triplets", error)
            rows.inherited.clear()

    def take_records(self, rows: InventoryRows, predecessor: str) -> int:
        """Returns the number of records that an operator has had forgotten here."""
        records, api = rows.triplets | rows.inherited, self._greylist.records
        why = [f"{len(records)} records of {predecessor}", self._origin["author"], self._origin["reason"]]
        # Neighbouring keys share pages of the table, and neighbouring times share rows of the expiry index.
        keys = sorted(records, key=lambda key: (key[0] // 16, records[key].expires))

        def put_part(at: int) -> int:
            part = ((key, records[key].pack()) for key in keys[at : at + _PART_ROWS])
            return put_all(part, api.put, None if at else why)["forgotten"]

        # One command is packed and synced while another is applied.
        with ThreadPoolExecutor(2, "raftcluster-move-in") as pool:
            forgotten = sum(pool.map(put_part, range(0, len(keys), _PART_ROWS)))
        clients = [[key, client.pack()] for key, client in rows.clients.items()]
        for at in range(0, len(clients), BATCH_ROWS):
            forgotten += api.put_clients(clients[at : at + BATCH_ROWS])[2]
        return forgotten

    def take_lists(self) -> list[dict[str, Value]]:
        taken = []
        for path, about in self._found.lists:
            try:
                result = self._greylist.lists.load(path, about=about, dry_run=self._dry_run, **self._origin)
            except Rejected as error:
                self._found.skip(str(path), error)
                continue
            taken.append({"file": str(path), "entries": result["taken"]})
            for each in result["skipped"]:
                self._found.skip(f"{path} line {each['line']}: {each['text']}", each["why"])
        if taken:
            self._found.notes.append(
                "The whitelists are now in the cluster. After editing one, run `raftcluster greylist lists import --sync FILE`."
            )
        return taken

    def take_entries(self) -> int:
        """Returns their number."""
        valid = {}
        for entry in self._found.entries:
            try:
                valid[entry["kind"], normal_pattern(entry["kind"], entry["pattern"])] = entry
            except Rejected as error:
                self._found.skip(f"{entry['effect']} {entry['pattern']}", error)
        entries = list(valid.values())
        if not self._dry_run:
            for at in range(0, len(entries), BATCH_ROWS):
                self._greylist.lists.add_all(entries[at : at + BATCH_ROWS], replace=True, **self._origin)
        return len(entries)

    def _configure(self, wanted: dict[str, Value]) -> None:
        changes = {name: value for name, value in wanted.items() if value != getattr(self.settings, name)}
        # `configure` sets `lab` for a short delay.
        settings = Settings.of({**self.settings.values(), **changes, "lab": True})
        if changes and not self._dry_run:
            self._greylist.configure(changes, **self._origin)
        self.settings = settings
