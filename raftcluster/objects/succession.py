"""Checks that reject a new class version that cannot read the stored data, or drops data without declaring it.

A node runs these checks when it opens, because the switch to the new version cannot be undone. They change no
replicated state.

This module is pure: it uses no clock and does no input or output.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence

from raftcluster.errors import Rejected
from raftcluster.internal import limits
from raftcluster.machine import ReadTables
from raftcluster.objects.catalog import Catalog, Signatures
from raftcluster.objects.definition import Definition
from raftcluster.objects.encoding import ANY
from raftcluster.objects.key_type import is_basic
from raftcluster.objects.keys import END
from raftcluster.objects.row_format import HEAD, ROWS
from raftcluster.objects.rows import table_prefix
from raftcluster.objects.table_type import TableType
from raftcluster.objects.type_changes import Fault, faults, field_paths, table_types, upgraded_versions


def check_readable(old: Definition, new: Definition) -> None:
    """Raise `Rejected` if a migration's new class cannot decode the value types of the old class's tables.

    Only the types are compared, so the check fails even if the tables are empty.
    """
    tables = _by_stored_name(new)
    for name, signature in _table_signatures(old.signatures).items():
        if name in tables:
            _, value = table_types(signature)
            for fault in faults(value, tables[name].reader_of(old.version)):
                if fault.kind == "unreadable":
                    raise _unreadable(tables[name], old.version, value, fault)


def check_lossless(old: Definition, new: Definition) -> None:
    """Raise `Rejected` if the new class would misread or silently drop anything the old one can store."""
    for name, signature in _table_signatures(old.signatures).items():
        for error in _losses(new, name, signature, old.version) + _misreadings(new, name, signature, old.version):
            raise error


def check_first_start(versions: Mapping[int, Definition], node: str, tables: ReadTables, running: int = 0) -> None:
    """Check each version of a class against the earlier ones, unless it has already run on this data.

    The check therefore does not affect a cluster that has already migrated. Nor does it affect a host that joins the
    cluster without any data. A table can be added within a version, so its name is checked when it first appears.

    Args:
        versions: The application's definitions of one object, by version. Each migration adds one.
        node: The id of this node.
        tables: The object's stored tables.
        running: The version that runs now. Earlier ones are not checked.

    Raises:
        Rejected: A version cannot read the stored data, would drop data without declaring it or after a skipped
            release, or would find the data of a dropped table or field again.
    """
    remaining = [each for version, each in sorted(versions.items()) if version >= running]
    for position in range(min(1, len(remaining) - 1), len(remaining)):
        _check_version(remaining[position], remaining[:position], node, tables)


def _check_version(new: Definition, predecessors: Sequence[Definition], node: str, tables: ReadTables) -> None:
    """Check one version. `predecessors` are those that may still write rows before it takes over, oldest first."""
    catalog = Catalog.read(tables)
    announced = catalog.announced.get(node, {}).get(new.version)
    _check_new_tables(new, catalog, announced or {}, tables)
    if new.version in catalog.enabled or (announced is not None and _own(announced) == _own(new.signatures)):
        return
    known = catalog.enabled or {version: each for own in catalog.announced.values() for version, each in own.items()}
    earlier = {version: signatures for version, signatures in known.items() if version < new.version}
    if not earlier:
        return
    _check_skipped_release(new, predecessors, earlier, tables)
    if predecessors:  # What is empty now may have rows when the new class takes over.
        _check_chain(predecessors, new)
        earlier |= {each.version: each.signatures for each in predecessors[1:]}
    for version, signatures in sorted(earlier.items()):
        for name, signature in _table_signatures(signatures).items():
            # Anything that only older versions had was already dropped when the last earlier version took over.
            losses = _losses(new, name, signature, version) if version == max(earlier) else []
            if losses and any(_versions_of_rows(tables, name)):
                raise losses[0]
            misreadings = _misreadings(new, name, signature, version)
            if misreadings and version in _versions_of_rows(tables, name):
                raise misreadings[0]
            revived = _revived_fields(new, name, version, earlier)
            if revived and version in _versions_of_rows(tables, name):
                path = min(revived)
                remedy = "give the new field the type Annotated[..., StoredAs(...)] with an unused name"
                remedy += ", or remove it from the type that upgrade= takes"
                raise _reused(new, f"the field {path}", path, remedy)


def _check_skipped_release(
    new: Definition, predecessors: Sequence[Definition], earlier: Mapping[int, Signatures], tables: ReadTables
) -> None:
    """Raise `Rejected` if `new` drops stored data, and the cluster has not run the release before it.

    That release may have copied the data in commands, which its types do not show.
    """
    last_version = max(earlier)
    if predecessors:
        version, signatures = predecessors[-1].version, predecessors[-1].signatures
    else:  # A single host needs no migration, so only the numbers show a gap.
        version, signatures = new.version - 1, earlier[last_version]
    old_tables = _table_signatures(signatures)
    # A release can also add a table without raising the version.
    added = (old_tables.keys() & _by_stored_name(new).keys()) - earlier[last_version].keys()
    if len(predecessors) <= 1 and version == last_version and not added:
        return
    stored_names = {table.label: table.name for table in new.tables.values()}
    for path in new.dropped:
        label, *fields = path.split(".")
        name = stored_names.get(label, label) if fields else label
        if name not in old_tables or not any(_versions_of_rows(tables, name)):
            continue
        _, value = table_types(old_tables[name])
        if not fields or tuple(fields) in field_paths(value):
            release = f"the last release with version {version}"
            text = f"version {new.version} of {new.name} drops {path}, and this cluster has not run {release}"
            remedy = "first run that release on all hosts, and take its upgrade steps"
            if not predecessors:
                remedy += f"; if there is none, use a Migration from version {last_version}"
            raise Rejected(f"{text}, which may have to copy that data", subject=path, remedy=remedy)


def _check_chain(predecessors: Sequence[Definition], new: Definition) -> None:
    """Raise `Rejected` unless `new` can take over directly from each of `predecessors`."""
    *skipping, previous = predecessors
    check_lossless(previous, new)
    for old in skipping:
        for name, signature in _table_signatures(old.signatures).items():
            if name in _by_stored_name(new) and name not in _by_stored_name(previous):
                raise _reused(new, f"the table {name}", name, f'give the new table stored_as="{name}{new.version}"')
            for error in _misreadings(new, name, signature, old.version):
                raise error


def _check_new_tables(new: Definition, catalog: Catalog, announced: Signatures, tables: ReadTables) -> None:
    """Raise `Rejected` if `new` adds a table under whose name a dropped table still has rows."""
    *older, running = [each for version, each in sorted(catalog.enabled.items()) if version <= new.version] or [{}]
    for name in _by_stored_name(new):
        was_dropped = name not in running and any(name in _table_signatures(each) for each in older)
        if was_dropped and name not in announced and any(_versions_of_rows(tables, name)):
            raise _reused(new, f"the table {name}", name, f'give the new table stored_as="{name}{new.version}"')


def _revived_fields(new: Definition, name: str, version: int, earlier: Mapping[int, Signatures]) -> list[str]:
    """Return the fields that `new` would read from a table's rows of `version`, though its predecessor lacks them."""
    table = _by_stored_name(new).get(name)
    previous = _table_signatures(earlier[max(earlier)]).get(name)
    if table is None or previous is None:
        return []
    has_own_reader = table.reader_of(version) is not table.reader_of(max(earlier))
    if has_own_reader and any(version <= last for last in upgraded_versions(previous)):
        return []  # Both versions take these rows in their own type, so nothing was deleted from them.
    _, stored_type = table_types(earlier[version][name])
    _, previous_type = table_types(previous)
    paths = (field_paths(stored_type) & field_paths(table.reader_of(version).text)) - field_paths(previous_type)
    return [".".join((table.label, *each)) for each in paths]


def _reused(new: Definition, what: str, subject: str, remedy: str) -> Rejected:
    text = (
        f"version {new.version} of {new.name} has {what}, whose name still holds data that an earlier version dropped"
    )
    return Rejected(text, subject=subject, remedy=remedy)


def _losses(new: Definition, name: str, signature: str, version: int) -> list[Rejected]:
    """Return an error for each part of an old table that `new` lacks and does not list in `dropped=`.

    That is either the whole table, or individual fields of its values.
    """
    table = _by_stored_name(new).get(name)
    if table is None:
        if name in new.dropped:
            return []
        text = f"version {new.version} of {new.name} lacks the table {name} of version {version}"
        rename = f'give the renamed table stored_as="{name}"'
        return [_lost(new, text, name, rename)]
    errors = []
    _, value = table_types(signature)
    for fault in faults(value, table.reader_of(version)):
        path = ".".join((table.label, *fault.fields))
        if fault.kind == "dropped" and path not in new.dropped:
            text = f"version {new.version} of {new.name} lacks the field {path} of version {version}"
            rename = f'give the renamed field the type Annotated[..., StoredAs("{fault.fields[-1]}")]'
            errors.append(_lost(new, text, path, rename))
    return errors


def _can_read_keys(old: str, table: TableType) -> bool:
    """Return whether the table accepts all keys of the type described by `old`, and encodes them identically."""
    if is_basic(table.key.text) and not is_basic(old):
        return False
    return table.key is ANY or not faults(old, table.key)


def _misreadings(new: Definition, name: str, signature: str, version: int) -> list[Rejected]:
    """Return an error for each way in which `new` would read rows of this old table wrongly, or not at all."""
    table = _by_stored_name(new).get(name)
    if table is None:
        return []
    key, value = table_types(signature)
    errors = []
    if not _can_read_keys(key, table):
        text = f"the keys of {new.name}.{name} are {key} in version {version}, and would be {table.key.text}"
        remedy = (
            "keep the type of the keys, and copy the rows to a new table in commands; or start with an "
            f'empty table: declare it with stored_as="{name}{new.version}", and give the class dropped=["{name}"]'
        )
        errors.append(Rejected(text, subject=name, remedy=remedy))
    for fault in faults(value, table.reader_of(version)):
        if fault.kind == "unreadable":
            errors.append(_unreadable(table, version, value, fault))
        elif fault.kind == "varying":
            path = ".".join((table.label, *fault.fields))
            text = f"the default_factory of the new field {path} may return a different value "
            remedy = f"{_upgrade_remedy(table, version)} and computes the field from it, or give it a constant default"
            errors.append(Rejected(f"{text}on each read of a row of version {version}", subject=path, remedy=remedy))
    return errors


def _lost(new: Definition, text: str, path: str, rename: str) -> Rejected:
    remedy = f'to keep the data, {rename}; to discard it, give the class {new.kind.__name__} dropped=["{path}"]'
    return Rejected(f"{text}, whose data would be lost", subject=path, remedy=remedy)


def _unreadable(table: TableType, version: int, old: str, fault: Fault) -> Rejected:
    stored = f"the rows of {table.label} are {old} in version {version}"
    text = f"{stored}, and would be read as {table.reader_of(version).text}"
    if fault.fields:
        text += f", where {'.'.join(fault.fields)} does not fit"
    return Rejected(text, subject=table.label, remedy=_upgrade_remedy(table, version))


def _upgrade_remedy(table: TableType, version: int) -> str:
    owner = "table" if table.label == table.name else "class"
    return f"give the {owner} upgrade={{{version}: function}} that takes the old type"


def _by_stored_name(definition: Definition) -> dict[str, TableType]:
    return {table.name: table for table in definition.tables.values()}


def _own(signatures: Signatures) -> Signatures:
    """Return the signatures without the library's rules, which an upgrade of the library adds to an unchanged class."""
    return {name: text for name, text in signatures.items() if not name.startswith(".")}


def _table_signatures(signatures: Signatures) -> Signatures:
    return {name: text for name, text in signatures.items() if text.startswith("Table[")}


def _versions_of_rows(tables: ReadTables, name: str) -> Iterator[int]:
    """Yield, for each row of a table, the class version that wrote it."""
    start = table_prefix(name)
    stop = start + END
    while rows := tables.scan(ROWS, start, stop, limits.SCAN_ROWS):
        for _, row in rows:
            _, version, _ = HEAD.unpack_from(row)
            yield version
        last_key, _ = rows[-1]
        start = last_key + b"\0"
