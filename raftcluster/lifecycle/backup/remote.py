"""The schedule of backups in another process. No worker may make these calls."""

from __future__ import annotations

import os
from typing import Any, Final

from raftcluster.calls.call_table import ApiPart, CallTable
from raftcluster.codec import Value
from raftcluster.lifecycle.backup.interface import ScheduledBackupsInterface

CALLS: Final = CallTable(workers=False)


class RemoteBackups(ApiPart):
    """`Node.backups` in another process."""

    def _to_schedule(self, arguments: dict[str, Any]) -> dict[str, Value]:
        """Resolve a relative folder here, because the node has another working directory."""
        return {**arguments, "folder": os.path.abspath(arguments["folder"])}

    schedule, aschedule = CALLS.call("backups.schedule", ScheduledBackupsInterface.schedule, prepare=_to_schedule)
    cancel, acancel = CALLS.call("backups.cancel", ScheduledBackupsInterface.cancel)
    status, astatus = CALLS.call("backups.status", ScheduledBackupsInterface.status, right="read")
