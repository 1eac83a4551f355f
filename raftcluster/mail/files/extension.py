"""The shared files as an extension of the node. They are keys of the configuration, so they need no state machine."""

from __future__ import annotations

import os
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from raftcluster.extension import Extension, NodeContext
from raftcluster.internal.private import internals
from raftcluster.mail.files.api import SharedFiles
from raftcluster.mail.files.remote import CALLS


class FilesExtension(Extension):
    """The node extension that provides `node.files`.

    It writes the files to `folder`, unless that is None or the node is an arbiter.
    """

    name = "files"
    calls = CALLS

    def __init__(self, folder: str | os.PathLike[str] | None) -> None:
        self._folder = folder

    def open(self, context: NodeContext) -> None:
        node = context.node
        self.files = SharedFiles(node.config, None if node.is_arbiter else self._folder, node.overview)

    def start(self) -> None:
        internals(self.files).start()

    def status(self) -> Mapping[str, Any]:
        return internals(self.files).status()

    def alarms(self) -> Mapping[str, str]:
        return self.files.alarms()

    def destroy_notes(self) -> Sequence[str]:
        if self._folder is None or not any(Path(self._folder).glob("*")):
            return ()
        return [f"leave the tables in {self._folder}: Postfix defers all mail while one that it reads is missing"]
