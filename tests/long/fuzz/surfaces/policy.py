"""A policy client's input: the protocol, the question in it, the greylist's answer, and the line that Postfix gets."""

from collections.abc import Iterable

from raftcluster.errors import FrameError, RaftclusterError, Rejected
from raftcluster.mail.greylist.api import Greylist
from raftcluster.mail.greylist.lists.machine import ListsMachine
from raftcluster.mail.greylist.machine.machine import GreylistMachine
from raftcluster.mail.greylist.verdict import Verdict
from raftcluster.mail.policy import protocol
from raftcluster.mail.policy.protocol import (
    REQUEST_BYTES,
    Attributes,
    Parser,
    WholeRequestParser,
    response,
    to_action,
    to_mail,
)
from tests.long.fuzz.source import Source
from tests.support.builders import make_greylist
from tests.support.local_host import LocalHost

RCPT = b"request=smtpd_access_policy\nprotocol_state=RCPT\n"


def seeds() -> Iterable[bytes]:
    for client, sender, recipient in (
        (b"192.0.2.7", b"prvs=1234abcdef=user@example.org", b"a@b"),
        (b"2001:db8::7%eth0", b"SRS0=hash=day=dom=user@fwd", b"list+user=dom@d"),
        (b"::ffff:192.0.2.7", b"<>", b"\xff\xfe@b"),
        (b"unknown", b"bounce-4711-user@d", b"x" * 100 + b"@b\x00"),
        (b"1.2.3", b"srs1=h=fwd1==h=d=dom=user@x", b""),
    ):
        yield (
            b"\x05"
            + RCPT
            + b"client_address=%s\nsender=%s\nrecipient=%s\ninstance=a.1\n\n" % (client, sender, recipient)
        )
    yield b"\x00request=junk\n\n\n\n=\n\n"
    yield b"\x02" + b"a=b\n" * 110 + b"\n"


def run(data: bytes) -> None:
    """However the bytes are cut: the same requests, or the same disconnection; and one answer to each request."""
    source = Source(data)
    step = 1 + source.byte()
    body = source.rest()
    whole, problem = _parse([body])
    cut, problem_cut = _parse([body[at : at + step] for at in range(0, len(body), step)])
    assert (whole, problem) == (cut, problem_cut)
    parser = WholeRequestParser()
    request = parser.parse(body)
    assert parser.parse(body) == request, "the layout that the parser has learned gives another result"
    if request is not None:
        [only] = whole
        assert not problem
        assert request == (to_mail(only) or only)
    greylist = make_greylist(LocalHost([GreylistMachine(), ListsMachine()]))
    for attributes in whole:
        _answer(greylist, attributes)


def _answer(greylist: Greylist, attributes: Attributes) -> None:
    asked = to_mail(attributes)
    if asked is None:
        return
    answers: list[tuple[Verdict | None, RaftclusterError | None]] = []
    try:
        greylist.submit(
            lambda verdict, error: answers.append((verdict, error)),
            client=asked.client,
            sender=asked.sender,
            recipient=asked.recipient,
            instance=asked.instance,
        )
    except Rejected:
        return
    ((verdict, error),) = answers
    assert verdict is not None
    assert error is None
    line = response(to_action(verdict))
    assert line.endswith(b"\n\n")
    assert line.count(b"\n") == 2


def _parse(pieces: Iterable[bytes]) -> tuple[list[Attributes], str]:
    parser, found = Parser(), list[Attributes]()
    try:
        for piece in pieces:
            parser.feed(piece)
            while (attributes := parser.next()) is not None:
                assert attributes
                assert "" not in attributes
                assert len(attributes) <= protocol.POLICY_ATTRIBUTES
                found.append(attributes)
            assert len(parser._buffer) <= REQUEST_BYTES
    except FrameError as error:
        return found, str(error)
    return found, ""
