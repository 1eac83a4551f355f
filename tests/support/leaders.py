"""Finds the leader of a test's cluster, however its nodes are run."""

from collections.abc import Callable, Mapping
from typing import Any

from tests.support.helpers import eventually


def agreed_leader[T](statuses: Callable[[], Mapping[T, Mapping[str, Any]]], seconds: float) -> T:
    """Wait until all nodes in `statuses()` agree that one of them is the leader, and return its key."""

    def agreed() -> list[T]:
        found = statuses()
        leaders = {status["leader"] for status in found.values()}
        return [key for key, status in found.items() if leaders == {status["id"]}]

    return eventually(agreed, seconds, "a leader that all know")[0]
