"""However hosts leave and join, each count is merged once, and no job is lost or queued twice."""

import copy
from dataclasses import dataclass
from functools import partial
from itertools import count

import pytest
from hypothesis import given
from hypothesis import strategies as st

from raftcluster.errors import Rejected
from raftcluster.objects import Counter, Queue, Replicated, Table, merged_tables, merges
from raftcluster.objects.queue import erase_items
from raftcluster.objects.row_format import FACTS
from tests.objects.hosts import ObjectHost, reopened


class Mails(Counter, name="mails"):
    @merges(Counter.table)
    def merge_mails(self, sender: str, mails: int, known: int | None) -> None:
        self.add(mails - (known or 0), sender)


class Jobs(Queue[int], name="jobs"): ...


SENDERS = ["ann", "bob"]
_numbers = count(1)


@dataclass
class Site:
    """A cluster, and the model of what it should have."""

    host: ObjectHost
    id: str
    mails: set[tuple[str, int]]
    """The sender and the number of each mail that was counted here, or in a cluster whose rows have come here."""
    jobs: set[int]

    @classmethod
    def new(cls) -> Site:
        return cls(ObjectHost(Mails, Jobs), str(next(_numbers)), set(), set())

    def leave(self, *, keeps_jobs: bool) -> Site:
        """Return the cluster of a host that leaves this one now."""
        left = Site.new()
        left.host.tables = copy.deepcopy(self.host.tables)
        for kind in (Mails, Jobs):
            for table in kind._definition.merged_tables():
                tables = left.host.tables[kind.name]
                merged_tables.end_cluster(table, tables, self.host.now, self.id, (1, self.host.index))
        if not keeps_jobs:
            erase_items(Jobs(), left.host.tables[Jobs.name], self.host.now)
        left.mails, left.jobs = set(self.mails), set(self.jobs if keeps_jobs else ())
        return left

    def merge(self, other: Site) -> None:
        for kind in (Mails, Jobs):
            tables, definition = other.host.tables[kind.name], kind._definition
            (table,) = definition.merged_tables()

            def details(table, tables, definition, key):
                return definition.read([table.details, {"key": table.stored.from_key(key)}], tables, other.host.now)

            read_details = partial(details, table, tables, definition)
            rows = [*merged_tables.outgoing(table, tables, other.host.now, other.id, read_details)]
            for row in [*rows[:-1], *rows, *rows]:  # A crash before the last command, and one after it.
                self.host.propose(kind.name, [merged_tables.MERGE, [table.command, self.id, *row]])

    def queued(self) -> list[int]:
        return sorted(Jobs(self.host)._items.values())


ACTIONS = ["count", "count", "put", "finish", "cut off", "removed", "dismantle", "join", "join"]


@given(st.lists(st.tuples(st.sampled_from(ACTIONS), st.integers(0, 5), st.integers(0, 5)), min_size=20, max_size=50))
def test_hosts_regroup_at_random(steps):
    sites, finished = [Site.new(), Site.new()], set()
    for action, first, second in steps:
        site, other = sites[first % len(sites)], sites[second % len(sites)]
        if action == "count":
            Mails(site.host).add(1, SENDERS[second % 2])
            site.mails.add((SENDERS[second % 2], next(_numbers)))
        elif action == "put":
            Jobs(site.host).put(job := next(_numbers))
            site.jobs.add(job)
        elif action == "finish" and (delivery := Jobs(site.host).take()):
            Jobs(site.host).acknowledge(delivery.id)
            site.jobs.remove(delivery.item)
            finished.add(delivery.item)
        elif action in ("cut off", "removed"):
            sites.append(site.leave(keeps_jobs=action == "cut off"))
        elif action == "dismantle":
            sites = [each for each in sites if each is not site]
            sites += [site.leave(keeps_jobs=True), site.leave(keeps_jobs=False)]
        elif action == "join" and site is not other:
            sites = [each for each in sites if each is not other]
            site.merge(other)
            site.mails |= other.mails
            # A job that one host has finished may still wait in the copy of a host that was cut off.
            site.jobs |= (other.jobs - finished) | (other.jobs & {*site.queued()})
        assert site.queued() == sorted(site.jobs)
        for sender in SENDERS:
            assert Mails(site.host).get(sender) == sum(each == sender for each, _ in site.mails)


def test_job_that_was_finished_before_a_dismantling_does_not_return_with_an_absent_host():
    site = Site.new()
    number = Jobs(site.host).put(7)
    absent = site.leave(keeps_jobs=True)
    Jobs(site.host).acknowledge(number)
    keeper = site.leave(keeps_jobs=True)
    keeper.merge(absent)
    assert keeper.queued() == []


def test_dropped_table_leaves_no_earlier_values_behind():
    class Later(Replicated, name="mails", version=2, dropped=["table"]): ...

    site = Site.new()
    Mails(site.host).add(1, "ann@example.org")
    left = site.leave(keeps_jobs=True).host
    assert b"ann@example.org" in repr(left.stored("mails", FACTS)).encode()
    later = reopened(left, Later)
    for _ in range(5):
        later.sweep()
    assert b"ann@example.org" not in later.tables["mails"].image()


def test_command_with_other_parameters_is_refused():
    with pytest.raises(Rejected, match="not the parameters of a command that merges rows"):

        class Wrong(Replicated, name="wrong"):
            rows = Table(int)

            @merges(rows)
            def merge(self, key: str, value: int) -> None: ...


def test_table_of_another_class_is_refused():
    with pytest.raises(Rejected, match="takes tables of this class"):

        class Wrong(Replicated, name="wrong"):
            @merges(Counter.table)
            def merge(self, key: str, value: int, known: int | None) -> None: ...
