"""Declares the operations of the configuration that other processes call too."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Sequence
from typing import Any, overload

from raftcluster.codec import PlainValue, Value
from raftcluster.config import limits
from raftcluster.config.results import ApplyReport, ConfigVersion, Difference, Proof, Schema
from raftcluster.config.rules import ConfigChange, ConfigCondition
from raftcluster.internal import limits as core_limits
from raftcluster.internal.host import Consistency
from raftcluster.internal.retries.request_ids import draws_one_id
from raftcluster.internal.waiting.aio import AsyncIteration, Iteration


class ConfigInterface(ABC):
    """The operations of `Config` that the node executes for other processes."""

    @abstractmethod
    @draws_one_id
    def set(
        self,
        key: str,
        value: PlainValue,
        *,
        node: str | None = None,
        reason: str = "",
        author: str = "",
        expect_revision: int | None = None,
        deadline: float | None = None,
    ) -> int:
        """Set a key for the whole cluster, or for one node.

        Args:
            key: The key to set.
            value: Its new value.
            node: The name of a node. If given, the value is an override that applies only on that node.
            reason: The reason for the change, recorded in the history.
            author: The author of the change, recorded in the history.
            expect_revision: If given, the key must be at this revision. 0 means that it must not be set.
            deadline: Timeout in seconds. The default is 2, plus 1 for every 128 KiB that is set. In the node's own
                process, the upload of a large value does not count against the default as long as it makes progress.

        Returns:
            The revision of this change.

        Raises:
            RevisionMismatch: The key is not at `expect_revision`.
            InvalidValue: A registered type does not accept the value.
            NodeLocal: The key is below `local/`. Set it with `node.config.local.set`.
        """

    @abstractmethod
    @draws_one_id
    def delete(
        self,
        key: str,
        *,
        node: str | None = None,
        reason: str = "",
        author: str = "",
        expect_revision: int | None = None,
        deadline: float | None = None,
    ) -> int:
        """Remove a key or, if `node` is given, that node's override. The key's history is kept.

        The other arguments are those of `set`.

        Returns:
            The revision of this change.

        Raises:
            RevisionMismatch: The key is not at `expect_revision`.
            InvalidValue: A registered type has no default for the key, or does not accept the remaining values.
            Rejected: The key is not set.
        """

    @abstractmethod
    @draws_one_id
    def transact(
        self,
        conditions: Sequence[ConfigCondition],
        changes: Sequence[ConfigChange],
        *,
        reason: str = "",
        author: str = "",
        deadline: float | None = None,
    ) -> int:
        """Make several changes atomically if all conditions hold, and otherwise none of them.

        A transaction may have up to 1,000 conditions and 1,000 changes, with values of at most 4 MiB in total.
        `reason`, `author` and `deadline` are as for `set`.

        Args:
            conditions: Each is `(key, "revision", revision)` or `(key, "value", value)`. The revision is that of the
                key's last change, or 0 for a key that is not set.
            changes: Each is `("set", key, value)` or `("delete", key)`.

        Returns:
            The revision that all the changes share.

        Raises:
            RevisionMismatch: A condition does not hold.
            InvalidValue: A registered type does not accept a value.
            ValueTooLarge: The values are too large.
        """

    @abstractmethod
    def register(self, prefix: str, model: type, *, version: int = 1, deadline: float = 10.0) -> int:
        """Register a type whose fields are the keys below a prefix.

        From then on, all nodes validate the values' types, ranges, lengths and patterns. Validators and parsed strings,
        such as dates, are checked only by the processes that registered the type, and only for their own changes. A
        logged warning names the fields with such strings.

        A type is refused if it contains itself, has a class without a JSON Schema (such as `Path` with msgspec), has a
        dict whose keys have a pattern, a length or a format, or uses a keyword such as `allOf` or `not`. Use a string
        or a validator instead. Write the `int` keys of a dict as strings, and a set as a list. A prefix cannot lie
        below another one that has a type.

        Args:
            prefix: The part of the keys before their last `/`.
            model: A dataclass, a msgspec struct or a pydantic model.
            version: Must be increased when a field is added or dropped, or accepts different values. The highest
                version takes effect, so that nodes can be upgraded one by one. A dropped field that is set keeps its
                value for the processes that still have the field. To go back to a lower version, see `unregister`.
            deadline: Timeout in seconds.

        Returns:
            The version in effect.

        Raises:
            InvalidValue: The type is recursive, the current values do not fit it, or the same version was registered
                with a different type.
        """

    @abstractmethod
    def unregister(self, prefix: str, *, deadline: float = 10.0) -> int:
        """Let the next `register` for a prefix take effect, even if its version is lower than the current one.

        Call this once all hosts have been downgraded to an earlier release of your application. The values are kept.
        Until the next `register`, the current type continues to validate new values, and `schemas` lists it with
        version 0.

        Args:
            prefix: The prefix for which the type was registered.
            deadline: Timeout in seconds.

        Returns:
            The version that was in effect, or 0 if the type was already unregistered.

        Raises:
            Rejected: No type was ever registered for `prefix`, or another process has just changed its type.
        """

    @overload
    def load[Model](
        self, prefix: str, model: type[Model], *, node: str | None = None, consistency: Consistency = "local"
    ) -> Model: ...
    @overload
    def load(
        self, prefix: str, model: None = None, *, node: str | None = None, consistency: Consistency = "local"
    ) -> Any: ...
    @abstractmethod
    def load(
        self, prefix: str, model: type | None = None, *, node: str | None = None, consistency: Consistency = "local"
    ) -> Any:
        """Return the values below `prefix` as an instance of their type. A field whose key is not set has its default.

        A stored change that the type refuses, such as a mistyped date, is ignored, and raises the alarm `config`.

        Args:
            prefix: The part of the keys before their last `/`.
            model: A type as for `register`. If this process has no type for `prefix` yet, `model` is
                registered as version 1. To give it a higher version, call `register` first. Without `model`, the type
                is the one that this process has registered.
            node: The name of the node whose values are returned. The default is this node.
            consistency: How fresh the values must be.

        Raises:
            Rejected: This process has registered another type for `prefix`, or has none and `model` is not given.
            Refusal: The type accepts no kept revision of the values, or the cluster has another type as version 1.
            Unavailable: The type is new to the cluster, and there is no quorum to register it.
        """

    @abstractmethod
    def schemas(self, *, consistency: Consistency = "local") -> list[Schema]:
        """Return the schemas of all registered types, sorted by prefix."""

    @abstractmethod
    def reports(self, *, consistency: Consistency = "local") -> list[ApplyReport]:
        """Return the progress of each member that uses `apply`: its revision, and its problem if it has one.

        If a member uses `apply` only in its workers, its report has the newest revision that any worker has applied.
        While some workers are failing, the report has the revision and problem of the failing worker that lags
        furthest.
        """

    @abstractmethod
    def log(self, prefix: str = "", *, limit: int = 100, before: int | None = None) -> list[ConfigVersion]:
        """Return the latest configuration changes, newest first.

        Args:
            prefix: Return only changes to keys with this prefix.
            limit: The number of changes to return. The result may have more, because a revision is never split.
            before: If given, return only changes from earlier revisions.
        """

    @abstractmethod
    def verify(self) -> Proof:
        """Verify the hash chain over this node's configuration history.

        Returns:
            A `Proof`, which identifies any damage. Its `digest` is the same on all nodes that are at the same revision.
        """

    @abstractmethod
    def revision_at(self, moment: float) -> int:
        """Return the revision that was current at a given time.

        Args:
            moment: The cluster time, in seconds since 1970.

        Raises:
            Forgotten: The changes from that time are no longer listed.
            Rejected: `moment` is not a valid time.
        """

    @abstractmethod
    def at(self, revision: int, prefix: str = "") -> dict[str, ConfigVersion]:
        """Return the version that each key with `prefix` had at `revision`, as a dict by key.

        Keys that were not set at that revision are omitted.

        Raises:
            Forgotten: One of these versions is no longer kept.
            Rejected: This node has not reached `revision`.
        """

    @abstractmethod
    def diff(self, first: int, second: int | None = None, prefix: str = "") -> list[Difference]:
        """Return the keys whose values differ between two revisions, each with both versions.

        Args:
            first: One revision.
            second: The other revision. Defaults to the newest.
            prefix: Compare only keys with this prefix.

        Raises:
            Forgotten: One of the versions is no longer kept.
        """

    @abstractmethod
    @draws_one_id
    def rollback(
        self,
        revision: int,
        prefix: str = "",
        *,
        reason: str = "",
        author: str = "",
        deadline: float | None = None,
    ) -> int:
        """Restore the key `prefix` and all keys below it to their state at `revision`, as a new change.

        `app` includes `app/x`, but not `app-dev/x`. Shared files and help desk links are left unchanged, unless
        `prefix` names them.

        `reason`, `author` and `deadline` are as for `set`.

        Returns:
            The revision of this change, or 0 if nothing differs.

        Raises:
            RevisionMismatch: One of the keys was changed concurrently. Nothing was rolled back.
            Forgotten: One of the earlier versions is no longer kept.
        """

    @abstractmethod
    def get(self, key: str, default: Value = None, *, consistency: Consistency = "local") -> Value:
        """Return the value of `key` that applies on this node.

        That is the node's override if there is one, or else the cluster's value, or else `default`. A key below
        `local/` is read from the node's own keys.
        """

    @abstractmethod
    def effective(
        self, key: str, node: str | None = None, *, consistency: Consistency = "local"
    ) -> ConfigVersion | None:
        """Return the version of `key` in effect on this node, or on the node named `node`.

        That is the node's override if there is one, or else the cluster's version, or else None. The `key` attribute of
        the result shows which one it is.
        """

    @abstractmethod
    def entry(self, key: str, *, consistency: Consistency = "local") -> ConfigVersion | None:
        """Return the current version of `key`, or None if it is not set. Overrides of the key are ignored.

        A version holds the value along with its revision, author, reason, node and time.
        """

    @abstractmethod
    def history(
        self, key: str, limit: int = core_limits.HISTORY_REVISIONS, *, consistency: Consistency = "local"
    ) -> list[ConfigVersion]:
        """Return the latest `limit` versions of `key`, newest first. A deletion is a version with `deleted` set."""

    @abstractmethod
    def keys(self, prefix: str = "", *, consistency: Consistency = "local") -> list[str]:
        """Return all keys with `prefix`, in sorted order.

        The result includes the cluster's keys and all overrides or, for a prefix below `local/`, this node's own keys.
        Keys are read in pages of 1,000, and the configuration may change between pages.
        """

    @abstractmethod
    def revision(self, *, consistency: Consistency = "local") -> int:
        """Return the revision of the newest change of any key, or 0 if there has been none."""

    @abstractmethod
    def watch(self, prefix: str = "", since: int | str | None = None) -> Iteration[ConfigVersion]:
        """Watch the configuration for changes.

        Args:
            prefix: Deliver only changes to keys with this prefix.
            since: Deliver the changes after this revision or, to resume a watch, after the change with this
                `position`. By default, only future changes are delivered.

        Returns:
            An iterator that delivers each change once, in order. It blocks until the next change, and stops when it or
            the node is closed.

        Raises:
            FellBehind: Raised by the iterator if changes that it has not delivered are no longer kept.
            Rejected: The cluster has not reached the revision `since`, so the changes up to it would be missed. A
                lagging node waits for a quorum to determine this.
        """

    @abstractmethod
    def awatch(self, prefix: str = "", since: int | str | None = None) -> AsyncIteration[ConfigVersion]:
        """The asyncio version of `watch`, for `async for`. Call it in a running event loop.

        The watch starts when `async with` is entered, or else on the first iteration.
        """


class LocalConfigInterface(ABC):
    """The operations of `LocalConfig` that the node executes for other processes."""

    @abstractmethod
    def set(self, key: str, value: Value) -> None:
        """Set `key`, which must start with `local/`, on this node."""

    @abstractmethod
    def delete(self, key: str) -> None:
        """Remove `key` on this node. Raises `Rejected` if it is not set."""

    @abstractmethod
    def get(self, key: str, default: Value = None) -> Value:
        """Return the value of `key`, or `default` when it is not set."""

    @abstractmethod
    def keys(self, prefix: str = "local/") -> list[str]:
        """Return the keys with `prefix` that are set on this node, in sorted order."""


def default_deadline(size: int) -> float:
    """Return the default timeout in seconds for a change whose values total `size` bytes."""
    return core_limits.CALL_SECONDS + size / limits.CONFIG_PART_BYTES
