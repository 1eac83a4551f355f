"""A generated product whose next release changes the items of a dict and a queue, with callers and a checker."""

import asyncio
import itertools
import types
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import make_dataclass
from queue import SimpleQueue
from random import Random
from typing import Annotated, Any, NamedTuple

from raftcluster import Migration, Node, OutcomeUnknown, RaftclusterError, Unavailable, Worker, once
from raftcluster.errors import Incomplete, TryAgain
from raftcluster.objects import Dict, Queue, StoredAs
from tests.support.helpers import PATIENCE_SECONDS

CHANGES = ("add", "drop", "rename", "retype", "new unit", "new default", "new docstring")
DAY = 86_400.0


class Release(NamedTuple):
    """The classes of one release of the product."""

    item: Any
    rows: Any
    jobs: Any


class Caller(NamedTuple):
    """The handles for one call."""

    release: int
    rows: Any
    jobs: Any
    random: Random
    was_served: bool
    """Whether the release was `ClassScenario.served_release` when the call began."""


class ClassScenario:
    """Two releases of the classes, and the outcomes that their callers observed.

    Each item has a number of its own, from which all its fields follow. Release 2 begins as a careless draft, which
    declares only what no node can notice. `apply_remedy` adds what the refusals ask for.
    """

    def __init__(self, random: Random) -> None:
        self.changes = random.sample(CHANGES, random.randint(1, 3))
        self.counts: Counter[str] = Counter()
        self.served_release: int | None = 1
        """No call of this release may be refused. It is None while the switch may come at any moment."""
        self._new_type: type = random.choice([str, float])
        self._declared = {"version", "upgrade"} if "new unit" in self.changes else set()
        self._releases = {1: _define(self._item_class(1))}
        self._define_next_release()
        self._numbers = itertools.count(1)
        self._writers: dict[int, int] = {}
        """The release that has made each item, by the item's number."""
        self._stored: set[int] = set()
        self._absent: set[int] = set()
        """The writes of these items were refused, or their removal was acknowledged."""
        self._queued: dict[int, int] = {}
        """The number of each item in the queue, by its id."""
        self._repeatable: list[int] = []
        """These items were stored in `once`."""

    def __repr__(self) -> str:
        return f"ClassScenario({self.changes}, declared={sorted(self._declared)}, {dict(self.counts)})"

    # ---- the product's releases

    def machines(self, release: int) -> list[Any]:
        """Return the state machines of a release. Release 3 is release 2 without the old classes."""
        old = self._releases[1]
        new = self._releases[min(release, 2)]
        if release == 2 and "version" in self._declared:
            return [Migration(old=old.rows(), new=new.rows()), Migration(old=old.jobs(), new=new.jobs())]
        return [new.rows(), new.jobs()]

    def has_switched(self, node: Node) -> bool:
        return all(node.schemas()[machine.name] == machine.schema for machine in self.machines(3))

    def apply_remedy(self, refusal: RaftclusterError) -> None:
        """Change release 2 as the remedy of a refused start says."""
        ways = {
            "version": "raise version= and use a Migration",
            "upgrade": "upgrade={1: function}",
            "stored name": 'StoredAs("old_name")',
            "dropped": 'dropped=["items.dropped"]',
        }
        advised = {way for way, words in ways.items() if words in refusal.remedy} - self._declared
        assert advised, f"{self}: there is no way forward from: {refusal}"
        self._declared |= advised
        self._define_next_release()

    def _define_next_release(self) -> None:
        item = self._item_class(2)

        def upgrade(old: Any) -> Any:
            fields = dict(vars(old))
            fields.pop("dropped", None)
            if "rename" in self.changes:
                fields["new_name"] = fields.pop("old_name")
            if "retype" in self.changes:
                fields["retyped"] = self._new_type(old.retyped)
            if "new unit" in self.changes:
                fields["size"] = old.size * 1024
            return item(**fields)

        upgrade.__annotations__ = {"old": self._releases[1].item}
        keywords = {"version": 2, "upgrade": {1: upgrade}, "dropped": ["items.dropped"]}
        self._releases[2] = _define(item, **{name: keywords[name] for name in keywords.keys() & self._declared})

    def _item_class(self, release: int) -> type:
        fields: list[Any] = []
        for name, default in self._fields(release, 0).items():
            annotation: Any = type(default)
            if name == "new_name" and "stored name" in self._declared:
                annotation = Annotated[int, StoredAs("old_name")]
            fields.append((name, annotation, release if name == "defaulted" else default))
        doc = f"An item of release {release}." if "new docstring" in self.changes else "An item."
        return make_dataclass("Item", fields, namespace={"__doc__": doc})

    def _fields(self, release: int, number: int) -> dict[str, Any]:
        """Return the fields with which a release writes the item of this number."""
        often_default = number % 2
        old_and_new: dict[str, tuple[dict[str, Any], dict[str, Any]]] = {
            "add": ({}, {"added": often_default}),
            "drop": ({"dropped": often_default}, {}),
            "rename": ({"old_name": number}, {"new_name": number}),
            "retype": ({"retyped": number}, {"retyped": self._new_type(number)}),
            "new unit": ({"size": number}, {"size": number * 1024}),
            "new default": ({"defaulted": number % 3}, {"defaulted": number % 3}),
            "new docstring": ({}, {}),
        }
        fields = {"number": number}
        for change in self.changes:
            fields.update(old_and_new[change][release - 1])
        return fields

    # ---- the callers

    def work(self, host: Node | Worker, release: int, random: Random) -> None:
        """Make one call of a caller, or a few that belong together. Any thread may call this."""
        classes = self._releases[release]
        caller = Caller(release, classes.rows(host), classes.jobs(host), random, release == self.served_release)
        steps: list[Callable[[Caller], None]] = [self._set, self._update, self._submit, self._batch, self._pop]
        steps += [self._put, self._take, self._store_once, self._repeat, self._delete]
        with suppress(Unavailable, OutcomeUnknown):
            random.choice(steps)(caller)

    def _new_item(self, caller: Caller) -> Any:
        number = next(self._numbers)
        self._writers[number] = caller.release
        return self._item(caller, number)

    def _item(self, caller: Caller, number: int) -> Any:
        return self._releases[caller.release].item(**self._fields(caller.release, number))

    @contextmanager
    def _calling(self, caller: Caller, *written: Any) -> Iterator[None]:
        """Note the outcome of the call in the block, which stores the items `written` in the dict."""
        numbers = [item.number for item in written]
        try:
            yield
        except TryAgain as error:
            must_be_served = caller.was_served and caller.release == self.served_release
            if error.code != "not-enabled" or must_be_served or "version" not in self._declared:
                raise AssertionError(f"the call was refused: {error}") from error  # `work` ignores an `Unavailable`.
            self._absent.update(numbers)
            self.counts["refused"] += 1
        else:
            self._stored.update(numbers)
            self.counts[f"acknowledged {caller.release}"] += 1

    def _set(self, caller: Caller) -> None:
        item = self._new_item(caller)
        with self._calling(caller, item):
            caller.rows.set(item.number, item)

    def _update(self, caller: Caller) -> None:
        items = [self._new_item(caller) for _ in range(2)]
        with self._calling(caller, *items):
            asyncio.run(caller.rows.aupdate({item.number: item for item in items}))

    def _submit(self, caller: Caller) -> None:
        items = [self._new_item(caller) for _ in range(3)]
        answers: SimpleQueue[Any] = SimpleQueue()
        for item in items:
            caller.rows.set.submit(lambda _, error, item=item: answers.put((item, error)), item.number, item)
        for _ in items:
            item, error = answers.get(timeout=2 * PATIENCE_SECONDS)
            with self._calling(caller, item):
                if error is not None:
                    raise error

    def _batch(self, caller: Caller) -> None:
        items = [self._new_item(caller) for _ in range(2)]
        batch = caller.rows.setdefault.batch()
        for item in items:
            batch.add(item.number, item)
        with suppress(Incomplete):
            batch.call()
        for item, outcome in zip(items, batch.outcomes, strict=True):
            with self._calling(caller, item):
                if isinstance(outcome, RaftclusterError):
                    raise outcome
                self._verify(outcome, item.number, caller.release)

    def _pop(self, caller: Caller) -> None:
        item = self._new_item(caller)
        with self._calling(caller):
            caller.rows.set(item.number, item)
            self._verify(caller.rows.pop(item.number), item.number, caller.release)
            self._absent.add(item.number)

    def _put(self, caller: Caller) -> None:
        item = self._new_item(caller)
        with self._calling(caller):
            self._queued[caller.jobs.put(item)] = item.number

    def _take(self, caller: Caller) -> None:
        with self._calling(caller):
            if delivery := caller.jobs.take(lifetime=DAY):
                self._verify(delivery.item, delivery.item.number, caller.release)

    def _store_once(self, caller: Caller) -> None:
        item = self._new_item(caller)
        with self._calling(caller, item), once(f"item {item.number}"):
            self._verify(caller.rows.setdefault(item.number, item), item.number, caller.release)
            self._repeatable.append(item.number)

    def _repeat(self, caller: Caller) -> None:
        """Repeat what a caller of either release has done. It was applied, so it must never be called refused."""
        if not self._repeatable:
            return
        number = caller.random.choice(self._repeatable)
        try:
            with once(f"item {number}"):
                self._verify(caller.rows.setdefault(number, self._item(caller, number)), number, caller.release)
        except OutcomeUnknown as error:
            if error.subject == "result" and self._writers[number] == caller.release:
                raise AssertionError(f"{self}: release {caller.release} is denied its own result") from error

    def _delete(self, caller: Caller) -> None:
        """Call a command without items, which must work for both releases at all times."""
        assert caller.rows.delete(0) is False

    # ---- verification

    def _verify(self, item: Any, number: int, reader: int) -> None:
        """Assert that the release `reader` has got the item with this number as it was meant."""
        writer = self._writers[number]
        assert item is not None, f"{self}: item {number} of release {writer} is lost"
        expected = self._fields(reader, number)
        if "added" in expected and writer == 1:
            expected["added"] = 0
        if "dropped" in expected:
            expected["dropped"] = item.dropped  # The product has given this field up.
        assert vars(item) == expected, f"{self}: release {reader} reads {item} from release {writer}, not {expected}"

    def finish(self, hosts: Sequence[Node | Worker]) -> None:
        """Verify all items. All hosts have switched, and the callers have stopped."""
        classes = self._releases[2]
        for host in hosts:
            rows = dict(classes.rows(host).items())
            for number in self._stored | rows.keys():
                self._verify(rows.get(number), number, reader=2)
            assert self._absent.isdisjoint(rows), f"{self}: refused or removed items are stored"
        jobs = classes.jobs(hosts[0], consistency="local")
        for job_id, number in self._queued.items():
            self._verify(jobs.find(job_id), number, reader=2)


def _define(item: Any, **keywords: Any) -> Release:
    rows = types.new_class("Rows", (Dict[int, item],), {"name": "rows", **keywords})
    jobs = types.new_class("Jobs", (Queue[item],), {"name": "jobs", **keywords})
    return Release(item, rows, jobs)
