"""Formats the plans that `raftcluster destroy` shows before it deletes anything.

The nodes send their steps as sentences, and may run an older release. So a step is recognized by its wording, and one
that is not recognized is printed as it is.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Iterable, Mapping
from typing import Any, Final

from raftcluster.cli import output

_FILE_REMOVAL: Final = re.compile(r"remove (?P<folder>.+)/(?P<name>[^/]+) \((\d+ bytes|[\d.]+ MiB|size unknown.*)\)")
_TASK_PREFIX: Final = "for you to do: "


def cluster_plan(plan: Iterable[Mapping[str, Any]], *, in_full: bool) -> str:
    """Return the steps of each node, followed by what the operator must do. A task of several hosts is listed once.

    With `in_full`, each task stays among the steps of its node, where scripts that read a dry run expect it.
    """
    parts = []
    hosts_by_task = defaultdict[str, list[str]](list)
    for row in plan:
        steps = []
        for step in row["steps"]:
            if in_full or (row["reached"] and not step.startswith(_TASK_PREFIX)):
                steps.append(step)
            else:
                hosts_by_task[step.removeprefix(_TASK_PREFIX)].append(row["node"])
        if steps:
            parts.append(host_plan(row["node"], steps, in_full=in_full))
    if tasks := [f"{', '.join(hosts)}: {task}" for task, hosts in hosts_by_task.items()]:
        parts.append(output.numbered("for you to do", tasks))
    return "\n".join(parts)


def host_plan(name: str, steps: Iterable[str], *, in_full: bool) -> str:
    """Return the numbered steps of one node. Only with `in_full` does each file have its own step, with its size."""
    return output.numbered(name, steps if in_full else _group_files(steps))


def _group_files(steps: Iterable[str]) -> list[str]:
    """Merge consecutive removals from one folder. Every name stays, since a file there may be the operator's own."""
    grouped: list[str] = []
    for step in steps:
        file = _FILE_REMOVAL.fullmatch(step)
        if file is None:
            grouped.append(step)
            continue
        start = f"remove from {file['folder']}: "
        if grouped and grouped[-1].startswith(start):
            grouped[-1] += f", {file['name']}"
        else:
            grouped.append(start + file["name"])
    return grouped
