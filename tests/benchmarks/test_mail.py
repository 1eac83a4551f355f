"""The benchmark's mail stays half new and half returning, however often its origins have been used."""

from pathlib import Path

import pytest

from benchmarks.support import go, mail
from raftcluster.mail.greylist.envelope.addresses import service_of
from raftcluster.mail.greylist.machine.rules import normal_sender

SEED = 1


@pytest.fixture
def origins(tmp_path: Path) -> Path:
    mail.write_origins(tmp_path / "mail", mail.draw_origins(SEED, 100))
    return tmp_path / "mail"


@pytest.mark.parametrize("first", [0, 20_000_000])
def test_half_of_the_generated_messages_have_unique_senders(origins: Path, first: int) -> None:
    senders = []
    for caller in ("node0", "node1", "node2", "client"):
        stream = mail.Stream(origins, mail.sender_word(caller))
        stream.sent = first
        senders += [fields[2].encode() for fields in stream.take(1000)[::2]]
    assert len({service_of(normal_sender(sender)) for sender in senders}) == 2000


def test_generated_mail_does_not_depend_on_batch_size(origins: Path) -> None:
    stream = mail.Stream(origins, "word")
    mails = [each for size in (1, 2, 333, 664) for each in stream.take(size)]
    assert mails == mail.Stream(origins, "word").take(1000)
    assert all(mails[position] in mails[:position:2] for position in range(1, 1000, 2))
    assert len(set(mails[1::2])) > 200


def test_go_and_python_benchmarks_use_the_same_greylist_delay() -> None:
    assert f"const DelayMs = {mail.DELAY * 1000:_}\n" in (go.SOURCES / "stream/stream.go").read_text()
