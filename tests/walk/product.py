"""A product that makes every call that a worker offers. Each use names its calls, and their rule in the model.

A use gets a product and a name that no other use gets. If it keeps something that a call has returned, such as an id,
it is a generator. It yields before it passes that on, and may then be resumed in another cluster. A revision or a
position is a plain number, so the product keeps the cluster's id with it, as the manual says.
"""

import threading
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any, NamedTuple

from raftcluster import Envelope, Mail, RaftclusterError, Verdict, Worker, once
from raftcluster.mail.greylist.machine.clients import ClientRecord, client_key
from tests.walk.application import DelayedJobs, Jobs, Reputation, Routes, Settings
from tests.walk.model import Model, Rule, SilentFailure

HOUR = 3600.0
"""Longer than any walk."""
STREAM_SECONDS = 20.0
CLIENT = "192.0.2.1"
RECIPIENT = "ben@example.org"
TRIPLET_DOMAIN = "@example.net"
NOTIFICATION_PREFIX = "walk "


class Product:
    """The product on one host."""

    def __init__(self, path: Path, model: Model) -> None:
        self.worker = worker = Worker(path)
        self.model = model
        self.folder = path.parent
        self.config, self.notifications = worker.config, worker.notifications
        self.greylist, self.quarantine = worker.greylist, worker.quarantine
        self.jobs, self.delayed_jobs = Jobs(worker), DelayedJobs(worker)
        self.reputation, self.routes = Reputation(worker), Routes(worker)

    def cluster(self) -> str | None:
        """Return the id of the host's cluster, or None if the node is down."""
        with suppress(RaftclusterError):
            return str(self.worker.about()["cluster_id"])
        return None

    def membership(self) -> str | None:
        """Like `cluster`, but the result also differs if the host has left that cluster and joined it again."""
        with suppress(RaftclusterError):
            return "{id} in {cluster_id}".format_map(self.worker.about())
        return None

    def is_in(self, cluster: str | None) -> bool:
        return cluster is not None and self.cluster() == cluster


class Use(NamedTuple):
    rule: Rule
    calls: tuple[str, ...]
    run: Callable[[Product, str], Any]
    weight: int = 1

    def __str__(self) -> str:
        return self.calls[0] if self.run.__name__ == "<lambda>" else self.run.__name__


USES: list[Use] = []


def use[F: Callable[[Product, str], Any]](rule: Rule, *calls: str, weight: int = 1) -> Callable[[F], F]:
    def register(run: F) -> F:
        USES.append(Use(rule, calls, run, weight))
        return run

    return register


def first[T](stream: Iterator[T]) -> T:
    """Return the next item of a stream, which must already be on its way."""
    timer = threading.Timer(STREAM_SECONDS, stream.close)  # type: ignore[attr-defined]
    timer.start()
    try:
        for item in stream:
            return item
    finally:
        timer.cancel()
    raise SilentFailure("the stream has not delivered the item", subject="stream")


def envelope() -> Envelope:
    made = Envelope("anna@example.net")
    made.rcpt(RECIPIENT)
    return made


# ---- Calls that need no name, and add nothing to the host's work and records

_READS: dict[str, Callable[[Product], object]] = {
    "config.effective": lambda p: p.config.effective("gateway/per_hour"),
    "config.entry": lambda p: p.config.entry("gateway/per_hour", consistency="linearizable"),
    "config.get": lambda p: p.config.get("gateway/per_hour"),
    "config.history": lambda p: p.config.history("gateway/per_hour"),
    "config.keys": lambda p: p.config.keys("gateway/"),
    "config.local.get": lambda p: p.config.local.get("local/absent"),
    "config.local.keys": lambda p: p.config.local.keys(),
    "config.log": lambda p: p.config.log(limit=3),
    "config.reports": lambda p: p.config.reports(),
    "config.revision_at": lambda p: p.config.revision_at(time.time()),
    "config.schemas": lambda p: p.config.schemas(),
    "config.values": lambda p: p.config.load("gateway", Settings),
    "config.verify": lambda p: p.config.verify(),
    "greylist.exemptions": lambda p: p.greylist.exemptions(),
    "greylist.explain": lambda p: p.greylist.explain(CLIENT, "anna@example.com", RECIPIENT),
    "greylist.lists.changes": lambda p: p.greylist.lists.changes(limit=3),
    "greylist.lists.files": lambda p: p.greylist.lists.files(),
    "greylist.lists.revision": lambda p: p.greylist.lists.revision(),
    "greylist.lists.show": lambda p: p.greylist.lists.show(limit=3),
    "greylist.lists.test": lambda p: p.greylist.lists.test(CLIENT, "anna@example.com", RECIPIENT),
    "greylist.records.acts": lambda p: p.worker.call("greylist.records.acts", limit=3),
    "greylist.records.show": lambda p: p.greylist.records.show(limit=3),
    "greylist.settings": lambda p: p.greylist.settings(),
    "greylist.settings_history": lambda p: p.greylist.settings_history(3),
    "greylist.settings_revision": lambda p: p.greylist.settings_revision(),
    "greylist.stats": lambda p: p.greylist.stats(),
    "lease.list": lambda p: p.worker.lease.list(),
    "notifications.last": lambda p: p.notifications.last(),
    "notifications.list": lambda p: p.notifications.list(),
    "objects.read": lambda p: len(p.jobs),
    "quarantine.list": lambda p: p.quarantine.list(limit=3),
    "quarantine.new_id": lambda p: p.quarantine.new_id(),
    "quarantine.search": lambda p: p.quarantine.search(limit=3),
    "quarantine.select": lambda p: p.quarantine.select(sender="nobody@example.net"),
    "quarantine.settings": lambda p: p.quarantine.settings(),
    "quarantine.settings_after": lambda p: p.quarantine.settings_after({"messages": 5000}),
    "quarantine.usage": lambda p: p.quarantine.usage(),
    "query": lambda p: p.worker.query("lease", lambda tables, now: now),
    "status": lambda p: p.worker.status(),
    "status.metrics": lambda p: p.worker.call("status.metrics"),
}
_CHANGES: dict[str, Callable[[Product, str], object]] = {
    "config.schema": lambda p, name: p.config.register("gateway", Settings),
    "config.transact": lambda p, name: p.config.transact([], [("set", "gateway/per_hour", len(name))]),
    "greylist.configure": lambda p, name: p.greylist.configure({"delay": 300 + len(name)}),
    "greylist.correspondents.add": lambda p, name: p.greylist.correspondents.add([(RECIPIENT, f"{name}@example.com")]),
    "greylist.count_undecided": lambda p, name: p.worker.call("greylist.count_undecided", counts=[], since=time.time()),
    "greylist.lists.add_all": lambda p, name: p.greylist.lists.add_all(
        [{"effect": "allow", "kind": "sender", "pattern": f"{name}@example.com"}]
    ),
    "maillog.count_dropped": lambda p, name: p.worker.call("maillog.count_dropped", counts=[[1]], since=time.time()),
    "maillog.write": lambda p, name: p.worker.maillog.write("virus", "reject", reason=name),
    "quarantine.configure": lambda p, name: p.quarantine.configure({"messages": 5000 + len(name)}),
}
_REFUSED: dict[str, Callable[[Product], object]] = {
    "greylist.renew_exemptions": lambda p: p.greylist.renew_exemptions(),  # The hosts have no name server.
    "quarantine.capture": lambda p: p.quarantine.capture(envelope(), digest=bytes(32), size=1, reference="elsewhere"),
}
for _rule, _calls in ((Rule.READS, _READS), (Rule.REFUSED, _REFUSED)):
    USES += [Use(_rule, (call,), lambda p, name, run=run: run(p)) for call, run in _calls.items()]  # type: ignore[misc]
USES += [Use(Rule.CHANGES, (call,), run) for call, run in _CHANGES.items()]


@use(Rule.READS, "leaders.watch")
def watch_the_leader(p: Product, name: str) -> None:
    with p.worker.leaders.watch() as leaders:
        first(leaders)


# ---- Jobs, rows and leases


@use(Rule.CHANGES, "propose", weight=12)
def put_a_job(p: Product, name: str) -> None:
    with p.model.adding("job", name):
        p.jobs.schedule(name, max_attempts=1)


@use(Rule.CHANGES, "propose", weight=3)
def delay_a_job(p: Product, name: str) -> None:
    with p.model.adding("delayed job", name):
        p.delayed_jobs.schedule(name, delay=HOUR)


@use(Rule.NAMES, "propose", weight=3)
def repeat_a_request(p: Product, name: str) -> Iterator[None]:
    with p.model.adding("job", name), once(name):
        p.jobs.schedule(name, max_attempts=1)
    yield
    with once(name):
        p.jobs.schedule(name, max_attempts=1)


@use(Rule.REMOVES, "propose", weight=4)
def finish_a_job(p: Product, name: str) -> Iterator[None]:
    if delivery := p.jobs.get(wait=0, lifetime=HOUR):
        yield
        p.model.begin_removal("job", delivery.item)
        if p.jobs.acknowledge(delivery.id):
            p.model.note_removal("job", delivery.item)


@use(Rule.NAMES, "propose", weight=2)
def fail_a_job(p: Product, name: str) -> Iterator[None]:
    """The reason names the job, so the end of the walk sees whether the right one has failed."""
    if delivery := p.jobs.take(HOUR):
        yield
        if p.jobs.fail(delivery.id, delivery.attempt, f"{delivery.item} has failed"):
            p.model.note_dead_letter(delivery.item)


@use(Rule.READS, "changes.watch", "has_result")
def wait_for_a_job(p: Product, name: str) -> None:
    with once(name):
        delivery = p.delayed_jobs.get(wait=0.1)
    p.model.expect(delivery is None, f"{delivery} has lost its delay")


@use(Rule.CHANGES, "propose", weight=10)
def count_a_mail(p: Product, name: str) -> None:
    with p.model.adding("row", name):
        p.reputation.count(name)


@use(Rule.NAMES, "objects.watch")
def watch_a_table(p: Product, name: str) -> Iterator[None]:
    with p.routes.table.watch() as changes:
        yield
        p.routes[name] = 1
        while first(changes).key != name:
            pass


@use(Rule.NAMES, "propose", weight=3)
def hold_a_lease(p: Product, name: str) -> Iterator[None]:
    """All hosts ask for the same lease, so a token from another cluster could release it."""
    cluster = p.cluster()
    lease = p.worker.lease("scan", seconds=HOUR)
    if lease.acquire():
        yield
        if not lease.release() and p.is_in(cluster):
            raise SilentFailure("the lease was lost, although the cluster is the same", subject="scan")


# ---- Notifications


def publish(p: Product, name: str) -> int:
    with p.model.adding("notification", name):
        return p.notifications.publish("info", NOTIFICATION_PREFIX + name)


use(Rule.CHANGES, "notifications.publish", weight=4)(publish)


@use(Rule.NAMES, "notifications.acknowledge", weight=3)
def acknowledge_a_notification(p: Product, name: str) -> Iterator[None]:
    """The author names the notification, so the end of the walk sees whether the right one was acknowledged."""
    cluster = p.cluster()
    position = publish(p, name)
    yield
    p.model.begin_removal("notification", name)  # It no longer waits for anyone, so a join need not bring it along.
    if p.is_in(cluster):
        p.notifications.acknowledge(position, author=name)


@use(Rule.NAMES, "notifications.advance", "notifications.seek", "notifications.cursor", "notifications.forget")
def store_a_position(p: Product, name: str) -> Iterator[None]:
    cluster = p.cluster()
    position = publish(p, name)
    yield
    for move in (p.notifications.advance, p.notifications.seek):
        if not p.is_in(cluster):
            break
        move(name, position)
        if stored := p.notifications.cursor(name):
            texts = {each.position: each.text for each in p.notifications.list(acknowledged=True)}
            is_right = texts.get(stored) == NOTIFICATION_PREFIX + name or not p.is_in(cluster)
            p.model.expect(is_right, f"the position of {name} has moved a consumer to {texts.get(stored, stored)}")
    p.notifications.forget(name)


@use(Rule.NAMES, "notifications.follow")
def subscribe(p: Product, name: str) -> Iterator[None]:
    cluster = p.cluster()
    since = p.notifications.last()
    yield
    with p.notifications.subscribe(since=since if p.is_in(cluster) else 0) as stream:
        publish(p, name)
        first(stream)


# ---- The configuration


@use(Rule.CHANGES, "config.set", weight=4)
def change_a_setting(p: Product, name: str) -> None:
    cluster = p.cluster()
    revision = p.config.set("walk/last", name)
    if cluster and p.is_in(cluster):
        p.model.note_revision(cluster, revision)


@use(Rule.NAMES, "config.at", "config.diff", "config.rollback", weight=2)
def roll_back(p: Product, name: str) -> Iterator[None]:
    key = f"walk/{name}"
    cluster = p.cluster()
    revision = p.config.set(key, "old")
    yield
    p.config.set(key, "new")
    p.config.at(revision, key)
    p.config.diff(revision, prefix=key)
    if p.is_in(cluster):
        p.config.rollback(revision, key)
    is_kept = p.config.get(key, consistency="linearizable") is not None
    p.model.expect(is_kept or not p.is_in(cluster), f"a revision of another cluster has deleted {key}")


@use(Rule.REMOVES, "config.delete")
def delete_a_setting(p: Product, name: str) -> Iterator[None]:
    revision = p.config.set(f"walk/{name}", 1)
    yield
    p.config.delete(f"walk/{name}", expect_revision=revision)


@use(Rule.NAMES, "config.revision", "config.watch")
def watch_a_setting(p: Product, name: str) -> Iterator[None]:
    cluster = p.cluster()
    since = p.config.revision()
    yield
    with p.config.watch("walk/watched", since if p.is_in(cluster) else p.config.revision()) as changes:
        p.config.set("walk/watched", name)
        first(changes)


@use(Rule.CHANGES, "config.updates", "config.problem")
def apply_settings(p: Product, name: str) -> None:
    is_called = threading.Event()
    with p.config.apply("gateway/", lambda *_: is_called.set()):
        if not is_called.wait(STREAM_SECONDS):
            raise SilentFailure("the function was not called", subject="config.apply")


@use(Rule.REMOVES, "config.unregister")
def unregister_a_type(p: Product, name: str) -> Iterator[None]:
    p.config.register(name, Settings)
    yield
    p.config.unregister(name)


@use(Rule.CHANGES, "config.local.set", "config.local.delete")
def keep_a_local_setting(p: Product, name: str) -> Iterator[None]:
    """Local settings belong to the host, so no step may lose one."""
    p.config.local.set(f"local/{name}", 1)
    yield
    p.config.local.delete(f"local/{name}")


# ---- The greylist


def check_decided(verdict: Verdict) -> None:
    if verdict.degraded:
        raise SilentFailure(f"the cluster has not decided: {verdict}", subject="greylist")


@use(Rule.CHANGES, "check", weight=8)
def check_a_mail(p: Product, name: str) -> None:
    with p.model.adding("triplet", name):
        check_decided(p.greylist.check(client=CLIENT, sender=name + TRIPLET_DOMAIN, recipient=RECIPIENT))


@use(Rule.CHANGES, "greylist.check_many")
def check_a_batch(p: Product, name: str) -> None:
    with p.model.adding("triplet", name):
        (verdict,) = p.greylist.check_many([Mail(client=CLIENT, sender=name + TRIPLET_DOMAIN, recipient=RECIPIENT)])
        check_decided(verdict)


@use(Rule.REMOVES, "greylist.records.forget")
def forget_a_triplet(p: Product, name: str) -> None:
    """Other clusters may have the record too, so the model does not count it."""
    p.greylist.check(client=CLIENT, sender=f"{name}@example.com", recipient=RECIPIENT)
    p.greylist.records.forget(client=CLIENT, sender=f"{name}@example.com", recipient=RECIPIENT)


@use(Rule.CHANGES, "greylist.records.header", "greylist.records.page", "greylist.records.put")
def export_and_load_records(p: Product, name: str) -> None:
    file = p.folder / f"{name}.jsonl"
    file.write_text("".join(p.greylist.records.export()))
    p.greylist.records.load(file)


@use(Rule.CHANGES, "greylist.records.put_clients")
def load_clients(p: Product, name: str) -> None:
    """Only the importers make this call."""
    network, now = b"198.51.100.0/24", int(time.time() * 1000)
    record = ClientRecord(now, now + 60_000, now, 0, 1, 0, network)
    p.worker.call("greylist.records.put_clients", rows=[[client_key(network), record.pack()]])


@use(Rule.REMOVES, "greylist.lists.add", "greylist.lists.remove")
def remove_a_list_entry(p: Product, name: str) -> Iterator[None]:
    p.greylist.lists.add("allow", "sender", f"{name}@example.com")
    yield
    p.greylist.lists.remove("allow", "sender", f"{name}@example.com")


@use(Rule.CHANGES, "greylist.lists.put_part", "greylist.lists.put_file", "greylist.lists.part")
def load_a_list(p: Product, name: str) -> None:
    file = p.folder / f"{name}.clients"
    for network in ("198.51.100.0/24", "203.0.113.0/24"):
        file.write_text(f"{network}\n")
        p.greylist.lists.load(file)


# ---- Held mail


def hold(p: Product, name: str, lines: int = 1) -> str:
    with p.model.adding("message", name):
        return p.quarantine.hold(envelope(), f"Subject: {name}\r\n\r\n".encode() + (b"x" * 898 + b"\r\n") * lines)


use(Rule.CHANGES, "quarantine.hold", weight=3)(hold)


@use(Rule.CHANGES, "quarantine.upload")
def hold_a_large_message(p: Product, name: str) -> None:
    hold(p, name, lines=300)


@use(Rule.NAMES, "quarantine.show", "quarantine.describe", "quarantine.headers", "quarantine.is_malware")
def read_a_message(p: Product, name: str) -> Iterator[None]:
    message = hold(p, name)
    yield
    for read in (p.quarantine.show, p.quarantine.describe, p.quarantine.is_malware):
        read(message)
    p.model.expect(("Subject", name) in map(tuple, p.quarantine.headers(message)), f"the id of {name} names another")


@use(Rule.NAMES, "quarantine.release")
def release_a_message(p: Product, name: str) -> Iterator[None]:
    message = hold(p, name)
    yield
    p.quarantine.release(message, 1)


@use(Rule.NAMES, "quarantine.release_many")
def release_a_batch(p: Product, name: str) -> Iterator[None]:
    message = hold(p, name)
    yield
    p.quarantine.release_many([message])


@use(Rule.REMOVES, "quarantine.discard")
def discard_a_message(p: Product, name: str) -> Iterator[None]:
    message = hold(p, name)
    yield
    p.model.begin_removal("message", name)
    if p.quarantine.discard(message):
        p.model.note_removal("message", name)


@use(Rule.REMOVES, "quarantine.discard_many")
def discard_a_batch(p: Product, name: str) -> Iterator[None]:
    message = hold(p, name)
    yield
    p.model.begin_removal("message", name)
    if p.quarantine.discard_many([message]).messages:
        p.model.note_removal("message", name)
