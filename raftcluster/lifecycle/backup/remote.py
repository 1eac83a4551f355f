"""The schedule of backups in another process. No worker may make these calls."""

import os
from typing import Any, ClassVar, Final

from raftcluster.calls.call_table import ApiPart, CallTable, Conversion, NodeOnly
from raftcluster.codec import Value
from raftcluster.internal.arguments import invalid
from raftcluster.lifecycle.backup.schedule import ScheduledBackups

CALLS: Final = CallTable()


@CALLS.proxy("backups")
class RemoteBackups(ApiPart, ScheduledBackups):
    """`Node.backups` in another process."""

    def _to_schedule(self, arguments: dict[str, Any]) -> dict[str, Value]:
        """Resolve a relative folder here, because the node has another working directory."""
        if not self._client.is_local and not os.path.isabs(arguments["folder"]):
            raise invalid("folder", arguments["folder"], "give the absolute path of a folder on the node's host")
        return {**arguments, "folder": os.path.abspath(arguments["folder"])}

    _conversions: ClassVar = {"schedule": Conversion(prepare=_to_schedule)}

    close: NodeOnly = NodeOnly()  # type: ignore[assignment]
