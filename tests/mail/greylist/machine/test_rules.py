"""Normalization of triplets (network, sender, recipient), and the decision to pass or defer."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from raftcluster.errors import Rejected
from raftcluster.mail.greylist import limits as greylist_limits
from raftcluster.mail.greylist.machine.aliases import OWN
from raftcluster.mail.greylist.machine.rules import (
    DEFER,
    KEY_BYTES,
    PASS,
    Triplet,
    key_of,
    network_of,
    normal_recipient,
    normal_sender,
    triplet_of,
)
from raftcluster.mail.greylist.machine.settings import Settings, waits_of
from raftcluster.mail.greylist.machine.standing import Standing

SENDERS = [
    ("user@example.org", b"user@example.org"),
    ("User@Example.ORG", b"user@example.org"),
    ("user@example.org.", b"user@example.org"),
    ("", b""),
    ("<>", b""),
    ("root", b"root"),
    ("Root+x", b"root+x"),
    ("<>+", b"<>+"),
    # BATV: the tag changes daily
    ("prvs=1234abcdef=user@example.org", b"user@example.org"),
    ("PRVS=9999FEDCBA=User@example.org", b"user@example.org"),
    ("msprvs1=17890hKdw0zGg=bounces-9@example.org", b"bounces-#@example.org"),
    ("btv1==012345678ab==user@example.org", b"user@example.org"),
    ("prvs=a=prvs=b=user@example.org", b"user@example.org"),
    ("prvs=1234abcdef=@example.org", b"prvs=1234abcdef=@example.org"),
    # SRS: hash and day change
    ("SRS0=HHHH=TT=example.org=user@forward.net", b"srs:example.org=user@forward.net"),
    ("SRS0+yf09=Cw=orig.example.org=alice@forward.net", b"srs:orig.example.org=alice@forward.net"),
    ("SRS0-yf09=Cw=example.org=alice+x@forward.net", b"srs:example.org=alice@forward.net"),
    ("SRS1=G7tR=first.net==HHHH=TT=example.org=user@second.net", b"srs:first.net=example.org=user@second.net"),
    ("srs0=broken@forward.net", b"srs0=broken@forward.net"),
    # VERP and sub-addresses
    ("list+user=example.net@lists.org", b"list@lists.org"),
    ("bounce-4711-user=example.net@lists.org", b"bounce-#-user=example.net@lists.org"),
    ("news_20250101_77@lists.org", b"news_#_#@lists.org"),
    ("mail2you@lists.org", b"mail2you@lists.org"),
    ("4711@qq.example", b"4711@qq.example"),
    ("+49301234@sms.example", b"+#@sms.example"),
    # unusual but unambiguous
    ('"a@b"@example.org', b'"a@b"@example.org'),
    ("a@b@example.org", b"a@b@example.org"),
    ("user@", b"user@"),
    ("@example.org", b"@example.org"),
    ("müller@Example.org", "müller@example.org".encode()),
    (b"\xff\xfe@Example.org", b"\xff\xfe@example.org"),
    ("\udcff\udcfe@example.org", b"\xff\xfe@example.org"),
    ("user@[192.0.2.1]", b"user@[192.0.2.1]"),
]

NETWORKS = [
    ("192.0.2.77", 24, 64, b"192.0.2.0/24"),
    ("192.0.2.77", 32, 64, b"192.0.2.77/32"),
    ("192.0.2.77", 8, 64, b"192.0.0.0/8"),
    ("2001:db8:1:2:3:4:5:6", 24, 64, b"2001:db8:1:2::/64"),
    ("2001:DB8:1:2::1", 24, 48, b"2001:db8:1::/48"),
    ("2001:db8::1", 24, 128, b"2001:db8::1/128"),
    ("::ffff:192.0.2.77", 24, 64, b"192.0.2.0/24"),
    ("::ffff:c000:24d", 24, 64, b"192.0.2.0/24"),
    ("fe80::1%eth0", 24, 64, b"fe80::/64"),
]


@pytest.mark.parametrize(("seen", "normal"), SENDERS)
def test_sender_is_normalized(seen: str | bytes, normal: bytes) -> None:
    assert normal_sender(seen) == normal


@pytest.mark.parametrize(
    ("seen", "normal"),
    [
        ("User+Tag-12@Example.ORG.", b"user+tag-12@example.org"),
        ("postmaster", b"postmaster"),
        (b"\xc3\x28@x.org", b"\xc3\x28@x.org"),
    ],
)
def test_recipient_is_normalized(seen: str | bytes, normal: bytes) -> None:
    assert normal_recipient(seen) == normal


@pytest.mark.parametrize(("client", "prefix4", "prefix6", "network"), NETWORKS)
def test_client_address_is_masked_to_its_network(client: str, prefix4: int, prefix6: int, network: bytes) -> None:
    assert network_of(client, prefix4, prefix6) == network


@pytest.mark.parametrize(
    "client", ["", "unknown", "192.0.2", "192.0.2.256", "192.0.2.1 ", "1.2.3.4:25", ":::", "::g", "é"]
)
def test_invalid_client_address_is_rejected(client: str) -> None:
    with pytest.raises(Rejected, match="no IP address"):
        network_of(client, 24, 64)


@pytest.mark.parametrize(
    "address",
    [
        "a\0b@example.org",
        "a\rb@example.org",
        "a\n@example.org",
        b"\x7f@example.org",
        "x" * 10_240 + "@example.org",
        "\x01" * 2_000 + "@example.org",
        "\ud800@x",
    ],
)
def test_malicious_addresses_normalize_to_printable_text(address: str | bytes) -> None:
    for normalise in (normal_sender, normal_recipient):
        normal = normalise(address)
        assert normal.decode().isprintable()
        assert len(normal) <= greylist_limits.ADDRESS_BYTES
        assert normal.endswith((b"@example.org", b"@x"))
        assert normalise(normal) == normal


def test_empty_recipient_is_rejected() -> None:
    with pytest.raises(Rejected, match="empty"):
        normal_recipient("")


def test_address_of_maximum_length_is_kept_unchanged() -> None:
    longest = b"x" * greylist_limits.ADDRESS_BYTES
    assert normal_sender(longest) == longest


def test_distinct_overlong_addresses_stay_distinct_after_normalization() -> None:
    half = b"x" * greylist_limits.ADDRESS_BYTES
    assert normal_sender(half + b"a" + half) == normal_sender(half + b"A" + half) != normal_sender(half + b"b" + half)


ADDRESSES = st.one_of(
    st.binary(max_size=80),
    st.text(max_size=80),
    st.lists(
        st.sampled_from(
            [
                "prvs=",
                "SRS0=",
                "srs1+",
                "btv1==",
                "=",
                "==",
                "+",
                "-",
                "_",
                "@",
                ".",
                "12",
                "a",
                "Z",
                "<>",
                "é",
                "#",
                "srs:",
            ]
        ),
        max_size=14,
    ).map("".join),
)


@pytest.mark.slow
@given(ADDRESSES)
def test_normalization_is_idempotent_for_any_input(address: str | bytes) -> None:
    normalisers = (normal_sender, normal_recipient) if address else (normal_sender,)
    for normalise in normalisers:
        normal = normalise(address)
        assert type(normal) is bytes
        assert normalise(normal) == normal
        raw = address.encode("utf-8", "surrogateescape") if isinstance(address, str) else address
        assert normalise(raw) == normal, "text and bytes of one address are one sender"


@given(st.tuples(*[st.binary(max_size=60)] * 3), st.tuples(*[st.binary(max_size=60)] * 3))
def test_triplet_packing_is_reversible_and_collision_free(
    one: tuple[bytes, bytes, bytes], other: tuple[bytes, bytes, bytes]
) -> None:
    packed = Triplet(*one).pack()
    assert triplet_of(packed) == one
    assert (Triplet(*other).pack() == packed) == (one == other)
    assert len(key_of(packed)) == KEY_BYTES


def test_record_key_matches_its_golden_value() -> None:
    """Records survive upgrades, so a change of the key would make every known sender new again."""
    packed = Triplet(b"192.0.2.0/24", b"a@example.net", b"b@example.org").pack()
    assert packed == b"\x00\x0c192.0.2.0/24\x00\x0da@example.net\x00\x0db@example.org"
    assert key_of(packed).hex() == KEY_HEX


KEY_HEX = "60f8c2d327e0326b92d55b72882a61d2"

# --- time: a record first seen at FIRST, under the default settings

WAITS = waits_of(Settings())
DELAY, WINDOW, LIFE = WAITS
FIRST = 1_000_000


def decide(first, expires, passed, now, waits, null_sender):
    """Return the action for a mail with this record, and its `first`, `expires`, `before`, `left` and `delayed`."""
    mail = Standing(now, waits)
    mail.consider(OWN, first, expires, passed)
    mail.decide(null_sender)
    return PASS if mail.passed else DEFER, mail.first, mail.expires, mail.before, mail.left, mail.delayed


@pytest.mark.parametrize(
    ("after", "action", "left", "delayed", "first"),
    [
        (0, DEFER, DELAY, 0, FIRST),
        (1, DEFER, DELAY - 1, 0, FIRST),
        (DELAY - 1, DEFER, 1, 0, FIRST),
        (DELAY, PASS, 0, DELAY, FIRST),
        (DELAY + 1, PASS, 0, DELAY + 1, FIRST),
        (WINDOW - 1, PASS, 0, WINDOW - 1, FIRST),
        (WINDOW, DEFER, DELAY, 0, FIRST + WINDOW),
        (WINDOW + 1, DEFER, DELAY, 0, FIRST + WINDOW + 1),
    ],
)
@pytest.mark.parametrize("null_sender", [False, True])
def test_delay_and_window_boundaries_are_exact_to_the_millisecond(
    after: int, action: str, left: int, delayed: int, first: int, null_sender: bool
) -> None:
    now = FIRST + after
    decision, began, expires, before, remaining, waited = decide(FIRST, FIRST + WINDOW, False, now, WAITS, null_sender)
    assert (decision, remaining, waited, began, before) == (action, left, delayed, first, False)
    assert expires == (now + LIFE if action == PASS else first + WINDOW)


@pytest.mark.parametrize("null_sender", [False, True])
@pytest.mark.parametrize("after", [0, 1, LIFE - 1])
def test_expiry_is_reset_by_each_mail_unless_the_sender_is_null(null_sender: bool, after: int) -> None:
    passed_at = FIRST + DELAY
    now = passed_at + after
    decision, began, expires, before, _, _ = decide(FIRST, passed_at + LIFE, True, now, WAITS, null_sender)
    assert (decision, began, before) == (PASS, FIRST, True)
    assert expires == (passed_at + LIFE if null_sender else now + LIFE)


def test_expired_triplet_is_treated_as_new() -> None:
    expired = FIRST + LIFE
    assert decide(FIRST, expired, True, expired - 1, WAITS, False)[0] == PASS
    assert decide(FIRST, expired, True, expired, WAITS, False) == (DEFER, expired, expired + WINDOW, False, DELAY, 0)


def test_missing_record_is_treated_as_expired() -> None:
    assert decide(0, 0, False, FIRST, WAITS, False) == (DEFER, FIRST, FIRST + WINDOW, False, DELAY, 0)


def test_shorter_lifetime_setting_does_not_shorten_existing_records() -> None:
    short = waits_of(Settings(life=49 * 3600))
    assert decide(FIRST, FIRST + LIFE, True, FIRST + DELAY, short, False)[2] == FIRST + LIFE


@pytest.mark.parametrize("now", [-1, 2**62, 2**63, 2**64])
def test_time_that_could_overflow_is_refused(now: int) -> None:
    with pytest.raises(OverflowError, match="out of range"):
        Standing(now, WAITS)
