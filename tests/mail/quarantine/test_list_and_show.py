"""`raftcluster quarantine list` and `show` at real nodes, with mail that has come by LMTP."""

import json
import smtplib
from pathlib import Path
from typing import Any

import pytest

import raftcluster
from raftcluster import Service
from raftcluster.cli import output
from raftcluster.mail.quarantine.folders import INDEX_FOLDER
from raftcluster.mail.quarantine.search import reading, search
from tests.mail.quarantine.single_host import Host, send
from tests.support.clusters import Cluster
from tests.support.commands import run
from tests.support.helpers import eventually

pytestmark = pytest.mark.usefixtures("real_nodes")

INVOICE = (
    "From: Supplier <billing@supplier.example>\r\nSubject: Facture\u00a0: 1\u202f200\x1b[2J\r\n"
    "X-Virus-Status: Clean\r\nX-Virus-Status: Infected (Test.Sample)\r\n\r\nBody\r\n"
).encode()


@pytest.mark.slow
def test_held_mail_can_be_listed_and_inspected(host: Host) -> None:
    invoice = host.hold(INVOICE, "<0a1b2c@mailer.example>", "<dora+shop@example.org>")
    long = host.hold(b"Subject: " + b"long " * 150 + b"\r\nX-Spam: Yes\r\n\r\nBody\r\n")
    eventually(host.keeper.index.catch_up, what="the index is complete")
    assert host.listed() == [invoice, long]
    assert host.listed("--newest", "5") == [long, invoice]
    assert host.listed("--newest", "1") == [long]
    assert host.listed("--sender", "billing@supplier.example", "--recipient", "dora@example.org") == [invoice]
    assert host.listed("--subject", "facture : 1 200") == [invoice]
    assert host.listed("--before", "1h") == []
    table = run(host.path, "quarantine", "list").stdout
    assert "Supplier <billing@supplier.example>" in table
    assert "Facture\u00a0: 1\u202f200\\x1b[2J" in table
    assert "MALWARE X-Virus-Status: Infected (Test.Sample)" in table
    assert max(map(len, table.splitlines())) < 260
    assert "Facture\u00a0: 1\u202f200\\x1b[2J" in run(host.path, "quarantine", "show", invoice).stdout
    assert json.loads(run(host.path, "quarantine", "show", invoice, "--json").stdout)["malware"] is True
    assert (host.path / INDEX_FOLDER).is_dir()
    run(host.path, "destroy", "--confirm", "test", "--keep-software")
    eventually(lambda: not (host.path / INDEX_FOLDER).exists(), what="the index is removed")


@pytest.mark.slow
def test_header_search_finds_mail_quarantined_by_another_host(tmp_path: Path) -> None:
    with Cluster(tmp_path, 2, quarantine=("127.0.0.1", 0)) as cluster:
        assert cluster[0]._mail.quarantine.held_mail is not None
        with smtplib.LMTP(
            *cluster[0]._mail.quarantine.held_mail.receiver.address, local_hostname="mx1", timeout=60
        ) as client:
            client.ehlo()
            message_id = send(client, INVOICE)[0].split()[-1]

        def found() -> list[Any]:
            return cluster[1].quarantine.search(sender="billing@supplier.example").messages

        eventually(found, what="the copy is found")
        assert [each.id for each in found()] == [message_id]
        assert cluster[1].quarantine.is_malware(message_id)


def test_subjects_are_searchable_on_a_node_with_quarantine_disabled(host: Host) -> None:
    message_id = host.hold(INVOICE, "<0a1b2c@mailer.example>", "<dora+shop@example.org>")
    host.running.close()
    with Service(host.path, policy=None, ready_seconds=60, nameservers="none"):
        assert host.listed("--subject", "facture", "--recipient", "dora@example.org") == [message_id]
        done = run(host.path, "quarantine", "list", "--sender", "billing@supplier.example")
    assert "not searched, because this host does not have them: 1" in done.stderr
    assert done.returncode == 12


@pytest.mark.parametrize("options", [[], ["--again"], ["--alone"]])
def test_release_command_delivers_malware_only_on_request(host: Host, options: list[str]) -> None:
    infected = host.hold(INVOICE)
    clean = host.hold(b"Subject: Lunch\r\n\r\nBody\r\n")
    refused = run(host.path, "quarantine", "release", infected, "1", "--json", *options)
    assert json.loads(refused.stdout)["error"]["code"] == "quarantine-malware"
    recipient = raftcluster.Client(host.path).quarantine.show(infected).recipients[0]
    assert (recipient.state, recipient.claims) == ("held", 0)
    assert "handed to Postfix" in run(host.path, "quarantine", "release", infected, "1", "--malware", *options).stdout
    assert "malware" not in run(host.path, "quarantine", "release", clean, "1").stderr


def _hold_in_pages(host: Host, monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """Hold seven messages, which a search returns in several pages. Return their ids, oldest first."""
    monkeypatch.setattr(reading, "STATE_ROWS", 3)
    monkeypatch.setattr(search, "_PAGE_BYTES", 1)
    return sorted(host.hold(b"Subject: %s\r\n\r\n%d\r\n" % ([b"even", b"odd"][n % 2], n)) for n in range(7))


@pytest.mark.slow
def test_listing_in_pages_is_the_search_in_reverse(host: Host, monkeypatch: pytest.MonkeyPatch) -> None:
    ids = _hold_in_pages(host, monkeypatch)
    assert host.listed() == ids
    assert [line.split()[0] for line in run(host.path, "quarantine", "list").stdout.splitlines()] == ["id", *ids]
    for options, count in (("--subject odd", 3), ("--subject none", 0), ("--since 1h", 7), ("--before 1h", 0)):
        found = host.listed(*options.split())
        assert len(found) == count
        assert found[::-1] == host.listed(*options.split(), "--newest", "100")


@pytest.mark.slow
@pytest.mark.parametrize("options", [[], ["--json"]])
def test_listing_prints_its_first_rows_before_it_reads_the_last(
    host: Host, monkeypatch: pytest.MonkeyPatch, options: list[str]
) -> None:
    first, *_, last = _hold_in_pages(host, monkeypatch)
    monkeypatch.setattr(output, "STYLED_ROWS", 1)
    echo = output.echo

    def discard_last_once_first_is_printed(text: str, **more: Any) -> None:
        if first in text:
            host.node.quarantine.discard(last)
        echo(text, **more)

    monkeypatch.setattr(output, "echo", discard_last_once_first_is_printed)
    printed = run(host.path, "quarantine", "list", *options).stdout
    assert first in printed
    assert last not in printed
