"""The node as its extensions see it."""

__lazy_modules__ = ["raftcluster.objects.handle"]

from collections.abc import Mapping
from typing import Any

from raftcluster.objects.handle import ObjectReads


class ExtensionView:
    """An `ExtendedNode`: it has the node's own attributes, and two that are public only for extensions."""

    def __init__(self, node: object, metadata: Mapping[str, Any]) -> None:
        self._node = node
        self.facts = metadata

    @property
    def objects(self) -> ObjectReads:
        """The interface that handles of replicated objects use for their reads."""
        objects: ObjectReads = self._objects
        return objects

    def __getattr__(self, name: str) -> Any:
        return getattr(object.__getattribute__(self, "_node"), name)

    def __repr__(self) -> str:
        return repr(self._node)
