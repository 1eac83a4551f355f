"""The plan of `destroy` groups files by folder, and ends with what the operator must do."""

from __future__ import annotations

from raftcluster.cli.destroy_plan import cluster_plan


def test_full_plan_keeps_each_task_with_its_host():
    plan = [
        {"node": "mx1", "reached": True, "steps": ["for you to do: edit main.cf"]},
        {"node": "mx2", "reached": False, "steps": ["is down"]},
    ]
    assert cluster_plan(plan, in_full=True) == "mx1:\n  1. for you to do: edit main.cf\nmx2:\n  1. is down"


def test_short_plan_ends_with_the_tasks_of_all_hosts():
    steps = ["for you to do: edit main.cf", "stop the node"]
    plan = [
        {"node": "mx1", "reached": True, "steps": steps},
        {"node": "mx2", "reached": False, "steps": ["is down"]},
        {"node": "mx3", "reached": True, "steps": steps},
    ]
    assert cluster_plan(plan, in_full=False).splitlines() == [
        "mx1:",
        "  1. stop the node",
        "mx3:",
        "  1. stop the node",
        "for you to do:",
        "  1. mx1, mx3: edit main.cf",
        "  2. mx2: is down",
    ]
