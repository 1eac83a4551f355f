"""A node asks DNS while the cluster decides. That changes when a query is sent, and nothing else."""

import gc
import weakref
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack
from pathlib import Path
from random import Random
from typing import Any

import dns.rcode
import pytest

from raftcluster import testing
from raftcluster.mail.greylist import limits
from raftcluster.mail.greylist.dns import resolver, service
from raftcluster.mail.greylist.dns.nameservers import Nameservers
from raftcluster.mail.greylist.lists.machine import ListsMachine
from raftcluster.mail.greylist.machine.check import Mail
from raftcluster.mail.greylist.machine.machine import NAME, GreylistMachine
from raftcluster.mail.greylist.machine.settings import Settings, waits_of
from raftcluster.mail.greylist.verdict import Verdict
from tests.support.builders import make_greylist
from tests.support.clusters import Cluster
from tests.support.helpers import eventually
from tests.support.local_host import LocalHost, MemoryRows
from tests.support.name_server import NameServer
from tests.support.parts import backend_of, closing_part

DELAY, WINDOW, LIFE = waits_of(Settings())
DEADLINE = 600
"""So long that a commit can take minutes of cluster time, however slowly the test runs."""
MAIL: dict[str, Any] = {"client": "192.0.2.7", "sender": "a@shop.example", "recipient": "b@example.org"}
POOL = "ip4:192.0.2.0/24 ip4:198.51.100.0/24 -all"


class Site:
    """A greylist with a name server of its own, whose commits a test can draw out."""

    def __init__(self, stack: ExitStack, *, is_up_to_date: bool, **methods: Callable[..., Any]) -> None:
        self.server = stack.enter_context(NameServer())
        self.host = LocalHost([GreylistMachine(), ListsMachine()])
        self.during_commit: Callable[[], object] = lambda: None
        self.logged: list[tuple[Mail, Verdict, str]] = []
        propose = self.host.propose

        def propose_slowly(*arguments: Any, **named: Any) -> Any:
            self.during_commit()
            return propose(*arguments, **named)

        self.host.propose = propose_slowly  # type: ignore[method-assign]
        nameservers = Nameservers.of(self.server.address)
        methods["is_up_to_date"] = lambda: is_up_to_date
        greylist = make_greylist(self.host, MemoryRows(), nameservers=nameservers, **methods)
        self.greylist = stack.enter_context(closing_part(greylist))
        backend_of(greylist)._log = self
        self.lookups = backend_of(greylist).dns.lookups

    def decided(self, mail: Mail, verdict: Verdict, source: str, spf: str) -> None:
        self.logged.append((mail, verdict, spf))

    def decided_many(self, mails: Sequence[Mail], verdicts: Sequence[Verdict], source: str, spf: Sequence[str]) -> None:
        self.logged.extend(zip(mails, verdicts, spf, strict=True))

    def check(self, deadline: float = DEADLINE, **changes: Any) -> str:
        return self.greylist.check(**MAIL | changes, deadline=deadline).reason

    def queries(self) -> Counter[str]:
        """Wait until no lookup is in flight, and return how often each name was asked for."""
        eventually(lambda: not self.lookups._of_deferrals)
        return Counter(self.server.asked)


@pytest.fixture
def stack(monkeypatch: pytest.MonkeyPatch) -> Iterator[ExitStack]:
    # With long timeouts, a loaded machine neither repeats a query nor goes on without its answer.
    monkeypatch.setattr(limits, "DNS_WAIT_SECONDS", 600.0)
    monkeypatch.setattr(limits, "SPF_SECONDS", 600.0)
    monkeypatch.setattr(resolver, "DNS_QUERY_SECONDS", 600.0)
    with ExitStack() as stack:
        yield stack


@pytest.fixture
def site(stack: ExitStack) -> Site:
    site = Site(stack, is_up_to_date=True)
    site.server.spf("shop.example", "-all", ttl=0)
    return site


RECORDS = {"pool": POOL, "forged": "-all", "nested": "include:pool.example ~all", "macro": "exists:%{i}.x.example -all"}
CLIENTS = [("192.0.2.7", "mx.one.example"), ("198.51.100.1", "unknown"), ("203.0.113.9", "dsl-9.isp.example")]
CHANGES = [{"training": True}, {"spf": "exempt"}, {"dnsbl": "bl.example"}, {"pools": False}, {"privacy": True}, {}]
COMMIT_MS = 100_000
PAUSES_MS = [0, 0, 0, DELAY - COMMIT_MS - 1, DELAY - COMMIT_MS, DELAY - 1, DELAY, WINDOW - 1, WINDOW, LIFE - 1]


def live_through(site: Site, seed: int) -> Iterator[object]:
    """Check random mail at random times, and yield all that can be observed after each mail."""
    draw = Random(seed)
    site.server.absent_ttl = 0
    site.server.codes["broken.example"] = dns.rcode.SERVFAIL
    site.server.add("192.0.2.7.x.example", "A", "127.0.0.2", ttl=0)
    site.server.add("1.100.51.198.bl.example", "A", "127.0.0.2", ttl=0)
    for name, terms in RECORDS.items():
        site.server.spf(f"{name}.example", terms, ttl=draw.choice([0, 0, 3600]))
    # A node learns of allowed clients by its own clock, which the two sites do not share.
    site.greylist.configure({"auto_allow": 0, "delay": DELAY // 1000, **CHANGES[seed % len(CHANGES)]})
    domains = draw.sample([*RECORDS, "absent", "broken"], 3)
    site.greylist.correspondents.add([("c@example.org", f"a@{domains[0]}.example")])
    commit_ms = 0
    is_dns_first = False

    def commit() -> None:
        nonlocal commit_ms, is_dns_first
        site.host.now += commit_ms
        if is_dns_first:
            site.queries()
        commit_ms, is_dns_first = 0, False  # A repetition is submitted by the lookup thread, which must not wait.

    site.during_commit = commit
    for number in range(15):
        client, name = draw.choice(CLIENTS)
        sender, recipient = f"a@{draw.choice(domains)}.example", f"{draw.choice('bbbc')}@example.org"
        for attempt in range(4):
            commit_ms, is_dns_first = draw.choice([0, COMMIT_MS]), draw.random() < 0.5
            deadline = draw.choice([DEADLINE, 2 * COMMIT_MS / 1000])
            instance = f"{number}.{attempt}"
            site.check(deadline, client=client, client_name=name, sender=sender, recipient=recipient, instance=instance)
            queries = {name: count for name, count in site.queries().items() if not name.startswith("_probe")}
            yield site.logged[-1], queries, site.host.tables[NAME].image()
            site.host.now += draw.choice(PAUSES_MS)
            if draw.random() < 0.3:
                client, name = draw.choice(CLIENTS)


@pytest.mark.parametrize("seed", [*range(6), *(pytest.param(each, marks=pytest.mark.nightly) for each in range(6, 60))])
def test_looking_ahead_changes_no_verdict_row_log_entry_or_query(stack: ExitStack, seed: int) -> None:
    ahead, behind = Site(stack, is_up_to_date=True), Site(stack, is_up_to_date=False)
    for observed, expected in zip(live_through(ahead, seed), live_through(behind, seed), strict=True):
        assert observed == expected


@pytest.mark.parametrize("is_up_to_date", [True, False])
def test_only_a_node_that_is_up_to_date_asks_during_the_commit(stack: ExitStack, is_up_to_date: bool) -> None:
    site = Site(stack, is_up_to_date=is_up_to_date)
    site.server.spf("shop.example", "-all", ttl=0)
    seen = []
    site.during_commit = lambda: seen.extend(site.queries())
    assert site.check() == "new"
    assert seen == (["shop.example"] if is_up_to_date else [])
    assert site.queries() == {"shop.example": 1}


def test_check_that_is_answered_within_the_turn_is_not_looked_up_again(stack: ExitStack) -> None:
    after_turn: list[Callable[[], None]] = []
    site = Site(stack, is_up_to_date=True, call_after_turn=after_turn.append)
    site.server.spf("shop.example", "-all", ttl=0)
    assert site.check(deadline=60) == "new"
    [look_ahead] = after_turn
    look_ahead()
    assert site.queries() == {"shop.example": 1}


def test_wait_that_ends_during_the_commit_causes_no_query(site: Site) -> None:
    assert site.check() == "new"
    site.host.now += DELAY - 1
    site.during_commit = lambda: setattr(site.host, "now", site.host.now + 1)
    assert site.check(deadline=60) == "waited"
    assert site.queries() == {"shop.example": 1}


def test_mail_of_an_allowed_client_causes_no_query(site: Site) -> None:
    site.greylist.configure({"auto_allow": 1})
    assert site.check() == "new"
    site.host.now += DELAY
    assert site.check() == "waited"
    backend_of(site.greylist).allowed_clients.refresh()
    assert site.check(sender="a@other.example") == "client"
    assert site.queries() == {"shop.example": 1}


def test_deferrals_whose_lookups_have_finished_are_answered_with_their_batch(site: Site) -> None:
    site.during_commit = site.queries
    parts: list[list[int]] = []
    mails = [Mail(**MAIL | {"sender": f"a@{number}.example"}) for number in range(5)]
    site.greylist.submit_many(lambda indexes, _: parts.append([*indexes]), mails, deadline=DEADLINE)
    assert parts == [[0, 1, 2, 3, 4]]
    assert [spf for _, _, spf in site.logged] == ["none"] * 5


def test_silent_name_server_delays_only_the_deferrals_within_the_limit(site: Site) -> None:
    assert site.check() == "new"
    site.host.now += DELAY
    site.server.awake.clear()
    unknown = [Mail(**MAIL | {"sender": f"a@{number}.example"}) for number in range(service.DNS_LOOKUPS + 2)]
    answered: list[int] = []
    site.greylist.submit_many(lambda indexes, _: answered.extend(indexes), [Mail(**MAIL), *unknown], deadline=DEADLINE)
    assert answered == [0, len(unknown) - 1, len(unknown)]
    site.server.awake.set()
    eventually(lambda: len(answered) == 1 + len(unknown))
    assert site.queries().total() == 1 + service.DNS_LOOKUPS


@pytest.mark.slow
@pytest.mark.usefixtures("real_nodes")
def test_node_is_up_to_date_only_with_a_leader_and_all_commits_applied(tmp_path: Path) -> None:
    with Cluster(tmp_path, 2) as cluster:
        leader = cluster.nodes[cluster.leader()]
        [follower] = (each for each in cluster.nodes.values() if each is not leader)
        runtime = backend_of(follower.greylist).host

        def is_up_to_date(unapplied: int = 0) -> bool:
            def ask(replica: Any) -> bool:
                replica.guard.leader_commit_index += unapplied
                try:
                    return runtime.is_up_to_date()
                finally:
                    replica.guard.leader_commit_index -= unapplied

            return runtime.call(ask, deadline=60)

        eventually(is_up_to_date)
        assert not is_up_to_date(unapplied=1)
        leader.close()
        eventually(lambda: not is_up_to_date())


@pytest.mark.slow
@pytest.mark.usefixtures("real_nodes")
def test_real_node_looks_ahead_after_its_turn(stack: ExitStack, monkeypatch: pytest.MonkeyPatch) -> None:
    server = stack.enter_context(NameServer())
    server.absent_ttl = 0
    node = stack.enter_context(testing.Cluster(1, nameservers=server.address))[0]
    lookups = backend_of(node.greylist).dns.lookups
    look_ahead, begun, domains = lookups.look_ahead, [], []
    monkeypatch.setattr(lookups, "look_ahead", lambda question: begun.append(question) or look_ahead(question))

    def has_looked_ahead() -> bool:
        domains.append(f"{len(domains)}.example")
        assert node.greylist.check(**MAIL | {"sender": f"a@{domains[-1]}"}, deadline=60).reason == "new"
        return bool(begun)

    eventually(has_looked_ahead)
    assert server.asked == domains


@pytest.mark.slow
@pytest.mark.usefixtures("real_nodes")
def test_failed_node_keeps_nothing_of_the_checks_that_it_answers(stack: ExitStack) -> None:
    server = stack.enter_context(NameServer())
    node = stack.enter_context(testing.Cluster(1, nameservers=server.address))[0]
    assert node.greylist.check(**MAIL, deadline=60).reason == "new"

    def fail() -> None:
        raise OSError("the disk is broken")

    backend_of(node.greylist).host.call_soon(fail)
    eventually(lambda: node.greylist.check(**MAIL, deadline=60).degraded)

    def on_answers(*_: object) -> None:
        pass

    node.greylist.submit_many(on_answers, [Mail(**MAIL | {"sender": "a@other.example"})], deadline=60)
    kept = weakref.ref(on_answers)
    del on_answers

    def is_freed() -> bool:
        gc.collect()
        return kept() is None

    eventually(is_freed)
