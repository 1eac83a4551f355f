"""Hellos and refusals: each difference has its own reason, and says what differs and what is allowed."""

import logging
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from raftcluster.errors import Refusal
from raftcluster.internal import limits
from raftcluster.transport import acceptor, handshake
from raftcluster.transport.acceptor import RateLimiter
from raftcluster.transport.handshake import JOIN, KINDS, RAFT, SNAPSHOT
from raftcluster.transport.ports import Identity, Peer, SubjectId
from raftcluster.transport.refusals import REASONS, HungUp, RefusalCounter, Refused

ABOUT = {"product": "gateway/4.2", "schema": {"greylist": 1, "config": 2}}
OURS = handshake.hello("mail", RAFT, ABOUT)


def refused(theirs: Any, kinds: tuple[str, ...] = KINDS) -> Refused:
    with pytest.raises(Refused) as caught:
        handshake.check_hello(OURS, theirs, kinds)
    assert caught.value.reason in REASONS
    return caught.value


def test_identical_hello_messages_are_compatible() -> None:
    for kind in KINDS:
        theirs = handshake.hello("mail", kind, ABOUT)
        assert handshake.check_hello(OURS, theirs, KINDS) == theirs


@pytest.mark.parametrize("version", [None, "0.7.0", "0.9.1", 1, "1.0.0", "2.0.1", "3.0.0", "20.0.0"])
@pytest.mark.parametrize("product", ["gateway/0.3", "gateway/4.2"])
def test_link_is_refused_exactly_if_the_peer_is_older_than_3_0(version: object, product: str) -> None:
    theirs = {name: value for name, value in (OURS | {"version": version, "product": product}).items() if value}
    ordinary, accepting_reverse = (OURS, theirs), (OURS, theirs | handshake.REVERSE)
    dialing_reverse = [(OURS | handshake.REVERSE, theirs | {"kind": kind}) for kind in (RAFT, JOIN)]
    for ours, other in (ordinary, accepting_reverse, *dialing_reverse):
        if version in ("3.0.0", "20.0.0"):
            assert handshake.check_hello(ours, other, KINDS) == other
        else:
            with pytest.raises(Refused, match=r"upgrade all hosts to 3\.0 first, or stop the nodes on all hosts"):
                handshake.check_hello(ours, other, KINDS)


@pytest.mark.parametrize("kind", [kind for kind in KINDS if kind != RAFT])
def test_stream_needs_no_version(kind: str) -> None:
    theirs = handshake.hello("mail", kind, ABOUT)
    del theirs["version"]
    assert handshake.check_hello(OURS, theirs, KINDS) == theirs


def test_application_cannot_override_protocol_fields_in_the_hello_message() -> None:
    hello_frame = handshake.hello(
        "mail", RAFT, {**ABOUT, "cluster": "other", "protocol": 99, "kind": JOIN, "zone": "x"}
    )
    assert (hello_frame["cluster"], hello_frame["protocol"], hello_frame["kind"], hello_frame["zone"]) == (
        "mail",
        handshake.PROTOCOL,
        RAFT,
        "x",
    )


@pytest.mark.parametrize(
    ("change", "reason", "says"),
    [
        ({"protocol": 9, "oldest": 8}, "protocol", ["8 to 9", "1 to 1"]),
        ({"protocol": 0, "oldest": 0}, "protocol", ["0 to 0", "1 to 1", "upgrade"]),
        ({"cluster": "other"}, "cluster", ["other", "mail"]),
        ({"product": "else/4.2"}, "product", ["else/4.2", "gateway/4.2", "same product"]),
        ({"schema": {"greylist": 2, "config": 2}}, "schema", ["greylist 2 there, 1 here"]),
        ({"schema": {"greylist": 1}}, "schema", ["config 'absent' there, 2 here"]),
        ({"schema": {"greylist": 1, "config": 2, "x": 1}}, "schema", ["x 1 there, 'absent' here"]),
        ({"kind": "telnet"}, "kind", ["telnet", "raft, snapshot, verify, status, join"]),
    ],
)
def test_handshake_error_says_which_field_is_incompatible(change: dict[str, Any], reason: str, says: list[str]) -> None:
    error = refused({**OURS, **change})
    assert error.reason == reason
    for words in says:
        assert words in str(error)


def test_unsupported_connection_kind_is_refused() -> None:
    assert refused({**OURS, "kind": SNAPSHOT}, (RAFT,)).reason == "kind"


def test_handshake_succeeds_if_protocol_version_ranges_overlap() -> None:
    newer = {**OURS, "protocol": handshake.PROTOCOL + 1, "oldest": handshake.PROTOCOL}
    assert handshake.check_hello(OURS, newer, KINDS) == newer
    other_build = {**OURS, "product": "gateway/5.0"}
    assert handshake.check_hello(OURS, other_build, KINDS) == other_build


def test_handshake_succeeds_if_peers_share_a_product_name() -> None:
    renamed = {**OURS, "product": "filter/5.0"}
    both = {"products": ["gateway", "filter"]}
    for ours, theirs in (({**OURS, **both}, renamed), (OURS, {**renamed, **both})):
        assert handshake.check_hello(ours, theirs, KINDS) == theirs
        assert handshake.check_hello(theirs, ours, KINDS) == ours
    assert refused({**renamed, "products": ["filter"]}).reason == "product"
    assert refused({**renamed, "products": "gateway filter"}).reason == "product"
    assert refused({**renamed, "products": [["gateway"], "filter", 7]}).reason == "product"


@pytest.mark.parametrize("field", ["protocol", "oldest", "cluster", "product", "kind", "schema"])
@pytest.mark.parametrize("value", [None, True, 1.5, b"x", []])
def test_malformed_hello_message_is_rejected(field: str, value: Any) -> None:
    assert refused({**OURS, field: value}).reason == "hello"
    assert refused({key: kept for key, kept in OURS.items() if key != field}).reason == "hello"


@pytest.mark.slow
@given(
    st.recursive(
        st.none() | st.integers() | st.text(max_size=5) | st.binary(max_size=5),
        lambda x: st.lists(x, max_size=3) | st.dictionaries(st.sampled_from([*OURS, "refused"]), x, max_size=6),
        max_leaves=10,
    )
)
def test_arbitrary_value_is_rejected_as_a_hello_message(value: Any) -> None:
    refused(value)


def test_refusal_reason_survives_serialization() -> None:
    sent = refused({**OURS, "cluster": "other"})
    received = refused(sent.frame())
    assert (received.reason, received.by_peer, received.exit_code) == ("cluster", True, 15)
    assert sent.message in received.message


def test_refusal_text_from_a_peer_is_truncated_and_sanitized() -> None:
    error = refused({"refused": "no such reason", "text": "a\n\x1b[31m" + "x" * 10_000, "remedy": 7})
    assert error.reason == "hello"
    assert "\n" not in str(error)
    assert "\x1b" not in str(error)
    assert len(str(error)) < 600


@pytest.mark.parametrize("field", ["cluster", "product", "kind"])
def test_text_from_a_peer_is_sanitized_in_handshake_errors(field: str) -> None:
    """They go into the log, where they must not begin lines of their own."""
    error = refused({**OURS, field: "a\n\x1b[31m" + "x" * 10_000})
    assert error.reason == field
    assert "\n" not in str(error)
    assert "\x1b" not in str(error)
    assert len(error.message) < 600


PEERS = {"b": Peer("b", ("127.0.0.1", 1), frozenset([b"1" * 32, b"2" * 32]))}


def test_peer_is_admitted_only_with_a_member_certificate() -> None:
    assert handshake.admit(SubjectId("mail", 1, "b"), b"2" * 32, "mail", PEERS) is PEERS["b"]
    for subject, pin, reason in (
        (SubjectId("other", 1, "b"), b"1" * 32, "cluster"),
        (SubjectId("mail", 1, "c"), b"1" * 32, "not-a-member"),
        (SubjectId("mail", 1, "b"), b"3" * 32, "pin"),
    ):
        with pytest.raises(Refused) as caught:
            handshake.admit(subject, pin, "mail", PEERS)
        assert caught.value.reason == reason
        assert caught.value.subject == subject.node_id


def test_refusal_error_includes_the_peer_name_and_id() -> None:
    peers = {name: Peer(name, ("127.0.0.1", 1), frozenset(), f"mx-{name}") for name in "ab"}
    with pytest.raises(Refused, match="mx-b uses key") as pin:
        handshake.admit(SubjectId("mail", 1, "b"), b"3" * 32, "mail", peers)
    with pytest.raises(Refused, match="mx-a must be dialed") as direction:
        handshake.check_direction("a", "b", lambda peer: peers[peer].label)
    assert (pin.value.subject, direction.value.subject) == ("b", "a")


def test_only_the_node_with_the_higher_id_may_dial() -> None:
    handshake.check_direction("b", "a")
    for dialler, accepts in (("a", "b"), ("a", "a")):
        with pytest.raises(Refused, match="must be dialed by its peer"):
            handshake.check_direction(dialler, accepts)


def test_refusal_error_has_a_code_and_a_reason() -> None:
    error = Refused("pin", "no", subject="b")
    assert isinstance(error, Refusal)
    assert (error.code, error.reason) == ("link-refused", "pin")


def test_identity_repr_hides_the_private_key() -> None:
    assert "SECRET" not in repr(Identity("c", "a", 1, b"certificate", b"SECRET"))


def test_tls_error_is_logged_even_right_after_a_peer_disconnects(caplog: pytest.LogCaptureFixture) -> None:
    log = RefusalCounter()
    with caplog.at_level(logging.INFO, "raftcluster.transport"):
        log.note("b", HungUp())
        log.note("b", Refused("tls", "bad record"))
    assert ([record.levelname for record in caplog.records], log.counts) == (["INFO", "WARNING"], {"tls": 2})


def test_refusals_are_logged_with_lazy_formatting(caplog: pytest.LogCaptureFixture) -> None:
    RefusalCounter().note("192.0.2.7", Refused("pin", "wrong key", remedy="join again"))
    (record,) = caplog.records
    assert record.msg == "refused [%s] %s: %s%s%s"
    assert record.args == ("pin", "192.0.2.7", "wrong key", " (join again)", "")
    assert record.module == "refusals"


@pytest.mark.slow
def test_logging_of_refused_connections_is_rate_limited(caplog: pytest.LogCaptureFixture) -> None:
    clock = [100.0]
    log = RefusalCounter(lambda: clock[0])
    with caplog.at_level(logging.INFO, "raftcluster.transport"):
        for _ in range(1000):
            log.note("b from 192.0.2.7", Refused("pin", "wrong key", remedy="join again"))
        log.note("c from 192.0.2.8", Refused("pin", "wrong key"))
        log.note("b from 192.0.2.7", Refused("expired", "too old"))
    assert [record.getMessage() for record in caplog.records] == [
        "refused [pin] b from 192.0.2.7: wrong key (join again)",
        "refused [pin] c from 192.0.2.8: wrong key",
        "refused [expired] b from 192.0.2.7: too old",
    ]
    assert log.counts == {"pin": 1001, "expired": 1}
    clock[0] += limits.REFUSAL_LOG_SECONDS
    caplog.clear()
    log.note("b from 192.0.2.7", Refused("pin", "wrong key"))
    assert caplog.messages == ["refused [pin] b from 192.0.2.7: wrong key; 999 more like this since the last line"]
    for number in range(5000):
        log.note(f"2001:db8::{number:x}", Refused("rate", "many"))
    assert len(log._log._logged_at) <= 1_024


def test_rate_limiter_tracks_each_key_separately() -> None:
    clock = [100.0]
    limiter = RateLimiter(3, 2, lambda: clock[0])
    assert [limiter.take("a") for _ in range(5)] == [True, True, True, False, False]
    assert limiter.take("b")
    clock[0] += 0.5
    assert [limiter.take("a") for _ in range(2)] == [True, False]
    for number in range(5000):
        limiter.take(str(number))
    assert len(limiter._level) <= acceptor._ADDRESSES
