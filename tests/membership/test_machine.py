"""The cluster state machine: every allowed transition, and the error code of every refused one."""

from typing import Any

import pytest

from raftcluster.errors import FrameError, Rejected
from raftcluster.internal.machines.confinement import Confinement
from raftcluster.membership.state.member_commands import EXPIRED_TOKEN_RETENTION_MS, MAX_TOKEN_LIFETIME
from raftcluster.membership.state.records import SCHEMA
from raftcluster.membership.state.tables import MAX_INVITATIONS, MAX_OLD_GENERATIONS, ClusterTables
from raftcluster.membership.trust.generations import (
    COLLECT_TIMEOUT_MS,
    MAX_OUTDATED_MS,
    RETIRE_TIMEOUT_MS,
    TRUST_TIMEOUT_MS,
    expected_manifest,
)
from tests.membership.cluster_states import (
    CLUSTER_INFO,
    FOUNDER,
    GENESIS,
    complete_generation,
    founded,
    invited,
    joiner,
    three_voters,
    voter_and_learner,
)
from tests.support.cluster_log import Log, genesis, key, mint_command, pin, trust_command


def test_genesis_command_creates_a_single_node_cluster_and_is_idempotent() -> None:
    log = founded()
    assert log.apply(*GENESIS) == "c1"
    view = log.view
    assert view.info is not None
    assert view.info.name == "mail"
    assert view.info.founder == "n1"
    assert list(view.members) == ["n1"]
    assert view.members["n1"].role == "voter"
    assert view.members["n1"].pins == [pin(1, "n1")]
    assert view.active is not None
    assert (view.active.number, view.active.phase) == (1, "active")
    assert view.pending is None
    assert view.revision == 2
    assert log.refused(*genesis(["c2", *CLUSTER_INFO[1:]], FOUNDER)) == "has-genesis"
    _, info, founder, first = GENESIS
    assert Log().refused("genesis", info, founder, [*first[:4], b"another manifest", b"sig"]) == "other-manifest"


def test_invited_node_joins_and_becomes_a_voter() -> None:
    log = invited()
    assert log.apply("begin", "x", joiner()) == 2
    assert log.view.members["n2"].joined_at == log.time
    assert log.view.members["n2"].pins == []
    log.apply("csr", 2, "n1", b"csr-n1")
    log.mint("n1", "n2")
    generation = log.pending()
    assert generation.phase == "trust"
    assert generation.root == b"root-2"
    assert generation.endorsements == {}
    assert generation.trusted == ["n2"], "a joiner has no other generation"
    assert generation.switched == ["n2"], "a joiner has no other generation"
    assert [len(member.pins) for member in log.view.live().values()] == [2, 1]
    log.trust("n1")
    assert log.pending().phase == "switch"
    log.apply("switched", 2, "n1")
    log.apply("retire", 2)
    view = log.view
    assert view.pending is None
    assert view.active is not None
    assert (view.active.number, view.active.phase) == (2, "active")
    assert view.members["n1"].pins == [pin(2, "n1")], "only the new pin"
    before = ClusterTables(log.rows).generation(1)
    assert before is not None
    assert (before.phase, before.root, before.certificates) == ("retired", b"root-1", {})
    log.apply("promoted", "n2")
    assert log.view.members["n2"].role == "voter"


def test_token_can_be_used_by_only_one_join_request() -> None:
    log = invited()
    log.apply("begin", "x", joiner())
    assert log.apply("begin", "y", joiner()) == 2, "the same request again is answered as before"
    assert log.refused("begin", "z", joiner(csr=b"other")) == "token-replayed"
    log = voter_and_learner()
    log.time += 3_600_000
    assert log.apply("begin", "y", joiner()) == 2, "also when all is over and the token has expired"
    assert log.apply("begin", "y", joiner(port=9999)) == 2, "it has moved meanwhile"
    assert log.view.members["n2"].port == 9999, "it has moved meanwhile"
    assert log.refused("begin", "y", joiner(host="192.0.2.1")) == "address-taken"
    assert log.refused("begin", "y", joiner("n1", "t2", name="mx2.example.org")) == "no-member", "not another's address"


@pytest.mark.parametrize(
    ("change", "code"),
    [
        ({"token": "t9"}, "token-unknown"),
        ({"name": "mx9.example.org"}, "token-name"),
        ({"product": "gateway/1.0"}, "incompatible"),
        ({"schema": SCHEMA + 1}, "incompatible"),
        ({"realm": "dns:example.org"}, "incompatible"),
        ({"node": "n1", "name": "mx2.example.org", "host": "192.0.2.2"}, "node-known"),
        ({"host": "192.0.2.1"}, "address-taken"),
        ({"name": "MX2 example"}, "bad-name"),
        ({"port": 0}, "bad-address"),
        ({"port": True}, "malformed"),
        ({"host": "two words"}, "bad-address"),
        ({"hash": b"short"}, "malformed"),
        ({"csr": b"x" * 9000}, "malformed"),
        ({"name": "x" * 2000}, "malformed"),
    ],
)
def test_invalid_join_is_rejected_with_a_specific_error_code(change: dict[str, Any], code: str) -> None:
    log = invited()
    log.apply("invite", "t1", b"k" * 32, "mx7.example.org", 60, [])
    assert log.refused("begin", "x", joiner(**change)) == code
    assert log.view.pending is None


def test_incompatible_join_error_lists_all_mismatches() -> None:
    log = invited()
    with pytest.raises(Rejected) as caught:
        log.apply("begin", "x", joiner(product="gateway/1", schema=9, realm="dns:other"))
    for part in ("gateway/1", "mta", "version 1", "9", "dns:other", "standalone"):
        assert part in str(caught.value)


def test_tokens_expire_by_cluster_time_and_can_be_revoked() -> None:
    log = invited(life_s=60)
    log.time += 59_999
    log.apply("invite", "t3", b"k" * 32, "mx3.example.org", 60, [])
    log.time += 1
    assert log.refused("begin", "x", joiner()) == "token-expired"
    log.apply("revoke", "t3")
    assert log.refused("begin", "x", joiner("n3", "t3")) == "token-revoked"
    assert log.refused("revoke", "t9") == "token-unknown"
    log = voter_and_learner()
    assert log.refused("revoke", "t2") == "token-used"


@pytest.mark.slow
def test_number_of_stored_invitations_is_limited() -> None:
    log = founded()
    assert log.refused("invite", "t1", b"k" * 32, "mx1.example.org", 60, []) == "name-taken"
    assert log.refused("invite", "t1", b"k", "mx2.example.org", 60, []) == "malformed"
    assert log.refused("invite", "t1", b"k" * 32, "mx2.example.org", 0, []) == "malformed"
    assert log.refused("invite", "t1", b"k" * 32, "mx2.example.org", MAX_TOKEN_LIFETIME + 1, []) == "malformed"
    for number in range(MAX_INVITATIONS):
        log.apply("invite", f"t{number:04}", b"k" * 32, "mx2.example.org", 60, [])
    assert log.refused("invite", "tx", b"k" * 32, "mx2.example.org", 60, []) == "too-many-tokens"
    assert log.apply("invite", "t0000", b"k" * 32, "mx2.example.org", 60, []) == log.time + 60_000, "idempotent"
    assert log.refused("invite", "t0000", b"j" * 32, "mx2.example.org", 60, []) == "token-exists"
    log.time += 60_000 + EXPIRED_TOKEN_RETENTION_MS + 1
    log.apply("invite", "tx", b"k" * 32, "mx2.example.org", 60, [])
    assert [token.token_id for token in ClusterTables(log.rows).invitations()] == ["tx"]


def test_dead_invitations_make_room_for_new_ones() -> None:
    def invite(token_id: str, life_s: int = 600) -> None:
        log.apply("invite", token_id, b"k" * 32, "mx2.example.org", life_s, [])

    log = founded()
    invite("expired", 1)
    for number in range(MAX_INVITATIONS - 1):
        invite(f"t{number:04}")
    log.apply("revoke", "t0007")
    log.time += 2_000
    for new, dropped in (("first", "expired"), ("second", "t0007")):
        before = {token.token_id for token in ClusterTables(log.rows).invitations()}
        invite(new)
        assert before ^ {token.token_id for token in ClusterTables(log.rows).invitations()} == {new, dropped}
    assert log.refused("invite", "third", b"k" * 32, "mx2.example.org", 60, []) == "too-many-tokens"


def test_new_voter_cannot_be_removed_during_certificate_rotation() -> None:
    """In the simulation members/28, the chain was left with two voters, one removed, which blocked all rotations."""
    log = voter_and_learner()
    log.apply("promoted", "n2")
    log.apply("rotate", "x", [], True)
    for node in ("n1", "n2"):
        log.apply("csr", 3, node, b"csr-3-" + node.encode())
    log.mint()
    assert list(log.pending().members) == ["n1", "n2"]
    assert log.pending().phase == "trust"
    assert log.view.head is not None, "the chain does not name it yet"
    assert list(log.view.head.content().voters) == ["n1"], "the chain does not name it yet"
    assert log.refused("removed", "n2") == "generation-under-way"
    log.trust("n1", "n2")
    log.switch("n1", "n2")
    log.apply("retire", 3)
    assert log.apply("removed", "n2") == 4
    assert log.pending().leaving == ["n2"]
    log.apply("csr", 4, "n1", b"csr-4-n1")
    log.mint()
    log.trust("n2", "n1")
    log.apply("switch", 4)
    log.switch("n1")
    log.apply("retire", 4)
    assert list(log.view.live()) == ["n1"]
    assert list(log.view.head.content().voters) == ["n1"]


def test_join_and_rotation_are_refused_while_a_rotation_is_in_progress() -> None:
    log = invited()
    log.apply("invite", "t3", b"k" * 32, "mx3.example.org", 60, [])
    log.apply("rotate", "x", [], True)
    log.apply("csr", 2, "n1", b"csr-n1")
    log.mint()
    assert log.refused("begin", "y", joiner("n3", "t3")) == "generation-under-way"
    assert log.refused("rotate", "y", [], True) == "generation-under-way"
    found = ClusterTables(log.rows).invitation("t3")
    assert found is not None, "its token is as good as before"
    assert found.used_by is None, "its token is as good as before"


def test_concurrent_joins_share_one_certificate_rotation() -> None:
    log = invited()
    log.apply("invite", "t3", b"k" * 32, "mx3.example.org", 60, [])
    log.apply("begin", "x", joiner())
    assert log.apply("begin", "y", joiner("n3", "t3", csr=b"csr-n3")) == 2
    log.apply("csr", 2, "n1", b"csr-n1")
    assert log.refused(*mint_command(log.view, "n1", "n2")) == "incomplete", "minted before the second one came"
    log.mint()
    log.trust("n1")
    log.switch("n1")
    log.apply("retire", 2)
    assert {each.generation for each in log.view.live().values()} == {2}
    assert len(log.view.live()) == 3


def test_certificates_that_differ_from_the_signing_requests_are_rejected() -> None:
    log = invited()
    log.apply("begin", "x", joiner())
    assert log.refused(*mint_command(log.view, "n2")) == "incomplete"
    assert log.refused(*mint_command(log.view)) == "other-request", "n1 has sent none"
    log.apply("csr", 2, "n1", b"csr-n1")
    early = mint_command(log.view)
    log.apply("csr", 2, "n1", b"csr-n1-again")
    assert log.refused(*early) == "other-request"
    assert log.refused(*mint_command(log.view, "n1", "n2", "n3")) == "incomplete"
    assert log.refused(*mint_command(log.view, number=3)) == "not-under-way"
    assert log.refused("csr", 2, "n2", b"another") == "joiner-bound"
    assert log.refused("csr", 2, "n9", b"another") == "no-member"
    verb, number, root, _, signature, issued = mint_command(log.view)
    assert log.refused(verb, number, root, b"another", signature, issued) == "other-manifest"
    assert log.refused(verb, number, b"", early[3], signature, issued) == "malformed"
    log.mint()
    assert log.refused(*early) == "minted-already"
    assert log.refused("csr", 2, "n1", b"late") == "minted-already"


def test_certificate_rotation_rejects_out_of_order_steps() -> None:
    log = invited()
    assert log.refused("trusted", 2, "n1", []) == "not-under-way"
    log.apply("begin", "x", joiner())
    log.apply("csr", 2, "n1", b"csr-n1")
    log.apply("csr", 2, "n1", b"csr-n1")
    assert log.refused("trusted", 2, "n1", [key(1, "n1"), b"s"]) == "out-of-order"
    log.mint()
    assert log.refused("switched", 2, "n1") == "out-of-order"
    assert log.refused("retire", 2) == "not-switched"
    assert log.refused("switch", 2) == "out-of-order", "no majority has endorsed it"
    assert log.refused("trusted", 2, "n1", []) == "malformed", "a voter must endorse"
    assert log.refused("trusted", 2, "n1", [key(2, "n1"), b"s"]) == "pin", "with the key that the manifest before names"
    first = trust_command(log.view, "n1")
    log.apply(*first)
    log.apply(*first)
    assert log.refused("trusted", 2, "n9", []) == "no-member"
    assert log.refused("retire", 2) == "not-switched"
    log.switch("n1")
    log.switch("n1")
    log.apply("retire", 2)
    log.apply("retire", 2)
    assert log.refused("switched", 2, "n1") == "not-under-way"


def test_rotations_are_numbered_consecutively() -> None:
    log = voter_and_learner()
    assert log.apply("rotate", "again", [], True) == 3
    assert not log.pending().joiners


def test_removal_revokes_the_member_keys_immediately() -> None:
    log = three_voters()
    log.apply("removed", "n3")
    log.apply("removed", "n3")
    assert log.view.members["n3"].pins == []
    assert list(log.view.live()) == ["n1", "n2"]
    assert log.refused("promoted", "n3") == "no-member"
    assert log.refused("address", "n3", "192.0.2.9", 1) == "no-member"
    assert log.refused("removed", "n7") == "no-member"
    assert founded().refused("removed", "n1") == "last-voter"


def test_removing_one_of_two_voters_requires_both_signatures() -> None:
    """Both voters must endorse the next manifest, even if it lists only one of them."""
    log = voter_and_learner()
    log.apply("promoted", "n2")
    log.amend()
    assert log.apply("removed", "n1") == 3
    assert log.apply("removed", "n1") == 3
    assert log.pending().leaving == ["n1"]
    assert log.pending().members == ["n2"]
    assert log.view.members["n1"].pins, "not yet"
    log.apply("csr", 3, "n2", b"csr-n2")
    assert log.refused("csr", 3, "n1", b"csr-n1") == "no-part"
    log.mint()
    log.trust("n2")
    assert log.refused("switch", 3) == "out-of-order", "n1 has not endorsed it"
    log.trust("n1")
    assert log.pending().phase == "trust", "who leaves must not lead then: a leader says when"
    log.apply("switch", 3)
    assert list(log.view.live()) == ["n2"]
    assert log.view.members["n1"].pins == []
    log.switch("n2")
    log.apply("retire", 3)
    assert list(log.head().voters) == ["n2"]


def test_removed_one_of_two_voters_is_awaited_only_until_the_deadline() -> None:
    log = voter_and_learner()
    log.apply("promoted", "n2")
    log.amend()
    log.apply("removed", "n1")
    log.apply("csr", 3, "n2", b"csr-n2")
    log.mint()
    log.time += TRUST_TIMEOUT_MS
    assert log.refused("switch", 3) == "out-of-order", "nobody has endorsed it"
    log.trust("n2")
    during_upgrade = Confinement(is_read=False)
    during_upgrade.has_consistent_results = False
    with during_upgrade:
        assert log.refused("switch", 3) == "out-of-order"
    log.apply("switch", 3)
    assert list(log.view.live()) == list(log.head().voters) == ["n2"]


def test_dead_learner_does_not_block_the_removal_of_another_member() -> None:
    """n3 dies before it can become a voter, while n2 is being removed.

    The generation used to be given up because of n3 and begun again for ever. Nor could n3 be removed, because the
    removal of n2 was under way.
    """
    log = voter_and_learner()
    log.apply("promoted", "n2")
    log.amend()
    log.apply("invite", "t3", b"k" * 32, "mx3.example.org", 60, [])
    complete_generation(log, log.apply("begin", "x", joiner("n3", "t3", csr=b"csr-n3")))
    log.apply("leaving", "n2")
    assert log.apply("removed", "n2") == 4
    assert log.refused("leaving", "n3") == "change-under-way"
    log.apply("csr", 4, "n1", b"csr-4-n1")
    log.time += COLLECT_TIMEOUT_MS
    assert log.apply("overdue", 4) is True
    assert log.pending().excluded == ["n3"]
    log.mint()
    log.trust("n1", "n2")
    log.apply("switch", 4)
    log.switch("n1")
    log.apply("retire", 4)
    log.apply("leaving", "n3")
    assert log.apply("removed", "n3") is None
    assert list(log.view.live()) == ["n1"]


def test_removal_is_refused_if_it_would_stall_the_pending_rotation() -> None:
    """One administrator leaves n3 out of a generation, and another removes n2 meanwhile.

    n1 alone would then have to endorse for three voters, and all later changes used to wait for that for ever.
    """
    log = three_voters()
    log.apply("rotate", "x", ["n3"], True)
    assert log.refused("removed", "n2") == "generation-under-way", "without it one of three could endorse"
    log.apply("abort", 4, "n2 is down")
    assert log.apply("removed", "n2") is None, "then n1 and n3 can"
    log = three_voters()
    log.apply("rotate", "x", ["n3"], True)
    for node in ("n1", "n2"):
        log.apply("csr", 4, node, b"csr-4-" + node.encode())
    log.mint()
    assert log.refused("removed", "n2") == "generation-under-way"
    log.trust("n1", "n2")
    log.switch("n1", "n2")
    log.apply("retire", 4)
    assert log.apply("removed", "n2") == 5, "of two it endorses, then goes"
    assert log.pending().leaving == ["n2"], "of two it endorses, then goes"


def test_removing_an_unresponsive_member_unblocks_the_rotation() -> None:
    log = three_voters()
    log.apply("rotate", "x", [], True)
    for node in ("n1", "n2"):
        log.apply("csr", 4, node, b"a" + node.encode())
    log.apply("removed", "n3")
    log.mint()
    log.trust("n1", "n2")
    assert log.pending().phase == "switch"
    log = three_voters()
    log.apply("rotate", "x", [], True)
    for node in ("n1", "n2", "n3"):
        log.apply("csr", 4, node, b"a" + node.encode())
    log.mint()
    log.trust("n1", "n2")
    assert log.pending().phase == "trust"
    log.apply("removed", "n3")
    assert log.pending().phase == "switch"


def test_promoted_learner_is_added_to_the_signed_voter_list() -> None:
    log = voter_and_learner()
    assert list(log.head().voters) == ["n1"], "a joiner does not count"
    assert log.apply("amend", "x", "") is None, "nor does a learner"
    log.apply("promoted", "n2")
    assert log.refused("amended", 3, "n1", [key(2, "n1"), b"s"]) == "not-under-way"
    assert log.apply("amend", "x", "") == log.apply("amend", "x", "") == 3, "asking again changes nothing"
    assert log.refused("amended", 3, "n2", [key(2, "n2"), b"s"]) == "no-voter", "only who is one already"
    assert log.refused("amended", 3, "n1", [key(1, "n1"), b"s"]) == "pin"
    log.apply("amended", 3, "n1", [key(2, "n1"), b"s"])
    head = log.view.head
    assert head is not None
    assert head.root == b""
    assert list(log.head().voters) == ["n1", "n2"]
    assert log.view.amendment is None
    assert log.apply("amend", "x", "") is None
    log.apply("rotate", "x", [], True)
    assert log.pending().sequence == 4, "numbers of manifests are never used again"
    assert log.refused("amend", "x", "") == "generation-under-way"


def test_third_member_is_added_to_the_signed_voter_list_before_promotion() -> None:
    """From two voters to three, the chain names the new voter before it is promoted.

    A majority is two in both cases, so whoever dies next, the nodes that can decide can also endorse. That does not
    hold from one voter to two.
    """
    log = voter_and_learner()
    assert log.refused("amend", "x", "n2") == "out-of-order", "the chain of one names it when it votes"
    log.apply("promoted", "n2")
    log.amend()
    log.apply("invite", "t3", b"k" * 32, "mx3.example.org", 60, [])
    complete_generation(log, log.apply("begin", "x", joiner("n3", "t3", csr=b"csr-n3")))
    log.amend("n3")
    assert list(log.head().voters) == ["n1", "n2", "n3"]
    assert log.view.members["n3"].role == "learner"


def test_certificate_rotation_cancels_a_pending_voter_list_update() -> None:
    log = three_voters()
    log.apply("invite", "t4", b"k" * 32, "mx4.example.org", 60, [])
    number = log.apply("begin", "x", joiner("n4", "t4", csr=b"csr-n4"))
    complete_generation(log, number)
    log.apply("promoted", "n4")
    first = log.apply("amend", "x", "")
    log.apply("amended", first, "n1", [key(number, "n1"), b"s"])
    log.apply("rotate", "x", [], True)
    assert log.view.amendment is None
    assert log.refused("amended", first, "n2", [key(number, "n2"), b"s"]) == "not-under-way"
    complete_generation(log, number + 1)
    assert sorted(log.head().voters) == ["n1", "n2", "n3", "n4"], "the generation has brought them up to date"


def test_removing_a_member_cancels_a_pending_voter_list_update() -> None:
    """The amendment may list the removed member, which would make a majority of two voters impossible."""
    log = voter_and_learner()
    log.apply("promoted", "n2")
    number = log.apply("amend", "x", "")
    log.apply("removed", "n2")
    assert log.refused("amended", number, "n1", [key(2, "n1"), b"s"]) == "not-under-way"
    log.apply("rotate", "x", [], False)
    complete_generation(log, 3)
    assert list(log.head().voters) == ["n1"]


def test_timed_out_certificate_rotation_aborts_or_skips_unresponsive_members() -> None:
    log = three_voters()
    log.apply("rotate", "x", [], True)
    for node in ("n1", "n2"):
        log.apply("csr", 4, node, b"a" + node.encode())
    assert log.refused("overdue", 4) == "out-of-order", "it is early"
    log.time += COLLECT_TIMEOUT_MS
    assert log.apply("overdue", 4) is False
    assert log.view.pending is None
    assert log.view.aborted == log.time
    given_up = ClusterTables(log.rows).generation(4)
    assert given_up is not None
    assert given_up.phase == "aborted"
    assert "mx3.example.org" in given_up.reason
    assert log.apply("rotate", "x", [], False) == 5, "the number is not used again"
    for node in ("n1", "n2"):
        log.apply("csr", 5, node, b"b" + node.encode())
    log.time += COLLECT_TIMEOUT_MS
    assert log.apply("overdue", 5) is True
    assert log.pending().excluded == ["n3"]
    assert log.refused("csr", 5, "n3", b"late") == "no-part"
    complete_generation(log, 5)
    outdated = log.view.members["n3"]
    assert outdated.role == "learner"
    assert outdated.asleep_since == log.time
    assert outdated.pins == [pin(3, "n3")]
    assert list(log.head().voters) == ["n1", "n2"], "then it is no voter either"


def test_membership_changes_are_refused_while_a_required_signer_is_down() -> None:
    """n2 has not switched when its generation comes into force, and is then removed or left out of the next one.

    The next manifest needs the endorsement of n2, because the chain still names only n1 and n2. That generation used to
    wait for ever, and so did all later changes.
    """
    log = voter_and_learner()
    log.apply("promoted", "n2")
    log.amend()
    log.apply("invite", "t3", b"k" * 32, "mx3.example.org", 60, [])
    number = log.apply("begin", "x", joiner("n3", "t3", csr=b"csr-n3"))
    for node in ("n1", "n2"):
        log.apply("csr", number, node, b"csr-" + node.encode())
    log.mint()
    log.trust("n1", "n2")
    log.switch("n1", "n3")
    log.time += RETIRE_TIMEOUT_MS
    log.apply("promoted", "n3")
    log.apply("retire", number)
    assert log.view.members["n2"].asleep_since
    assert set(log.head().voters) == {"n1", "n2"}
    log.apply("leaving", "n2")
    assert log.refused("removed", "n2") == "endorsement-needed"
    assert log.refused("rotate", "x", [], True) == "endorsement-needed"
    log.apply("invite", "t4", b"k" * 32, "mx4.example.org", 60, [])
    assert log.refused("begin", "y", joiner("n4", "t4", csr=b"csr-n4")) == "endorsement-needed"
    log.apply("awake", "n2")
    number = log.apply("removed", "n2")
    assert log.pending().leaving == ["n2"], "it endorses the generation without it"


def test_rotation_can_exclude_a_member_explicitly() -> None:
    log = three_voters()
    assert log.refused("rotate", "x", ["n9"], True) == "no-member"
    assert log.refused("rotate", "x", ["n2", "n3"], True) == "no-quorum-left"
    log.apply("rotate", "x", ["n3"], True)
    complete_generation(log, 4)
    assert log.view.members["n3"].asleep_since == log.time
    log.apply("rotate", "y", [], True)
    assert log.pending().members == ["n1", "n2"], "a member with an outdated certificate is not waited for"


def test_rotation_fails_when_one_of_two_voters_is_down() -> None:
    log = voter_and_learner()
    log.apply("promoted", "n2")
    log.amend()
    assert log.refused("rotate", "x", ["n2"], True) == "no-quorum-left"
    log.apply("rotate", "x", [], False)
    log.apply("csr", 3, "n1", b"a")
    log.time += COLLECT_TIMEOUT_MS
    assert log.apply("overdue", 3) is False
    given_up = ClusterTables(log.rows).generation(3)
    assert given_up is not None
    assert "1 of 2 voters" in given_up.reason


def test_member_that_missed_rotations_is_readmitted_as_a_learner() -> None:
    log = three_voters()
    request = b"csr-back"
    assert log.refused("return", "x", "n3", pin(3, "n3"), request) == "not-asleep"
    for number in (4, 5, 6):
        log.apply("rotate", "x", ["n3"] if number == 4 else [], True)
        complete_generation(log, number)
    assert log.refused("return", "x", "n3", pin(4, "n3"), request) == "pin"
    assert log.refused("return", "x", "n9", pin(3, "n3"), request) == "no-member"
    assert log.refused("return", "x", "n3", pin(3, "n3"), b"") == "malformed"
    assert log.apply("return", "x", "n3", pin(3, "n3"), request) == 7
    assert log.apply("return", "x", "n3", pin(3, "n3"), b"csr-again") == 7, (
        "it may ask with another key until it is minted"
    )
    assert log.pending().requests["n3"] == b"csr-again"
    assert log.pending().joiners == {"n3": ""}
    complete_generation(log, 7)
    back = log.view.members["n3"]
    assert back.asleep_since == 0
    assert back.pins == [pin(7, "n3")]
    assert back.generation == 7
    assert back.role == "learner", "it votes again when its log has caught up"


def test_readmission_is_refused_after_the_maximum_downtime() -> None:
    log = three_voters()
    log.apply("rotate", "x", ["n3"], True)
    complete_generation(log, 4)
    log.time += MAX_OUTDATED_MS + 1
    assert log.refused("return", "x", "n3", pin(3, "n3"), b"csr") == "slept-too-long"
    with pytest.raises(Rejected, match="invite it again"):
        log.apply("return", "x", "n3", pin(3, "n3"), b"csr")


def test_lagging_member_keeps_its_old_certificate_after_a_rotation() -> None:
    log = three_voters()
    log.apply("rotate", "x", [], True)
    for node in ("n1", "n2", "n3"):
        log.apply("csr", 4, node, b"a" + node.encode())
    log.mint()
    log.trust("n1")
    assert log.refused("switch", 4) == "out-of-order"
    log.trust("n2")
    log.apply("switch", 4)
    assert log.pending().phase == "switch"
    assert sorted(log.view.head.endorsements) == ["n1", "n2"]
    log.switch("n1", "n2")
    assert log.refused("retire", 4) == "not-switched", "it has a while"
    log.time += RETIRE_TIMEOUT_MS
    log.apply("retire", 4)
    late = log.view.members["n3"]
    assert late.asleep_since == log.time
    assert late.role == "voter"
    assert late.pins == [pin(3, "n3"), pin(4, "n3")]
    log.apply("awake", "n3")
    assert log.view.members["n3"].asleep_since == 0
    assert log.view.members["n3"].pins == [pin(4, "n3")]
    log.apply("rotate", "x", ["n3"], True)
    complete_generation(log, 5)
    assert log.refused("awake", "n3") == "no-certificate"


def test_rotation_can_be_aborted_only_before_certificates_are_issued() -> None:
    log = invited()
    log.apply("begin", "x", joiner())
    assert log.refused("abort", 3, "") == "not-under-way"
    log.apply("abort", 2, "asked for")
    assert list(log.view.members) == ["n1"]
    assert log.view.pending is None
    token = ClusterTables(log.rows).invitation("t2")
    assert token is not None
    assert token.used_by is None
    assert log.apply("begin", "x", joiner()) == 3, "with the same token, under a new number"
    log.apply("csr", 3, "n1", b"csr-n1")
    log.mint()
    assert log.refused("abort", 3, "") == "minted-already"


def test_pruning_old_certificate_rotations_preserves_the_trust_chain() -> None:
    log = founded()
    for number in range(2, 2 + 2 * MAX_OLD_GENERATIONS):
        log.apply("rotate", "x", [], True)
        complete_generation(log, number)
    kept = ClusterTables(log.rows).generations()
    assert len(kept) <= MAX_OLD_GENERATIONS + 1
    assert kept[-1].number == 2 * MAX_OLD_GENERATIONS + 1
    assert len(ClusterTables(log.rows).links()) == 2 * MAX_OLD_GENERATIONS + 1, "a node that was down follows the chain"


def test_node_removed_while_joining_is_excluded_from_certificate_rotation() -> None:
    log = invited()
    log.apply("begin", "x", joiner())
    assert log.refused("promoted", "n2") == "no-certificate"
    log.apply("removed", "n2")
    log.apply("csr", 2, "n1", b"a")
    log.mint("n1")
    assert not log.pending().joiners
    assert log.pending().switched == []


def test_learner_cannot_be_promoted_until_new_certificates_are_trusted() -> None:
    """Otherwise a member that has yet to endorse the manifest would expect a different one, and never endorse it."""
    log = voter_and_learner()
    log.apply("invite", "t3", b"k" * 32, "mx3.example.org", 60, [])
    log.apply("begin", "x", joiner("n3", "t3", csr=b"csr-n3"))
    for node in ("n1", "n2"):
        log.apply("csr", 3, node, f"csr-3-{node}".encode())
    log.mint()
    pins = {each: pin(3, each) for each in ("n1", "n2", "n3")}
    known, coming, head = log.view.info, log.pending(), log.view.head
    assert coming.phase == "trust"
    assert known is not None
    assert head is not None
    assert log.refused("promoted", "n2") == "generation-under-way"
    assert expected_manifest(known, head, log.view.live().values(), coming, pins).pack() == coming.manifest
    log.trust("n1", "n2")
    assert log.pending().phase == "switch"
    log.apply("promoted", "n2")
    assert log.view.members["n2"].role == "voter"


def test_address_can_be_changed_unless_invalid_or_taken() -> None:
    log = voter_and_learner()
    log.apply("address", "n2", "mx2-new.example.org", 9778)
    member = log.view.members["n2"]
    assert (member.host, member.port, len(member.pins)) == ("mx2-new.example.org", 9778, 1)
    assert log.refused("address", "n1", "mx2-new.example.org", 9778) == "address-taken"
    assert log.refused("address", "n1", "", 9778) == "bad-address"


def test_join_is_refused_at_the_member_limit() -> None:
    log = voter_and_learner()
    for number in range(3, 10):
        log.apply("invite", f"t{number}", b"k" * 32, f"mx{number}.example.org", 60, [])
        number_ = log.apply("begin", "x", joiner(f"n{number}", f"t{number}"))
        live = list(log.view.live())
        for node in live[:-1]:
            log.apply("csr", number_, node, node.encode())
        log.mint()
        log.trust(*live[:-1])
        log.switch(*live[:-1])
        log.apply("retire", number_)
    assert len(log.view.live()) == 9
    log.apply("invite", "t10", b"k" * 32, "mx10.example.org", 60, [])
    assert log.refused("begin", "x", joiner("n10", "t10")) == "full"


def test_destroy_requires_confirmation_and_is_final() -> None:
    log = voter_and_learner()
    assert log.refused("recorded", "n1") == "out-of-order"
    assert log.refused("destroy", "e1", "post", True, "", False) == "not-confirmed"
    assert log.refused("destroy", "e1", "mail", False, "", False) == "has-members"
    assert log.apply("destroy", "e1", "mail", True, "moved away", False) == "e1"
    assert log.apply("destroy", "e2", "mail", False, "", False) == "e1", "decided once"
    assert log.refused("destroy", "e2", "post", True, "", False) == "not-confirmed"
    assert log.refused("invite", "t7", b"k" * 32, "mx7.example.org", 60, []) == "destroyed"
    assert log.refused("signed", "n9", b"key", b"signature") == "no-member"
    assert log.refused("signed", "n2", b"", b"signature") == "malformed"
    assert log.refused("signed", "n2", b"key", b"s" * 2_000) == "malformed"
    log.apply("signed", "n2", b"key", b"signature")
    log.apply("signed", "n1", b"key", b"other")
    log.apply("signed", "n1", b"key", b"signature")
    log.apply("recorded", "n2")
    log.apply("recorded", "n2")
    decided = log.view.destruction
    assert decided is not None
    assert (decided.event_id, decided.recorded) == ("e1", ["n2"])
    assert decided.signatures == {each: [b"key", b"signature"] for each in ("n1", "n2")}
    assert founded().apply("destroy", "e1", "mail", False, "", False) == "e1", "alone it needs no more than the name"


@pytest.mark.parametrize(
    "command",
    [None, 7, [], ["nonsense"], [["invite"]], ["invite"], ["invite", 1, 2, 3, 4], ["csr", 1.5, "n1", b""],
     ["begin", "x", [1]], ["csr", 2, "n" * 600, b"x"], ["minted", 2, b"r", b"m", b"s", {"n1": 3}],
     ["genesis", [], [], []], ["trusted", True, "n1", []]],
)  # fmt: skip
def test_malformed_command_is_rejected_without_changing_state(command: Any) -> None:
    log = invited()
    log.apply("begin", "x", joiner())
    before = dict(log.rows.rows)
    with pytest.raises((Rejected, FrameError)):
        log.replicas[0][0].apply(command, log.rows, log.time)
    assert log.rows.rows == before


def test_invite_is_refused_before_the_cluster_is_initialized() -> None:
    log = Log()
    assert log.refused("invite", "t2", b"k" * 32, "mx2.example.org", 60, []) == "no-cluster"
    assert log.view.info is None
    assert log.view.active is None
    assert log.view.revision == 0


def test_only_one_member_can_leave_at_a_time() -> None:
    log = voter_and_learner()
    log.apply("invite", "t3", b"k" * 32, "mx3.example.org", 60, [])
    log.apply("begin", "x", joiner("n3", "t3"))
    assert log.refused("leaving", "n1") == "last-voter", "a learner is none"
    assert log.refused("leaving", "n9") == "no-member"
    log = three_voters()
    log.apply("leaving", "n1")
    log.apply("leaving", "n1")
    assert log.view.removing == "n1"
    assert log.view.members["n1"].role == "voter"
    assert log.view.members["n1"].pins
    assert log.refused("leaving", "n2") in ("change-under-way", "last-voter")
    assert log.refused("leaving", "n3") == "change-under-way"
    log.apply("removed", "n1")
    assert log.view.removing == ""
    assert log.view.members["n1"].pins == []
    log.apply("leaving", "n1")
    assert log.view.removing == "", "that is done"
    log.apply("leaving", "n3")
    assert log.view.removing == "n3"
