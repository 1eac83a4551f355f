"""The examples run.

They are a product's main process with its workers, SMTP and milter, and a custom state machine on three nodes.
"""

import asyncio
import smtplib
import struct
from collections.abc import Iterator
from contextlib import suppress
from mailbox import Maildir
from pathlib import Path

import pytest

from examples.groups import Groups, show
from raftcluster import testing
from raftcluster.errors import Rejected
from tests.support.gateways import SECONDS, Gateway, started
from tests.support.helpers import eventually, free_ports
from tests.support.served import ServedCluster

pytestmark = [pytest.mark.usefixtures("real_nodes"), pytest.mark.slow]

CLIENT = b"client.test\x004\x00\x19192.0.2.7\x00"


@pytest.fixture
def gateway(tmp_path: Path) -> Iterator[Gateway]:
    with ServedCluster(tmp_path, 1, Gateway) as cluster:
        (node,) = cluster.nodes
        assert isinstance(node, Gateway)
        eventually(lambda: node.client.status()["leader"], SECONDS, "it leads")
        node.client.greylist.configure({"delay": 1})
        yield node


@pytest.mark.nightly
@pytest.mark.parametrize(("has_node", "code"), [(False, 450), (True, 451)], ids=["before its node", "after an error"])
def test_smtpd_returns_a_temporary_failure_when_the_check_fails(tmp_path: Path, has_node: bool, code: int) -> None:
    (port,) = free_ports(1)
    with testing.Cluster(1, mail=False) as cluster:  # A node without mail refuses each check.
        path = cluster.worker(0).path if has_node else str(tmp_path / "absent.sock")
        child = started("smtpd", tmp_path, path, f"127.0.0.1:{port}", str(tmp_path / "mail"))
        try:
            with smtplib.SMTP("127.0.0.1", port, timeout=60) as smtp:
                smtp.ehlo()
                smtp.send(b"MAIL FROM:<j\xfcrgen@example.net>\r\n")
                assert smtp.getreply()[0] == 250
                assert smtp.rcpt("box@example.test")[0] == code
        finally:
            child.kill()


@pytest.mark.filterwarnings("ignore:.*ByteString:DeprecationWarning")
def test_smtpd_defers_messages_until_its_settings_are_loaded() -> None:
    from aiosmtpd.smtp import Envelope

    from examples.smtpd import Handler

    handler = Handler(worker=None, maildir=None)
    assert asyncio.run(handler.handle_DATA(None, None, Envelope())).startswith("451 ")


@pytest.mark.nightly
def test_smtpd_can_be_started_before_its_node(gateway: Gateway, tmp_path: Path) -> None:
    gateway.client.config.set("smtpd/largest", 10)
    gateway.client.greylist.configure({"training": True})
    gateway.kill()
    (port,) = free_ports(1)
    child = started("smtpd", tmp_path, str(gateway.socket), f"127.0.0.1:{port}", str(tmp_path / "mail"))

    def reply() -> int:
        with smtplib.SMTP("127.0.0.1", port, timeout=60) as smtp:
            smtp.ehlo()
            smtp.mail("a@example.net")
            code, _ = smtp.rcpt("box@example.test")
            return smtp.data(b"Subject: longer than ten bytes\r\n")[0] if code == 250 else code

    try:
        assert reply() == 450
        gateway.start()
        assert eventually(lambda: (code := reply()) not in (450, 451) and code, SECONDS, "a final reply") == 552
        with pytest.raises(Rejected):
            gateway.client.config.set("smtpd/largest", "a megabyte")
    finally:
        child.kill()


@pytest.mark.nightly
def test_example_smtp_server_greylists_mail(gateway: Gateway, tmp_path: Path) -> None:
    (port,) = free_ports(1)
    child = started("smtpd", tmp_path, str(gateway.socket), f"127.0.0.1:{port}", str(tmp_path / "mail"))
    message = b"Subject: hello\r\n\r\ntext\r\n"

    def sent() -> bool:
        refusals = smtplib.SMTPRecipientsRefused, smtplib.SMTPDataError
        with suppress(*refusals), smtplib.SMTP("127.0.0.1", port, timeout=60) as smtp:
            smtp.sendmail("a@example.net", ["box@example.test"], message)
            return True
        return False

    try:
        with (
            smtplib.SMTP("127.0.0.1", port, timeout=60) as smtp,
            pytest.raises(smtplib.SMTPRecipientsRefused) as caught,
        ):
            smtp.sendmail("a@example.net", ["box@example.test"], message)
        code, text = caught.value.recipients["box@example.test"]
        assert code == 450
        assert text.startswith(b"4.2.0 Greylisted")
        eventually(sent, SECONDS, "after the delay it is taken")
        (kept,) = Maildir(tmp_path / "mail")
        assert kept["Subject"] == "hello"

        gateway.client.config.set("smtpd/largest", 10)

        def refused() -> bool:
            with smtplib.SMTP("127.0.0.1", port, timeout=60) as smtp:
                try:
                    smtp.sendmail("a@example.net", ["box@example.test"], message)
                except smtplib.SMTPDataError as error:
                    return error.smtp_code == 552
            return False

        eventually(refused, SECONDS, "the setting is in force")
        gateway.kill()
        gateway.start()
        gateway.client.config.delete("smtpd/largest")
        eventually(sent, SECONDS, "it has followed its node through a restart")
    finally:
        child.stop()


class MailServer:
    """A minimal implementation of the mail server's side of the milter protocol."""

    def __init__(self, port: int) -> None:
        self._port = port

    async def __aenter__(self) -> MailServer:
        self._reader, self._writer = await asyncio.open_connection("127.0.0.1", self._port)
        assert (await self.request(b"O", struct.pack("!LLL", 6, 0x1FF, 0x1FFFFF)))[:1] == b"O"
        await self.request(b"C", CLIENT)
        return self

    async def __aexit__(self, *_: object) -> None:
        self._writer.close()
        await self._writer.wait_closed()

    async def request(self, kind: bytes, content: bytes = b"") -> bytes:
        """Send one message, and return the response."""
        self._writer.write(struct.pack("!L", len(content) + 1) + kind + content)
        return await self._answer()

    async def _answer(self) -> bytes:
        async with asyncio.timeout(60):
            (length,) = struct.unpack("!L", await self._reader.readexactly(4))
            return await self._reader.readexactly(length)

    async def mail(self, header: bytes, sender: bytes = b"a@example.net") -> list[bytes]:
        """Run one mail transaction, and return its final responses."""
        await self.request(b"M", b"<" + sender + b">\0RET=HDRS\0")
        answer = await self.request(b"R", b"<box@example.test>\0ORCPT=rfc822;alias@example.test\0")
        if answer != b"c":
            self._writer.write(struct.pack("!L", 1) + b"A")
            return [answer]
        await self.request(b"T")
        for each in (b"To\0 spoofed@example.com\0", header + b"\0yes\0"):
            await self.request(b"L", each)
        await self.request(b"N")
        answers = [await self.request(b"E")]
        while answers[-1][:1] == b"h":  # A header is added: the verdict comes after it.
            answers.append(await self._answer())
        return answers


@pytest.mark.nightly
def test_milter_greylists_and_adds_headers(gateway: Gateway, tmp_path: Path) -> None:
    (port,) = free_ports(1)
    child = started("milter", tmp_path, str(gateway.socket), f"127.0.0.1:{port}")

    async def work() -> None:
        async with MailServer(port) as mta:
            for sender in (b"a@example.net", b"a\x01b@example.net", b"a" * 1_100 + b"@example.net"):
                (deferred,) = await mta.mail(b"X-Other", sender)
                assert deferred.startswith(b"y450 4.2.0 Greylisted")
            async with asyncio.timeout(SECONDS):
                while (answers := await mta.mail(b"X-Other"))[0].startswith(b"y450"):
                    pass  # Retry until the greylisting delay is over.
            assert [each[:12] for each in answers] == [b"hX-Greylist\0", b"a"]
            assert (await mta.mail(b"X-Suspicious-Attachment"))[-2:] == [b"hX-Spam\0Yes\0", b"a"]

    try:
        asyncio.run(work())
    finally:
        child.stop()


def test_groups_example_replicates_to_three_nodes() -> None:
    with testing.Cluster(3, Groups) as cluster:
        first, second, third = cluster
        assert first.propose("groups", ["add", "staff", "a@example.org"]) is True
        assert second.propose("groups", ["add", "staff", "b@example.org"]) is True
        assert third.propose("groups", ["add", "staff", "a@example.org"]) is False
        assert second.propose("groups", ["add", "staffing", "c@example.org"]) is True
        for node in (first, second, third):
            assert show(node, "staff", "linearizable") == ["a@example.org", "b@example.org"]
        assert third.propose("groups", ["remove", "staff", "a@example.org"]) is True
        assert show(first, "staff", "linearizable") == ["b@example.org"]
        for wrong in (["add", "", "x"], ["add", "a\0b", "x"], ["rename", "a", "b"], ["add", "a", "x" * 500], None):
            with pytest.raises(Rejected):
                first.propose("groups", wrong)
