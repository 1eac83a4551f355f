"""Importing a file into the lists.

The import runs in the caller's process, so that a node does not read or parse files for its clients.
"""

__lazy_modules__ = ["raftcluster.internal.text_files", "raftcluster.mail.greylist.lists.file_syntax"]

import os
import secrets
import shlex
import time
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator
from itertools import count, islice
from pathlib import Path
from typing import Any, Final, Protocol

from raftcluster.codec import Value
from raftcluster.errors import Rejected
from raftcluster.internal.arguments import invalid, read_limited
from raftcluster.internal.incomplete import incomplete
from raftcluster.internal.limits import KIB
from raftcluster.internal.retries.cluster_binding import in_one_cluster
from raftcluster.internal.retries.request_ids import draws_one_id
from raftcluster.internal.text_files import to_text
from raftcluster.internal.throttling.upload_pace import UploadPace
from raftcluster.mail.greylist import limits
from raftcluster.mail.greylist.lists import rules
from raftcluster.mail.greylist.lists.file_syntax import ABOUT, Entries, guess_about, parse, possible_patterns
from raftcluster.mail.greylist.lists.file_tables import LIST_FILE_PARTS, FilePart, check_name
from raftcluster.mail.greylist.lists.machine import CHANGE_ENTRIES

LIST_FILE_LINES: Final = 4 * limits.LIST_FILES_ENTRIES
"""Maximum number of lines in a list file, including comments and blank lines."""
LIST_PART_BYTES: Final = 192 * KIB
"""Upper limit for the target size of one uploaded part, so that the part fits in an operation.

A part may exceed this size by its last entry.
"""


class FileStore(Protocol):
    """The steps by which an imported file is downloaded and replaced. `ListsBackend` describes them."""

    def version_of(self, name: str) -> str: ...
    @property
    def part(self) -> Callable[[str, int], Value]: ...
    @property
    def put_part(self) -> Callable[[str, int, Value], None]: ...
    @property
    def put_file(self) -> Callable[..., int]: ...


Lists = Any
"""Type of the `self` of `load` and `drop`: `GreylistLists` or its proxy, whose `_backend` is a `ListsBackend`."""


@draws_one_id
@in_one_cluster
def load(
    self: Lists,
    path: str | os.PathLike[str],
    *,
    about: str | None = None,
    effect: str | None = None,
    name: str | None = None,
    sync: bool = False,
    dry_run: bool = False,
    author: str = "",
    reason: str = "",
) -> dict[str, Value]:
    """Import a postgrey or sqlgrey list, a list of networks, a Postfix table or a sheet, as one change on all nodes.

    If several columns of a sheet have patterns, the one with the title `pattern` is taken, or else one with a title
    such as `IP` or `Domain`. Failing that, the import takes the one with the most patterns, and warns. A column
    `comment`, `note`, `remark`, `description` or `reason` has comments, and a column `netmask` or `prefix` completes
    the address.

    Even with `effect`, a line is skipped if it has an unknown word where an action belongs: in a column `action` whose
    cells differ, or in a Postfix table, where it is a restriction class.

    Args:
        path: The file to read.
        about: What the patterns are matched against: `client`, `sender` or `recipient`. By default this is inferred
            from the file's name or header, and is `client` if they give no hint.
        effect: The effect of lines without an action. The default is `allow`, or `opt-out` for recipients. It must be
            given if the file has cells that are neither patterns nor actions, and no header says that they are
            comments. They then become comments.
        name: The name under which the entries are stored. The default is the name of the file.
        sync: If true, entries from an earlier import under this name that are no longer in the file are removed,
            including those from another host's file. Otherwise they are kept, as are those that an unreadable
            line may stand for.
        dry_run: If true, compute the result without changing anything.
        author, reason: Who makes the change, and why.

    Returns:
        A dictionary with `name`, `about`, the `revision` of the lists, and the numbers of entries that were `taken`,
        `added`, `changed`, `removed` and `kept`. `effects` counts the taken ones by their effect. `skipped` lists the
        lines that were not imported, each with `line`, `text` and `why`. `warnings` lists, in the same form, the lines
        that were imported but match different mail here than in their original program. `removed_entries` has the
        `effect`, `kind` and `pattern` of each removed entry.

    Raises:
        Incomplete: Lines were skipped, and this is no dry run. The others were imported. The error's `result` is the
            dictionary above.
        Rejected: An argument is invalid, the file is unreadable or too large, all of its lines are skipped, `about`
            or `effect` is needed, `sync` would replace entries with an empty file, the lists have no capacity left, or
            another import has changed the file in the meantime.
    """
    path = Path(path)
    name = path.name if name is None else name
    check_name(name)
    previous, before = download(self._backend, name)
    text = _read(path)
    about = about or guess_about(path.name, text)
    if about not in ABOUT:
        raise invalid("about", about, f"give one of {', '.join(ABOUT)}")
    default = rules.OPT_OUT if about == rules.RECIPIENT else rules.ALLOW
    rules.check_effect(effect or default, about)
    taken, skipped, warnings, unread, unknown = parse(text, about, effect or default, str(path))
    if unknown and not effect:
        options = ["--effect", default, "--about", about, *["--name", name] * (name != path.name), *["--sync"] * sync]
        options += [*["--dry-run"] * dry_run, *["--reason", reason] * bool(reason)]
        command = shlex.join(["raftcluster", "greylist", "lists", "import", *options, str(path)])
        waiting = rules.OPT_IN if default == rules.OPT_OUT else rules.GREYLIST
        remedy = f"if all such cells are comments, `{command}` exempts the rows that have no action"
        remedy += f"; with the effect {waiting} they wait"
        raise Rejected(f"nothing was imported from {path}, {unknown[0]}", subject="effect", remedy=remedy)
    if skipped and not taken:
        raise Rejected(f"{path} has no valid entries; line {skipped[0].line}: {skipped[0].why}", subject=str(path))
    # A failed download or export leaves no entries. A file with a comment may have been emptied on purpose.
    if sync and before and not taken and "#" not in text:
        command = shlex.join(["greylist", "lists", "drop", name])
        raise Rejected(f"{path} is empty", subject=str(path), remedy=f"to remove its entries: {command}")
    kept = before
    if sync and before and (possible := possible_patterns(unread, about)) is not None:
        kept = {key: entry for key, entry in before.items() if key[1:] in possible}
    after = kept | taken
    removed, added = _difference(before, after)
    if dry_run or not (removed or added):
        revision = self.revision()
    else:
        revision = replace(self._backend, name, previous, before, after, author, reason)
    new = len(after) - len(before) + len(removed)
    report: dict[str, Value] = {
        "name": name,
        "about": about,
        "taken": len(taken),
        "effects": dict(Counter(each for each, _ in taken.values())),
        "added": new,
        "changed": len(added) - new,
        "removed": len(removed),
        "removed_entries": [
            {"effect": effect, "kind": kind, "pattern": pattern} for (_, kind, pattern), (effect, _) in removed.items()
        ],
        "kept": len(after) - len(taken),
        "revision": revision,
        "skipped": [each._asdict() for each in skipped],
        "warnings": [each._asdict() for each in warnings],
    }
    if skipped and not dry_run:
        text = f"{path} was imported without {len(skipped)} of its lines; line {skipped[0].line}: {skipped[0].why}"
        raise incomplete(report, text, subject=str(path), remedy="correct or delete these lines, and import it again")
    return report


@draws_one_id
@in_one_cluster
def drop(self: Lists, name: str, *, author: str = "", reason: str = "") -> int:
    """Remove all entries of an imported file on all nodes.

    Args:
        name: The name under which the file was imported, as shown by `files`.
        author, reason: Who makes the change, and why.

    Returns:
        The new revision of the lists.

    Raises:
        Rejected: No file was imported under this name.
    """
    previous, before = download(self._backend, name)
    if not previous and not self._backend.is_repetition():
        raise Rejected(f"no file was imported as {name}", subject=name, remedy="`greylist lists files` shows the names")
    return replace(self._backend, name, previous, before, {}, author, reason)


def download(store: FileStore, name: str) -> tuple[str, Entries]:
    """Return the version and the entries of an imported file. Both are empty if there is no such file."""
    version = store.version_of(name)
    entries: Entries = {}
    if not version:
        return version, entries
    for number in count():
        if (part := store.part(version, number)) is None:
            break
        effect, kind, patterns, comments = part
        which = rules.list_of(effect)
        entries |= {(which, kind, each): (effect, comment) for each, comment in zip(patterns, comments, strict=True)}
    return version, entries


def replace(
    store: FileStore, name: str, previous: str, before: Entries, after: Entries, author: str, reason: str
) -> int:
    """Replace version `previous` of an imported file with the entries `after`. Return the lists' new revision."""
    differences = zip(("removed", "added"), _difference(before, after), strict=True)
    changes = [_change(what, entries) for what, entries in differences if entries]
    version = secrets.token_hex(16) if after else ""
    pace = UploadPace(LIST_PART_BYTES)
    for number, (part, size) in enumerate(_parts(after, pace)):
        began = time.monotonic()
        store.put_part(version, number, list(part))
        pace.on_step(size, time.monotonic() - began)
    return store.put_file(name, previous, version, changes, author=author, reason=reason or f"file {name}")


def _difference(before: Entries, after: Entries) -> tuple[Entries, Entries]:
    """Return the entries that are removed, and those that are added or changed."""
    if not before:
        return {}, after
    removed = before.copy()
    added = {key: entry for key, entry in after.items() if removed.pop(key, None) != entry}
    return removed, added


def _change(what: str, entries: Entries) -> list[Value]:
    first = islice(entries.items(), CHANGE_ENTRIES)
    return [what, [[effect, kind, pattern, comment] for (_, kind, pattern), (effect, comment) in first], len(entries)]


def _parts(entries: Entries, pace: UploadPace) -> Iterator[tuple[FilePart, int]]:
    """Split entries into parts for upload, and yield each part with its size.

    `pace` sets the size, unless larger parts are needed to stay within `LIST_FILE_PARTS`.
    """
    groups: defaultdict[tuple[str, str], dict[str, str]] = defaultdict(dict)
    for (_, kind, pattern), (effect, comment) in entries.items():
        groups[effect, kind][pattern] = comment
    total = sum(len("".join([*each, *each.values()]).encode()) + 2 * len(each) for each in groups.values())
    least_size = min(total // (LIST_FILE_PARTS - len(groups)), LIST_PART_BYTES)  # Each group ends with a shorter part.
    for (effect, kind), comments in groups.items():
        part = FilePart(effect, kind, [], [])
        size = 0
        for pattern, comment in comments.items():
            if size > pace.size and size > least_size:
                yield part, size
                part = FilePart(effect, kind, [], [])
                size = 0
            part.patterns.append(pattern)
            part.comments.append(comment)
            size += len((pattern + comment).encode()) + 2
        yield part, size


def _read(path: Path) -> str:
    try:
        with path.open("rb") as file:
            content = read_limited(file, limits.LIST_FILES_BYTES, "shorten it")
    except OSError as error:
        raise Rejected(f"{path} cannot be read: {error.strerror}", subject=str(path)) from None
    if max(content.count(b"\n"), content.count(b"\r")) > LIST_FILE_LINES:
        raise Rejected(f"{path} has more than {LIST_FILE_LINES} lines", subject=str(path), remedy="shorten it")
    return to_text(content, str(path), "replace")
