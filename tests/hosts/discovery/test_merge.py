"""Merging the sightings of several sources into one candidate per host."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from raftcluster.hosts.addresses import canonical
from raftcluster.hosts.discovery.candidate import PORT, Candidate, Sighting, State, Survey
from raftcluster.hosts.discovery.merge import NameLookup, candidates
from tests.hosts.discovery.fake_lookup import MX, names


def merged(*sightings: Sighting, known: NameLookup = MX) -> list[Candidate]:
    return candidates(sightings, known)


def test_host_found_by_several_sources_becomes_one_candidate() -> None:
    (found,) = merged(
        Sighting("pacemaker", "node 2", "mx2", ("192.0.2.2",), state=State.MEMBER),
        Sighting("keepalived", "unicast_peer", addresses=("192.0.2.2",)),
        Sighting("mx", "preference 10", "MX2.example.org."),
        Sighting("srv", "priority 0", "mx2.example.org", port=9778),
    )
    assert (found.name, found.aliases) == ("mx2.example.org", ("mx2",))
    assert found.addresses == ("192.0.2.2", "2001:db8::2"), "loopback addresses are left out"
    assert (found.port, found.state, found.conflicts) == (9778, State.MEMBER, ())
    assert found.provenance == (
        "pacemaker: node 2",
        "keepalived: unicast_peer",
        "mx: preference 10",
        "srv: priority 0",
    )


def test_two_addresses_of_the_same_host_are_merged_into_one_entry() -> None:
    found = merged(
        Sighting("a", "", addresses=("198.51.100.1",)),
        Sighting("b", "", addresses=("198.51.100.2",)),
        Sighting("c", "", addresses=("198.51.100.3",)),
        Sighting("d", "two rings", addresses=("198.51.100.1", "198.51.100.3")),
    )
    assert [each.addresses for each in found] == [("198.51.100.1", "198.51.100.3"), ("198.51.100.2",)]


def test_hostname_is_filled_in_by_reverse_dns() -> None:
    found = merged(Sighting("keepalived", "", addresses=("2001:0db8::0002",)), Sighting("b", "", "198.51.100.7"))
    assert [(each.name, each.port) for each in found] == [("mx2.example.org", PORT), ("198.51.100.7", PORT)]


def test_unresolvable_hostname_is_replaced_by_the_reverse_dns_name() -> None:
    found = merged(Sighting("pacemaker", "", "node-b", ("192.0.2.2",)), Sighting("b", "", "node-c", ("198.51.100.3",)))
    assert [(each.name, each.aliases, each.target) for each in found] == [
        ("mx2.example.org", ("node-b",), "mx2.example.org"),
        ("node-c", (), "198.51.100.3"),
    ]


def test_hosts_that_share_only_a_loopback_address_are_not_merged() -> None:
    known = names({"mx1": ["127.0.1.1"], "mx2": ["127.0.1.1"]})
    assert len(merged(Sighting("a", "", "mx1"), Sighting("a", "", "mx2"), known=known)) == 2


def test_hosts_are_not_merged_just_because_a_short_name_matches_an_fqdn() -> None:
    found = merged(Sighting("pacemaker", "", "mx1", ("10.0.0.1",)), Sighting("mx", "", "mx1.example.org"))
    assert [each.name for each in found] == ["mx1", "mx1.example.org"]
    assert "mx1.example.org" in found[0].conflicts[0]


def test_conflicts_between_discovery_sources_are_reported() -> None:
    (found,) = merged(
        Sighting("typed", "", "mx1.example.org", port=1, user="root"),
        Sighting("srv", "", "mx1.example.org", port=2, user="admin"),
        Sighting("pacemaker", "", "mx1.example.org", ("10.0.0.1",), state=State.PAST),
    )
    assert (found.port, found.user, found.state) == (1, "root", State.LISTED), "the first sighting counts"
    assert found.conflicts == (
        "port: 1, 2",
        "account: root, admin",
        "a past member according to pacemaker",
        "mx1.example.org resolves to 192.0.2.1, but a source lists 10.0.0.1",
    )


def test_discovery_skips_the_local_host_and_former_members() -> None:
    known = names({}, here="10.0.0.1")
    found = merged(
        Sighting("a", "", "one", ("10.0.0.1",)),
        Sighting("a", "", "two", ("10.0.0.2",), state=State.PAST),
        Sighting("a", "", "three", ("10.0.0.3",), state=State.DOWN),
        known=known,
    )
    assert [each.here for each in found] == [True, False, False]
    assert [each.name for each in Survey(tuple(found)).wanted] == ["three"]


@pytest.mark.parametrize(("written", "short"), [("::ffff:192.0.2.1", "192.0.2.1"), ("2001:DB8::0:1", "2001:db8::1")])
def test_addresses_are_compared_in_canonical_form(written: str, short: str) -> None:
    assert canonical(written) == short


SIGHTINGS = st.builds(
    Sighting,
    st.just("p"),
    st.just("o"),
    st.sampled_from(["", "a", "b", "c", "d"]),
    st.lists(st.sampled_from(["10.0.0.1", "10.0.0.2", "10.0.0.3", "10.0.0.4"]), min_size=1, max_size=2).map(tuple),
)


@pytest.mark.slow
@given(st.lists(SIGHTINGS, max_size=12))
def test_merged_hosts_never_share_an_address_or_alias(sightings: list[Sighting]) -> None:
    known = names({})
    found = candidates(sightings, known)
    for what in ("addresses", "aliases"):
        held = [each for one in found for each in getattr(one, what)]
        assert len(held) == len(set(held))
    again = candidates(list(reversed(sightings)), known)
    assert {frozenset(each.addresses) for each in found} == {frozenset(each.addresses) for each in again}
