"""Formats the plans that `raftcluster destroy` shows before it deletes anything."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from itertools import groupby
from pathlib import PurePath
from typing import Any

from raftcluster.cli import output
from raftcluster.lifecycle.teardown_steps import Step, describe
from raftcluster.lifecycle.teardown_watch import unreached_steps


def cluster_plan(plan: Iterable[Mapping[str, Any]], *, in_full: bool, keep_software: bool = False) -> str:
    """Return the steps of each node, followed by what the operator must do. A task of several hosts is listed once.

    With `in_full`, each task stays among the steps of its node, where scripts that read a dry run expect it.
    """
    parts = []
    hosts_by_task = defaultdict[str, list[str]](list)
    for row in plan:
        steps = []
        for step in row["actions"] if row["reached"] else unreached_steps(keep_software=keep_software):
            if in_full or (row["reached"] and step["action"] != "task"):
                steps.append(step)
            else:
                hosts_by_task[step["text"]].append(row["node"])
        if steps:
            parts.append(host_plan(row["node"], steps, in_full=in_full))
    if tasks := [f"{', '.join(hosts)}: {task}" for task, hosts in hosts_by_task.items()]:
        parts.append(output.numbered("for you to do", tasks))
    return "\n".join(parts)


def host_plan(name: str, steps: Iterable[Step], *, in_full: bool) -> str:
    """Return the numbered steps of one node. Only with `in_full` does each file have its own step, with its size."""
    return output.numbered(name, map(describe, steps) if in_full else _grouped_by_folder(steps))


def _grouped_by_folder(steps: Iterable[Step]) -> Iterator[str]:
    """Merge consecutive removals from one folder. Every name stays, since a file there may be the operator's own."""
    for folder, group in groupby(steps, _folder):
        if folder is None:
            yield from map(describe, group)
        else:
            yield f"remove from {folder}: {', '.join(PurePath(step['path']).name for step in group)}"


def _folder(step: Step) -> PurePath | None:
    return PurePath(step["path"]).parent if step["action"] == "remove" else None
