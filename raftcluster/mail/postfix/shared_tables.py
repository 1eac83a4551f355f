"""The lines that make Postfix notice a change of a shared file that it reads without an index."""

from __future__ import annotations

from functools import partial
from pathlib import Path
from typing import Final

from raftcluster.mail.files.content import is_name
from raftcluster.mail.files.usage import CHANGED, PROXIED, find_uses, is_noticed
from raftcluster.mail.postconf import Configuration, split_list
from raftcluster.mail.postfix.edits import Edits

_LISTS_OF_TABLES: Final = ("_maps", "_checks", "_domains", "mydestination", "mynetworks", "postscreen_access_list")
"""A parameter whose name ends like this takes a table as it is. A restriction needs a word before it."""


def add_lines(edits: Edits, configuration: Configuration, folder: str) -> None:
    """Add the table `CHANGED` to each list that names such a file in `folder`, and would miss its changes.

    Which file serves which purpose is the administrator's choice, so no line names a file for the first time.
    """
    changed = Path(folder, CHANGED)
    if not changed.exists():  # The node has not written it yet, and a missing table defers mail.
        return
    edits.explain("Tables: have Postfix notice a change of a shared file without a reload.")
    uses = find_uses(configuration, changed.parent)
    done: set[tuple[str, str]] = set()
    for use in uses:
        if not (is_name(use.name) and use.is_read_once) or use.runs_commands or is_noticed(use, uses, configuration):
            continue
        text = edits.written(use.setting)
        table = f"{'proxy:' if use.is_proxied else ''}${{default_database_type}}:{changed}"
        if (use.setting, table) in done or all(_names_another_list(each) for each in split_list(text)):
            continue
        if use.parameter.endswith("_restrictions") or use.parameter in configuration.classes():
            addition = partial(edits.insert, use.setting, 0, f"check_client_access {table}")
        elif use.parameter.endswith(_LISTS_OF_TABLES):
            addition = partial(edits.append, use.setting, table)
        else:
            continue
        is_listed = use.setting in configuration.sources(PROXIED) or table in edits.written(PROXIED)
        if use.is_proxied and not is_listed:  # This comes first, since a process that starts in between would fail.
            edits.append(PROXIED, table)
        addition()
        done.add((use.setting, table))


def _names_another_list(item: str) -> bool:
    """Return True for an item such as `$header_checks`, whose list gets the table itself."""
    return item.startswith("$") and item.rstrip("})").endswith((*_LISTS_OF_TABLES, "_restrictions"))
