"""The parser of the policy protocol."""

from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from raftcluster.errors import FrameError
from raftcluster.mail.policy import protocol
from raftcluster.mail.policy.protocol import REQUEST_BYTES, Parser, response, to_mail

POSTFIX = b"""request=smtpd_access_policy
protocol_state=RCPT
protocol_name=ESMTP
client_address=192.0.2.7
client_name=mail.example.net
reverse_client_name=mail.example.net
helo_name=mail.example.net
sender=
recipient=b@example.org
instance=1f2e.65a1b2c3.0
sasl_username=
size=1024
policy_context=

"""


def parse(pieces: list[bytes]) -> tuple[list[dict[str, str]], str | None]:
    """The requests in `pieces`, and the error that ends the connection."""
    parser, requests = Parser(), []
    for piece in pieces:
        parser.feed(piece)
        try:
            while (request := parser.next()) is not None:
                requests.append(dict(request))
        except FrameError as error:
            return requests, error.message
    return requests, None


def cut(data: bytes, places: list[int]) -> list[bytes]:
    ends = sorted(place % (len(data) + 1) for place in places)
    return [data[a:b] for a, b in zip([0, *ends], [*ends, len(data)], strict=True)]


def test_postfix_request_is_parsed() -> None:
    (request,), problem = parse([POSTFIX])
    assert problem is None
    assert request["sender"] == ""
    assert request["recipient"] == "b@example.org"
    assert request["protocol_state"] == "RCPT"
    assert len(request) == 13


def test_multiple_requests_on_one_connection_are_parsed() -> None:
    parser = Parser()
    assert not parser.is_unfinished
    parser.feed(POSTFIX * 3 + b"request=")
    assert [parser.next() is not None for _ in range(4)] == [True, True, True, False]
    assert parser.is_unfinished


line = st.builds(lambda name, value: name + b"=" + value, st.binary(max_size=6), st.binary(max_size=12))
stream = st.lists(st.one_of(line, st.just(b""), st.binary(max_size=8), st.just(POSTFIX)), max_size=12).map(b"\n".join)


@pytest.mark.slow
@given(stream, st.lists(st.integers(0, 10_000), max_size=20))
def test_fragmented_input_yields_the_same_requests(data: bytes, places: list[int]) -> None:
    whole = parse([data])
    assert parse(cut(data, places)) == whole
    assert parse([bytes([byte]) for byte in data]) == whole


names = st.text(st.characters(exclude_characters="=\n", exclude_categories=["Cs"]), min_size=1)
values = st.text(st.characters(exclude_characters="\n", exclude_categories=["Cs"])).map(lambda text: text.rstrip("\r"))


@pytest.mark.slow
@given(st.dictionaries(names, values, min_size=1), st.lists(st.integers(0, 10_000), max_size=5))
def test_parser_returns_attribute_values_unchanged(attributes: dict[str, str], places: list[int]) -> None:
    data = "".join(f"{name}={value}\n" for name, value in attributes.items()).encode() + b"\n"
    assert parse(cut(data, places)) == ([attributes], None)


@given(st.binary().filter(lambda value: b"\n" not in value))
def test_arbitrary_attribute_bytes_decode_to_valid_unicode(value: bytes) -> None:
    (request,), problem = parse([b"sender=" + value + b"\n\n"])
    assert problem is None
    request["sender"].encode()


def test_invalid_utf8_is_escaped() -> None:
    assert parse([b"sender=\xff\xc3\xa9@x\n\n"]) == ([{"sender": "\\xffé@x"}], None)


@pytest.mark.parametrize(
    ("data", "words"),
    [
        (b"\n", "an empty request"),
        (b"GET / HTTP/1.1\r\n", "not a name=value line"),
        (b"=x\n\n", "not a name=value line"),
        (b"a=" + b"x" * protocol.POLICY_LINE_BYTES + b"\n\n", "a line longer"),
        (b"x" * (protocol.POLICY_LINE_BYTES + 1), "a line longer"),
        (b"a=b\n" * (protocol.POLICY_ATTRIBUTES + 1), "attributes"),
        ((b"a=" + b"x" * 8000 + b"\n") * 9, "a request longer"),
    ],
)
def test_malformed_input_does_not_discard_earlier_requests(data: bytes, words: str) -> None:
    requests, problem = parse([POSTFIX + data])
    assert len(requests) == 1
    assert problem is not None
    assert words in problem
    assert parse(cut(POSTFIX + data, list(range(0, 5000, 7)))) == (requests, problem)


@pytest.mark.slow
@given(st.lists(st.integers(0, 2 * len(POSTFIX))), st.randoms())
def test_crlf_line_endings_are_accepted(places: list[int], chance: Random) -> None:
    mixed = b"".join(line + chance.choice([b"\n", b"\r\n"]) for line in (2 * POSTFIX).splitlines())
    assert parse(cut(mixed, places)) == parse([2 * POSTFIX])


def test_parser_keeps_failing_after_an_error() -> None:
    parser = Parser()
    parser.feed(b"nonsense\n")
    for _ in range(2):
        with pytest.raises(FrameError):
            parser.next()
        parser.feed(POSTFIX)


@given(st.lists(st.binary(min_size=1, max_size=9000), max_size=40))
def test_parser_buffer_is_bounded(pieces: list[bytes]) -> None:
    parser = Parser()
    for piece in pieces:
        parser.feed(piece)
        try:
            while parser.next() is not None:
                pass
        except FrameError:
            assert not parser._buffer
            return
        assert len(parser._buffer) + sum(map(len, parser._attributes.values())) <= 4 * REQUEST_BYTES


def test_values_at_the_limits_are_accepted() -> None:
    longest = b"a=" + b"x" * (protocol.POLICY_LINE_BYTES - 2) + b"\n"
    many = b"".join(b"n%d=\n" % n for n in range(protocol.POLICY_ATTRIBUTES))
    requests, problem = parse([longest + b"\n" + many + b"\n"])
    assert problem is None
    assert [len(request) for request in requests] == [1, protocol.POLICY_ATTRIBUTES]


def test_response_is_an_action_line_followed_by_a_blank_line() -> None:
    assert response("DEFER_IF_PERMIT 4.2.0 wait") == b"action=DEFER_IF_PERMIT 4.2.0 wait\n\n"


@pytest.mark.parametrize("action", ["", "DUNNO\n\naction=OK", "a\rb", "a\0b", "\ud800"])
def test_response_that_would_violate_the_protocol_is_rejected(action: str) -> None:
    with pytest.raises(ValueError):
        response(action)


@pytest.mark.parametrize(("given_name", "name"), [({"client_name": ""}, "unknown"), ({}, "")])
def test_empty_client_name_is_distinguished_from_a_missing_one(given_name: dict[str, str], name: str) -> None:
    request = {"request": "smtpd_access_policy", "protocol_state": "RCPT", "client_address": "::1", "recipient": "a@b"}
    mail = to_mail(request | given_name)
    assert mail is not None
    assert mail.client_name == name
