"""A generated product whose next release changes its type of settings, with callers and a checker.

There are two rules. Every acknowledged value reads right afterwards. Each host starts, or is refused with a way forward
that works.
"""

import threading
from collections import Counter, defaultdict
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from random import Random
from typing import Any, NamedTuple
from uuid import uuid4

from pydantic import SecretStr

from raftcluster import Node, OutcomeUnknown, Unavailable, Worker, once
from raftcluster.config.rules import InvalidValue
from tests.support.helpers import eventually
from tests.support.settings_types import LIBRARIES, define

Host = Node | Worker

PREFIX = "product"
CHANGES = ("add", "drop", "rename", "retype", "new default", "default by host", "new docstring")
CLUSTER = None
"""This stands in place of a host's name for a value of the whole cluster."""
UNSET = None
"""This stands in place of the number of a key that is not set."""
LOWEST_HIGH = 50
"""The first host overrides `high` with this, so a greater `low` is valid for all hosts but that one."""


class Kind(NamedTuple):
    """A type of field. The scenario tracks numbers, and each kind has one value for each number."""

    annotation: Any
    stored: Callable[[int], Any]
    loaded: Callable[[int], Any]


INTEGER = Kind(int, int, int)
TEXT = Kind(str, str, str)
LIST = Kind(tuple[int, ...], lambda number: [number], lambda number: (number,))
SET = Kind(frozenset[str], lambda number: ["a", str(number)], lambda number: frozenset(["a", str(number)]))
SECRET = Kind(SecretStr, str, lambda number: SecretStr(str(number)))


class Field(NamedTuple):
    """A field of one release."""

    kind: Kind
    default: int = 0
    differs_by_host: bool = False

    def default_on(self, host: str) -> Any:
        return self.kind.loaded(sum(host.encode()) if self.differs_by_host else self.default)


class Key:
    """What the callers know of one key or override."""

    def __init__(self) -> None:
        self.acknowledged: int | None = UNSET
        self.uncertain: set[int] = set()
        """These writes had an unknown outcome, so each may take effect at any later time."""

    def possible(self) -> set[int | None]:
        return {self.acknowledged, *self.uncertain}


class SettingsScenario:
    """Two releases of a type of settings, and the outcomes that their callers observed."""

    def __init__(self, random: Random) -> None:
        self.library = random.choice(LIBRARIES)
        self.is_strict = random.random() < 0.3
        self.changes = random.sample(CHANGES, random.randint(1, 4))
        self.counts: Counter[str] = Counter()
        kinds = [INTEGER, TEXT, random.choice([INTEGER, LIST, SET])]
        if self.library == "pydantic":
            kinds.append(random.choice([TEXT, SECRET]))
        first = {"low": Field(INTEGER), "high": Field(INTEGER, 100)}
        self._fields = {1: first, 2: dict(first)}
        self._new_names: dict[str, str] = {}
        for change in self.changes:
            self._draw_field(change, kinds, random)
        self._versions = {1: 1, 2: 2 if {"add", "drop", "rename", "retype"} & set(self.changes) else 1}
        self._first_overrides = {name for name in first if random.random() < 0.3} - {"low"} | {"high"}
        self._keys: dict[tuple[str, str | None], Key] = defaultdict(Key)
        # Callers of different fields run at the same time. Those of one field take turns, so that its value is known.
        self._turns = {name: threading.Lock() for name in (*first, *self._fields[2], "converted")}
        self._starting = threading.Lock()

    def __repr__(self) -> str:
        return f"SettingsScenario({self.library}, strict={self.is_strict}, {self.changes}, {dict(self.counts)})"

    def _draw_field(self, change: str, kinds: list[Kind], random: Random) -> None:
        """Add a field that undergoes this change, and is named after it."""
        name = change.replace(" ", "_")
        field = Field(random.choice(kinds), differs_by_host=change == "default by host")
        if change != "add":
            self._fields[1][name] = field
        if change == "rename":
            self._new_names[name] = "renamed"
            name = "renamed"
        elif change == "retype":
            field = Field(random.choice([kind for kind in kinds if kind.stored(1) != field.kind.stored(1)]))
        elif change == "new default":
            field = field._replace(default=1)
        if change != "drop":
            self._fields[2][name] = field

    def start(self, host: Host, release: int) -> None:
        """Do what the product does when it starts. The first start must be one of release 1."""
        with self._starting:
            try:
                _retry(partial(self._register, host, release))
            except InvalidValue as refusal:
                if not refusal.subject.endswith("/retype") or "give the field a new name" not in str(refusal):
                    raise
                self._fields[2]["converted"] = self._fields[2].pop("retype")
                self._new_names["retype"] = "converted"
                _retry(partial(self._register, host, release))
            assert release == 1 or "retype" not in self._fields[2], f"{self}: a field that is set got another type"
            if not self._keys:
                self._set_first_values(host)
        _retry(partial(host.config.load, PREFIX))

    def _register(self, host: Host, release: int) -> None:
        fields = {
            name: (field.kind.annotation, field.default_on(host.name)) for name, field in self._fields[release].items()
        }
        doc = f"The settings of release {release}." if "new docstring" in self.changes else "The settings."
        model = define(self.library, fields, doc=doc, is_strict=self.is_strict)
        host.config.register(PREFIX, model, version=self._versions[release])

    def _set_first_values(self, host: Host) -> None:
        """Set the fields that the next release takes away, and the override that limits `low`, as an operator has."""
        for name in sorted(self._fields[1].keys() & {"high", "drop", "rename", "retype"}):
            node = host.name if name in self._first_overrides else CLUSTER
            _retry(partial(self._set, host, 1, name, node, LOWEST_HIGH))
            self._keys[name, node].uncertain.clear()

    def work(self, host: Host, release: int, random: Random) -> None:
        """Make one call of a caller, at a host that has started. Any thread may call this."""
        name = random.choice(list(self._fields[release]))
        with self._turns[name], suppress(Unavailable, OutcomeUnknown):
            if random.random() < 0.4:
                self._verify(host, release, name)
            elif name == "low":
                self._set_low(host, release, random.randrange(2 * LOWEST_HIGH))
            elif name == "high":
                self._set(host, release, name, CLUSTER, random.randrange(100, 10**6))
            elif "default" in name:  # The real hosts must go on showing their defaults.
                self._set(host, release, name, "spare", random.randrange(10**6))
            else:
                node = host.name if random.random() < 0.1 else CLUSTER
                self._set(host, release, name, node, random.randrange(10**6))

    def _set_low(self, host: Host, release: int, number: int) -> None:
        try:
            self._set(host, release, "low", CLUSTER, number)
        except InvalidValue:
            if number <= LOWEST_HIGH:
                raise
            self.counts["refused"] += 1
        else:
            assert number <= LOWEST_HIGH, f"{self}: low={number} was accepted, although it conflicts with an override"

    def _set(self, host: Host, release: int, name: str, node: str | None, number: int) -> None:
        key = self._keys[name, node]
        try:
            host.config.set(f"{PREFIX}/{name}", self._fields[release][name].kind.stored(number), node=node)
        except OutcomeUnknown:
            key.uncertain.add(number)
            raise
        key.acknowledged = number
        self.counts["acknowledged"] += 1

    def _verify(self, host: Host, release: int, name: str) -> None:
        """Assert that the host loads its override, or else the cluster's value, or else its own default."""
        field = self._fields[release][name]
        node = host.name
        numbers = self._keys[name, node].possible()
        if UNSET in numbers:
            numbers = (numbers - {UNSET}) | self._keys[name, CLUSTER].possible()
        expected = [field.default_on(node) if number is None else field.kind.loaded(number) for number in numbers]
        loaded = getattr(host.config.load(PREFIX, consistency="linearizable"), name)
        assert loaded in expected, f"{self}: release {release} on {node} loads {name}={loaded!r}, not {expected}"
        self.counts["judged"] += 1

    def finish(self, hosts: Sequence[Host]) -> None:
        """Retire the keys of release 1, and check all values. All hosts run release 2, and the callers have stopped."""
        for name, node in list(self._keys):
            number = self._read_number(hosts[0], name, node)
            if name in self._fields[2] or number is None:
                continue
            new_name = self._new_names.get(name)
            if new_name and self._read_number(hosts[0], new_name, node) is UNSET:
                _retry(partial(self._set, hosts[0], 2, new_name, node, number))
            _retry(partial(hosts[0].config.delete, f"{PREFIX}/{name}", node=node))
        for host in hosts:
            self.start(host, 2)  # A host must also start when the old keys are gone.
            for name in self._fields[2]:
                _retry(partial(self._verify, host, 2, name))

    def _read_number(self, host: Host, name: str, node: str | None) -> int | None:
        """Return the number that a key stores, which must be one that the callers have left there."""
        key = f"{PREFIX}/{name}" if node is CLUSTER else f"nodes/{node}/{PREFIX}/{name}"
        stored = None
        if entry := _retry(partial(host.config.entry, key, consistency="linearizable")):
            stored = entry["value"] if isinstance(entry, dict) else entry.value
        kind = (self._fields[1] | self._fields[2])[name].kind
        possible = self._keys[name, node].possible()
        for number in possible:
            if stored == (None if number is None else kind.stored(number)):
                return number
        raise AssertionError(f"{self}: {key} is {stored!r}, and should stand for one of {possible}")


def _retry(call: Callable[[], Any]) -> Any:
    """Repeat a call until the cluster answers it. It takes effect once."""
    request = uuid4()
    results = []

    def is_answered() -> bool:
        with suppress(Unavailable, OutcomeUnknown), once(request):
            results.append(call())
        return bool(results)

    eventually(is_answered)
    return results[0]
