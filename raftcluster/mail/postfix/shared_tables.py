"""The lines that make Postfix notice a change of a shared pattern file."""

from __future__ import annotations

from pathlib import Path

from raftcluster.mail.files.content import PATTERNS
from raftcluster.mail.files.usage import CHANGED
from raftcluster.mail.postconf import Configuration, MasterService, split_list
from raftcluster.mail.postfix.edits import Edits
from raftcluster.mail.postfix.restrictions import classes


def add_lines(edits: Edits, configuration: Configuration, folder: str) -> None:
    """Add the table `CHANGED` to each list that names a pattern file in `folder`.

    Which file serves which purpose is the administrator's choice, so no line names a file for the first time.
    """
    changed = Path(folder, CHANGED)
    if not changed.exists():  # The node writes it with the first pattern file, and a missing table defers mail.
        return
    edits.explain("Tables: have Postfix notice a change of a pattern file without a reload.")
    table = f"${{default_database_type}}:{changed}"
    for setting, value in configuration.settings():
        key, _, name = setting.rpartition("/")
        service = configuration.services.get(key)
        if not _lacks_changed(value, changed) or _only_repeats_others(edits, name, service):
            continue
        if name.endswith("_restrictions") or name in classes(configuration):
            edits.set_list(name, ["check_client_access", table, *edits.items(name, service)], service)
        elif name == "postscreen_access_list" or name.endswith(("_maps", "_checks")):
            edits.set_list(name, [*edits.items(name, service), table], service)


def _lacks_changed(value: str, changed: Path) -> bool:
    tables = [each.removeprefix("proxy:").partition(":") for each in split_list(value)]
    shared = [
        (kind, Path(path).name) for kind, _, path in tables if Path(path).parent.resolve() == changed.parent.resolve()
    ]
    return any(kind in PATTERNS for kind, _ in shared) and all(name != CHANGED for _, name in shared)


def _only_repeats_others(edits: Edits, name: str, service: MasterService | None) -> bool:
    """Return True if the list has its tables from other lists, which get the line themselves."""
    suffixes = ("_maps", "_checks", "_restrictions")
    inherited = [each.startswith("$") and each.rstrip("})").endswith(suffixes) for each in edits.items(name, service)]
    return name in ("proxy_read_maps", "proxy_write_maps") or all(inherited)
