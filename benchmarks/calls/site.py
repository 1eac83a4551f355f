"""A cluster of three nodes with data of every kind, from which the cases draw their arguments."""

import asyncio
import inspect
import time
from collections import defaultdict
from collections.abc import Awaitable, Callable, Iterable, Iterator
from contextlib import ExitStack, contextmanager
from operator import attrgetter
from pathlib import Path
from random import Random
from string import ascii_lowercase
from typing import Any, Final

import msgspec

import raftcluster
from benchmarks.calls.application import APP, MACHINES, OBJECTS
from benchmarks.support.creation import free_address
from raftcluster import Client, Envelope, Mail, Service, ServiceProcess
from raftcluster.errors import Unavailable
from tests.library.generated_calls import is_closed_to_workers

TRIPLETS: Final = 20_000
IMPORTED_ENTRIES: Final = 5_900
LIST_ENTRIES: Final = 100
CONFIG_KEYS: Final = 500
OBJECT_ROWS: Final = 1_000
NOTIFICATIONS: Final = 200
HELD_MESSAGES: Final = 200
FILES: Final = 5
"""The amounts of a usual site. Each triplet also leaves an entry in the mail log."""
BATCH: Final = 500
SECONDS: Final = 60.0
FIRST: Final = "mx1"
OTHERS: Final = ("mx2", "mx3")


class Limits(msgspec.Struct):
    """A type of settings."""

    per_hour: int = 100


class Site:
    """The cluster, its data, and the handle that is being timed."""

    def __init__(self, folder: Path, scale: int, seed: int, release: str) -> None:
        """`release` is the address of the SMTP server that takes released mail."""
        self.folder = folder
        self.directory = folder / FIRST
        self.scale = scale
        self.random = Random(f"{seed} {scale}")
        self.handle: Any = None
        """The first node, or a worker of it."""
        self.admin: Any = None
        """A handle that may make every call."""
        self.keys: list[str] = []
        self.rows: list[str] = []
        self.mails: list[Mail] = []
        self.held: list[str] = []
        self.files: list[str] = []
        self._spares: defaultdict[object, list[Any]] = defaultdict(list)
        self._settings: dict[str, Any] = {
            "app": APP,
            "nameservers": "none",
            "quarantine": free_address(),
            "release": release,
            "files": str(folder / f"files-{FIRST}"),
            "ready_seconds": SECONDS,
        }

    @contextmanager
    def formed(self) -> Iterator[None]:
        """Form and fill the cluster. Within the block, all nodes but the first are running."""
        self.folder.mkdir()
        address = free_address()
        raftcluster.init(self.directory, cluster="benchmark", node=FIRST, listen=address)
        with ExitStack() as others:
            with self.running(is_embedded=True):
                for name in OTHERS:
                    token = str(self.admin.members.invite(name, addresses=["127.0.0.1"]))
                    path = self.folder / name
                    raftcluster.join(
                        path, address=address, token=token, node=name, listen=free_address(), machines=MACHINES
                    )
                    files = str(self.folder / f"files-{name}")
                    others.enter_context(ServiceProcess(path, app=APP, nameservers="none", files=files))
                _wait_for(lambda: len(self.admin.status()["voters"]) == 3, "three voters")
                self.admin.members.prefer([FIRST])
                self._fill()
            yield

    @contextmanager
    def running(self, *, is_embedded: bool) -> Iterator[None]:
        """Run the first node as the leader, in this process or in another."""
        with ExitStack() as stack:
            if is_embedded:
                self.handle = self.admin = stack.enter_context(Service(self.directory, **self._settings)).node
            else:
                self.handle = stack.enter_context(ServiceProcess(self.directory, **self._settings)).worker
                self.admin = stack.enter_context(Client(self.directory))
            _wait_for(self._take_the_lead, f"{FIRST} to lead")
            yield

    def _take_the_lead(self) -> bool:
        if self.admin.status()["role"] == "leader":
            return True
        try:
            self.admin.transfer(FIRST)
        except raftcluster.RaftclusterError:
            return False
        return self.admin.status()["role"] == "leader"  # type: ignore[no-any-return]

    def owner(self, path: str) -> Any:
        """Return the object that has the method with this path, such as `config.set` or `Dict.set`."""
        part = path.rpartition(".")[0]
        if part in OBJECTS:
            return OBJECTS[part](self.handle)
        handle = self.admin if is_closed_to_workers(path) else self.handle
        return attrgetter(part)(handle) if part else handle

    def method(self, path: str, prefix: str = "") -> Any:
        """Return the method with this path. With the prefix "a", return its asyncio version, or None."""
        path = path.partition(" ")[0]  # What follows names one of several cases.
        return getattr(self.owner(path), prefix + path.rpartition(".")[2], None)

    # ---- random inputs

    def word(self) -> str:
        """Return a new word. It has no digits, which the greylist would take for a variable part of a sender."""
        return "".join(self.random.choices(ascii_lowercase, k=12))

    def address(self) -> str:
        return f"{self.word()}@{self.word()[:3]}.example"

    def mail(self) -> Mail:
        client = "91.{}.{}.{}".format(*self.random.choices(range(1, 250), k=3))
        return Mail(client=client, sender=self.address(), recipient=f"{self.word()[:2]}@example.org")

    def entry(self) -> dict[str, str]:
        return {"effect": "allow", "kind": "sender", "pattern": self.address()}

    def envelope(self) -> Envelope:
        envelope = Envelope(self.address())
        envelope.rcpt(f"{self.word()[:2]}@example.org")
        return envelope

    def message(self) -> bytes:
        return f"From: {self.address()}\r\nSubject: {self.word()}\r\n\r\n".encode() + b"Hello.\r\n" * 500

    def file(self, lines: Iterable[str]) -> Path:
        """Write a new file, and return its path."""
        path = self.folder / self.word()
        path.write_text("".join(f"{line}\n" for line in lines))
        return path

    def spare[T](self, make: Callable[[Site], list[T]]) -> T:
        """Return something that a call may use up, such as a key to delete. `make` adds many of them at once."""
        spares = self._spares[make]
        if not spares:
            spares += make(self)
        return spares.pop()  # type: ignore[no-any-return]

    # ---- data

    def add_keys(self, count: int = 50) -> list[str]:
        keys = [f"{self.word()[:1]}/{self.word()}" for _ in range(count)]
        for part in _batches(keys):
            self.admin.config.transact([], [("set", key, self.word()) for key in part], deadline=SECONDS)
        return keys

    def add_entries(self, count: int = 50) -> list[dict[str, str]]:
        entries = [self.entry() for _ in range(count)]
        for part in _batches(entries):
            self.admin.greylist.lists.add_all(part, deadline=SECONDS)
        return entries

    def remove_entries(self, entries: list[dict[str, str]]) -> None:
        remove = self.handle.greylist.lists.aremove
        rest = iter(entries)
        concurrently(lambda: remove(**next(rest), deadline=SECONDS), len(entries))

    def add_triplets(self, count: int = 50) -> list[Mail]:
        mails = [self.mail() for _ in range(count)]
        for part in _batches(mails):
            self.handle.greylist.check_many(part, deadline=SECONDS)
        return mails

    def add_notifications(self, count: int = 50) -> list[int]:
        return concurrently(lambda: self.handle.notifications.apublish("info", self.word()), count)

    def add_messages(self, count: int = 30) -> list[str]:
        return concurrently(lambda: self.handle.quarantine.ahold(self.envelope(), self.message()), count)

    def add_files(self, count: int = 5) -> list[str]:
        names = [f"{self.word()}.txt" for _ in range(count)]
        for name in names:
            self.admin.files.put(name, "".join(f"{self.address()} OK\n" for _ in range(100)))
        return names

    def add_rows(self, count: int = 50) -> list[str]:
        """Add keys to the dict and to the set."""
        keys = [self.word() for _ in range(count)]
        for part in _batches(keys):
            self.method("Dict.update")(dict.fromkeys(part, "text"))
            self.method("Set.update")(part)
        return keys

    def add_jobs(self, count: int = 50) -> list[int]:
        return concurrently(lambda: self.method("Queue.put", "a")(self.word()), count)

    def add_deliveries(self, count: int = 50) -> list[Any]:
        self.add_jobs(count)
        return concurrently(lambda: self.method("Queue.take", "a")(3600), count)

    def _fill(self) -> None:
        self.admin.config.register("limits", Limits)
        self.admin.greylist.configure({"correspondents": True})
        self.keys = self.add_keys(CONFIG_KEYS * self.scale)
        self.mails = self.add_triplets(TRIPLETS * self.scale)
        senders = self.file(self.address() for _ in range(IMPORTED_ENTRIES * self.scale))
        self.admin.greylist.lists.load(senders, about="sender", name="senders")
        self.add_entries(LIST_ENTRIES * self.scale)
        self.add_notifications(NOTIFICATIONS * self.scale)
        self.held = self.add_messages(HELD_MESSAGES * self.scale)
        self.files = self.add_files(FILES * self.scale)
        self.rows = self.add_rows(OBJECT_ROWS * self.scale)
        self.add_jobs(OBJECT_ROWS * self.scale)


def concurrently[T](call: Callable[[], Awaitable[T]], count: int) -> list[T]:
    """Make `count` calls from 50 tasks, and return their results."""
    numbers = iter(range(count))
    results: list[T] = []

    async def task() -> None:
        for _ in numbers:
            results.append(await call())

    async def all_tasks() -> None:
        await asyncio.gather(*(task() for _ in range(50)))

    asyncio.run(all_tasks())
    return results


def object_calls() -> list[str]:
    """Return the paths of the ready-made objects' own public methods, without their asyncio versions."""
    found = []
    for label, kind in OBJECTS.items():
        own = [each for each in inspect.getmro(kind) if each.__module__.rpartition(".")[2] != "replicated"]
        names = {name for each in own for name, member in vars(each).items() if name[0] != "_" and _is_method(member)}
        names -= {f"a{name}" for name in names} | {"alen", "acontains"}
        found += [f"{label}.{name}" for name in sorted(names)]
    return found


def _is_method(member: object) -> bool:
    return inspect.isfunction(member) or type(member).__module__ == "raftcluster.objects.methods"


def _batches[T](items: list[T]) -> Iterator[list[T]]:
    return (items[start : start + BATCH] for start in range(0, len(items), BATCH))


def _wait_for(is_reached: Callable[[], bool], what: str) -> None:
    end = time.monotonic() + SECONDS
    while not is_reached():
        if time.monotonic() > end:
            raise Unavailable(f"waited {SECONDS:g} s for {what}")
        time.sleep(0.05)
