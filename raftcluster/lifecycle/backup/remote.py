"""The schedule of backups in another process. No worker may make these calls."""

from __future__ import annotations

import os
from typing import Any, ClassVar, Final

from raftcluster.calls.call_table import ApiPart, CallTable, Conversion, NodeOnly
from raftcluster.codec import Value
from raftcluster.lifecycle.backup.schedule import ScheduledBackups

CALLS: Final = CallTable()


@CALLS.proxy("backups")
class RemoteBackups(ApiPart, ScheduledBackups):
    """`Node.backups` in another process."""

    def _to_schedule(self, arguments: dict[str, Any]) -> dict[str, Value]:
        """Resolve a relative folder here, because the node has another working directory."""
        return {**arguments, "folder": os.path.abspath(arguments["folder"])}

    _conversions: ClassVar = {"schedule": Conversion(prepare=_to_schedule)}

    close: NodeOnly = NodeOnly()  # type: ignore[assignment]
