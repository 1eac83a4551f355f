"""The working objects of a node's configuration."""

__lazy_modules__ = ["raftcluster.config.registration"]

import os
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial

from raftcluster import codec
from raftcluster.codec import Value
from raftcluster.config import history
from raftcluster.config.local_keys import LocalRows, LocalValues
from raftcluster.config.machine import (
    NAME,
    ChangePage,
    PackedVersion,
    read_changes,
    read_first,
    read_keys,
    read_revision,
)
from raftcluster.config.prefix_copy import CopyPosition, Update, read_update
from raftcluster.config.reconciler import REPORT_SECONDS, ConfigReconciler, report
from raftcluster.config.registration import Products, register_schema
from raftcluster.config.results import ConfigVersion, Difference
from raftcluster.config.rules import (
    KeyFilter,
    any_key,
    check_key,
    check_prefix,
    check_revision,
    is_local,
    override,
    shared_key,
    split_position,
)
from raftcluster.config.schema_prefixes import SchemaPrefixes
from raftcluster.config.typed_settings import read_values
from raftcluster.config.uploads import Peers
from raftcluster.config.worker_problems import WorkerProblems
from raftcluster.errors import Rejected
from raftcluster.internal import limits as core_limits
from raftcluster.internal.host import Consistency, Host
from raftcluster.internal.waiting.aio import AsyncIteration, Followers, Iteration
from raftcluster.internal.waiting.cursors import FellBehind, MachineQuery, StreamCursor


class ConfigBackend:
    """Follows the configuration for watches and callbacks, and reads it in parts for other processes. Thread-safe.

    The node owns it, and hands it to `Config`, its sockets and the mail extensions.
    """

    def __init__(
        self,
        host: Host,
        local: LocalRows,
        members: Callable[[], Mapping[str, str]] | None,
        peers: Peers,
        *,
        has_mail: bool,
        products: Products = dict,
    ) -> None:
        """Build the configuration of one node.

        `local` stores the keys below `local/`. `members()` maps member ids to names. `peers` is used to throttle the
        upload of large values. Without mail, all keys are the application's.
        """
        self.host = host
        self.members = members
        self.peers = peers
        self.products = products
        self._has_mail = has_mail
        self.history_of = partial(history.History, host)
        self.read_values = partial(read_values, host)
        self.schema_prefixes = SchemaPrefixes(host)
        confirm = partial(host.query, NAME, lambda tables, _: None, consistency="linearizable", deadline=1.0)
        self.reconciler = ConfigReconciler(
            host.name,
            lambda prefix, copy: self.read_update(prefix, copy.position),
            partial(report, host),
            confirm,
            REPORT_SECONDS,
        )
        self.worker_problems = WorkerProblems(self._on_worker_progress)  # Fed by the `config.problem` call.
        self.local = LocalValues(local)
        self.local.on_change(self._on_local_change)
        # Local keys have no history. This token takes the place of its digest, and is replaced at each change.
        self._local_token = os.urandom(16)
        self._followers = Followers()
        host.on_apply(NAME, self._on_apply)

    def register_schema(self, prefix: str, document: Value, version: int, deadline: float) -> int:
        """Register the schema of the settings below `prefix`. See `registration`."""
        return register_schema(self.host, self.products, prefix, document, version, deadline)

    def read_effective(self, key: str, node: str | None, consistency: Consistency) -> PackedVersion | None:
        """Return the result of `Config.effective`, still packed."""
        check_key(key)
        keys = (override(self.host.name if node is None else node, key), key)
        return self.host.query(NAME, lambda tables, _: read_first(tables, keys), consistency=consistency)

    def key_pages(self, prefix: str, consistency: Consistency = "local") -> Iterator[list[str]]:
        """Yield the result of `Config.keys` in pages."""
        check_prefix(prefix)
        if is_local(prefix):
            yield self.local.keys(prefix)
            return

        def read(after: str) -> list[str]:
            return self.host.query(
                NAME, lambda tables, _: read_keys(tables, prefix, after, core_limits.SCAN_ROWS), consistency=consistency
            )

        page = read("")
        yield page
        while len(page) == core_limits.SCAN_ROWS:
            page = read(page[-1])
            yield page

    def read_update(self, prefix: str, since: CopyPosition | None, is_visible: KeyFilter = any_key) -> Update:
        """Return what has changed below `prefix` on this node."""
        if not is_local(prefix):
            return read_update(self.host, prefix, self.host.name, since, is_visible)
        # The token is read before the values, so a change in between is seen again by the next read.
        revision = self.host.query(NAME, lambda tables, _: read_revision(tables))
        position = CopyPosition(revision, self._local_token, self.host.name)
        if since is not None and since.digest == position.digest:
            return Update(position, is_complete=False, rows=[])
        rows = [(key, 0, codec.pack(value)) for key, value in self.local.values(prefix).items() if is_visible(key)]
        return Update(position, is_complete=True, rows=rows)

    def watch(self, prefix: str, since: int | str | None) -> Iteration[ConfigVersion]:
        """Return the iteration of `Config.watch`."""
        return self._followers.add(Iteration(self._cursor(prefix, since)))

    def awatch(
        self, prefix: str, since: int | str | None, is_visible: KeyFilter = any_key
    ) -> AsyncIteration[ConfigVersion]:
        """Return the iteration of `Config.awatch`, with only the keys that `is_visible` accepts."""
        return self._followers.add(AsyncIteration(self._cursor(prefix, since, is_visible)))

    def named_by(self, prefix: str, found: Sequence[Difference]) -> list[Difference]:
        """Return the differences that a rollback of `prefix` reverts."""
        folder = f"{prefix.removesuffix('/')}/" if prefix else ""
        others = [own for start, own in history.OWN_KEYS if self._has_mail and not shared_key(folder).startswith(start)]
        return [
            each
            for each in found
            if f"{each.key}/".startswith(folder) and not any(own.match(shared_key(each.key)) for own in others)
        ]

    def is_member(self, name: str) -> bool:
        """Return True unless it is known that no member has this name."""
        return self.members is None or name in self.members().values()

    def alarms(self) -> dict[str, str]:
        """Return this node's alarm about failing or hung `apply` callbacks, as a dict from alarm code to message.

        Callbacks in the node's workers are included. The result is usually empty.
        """
        problems = "; ".join(self.reconciler.problems() + self.worker_problems.texts(time.monotonic()))
        remedy = "correct the value or fix the cause; the node retries automatically"
        return {"config": f"the configuration is not applied: {problems} ({remedy})"} if problems else {}

    def close(self) -> None:
        """Stop all watches and `apply` callbacks. Idempotent."""
        self._followers.close()
        self.reconciler.close()

    def _cursor(
        self, prefix: str, since: int | str | None, is_visible: KeyFilter = any_key
    ) -> StreamCursor[ConfigVersion]:
        check_prefix(prefix)
        start = split_position(since)[0] - 1 if isinstance(since, str) else since
        if start is not None:
            check_revision(start)

        async def newest(query: MachineQuery, consistency: Consistency = "local") -> int:
            return await query(lambda tables, _: read_revision(tables), consistency=consistency)

        async def begin(query: MachineQuery) -> int:
            return await newest(query) if start is None else start

        async def confirm(query: MachineQuery, revision: int) -> None:
            if revision > await newest(query) and revision > (last := await newest(query, "linearizable")):
                raise Rejected(f"there is no revision {revision} yet", subject="watch", remedy=f"the newest is {last}")

        async def read(query: MachineQuery, after: int, limit: int) -> ChangePage:
            page = await query(lambda tables, _: read_changes(tables, prefix, after, limit))
            if page is None:
                raise FellBehind(
                    f"changes since revision {after} are no longer kept",
                    subject="watch",
                    remedy="read the values and watch from their revision",
                )
            handled = next((at for at, each in enumerate(page.changes, 1) if each.position == since), 0)
            return page._replace(changes=[each for each in page.changes[handled:] if is_visible(each.key)])

        return StreamCursor(self.host, NAME, begin, confirm, read)

    def _on_apply(self, index: int) -> None:
        self.schema_prefixes.refresh()
        self._followers.signal()
        self.reconciler.wake()

    def _on_local_change(self) -> None:
        self._local_token = os.urandom(16)
        self.reconciler.wake()

    def _on_worker_progress(self) -> None:
        self.reconciler.report_for_workers(lambda: self.worker_problems.progress(time.monotonic()))
