"""Conversion of one table's keys and values to and from the stored format of the `rows` module.

This module is pure: it uses no clock and does no input or output.
"""

from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Any, NamedTuple

from raftcluster.codec import pack, unpack
from raftcluster.errors import Rejected
from raftcluster.internal import limits
from raftcluster.internal.annotations import annotated_names
from raftcluster.internal.machines.confinement import has_safe_defaults
from raftcluster.machine import ReadTables
from raftcluster.objects.copies import freezer_of
from raftcluster.objects.encoding import Encoding, Mismatch, Scope, encoding_of
from raftcluster.objects.key_type import keys_of
from raftcluster.objects.keys import END, encode_key
from raftcluster.objects.recorded_defaults import complete_value
from raftcluster.objects.round_trips import checking_encoder
from raftcluster.objects.row_format import HEAD, KEY_BYTES, VALUE_IN_ROW
from raftcluster.objects.rows import table_prefix

Upgrades = Mapping[int, Callable[[Any], Any]]
"""Maps a class version to the function that converts the values written by that version to the next type."""


class _Upgrade(NamedTuple):
    """One change of the type of a table's values."""

    last_version: int
    """The last class version that wrote the old type."""
    convert: Callable[[Any], Any]
    old: Encoding
    """The encoding of the old type, which `convert` takes."""


class TableType:
    """The key and value types of one table. Conversions raise `Rejected` for a key or value of the wrong type."""

    def __init__(
        self,
        name: str,
        version: int,
        key: Encoding,
        value: Encoding,
        upgrades: Upgrades,
        max_bytes: int,
        scope: Scope,
        label: str,
    ) -> None:
        """Describe a `Table` in the given `version` of its class.

        `name` is the table's stored name. `label` identifies the table in `dropped=` paths. `scope` is that of the
        class that declares the table.

        Raises:
            Mismatch: The type of the keys or an upgrade is invalid.
        """
        self.name = name
        self.label = label
        self.prefix = table_prefix(name)
        self._version = version
        self._keys = keys_of(key)
        self._value = value
        self._encode = checking_encoder(self._value)
        self.freeze = freezer_of(self._value)
        """The function with which `copies` notices a change of a value, or None if the values are immutable."""
        if not all(type(each) is int and 0 < each < version for each in upgrades):
            raise Mismatch(f"upgrade= names a version that is not below {version}", "raise version= of the class")
        self._upgrades = [
            _Upgrade(last_version, convert, _encoding_of_parameter(convert, scope))
            for last_version, convert in sorted(upgrades.items())
        ]
        self.last_versions = sorted(upgrades)
        """The last version of the class for each old type."""
        self.converted = max(upgrades, default=0)
        """The last version of the class whose rows an upgrade converts, or 0."""
        self.decoded = [self._value, *(each.old for each in self._upgrades)]
        """The encodings used to decode rows: one for the value type, and one for the old type of each upgrade."""
        # For each upgrade whose result may contain a set, by its last version, the encoding of that result.
        results = [*self.decoded[2:], self._value]
        self._results_with_sets = {
            upgrade.last_version: result
            for upgrade, result in zip(self._upgrades, results, strict=False)
            if any(each.form in ("set", "frozenset") for each in result.walk())
        }
        # Types of stored values that need no conversion.
        self._scalars = frozenset[type]() if upgrades else self._value.scalars
        self.scalar = next((each for each in self._scalars if self._value is encoding_of(each, scope)), None)
        """The value type if it is a single scalar type and the table has no upgrades. Otherwise None."""
        self.lasting_head = HEAD.pack(0, version, 0)
        """The header of a row that never expires."""
        self.text_key_prefix = self.prefix + encode_key("")
        """The bytes to prepend to an ASCII string key to get its stored form."""
        self.longest_text_key = KEY_BYTES - len(self.text_key_prefix) if self.key.text in ("Any", "str") else -1
        """Maximum length of an ASCII string key on the fast path, which skips validation. -1 disables that path."""
        self.max_bytes = min(max_bytes, limits.OBJECT_ROW_BYTES)
        history = "".join(f", after version {each.last_version} from {each.old.text}" for each in self._upgrades)
        self.text = f"Table[{self.key.text}, {self._value.text}] of {self.max_bytes} bytes{history}"
        """The signature string that the catalog stores and compares."""

    @property
    def key(self) -> Encoding:
        """The encoding that checks the keys."""
        return self._keys.encoding

    def reader_of(self, version: int) -> Encoding:
        """Return the encoding that decodes rows written by class version `version`, before any upgrade is applied."""
        return next((each.old for each in self._upgrades if version <= each.last_version), self._value)

    def converts_like(self, other: TableType, version: int) -> bool:
        """Return whether both tables pass the values of this version through the same functions."""
        ours, theirs = (
            [each.convert for each in table._upgrades if version <= each.last_version] for table in (self, other)
        )
        return ours == theirs

    def to_key(self, key: object) -> bytes:
        """Encode a key in its stored form, which starts with the table's prefix."""
        if type(key) is str and len(key) <= self.longest_text_key and key.isascii():
            return self.text_key_prefix + key.encode()
        try:
            encoded = self.prefix + self._keys.encode(key)
        except Mismatch as error:
            raise self._rejected(f"a key of {self.name}: {error}", "pass a key of the table's type") from None
        if len(encoded) > KEY_BYTES:
            most = KEY_BYTES - len(self.prefix) - 1
            raise self._rejected(f"a key of {self.name} is longer than {most} bytes", "use a hash of it")
        return encoded

    def from_key(self, stored: bytes) -> Any:
        """Convert a stored key back to the application's key. The inverse of `to_key`."""
        try:
            return self._keys.decode(stored[len(self.prefix) :])
        except Mismatch as error:
            raise self._rejected(f"a stored key of {self.name}: {error}", "upgrade this program") from None

    def to_range(self, prefix: object, start: object, stop: object) -> tuple[bytes, bytes]:
        """Return the half-open range of stored keys that the arguments select.

        The arguments are those of `BoundTable.items`. Each may be None, or just the leading items of a tuple.
        """
        try:
            lowest, beyond = (b"", END) if prefix is None or prefix == "" else self._keys.range_of(prefix)
            first = b"" if start is None else self._keys.encode_bound(start)
            end = END if stop is None else self._keys.encode_bound(stop)
        except Mismatch as error:
            raise self._rejected(f"a bound in {self.name}: {error}", "pass a key, or its beginning") from None
        return self.prefix + max(lowest, first), self.prefix + min(beyond, end)

    def to_row(self, value: object, expiry: int) -> bytes:
        """Return the stored row for a value. `expiry` is in milliseconds of cluster time, and 0 means never."""
        try:
            packed = pack(self._encode(value))
        except Mismatch as error:
            remedy = error.remedy or "pass a value of the table's type"
            raise self._rejected(f"a value of {self.name}: {error}", remedy) from None
        if len(packed) > self.max_bytes:
            text = f"a value of {self.name} is longer than {self.max_bytes} bytes"
            raise self._rejected(text, "divide it among several rows")
        return HEAD.pack(expiry, self._version, expiry) + packed

    def from_row(self, row: bytes, tables: ReadTables | None = None) -> Any:
        """Return the value of a stored row, converted by all upgrades since the version that wrote it.

        `tables` has the `recorded_defaults`. It is None at a handle, whose node has added them to the row.
        """
        plain = unpack(row[VALUE_IN_ROW])
        if type(plain) in self._scalars:
            return plain
        _, row_version, _ = HEAD.unpack_from(row)
        if row_version < self._version and tables is not None:
            complete_value(tables, self.prefix, row_version, plain)
        try:
            if not self._upgrades:
                return self._value.decode(plain)
            value = self.reader_of(row_version).decode(plain)
        except Mismatch as error:
            raise self._unreadable(row, error) from None
        return self.upgraded(value, row_version)

    def upgraded(self, value: Any, version: int) -> Any:
        """Pass a value that `reader_of(version)` has decoded through all upgrades since that version."""
        for upgrade in self._upgrades:
            if version > upgrade.last_version:
                continue
            value = upgrade.convert(value)
            result = self._results_with_sets.get(upgrade.last_version)
            if result is not None and has_safe_defaults():
                with suppress(Mismatch):  # A value of the wrong type is refused only when it is stored or returned.
                    value = result.decode(result.encode(value))  # This orders the sets that the function has built.
        return value

    def _unreadable(self, row: bytes, error: Mismatch) -> Rejected:
        """Return the error for a row whose value does not match the type expected for the row's version."""
        _, row_version, _ = HEAD.unpack_from(row)
        if row_version < self._version:
            remedy = f"in the next version of the class, give the table upgrade={{{row_version}: function}}"
        else:
            remedy = "upgrade this program"
        return self._rejected(f"a row of {self.name} from version {row_version}: {error}", remedy)

    def _rejected(self, text: str, remedy: str) -> Rejected:
        return Rejected(text, subject=self.name, remedy=remedy)


def _encoding_of_parameter(upgrade: Callable[[Any], Any], scope: Scope) -> Encoding:
    """Return the encoding of an upgrade function's parameter, which is the old value type."""
    names = [name for name in annotated_names(upgrade) if name != "return"]
    if len(names) != 1:
        raise Mismatch("an upgrade function must accept the old value", "write a function with one annotated parameter")
    return encoding_of(*scope.annotation(upgrade, names[0]))
