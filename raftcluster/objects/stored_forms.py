"""The choice between the two stored forms that a class may have.

Every spelling of a type has the same stored form. Up to release 2.0, the form depended on the spelling:

* In a union, an alias of a `type` statement or a type variable was one member, and was tagged with its own name.
* A `StoredAs` in such an alias was ignored.
* A field was `Any` if its type came from the arguments of a generic base, or from the default of a type variable.
* A field was None if its default hid its type, as in `date: Optional[date] = None`.

A class with such a type has a second definition, *as spelled*. It applies in a cluster whose catalog has that form, so
the class keeps its signatures and rows there, and so do its later versions. Nodes and handles choose alike.

This module is pure: it uses no clock and does no input or output.
"""

from typing import Protocol

from raftcluster.objects.catalog import Catalog, Signatures
from raftcluster.objects.table_type import TableType
from raftcluster.objects.type_changes import faults, table_types


class Form(Protocol):
    """What the choice needs from a `Definition`."""

    version: int
    signatures: Signatures
    tables: dict[str, TableType]


def form_in[F: Form](catalog: Catalog, usual: F, as_spelled: F) -> F:
    """Return the definition of a class that applies in the cluster with this catalog.

    What is enabled decides. Otherwise the class is stored as spelled if a member has announced that form, as one of
    release 2.0 does.
    """
    advantage = _advantage(catalog.enabled, usual, as_spelled)
    if advantage == 0:
        advantage = max((_advantage(each, usual, as_spelled) for each in catalog.announced.values()), default=0)
    return as_spelled if advantage > 0 else usual


def _advantage(versions: dict[int, Signatures], usual: Form, as_spelled: Form) -> int:
    """Return how many more of the signatures fit the form as spelled, in the latest version for which that differs."""
    for version, signatures in sorted(versions.items(), reverse=True):
        if version <= usual.version:
            for misfits in (_unreadable_tables, _other_signatures):
                if difference := misfits(usual, version, signatures) - misfits(as_spelled, version, signatures):
                    return difference
    return 0


def _other_signatures(form: Form, version: int, signatures: Signatures) -> int:
    return sum(form.signatures.get(name) != text for name, text in signatures.items())


def _unreadable_tables(form: Form, version: int, signatures: Signatures) -> int:
    """Return the number of tables whose rows of `version` this form would not read whole."""
    stored = [(table, signatures.get(table.name, "")) for table in form.tables.values()]
    return sum(
        bool(faults(table_types(text)[1], table.reader_of(version)))
        for table, text in stored
        if text.startswith("Table[")
    )
