"""Formats the plans that `raftcluster destroy` shows before it deletes anything."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Mapping
from typing import Any, Final

from raftcluster.cli import output

_TASK_PREFIX: Final = "for you to do: "
"""How an extension marks a step that is left to the operator."""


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
            parts.append(output.numbered(row["node"], steps))
    if tasks := [f"{', '.join(hosts)}: {task}" for task, hosts in hosts_by_task.items()]:
        parts.append(output.numbered("for you to do", tasks))
    return "\n".join(parts)
