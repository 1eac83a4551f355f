"""The LMTP receiver alone: a message arrives as it was sent, and the memory that it takes is bounded."""

import itertools
import multiprocessing
import random
import re
import signal
import smtplib
import threading
import tracemalloc
from collections.abc import Iterator
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from raftcluster.mail.quarantine import delivery, incoming, store
from raftcluster.mail.quarantine import limits as quarantine_limits
from raftcluster.mail.quarantine.envelope import Envelope
from raftcluster.mail.quarantine.incoming import DataDecoder
from raftcluster.mail.quarantine.receiver import LmtpReceiver
from tests.support.helpers import SEED, eventually

END = b".\r\n"
PIECES = (b"\r\n", b"\r\n", b".", b".", b"\r\n.\r\n", b"a", b" ", b"\x00", b"\xff", b"QUIT", b"x" * 1_200)
LINES = {
    "empty lines": b"\r\n",
    "ordinary lines": b"x" * 76 + b"\r\n",
    "lines of a dot": b".\r\n",
    "bare line ends": b"a\r",
    "one line": b"x",
}
LARGE = 10_000_000
SECONDS = 60.0


class Receiver:
    """A real receiver that holds its messages in a list."""

    def __init__(self, stack: ExitStack, folder: Path) -> None:
        self.held: list[bytes] = []
        self.may_answer = threading.Event()
        self.may_answer.set()
        self._stack = stack
        self._server = LmtpReceiver(("127.0.0.1", 0), self._hold, lambda: None, folder)
        stack.callback(self._server.close)
        stack.callback(self.may_answer.set)
        self._server.start()

    def _hold(self, envelope: Envelope, message: bytearray) -> str:
        self.held.append(bytes(message))
        self.may_answer.wait(SECONDS)
        return "an-id"

    def connect(self) -> smtplib.LMTP:
        client = smtplib.LMTP(*self._server.address, local_hostname="mx1", timeout=SECONDS)
        self._stack.enter_context(closing(client))
        client.ehlo()
        return client


@pytest.fixture
def receiver(tmp_path: Path) -> Iterator[Receiver]:
    with ExitStack() as stack:
        yield Receiver(stack, tmp_path)


def begin(client: smtplib.LMTP) -> int:
    """Begin a transaction, and return the code of the reply to DATA."""
    assert client.rset()[0] == 250
    assert client.mail("a@example.net")[0] == 250
    assert client.rcpt("b@example.org")[0] == 250
    return client.docmd("DATA")[0]


def send(client: smtplib.LMTP, message: bytes) -> int:
    """Send a message, and return the code of the reply to it."""
    assert begin(client) == 354
    client.send(stuffed(message) + END)
    return client.getreply()[0]


def stuffed(message: bytes) -> bytes:
    return (b"\r\n" + message).replace(b"\r\n.", b"\r\n..")[2:]


def any_message(rng: random.Random) -> bytes:
    return b"".join(rng.choices(PIECES, k=rng.randrange(30))) + b"\r\n"


def any_blocks(rng: random.Random, data: bytes) -> list[bytes]:
    """Cut the data at random, and mostly beside the bytes that mean something to SMTP."""
    share = rng.random()
    cuts = [place for place in range(1, len(data)) if data[place - 1 : place + 1] != b"xx" and rng.random() < share]
    return [data[start:end] for start, end in itertools.pairwise([0, *cuts, len(data)])]


def decoded(blocks: list[bytes]) -> tuple[bytes, bytes]:
    """Return the message in these blocks, and all that follows it."""
    decoder = DataDecoder()
    message = b""
    remaining = iter(blocks)
    while decoder.rest is None:
        message += decoder.decode(next(remaining))
    return message, decoder.rest + b"".join(remaining)


@pytest.mark.slow
def test_message_is_decoded_byte_for_byte_regardless_of_chunking() -> None:
    rng = random.Random(SEED)
    for _ in range(2_000):
        message = any_message(rng)
        following = rng.choice([b"", b"QUIT\r\n", b"\r\n.\r\n"])
        assert decoded(any_blocks(rng, stuffed(message) + END + following)) == (message, following)


@pytest.mark.slow
def test_lmtp_data_decoder_agrees_with_a_reference_implementation() -> None:
    for length in range(7):
        for letters in itertools.product(b"\r\n.a", repeat=length):
            data = bytes(letters) + b"\r\n" + END
            lines = data.split(b"\r\n")
            end = lines.index(b".")
            message = b"".join(re.sub(rb"[\r\n]", b" ", line.removeprefix(b".")) + b"\r\n" for line in lines[:end])
            expected = (message, b"\r\n".join(lines[end + 1 :]))
            assert decoded([bytes([each]) for each in data]) == expected
            for cut in range(len(data)):
                assert decoded([data[:cut], data[cut:]]) == expected


def test_random_messages_are_received_unchanged(receiver: Receiver) -> None:
    rng = random.Random(SEED)
    client = receiver.connect()
    messages = [any_message(rng) * rng.choice([1, 1, 1, 200]) for _ in range(40)]
    for message in messages:
        assert begin(client) == 354
        data = stuffed(message) + END + b"NOOP\r\n"
        cut = rng.randrange(len(data))
        client.send(data[:cut])
        client.send(data[cut:])
        assert client.getreply() == (250, b"2.0.0 held as an-id")
        assert client.getreply() == (250, b"OK")
    assert receiver.held == messages


def test_message_sent_in_small_chunks_arrives_intact(receiver: Receiver, monkeypatch: pytest.MonkeyPatch) -> None:
    rng = random.Random(SEED)
    messages = [any_message(rng).replace(b"x" * 1_200, b"x") for _ in range(20)]
    for message in messages:
        monkeypatch.setattr(delivery, "_BLOCK", rng.randint(1, 7))
        release(receiver, message)
    assert receiver.held == messages


def release(receiver: Receiver, message: bytes) -> None:
    """Deliver a message as a release does. With one recipient, LMTP is the same as SMTP."""
    envelope = Envelope("a@example.net", smtputf8=True)
    envelope.rcpt("b@example.org")
    delivery.SmtpDelivery(receiver.connect)(envelope, envelope.recipients[0], message, lambda: SECONDS)


@pytest.fixture
def tracing() -> Iterator[None]:
    tracemalloc.start()
    yield
    tracemalloc.stop()


def peak_from_now() -> int:
    """Forget the former peak of memory, and return what is in use."""
    tracemalloc.reset_peak()
    return tracemalloc.get_traced_memory()[0]


@pytest.mark.slow
@pytest.mark.usefixtures("tracing")
@pytest.mark.parametrize("line", LINES.values(), ids=LINES.keys())
def test_receiving_uses_little_more_memory_than_the_message_size(receiver: Receiver, line: bytes) -> None:
    message = line * (LARGE // len(line)) + b"x\r\n"
    data = stuffed(message) + END
    client = receiver.connect()
    assert begin(client) == 354
    before = peak_from_now()
    client.send(data)
    assert client.getreply()[0] == 250
    assert tracemalloc.get_traced_memory()[1] - before < 2.5 * LARGE, "the test keeps a copy of its own"
    is_whole = receiver.held == [message.replace(b"a\r", b"a ")]
    assert is_whole


@pytest.mark.slow
@pytest.mark.usefixtures("tracing")
@pytest.mark.parametrize("kind", ["empty lines", "lines of a dot"])
def test_releasing_makes_no_copy_of_the_message(receiver: Receiver, kind: str) -> None:
    message = LINES[kind] * (LARGE // len(LINES[kind]))
    before = peak_from_now()
    release(receiver, message)
    assert tracemalloc.get_traced_memory()[1] - before < 2.5 * LARGE, "only the far end has it, and keeps a copy"
    is_whole = receiver.held == [message]
    assert is_whole


@pytest.mark.usefixtures("tracing")
def test_oversized_input_is_rejected_without_buffering(receiver: Receiver, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(quarantine_limits, "QUARANTINE_MESSAGE_BYTES", 1_000)
    line = b"x" * LARGE + b"\r\n"
    client = receiver.connect()
    before = peak_from_now()
    client.send(line)
    assert client.getreply() == (500, b"Command line too long")
    assert begin(client) == 354
    client.send(line)
    client.send(END)
    assert client.getreply()[0] == 552
    assert tracemalloc.get_traced_memory()[1] - before < LARGE / 2
    assert send(client, b"." * 999 + b"\r\n") == 552
    assert send(client, b"." * 998 + b"\r\n") == 250, "a doubled dot counts once"


def test_message_beyond_the_concurrency_limit_is_deferred(receiver: Receiver) -> None:
    others = [receiver.connect() for _ in range(incoming.QUARANTINE_INCOMING_MESSAGES)]
    assert {begin(each) for each in others} == {354}
    client = receiver.connect()
    assert begin(client) == 451
    others[0].send(b"half a message\r\n")
    others[0].close()
    eventually(lambda: begin(client) == 354, what="the message of the closed connection no longer counts")
    client.send(b"whole\r\n" + END)
    assert client.getreply()[0] == 250
    assert receiver.held == [b"whole\r\n"]


def test_connection_limit_evicts_idle_connections_but_not_active_ones(
    receiver: Receiver, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("raftcluster.mail.quarantine.lmtp.LMTP_CONNECTIONS", 3)
    sending, reused, idle = (receiver.connect() for _ in range(3))
    assert begin(sending) == 354
    assert send(reused, b"first\r\n") == 250
    assert send(receiver.connect(), b"second\r\n") == 250
    assert idle.getreply()[0] == 421
    sending.send(b"third\r\n" + END)
    assert sending.getreply()[0] == 250
    assert send(reused, b"fourth\r\n") == 250


def test_message_is_deferred_when_the_receiver_is_over_capacity(
    receiver: Receiver, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(quarantine_limits, "QUARANTINE_MESSAGE_BYTES", 1_000)
    monkeypatch.setattr(incoming, "QUARANTINE_INCOMING_BYTES", 1_000)
    message = b"x" * 598 + b"\r\n"
    first = receiver.connect()
    second = receiver.connect()
    receiver.may_answer.clear()
    assert begin(first) == 354
    first.send(message + END)
    eventually(lambda: receiver.held, what="the first message is being stored")
    assert send(second, message) == 452
    assert send(second, message * 2) == 552, "a retry would not help this one"
    receiver.may_answer.set()
    assert first.getreply()[0] == 250
    assert send(second, message) == 250
    assert receiver.held == [message, message]


def test_incoming_messages_wait_when_the_memory_limit_is_reached(
    receiver: Receiver, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(incoming, "QUARANTINE_LOADED_BYTES", 700_000)
    waiting: list[int] = []
    memory_for = incoming.Intake.memory_for

    def noted(intake: incoming.Intake, message: incoming.IncomingMessage) -> object:
        waiting.append(message.size)
        return memory_for(intake, message)

    monkeypatch.setattr(incoming.Intake, "memory_for", noted)
    messages = [b"%d" % number * 300_000 + b"\r\n" for number in range(5)]
    clients = [receiver.connect() for _ in messages]
    receiver.may_answer.clear()
    for client, message in zip(clients, messages, strict=True):
        assert begin(client) == 354
        client.send(message + END)
    eventually(lambda: len(waiting) == 5 and len(receiver.held) >= 2, what="all have arrived")
    assert receiver.connect().noop()[0] == 250
    assert len(receiver.held) == 2
    receiver.may_answer.set()
    assert [client.getreply()[0] for client in clients] == [250] * 5
    assert sorted(receiver.held) == messages


def test_large_message_is_deferred_when_disk_space_is_low(receiver: Receiver, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(store, "QUARANTINE_RESERVE_BYTES", 1 << 62)
    assert send(receiver.connect(), b"x" * 300_000 + b"\r\n") == 452
    assert receiver.held == []


def test_data_command_requires_a_recipient_and_takes_no_argument(receiver: Receiver) -> None:
    client = receiver.connect()
    assert client.docmd("DATA")[0] == 503
    assert send(client, b"first\r\n") == 250
    assert client.docmd("DATA")[0] == 503, "the transaction has ended"
    client.mail("a@example.net")
    client.rcpt("b@example.org")
    assert client.docmd("DATA now")[0] == 501


def test_pipelined_commands_are_answered_in_order(receiver: Receiver) -> None:
    client = receiver.connect()
    assert client.has_extn("pipelining")
    group = b"MAIL FROM:<a@example.net>\r\nRCPT TO:<b@example.org>\r\nRCPT TO:<>\r\nRCPT TO:<c@example.org>\r\nDATA\r\n"
    client.send(group)
    assert [client.getreply()[0] for _ in range(5)] == [250, 250, 553, 250, 354]
    client.send(b"first\r\n" + END + b"RSET\r\n" + group)
    assert [client.getreply()[0] for _ in range(8)] == [250, 250, 250, 250, 250, 553, 250, 354]
    client.send(b"second\r\n" + END + b"QUIT\r\n")
    assert [client.getreply()[0] for _ in range(3)] == [250, 250, 221]
    assert receiver.held == [b"first\r\n", b"second\r\n"]


@pytest.mark.slow
def test_malformed_client_commands_do_not_count_as_node_failures(receiver: Receiver) -> None:
    chance = random.Random(SEED)
    verbs = b"VRFY,EXPN,HELP,NOOP,RSET,AUTH,STARTTLS,LHLO,HELO,MAIL FROM:,RCPT TO:,BDAT,\xff".split(b",")
    pieces = [
        b"a@",
        b"<",
        b">",
        b"<a@b>",
        b'"',
        b"\\",
        b" ",
        b"\xff",
        b"\0",
        b"(",
        b":",
        b" SIZE=x",
        b" ORCPT=+",
        b"@[",
    ]
    for _ in range(100):
        with closing(receiver.connect()) as client:
            assert client.mail("a@example.net")[0] == 250
            for _ in range(4):
                line = chance.choice(verbs) + b" " + b"".join(chance.choices(pieces, k=chance.randrange(4)))
                client.send(line + b"\r\n")
                client.getreply()
                assert receiver._server._job.failures == 0, line


@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_forked_child_does_not_keep_a_connection_open(receiver: Receiver) -> None:
    client = receiver.connect()
    child = multiprocessing.get_context("fork").Process(target=signal.pause)
    child.start()
    try:
        assert client.docmd("QUIT")[0] == 221
        assert client.sock.recv(1) == b""
    finally:
        child.kill()
        child.join()
