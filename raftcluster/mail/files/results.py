"""The records that the calls of `node.files` return."""

from typing import Literal, NamedTuple

Outcome = Literal["written", "left over", "absent", "failed", "late", "down", "own version", "no folder"]


class FileChange(NamedTuple):
    """The revision of a file after `put`, and whether `put` created that revision."""

    revision: int
    changed: bool


class FileRow(NamedTuple):
    """One version of a file: the cluster's, or a single host's if `node` is set."""

    name: str
    node: str | None
    compressed: int | None
    """The stored, compressed size, or None if the file was removed."""
    revision: int
    time: int
    author: str
    reason: str


class HostResult(NamedTuple):
    """The state of a file on one host."""

    node: str
    result: Outcome
    problem: str = ""
    """The cause of a failure, or why Postfix may not notice a file that was written."""
