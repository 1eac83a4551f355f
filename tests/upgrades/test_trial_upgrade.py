"""Generated trial upgrades of a product, which are rolled back and repeated while an operator changes values.

Only the product's workers know its type of settings. The operator has none, like the command line. Between two starts
the product may get another msgspec or pydantic. The rules are:

* What was accepted can be loaded, and reads right.
* A program that has started once starts again.
* The release that runs on all hosts can be given every value of its type.

`SEED=100 SCALE=10 ./run test tests/upgrades/test_trial_upgrade.py` runs the 100 seeds from 100 on.
"""

import os
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from random import Random
from typing import Annotated, Any, Literal, NamedTuple

import msgspec
import pydantic
import pytest

from raftcluster import Worker
from raftcluster.config.rules import InvalidValue
from raftcluster.testing import Cluster
from tests.support.helpers import SEED
from tests.support.settings_types import LIBRARIES, REQUIRED, WORDINGS, define, worded

pytestmark = [pytest.mark.usefixtures("real_nodes"), pytest.mark.slow]

SEEDS = range(SEED, SEED + 10 * int(os.environ.get("SCALE", "1")))
HOSTS = ("mx0", "mx1")
CLUSTER = None
"""This stands in place of a host's name for a value of the whole cluster."""
CHANGES = ("add", "drop", "narrow", "widen", "rename")
OPERATOR_STEPS = 5
"""The operator makes this many changes between two steps of the upgrade."""


class Kind(NamedTuple):
    """A type of field. Its first value is the default."""

    annotation: Any
    values: list[tuple[Any, Any]]
    """Each value is given as it is stored and as it is loaded."""
    wrong: list[Any]

    def loaded(self, stored: Any) -> Any:
        return next(loaded for each, loaded in self.values if each == stored)

    def takes(self, stored: Any) -> bool:
        return any(each == stored for each, _ in self.values)


def plain(annotation: Any, values: list[Any], wrong: list[Any]) -> Kind:
    return Kind(annotation, [(value, value) for value in values], wrong)


WIDE = plain(Literal["on", "off", "log"], ["on", "off", "log"], ["loud", 1])
NARROW = plain(Literal["on", "off"], ["on", "off"], ["log", "loud"])


def kinds_of(library: str) -> list[Kind]:
    at_least_zero = msgspec.Meta(ge=0) if library == "msgspec" else pydantic.Field(ge=0)
    return [
        plain(int, [0, 1, 2], ["1", 1.5, None]),
        plain(Literal["only"] | None, [None, "only"], ["other"]),
        plain(Annotated[float, at_least_zero] | str | None, [None, 0.5, "auto"], [-1, []]),
        plain(dict[str, Any] | None, [None, {"a": 1}, {"b": [2]}], [[1]]),
        plain(list[Any] | None, [None, [1, "a"]], [{}]),
        plain(dict[Literal["in", "out"], int] | None, [None, {"in": 1}], [{"up": 1}, {"in": "1"}]),
        Kind(dict[int, str] | None, [(None, None), ({"550": "no"}, {550: "no"})], [{"five": "no"}, {"5": 5}]),
        Kind(frozenset[str], [([], frozenset()), (["a", "a"], frozenset("a"))], [[1], "a"]),
    ]


class Trial:
    """Two releases of a product, the workers that run them, and the values that the cluster has acknowledged."""

    def __init__(self, cluster: Cluster, seed: int, running: ExitStack) -> None:
        self._cluster = cluster
        self._running = running
        self._random = random = Random(seed)
        self._prefix = f"product{seed}"
        self._operator = cluster[0].config
        self._library = random.choice(LIBRARIES)
        self._is_strict = random.random() < 0.3
        kinds = kinds_of(self._library)
        common = {name: random.choice(kinds) for name in ("first", "second", "needed")}
        self._fields = {1: dict(common), 2: dict(common)}
        for change in random.sample(CHANGES, random.randint(1, 4)):
            kind = random.choice(kinds)
            before, after = {"narrow": (WIDE, NARROW), "widen": (NARROW, WIDE)}.get(change, (kind, kind))
            if change != "add":
                self._fields[1][change] = before
            if change != "drop":
                self._fields[2]["renamed" if change == "rename" else change] = after
        self._workers: dict[str, Worker] = {}
        self._releases: dict[str, int] = {}
        self._values: dict[tuple[str, str | None], Any] = {}
        self._set("needed", CLUSTER, common["needed"].values[-1][0])

    def start(self, host: str, release: int) -> None:
        """Start a release on a host, in place of the one that runs there, and with any version of its library."""
        wording = self._random.choice(list(WORDINGS))
        print(f"{host} starts release {release} with {self._library}, in the wording {wording!r}")
        fields = {
            name: (kind.annotation, REQUIRED if name == "needed" else kind.values[0][1])
            for name, kind in self._fields[release].items()
        }
        model = define(self._library, fields, is_strict=self._is_strict)
        if host in self._workers:
            self._workers[host].close()
        worker = self._running.enter_context(Worker(self._cluster.worker(HOSTS.index(host)).path))
        with worded(model, wording):
            worker.config.register(self._prefix, model, version=release)
        self._workers[host] = worker
        self._releases[host] = release
        if "renamed" in fields:
            self._copy_renamed_field()
        self._verify()

    def _copy_renamed_field(self) -> None:
        """Follow the manual's recipe, which copies the value and each override by itself."""
        for node in (CLUSTER, *HOSTS):
            old = self._operator.entry(self._key("rename", node))
            if old and self._operator.entry(self._key("renamed", node)) is None:
                self._set("renamed", node, old.value)
        for node in (CLUSTER, *HOSTS):
            if ("rename", node) in self._values:
                assert self._values["renamed", node] == self._values["rename", node], "the copy is stale"

    def prepare(self, release: int) -> None:
        """Correct the values that the release does not accept, as the manual asks before it is started."""
        for (name, node), stored in list(self._values.items()):
            kind = self._fields[release].get(name)
            if kind is not None and not kind.takes(stored):
                self._set(name, node, kind.values[0][0])

    def go_back(self) -> None:
        """Follow the manual's steps for going back to release 1."""
        self.prepare(1)
        for host in HOSTS:
            if self._releases[host] == 2:
                self.start(host, 1)
        self.delete_keys_unknown_to(1)
        self._operator.unregister(self._prefix)
        self.start(self._random.choice(HOSTS), 1)

    def delete_keys_unknown_to(self, release: int) -> None:
        for name, node in list(self._values):
            if name not in self._fields[release]:
                self._delete(name, node)

    def operate(self) -> None:
        """Let the operator set right and wrong values, and delete some. The cluster may refuse any of that."""
        running = [self._fields[release] for release in set(self._releases.values())]
        for _ in range(OPERATOR_STEPS):
            fields = self._random.choice(running)
            name = self._random.choice(list(fields))
            node = self._random.choice([CLUSTER, CLUSTER, *HOSTS])
            # While both releases run, the manual asks for each change under both names.
            names = [name]
            if name.startswith("rename") and len(running) == 2:
                names = ["rename", "renamed"]
            with suppress(InvalidValue):
                if (name, node) in self._values and self._random.random() < 0.5:
                    for each in names:
                        self._delete(each, node)
                else:
                    stored = self._random.choice([each for each, _ in fields[name].values] + fields[name].wrong)
                    if name == "widen" and stored == "log" and len(running) == 2:
                        continue  # The manual allows a new value only when all hosts are upgraded.
                    for each in names:
                        self._set(each, node, stored)
            self._verify()

    def set_every_field(self, release: int) -> None:
        for name, kind in self._fields[release].items():
            self._set(name, CLUSTER, kind.values[-1][0])
        self._verify()

    def _key(self, name: str, node: str | None) -> str:
        return f"{self._prefix}/{name}" if node is CLUSTER else f"nodes/{node}/{self._prefix}/{name}"

    def _set(self, name: str, node: str | None, stored: Any) -> None:
        print(f"set {self._key(name, node)} {stored!r}")
        self._operator.revision(consistency="linearizable")  # A type may have been registered at the other node.
        self._operator.set(self._key(name, node), stored)
        self._values[name, node] = stored

    def _delete(self, name: str, node: str | None) -> None:
        if (name, node) in self._values:
            print(f"delete {self._key(name, node)}")
            self._operator.delete(self._key(name, node))
            del self._values[name, node]

    def _verify(self) -> None:
        """Assert that each host loads its override, or else the cluster's value, or else the default."""
        for host, worker in self._workers.items():
            settings = worker.config.load(self._prefix, consistency="linearizable")
            for name, kind in self._fields[self._releases[host]].items():
                stored = self._values.get((name, host), self._values.get((name, CLUSTER), kind.values[0][0]))
                assert getattr(settings, name) == kind.loaded(stored), f"{name} on {host}"


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with Cluster(len(HOSTS), mail=False, replay=False) as running:
        yield running


@pytest.mark.nightly
@pytest.mark.parametrize("seed", SEEDS)
def test_settings_stay_loadable_across_repeated_upgrades_and_rollbacks(cluster: Cluster, seed: int) -> None:
    print(f"SEED={seed}")
    random = Random(seed)
    with ExitStack() as running:
        trial = Trial(cluster, seed, running)
        for host in HOSTS:
            trial.start(host, 1)
        trial.operate()
        for _ in range(random.randint(1, 2)):
            trial.prepare(2)
            for host in random.sample(HOSTS, random.randint(1, len(HOSTS))):
                trial.start(host, 2)
                trial.operate()
            trial.go_back()
            trial.set_every_field(1)
            trial.operate()
        trial.prepare(2)
        for host in HOSTS:
            trial.start(host, 2)
            trial.operate()
        trial.delete_keys_unknown_to(2)
        trial.set_every_field(2)
        trial.start(random.choice(HOSTS), 2)
