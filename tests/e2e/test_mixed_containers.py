"""Batches, and the new commands of `Set` and `Counter`, while real processes of release 0.2 are upgraded one by one."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from tests.e2e.member_process import Process, launch, socket_of, upgrade
from tests.released.member import SECONDS
from tests.support.helpers import eventually

NEW_COMMANDS = [("visits", "set", 7), ("blocked", "update", ["b", "c"]), ("blocked", "remove", "b"), ("blocked", "pop")]


@pytest.mark.nightly
def test_new_commands_are_unavailable_until_all_members_are_upgraded(
    nodes: list[Process],
    tmp_path: Path,
    installed: Callable[[str], Path],
) -> None:
    released = installed("0.2.0")
    mx1, mx2, _ = nodes
    launch(mx1, released)
    mx1.do("init")
    mx1.do("open")
    launch(mx2, released)
    mx2.do("join", mx1.port, mx1.do("call", "members.invite", mx2.name))
    mx2.do("open")
    mx2.wait_for_voters(2)
    old_worker = Process(tmp_path / "worker", 0)
    nodes.append(old_worker)
    launch(old_worker, released)

    def call(caller: Process, node: Process, *request: Any) -> Any:
        return caller.ask("call_object", socket_of(node), *request)

    assert call(mx1, mx1, "visits", "add", 3) == {"value": 3}
    assert call(mx1, mx1, "blocked", "add", "a") == {"value": True}
    assert call(mx1, mx1, "tags", "pop", 1) == {"value": 1}

    upgrade(mx1)
    for request in NEW_COMMANDS:
        for node in (mx1, mx2):
            eventually(lambda n=node, r=request: "mx2 must have it first" in call(mx1, n, *r)["error"][1], SECONDS)
            assert call(mx1, node, *request)["error"][0] == "not-enabled"
    assert call(mx1, mx2, "blocked", "add", "a", -5)["error"][1] == "ttl=-5.0 is invalid"
    assert call(old_worker, mx1, "blocked", "add", "expired", -5) == {"value": True}
    assert call(mx1, mx1, "tags", "pop", 1) == {"value": 2}
    assert call(old_worker, mx1, "tags", "add", "red") == {"value": True}
    assert call(mx1, mx2, "tags", "remove", "r") == {"value": 1}

    def add_in_batch(node: Process, deadline: float) -> Any:
        return mx1.ask("call_batch", socket_of(node), "visits", "add", [[1, "batch"], [2, "batch"]], deadline)

    eventually(lambda: add_in_batch(mx1, 1.0)["error"][::2] == ["feature-missing", "mx2"], SECONDS)
    assert add_in_batch(mx2, SECONDS)["error"][:2] == [
        "feature-missing",
        "the node runs release 0.2 of raftcluster, which lacks the feature raftcluster.batches",
    ]
    mx1.do("verify")

    upgrade(mx2)
    first, *others = NEW_COMMANDS
    assert eventually(lambda: call(mx1, mx1, *first).get("value"), SECONDS) == 3
    eventually(lambda: "value" in call(mx1, mx1, "blocked", "update", []), SECONDS)
    assert [call(mx2, mx2, *request)["value"] for request in others] == [None, None, "a"]
    assert call(old_worker, mx2, "visits", "add") == {"value": 8}
    assert call(old_worker, mx2, "blocked", "discard", "c") == {"value": True}
    assert call(old_worker, mx2, "tags", "pop", 1) == {"value": 3}
    assert add_in_batch(mx2, SECONDS) == {"value": [1, 3]}
    mx2.do("verify")
