"""The records that the calls of `node.config` return. This module is pure."""

from typing import NamedTuple

from raftcluster.codec import Value


class ConfigVersion(NamedTuple):
    """One version of a configuration key: its value and the details of the change that created it."""

    key: str
    revision: int
    value: Value
    author: str
    reason: str
    node: str
    """The name of the node on which the change was made."""
    time: int
    """Cluster time of the change, in milliseconds."""
    number: int
    """The sequence number of this change among the key's changes, starting at 1."""
    deleted: bool = False

    @property
    def position(self) -> str:
        """The `since` with which a watch resumes after this change. The changes of a transaction share a revision."""
        return f"{self.revision}:{self.key}"


class Schema(NamedTuple):
    """The schema of the values below `prefix`."""

    prefix: str
    version: int
    document: dict[str, Value]


class ApplyReport(NamedTuple):
    """A node's progress in applying the configuration through its callbacks. See `Config.apply`."""

    node_id: str
    node: str
    revision: int
    """The revision that all of the node's callbacks have applied."""
    problem: str
    """Why the node has not applied the newest revision. Empty if nothing has failed."""
    time: int
    """Cluster time of the report, in milliseconds."""


class Difference(NamedTuple):
    """A key with different values at two revisions."""

    key: str
    before: ConfigVersion | None
    """The version at the first revision, or None if the key was not set."""
    after: ConfigVersion | None


class Proof(NamedTuple):
    """The result of verifying the hash chain of the configuration's history."""

    first: int
    """The oldest revision whose change is still retained. The chain starts there."""
    last: int
    digest: str
    """The hex digest of the newest change. It is the same on all nodes that are at the same revision."""
    bad: int | None
    """The first revision that was altered, or None if none was."""
    reason: str
