"""The API of shared files: `node.files`. History and rollback are those of `node.config`, where a file is the key `files/NAME`."""

from __future__ import annotations

import os
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Literal, NamedTuple

from raftcluster import codec, limits
from raftcluster.apis.config.api import Config
from raftcluster.errors import Refusal, Rejected
from raftcluster.files import postfix
from raftcluster.files.content import PREFIX, count_lines, pack, to_key, unpack
from raftcluster.files.writer import Writer
from raftcluster.machines.config.machine import ConfigVersion
from raftcluster.machines.config.rules import NODES, RevisionMismatch, override, shared_key
from raftcluster.status import ClusterOverview, OptionalStatus, OverviewRow

Outcome = Literal["written", "left over", "absent", "failed", "late", "down", "own version", "no folder"]


class FileChange(NamedTuple):
    """The revision of a file after `put`, and whether `put` has made it."""

    revision: int
    changed: bool


class FileRow(NamedTuple):
    """A file of the cluster, or with `node` that of one host. `size` is the stored one."""

    name: str
    node: str | None
    size: int
    revision: int
    time: int
    author: str
    reason: str


class HostResult(NamedTuple):
    """The state of a file on one host."""

    node: str
    result: Outcome
    problem: str = ""


class SharedFiles:
    """Thread: any, but not a node's callback: the methods wait. `node` always selects the version that only that host has."""

    def __init__(
        self, config: Config, folder: str | os.PathLike[str] | None, overview: Callable[[], ClusterOverview]
    ) -> None:
        """Without a `folder` this node writes no files, but can change them for the others."""
        self._config, self._overview = config, overview
        self._writer = Writer(Path(folder).absolute()) if folder else None

    def start(self) -> None:
        """Begin to write, until the configuration is closed."""
        if self._writer is not None:
            self._config.apply(PREFIX, self._writer.apply, lifetime=limits.FILES_COMPARE_SECONDS, needs_quorum=True)

    def status(self) -> OptionalStatus:
        """This part of the node's status. Never waits."""
        return {} if self._writer is None else {"files": self._writer.status}

    def put(
        self,
        name: str,
        content: str | bytes,
        *,
        node: str | None = None,
        force: bool = False,
        expect_revision: int | None = None,
        reason: str = "",
        author: str = "",
    ) -> FileChange:
        """Store a text, which may be compressed with zlib, unless the file has it already. This host's `postmap` checks it first.

        Raises `Rejected`; without `force` also for a text that is empty or has lost half of the lines.
        """
        key, text = _key(name, node), unpack(name, content)
        if node is not None and node not in (members := [each["name"] for each in self._overview()["members"]]):
            raise Rejected(f"{node} is no member", subject=node, remedy=f"the members are {', '.join(members)}")
        entry = self._config.entry(key, consistency="linearizable")
        if expect_revision not in (None, entry.revision if entry else 0):
            raise RevisionMismatch(f"{name} was changed meanwhile", subject=name, remedy="begin with its new text")
        before = None
        with suppress(Rejected):  # What `config set` has left there must be replaceable.
            before = unpack(name, self.get(name, node=node).value)
        if entry is not None and text == before:
            return FileChange(entry.revision, False)
        lines, former = count_lines(text), count_lines(before or "")
        if 2 * lines <= former and not force:
            fault = f"{name} would shrink from {former} to {lines} lines" if former else f"{name} is empty"
            raise Rejected(fault, subject=name, remedy="mail may bounce; if that is meant, use --force")
        packed = content if isinstance(content, bytes) else pack(name, text)
        self._check_room(key, len(packed))
        _check_text(name, text)
        revision = self._config.set(key, packed, reason=reason, author=author, expect_revision=expect_revision)
        return FileChange(revision, True)

    def get(self, name: str, *, node: str | None = None, revision: int | None = None) -> ConfigVersion:
        """The stored version, now or at `revision`; for a `node` without its own it is the cluster's. Raises `Rejected` if there is none."""
        for key in (_key(name, node), _key(name, None)):
            if found := self._config.entry(key) if revision is None else self._config.at(revision, key).get(key):
                return found
        fault = f"there is no file {name}" + ("" if revision is None else f" at revision {revision}")
        error = Rejected(fault, subject=name, remedy="see `raftcluster files list`")
        error.code = "no-file"
        raise error

    def remove(self, name: str, *, node: str | None = None, reason: str = "", author: str = "") -> int:
        """Stop sharing a file; the revision. Hosts keep their copy, since Postfix defers mail for a table that is missing."""
        key = PREFIX + name  # Any name, so that a key of `config set` can be removed.
        return self._config.delete(key, node=node, reason=reason, author=author)

    def results(
        self, name: str, revision: int, *, node: str | None = None, deadline: float = limits.FILES_WAIT_SECONDS
    ) -> list[HostResult]:
        """Each host's result of the change of a file at `revision`. One that runs and has none after `deadline` is `late`."""
        end, overrides = time.monotonic() + deadline, set() if node else set(self._config.keys(f"{NODES}/"))
        entry = self._config.effective(PREFIX + name, node) if node else self._config.entry(PREFIX + name)
        done: Outcome = "written" if entry else "absent"
        while True:
            found = [
                _result(each, name, revision, done, has_own=f"{NODES}/{each['name']}/{PREFIX}{name}" in overrides)
                for each in self._overview()["members"]
                if node in (None, each["name"])
            ]
            if time.monotonic() >= end or all(each.result != "late" for each in found):
                return found
            time.sleep(limits.FILES_POLL_SECONDS)

    def hosts(self) -> list[dict[str, object]]:
        """Each member's name (`node`), its `state`, and the `files` of its status."""
        return [
            {"node": each["name"], "state": each["state"], "files": each["status"] and each["status"].get("files")}
            for each in self._overview()["members"]
        ]

    def stored(self) -> list[FileRow]:
        """The files of the cluster, then those of single hosts."""
        return [
            FileRow(
                shared_key(each.key).removeprefix(PREFIX),
                None if each.key.startswith(PREFIX) else each.key.split("/")[1],
                len(codec.pack(each.value)),
                *(each.revision, each.time, each.author, each.reason),
            )
            for each in self._entries()
        ]

    def _entries(self) -> list[ConfigVersion]:
        keys = [*self._config.keys(PREFIX), *self._config.keys(f"{NODES}/")]
        return [entry for key in keys if shared_key(key).startswith(PREFIX) and (entry := self._config.entry(key))]

    def _check_room(self, key: str, size: int) -> None:
        others = [len(codec.pack(each.value)) for each in self._entries() if each.key != key]
        if len(others) >= limits.FILES or sum(others) + size > limits.FILES_BYTES:
            fault = f"there is room for {limits.FILES} files with {limits.FILES_BYTES // limits.MIB} MiB, compressed"
            raise Rejected(fault, subject=key, remedy="remove some: see `raftcluster files list`")


def _key(name: str, node: str | None) -> str:
    return to_key(name) if node is None else override(node, to_key(name))


def _check_text(name: str, text: str) -> None:
    """The check that each host will make. A host without Postfix leaves it to them."""
    try:
        if postfix.find("postmap"):
            with TemporaryDirectory(prefix="raftcluster-") as folder:
                postfix.build(Path(folder), name, text)
    except OSError as error:
        raise Refusal(f"{name} cannot be checked: {error}", subject=name) from error


def _result(member: OverviewRow, name: str, revision: int, done: Outcome, *, has_own: bool) -> HostResult:
    node, status = member["name"], member["status"]
    if status is None and member["state"] != "older":
        return HostResult(node, "down" if member["state"] == "unlinked" else "late")
    files = status and status.get("files")
    if not files:
        return HostResult(node, "no folder")
    if has_own:
        return HostResult(node, "own version")
    if files["revision"] < revision:
        return HostResult(node, "late")
    if name in files["problems"]:
        return HostResult(node, "failed", files["problems"][name])
    return HostResult(node, "left over" if name in files["left_over"] else done)
