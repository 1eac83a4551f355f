"""Members, tokens and certificates through the Python API, over a host of one process."""

from collections.abc import Callable
from functools import partial

import pytest

from raftcluster.codec import unpack
from raftcluster.errors import InProgress, Rejected, TryAgain, Unavailable
from raftcluster.membership.api import Tokens
from raftcluster.membership.joining.creation import init
from raftcluster.membership.reconciliation.reconciler import GENESIS
from raftcluster.membership.state.machine import ClusterMachine
from raftcluster.transport.certificates import Token, certificate_hash
from tests.support.certificate_simulator import joined_by
from tests.support.local_host import LocalHost
from tests.support.membership_parts import make_certs, make_members


@pytest.fixture(scope="module")
def genesis(tmp_path_factory: pytest.TempPathFactory) -> bytes:
    path = tmp_path_factory.mktemp("cluster") / "mx1"
    init(path, "mx1.example.org", ("0.0.0.0", 9777), ("192.0.2.1", 9777), "mta/1.0", cluster="mail")
    return (path / GENESIS).read_bytes()


@pytest.fixture
def host(genesis: bytes) -> LocalHost:
    host = LocalHost([ClusterMachine()])
    host.propose("cluster", unpack(genesis))
    return host


def code(error: pytest.ExceptionInfo[Rejected]) -> str:
    return error.value.code


def test_api_calls_raise_unavailable_before_the_cluster_is_initialized() -> None:
    empty = LocalHost([ClusterMachine()])
    members, certs = make_members(empty), make_certs(empty)
    calls: list[Callable[[], object]] = [
        members.facts,
        certs.show,
        certs.rotate,
        partial(members.invite, "mx2"),
    ]
    for call in calls:
        with pytest.raises(Unavailable, match="no genesis yet"):
            call()
    assert make_members(empty).list() == []
    assert Tokens(empty).list() == []


@pytest.mark.slow
def test_invitation_records_the_addresses_of_the_invited_host(host: LocalHost) -> None:
    names = {"mx2.example.org": ["192.0.2.2", "2001:db8::2"]}
    members = make_members(host, names=names)
    members.invite("MX2.example.org")
    members.invite("mx3.example.org", addresses=["192.0.2.3"])
    for name, addresses, refusal in (
        ("mx4.example.org", [], "no-address"),
        ("mx4.example.org", ["mx4"], "bad-address"),
    ):
        with pytest.raises(Rejected) as caught:
            members.invite(name, addresses=addresses)
        assert code(caught) == refusal
    make_members(host).invite("mx5.example.org")
    found = {each.name: list(each.addresses) for each in Tokens(host).list()}
    assert found == {**names, "mx3.example.org": ["192.0.2.3"], "mx5.example.org": []}


@pytest.mark.slow
def test_first_member_is_a_voter(host: LocalHost) -> None:
    (founder,) = make_members(host).list()
    assert (founder.name, founder.host, founder.port, founder.role) == ("mx1.example.org", "192.0.2.1", 9777, "voter")
    info = make_members(host).facts()
    assert info.name == "mail"
    assert info.founder == founder.node_id
    assert make_members(host).get(founder.node_id) == make_members(host).get("MX1.example.org.") == founder


def test_invite_creates_a_revocable_token(host: LocalHost) -> None:
    token = make_members(host).invite("MX2.Example.ORG.", ttl_s=90.2)
    assert Token.parse(str(token)) == token
    assert token.root_hash == certificate_hash(make_certs(host).show().root)
    (row,) = Tokens(host).list()
    assert (row.name, row.public_key, row.used_by) == ("mx2.example.org", token.public_key(), None)
    assert row.expires == host.now + 91_000, "rounded up to whole seconds"
    assert token.secret not in host.tables["cluster"].image()
    with pytest.raises(Rejected) as caught:
        make_members(host).invite("mx1.example.org")
    assert code(caught) == "name-taken"
    with pytest.raises(Rejected) as caught:
        make_members(host).invite("not a name")
    assert code(caught) == "bad-name"
    Tokens(host).revoke(token.id)
    assert Tokens(host).list()[0].revoked


def test_token_issued_during_a_rotation_pins_the_active_root_certificate(host: LocalHost) -> None:
    """The token names the root in force; the chain of manifests leads from it to the next one."""
    make_certs(host).rotate()
    token = make_members(host).invite("mx2.example.org")
    assert token.root_hash == bytes.fromhex(make_certs(host).show().root_hash)
    pending = make_certs(host).show().pending
    assert pending is not None
    assert pending.phase == "collect"


def test_second_concurrent_certificate_rotation_is_refused(host: LocalHost) -> None:
    shown = make_certs(host).show()
    assert shown.generation == 1
    assert shown.pending is None
    (row,) = shown.certificates
    assert row.name == "mx1.example.org"
    assert bytes.fromhex(row.pin) == make_members(host).list()[0].pins[0]
    assert 89 < (row.not_after - row.not_before) / 86_400 < 91
    make_certs(host).rotate()
    with pytest.raises(TryAgain) as caught:
        make_certs(host).rotate()
    assert code(caught) == "generation-under-way"
    assert caught.type is TryAgain


def test_sole_member_can_be_moved_but_not_removed(host: LocalHost) -> None:
    members = make_members(host)
    members.move("mx1.example.org", "mx1-new.example.org", 9778)
    assert (members.list()[0].host, members.list()[0].port) == ("mx1-new.example.org", 9778)
    with pytest.raises(Rejected) as caught:
        members.remove("mx1.example.org")
    assert code(caught) == "would-lose-quorum"
    with pytest.raises(Rejected) as caught:
        members.remove("mx9.example.org")
    assert code(caught) == "no-member"


def test_invite_without_a_quorum_fails_and_stores_no_token(host: LocalHost) -> None:
    host.failure = Unavailable("no quorum")
    with pytest.raises(Unavailable):
        make_members(host).invite("mx2.example.org")
    assert Tokens(host).list() == []


def test_removing_a_live_voter_is_refused_while_one_of_four_is_down() -> None:
    """Two of the three that would be left could decide, but not endorse another generation."""
    log = joined_by("n2", "n3", "n4")
    host = LocalHost([ClusterMachine()])
    for command in log.commands:
        host.propose("cluster", unpack(command))
    members = make_members(host, down={"n4"})
    with pytest.raises(TryAgain, match="must endorse the next certificates") as caught:
        members.remove("mx3")
    assert code(caught) == "would-lose-quorum"
    with pytest.raises(InProgress, match="the removal of mx4 did not finish"):  # No reconciler runs here.
        members.remove("mx4", wait_s=0)
