"""The benchmark's mail stays half new and half returning, however often its origins have been used."""

from pathlib import Path
from subprocess import PIPE, Popen

import dns.message
import dns.query
import dns.rcode
import pytest

from benchmarks.support import go, mail, name_server
from benchmarks.support.paths import ROOT
from raftcluster.mail.greylist.envelope.addresses import service_of
from raftcluster.mail.greylist.machine.rules import normal_sender
from tests.support.helpers import NEVER_SECONDS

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


@pytest.mark.slow
def test_name_server_has_the_records_of_the_mail_and_no_others() -> None:
    with Popen(name_server.COMMAND, cwd=ROOT, stdin=PIPE, stdout=PIPE, text=True) as server:
        host, port = server.stdout.readline().split(":")

        def ask(name: str) -> dns.message.Message:
            return dns.query.udp(dns.message.make_query(name, "TXT", use_edns=0), host, NEVER_SECONDS, int(port))

        for name, text in list(mail.txt_records())[:4]:
            assert [str(each) for each in ask(name.upper()).answer] == [f'{name.upper()}. 3600 IN TXT "{text}"']
        assert ask("example.net").rcode() == dns.rcode.NXDOMAIN
        assert server.communicate()[0] == "4\n"


def test_go_and_python_benchmarks_use_the_same_greylist_delay() -> None:
    assert f"const DelayMs = {mail.DELAY * 1000:_}\n" in (go.SOURCES / "stream/stream.go").read_text()
