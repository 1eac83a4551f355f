"""The commands and tables that each member's program has for one replicated object, and those that are enabled. Pure.

Members are upgraded one by one, and all apply the same log. So each node announces the signatures of its class, and a command
is enabled by the entry with which the last member announces it. Until then every node refuses it with the same words, from this
row. What is enabled stays so for that version of the class: a program that lacks it stops before it could apply it differently.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Final

from raftcluster.codec import pack, unpack
from raftcluster.machine import ReadTables, Tables
from raftcluster.objects.encoding import Scope, encoding_of
from raftcluster.objects.rows import FACTS

Signatures = dict[str, str]
"""Name of a command or table -> its types."""

_KEY: Final = b".catalog"


@dataclass(frozen=True, slots=True)
class Announcement:
    """One node's statement."""

    node: str
    versions: dict[int, Signatures]
    """Two during a migration."""
    members: dict[str, str]
    """Id -> name, by a linearizable read: a command cannot read the members' table."""
    revision: int
    """Of the members' table at that read. It also rises with a restore or a recovery."""


@dataclass(slots=True)
class Catalog:
    """The stored row."""

    members: dict[str, str] = field(default_factory=dict)
    revision: int = 0
    announced: dict[str, dict[int, Signatures]] = field(default_factory=dict)
    enabled: dict[int, Signatures] = field(default_factory=dict)

    @staticmethod
    def read(tables: ReadTables) -> Catalog:
        row = tables.get(FACTS, _KEY)
        return Catalog() if row is None else _CATALOG.decode(unpack(row))

    def has(self, announcement: Announcement) -> bool:
        """True if it would change nothing."""
        return self.members == announcement.members and self.announced.get(announcement.node) == announcement.versions

    def add(self, announcement: Announcement, tables: Tables) -> None:
        """Enable what all members have now, and write the row."""
        if not all(self.enabled.get(n, {}).items() <= own.items() for n, own in announcement.versions.items()):
            return  # Its node stops, and must not bar the program that it ran before.
        if announcement.revision >= self.revision:  # Else a member that has joined meanwhile would not count.
            self.members, self.revision = announcement.members, announcement.revision
        announced = {**self.announced, announcement.node: announcement.versions}
        self.announced = {node: versions for node, versions in announced.items() if node in self.members}
        for version in sorted({version for versions in self.announced.values() for version in versions}):
            if all(version in self.announced.get(node, ()) for node in self.members):
                self.enabled[version] = {**(self._common(version) or {}), **self.enabled.get(version, {})}
        tables.put(FACTS, _KEY, pack(_CATALOG.encode(self)))

    def usable(self, version: int) -> Signatures | None:
        """What is enabled. Until all members have announced the version, what those have that did; None before the first."""
        return self.enabled[version] if version in self.enabled else self._common(version)

    def hosts_without(self, has: Callable[[Mapping[int, Signatures]], bool]) -> str:
        """The names of the members whose announcement lacks something; empty if none or all lack it."""
        names = sorted(name for node, name in self.members.items() if not has(self.announced.get(node, {})))
        return ", ".join(names) if len(names) < len(self.members) else ""

    def _common(self, version: int) -> Signatures | None:
        known = [versions[version] for versions in self.announced.values() if version in versions]
        if not known:
            return None
        return {name: text for name, text in known[0].items() if all(each.get(name) == text for each in known)}


ANNOUNCEMENT: Final = encoding_of(Announcement, Scope())
_CATALOG: Final = encoding_of(Catalog, Scope())
