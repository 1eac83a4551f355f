"""Access control for raftcluster's own configuration keys.

Shared files, help desk links and the node's settings are stored as keys, and most have dedicated calls. A client may
read, set or delete such a key only if it may make the corresponding dedicated call. Each right is thus defined only
once, on that call.

Root and the node's user are unrestricted, unless they connect to a group's socket. The `config.*` calls of all other
clients are executed on a `RestrictedConfig`, which refuses a call that names a forbidden key or prefix. A call with a
wider prefix, such as the empty one, behaves as if the unreadable keys did not exist, so that it keeps working for an
application's own keys. `config.values` behaves that way for every prefix.

The check has to be at the socket: a state machine does not know the caller, and must apply a command exactly as
released versions do.
"""

import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any, Final, Literal, NamedTuple

from raftcluster.codec import Value
from raftcluster.config.api import Config, roll_back
from raftcluster.config.backend import ConfigBackend
from raftcluster.config.history import ACCESS_LINKS, SHARED_FILE_NAME, History
from raftcluster.config.machine import PackedVersion
from raftcluster.config.prefix_copy import CopyPosition, Update
from raftcluster.config.results import ConfigVersion, Difference
from raftcluster.config.rules import shared_key
from raftcluster.errors import MissingPrivilege
from raftcluster.internal.waiting import steps
from raftcluster.internal.waiting.aio import AsyncIteration

Action = Literal["read", "set", "delete"]


class ProductKeys(NamedTuple):
    """A group of raftcluster's own keys under one prefix, with the dedicated calls that read, set and delete them.

    If an action has None instead of a call, only root and the node's user may perform it.
    """

    prefix: str
    read: str
    set: str | None
    delete: str | None
    needs_mail: bool = False
    """True if, in a cluster without mail, these keys belong to the application instead."""
    rest: str = ""
    """A regular expression for the part after the prefix. Keys that do not match belong to the application."""

    def covers(self, key: str) -> bool:
        """Return True if `key` belongs to this group. `key` must be a plain key, not a per-node override."""
        return key.startswith(self.prefix) and re.match(self.rest, key.removeprefix(self.prefix)) is not None


PRODUCT_KEYS: Final = (
    ProductKeys("files/", "files.get", "files.put", "files.remove", needs_mail=True, rest=SHARED_FILE_NAME),
    ProductKeys(ACCESS_LINKS, "web.links", "web.token", "web.withdraw", needs_mail=True),
    ProductKeys("local/raftcluster/", "backups.status", "backups.schedule", "backups.cancel"),
    ProductKeys("local/maillog/", "config.local.get", None, None),
)


class KeyRights:
    """Decides which configuration keys the restricted clients of one socket may read, set and delete."""

    def __init__(self, may_call: Callable[[str], bool], *, has_mail: bool) -> None:
        rows = [row for row in PRODUCT_KEYS if has_mail or not row.needs_mail]

        def forbidden(action: Action) -> list[ProductKeys]:
            return [row for row in rows if (call := getattr(row, action)) is None or not may_call(call)]

        self._forbidden = {"read": forbidden("read"), "set": forbidden("set"), "delete": forbidden("delete")}

    def may_read(self, key: str) -> bool:
        """Return True if the client may see this key or override."""
        return not self._is_forbidden("read", key)

    def check(self, action: Action, key: Value) -> None:
        """Raise `MissingPrivilege` for a forbidden key, override or prefix. Malformed keys are left to `Config`."""
        if isinstance(key, str) and self._is_forbidden(action, key):
            raise _refusal(action, key)

    def check_type(self, action: Action, prefix: Value) -> None:
        """Raise `MissingPrivilege` if a type registered at `prefix` would apply to forbidden keys.

        A type applies to all keys below its prefix.
        """
        if isinstance(prefix, str):
            folder = shared_key(f"{prefix}/")
            is_above = any(row.prefix.startswith(folder) for row in self._forbidden[action])
            if is_above or self._is_forbidden(action, prefix):
                raise _refusal(action, f"the type of {prefix}")

    def _is_forbidden(self, action: Action, key: str) -> bool:
        key = shared_key(key)
        return any(row.covers(key) for row in self._forbidden[action])


def _refusal(action: Action, subject: str) -> MissingPrivilege:
    text = f"this user may not {action} {subject:.300}, which belongs to raftcluster"
    return MissingPrivilege(text, subject=subject[:300], remedy="run it with sudo")


class RestrictedOwner(NamedTuple):
    """A stand-in for the node in `config.*` calls. It has only restricted parts, so calls cannot bypass checks."""

    config: RestrictedConfig
    config_backend: RestrictedBackend

    @classmethod
    def of(cls, config: Config, backend: ConfigBackend, rights: KeyRights) -> RestrictedOwner:
        """Return the stand-in for the clients that have these rights."""
        restricted = RestrictedBackend(backend, rights)
        return cls(RestrictedConfig(config, restricted, rights), restricted)


class RestrictedConfig:
    """The subset of `Config` that socket calls use, restricted by `KeyRights`.

    It deliberately does not inherit from `Config`, so that a new call fails for restricted clients until it has a
    method here.
    """

    def __init__(self, config: Config, backend: RestrictedBackend, rights: KeyRights) -> None:
        self._config = config
        self._backend = backend
        self._rights = rights
        self.local = _RestrictedLocal(config, rights)
        # These methods neither reveal values nor change keys.
        self.arevision = config.arevision
        self.revision = config.revision
        self.revision_at = config.revision_at
        self.verify = config.verify
        self.schemas = config.schemas
        self.reports = config.reports

    # ---- Changes

    @steps.stepwise
    async def set(self, key: str, **options: Any) -> int:
        self._rights.check("set", key)
        return await steps.call(self._config.set, key, **options)

    @steps.stepwise
    async def delete(self, key: str, **options: Any) -> int:
        self._rights.check("delete", key)
        return await steps.call(self._config.delete, key, **options)

    @steps.stepwise
    async def transact(self, conditions: Sequence[Value], changes: Sequence[Value], **options: Any) -> int:
        for condition in conditions:
            match condition:
                case [key, _, _]:
                    self._rights.check("read", key)
        for change in changes:
            match change:
                case ["set", key, _]:
                    self._rights.check("set", key)
                case ["delete", key]:
                    self._rights.check("delete", key)
        return await steps.call(self._config.transact, conditions, changes, **options)

    def rollback(self, revision: int, prefix: str = "", **options: Any) -> int:
        found = self._backend.named_by(prefix, self.diff(revision, None, prefix))
        return roll_back(found, self.transact, **options)

    def unregister(self, prefix: str, **options: Any) -> int:
        self._rights.check_type("delete", prefix)
        return self._config.unregister(prefix, **options)

    # ---- Reads of one key

    def get(self, key: str, **options: Any) -> Value:
        self._rights.check("read", key)
        return self._config.get(key, **options)

    def effective(self, key: str, **options: Any) -> ConfigVersion | None:
        self._rights.check("read", key)
        return self._config.effective(key, **options)

    def entry(self, key: str, **options: Any) -> ConfigVersion | None:
        self._rights.check("read", key)
        return self._config.entry(key, **options)

    def history(self, key: str, **options: Any) -> list[ConfigVersion]:
        self._rights.check("read", key)
        return self._config.history(key, **options)

    # ---- Reads below a prefix

    def keys(self, prefix: str = "", **options: Any) -> list[str]:
        return [key for page in self._backend.key_pages(prefix, **options) for key in page]

    def log(self, prefix: str = "", *, limit: int = 100, before: int | None = None) -> list[ConfigVersion]:
        return self._backend.history_of(prefix).log(limit, before)

    def at(self, revision: int, prefix: str = "") -> dict[str, ConfigVersion]:
        return self._backend.history_of(prefix).at(revision)

    def diff(self, first: int, second: int | None = None, prefix: str = "") -> list[Difference]:
        return self._backend.history_of(prefix).diff(first, second)

    def awatch(self, prefix: str = "", since: int | str | None = None) -> AsyncIteration[ConfigVersion]:
        return self._backend.awatch(prefix, since)


class RestrictedBackend:
    """The subset of `ConfigBackend` that socket calls use, restricted like `RestrictedConfig`."""

    def __init__(self, backend: ConfigBackend, rights: KeyRights) -> None:
        self._backend = backend
        self._rights = rights
        # These neither reveal values nor change keys.
        self.named_by = backend.named_by
        self.worker_problems = backend.worker_problems

    def register_schema(self, prefix: str, document: Value, version: int, deadline: float) -> int:
        self._rights.check_type("set", prefix)
        return self._backend.register_schema(prefix, document, version, deadline)

    def read_effective(self, key: str, node: str | None, consistency: Value) -> PackedVersion | None:
        self._rights.check("read", key)
        return self._backend.read_effective(key, node, consistency)

    def key_pages(self, prefix: str, **options: Any) -> Iterator[list[str]]:
        self._rights.check("read", prefix)
        for page in self._backend.key_pages(prefix, **options):
            yield list(filter(self._rights.may_read, page))

    def history_of(self, prefix: str) -> History:
        self._rights.check("read", prefix)
        return History(self._backend.host, prefix, self._rights.may_read)

    def read_update(self, prefix: str, since: CopyPosition | None) -> Update:
        self._rights.check("read", prefix)
        return self._backend.read_update(prefix, since, self._rights.may_read)

    def read_values(self, prefix: str, node: str | None, consistency: Value) -> Mapping[str, Value]:
        values = self._backend.read_values(prefix, node, consistency)
        return {name: value for name, value in values.items() if self._rights.may_read(f"{prefix}/{name}")}

    def awatch(self, prefix: str, since: int | str | None) -> AsyncIteration[ConfigVersion]:
        self._rights.check("read", prefix)
        return self._backend.awatch(prefix, since, self._rights.may_read)


class _RestrictedLocal:
    """`Config.local`, restricted by `KeyRights`."""

    def __init__(self, config: Config, rights: KeyRights) -> None:
        self._local = config.local
        self._rights = rights

    def set(self, key: str, value: Value) -> None:
        self._rights.check("set", key)
        self._local.set(key, value)

    def delete(self, key: str) -> None:
        self._rights.check("delete", key)
        self._local.delete(key)

    def get(self, key: str, default: Value = None) -> Value:
        self._rights.check("read", key)
        return self._local.get(key, default)

    def keys(self, prefix: str = "local/") -> list[str]:
        self._rights.check("read", prefix)
        return list(filter(self._rights.may_read, self._local.keys(prefix)))
