"""Envelopes accept what MAIL and RCPT can transmit, verbatim, and nothing else."""

from contextlib import suppress
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from raftcluster.codec import pack, unpack
from raftcluster.errors import Rejected
from raftcluster.mail.quarantine import limits as quarantine_limits
from raftcluster.mail.quarantine.envelope import Envelope

GOOD = [
    b"a@example.org",
    b"Postmaster",
    b'"two words"@example.org',
    rb'"a\"<b>\\"@example.org',
    b"@relay.example,@other.example:a@example.org",
    b"a(b)c@example.org",
    "bücher@bücher.example".encode(),
    b"latin\xe9@example.org",
    b"a@[IPv6:2001:db8::1]",
    b"+=~!#$%&'*/?^_`{|}@x",
]
BAD = [
    b"",
    b"a b@example.org",
    b"<a@example.org>",
    b"a@example.org>\r\nRCPT TO:<evil@example.org",
    b"a@example.org\n",
    b"a\0@example.org",
    b"\x7f@example.org",
    b'"open@example.org',
    b'"nul\\\0"@example.org',
    b"back\\slash@example.org",
    b"a" * 10_240 + b"@example.org",
    None,
    7,
    "\ud800\ud83d",
]


@pytest.mark.parametrize("address", GOOD)
def test_valid_addresses_are_kept_verbatim(address: bytes) -> None:
    envelope = Envelope(address)
    assert envelope.rcpt(address) == 1
    assert envelope.rcpt(address.decode("utf-8", "surrogateescape")) == 2
    assert [each.address for each in envelope.recipients] == [address, address]
    assert envelope.sender == address
    again = Envelope.of(unpack(pack(envelope.values())))
    assert again.values() == envelope.values()


@pytest.mark.parametrize("address", BAD, ids=range(len(BAD)))
def test_invalid_addresses_are_rejected_and_leave_no_trace(address: Any) -> None:
    envelope = Envelope("")
    with pytest.raises(Rejected) as caught:
        envelope.rcpt(address)
    assert caught.value.subject == "recipient"
    assert len(str(caught.value)) < 400
    assert envelope.recipients == ()
    assert envelope.sender == b""
    if address != b"":
        with pytest.raises(Rejected):
            Envelope(address)


@pytest.mark.parametrize(
    ("parameters", "good"),
    [
        ({"orcpt": "rfc822;Bob+40example.org"}, True),
        ({"orcpt": "utf-8;bücher@example.org"}, True),
        ({"orcpt": "rfc822;bücher@example.org"}, False),
        ({"orcpt": "rfc822;a b"}, False),
        ({"orcpt": "rfc822;a+4"}, False),
        ({"orcpt": "rfc822"}, False),
        ({"orcpt": ";x"}, False),
        ({"orcpt": "rfc822;a\r\nRSET"}, False),
        ({"orcpt": "utf-8;\udcff"}, False),
        ({"orcpt": "rfc822;" + "x" * 500}, False),
        ({"notify": "never"}, True),
        ({"notify": "SUCCESS,FAILURE,DELAY"}, True),
        ({"notify": "SUCCESS,NEVER"}, False),
        ({"notify": "FAILURE,FAILURE"}, False),
        ({"notify": "FAILURE "}, False),
    ],
)
def test_rcpt_parameters_are_validated(parameters: dict[str, str], good: bool) -> None:
    envelope = Envelope("a@example.net")
    if good:
        envelope.rcpt("b@example.org", **parameters)
        (kept,) = envelope.recipients
        assert kept.orcpt == parameters.get("orcpt", "")
        assert kept.notify == parameters.get("notify", "").upper()
    else:
        with pytest.raises(Rejected):
            envelope.rcpt("b@example.org", **parameters)
        assert envelope.recipients == ()


@pytest.mark.parametrize("parameters", [{"ret": "ALL"}, {"envid": "a b"}, {"envid": "x" * 101}])
def test_invalid_mail_parameters_are_rejected(parameters: dict[str, str]) -> None:
    with pytest.raises(Rejected):
        Envelope("a@example.net", **parameters)  # type: ignore[arg-type]
    assert Envelope("a@example.net", ret="hdrs", envid="QQ314159").ret == "HDRS"


def test_number_of_recipients_is_limited() -> None:
    envelope = Envelope("")
    for number in range(quarantine_limits.QUARANTINE_RECIPIENTS):
        envelope.rcpt(f"r{number}@example.org")
    with pytest.raises(Rejected, match="1000 recipients"):
        envelope.rcpt("one-more@example.org")
    assert len(envelope.recipients) == quarantine_limits.QUARANTINE_RECIPIENTS


@given(st.binary(max_size=40))
def test_envelope_validation_prevents_smtp_injection(address: bytes) -> None:
    try:
        envelope = Envelope(address)
    except Rejected:
        return
    assert envelope.sender == address
    assert not set(address) & {0, 10, 13, 127}
    bare = b"".join(address.split(b'"')[::2]) if b"\\" not in address else b""
    assert not set(bare) & set(b" <>"), "outside of quotes nothing ends the path"


@pytest.mark.slow
@given(st.recursive(st.none() | st.binary() | st.text() | st.booleans(), lambda deeper: st.lists(deeper, max_size=5)))
def test_any_accepted_envelope_round_trips(values: Any) -> None:
    with suppress(Rejected):
        assert Envelope.of(values).values() == values


def test_spellings_that_postfix_accepts_become_standard_xtext() -> None:
    envelope = Envelope("a@example.net", envid="id=1+2b")
    envelope.rcpt("b@example.org", orcpt="rfc822;srs0=a+2bb@example.org")
    assert (envelope.envid, envelope.recipients[0].orcpt) == ("id+3D1+2B", "rfc822;srs0+3Da+2Bb@example.org")
    assert Envelope.of(envelope.values()).values() == envelope.values()
    with pytest.raises(Rejected, match="no value of ENVID"):  # Every release must judge a record alike.
        Envelope.of([b"", "", "id=1", False, []])
