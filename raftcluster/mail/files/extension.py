"""The shared files as an extension of the node. They are keys of the configuration, so they need no state machine."""

__lazy_modules__ = ["raftcluster.mail.files.writer"]

import os
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, Final

from raftcluster.extension import BuiltInContext, Extension, NodeContext
from raftcluster.mail.files.api import SharedFiles
from raftcluster.mail.files.content import PREFIX
from raftcluster.mail.files.remote import CALLS
from raftcluster.mail.files.writer import Writer

FILES_COMPARE_SECONDS: Final = 60.0
"""Interval at which a host compares its files with the cluster's, and reverts any local edit."""


class FilesExtension(Extension):
    """The node extension that provides `node.files`.

    It writes the files to `folder`, unless that is None or the node is an arbiter.
    """

    name = "files"
    calls = CALLS

    def __init__(self, folder: str | os.PathLike[str] | None) -> None:
        self._folder = folder
        self._writer: Writer | None = None

    def open(self, context: NodeContext) -> None:
        assert isinstance(context, BuiltInContext)
        node = context.node
        self._config = context.config
        if self._folder and not node.is_arbiter:
            self._writer = Writer(Path(self._folder).absolute())
        self.files = SharedFiles(context.host, node.config, self._writer, node.overview)

    def start(self) -> None:
        if self._writer is not None:  # It may take long, and reports its own hangs. It stops with the configuration.
            self._config.reconciler.add(
                PREFIX, self._writer.apply, FILES_COMPARE_SECONDS, needs_quorum=True, is_watched=False
            )

    def status(self) -> Mapping[str, Any]:
        return {} if self._writer is None else {"files": self._writer.status}

    def alarms(self) -> Mapping[str, str]:
        return self.files.alarms()

    def destroy_notes(self) -> Sequence[str]:
        if self._folder is None or not any(Path(self._folder).glob("*")):
            return ()
        return [f"leave the tables in {self._folder}: Postfix defers all mail while one that it reads is missing"]
