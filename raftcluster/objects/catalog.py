"""The catalog of a replicated object: which commands and tables each member has, and which are enabled.

Members are upgraded one by one, yet all apply the same log. Each node therefore announces the signatures of its class,
and a command is enabled by the log entry in which the last member announces it. Until then, every node rejects the
command with the same message, which is derived from the catalog.

Once enabled, a command or table stays enabled for that version of the class. A node whose class lacks it stops before
it could apply the log differently.

This module is pure: it uses no clock and does no input or output.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Final

from raftcluster.codec import pack, unpack
from raftcluster.machine import ReadTables, Tables
from raftcluster.objects.encoding import Scope, encoding_of
from raftcluster.objects.row_format import FACTS

Signatures = dict[str, str]
"""Maps the name of each command and table to a string that describes its types."""

_KEY: Final = b".catalog"


@dataclass(frozen=True, slots=True)
class Announcement:
    """A node's report to the cluster, with the signatures of its class and its view of the membership."""

    node: str
    """The id of the announcing node."""
    versions: dict[int, Signatures]
    """The signatures by version of the class. A migrating node announces the old and the new version."""
    members: dict[str, str]
    """Member names by id. The node reads them linearizably, since a command cannot read the member table."""
    revision: int
    """Revision of the member table when `members` was read. A restore or a recovery also increases it."""


@dataclass(slots=True)
class Catalog:
    """All announcements for one object, and what they have enabled. It is stored as one row."""

    members: dict[str, str] = field(default_factory=dict)
    """Member names by id, from the announcement with the highest revision."""
    revision: int = 0
    announced: dict[str, dict[int, Signatures]] = field(default_factory=dict)
    """The announced signatures, by member id and then by class version."""
    enabled: dict[int, Signatures] = field(default_factory=dict)
    """The signatures that all members have announced at some time, by version of the class."""

    @staticmethod
    def read(tables: ReadTables) -> Catalog:
        """Return the stored catalog, or an empty one before the first announcement."""
        return Catalog.unpack(Catalog.read_packed(tables))

    @staticmethod
    def unpack(row: bytes | None) -> Catalog:
        """Return the catalog whose stored row `read_packed` has returned."""
        return Catalog() if row is None else _CATALOG.decode(unpack(row))

    @staticmethod
    def read_packed(tables: ReadTables) -> bytes | None:
        """Return the catalog's stored row. Comparing it is a cheap way to tell whether the catalog has changed."""
        return tables.get(FACTS, _KEY)

    def add(self, announcement: Announcement, tables: Tables) -> None:
        """Record the announcement, enable the signatures that all members now share, and store the catalog.

        An announcement is ignored if it lacks a signature that is already enabled for one of its versions.
        """
        if not self._is_compatible(announcement):
            return  # The announcing node stops. Ignoring its announcement allows it to be downgraded again.
        if announcement.revision >= self.revision:  # An older list could lack a member that has joined meanwhile.
            self.members = announcement.members
            self.revision = announcement.revision
        announced = {**self.announced, announcement.node: announcement.versions}
        self.announced = {node: versions for node, versions in announced.items() if node in self.members}
        for version in sorted({version for versions in self.announced.values() for version in versions}):
            if all(version in self.announced.get(node, ()) for node in self.members):
                self.enabled[version] = {**(self._common(version) or {}), **self.enabled.get(version, {})}
        tables.put(FACTS, _KEY, pack(_CATALOG.encode(self)))

    def usable(self, version: int) -> Signatures | None:
        """Return the signatures that may be used in this version of the class.

        Normally these are the enabled signatures. Until all members have announced the version, they are the signatures
        that all announcements of the version so far have in common. If no member has announced the version, the result
        is None. The `screening` module keeps commands out of the log until all members have announced the version, but
        logs that release 0.2 stored may hold earlier ones.
        """
        return self.enabled[version] if version in self.enabled else self._common(version)

    def hosts_without(self, has_it: Callable[[Mapping[int, Signatures]], bool]) -> str:
        """Return the comma-separated names of the members whose announced versions fail the test `has_it`.

        The string is empty if no member fails the test, and also if all do, since then no host is behind the others.
        """
        names = sorted(name for node, name in self.members.items() if not has_it(self.announced.get(node, {})))
        return ", ".join(names) if len(names) < len(self.members) else ""

    def _is_compatible(self, announcement: Announcement) -> bool:
        """Return whether each announced class version has all the commands and tables that are enabled for it."""
        return all(
            self.enabled.get(version, {}).items() <= signatures.items()
            for version, signatures in announcement.versions.items()
        )

    def _common(self, version: int) -> Signatures | None:
        """Return the signatures that all announcements of this version share, or None if there is no announcement."""
        announced = [versions[version] for versions in self.announced.values() if version in versions]
        if not announced:
            return None
        first, *others = announced
        return {name: text for name, text in first.items() if all(each.get(name) == text for each in others)}


ANNOUNCEMENT: Final = encoding_of(Announcement, Scope())
_CATALOG: Final = encoding_of(Catalog, Scope())
