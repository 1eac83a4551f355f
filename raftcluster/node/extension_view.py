"""The node as its extensions see it."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from raftcluster.config.backend import ConfigBackend
from raftcluster.extension import NodeContext
from raftcluster.objects.handle import ObjectReads
from raftcluster.transport.resolver import MemberResolver


class ExtensionView:
    """An `ExtendedNode`: it has the node's own attributes, and two that are public only for extensions."""

    def __init__(self, node: object, facts: Mapping[str, Any]) -> None:
        self._node = node
        self.facts = facts

    @property
    def objects(self) -> ObjectReads:
        """The interface that handles of replicated objects use for their reads."""
        objects: ObjectReads = self._objects
        return objects

    def __getattr__(self, name: str) -> Any:
        return getattr(object.__getattribute__(self, "_node"), name)

    def __repr__(self) -> str:
        return repr(self._node)


@dataclass(frozen=True, slots=True)
class BuiltInContext(NodeContext):
    """The context of the library's own extensions, which also get some of the node's working objects."""

    config: ConfigBackend
    resolver: MemberResolver
    """The node's one memory of the members' IP addresses."""

    def public(self) -> NodeContext:
        """Return the context for an application's extension."""
        return NodeContext(self.node, self.directory, self.local, self.links, self.host, self.closing)
