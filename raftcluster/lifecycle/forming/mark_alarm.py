"""The alarm for a member whose mark could not be written. Without a mark, the host could found a second cluster."""

from __future__ import annotations

from collections.abc import Mapping

from raftcluster.extension import Extension


class MarkAlarm(Extension):
    """Raises the `mark` alarm for as long as the node runs, since a mark is written only before the node starts."""

    name = "raftcluster-mark"

    def __init__(self, failure: str) -> None:
        """Store `failure`, which explains why the mark could not be written and how to fix that."""
        self._failure = failure

    def alarms(self) -> Mapping[str, str]:
        return {"mark": self._failure}
