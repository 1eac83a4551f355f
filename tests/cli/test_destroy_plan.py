"""The plan of `destroy` groups files by folder, and ends with what the operator must do."""

from pathlib import Path

from raftcluster.cli.destroy_plan import cluster_plan
from raftcluster.lifecycle.teardown_steps import describe, from_notes, other_steps, removal
from raftcluster.lifecycle.teardown_watch import unreached_steps

(UNREACHED,) = map(describe, unreached_steps())


def row(node, notes, *, reached=True):
    return {"node": node, "reached": reached, "actions": from_notes(notes)}


def test_full_plan_keeps_each_task_with_its_host():
    plan = [row("mx1", ["for you to do: edit main.cf"]), row("mx2", [], reached=False)]
    assert cluster_plan(plan, in_full=True) == f"mx1:\n  1. for you to do: edit main.cf\nmx2:\n  1. {UNREACHED}"


def test_short_plan_ends_with_the_tasks_of_all_hosts():
    steps = ["for you to do: edit main.cf", "stop the node"]
    plan = [row("mx1", steps), row("mx2", [], reached=False), row("mx3", steps)]
    assert cluster_plan(plan, in_full=False).splitlines() == [
        "mx1:",
        "  1. stop the node",
        "mx3:",
        "  1. stop the node",
        "for you to do:",
        "  1. mx1, mx3: edit main.cf",
        f"  2. mx2: {UNREACHED}",
    ]


def test_only_the_short_plan_groups_files_by_folder():
    actions = [
        removal(Path("/data/log"), 3 * 2**20),
        removal(Path("/data/a (1 bytes)"), 12),
        removal(Path("/elsewhere/tables"), None),
        *other_steps("remove /data/not-a-file (0 bytes)"),
        *from_notes(["for you to do: edit main.cf"]),
    ]
    plan = [{"node": "mx1", "reached": True, "steps": list(map(describe, actions)), "actions": actions}]
    assert cluster_plan(plan, in_full=False).splitlines() == [
        "mx1:",
        "  1. remove from /data: log, a (1 bytes)",
        "  2. remove from /elsewhere: tables",
        "  3. remove /data/not-a-file (0 bytes)",
        "for you to do:",
        "  1. mx1: edit main.cf",
    ]
    assert cluster_plan(plan, in_full=True).splitlines() == [
        "mx1:",
        "  1. remove /data/log (3.0 MiB)",
        "  2. remove /data/a (1 bytes) (12 bytes)",
        "  3. remove /elsewhere/tables (size unknown: permission denied)",
        "  4. remove /data/not-a-file (0 bytes)",
        "  5. for you to do: edit main.cf",
    ]
