"""Client auto-allow: counting passes, expiry, the nodes' copies, and the cost for other checks."""

from collections import Counter
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from raftcluster.errors import Unavailable
from raftcluster.mail.greylist.api import Greylist
from raftcluster.mail.greylist.brief_reads import BriefReads
from raftcluster.mail.greylist.lists.machine import ListsMachine
from raftcluster.mail.greylist.machine import clients
from raftcluster.mail.greylist.machine.clients import (
    ALLOWED,
    CLIENTS,
    ClientRecord,
    client_key,
    inspect_client,
    read_client,
)
from raftcluster.mail.greylist.machine.expiry import EXPIRY
from raftcluster.mail.greylist.machine.machine import GreylistMachine
from raftcluster.mail.greylist.machine.settings import Settings, waits_of
from raftcluster.mail.greylist.stages import allowed_clients
from tests.support.builders import make_greylist
from tests.support.local_host import LocalHost

DELAY, _, LIFE = waits_of(Settings())
HOUR = 3_600_000
NETWORK = b"192.0.2.0/24"


@pytest.fixture
def host(monkeypatch: pytest.MonkeyPatch) -> LocalHost:
    monkeypatch.setattr(allowed_clients, "LOOK_SECONDS", 0.0)
    return LocalHost([GreylistMachine(), ListsMachine()])


@pytest.fixture
def greylist(host: LocalHost) -> Greylist:
    return make_greylist(host)


def mail(number: int, client: str = "192.0.2.7") -> dict[str, Any]:
    return {"client": client, "sender": f"s{number}x@example.net", "recipient": "b@example.org"}


def accumulate_passes(greylist: Greylist, host: LocalHost, passes: int, apart: int = HOUR, first: int = 0) -> None:
    """Defer and then pass `passes` triplets of one client, `apart` milliseconds apart."""
    for number in range(first, first + passes):
        assert greylist.check(**mail(number)).reason == "new"
        host.now += DELAY
        assert greylist.check(**mail(number)).reason == "waited"
        host.now += apart - DELAY


def test_client_is_auto_allowed_after_five_passes(host: LocalHost, greylist: Greylist) -> None:
    accumulate_passes(greylist, host, 5)
    verdict = greylist.check(**mail(100, "192.0.2.200"))
    assert (verdict.action, verdict.reason, verdict.header) == ("pass", "client", None)
    assert greylist.check(**mail(100, "192.0.3.7")).reason == "new"
    stats = greylist.stats()
    assert (stats["clients"], stats["allowed_clients"], stats["records"]) == (1, 1, 6)
    assert stats["nodes"]["node-1"] == {"deferred": 6, "passed": 6, "first_passes": 5, "client_passes": 1}


def test_auto_allowlisting_counts_at_most_one_mail_per_hour(host: LocalHost, greylist: Greylist) -> None:
    accumulate_passes(greylist, host, 9, apart=HOUR // 2)  # at 0, 1, 2, 3 and 4 hours
    assert greylist.check(**mail(100)).reason == "client"
    other = read_client(host.tables["greylist"], NETWORK)
    assert other is not None
    assert other.passes == 5


def test_same_triplet_counts_only_once_toward_auto_allowlisting(host: LocalHost, greylist: Greylist) -> None:
    accumulate_passes(greylist, host, 1)
    for _ in range(10):
        host.now += HOUR
        assert greylist.check(**mail(0)).reason == "known"
    assert greylist.explain(**mail(0))["client"]["passes"] == 1


def test_automatically_allowed_client_expires_after_inactivity(host: LocalHost, greylist: Greylist) -> None:
    accumulate_passes(greylist, host, 5)
    greylist.check(**mail(99))
    for number in range(3):
        host.now += LIFE - 1
        assert greylist.check(**mail(100 + number)).reason == "client"
    host.now += LIFE
    assert greylist.check(**mail(200)).reason == "new"
    host.now += DELAY
    assert greylist.check(**mail(200)).reason == "waited"
    assert greylist.explain(**mail(200))["client"]["passes"] == 1, "it has to earn it anew"
    assert not host.tables["greylist"].rows[ALLOWED]


def test_expired_clients_are_deleted_from_all_tables(host: LocalHost, greylist: Greylist) -> None:
    accumulate_passes(greylist, host, 5)
    host.now += LIFE + 2 * HOUR
    host.entry("greylist", [])
    rows = host.tables["greylist"].rows
    assert not rows[CLIENTS]
    assert not rows[ALLOWED]
    assert not rows[EXPIRY]
    stats = greylist.stats()
    assert (stats["records"], stats["clients"], stats["allowed_clients"]) == (0, 0, 0)


def test_auto_allow_threshold_is_configurable(host: LocalHost, greylist: Greylist) -> None:
    greylist.configure({"auto_allow": 2})
    accumulate_passes(greylist, host, 2)
    assert greylist.check(**mail(100)).reason == "client"
    greylist.configure({"auto_allow": 3})
    accumulate_passes(greylist, host, 1, first=200)
    assert greylist.check(**mail(101)).reason == "client", "three are enough again"
    greylist.configure({"auto_allow": 0})
    assert greylist.check(**mail(102)).reason == "new"
    greylist.configure({"auto_allow": 2, "delay": 300})
    assert greylist.check(**mail(103)).reason == "client", "the first check after a change of settings knows it, too"


def test_client_can_be_auto_allowed_again_after_the_threshold_is_lowered(host: LocalHost, greylist: Greylist) -> None:
    accumulate_passes(greylist, host, 5)
    greylist.configure({"auto_allow": 10})
    assert greylist.check(**mail(100)).reason == "new", "so the node believes it no more"
    greylist.configure({"auto_allow": 5})
    accumulate_passes(greylist, host, 1, first=200)
    assert greylist.check(**mail(101)).reason == "client"
    assert len(host.tables["greylist"].rows[ALLOWED]) == 1


@pytest.mark.parametrize("passes", [1, 2, 5])
def test_client_stays_allowed_if_the_check_that_earned_it_is_repeated(
    host: LocalHost, greylist: Greylist, passes: int
) -> None:
    greylist.configure({"auto_allow": passes})
    accumulate_passes(greylist, host, passes - 1)
    assert greylist.check(**mail(50)).reason == "new"
    host.now += DELAY
    for _ in range(3):
        assert greylist.check(**mail(50), instance="one.transaction").reason == "waited"
    assert greylist.check(**mail(100)).reason == "client"


def test_explicit_greylisting_overrides_automatic_allowlisting(host: LocalHost, greylist: Greylist) -> None:
    accumulate_passes(greylist, host, 5)
    greylist.lists.add("greylist", "client", "192.0.2.0/24")
    assert greylist.check(**mail(100)).reason == "new"
    explanation = greylist.explain(**mail(101))
    assert (explanation["rule"], explanation["lists"], explanation["client"]["allowed"]) == ("new", "listed", True)
    assert "(entry: greylist client 192.0.2.0/24)" in explanation["text"]


def test_explain_shows_why_a_client_is_exempt_from_greylisting(host: LocalHost, greylist: Greylist) -> None:
    accumulate_passes(greylist, host, 5)
    greylist.check(**mail(100))
    explanation = greylist.explain(**mail(101))
    assert (explanation["action"], explanation["rule"], explanation["seconds_left"]) == ("pass", "client", 0)
    assert explanation["text"] == "no wait: 5 triplets of this client have passed after waiting, and 5 are enough"
    expires = host.now + LIFE
    assert explanation["client"] == {"allowed": True, "passes": 5, "needed": 5, "served": 1, "expires_ms": expires}
    assert greylist.check(**mail(101)).reason == "client"


@pytest.mark.parametrize(
    ("entry", "rule"),
    [(("allow", "sender", "s1x@example.net"), "allowed"), (("opt-out", "recipient", "b@example.org"), "opted-out")],
)
def test_explain_reports_the_matching_list_entry(greylist: Greylist, entry: tuple[str, str, str], rule: str) -> None:
    greylist.lists.add(*entry)
    explanation = greylist.explain(**mail(1))
    assert (explanation["action"], explanation["rule"], explanation["seconds_left"]) == ("pass", rule, 0)
    assert f"(entry: {' '.join(entry)})" in explanation["text"]
    assert greylist.check(**mail(1)).reason == rule


def test_explain_shows_that_training_mode_accepts_new_mail(greylist: Greylist) -> None:
    greylist.configure({"training": True})
    explanation = greylist.explain(**mail(1))
    assert (explanation["action"], explanation["rule"], explanation["seconds_left"]) == ("pass", "new", 180)
    assert explanation["text"].endswith("in training it passes anyway")


def test_privacy_mode_does_not_store_the_addresses_of_allowed_clients(host: LocalHost, greylist: Greylist) -> None:
    greylist.configure({"privacy": True})
    accumulate_passes(greylist, host, 5)
    assert greylist.check(**mail(100)).reason == "client"
    assert b"192.0.2" not in host.tables["greylist"].image()
    greylist.configure({"privacy": False})
    assert greylist.check(**mail(101)).reason == "client"


def test_auto_allowed_client_is_accepted_by_other_nodes_until_it_expires(host: LocalHost, greylist: Greylist) -> None:
    other = make_greylist(host)
    assert other.check(**mail(50, "198.51.100.1")).reason == "new"
    accumulate_passes(greylist, host, 5)
    other.check(**mail(51, "198.51.100.1"))
    assert other.check(**mail(100)).reason == "client"
    host.now += LIFE
    assert other.check(**mail(101)).reason == "new"
    host.now += DELAY
    assert other.check(**mail(101)).reason == "waited"


def test_allowed_client_cache_survives_a_failed_refresh(
    host: LocalHost, greylist: Greylist, monkeypatch: pytest.MonkeyPatch
) -> None:
    accumulate_passes(greylist, host, 5)
    assert greylist.check(**mail(100)).reason == "client"

    def busy(*_: object, **__: object) -> None:
        raise Unavailable("busy")

    with monkeypatch.context() as patched:
        patched.setattr(host, "query", busy)
        assert greylist.check(**mail(101)).reason == "client"
    assert greylist.check(**mail(102)).reason == "client"


def test_restarted_node_loads_allowed_clients_before_its_first_check(host: LocalHost, greylist: Greylist) -> None:
    accumulate_passes(greylist, host, 5)
    host.machines["greylist"] = GreylistMachine()
    assert make_greylist(host).check(**mail(100)).reason == "client"


def test_large_client_allowlist_is_loaded_completely(host: LocalHost, monkeypatch: pytest.MonkeyPatch) -> None:
    tables = host.tables["greylist"]
    for number in range(2_500):
        assert clients.count(tables, client_key(b"%d" % number), b"%d" % number, host.now, LIFE, 1) is not None
    fresh = allowed_clients.AllowedClients(host, "greylist", BriefReads(lambda work: work()))
    fresh.refresh()
    assert all(fresh.allow(b"%d" % number) for number in range(2_500))
    assert not fresh.allow(b"2500")


def test_number_of_allowed_clients_is_bounded(host: LocalHost, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(clients, "ALLOWED_MAX", 3)
    tables = host.tables["greylist"]
    for number in range(5):
        clients.count(tables, client_key(b"%d" % number), b"%d" % number, host.now, LIFE, 1)
    assert [clients.serve(tables, client_key(b"%d" % number), host.now, LIFE, 1) for number in range(5)] == [
        True,
        True,
        True,
        False,
        False,
    ]
    assert len(tables.rows[ALLOWED]) == 3


def test_checking_a_new_client_does_not_read_the_clients_table(
    host: LocalHost, greylist: Greylist, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The check reads only its triplet, its correspondent and its sender.

    Each entry also reads the settings, the index's cursor, the counters, and whether something is being forgotten.
    """
    accumulate_passes(greylist, host, 5)
    host.entry("greylist", [])  # The first entry of a minute also looks for expired records.
    read: Counter[str] = Counter()
    tables = host.tables["greylist"]
    get = tables.get

    def counted(table: str, key: bytes) -> bytes | None:
        read[table] += 1
        return get(table, key)

    monkeypatch.setattr(tables, "get", counted)
    assert greylist.check(**mail(7, "198.51.100.1")).reason == "new"
    assert read == {"records": 2, "aliases": 1, "settings": 1, "state": 4}


CLIENT = st.builds(
    ClientRecord,
    counted=st.integers(0, 100),
    last=st.integers(100, 200),
    expires=st.integers(200, 300),
    sequence=st.integers(0, 9),
    passes=st.integers(0, 2**16 - 1),
    served=st.integers(0, 9),
    network=st.just(NETWORK),
)


@given(CLIENT)
def test_inspection_detects_a_corrupt_client_record(client: ClientRecord) -> None:
    assert ClientRecord.unpack(client.pack()) == client
    inspect_client(client_key(NETWORK), client.pack())
    with pytest.raises(ValueError):
        inspect_client(client_key(b"another"), client.pack())
    with pytest.raises(ValueError):
        inspect_client(client_key(NETWORK), client._replace(last=client.expires + 1).pack())
