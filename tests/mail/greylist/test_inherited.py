"""Every check path finds inherited records, which were imported under another greylister's keys."""

import asyncio
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from random import Random
from typing import Any

import pytest

import raftcluster
from raftcluster.errors import Unavailable
from raftcluster.mail.greylist.inherited.key_schemes import KeyScheme
from raftcluster.mail.greylist.inherited.records import INHERITED_LOOK_UPS
from raftcluster.mail.greylist.lists.machine import ListsMachine
from raftcluster.mail.greylist.machine.check import Mail
from raftcluster.mail.greylist.machine.machine import GreylistMachine
from raftcluster.mail.greylist.machine.record import Record
from raftcluster.mail.greylist.stages import overdue
from raftcluster.mail.greylist.stages.sliced_list import LIST_IN_FLIGHT
from raftcluster.mail.policy.server import PolicyServer
from raftcluster.testing import Cluster
from tests.support.builders import make_greylist
from tests.support.helpers import SEED, eventually, free_ports
from tests.support.local_host import LocalHost
from tests.support.parts import backend_of
from tests.support.policy_client import PolicyClient

pytestmark = pytest.mark.usefixtures("real_nodes")


@pytest.mark.slow
@pytest.mark.parametrize("replicate", [True, False])
def test_mail_from_a_domain_imported_from_sqlgrey_is_accepted(tmp_path: Path, replicate: bool) -> None:
    address = ("127.0.0.1", free_ports(1)[0])
    raftcluster.init(tmp_path / "mx1", cluster="mail", node="mx1", listen=address, advertise=address)
    dump, config = tmp_path / "dump.sql", tmp_path / "sqlgrey.conf"
    dump.write_text(f"INSERT INTO domain_awl VALUES('example.net','192.0.2',0,{time.time():.0f});")
    config.write_text("prepend = 0")
    mail: dict[str, Any] = {"client": "192.0.2.7", "recipient": "b@example.org", "deadline": 60}
    with raftcluster.Node.open(tmp_path / "mx1") as node:
        node.wait_ready(60)
        greylist = node.greylist
        greylist.configure({"replicate": replicate, "on_unavailable": "defer"})
        assert greylist.check(sender="a@example.net", **mail).reason == "new"
        assert raftcluster.move_in(greylist, "sqlgrey", dump, config=config)["skipped"] == []
        server = PolicyServer(backend_of(greylist), "inet:127.0.0.1:0", deadline=30)
        server.start()
        try:
            with PolicyClient(server.address) as postfix:
                assert postfix.ask(sender="a@example.net") == "DUNNO"
        finally:
            server.close()
        assert greylist.check(sender="b@example.net", **mail).reason == "inherited"
        assert asyncio.run(greylist.acheck(sender="c@example.net", **mail)).reason == "inherited"
        assert asyncio.run(greylist.acheck(sender="c@example.com", **mail)).reason == "new"
        eventually(lambda: greylist.check(sender="b@example.net", **mail).reason == "known", what="it has a record")


def test_imported_records_are_looked_up_in_chunks() -> None:
    soon: list[Callable[[], None]] = []
    answered: list[int] = []
    turns: list[int] = []
    host = LocalHost([GreylistMachine(), ListsMachine()])

    def call_soon(work: Callable[[], None]) -> None:
        if len(turns) == 2:
            raise Unavailable("the node is closed")
        soon.append(work)

    def take_turn() -> None:
        turns.append(len(answered))
        soon.pop()()

    greylist = make_greylist(host, call_soon=call_soon)
    greylist.configure({"inherited": "sqlgrey/24/64/9999999999"})
    size = INHERITED_LOOK_UPS * 3 // 4
    for first in range(0, 6 * size, size):
        mails = [Mail("192.0.2.7", None, "a@example.net", f"{first + each}@example.org") for each in range(size)]
        greylist.submit_many(lambda indexes, _, first=first: answered.extend(first + each for each in indexes), mails)
    assert answered == []
    take_turn()
    assert answered == list(range(size)), "the second list is only begun"
    take_turn()
    assert answered == list(range(6 * size))
    assert soon == []


def test_imported_records_are_ignored_after_their_cutoff_date() -> None:
    soon: list[Callable[[], None]] = []
    host = LocalHost([GreylistMachine(), ListsMachine()])
    greylist = make_greylist(host, call_soon=soon.append)
    greylist.configure({"inherited": f"sqlgrey/24/64/{host.now // 1000}"})
    answered: list[int] = []
    mails = [Mail("192.0.2.7", None, "a@example.net", "b@example.org")]
    greylist.submit_many(lambda indexes, _: answered.extend(indexes), mails)
    soon.pop()()  # This look-up tells the node the cluster time.
    greylist.submit_many(lambda indexes, _: answered.extend(indexes), mails)
    assert answered == [0, 0]
    assert soon == []


def test_imported_sender_is_treated_as_new_after_the_migration_period() -> None:
    host = LocalHost([GreylistMachine(), ListsMachine()])
    greylist = make_greylist(host)
    mail = {"client": "192.0.2.7", "sender": "a@example.net", "recipient": "b@example.org"}
    greylist.configure({"inherited": f"sqlgrey/24/64/{host.now // 1000 + 60}"})
    key, _ = KeyScheme("sqlgrey", 24, 64).keys(**mail)
    record = Record(host.now, host.now, host.now + 10**8, True, ((b"former\0\0", 0, 1),), b"")
    host.propose("greylist", ["merge", [[key, 0, record.pack()]]])
    assert greylist.explain(**mail)["rule"] == "inherited"
    host.now += 60_000
    assert greylist.explain(**mail)["rule"] == "new"
    assert greylist.check(**mail).reason == "new"


SENDER_PARTS = [
    *("prvs=", "PRVS=", "msprvs1=", "btv1==", "srs0=", "SRS0=", "SRS0+", "srs1="),
    *("=", "==", "+", "-", ".", "_", "#", "@"),
    *("1234abcdef", "1234ABCDEF", "abcdefghijk", "4711", "7", "a", "Anna", "T7", "far.example", "é", " ", "\x01"),
]


@pytest.mark.slow
def test_prefilter_selects_every_sender_that_needs_a_postgrey_lookup() -> None:
    print("seed", SEED)
    chance = Random(SEED)
    scheme = KeyScheme("postgrey", 24, 64)
    mails = []
    for _ in range(40_000):
        local = "".join(chance.choices(SENDER_PARTS, k=chance.randrange(1, 5)))
        if chance.random() < 0.3:
            fields = ("".join(chance.choices(SENDER_PARTS, k=chance.randrange(1, 3))) for _ in range(4))
            local = chance.choice(["SRS0=", "prvs="]) + "=".join(list(fields)[: chance.choice([2, 4])])
        mails.append(Mail("192.0.2.7", None, local + chance.choice(["@example.net"] * 9 + [""]), "b@example.org"))
    with_keys = {at for at, mail in enumerate(mails) if scheme.keys(mail.client, mail.sender, mail.recipient)}
    concerned = set(scheme.concerned(mails))
    assert [mails[at].sender for at in with_keys - concerned] == []
    assert len(with_keys) > 1_000
    assert len(concerned) < 0.7 * len(mails)


@pytest.mark.slow
def test_end_of_a_long_list_finds_inherited_records_when_it_is_too_late_for_the_cluster(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(overdue, "GRACE_SECONDS", 600)
    monkeypatch.setattr(overdue, "PROMISED_SECONDS", 600)
    dump, config = tmp_path / "dump.sql", tmp_path / "sqlgrey.conf"
    dump.write_text(f"INSERT INTO domain_awl VALUES('example.net','192.0.2',0,{time.time():.0f});")
    config.write_text("prepend = 0")
    unknown = [Mail("192.0.2.7", None, "a@example.com", f"{each}@example.org") for each in range(LIST_IN_FLIGHT)]
    known = Mail("192.0.2.7", None, "a@example.net", "b@example.org")
    with Cluster(1, replay=False) as cluster:
        greylist = cluster[0].greylist
        greylist.configure({"on_unavailable": "defer"})
        raftcluster.move_in(greylist, "sqlgrey", dump, config=config)
        *others, last = greylist.check_many([*unknown, known], deadline=0.001)
    assert (last.action, last.reason) == ("pass", "inherited")
    assert {(each.action, each.degraded) for each in others} == {("defer", True)}


@pytest.mark.slow
@pytest.mark.parametrize("call", ["submit_many", "check_many"])
def test_inherited_records_are_found_while_other_checks_take_all_room(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, call: str
) -> None:
    dump, config = tmp_path / "dump.sql", tmp_path / "sqlgrey.conf"
    dump.write_text(f"INSERT INTO domain_awl VALUES('example.net','192.0.2',0,{time.time():.0f});")
    config.write_text("prepend = 0")
    mails = [Mail("192.0.2.7", None, "a@example.com", f"{each}@example.org") for each in range(LIST_IN_FLIGHT)]
    mails.append(Mail("192.0.2.7", None, "a@example.net", "b@example.org"))
    monkeypatch.setattr("raftcluster.internal.throttling.deadline_queue.MAX_IN_FLIGHT", 0)
    monkeypatch.setattr("raftcluster.mail.greylist.backend.AMPLE_SECONDS", 600)
    with ThreadPoolExecutor() as pool, Cluster(1, replay=False) as cluster:
        greylist = cluster[0].greylist
        greylist.configure({"on_unavailable": "defer"})
        raftcluster.move_in(greylist, "sqlgrey", dump, config=config)
        arguments = [mails] if call == "check_many" else [lambda *_: None, mails]
        pool.submit(getattr(greylist, call), *arguments, deadline=120)
        asked = {"client": "192.0.2.7", "sender": "a@example.net", "recipient": "b@example.org"}
        eventually(lambda: greylist.explain(**asked)["rule"] == "known", 20, "the inherited record is adopted")
