"""The API of shared files: `node.files`.

In `node.config` a file is the key `files/NAME`, and one host's version is an override of that key.
"""

__lazy_modules__ = [
    "raftcluster.config.api",
    "raftcluster.internal.retries.repetitions",
    "raftcluster.mail.files",
    "raftcluster.mail.files.source",
    "raftcluster.mail.files.usage",
    "raftcluster.mail.files.writer",
    "raftcluster.mail.postconf",
    "raftcluster.status",
    "tempfile",
]

import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

from raftcluster import codec
from raftcluster.config.api import Config
from raftcluster.config.history import History, reversal
from raftcluster.config.machine import NAME as CONFIG
from raftcluster.config.machine import read_sizes
from raftcluster.config.results import ConfigVersion
from raftcluster.config.rules import NODES, RevisionMismatch, override, shared_key
from raftcluster.errors import Refusal, Rejected
from raftcluster.internal import limits as core_limits
from raftcluster.internal.arguments import to_count
from raftcluster.internal.host import Host
from raftcluster.internal.limits import MIB
from raftcluster.internal.machines.absence import look_up
from raftcluster.internal.offers import offered
from raftcluster.internal.plain_arguments import plain_arguments
from raftcluster.internal.retries.commitment import committed
from raftcluster.internal.retries.repetitions import is_repetition
from raftcluster.internal.retries.request_ids import draws_one_id
from raftcluster.mail.files import limits, postfix
from raftcluster.mail.files.content import PREFIX, inflate, is_file_key, is_name, pack, to_key, unpack, with_text
from raftcluster.mail.files.limits import FILES_WAIT_SECONDS
from raftcluster.mail.files.results import FileChange, FileRow, HostResult, Outcome
from raftcluster.mail.files.source import check_change, prepare
from raftcluster.mail.files.usage import Use, check_usable, find_uses
from raftcluster.mail.files.writer import Writer
from raftcluster.mail.postconf import Configuration, find, read_configuration
from raftcluster.status import ClusterOverview, OverviewRow

FILES_BYTES: Final = 16 * MIB
"""Maximum total size of all compressed files.

After a change, each node reads all of them before it applies the next log entry.
"""
FILES_POLL_SECONDS: Final = 0.1
"""Polling interval while a change waits for the hosts' results."""


@plain_arguments()
class SharedFiles:
    """The files that every mail host has, such as Postfix's tables.

    The cluster stores each file with its history, and each node that has a folder for files writes them there. A host
    can have its own version of a file, selected by the `node` argument. The methods may be called from any thread, but
    not from a node's callback, because they block.
    """

    def __init__(
        self, host: Host, config: Config, writer: Writer | None, overview: Callable[[], ClusterOverview]
    ) -> None:
        """Create the API. Without a `writer`, this node writes no files, but can still change them for the others."""
        self._config = config
        self._host = host
        self._writer = writer
        self._overview = overview

    def alarms(self) -> dict[str, str]:
        """Return the messages of the active alarms, by code.

        The only alarm is `files-unusable`: this host's Postfix uses a file in a way that stalls mail.
        """
        if self._writer is None or not self._writer.errors:
            return {}
        return {"files-unusable": " ".join(self._writer.errors)}

    @offered(right="change")
    @draws_one_id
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
        """Store the text of a file, unless the file already has that text.

        If this host has Postfix, its `postmap` checks the text first. If this node also has a folder for files and
        `node` is not given, a line is rejected if the Postfix setting that refers to the file cannot use it. A
        duplicate entry in a `.table` file is stored as a comment. The hosts write the file afterward; use `results` to
        wait for them.

        Args:
            name: The file's name. It ends in `.table`, `.cidr`, `.pcre`, `.regexp` or `.txt`.
            content: The text as a `str`, or as `bytes` that are compressed with zlib.
            node: Store the text for this member only.
            force: Store the text even if it is empty, has lost half of the file's lines or keys, contains secrets, or
                has a line that Postfix would probably not read as intended. Of two entries with the same key, the first
                wins.
            expect_revision: Store the text only if the file still has this revision. 0 means that there is no file.
            reason, author: Why and by whom the file is changed, for its history.

        Returns:
            The file's `revision`, and in `changed` whether this call created it.

        Raises:
            RevisionMismatch: The file does not have the expected revision.
            Rejected: The name or the text is invalid, the text needs `force`, `node` is not a member, or a capacity
                limit is reached.
            Refusal: The text could not be checked.
        """
        key = _key(name, node)
        text = prepare(name, inflate(name, content), force=force)
        entry = self._config.entry(key, consistency="linearizable")  # This also brings the members up to date.
        if node is not None and node not in (members := [each["name"] for each in self._overview()["members"]]):
            raise Rejected(f"{node} is not a member", subject=node, remedy=f"the members are {', '.join(members)}")
        if revision := self._first_revision():
            return FileChange(revision, True)
        if expect_revision not in (None, entry.revision if entry else 0):
            raise RevisionMismatch(
                f"{name} was changed in the meantime", subject=name, remedy="start over from its new text"
            )
        before = None
        with suppress(Rejected):  # An invalid value left by `config set` must be replaceable.
            before = unpack(name, self.get(name, node=node).value)
        if entry is not None and text == before:
            return FileChange(entry.revision, False)
        configuration, uses = self._read_postfix()
        if not force:
            check_change(name, before or "", text)
            self._check_secrets(name, text, uses)
        is_packed = isinstance(content, bytes) and inflate(name, content) == text.encode()
        packed = content if is_packed else pack(name, text)
        self._check_room(key, len(packed))
        _check_text(name, text)
        if configuration is not None and node is None:  # A host's own version is checked by that host's Postfix.
            check_usable(configuration, uses, name, text, force=force)
        revision = self._config.set(key, packed, reason=reason, author=author, expect_revision=expect_revision)
        return FileChange(revision, True)

    @offered(right="change")
    def get(self, name: str, *, node: str | None = None, revision: int | None = None) -> ConfigVersion:
        """Return a stored version of a file.

        For a version stored by `put`, `value` is the text, compressed with zlib.

        Args:
            name: The file's name.
            node: Return this member's own version, or the cluster's if it has none.
            revision: Return the file as it was at this revision instead of the current version.

        Raises:
            Rejected: There is no such file.
            Unavailable: This node has no such file, and no quorum confirms that there is none.
        """
        keys = (_key(name, node), _key(name, None))

        def find() -> ConfigVersion:
            for key in keys:
                if found := self._config.entry(key) if revision is None else self._config.at(revision, key).get(key):
                    return found
            raise _no_file(name, "" if revision is None else f" at revision {revision}")

        # A revision that this node has reached does not change any more.
        return look_up(self._host, CONFIG, find) if revision is None else find()

    def read(self, name: str, *, node: str | None = None, revision: int | None = None) -> dict[str, codec.Value]:
        """Return a stored version of a file with its text. The arguments and errors are those of `get`.

        Returns:
            The fields of the version, with `text` in place of the compressed `value`.
        """
        return with_text(name, self.get(name, node=node, revision=revision)._asdict())

    @offered(right="change")
    @draws_one_id
    def remove(self, name: str, *, node: str | None = None, reason: str = "", author: str = "") -> int:
        """Stop sharing a file. The hosts keep their copies, since Postfix defers mail when a table is missing.

        Args:
            name: The file's name.
            node: Remove only this member's own version.
            reason, author: Why and by whom the file is removed, for its history.

        Returns:
            The revision of the removal.

        Raises:
            Rejected: There is no such file.
        """
        key = PREFIX + name  # Any name, so that a key of `config set` can be removed.
        if self._config.entry(key if node is None else override(node, key), consistency="linearizable") is None:
            if revision := self._first_revision():
                return revision
            raise _no_file(name, f" of {node}" if node else " of all hosts")
        return self._config.delete(key, node=node, reason=reason, author=author)

    @offered(right="change")
    def log(self, name: str = "", *, limit: int = 100) -> list[FileRow]:
        """Return the latest changes, newest first.

        Args:
            name: Return only the changes of this file. By default, those of all files are returned.
            limit: The maximum number of changes to return.
        """
        limit = to_count(limit, "limit")
        found = [
            _row(each)
            for prefix in self._prefixes(name)
            for each in History(self._host, prefix, partial(_is_of_file, name)).log(limit)
        ]
        return sorted(found, key=lambda each: -each.revision)[:limit]

    @offered(right="change")
    @draws_one_id
    def rollback(self, revision: int, name: str = "", *, reason: str = "", author: str = "") -> list[FileRow]:
        """Restore files as they were at a revision, together with the hosts' own versions, in one transaction.

        Args:
            revision: The revision to go back to.
            name: The file to restore. By default all files are restored.
            reason, author: Why and by whom the files are restored, for their history.

        Returns:
            The versions that the call created. Empty if nothing has changed since `revision`.

        Raises:
            Rejected: There is no such file, or the history does not reach back to `revision`.
        """
        self._config.revision(consistency="linearizable")  # A node that is behind would miss changes to undo.
        changed = [each for prefix in self._prefixes(name) for each in self._config.diff(revision, None, prefix)]
        found = [each for each in changed if _is_of_file(name, each.key)]
        made = self._first_revision()
        if not found and not made:
            if name and all(each.name != name for each in self.stored()):
                raise _no_file(name)
            return []
        made = made or self._config.transact(*reversal(found), reason=reason, author=author)
        with committed("the rollback"):
            return [_row(each) for each in self._config.log(limit=1, before=made + 1)]

    def _first_revision(self) -> int:
        """Return the revision that an earlier attempt of this call created inside `once`, or else 0."""
        return self._config.transact([], []) if is_repetition(self._host) else 0

    @offered(right="change", waits="wait")  # On the socket, `deadline` is named `wait`.
    def results(
        self, name: str, revision: int, *, node: str | None = None, deadline: float = FILES_WAIT_SECONDS
    ) -> list[HostResult]:
        """Wait until the hosts have applied a change to a file, and return each host's result.

        Args:
            name: The file's name.
            revision: The revision of the change.
            node: Ask only this member, about its own version.
            deadline: The timeout in seconds.

        Returns:
            A row for each host, with one of the following values in `result`. `written` and `absent` mean that the host
            has applied the change, and `left over` that it keeps its copy of a removed file. With `failed`, the row's
            `problem` gives the cause. A host is `late` if it is running but has no result by the deadline, and `down`
            if it has no link. `own version` and `no folder` mean that the change does not affect the host.
        """
        end = time.monotonic() + deadline
        overrides = set() if node else set(self._config.keys(f"{NODES}/"))
        entry = self._config.effective(PREFIX + name, node) if node else self._config.entry(PREFIX + name)
        done: Outcome = "written" if entry else "absent"
        while True:
            # A host that receives a change together with its reversal writes nothing. Only its report shows its
            # progress.
            caught_up = {each.node_id for each in self._config.reports() if each.revision >= revision}
            found = [
                _result(
                    each,
                    name,
                    revision,
                    done,
                    has_own=f"{NODES}/{each['name']}/{PREFIX}{name}" in overrides,
                    has_caught_up=each["id"] in caught_up,
                )
                for each in self._overview()["members"]
                if node in (None, each["name"])
            ]
            if time.monotonic() >= end or all(each.result != "late" for each in found):
                return found
            time.sleep(FILES_POLL_SECONDS)

    @offered(right="change")
    def hosts(self) -> list[dict[str, object]]:
        """Return a dict for each member, with its name as `node`, its `state`, and the `files` of its status."""
        return [
            {"node": each["name"], "state": each["state"], "files": each["status"] and each["status"].get("files")}
            for each in self._overview()["members"]
        ]

    @offered(right="change")
    def stored(self) -> list[FileRow]:
        """Return the current version of each file: first those of the cluster, and then those of single hosts."""
        return [_row(entry) for key in self._keys() if (entry := self._config.entry(key))]

    def _prefixes(self, name: str) -> list[str]:
        """Return the key prefixes for one file, or for all files: the cluster's prefix and each member's."""
        prefix = to_key(name) if name else PREFIX
        return [prefix, *(override(each["name"], prefix) for each in self._overview()["members"])]

    def _keys(self) -> list[str]:
        return list(filter(is_file_key, [*self._config.keys(PREFIX), *self._config.keys(f"{NODES}/")]))

    def _read_postfix(self) -> tuple[Configuration | None, list[Use]]:
        """Return the configuration of this host's Postfix, and the places where it refers to the shared files.

        Returns `(None, [])` if this node has no folder for files, or if there is no readable configuration.
        """
        with suppress(Refusal):  # The writer reports a configuration that cannot be read.
            if self._writer is not None and (configuration := read_configuration()):
                return configuration, find_uses(configuration, self._writer.folder)
        return None, []

    def _check_secrets(self, name: str, text: str, uses: list[Use]) -> None:
        """Reject passwords and private keys, since a version cannot be removed from the history on request."""
        if settings := [use.setting for use in uses if use.name == name and use.has_secrets]:
            fault = f"Postfix's {settings[0]} takes secrets from {name}"
        elif "passw" in name or "PRIVATE KEY-----" in text:
            fault = f"{name} seems to hold passwords or a private key"
        else:
            return
        remedy = "all users of a host could read it, and history and backups keep it; if that is intended, use --force"
        raise Rejected(fault, subject=name, remedy=remedy)

    def _check_room(self, key: str, size: int) -> None:
        # Keys with invalid names are never written, so they do not count toward the limits.
        keys = [each for each in self._keys() if each != key and is_name(shared_key(each).removeprefix(PREFIX))]
        keys = keys[: limits.FILES]
        others = self._host.query(CONFIG, lambda tables, _: read_sizes(tables, keys))
        if len(others) >= limits.FILES or sum(others) + size > FILES_BYTES:
            fault = f"there is room for {limits.FILES} files with {FILES_BYTES // core_limits.MIB} MiB, compressed"
            raise Rejected(fault, subject=key, remedy="remove some: see `raftcluster files list`")


def _key(name: str, node: str | None) -> str:
    return to_key(name) if node is None else override(node, to_key(name))


def _row(version: ConfigVersion) -> FileRow:
    name = shared_key(version.key).removeprefix(PREFIX)
    node = None if version.key.startswith(PREFIX) else version.key.split("/")[1]
    size = None if version.deleted else len(codec.pack(version.value))
    return FileRow(name, node, size, version.revision, version.time, version.author, version.reason)


def _is_of_file(name: str, key: str) -> bool:
    """Return whether `key` holds the file `name`, and not one with a longer name. An empty name means any file."""
    return is_file_key(key) and (not name or shared_key(key) == to_key(name))


def _no_file(name: str, which: str = "") -> Rejected:
    error = Rejected(f"there is no file {name}{which}", subject=name, remedy="see `raftcluster files list`, and --node")
    error.code = "no-file"
    return error


def _check_text(name: str, text: str) -> None:
    """Validate a file's text with `postmap`, as each host will. Does nothing if this host has no Postfix."""
    try:
        if not name.endswith(".txt") and find("postmap"):
            with TemporaryDirectory(prefix="raftcluster-") as folder:
                postfix.build(Path(folder), name, text)
    except OSError as error:
        remedy = "postmap needs a temporary folder: give the node a writable /tmp with free space, or set its TMPDIR"
        raise Refusal(f"{name} cannot be checked: {error}", subject=name, remedy=remedy) from error


def _result(
    member: OverviewRow, name: str, revision: int, done: Outcome, *, has_own: bool, has_caught_up: bool
) -> HostResult:
    node, status = member["name"], member["status"]
    if status is None:
        return HostResult(node, "down" if member["state"] == "unlinked" else "late")
    files = status.get("files")
    if not files:
        return HostResult(node, "no folder")
    if has_own:
        return HostResult(node, "own version")
    if files["revision"] < revision and not has_caught_up:
        return HostResult(node, "late")
    if name in files["problems"]:
        return HostResult(node, "failed", files["problems"][name])
    if name in files["left_over"]:
        return HostResult(node, "left over")
    return HostResult(node, done, files["warnings"].get(name, ""))
