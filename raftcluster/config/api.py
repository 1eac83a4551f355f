"""The configuration API, available to applications as `node.config`.

See `Config` for keys and errors.
"""

__lazy_modules__ = [
    "raftcluster.config",
    "raftcluster.config.backend",
    "raftcluster.config.machine",
    "raftcluster.config.registration",
    "raftcluster.config.uploads",
]

import math
import time
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, cast, overload

from raftcluster import codec
from raftcluster.codec import PlainValue, Value
from raftcluster.config import history, limits
from raftcluster.config.backend import ConfigBackend
from raftcluster.config.local_keys import LocalConfig
from raftcluster.config.machine import (
    NAME,
    read_entry,
    read_history,
    read_reports,
    read_revision,
    read_revision_at,
    read_schemas,
)
from raftcluster.config.reconciler import Apply, ConfigCallback
from raftcluster.config.registration import check_former_rules, unregister_schema, version_of
from raftcluster.config.results import ApplyReport, ConfigVersion, Difference, Proof, Schema
from raftcluster.config.rules import (
    NODES,
    BlobMissing,
    ConfigChange,
    ConfigCondition,
    RevisionMismatch,
    ValueTooLarge,
    canonical,
    check_key,
    check_note,
    check_prefix,
    check_revision,
    is_local,
    override,
    pack_value,
    weigh,
)
from raftcluster.config.typed_settings import (
    AsyncLoad,
    TypedSettings,
    check_required,
    check_schemas,
)
from raftcluster.config.uploads import Upload
from raftcluster.config.usable_values import Version
from raftcluster.errors import Rejected, TryAgain, Unavailable
from raftcluster.internal import limits as core_limits
from raftcluster.internal.arguments import check_deadline, to_count, to_remark
from raftcluster.internal.error_classes import is_empty_transaction
from raftcluster.internal.host import Consistency
from raftcluster.internal.offers import offered
from raftcluster.internal.plain_arguments import plain_arguments
from raftcluster.internal.retries.repetitions import is_repetition
from raftcluster.internal.retries.request_ids import draws_one_id
from raftcluster.internal.waiting import steps
from raftcluster.internal.waiting.aio import AsyncIteration, Iteration, to_async
from raftcluster.internal.waiting.deadlines import Deadline


@plain_arguments()
class Config:
    """The cluster's configuration, available as `node.config`.

    A key consists of segments joined by `/`. A value is None, a bool, int, float, str or bytes, or a list or dict of
    these. Every change is assigned the cluster's next revision, and is recorded with its author, node, time and reason.
    There are three kinds of keys:

    * `a/b` is a cluster-wide key, with the same value on every node.
    * `nodes/mx2/a/b` is an override: the value of `a/b` on the node mx2. All nodes store it.
    * `local/a/b` belongs to one node, and is never replicated. It is set through `node.config.local`.

    Any change may raise `Unavailable` if it was not made, `OutcomeUnknown` if it may have been made, and `Rejected` if
    it can never be made in this form. The subclasses of `Rejected` are in `raftcluster.config.rules`. A large value is
    first uploaded in parts, and becomes visible atomically with the change.

    Reads that accept `consistency` are as fresh as it specifies (see `Consistency`), and raise `Unavailable` if that is
    not possible. Other reads see what this node has applied.

    The methods are thread-safe. They block, so do not call them from a callback on the node's tick thread.
    """

    def __init__(self, backend: ConfigBackend) -> None:
        self._backend = backend
        self._host = backend.host
        self._typed = TypedSettings(
            backend.register_schema, backend.read_values, self._versions, lambda: self._host.name, self._report_load
        )
        self.local = LocalConfig(backend.local)

    @offered(right="change", workers=True)
    @draws_one_id
    @steps.stepwise
    async def set(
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
        key = key if node is None else override(node, key)
        conditions = [] if expect_revision is None else [[key, "revision", expect_revision]]
        return await steps.call(
            self.transact, conditions, [["set", key, value]], reason=reason, author=author, deadline=deadline
        )

    aset = to_async(set)  # noqa: A003

    @offered(right="change", workers=True)
    @draws_one_id
    @steps.stepwise
    async def delete(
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
        key = key if node is None else override(node, key)
        conditions = [] if expect_revision is None else [[key, "revision", expect_revision]]
        return await steps.call(
            self.transact, conditions, [["delete", key]], reason=reason, author=author, deadline=deadline
        )

    adelete = to_async(delete)

    @offered(right="change", workers=True)
    @draws_one_id
    @steps.stepwise
    async def transact(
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
            TryAgain: A member still runs a release of the product whose type does not (code `not-enabled`).
            ValueTooLarge: The values are too large.
        """
        check_deadline(deadline or 0)
        started = time.monotonic()
        wanted, packed = _checked(changes)
        end = started + (default_deadline(sum(map(len, packed.values()))) if deadline is None else deadline)
        upload = Upload(self._host, self._backend.peers, math.inf if deadline is None else end)
        reason = to_remark(reason, core_limits.KIB - len(str(author)))
        check_note(author, reason)
        conditions = list(conditions)  # An iterator would be exhausted on a retry.
        while True:
            try:
                compared = self._compared(conditions)
                await self._check_types(wanted, end)
                upload_began = time.monotonic()
                end = max(end, upload_began + steps.reserve_of(end - started))
                sent = upload.replace_large(wanted, packed, len(codec.pack(compared)))
                if deadline is None:
                    end += time.monotonic() - upload_began
            except Rejected, TryAgain:
                if not await steps.call(is_repetition, self._host):
                    raise
                # This is a retry. An empty transaction fetches the original result and cannot change anything.
                compared = []
                sent = []
            command = ["transact", compared, sent, author, reason, self._host.name]
            try:
                return int(await steps.propose(self._host, NAME, command, deadline=_time_left(end)))
            except Rejected as error:
                # A large value goes missing if its last reference was removed meanwhile. Loop to upload it again.
                if error.code != BlobMissing.code:
                    raise

    atransact = to_async(transact)

    async def _check_types(self, changes: Sequence[Sequence[Value]], end: float) -> None:
        """Raise `InvalidValue` unless the cluster's schemas and this process's types accept the changes."""
        keys = [str(change[1]) for change in changes]
        schemas = await self._backend.schema_prefixes.schemas_of(keys)
        if any(schemas) or any(map(self._typed.applies_to, keys)):
            steps.need_thread()  # Patterns and validators may take long, and some checks wait for the cluster.
            check_schemas(schemas, changes, self._typed.has_type)
            check_required(
                self._host, changes, self._typed.has_type, self._backend.is_member, max(end - time.monotonic(), 0.001)
            )
            self._typed.check(
                changes,
                self._backend.read_values,
                partial(self._read_overrides, end),
                self._backend.is_member,
                self._load_deadline(),
            )
            for change, schema in zip(changes, schemas, strict=True):
                if schema is not None and change[0] == "set":
                    check_former_rules(schema, str(change[1]), change[2], self._backend.products)

    def _read_overrides(self, end: float) -> list[str]:
        self._host.query(NAME, lambda tables, _: None, consistency="linearizable", deadline=_time_left(end))
        return self.keys(f"{NODES}/")

    def _compared(self, conditions: Sequence[Sequence[Value]]) -> list[list[Value]]:
        """Validate the conditions, and return them in the form in which they are proposed.

        A large expected value is compared here, and its condition is replaced by one on the key's revision.
        """
        compared: list[list[Value]] = []
        for condition in conditions:
            match condition:
                case [key, "revision", expected]:
                    check_key(key)
                    check_revision(expected)
                case [key, "value", expected]:
                    check_key(key)
                    if len(pack_value(expected)) > limits.CONFIG_INLINE_BYTES:
                        entry = self.entry(key, consistency="linearizable")
                        if entry is None or canonical(entry.value) != canonical(expected):
                            raise RevisionMismatch(f"{key} has not the expected value", subject=key)
                        condition = [key, "revision", entry.revision]
                case _:
                    raise Rejected(
                        f"{condition!r:.80} is not a valid condition", subject=NAME, remedy="compare revision or value"
                    )
            compared.append(list(condition))
        return compared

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
        return self._typed.register(prefix, model, version, deadline)

    aregister = to_async(register)

    @offered(right="change", workers=True)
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
        check_deadline(deadline)
        return unregister_schema(self._host, prefix, deadline)

    aunregister = to_async(unregister)

    @overload
    def load[Model](
        self,
        prefix: str,
        model: type[Model],
        *,
        version: int = 1,
        node: str | None = None,
        consistency: Consistency = "local",
    ) -> Model: ...
    @overload
    def load(
        self, prefix: str, model: None = None, *, node: str | None = None, consistency: Consistency = "local"
    ) -> Any: ...
    def load(
        self,
        prefix: str,
        model: type | None = None,
        *,
        version: int = 1,
        node: str | None = None,
        consistency: Consistency = "local",
    ) -> Any:
        """Return the values below `prefix` as an instance of their type. A field whose key is not set has its default.

        A stored change that the type refuses, such as a mistyped date, is ignored, and raises the alarm `config`.

        Args:
            prefix: The part of the keys before their last `/`.
            model: A type as for `register`. If this process has no type for `prefix` yet, `model` is registered.
                Without `model`, the type is the one that this process has registered.
            version: The version under which `model` is registered.
            node: The name of the node whose values are returned. The default is this node.
            consistency: How fresh the values must be.

        Raises:
            Rejected: This process has registered another type for `prefix`, or has none and `model` is not given.
            Refusal: The type accepts no kept revision of the values, or the cluster has another type as `version`.
            Unavailable: The type is new to the cluster, and there is no quorum to register it.
        """
        return self._typed.load(prefix, model, version, node, consistency, self._load_deadline())

    aload = cast(AsyncLoad, to_async(load))

    def _load_deadline(self) -> Deadline:
        return Deadline(core_limits.CALL_SECONDS)

    @offered(right="change", workers=True)
    def schemas(self, *, consistency: Consistency = "local") -> list[Schema]:
        """Return the schemas of all registered types, sorted by prefix."""

        def read(after: str, consistency: Consistency) -> list[Schema]:
            return self._host.query(NAME, lambda tables, _: read_schemas(tables, after), consistency=consistency)

        stored = read("", consistency)
        while stored and (page := read(stored[-1].prefix, "local")):
            stored += page
        return [each._replace(version=version_of(each)) for each in stored]

    aschemas = to_async(schemas)

    def apply(
        self, prefix: str, apply: Apply, *, lifetime: float | None = None, needs_quorum: bool = False
    ) -> ConfigCallback:
        """Register a callback that receives the values below a prefix, now and whenever they change.

        The callback runs on a thread of this node, and may receive the same values twice. If it raises, all nodes see
        the error in `reports`, and it is retried after a second and then with increasing backoff. Callbacks run one at
        a time, and one that has not returned after 30 seconds is reported likewise. Both raise the `config` alarm.

        The first call waits up to 5 seconds for a quorum. Without one, it receives this node's values, which may be
        stale.

        Args:
            prefix: The key prefix. Below `local/`, the callback receives this node's own keys.
            apply: Called as `apply(values, revision)`, with the values in effect on this node.
            lifetime: If given, the callback is also called after this many seconds without a change.
            needs_quorum: If true, the first call waits for a quorum indefinitely.

        Returns:
            A handle whose `close` stops the calls. If you discard it, they continue until the node is closed.
        """
        check_prefix(prefix)
        return self._backend.reconciler.add(prefix, apply, lifetime, needs_quorum=needs_quorum)

    @offered(right="read", workers=True)
    def reports(self, *, consistency: Consistency = "local") -> list[ApplyReport]:
        """Return the progress of each member that uses `apply`: its revision, and its problem if it has one.

        If a member uses `apply` only in its workers, its report has the newest revision that any worker has applied.
        While some workers are failing, the report has the revision and problem of the failing worker that lags
        furthest.
        """
        found = self._host.query(NAME, lambda tables, _: read_reports(tables), consistency=consistency)
        if not found or self._backend.members is None:
            return found
        members = self._backend.members()
        return [each for each in found if each.node_id in members]

    areports = to_async(reports)

    def _versions(self, key: str) -> list[Version]:
        return [Version(each.revision, each.number, each.value, each.deleted) for each in self.history(key)]

    def _report_load(self, source: str, problem: str) -> None:
        self._backend.worker_problems.note(time.monotonic(), source, problem, process="the node")

    @offered(right="change", workers=True, is_listing=True)
    def log(self, prefix: str = "", *, limit: int = 100, before: int | None = None) -> list[ConfigVersion]:
        """Return the latest configuration changes, newest first.

        Args:
            prefix: Return only changes to keys with this prefix.
            limit: The number of changes to return. The result may have more, because a revision is never split.
            before: If given, return only changes from earlier revisions.
        """
        return self._backend.history_of(prefix).log(limit, before)

    alog = to_async(log)

    @offered(right="change", workers=True)
    def verify(self) -> Proof:
        """Verify the hash chain over this node's configuration history.

        Returns:
            A `Proof`, which identifies any damage. Its `digest` is the same on all nodes that are at the same revision.
        """
        return history.verify(self._host)

    averify = to_async(verify)

    @offered(right="change", workers=True, is_brief=True)
    def revision_at(self, moment: float) -> int:
        """Return the revision that was current at a given time.

        Args:
            moment: The cluster time, in seconds since 1970.

        Raises:
            Forgotten: The changes from that time are no longer listed.
            Rejected: `moment` is not a valid time.
        """
        if not 0 <= moment < core_limits.TIME_MS / 1000:
            raise Rejected(f"{moment!r:.40} is not a valid time", subject="time", remedy="give seconds since 1970")
        time_ms = math.floor(moment * 1000)
        return self._host.query(NAME, lambda tables, _: read_revision_at(tables, time_ms))

    arevision_at = to_async(revision_at)

    @offered(right="change", workers=True, is_listing=True)
    def at(self, revision: int, prefix: str = "") -> dict[str, ConfigVersion]:
        """Return the version that each key with `prefix` had at `revision`, as a dict by key.

        Keys that were not set at that revision are omitted.

        Raises:
            Forgotten: One of these versions is no longer kept.
            Rejected: This node has not reached `revision`.
        """
        return self._backend.history_of(prefix).at(revision)

    aat = to_async(at)

    @offered(right="change", workers=True, is_listing=True)
    def diff(self, first: int, second: int | None = None, prefix: str = "") -> list[Difference]:
        """Return the keys whose values differ between two revisions, each with both versions.

        Args:
            first: One revision.
            second: The other revision. Defaults to the newest.
            prefix: Compare only keys with this prefix.

        Raises:
            Forgotten: One of the versions is no longer kept.
        """
        return self._backend.history_of(prefix).diff(first, second)

    adiff = to_async(diff)

    @offered(right="change", workers=True)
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
        found = self.diff(revision, None, prefix)
        return roll_back(
            self._backend.named_by(prefix, found), self.transact, reason=reason, author=author, deadline=deadline
        )

    arollback = to_async(rollback)

    @offered(right="change", workers=True, has_default=True)
    def get(self, key: str, default: Value = None, *, consistency: Consistency = "local") -> Value:
        """Return the value of `key` that applies on this node.

        That is the node's override if there is one, or else the cluster's value, or else `default`. A key below
        `local/` is read from the node's own keys.
        """
        if is_local(key):
            return self.local.get(key, default)
        entry = self.effective(key, consistency=consistency)
        return default if entry is None else entry.value

    aget = to_async(get)

    @offered(right="change", workers=True)
    def effective(
        self, key: str, node: str | None = None, *, consistency: Consistency = "local"
    ) -> ConfigVersion | None:
        """Return the version of `key` in effect on this node, or on the node named `node`.

        That is the node's override if there is one, or else the cluster's version, or else None. The `key` attribute of
        the result shows which one it is.
        """
        found = self._backend.read_effective(key, node, consistency)
        return None if found is None else found.unpack()

    aeffective = to_async(effective)

    @offered(right="change", workers=True)
    def entry(self, key: str, *, consistency: Consistency = "local") -> ConfigVersion | None:
        """Return the current version of `key`, or None if it is not set. Overrides of the key are ignored.

        A version holds the value along with its revision, author, reason, node and time.
        """
        check_key(key)
        return self._host.query(NAME, lambda tables, _: read_entry(tables, key), consistency=consistency)

    aentry = to_async(entry)

    @offered(right="change", workers=True, is_listing=True)
    def history(
        self, key: str, limit: int = core_limits.HISTORY_REVISIONS, *, consistency: Consistency = "local"
    ) -> list[ConfigVersion]:
        """Return the latest `limit` versions of `key`, newest first. A deletion is a version with `deleted` set."""
        check_key(key)
        limit = to_count(limit, "limit")
        found = self._host.query(NAME, lambda tables, _: read_history(tables, key, limit), consistency=consistency)
        return [each.unpack() for each in found]

    ahistory = to_async(history)

    @offered(right="change", workers=True)
    def keys(self, prefix: str = "", *, consistency: Consistency = "local") -> list[str]:
        """Return all keys with `prefix`, in sorted order.

        The result includes the cluster's keys and all overrides or, for a prefix below `local/`, this node's own keys.
        Keys are read in pages of 1,000, and the configuration may change between pages.
        """
        return [key for page in self._backend.key_pages(prefix, consistency) for key in page]

    akeys = to_async(keys)

    @offered(right="read", workers=True, is_awaited=True)
    def revision(self, *, consistency: Consistency = "local") -> int:
        """Return the revision of the newest change of any key, or 0 if there has been none."""
        return self._host.query(NAME, lambda tables, _: read_revision(tables), consistency=consistency)

    async def arevision(self, *, consistency: Consistency = "local") -> int:
        """The asyncio version of `revision`."""
        return await self._host.aquery(NAME, lambda tables, _: read_revision(tables), consistency=consistency)

    @offered(right="change", workers=True, is_stream=True, is_awaited=True)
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
        return self._backend.watch(prefix, since)

    def awatch(self, prefix: str = "", since: int | str | None = None) -> AsyncIteration[ConfigVersion]:
        """The asyncio version of `watch`, for `async for`. Call it in a running event loop.

        The watch starts when `async with` is entered, or else on the first iteration.
        """
        return self._backend.awatch(prefix, since)


def default_deadline(size: int) -> float:
    """Return the default timeout in seconds for a change whose values total `size` bytes."""
    return core_limits.CALL_SECONDS + size / limits.CONFIG_PART_BYTES


def roll_back(found: Sequence[Difference], transact: Callable[..., int], **options: Any) -> int:
    """Revert the differences in `found`. See `Config.rollback`."""
    conditions, changes = history.reversal(found)
    # Send even an empty change: under `once` it may be a retry, whose original result only the log knows.
    try:
        return transact(conditions, changes, **options)
    except Rejected as error:
        if is_empty_transaction(error):
            return 0
        raise


def _time_left(end: float) -> float:
    """Return the seconds left until the monotonic time `end`. Raises `Unavailable` if it has passed."""
    left = end - time.monotonic()
    if left <= 0:
        raise Unavailable("the change timed out before it was sent", subject=NAME, remedy="try again")
    return left


def _checked(changes: Sequence[Sequence[Value]]) -> tuple[list[list[Value]], dict[int, bytes]]:
    """Validate the changes. Return them as lists, and a dict of their packed values by position in `changes`."""
    packed: dict[int, bytes] = {}
    total = 0
    for number, change in enumerate(changes):
        match change:
            case ["set", key, value]:
                check_key(key)
                packed[number], items = weigh(value)
                total += items
            case ["delete", key]:
                check_key(key)
            case _:
                raise Rejected(f"{change!r:.80} is not a valid change", subject=NAME, remedy="set or delete a key")
    if sum(map(len, packed.values())) > limits.TRANSACTION_BYTES or total > limits.TRANSACTION_ITEMS:
        raise ValueTooLarge(
            f"more than {limits.TRANSACTION_BYTES} bytes or {limits.TRANSACTION_ITEMS} items in one transaction",
            subject=NAME,
            remedy="change fewer keys at once",
        )
    return [list(each) for each in changes], packed
