"""Adds the settings that make Postfix notice a change of a shared file that it reads without an index.

A Postfix process reads such a file, for example a cidr or regexp table, only at startup. However, the process restarts
when one of its indexed tables has changed. Each list with an unindexed shared file therefore also gets the indexed
table `CHANGED`, which the node rewrites after a change.
"""

from pathlib import Path
from typing import Final

from raftcluster.internal.system.file_status import exists
from raftcluster.mail.files.content import is_name
from raftcluster.mail.files.usage import CHANGED, PROXIED, find_uses, is_noticed
from raftcluster.mail.postconf import Configuration, split_list
from raftcluster.mail.postfix.edits import Edits

_TABLE_LIST_SUFFIXES: Final = ("_maps", "_checks", "_domains", "mydestination", "mynetworks", "postscreen_access_list")
"""Name suffixes of the parameters that accept a bare table. In restriction lists, a table needs a keyword before it."""


def add_lines(edits: Edits, configuration: Configuration, folder: str) -> None:
    """Add the `CHANGED` table to each list that names an unindexed file in `folder` and would miss its changes.

    Nothing is added until the node has written that table. Parameters that are not known to accept another table are
    skipped. Which file serves which purpose is the administrator's choice, so no command adds a new reference to a
    shared file.
    """
    changed = Path(folder, CHANGED)
    if not exists(changed):  # The node has not written it yet, and a missing table defers mail.
        return
    edits.explain("Tables: have Postfix notice a change of a shared file without a reload.")
    uses = find_uses(configuration, changed.parent)
    added: set[tuple[str, str]] = set()
    for use in uses:
        if not is_name(use.name) or not use.is_read_once or use.runs_commands:
            continue
        if is_noticed(use, uses, configuration):
            continue
        table = f"${{default_database_type}}:{changed}"
        if use.is_proxied:
            table = f"proxy:{table}"  # proxymap(8) reads the file, so that is the process that must restart.
        if (use.setting, table) in added:
            continue
        if all(_names_another_list(item) for item in split_list(edits.written(use.setting))):
            continue
        has_restrictions = use.parameter.endswith("_restrictions") or use.parameter in configuration.classes()
        if not has_restrictions and not use.parameter.endswith(_TABLE_LIST_SUFFIXES):
            continue  # This parameter is not known to accept another table.

        # proxymap(8) serves only the tables in proxy_read_maps. The table is added there first, since a process that
        # starts between the two commands would fail.
        is_listed = use.setting in configuration.sources(PROXIED) or table in edits.written(PROXIED)
        if use.is_proxied and not is_listed:
            edits.append(PROXIED, table)
        if has_restrictions:
            edits.insert(use.setting, 0, f"check_client_access {table}")
        else:
            edits.append(use.setting, table)
        added.add((use.setting, table))


def _names_another_list(item: str) -> bool:
    """Return True if `item` refers to another list, as `$header_checks` does. That list gets `CHANGED` instead."""
    return item.startswith("$") and item.rstrip("})").endswith((*_TABLE_LIST_SUFFIXES, "_restrictions"))
